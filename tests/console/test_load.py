"""An app's load by partition and key, and the advice on splitting it."""

import asyncio
import shlex
from types import SimpleNamespace

import msgspec
import pytest

from ropewalk import App
from ropewalk.app.callables.calls.load import KeyRuns, ReplicaLoad
from ropewalk.app.data_tools.console.split_advice import ProcessLoad, load_of
from ropewalk.app.database.store.keys import encode_key
from ropewalk.host.system import now_ns
from tests.access.test_console import HTML, consoled
from tests.runtime.cluster.test_scale_out import CLUSTER_COSTS, COSTS, ROUTER_COSTS


@pytest.fixture(autouse=True)
def fixed_costs(monkeypatch):
    monkeypatch.setattr("ropewalk.app.data_tools.console.split_advice.measured_costs", lambda: COSTS)


class Tenant(msgspec.Struct):
    id: str
    visits: int = 0


class Patient(msgspec.Struct):
    name: str


def site():
    app = App("site")
    tenants, patients = app.table(Tenant), app.table(Patient, key="name", private=["name"])

    @app.command
    def visit(id: str) -> None:
        tenants.put(Tenant(id, 1))

    @app.query
    def compare(id: str, other: str) -> bool:
        return tenants.get(id) == tenants.get(other)

    @app.command
    def admit(id: str) -> None:
        patients.put(Patient(id))

    @app.command
    def guess(id: str) -> None:
        pass

    return SimpleNamespace(**locals())


def test_a_meter_finds_a_periodic_key_among_many_and_forgets_it():
    s, clock = site(), [0.0]
    with s.app.test() as test:
        meter = test._partitions[0].machine.meter
        meter._now_s = lambda: clock[0]
        meter.clear()
        for number in range(1_000):
            s.compare.call_sync("acme", "other")
            for each in "abc":
                s.compare.call_sync(f"{each}{number}", f"{each}{number}")
        assert meter.report().keys[0].key == encode_key("acme").hex()
        assert meter.report().runs == pytest.approx(4_000, rel=0.02)
        assert meter.report().queries == meter.report().runs
        assert meter.shares() == pytest.approx((0.25, 0.25), abs=0.06)
        assert len(meter._windows[0].keys) <= 128
        clock[0] = 60.0
        assert (meter.report().runs, meter.report().keys) == (0, [])


def advice(
    *, cpu=0.9, other_cpu=0.1, is_drained=False, key="acme", hot=50, spanning=0, leads=(0,), others="a", queries=0
):
    """Return the advice for a busy process on the node "a". `others` has a letter for the node of each other one."""
    replicas = [ReplicaLoad(each, 10, 1_000, spanning, [KeyRuns(key, hot)], queries) for each in leads]
    idle = [ProcessLoad("b", node, other_cpu, is_drained, (), [ReplicaLoad(0, 10, 0, 0, [])]) for node in others]
    processes = [ProcessLoad("a", "a", cpu, False, leads, replicas), *idle]
    return load_of(processes, app="site", count=len(leads), url="http://a", text_of=lambda each: each.key).advice


@pytest.mark.parametrize(
    ("load", "verdict", "arguments"),
    [
        ({}, "split", ["--partitions", "2"]),
        ({"hot": 500}, "split_key", ["--key", "acme"]),
        ({"hot": 500, "key": "-a'; $(b)"}, "split_key", ["--key=-a'; $(b)"]),
        ({"hot": 500, "key": "a\x1b\nb"}, "split_key", ["--key", "KEY"]),
        ({"leads": (0, 1), "others": "b"}, "move", ["site/0", "b"]),
        ({"cpu": 0.3}, "not_busy", []),
        ({"hot": 950}, "hot_key", []),
        ({"hot": 950, "key": ""}, "no_key", []),
        ({"spanning": 700}, "spanning", []),
        ({"spanning": 100}, "split", ["--partitions", "2"]),
        ({"spanning": 700, "others": "a" * 7}, "split", ["--partitions", "8"]),
        ({"others": "bc", "spanning": 100}, "spread", []),
        ({"others": "bc", "hot": 950}, "hot_key", []),
        ({"other_cpu": 0.8}, "no_spare_process", []),
        ({"is_drained": True}, "no_spare_process", []),
    ],
)
def test_a_split_is_advised_only_where_it_helps(load, verdict, arguments):
    given = advice(**load)
    assert (given.verdict, shlex.split(given.command.partition(" --url http://a")[2])) == (verdict, arguments)
    assert given.command.startswith("ropewalk split --app ") == (verdict in ("split", "split_key"))


def test_the_advice_for_a_cluster_uses_the_costs_of_nodes(monkeypatch):
    monkeypatch.setattr("ropewalk.app.data_tools.console.split_advice.measured_costs", lambda: CLUSTER_COSTS)
    assert "Send calls to all 3 nodes: small calls would get at most 2.0 times" in advice(others="bc").reason
    assert advice(others="b", hot=500, spanning=100).verdict == "spanning"


def test_the_advice_uses_the_costs_of_reads():
    assert "at most 1.5 times" in advice().reason
    assert "at most 1.2 times" in advice(queries=800).reason


def test_the_advice_names_a_router_where_one_gains(monkeypatch):
    assert "router" not in advice().reason
    monkeypatch.setattr("ropewalk.app.data_tools.console.split_advice.measured_costs", lambda: ROUTER_COSTS)
    assert "(`--routers 1`), 2 partitions would have at most 1.8 times" in advice().reason
    workers = [ProcessLoad(f"a/{n}", "a", 0.9, False, [n], [ReplicaLoad(n, 10, 1_000, 0, [])]) for n in range(8)]
    reason = load_of(workers, app="site", count=8, url="http://a", text_of=str).advice.reason
    assert "2 routers (`--routers 2`) on further cores would give at most 2.4 times" in reason


def test_the_advice_says_by_how_much_a_split_would_lower_capacity():
    assert advice(spanning=500).reason.startswith("A split would lower capacity, to about 75%")


def test_keys_are_shown_as_text_to_operators_only_and_purged(tmp_path):
    async def main():
        async with consoled(tmp_path, site().app.service(partitions=2)) as (served, _):

            async def page(headers, path="/console/services/site"):
                return (await served.http.get(path, headers=headers)).raise_for_status()

            calls = [("visit", "4111111111111111"), ("admit", "Lovelace"), ("guess", "hunter2")]
            for name, id_ in calls + [("visit", "<b>acme")] * 9:
                sent = await served.http.post(f"/commands/{name}", json={"id": id_}, headers=served.admin)
                sent.raise_for_status()
            load = (await page(served.admin)).json()["load"]
            assert [each["key"] for each in load["keys"]] == ["<b>acme", None, None, None]
            assert load["partitions"][0]["partition"] == load["keys"][0]["partition"]
            assert load["partitions"][0]["query_share"] == 0
            assert "&lt;b&gt;acme" in (await page(served.admin | HTML)).text

            viewer = await served.key("viewer", "viewer")
            assert [each["key"] for each in (await page(viewer)).json()["load"]["keys"]] == [None] * 4
            metrics = (await page(viewer, "/metrics")).text
            assert "ropewalk_busiest_key_ratio{" in metrics
            assert "<b>acme" not in metrics

            for replica in served.nodes["site"].replicas:
                await replica.forget_before(now_ns())
            assert (await page(served.admin)).json()["load"]["keys"] == []

    asyncio.run(main())
