"""Optimistic workers give the answers of a serial run, and the simulation notices when a check is missing."""

from collections import Counter

import pytest
from msgspec.structs import replace

from ropewalk.app.database.transactions.queue import moment_of
from ropewalk.app.database.transactions.transaction import current
from ropewalk.app.node.optimistic import attempts
from ropewalk.app.node.optimistic.attempts import RecordingTransaction
from ropewalk.app.node.optimistic.validation import ValidatingEvaluation
from ropewalk.core.proposal import Proposal
from ropewalk.runtime.partition.group_commit import GroupCommit
from tests.app.node.optimistic import bank
from tests.app.node.optimistic.simulation import simulate


@pytest.mark.parametrize("seed", range(6))
def test_the_answers_are_those_of_a_serial_run_whatever_happens_to_copies_messages_and_clocks(seed):
    assert simulate(seed)["transfer", "valid"]


def test_each_kind_of_command_has_attempts_unless_it_needs_the_leader():
    outcomes = simulate(0, has_faults=False, batches=40)
    valid = {name for name, outcome in outcomes if outcome == "valid" and outcomes[name, outcome]}
    assert valid == {"transfer", "note", "total", "count", "claim", "stamp", "order"}
    assert min(outcomes["sign", "unsupported"], outcomes["remind", "unsupported"], outcomes["fail", "error"]) > 0
    assert outcomes["transfer", "conflict"]


def test_the_leader_waits_for_the_batches_that_read_the_clock():
    outcomes = simulate(0, has_faults=False, mix={"stamp": 1})
    assert outcomes["stamp", "valid"] > 20 * outcomes["stamp", "clock"]


def test_inserts_do_not_conflict_over_their_tables_count():
    outcomes = simulate(0, has_faults=False, mix={"note": 1, "stamp": 20})
    assert outcomes["note", "valid"] > 5 * outcomes["note", "conflict"]


def test_a_function_whose_attempts_fail_is_paused():
    outcomes = simulate(0, has_faults=False, mix={"sign": 1})
    assert outcomes["sign", "paused"] > 2 * outcomes["sign", "unsupported"] > 0


def test_a_batch_with_more_results_than_a_record_holds_is_answered_whole():
    assert simulate(0, has_faults=False, mix={"bulk": 3, "transfer": 1}, batches=4)["bulk", "too_large"]


def test_the_rest_of_a_batch_that_has_run_too_long_is_answered_from_later_records(monkeypatch):
    execute = ValidatingEvaluation.run

    def slowly(record, *arguments):
        reply = execute(record, *arguments)
        record._ran_s += 0.1
        return reply

    monkeypatch.setattr(ValidatingEvaluation, "run", slowly)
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
    "unchecked", [{"keys": [], "values": []}, {"pages": None}, {"reads_clock": False}], ids=["value", "page", "time"]
)
def test_canary_a_skipped_check_gives_a_wrong_answer(unchecked, monkeypatch):
    validate = ValidatingEvaluation._validate

    def careless(record, attempt, time_ns):
        return validate(record, replace(attempt, **unchecked), time_ns)

    monkeypatch.setattr(ValidatingEvaluation, "_validate", careless)
    with pytest.raises(AssertionError, match="An answer differs from the serial run's"):
        simulate(0)


def test_canary_a_merged_batch_with_an_unnoticed_retry_runs_it_twice(monkeypatch):
    monkeypatch.setattr(Proposal, "are_new", lambda *_: True)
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


@pytest.mark.parametrize("seed", range(2))
def test_the_answers_are_those_of_a_serial_run_while_the_leader_waits_for_batches(seed):
    assert simulate(seed, load=6)["stamp", "valid"]
