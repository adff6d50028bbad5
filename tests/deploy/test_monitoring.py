"""Prometheus and Grafana read their files in `deploy/monitoring`, and alerts and panels ask for what nodes measure.

The series of these tests are those of a real node. To check an alert, some of them get the values of its fault.
"""

import asyncio
import json
import re
from collections.abc import Mapping, Sequence
from functools import cache
from pathlib import Path
from typing import Final

import msgspec
from grafana_foundation_sdk.cog.encoder import JSONEncoder
from grafana_foundation_sdk.models.dashboard import Dashboard

from ropewalk import open_engine, open_node
from ropewalk.core.limits import OUTBOX_MESSAGES_MAX
from ropewalk.observability.function_meters import FunctionMeters
from ropewalk.observability.metrics import APP_METERS, REGISTRY, SubscriberMetrics, WebhookMetrics, certificate_expiry
from tests.deploy.test_files import DEPLOY, said
from tests.runtime.served import Add, counters

MONITORING: Final = DEPLOY / "monitoring"
ALERTS: Final = MONITORING / "alerts.yaml"
DASHBOARD: Final = json.loads((MONITORING / "dashboard.json").read_text())

NODE: Final = {"instance": "a:8080", "job": "ropewalk"}
SERVICE: Final = {"service": "watched"}
PARTITION: Final = SERVICE | {"partition": "0"}
LOG: Final = SERVICE | {"log": "orders/0"}
EVERY_SECOND: Final = "0+60x60"
"""What grows by 1 a second: there is a value for each minute."""

FAULTS: Final = {
    "RopewalkNodeDown": ({r"up": "0+0x60"}, NODE, "a:8080 does not answer"),
    "RopewalkNoLeader": (
        {r"ropewalk_leads\b": "0+0x60"}, PARTITION, "watched/0 has no leader, and accepts no writes",
    ),
    "RopewalkNeedsAttention": (
        {r'ropewalk_attention_entries.*"node"': "1+0x60"}, {"kind": "node"},
        "Something needs attention (node): see ropewalk status",
    ),
    "RopewalkFunctionFailing": (
        {r'ropewalk_function_outcomes_total.*"raised"': "0+10x60"}, SERVICE | {"kind": "job", "function": "send"},
        "The job send of watched keeps raising exceptions",
    ),
    "RopewalkOverloaded": (
        {r"ropewalk_requests_not_accepted_total": "0+300x60"}, SERVICE,
        "watched refuses 5 calls a second for overload",
    ),
    "RopewalkDeadlinesPassed": (
        {r"ropewalk_deadlines_passed_total": "0+300x60"}, SERVICE, "watched answers 5 calls a second too late",
    ),
    "RopewalkSlowWrites": (
        {r"ropewalk_append_seconds_bucket.*le=\"(1.0|2.5|5.0|\+Inf)\"": EVERY_SECOND}, SERVICE,
        "1 in 100 writes of watched takes longer than 995ms",
    ),
    "RopewalkOutboxFilling": (
        {r"ropewalk_outbox_messages": f"{OUTBOX_MESSAGES_MAX // 2 + 1}+0x60"}, NODE | PARTITION,
        "131073 messages of watched/0 wait for delivery",
    ),
    "RopewalkClockBehind": (
        {r"ropewalk_clock_behind_seconds": "90+0x60"}, NODE | PARTITION, "The clock of a:8080 is 1m 30s behind",
    ),
    "RopewalkSubscriberBehind": (
        {r"ropewalk_subscriber_events_behind": "20000+0x60"}, NODE | LOG, "watched is 20000 events behind orders/0",
    ),
    "RopewalkSubscriberSilent": (
        {r"ropewalk_subscriber_heard_timestamp": "0+0x60"}, LOG, "watched has not read orders/0 for 30m 0s",
    ),
    "RopewalkDeadWebhooks": (
        {r"ropewalk_webhook_dead_letters": "3+0x60"}, NODE | SERVICE | {"endpoint": "books"},
        "books did not accept 3 webhook messages",
    ),
    "RopewalkCertificateExpiring": (
        {r'ropewalk_certificate_expiry.*"server"': "86400+0x60"}, NODE | {"certificate": "server"},
        "The server certificate of a:8080 expires within three weeks",
    ),
}  # fmt: skip


