"""Planted bugs in gossip: its runs find those that keep members from agreeing, its tests those that cost trust."""

import pytest

from ropewalk.net.gossip import datagrams, member
from ropewalk.net.gossip.member import Gossip
from ropewalk.net.gossip.membership import MemberList
from ropewalk.testing.gossip.scenarios import run_gossip
from ropewalk.testing.verdict import Violation
from tests.net.gossip import test_member
from tests.support.known_seeds import known_first

SEEDS = 30


def claim_found() -> str:
    """The first broken promise in so many simulations."""
    verdicts = (run_gossip(seed) for seed in known_first(range(SEEDS)))
    return next((verdict.claim for verdict in verdicts if isinstance(verdict, Violation)), "nothing was found")


def test_a_member_that_does_not_contradict(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Gossip, "_contradict", lambda *_: None)
    assert "everybody knows" in claim_found()


def test_a_member_that_nobody_tells_what_is_believed_of_it(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(MemberList, "believed", lambda *_: None)
    assert "everybody knows" in claim_found()


def test_halves_that_never_call_each_other_again(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Gossip, "_lost", lambda *_: [])
    assert "everybody knows who is there" in claim_found()


def test_the_dead_that_are_never_buried(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(MemberList, "conclude", lambda *_, **__: [])
    assert "believes that" in claim_found()


def test_rumours_that_are_packed_too_tightly(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(datagrams, "_LONG_LIST_BYTES", -100)
    assert "a datagram is within its bound" in claim_found()


def test_a_slow_member_that_trusts_itself(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(member, "LATE_SHARE", 1e9)
    with pytest.raises(AssertionError):
        test_member.test_a_member_whose_timers_are_late_accuses_nobody_and_slows_down()


def test_a_deaf_member_that_trusts_itself(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Gossip, "_doubt_itself", lambda *_: None)
    with pytest.raises(AssertionError):
        test_member.test_a_member_that_hears_nothing_of_its_helpers_doubts_itself_and_takes_longer()
