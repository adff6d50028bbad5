"""What needs a person: each rule finds what it is for, and nothing in a cluster that is well."""

import pytest
from msgspec.structs import replace

from ropewalk.console.actions import ACTS
from ropewalk.console.alerts import RULES, Facts, Need, TimerAlert, in_order
from ropewalk.console.application import fields_of
from ropewalk.console.cluster import BEHIND_RECORDS, NodeNote, PartitionNote, Picture
from ropewalk.console.discovery import HoldingsOf, JobsOf, SagaOf
from ropewalk.console.run_scans import RunGroup
from ropewalk.coordination.jobs.messages import JobState, JobSummary
from ropewalk.coordination.locks.messages import Holding, Holdings
from ropewalk.coordination.sagas.messages import Listed
from ropewalk.coordination.sagas.state import State
from ropewalk.coordination.workflows.messages import Listed as ListedRun
from ropewalk.coordination.workflows.state import State as RunState
from ropewalk.core.attention import Finding
from ropewalk.core.limits import OUTBOX_MESSAGES_MAX
from ropewalk.observability.attention import entry_of

NOW_NS = 10_000 * 10**9
SAGA = Listed("t1", "trip", 1, State.STUCK, "", "hotel is not undone: closed", ["hotel"], 0, NOW_NS - 120 * 10**9)
RUN = ListedRun("w1", "order", RunState.STUCK, "", "order failed (KeyError)", 0, NOW_NS - 120 * 10**9)
JOB = JobSummary(
    id="mail:7",
    queue="mail",
    state=JobState.FAILED,
    per="",
    priority=0,
    enqueued_ns=0,
    due_ns=None,
    ended_ns=NOW_NS,
    failures=3,
    error="KeyError",
)
LOCK = Holdings("lock", "orders/1", [Holding("eve", 7, NOW_NS - 700 * 10**9, 0)], 4, ["ada"])


def facts(*nodes: NodeNote) -> Facts:
    return Facts(Picture("a", NOW_NS, nodes))


def partition(**given: object) -> PartitionNote:
    return PartitionNote("bank", 0, **{"leads": True, "term": 1, "position": 1, **given})  # type: ignore[arg-type]


WELL = facts(NodeNote("a", disk_bytes=100, disk_free=50, partitions=[partition()]))
CASES = {
    "refusing partition": facts(NodeNote("a", partitions=[partition(cant_write="The disk is full.")])),
    "silent node": facts(NodeNote("a", partitions=[partition()]), NodeNote("b", silent_s=4)),
    "failing function": Facts(WELL.picture, failing=[Need("It raises", "5 times.", "/console/errors")]),
    "stuck saga": Facts(WELL.picture, stuck=[SagaOf("flights", SAGA)]),
    "stuck workflow": Facts(WELL.picture, stuck_runs=[RunGroup("shop", RUN)]),
    "failed timer": Facts(
        facts(NodeNote("a", partitions=[partition(aside=2)])).picture,
        failed_timers=[TimerAlert("bank", 2, Need("2 timers have failed", "KeyError.", "/console/timers"))],
    ),
    "failed job": Facts(WELL.picture, failed_jobs=[JobsOf("shop", [JOB])]),
    "retrying job": Facts(WELL.picture, retrying_jobs=[JobsOf("shop", [JOB, JOB])]),
    "retrying workflow": Facts(WELL.picture, retrying_runs=[RunGroup("shop", replace(RUN, retrying_step="pay"))]),
    "full outbox": facts(NodeNote("a", partitions=[partition(outbox=OUTBOX_MESSAGES_MAX // 2 + 1)])),
    "node warning": facts(
        NodeNote("a", partitions=[partition()], warnings=["The store is full. Enlarge it."]),
        NodeNote("b", warnings=["The store is full. Enlarge it."]),
    ),
    "missing replicas": Facts(
        Picture("a", NOW_NS, [NodeNote("a", partitions=[partition()]), NodeNote("c")], {"bank/0": ["a", "b"]})
    ),
    "copy behind": facts(
        NodeNote("a", partitions=[partition(position=BEHIND_RECORDS + 2)]),
        NodeNote("b", partitions=[partition(leads=False)]),
    ),
    "long lock": Facts(WELL.picture, long_locks=[HoldingsOf("coordination", LOCK, 120_000)]),
    "failed messages": facts(NodeNote("a", partitions=[partition(aside=2)])),
    "dead letters": facts(NodeNote("a", partitions=[partition()], dead_letters={"bank-webhooks/books": 3})),
    "failed snapshot": facts(NodeNote("a", partitions=[partition(cant_save="The disk is full.")])),
    "notice": facts(
        NodeNote("a", partitions=[partition()], notices=[entry_of(Finding("ink", "a", "It is low."), 0)])
    ),
}


def test_every_rule_has_a_case_and_nothing_needs_a_person_in_a_cluster_that_is_well() -> None:
    assert {rule.name for rule in RULES} == {*CASES}
    assert WELL.needs == {}


@pytest.mark.parametrize("name", CASES)
def test_a_rule_finds_its_case_and_no_other_does(name: str) -> None:
    found = CASES[name].needs
    assert [rule.name for rule in found] == [name]
    [[need]] = found.values()
    assert need.title
    assert need.means
    assert need.link.startswith("/console/")


def test_every_next_step_leads_to_a_form_that_has_all_it_needs() -> None:
    steps = [step for case in CASES.values() for needs in case.needs.values() for need in needs for step in need.acts]
    assert len(steps) == 6
    for _, address in steps:
        path, _, query = address.partition("?")
        assert {*ACTS[path.rpartition("/")[2]].names} == {*fields_of(query)}


def test_needs_show_no_card_numbers() -> None:
    saga = replace(SAGA, stuck="refused 4111 1111 1111 1111")
    [[need]] = Facts(WELL.picture, stuck=[SagaOf("flights", saga)]).needs.values()
    assert "refused •••• 1111" in need.means


def test_a_stuck_saga_comes_before_a_long_lock_and_offers_a_retry() -> None:
    both = Facts(WELL.picture, CASES["stuck saga"].stuck, CASES["long lock"].long_locks)
    saga, lock = in_order(both.needs.values())
    assert (saga.title, saga.is_urgent, lock.is_urgent) == ("Saga t1 is stuck", True, False)
    assert saga.acts == [("Retry…", "/console/act/retry?service=flights&saga=t1")]
    assert lock.title == "Lock orders/1 has been held for 11 minutes"
    assert lock.means == "By eve. 2 minutes is usual. 4 others wait for it."
