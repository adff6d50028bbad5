"""Planted bugs in leader-evaluated records, each of which the simulation of apps must catch."""

from ropewalk.app.database.store.schema import QUEUE_END
from ropewalk.app.state_machine.execution.evaluation import AppEvaluation
from ropewalk.app.state_machine.machine import AppMachine
from ropewalk.core.machine import NO_ID, Request
from ropewalk.core.proposal import Proposal
from ropewalk.runtime.partition.evaluator import Evaluator
from ropewalk.testing.verdict import Violation
from ropewalk.testing.workloads.app_journal import run_journal
from tests.support.known_seeds import known_first


def claim_found(seeds=20):
    verdicts = map(run_journal, known_first(range(seeds)))
    return next((each.claim for each in verdicts if isinstance(each, Violation)), "nothing was found")


def test_a_result_that_is_read_from_a_record_which_never_counts(monkeypatch):
    evaluate = AppMachine.evaluate

    def evaluate_on_the_refused_record(machine, *, follows, **options):
        evaluation = evaluate(machine, follows=follows, **options)
        position, refused = getattr(machine, "last", (None, None))
        if position == follows:
            evaluation.store.below = refused.store
        machine.last = follows, evaluation
        return evaluation

    monkeypatch.setattr(AppMachine, "evaluate", evaluate_on_the_refused_record)
    # The tables' own check would notice it first, by their counts.
    monkeypatch.setattr(AppMachine, "check", lambda _: None)
    assert "records that count" in claim_found()


def test_a_retry_in_the_same_record_that_runs_again(monkeypatch):
    add = Proposal.add

    def add_as_new(proposal, requests, _):
        for each in requests:
            add(proposal, [Request(NO_ID, each.command) if each.id in proposal._own else each])
        return len(requests)

    monkeypatch.setattr(Proposal, "add", add_as_new)
    assert "a request takes effect once" in claim_found()


def test_a_retry_in_a_later_record_that_runs_again(monkeypatch):
    add = Proposal.add

    def add_as_new(proposal, requests, starts):
        known = [each for each in requests if proposal._replies.recall(each)[0]]
        return add(proposal, [Request(NO_ID, each.command) if each in known else each for each in requests], starts)

    monkeypatch.setattr(Proposal, "add", add_as_new)
    assert "a request takes effect once" in claim_found()


def test_results_that_ran_ahead_of_a_refused_record_and_are_kept(monkeypatch):
    monkeypatch.setattr(Evaluator, "discard", Evaluator.end_overlap)
    monkeypatch.setattr(AppMachine, "check", lambda _: None)
    claim = claim_found(seeds=600)
    assert "records that count" in claim or "an enqueued command runs once" in claim


def test_a_retry_of_the_record_being_appended_that_runs_again(monkeypatch):
    def forgetful(proposal, unapplied):
        return (evaluation := proposal.evaluation.successor(unapplied)) and Proposal(evaluation, proposal._replies)

    monkeypatch.setattr(Proposal, "successor", forgetful)
    assert " request " in claim_found()


def test_a_timer_that_is_forgotten_when_an_earlier_one_runs(monkeypatch):
    run_due = AppEvaluation.run_due

    def run_and_forget(evaluation, **options):
        run_due(evaluation, **options)
        if evaluation._runs:
            evaluation._leader.scheduler._cursor = QUEUE_END

    monkeypatch.setattr(AppEvaluation, "run_due", run_and_forget)
    assert "an enqueued command runs once" in claim_found()
