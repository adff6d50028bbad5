"""Planted bugs in workflows, each of which the simulation of workflows must catch."""

from msgspec.structs import replace

from ropewalk.coordination.workflows import dispatch
from ropewalk.testing.verdict import Violation
from ropewalk.testing.workloads.workflows import run_workflows


def claim_found():
    verdicts = map(run_workflows, range(20))
    return next((each.claim for each in verdicts if isinstance(each, Violation)), "nothing was found")


def test_the_same_seed_gives_the_same_run():
    assert run_workflows(1) == run_workflows(1)


def test_an_entry_that_arrives_while_a_run_parks_and_wakes_nobody(monkeypatch):
    parked = dispatch.parked

    def park_as_if_all_were_seen(*arguments):
        run, effects = parked(*arguments)
        return replace(run, seen=run.entries), effects

    monkeypatch.setattr(dispatch, "parked", park_as_if_all_were_seen)
    # The stranded run may be a child that missed its parent's cancellation.
    claim = claim_found()
    assert "every run ends" in claim or "children end with their parent" in claim


def test_a_cancellation_that_does_not_reach_the_children(monkeypatch):
    monkeypatch.setattr(dispatch, "_has_ended", lambda *_: True)
    assert "children end with their parent" in claim_found()