@cache
def measured() -> Mapping[str, str]:
    """Return the series of a node that is well, as Prometheus names them, each with its values for an hour."""

    async def measure() -> list[tuple[str, Mapping[str, str]]]:
        service = msgspec.structs.replace(counters(), name=SERVICE["service"])
        async with open_node(service, open_engine("memory:")) as node:
            await node.call(Add("visits", 1))
            SubscriberMetrics(service.name, LOG["log"]).heard(behind=0)
            meters = APP_METERS[service.name] = FunctionMeters()
            meters.of("job", "send")
            certificate_expiry.labels("server")
            webhooks = WebhookMetrics(service.name, "books")
            samples = [each for metric in REGISTRY.collect() for each in metric.samples]
            webhooks.forget()
        # What other tests have left in this process is not of this node.
        return [(each.name, each.labels) for each in samples if each.labels.get("service", "watched") == "watched"]

    def named(name: str, labels: Mapping[str, str]) -> str:
        return f"{name}{{{','.join(f'{key}={json.dumps(value)}' for key, value in {**labels, **NODE}.items())}}}"

    series = {named(name, labels): "0+0x60" for name, labels in asyncio.run(measure())}
    well = {r"ropewalk_leads\b": "1+0x60", r"ropewalk_subscriber_heard_timestamp": EVERY_SECOND}
    well |= {'ropewalk_function_outcomes.*"returned"': "0+100x60", 'ropewalk_function_outcomes.*"raised"': "0+2x60"}
    well["ropewalk_certificate_expiry"] = f"{30 * 86_400}+0x60"
    return changed({**series, named("up", {}): "1+0x60"}, well)


def changed(series: Mapping[str, str], values: Mapping[str, str]) -> Mapping[str, str]:
    """Return series of which some have other values: those that begin with a pattern."""
    found = {name: value for name in series for each, value in values.items() if re.match(each, name)}
    assert found or not values, f"no node measures {', '.join(values)}"
    return {**series, **found}


def check(folder: Path, groups: Sequence[Mapping[str, object]]) -> None:
    """Have Prometheus evaluate its rules with the series of each group, and find what the group expects."""
    given = {"rule_files": [str(ALERTS)], "evaluation_interval": "1m", "tests": groups}
    # Each JSON file is a YAML file.
    (folder / "tests.yaml").write_text(json.dumps(given))
    said("promtool", "test", "rules", folder / "tests.yaml")


def group(series: Mapping[str, str], **expected: object) -> Mapping[str, object]:
    given = [{"series": name, "values": values} for name, values in series.items()]
    return {"interval": "1m", "input_series": given, **expected}


def test_prometheus_reads_its_file_and_all_alerts() -> None:
    assert f"{len(FAULTS)} rules found" in said("promtool", "check", "config", MONITORING / "prometheus.yaml")


def test_each_alert_fires_for_its_fault_alone_and_none_while_a_node_is_well(tmp_path: Path) -> None:
    severities = dict(re.findall(r"- alert: (\w+).*?severity: (\w+)", ALERTS.read_text(), re.DOTALL))
    groups = []
    for fault in (None, *FAULTS):
        values, labels, summary = FAULTS[fault] if fault else ({}, {}, "")
        firing = [
            {"exp_labels": {**labels, "severity": severities.get(fault)}, "exp_annotations": {"summary": summary}}
        ]
        expected = [
            {"eval_time": "30m", "alertname": name, "exp_alerts": firing if name == fault else []}
            for name in severities
        ]
        groups.append(group(changed(measured(), values), alert_rule_test=expected))
    assert severities.keys() == FAULTS.keys()
    check(tmp_path, groups)


def test_each_panel_of_the_dashboard_has_figures(tmp_path: Path) -> None:
    queries = [target["expr"] for panel in DASHBOARD["panels"] for target in panel["targets"]]
    expected = [
        {
            "expr": f"count({query.replace('$service', '.*').replace('$__rate_interval', '5m')}) > bool 0",
            "eval_time": "30m",
            "exp_samples": [{"labels": "{}", "value": 1}],
        }
        for query in queries
    ]
    assert len(expected) > 10
    check(tmp_path, [group(measured(), promql_expr_test=expected)])


def test_grafana_knows_every_field_of_the_dashboard() -> None:
    known = json.loads(json.dumps(Dashboard.from_json(DASHBOARD), cls=JSONEncoder))
    assert unknown(DASHBOARD, known) == []


def unknown(given: object, known: object, at: str = "") -> list[str]:
    """Return where something given is not known, or is known as something else."""
    match given, known:
        case dict(), dict():
            return [each for key in given for each in unknown(given[key], known.get(key), f"{at}.{key}")]
        case list(), list() if len(given) == len(known):
            return [each for key, one in enumerate(given) for each in unknown(one, known[key], f"{at}[{key}]")]
        case _:
            return [] if given == known else [at]
