"""Planted bugs in the exchange between sites: its simulations find each."""

import pytest

from ropewalk.replication.sites import changes, machine
from ropewalk.replication.sites.machine import SiteMachine
from ropewalk.replication.sites.signatures import Gathered
from ropewalk.replication.sites.versions import with_version
from ropewalk.testing.simulation.sites import run_sites
from ropewalk.testing.verdict import Violation
from tests.support.known_seeds import known_first

SEEDS = 12


def claim_found() -> str:
    """The first broken promise in so many simulations."""
    verdicts = (run_sites(seed) for seed in known_first(range(SEEDS)))
    return next((verdict.claim for verdict in verdicts if isinstance(verdict, Violation)), "nothing was found")


def test_a_site_where_the_last_writer_wins(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(
        machine, "with_version", lambda present, new, *, seen: with_version(present, new, seen=seen)[:1]
    )
    assert "broken invariant" in claim_found()


def test_a_site_that_replaces_versions_unseen(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(machine, "unseen_of", lambda *_: ())
    assert "broken invariant" in claim_found()


def test_a_site_that_does_not_wait_for_what_a_token_includes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(SiteMachine, "missing", lambda *_: ())
    # In some runs, another check finds it first.
    verdicts = (run_sites(seed) for seed in range(SEEDS))
    assert any(isinstance(each, Violation) and "what was read stays read" in each.claim for each in verdicts)


def test_a_site_that_gives_changes_in_another_order_and_one_that_applies_them(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(changes, "problem_with", lambda *_: "")
    monkeypatch.setattr(Gathered, "end", lambda page: page.changes.reverse())
    assert "broken invariant" in claim_found()
