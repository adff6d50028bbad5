"""The list of what needs attention: when entries appear and leave, and where they are shown."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import msgspec
import pytest
from click.testing import CliRunner

from ropewalk import open_node
from ropewalk.cli.admin.cluster import status
from ropewalk.console.alerts import Facts
from ropewalk.console.cluster import Picture
from ropewalk.console.monitor import Monitor
from ropewalk.core.attention import Finding
from ropewalk.http.server import serving
from ropewalk.observability.attention import AttentionList
from ropewalk.runtime.cluster.membership import Member, merge_workers
from ropewalk.startup.nodes import prepare_node
from ropewalk.startup.options import resolve_options
from ropewalk.storage.local.memory import MemoryEngine
from tests.runtime.served import counters
from tests.support import patient_httpx as httpx


@pytest.fixture
def clock():
    return SimpleNamespace(s=100)


@pytest.fixture
def attention(clock):
    return AttentionList("a", lambda: clock.s * 10**9)


def times(attention):
    return [each.since.timestamp() for each in attention.entries()]


def test_an_entry_keeps_its_time_while_its_figures_change_and_loses_it_when_it_ends(attention, clock):
    attention.watch_texts("storage", lambda: [f"{clock.s * 9:,} bytes are used. Free some."] * (clock.s != 300))
    for clock.s, expected in (100, [100]), (200, [100]), (300, []), (400, [400]):
        assert times(attention) == expected


def test_work_is_listed_only_when_it_has_not_progressed_for_its_patience(attention, clock):
    attention.watch(lambda: [Finding("outbox", "x", "It waits.", patience_s=30, progress=min(clock.s, 200))])
    for clock.s, expected in (100, []), (200, []), (229, []), (230, [200]):
        assert times(attention) == expected


def test_a_report_dates_from_the_first_failure_and_leaves_with_its_task(attention, clock):
    with attention.reporting() as reporter:
        for clock.s in 100, 200:
            reporter.report(Finding("task", "x", "It fails."))
        assert times(attention) == [100]
        reporter.clear()
        assert times(attention) == []
        reporter.report(Finding("task", "x", "It fails."))
        assert times(attention) == [200]
    assert times(attention) == []


def test_a_source_that_raises_is_listed_and_logged_once_and_hides_no_other(attention, caplog):
    attention.watch(lambda: {}["private"])
    attention.watch(lambda: ["The disk is full."])
    for _ in range(2):
        assert [each.problem for each in attention.entries()] == ["This list is incomplete.", "The disk is full."]
    assert len(caplog.records) == 1


def test_many_entries_of_one_kind_are_counted_and_hide_no_other_kind(attention):
    attention.watch_texts("jobs", lambda: [f"Queue {number} waits." for number in range(250)])
    attention.watch_texts("archive", lambda: ["It lags."])
    assert [each.text for each in attention.entries()[100:]] == ["Entries of this kind not shown: 150.", "It lags."]
    assert attention.counts() == {"jobs": 250, "archive": 1}


def test_an_exporters_thread_asks_no_source(attention):
    attention.watch(lambda: ["The disk is full."])
    with ThreadPoolExecutor(1) as exporter:
        assert not exporter.submit(attention.counts).result()
        attention.entries()
        assert exporter.submit(attention.counts).result() == {"node": 1}


def test_a_node_shows_the_oldest_of_its_workers_equal_entries(attention, clock):
    attention.watch(lambda: [Finding("storage", "a", "It is full.", since_ns=clock.s * 10**9)])
    workers = []
    for clock.s in 200, 100:
        worker = Member(f"a{clock.s}", None, False, [], node="a", workers=2, attention=attention.entries())
        workers.append(msgspec.msgpack.decode(msgspec.msgpack.encode(worker), type=Member))
    assert [each.since.timestamp() for each in merge_workers(workers)[0].attention] == [100]


def test_health_status_the_console_and_the_metric_show_the_same_entry():
    entry = {"kind": "link", "subject": "x", "problem": "It stopped.", "reason": "It broke.", "action": "Mend it."}

    async def main():
        async with (
            open_node(counters(), MemoryEngine()) as node,
            serving(node, port=0) as url,
            httpx.AsyncClient(base_url=url) as http,
        ):
            with node.cluster.attention.reporting() as reporter:
                reporter.report(Finding(**entry, since_ns=60 * 10**9))
                health = (await http.get("/health")).raise_for_status().json()
                assert health["attention"] == [entry | {"since": "1970-01-01T00:01:00Z"}]
                assert health["warnings"] == ["It stopped. It broke. Mend it."]
                printed = (await asyncio.to_thread(CliRunner().invoke, status, ["--url", url])).output
                assert "It stopped. It broke. Mend it. Since 1970-01-01T00:01:00Z." in printed
                note = Monitor(node.cluster, folder=None, own=None).note()
                [[need]] = Facts(Picture(note.name, 360 * 10**9, [note])).needs.values()
                assert need.means.startswith(f"It broke. Mend it. Reported by {note.name} for 5 min")
                assert 'ropewalk_attention_entries{kind="link"} 1.0' in (await http.get("/metrics")).text
            assert 'kind="link"' not in (await http.get("/metrics")).text

    asyncio.run(main())


@pytest.mark.anyio
@pytest.mark.parametrize(("kinds", "alerts"), [(None, 0), (["ach_discarded"], 0), (["ink"], 1), (["all"], 1)])
async def test_a_notice_is_shown_everywhere_and_needs_attention_only_by_the_option(kinds, alerts):
    opener = await prepare_node([], "memory:", resolve_options({"alert_on": kinds, "check": False}))
    async with opener.open([counters()], MemoryEngine()) as nodes:
        [node] = nodes.values()
        node.cluster.attention.watch(lambda: [Finding("ink", "x", "Ink is low.", action="Buy some.", is_notice=True)])
        async with serving(node, port=0) as url, httpx.AsyncClient(base_url=url) as http:
            health = (await http.get("/health")).json()
            assert [len(health[name]) for name in ("attention", "warnings", "notices")] == [
                alerts,
                alerts,
                1 - alerts,
            ]
            checked = await asyncio.to_thread(CliRunner().invoke, status, ["--url", url, "--check"])
            assert (checked.exit_code, checked.output.count("Ink is low. Buy some.")) == (alerts, 1)
            note = Monitor(node.cluster, folder=None, own=None).note()
            [[need]] = Facts(Picture(note.name, note.began_ns, [note])).needs.values()
            assert need.title == "Ink is low"
            series = [line for line in (await http.get("/metrics")).text.splitlines() if '"ink"' in line]
            assert series == [f'ropewalk_{"attention_entries" if alerts else "notices"}{{kind="ink"}} 1.0']


def test_a_misspelt_kind_of_notice_gives_a_warning(attention, caplog):
    attention.alert_on(["emergency_access", "emergancy_access", "all"])
    [warning] = caplog.messages
    assert "'emergancy_access'" in warning


def test_an_incident_is_listed_until_a_day_after_it_last_happened(clock) -> None:
    attention = AttentionList("a", lambda: clock.s * 10**9)
    for _ in range(2):
        attention.add_incident(Finding("ignored_elements", "fee", "A fee was ignored.", is_notice=True))
        clock.s += 23 * 3_600
        assert [each.subject for each in attention.report().notices] == ["fee"]
    clock.s += 3_600
    assert attention.report() == ([], [])
