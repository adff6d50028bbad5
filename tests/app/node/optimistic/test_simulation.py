"""Followers and workers give the answers of a serial run, and the simulation notices when a check is missing."""

from collections import Counter

import pytest

from ropewalk.app.database.transactions.queue import moment_of
from ropewalk.app.database.transactions.transaction import current
from ropewalk.app.node.optimistic import attempts, validation
from ropewalk.app.node.optimistic.attempts import RecordingTransaction
from ropewalk.app.state_machine.execution.evaluation import AppEvaluation
from ropewalk.core.lsm.ordered_store import OrderedStore
from ropewalk.core.recent_writes import RecentWrites
from ropewalk.runtime.partition.group_commit import GroupCommit
from tests.app.node.optimistic import bank
from tests.app.node.optimistic.simulation import MIX, simulate

EITHER = pytest.mark.parametrize("is_cluster", [False, True], ids=["workers", "followers"])


@EITHER
@pytest.mark.parametrize("seed", range(4))
def test_the_answers_are_those_of_a_serial_run_whatever_happens_to_states_messages_and_clocks(seed, is_cluster):
    assert simulate(seed, is_cluster=is_cluster)["transfer", "valid"]


@EITHER
def test_each_kind_of_command_has_attempts_unless_it_raises(is_cluster):
    outcomes = simulate(0, has_faults=False, batches=40, is_cluster=is_cluster)
    assert {name for name, outcome in +outcomes if outcome == "valid"} == MIX.keys() - {"fail"}
    assert min(outcomes["fail", "error"], outcomes["transfer", "conflict"]) > 0


def test_timers_with_a_delay_do_not_conflict():
    outcomes = simulate(0, has_faults=False, mix={"remind": 1})
    assert outcomes["remind", "valid"] > 20 * outcomes["remind", "conflict"]


def test_the_leader_waits_for_the_batches_that_read_the_clock():
    outcomes = simulate(0, has_faults=False, mix={"stamp": 1})
    assert outcomes["stamp", "valid"] > 20 * outcomes["stamp", "clock"]


def test_inserts_do_not_conflict_over_their_tables_count():
    outcomes = simulate(0, has_faults=False, mix={"note": 1, "stamp": 20})
    assert outcomes["note", "valid"] > 5 * outcomes["note", "conflict"]


def test_a_function_whose_attempts_fail_is_paused():
    outcomes = simulate(0, has_faults=False, mix={"fail": 1})
    assert outcomes["fail", "paused"] > 2 * outcomes["fail", "error"] > 0


def test_a_batch_with_more_results_than_a_record_holds_is_answered_whole():
    assert simulate(0, has_faults=False, mix={"bulk": 3, "transfer": 1}, batches=4)["bulk", "too_large"]


def test_the_rest_of_a_batch_that_has_run_too_long_is_answered_from_later_records(monkeypatch):
    execute = AppEvaluation.run

    def slowly(record, *arguments):
        reply = execute(record, *arguments)
        record.is_full = True
        return reply

    monkeypatch.setattr(AppEvaluation, "run", slowly)
    assert simulate(2)["transfer", "record_full"]


def test_state_that_a_later_feature_adds_to_a_transaction_needs_the_leader(monkeypatch):
    class LaterTransaction(RecordingTransaction):
        __slots__ = ("letters",)

        def __init__(self, *arguments):
            super().__init__(*arguments)
            self.letters = Counter()

    def now():
        if isinstance(transaction := current("tell the time"), LaterTransaction):
            transaction.letters["sent"] += 1
        return real_now()

    real_now = bank.app.now
    monkeypatch.setattr(bank.app, "now", now)
    monkeypatch.setattr(attempts._AttemptRunner, "transaction_type", LaterTransaction)
    outcomes = simulate(0, has_faults=False, mix={"stamp": 1, "transfer": 1})
    assert (outcomes["stamp", "valid"], outcomes["stamp", "unsupported"] > 0) == (0, True)
    assert outcomes["transfer", "valid"]


def test_a_direct_read_of_a_transactions_time_counts_as_reading_the_clock(monkeypatch):
    def now():
        return moment_of(current("tell the time").time_ns)

    monkeypatch.setattr(bank.app, "now", now)
    assert simulate(1, mix={"stamp": 1})["stamp", "clock"]


@pytest.mark.parametrize(
    ("owner", "name", "careless"),
    [(RecentWrites, "since", lambda *_: set()), (validation, "_has_pages", lambda *_: True)],
    ids=["keys", "pages"],
)
def test_canary_a_skipped_check_gives_a_wrong_answer(owner, name, careless, monkeypatch):
    monkeypatch.setattr(owner, name, careless)
    with pytest.raises(AssertionError, match="An answer differs from the serial run's"):
        simulate(0, mix={"transfer": 1, "note": 2, "total": 1})


def test_canary_timers_whose_ids_are_not_checked_run_in_another_order(monkeypatch):
    monkeypatch.setattr(attempts, "_pages_behind_timers", lambda *_: [])
    with pytest.raises(AssertionError, match="Timers ran in another order"):
        simulate(0, has_faults=False, mix={"remind_at_once": 1})


def test_canary_a_workers_retry_that_the_leader_does_not_look_up_runs_twice(monkeypatch):
    monkeypatch.setattr(OrderedStore, "get_all", lambda *_: {})
    with pytest.raises(AssertionError, match="A request has run twice"):
        simulate(0, has_faults=False, mix={"transfer": 1})


def test_group_commit_counts_each_caller_of_a_batch(monkeypatch):
    note_record, sizes = GroupCommit.note_record, []

    def noting(group_commit, size):
        sizes.append(size)
        note_record(group_commit, size)

    monkeypatch.setattr(GroupCommit, "note_record", noting)
    outcomes = simulate(0, has_faults=False, mix={"transfer": 1})
    assert sum(sizes) >= outcomes.total() > 2 * len(sizes)


@EITHER
def test_the_answers_are_those_of_a_serial_run_while_the_leader_waits_for_batches(is_cluster):
    assert simulate(0, load=6, is_cluster=is_cluster)["stamp", "valid"]
