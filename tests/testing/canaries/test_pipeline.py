"""Simulations with several records in flight, on one stream and on two, and planted bugs that they must catch."""

from itertools import count, islice

import msgspec
import pytest

from ropewalk.app.database.messages import Results
from ropewalk.app.state_machine.execution.evaluation import AppEvaluation
from ropewalk.cli.proving.prove_workloads import SIMULATIONS
from ropewalk.core.mailbox import Evaluated
from ropewalk.core.proposal import Proposal
from ropewalk.runtime.partition.leader import Leader
from ropewalk.runtime.partition.pipeline import Pipeline
from ropewalk.runtime.service.handles import Answers
from ropewalk.storage.failover import stream_failover
from ropewalk.storage.failover.failover_log import FailoverLog
from ropewalk.testing.simulation.concurrent_calls import run_concurrently
from ropewalk.testing.simulation.single_partition import run_single_partition
from ropewalk.testing.simulation.slow_links import slow_streams
from ropewalk.testing.verdict import Violation
from ropewalk.testing.workloads.app_journal import run_journal
from tests.testing.canaries.test_app_partitions import counters

NOTHING = "nothing was found"


def run_bank(seed):
    return run_single_partition(SIMULATIONS["bank"].single(seed), seed)


def run_counters(seed):
    return run_concurrently(counters, seed, partitions=3)


def claim_found(run, streams, seeds=30):
    verdicts = map(run, islice((seed for seed in count() if slow_streams(seed) == streams), seeds))
    return next((f"{each.claim} (seed {each.seed})" for each in verdicts if isinstance(each, Violation)), NOTHING)


@pytest.mark.parametrize("streams", [1, 2])
@pytest.mark.parametrize("run", [run_bank, run_journal, run_counters])
def test_without_a_bug_nothing_is_found(run, streams, monkeypatch):
    take_orphans, followers = Pipeline.take_orphans, []

    def counting(pipeline, head):
        followers.extend(pipeline.records)
        return take_orphans(pipeline, head)

    monkeypatch.setattr(Pipeline, "take_orphans", counting)
    assert claim_found(run, streams, seeds=4) == NOTHING
    assert len(followers) > 20


def test_a_writer_may_switch_streams_with_records_in_flight(monkeypatch):
    append, switch, appends, in_flight = FailoverLog._append, stream_failover.switch, count(), []

    def switching(log, *arguments):
        if next(appends) % 3 == 0:
            log.switch_logs()
        return append(log, *arguments)

    def counting(claim):
        in_flight.extend(claim.ahead)
        return switch(claim)

    monkeypatch.setattr(FailoverLog, "_append", switching)
    monkeypatch.setattr(stream_failover, "switch", counting)
    assert claim_found(run_bank, 2, seeds=4) == NOTHING
    assert in_flight


@pytest.mark.parametrize("streams", [1, 2])
def test_an_answer_from_a_record_whose_predecessor_did_not_count(streams, monkeypatch):
    refuse = Leader._refuse

    def answer_the_orphans(leader, error):
        for orphan in list(leader._pipeline.records)[1:]:
            [results] = [note.results for note in orphan.draft.record.notes if isinstance(note, Evaluated)]
            for call, reply in zip(orphan.calls, msgspec.msgpack.decode(results, type=Results).replies, strict=True):
                call.answer(Answers([reply], orphan.draft.record.follows.position + 1))
        refuse(leader, error)

    monkeypatch.setattr(Leader, "_refuse", answer_the_orphans)
    assert "in the log at its position" in claim_found(run_journal, streams)


def test_a_retry_of_an_older_record_in_flight_that_runs_again(monkeypatch):
    def forgetful(proposal, unapplied):
        evaluation = proposal.evaluation.successor(unapplied)
        return evaluation and Proposal(evaluation, proposal._replies, [proposal._own])

    monkeypatch.setattr(Proposal, "successor", forgetful)
    assert " request " in claim_found(run_journal, 1)


def test_commands_that_see_only_the_newest_record_in_flight(monkeypatch):
    successor = AppEvaluation.successor
    monkeypatch.setattr(AppEvaluation, "successor", lambda evaluation, _: successor(evaluation, 1))
    assert claim_found(run_journal, 1).startswith(("Broken", "Bug"))


def test_a_failover_that_carries_only_the_oldest_record(monkeypatch):
    opening = stream_failover._opening
    monkeypatch.setattr(stream_failover, "_opening", lambda claim: opening(claim)._replace(more=()))
    assert claim_found(run_bank, 2) != NOTHING
