"""Planted bugs that generated histories must find. Together they fail every check of `checks`."""

from itertools import count

import pytest

from ropewalk.app.partitions.commit_clock import CommitClock
from ropewalk.app.partitions.speculation import SpeculativeView
from ropewalk.app.query_runner import QueryRunner
from ropewalk.events.merge import TimeMerge
from tests.generated.apps import FOCUSES
from tests.generated.checks import violations
from tests.generated.histories import GeneratedHistory

pytestmark = pytest.mark.slow


def missed(operation, checks, incidents=()):
    """Return the checks that no short history with a focus on this operation fails. Most seeds are only a margin."""
    first = next(number for number, each in enumerate(FOCUSES) if operation in each.operations)
    for seed in range(first, 1_000, len(FOCUSES)):
        history = GeneratedHistory(seed, list(incidents))
        history.skew_max_ns = 10**9
        if not (checks := checks - violations(history).keys()):
            break
    return checks


def test_commands_and_queries_that_trust_their_own_clock(monkeypatch):
    monkeypatch.setattr(CommitClock, "receive", lambda _, _sender, _message, time_ns: time_ns)
    monkeypatch.setattr(CommitClock, "is_outdated", lambda *_: False)
    monkeypatch.setattr(CommitClock, "retry_at", lambda *_: None)
    monkeypatch.setattr(QueryRunner, "_may_be_renewed", lambda *_: False)
    assert not missed("renew", {"conflict_time", "time_order", "fresh_time", "no_revival"}, ["stall"])


def test_a_subscriber_that_waits_for_no_other_log(monkeypatch):
    add = TimeMerge.add
    monkeypatch.setattr(TimeMerge, "add", lambda *given, through, **_: add(*given, through=through, horizon=()))
    assert not missed("publish", {"event_order"})


def test_timers_with_descending_ids(monkeypatch):
    ids = count(2**90, -1)
    monkeypatch.setattr(CommitClock, "run_id", lambda *_: next(ids).to_bytes(12))
    assert not missed("appoint", {"timer_order", "related_timer_order"})


def test_a_limit_that_counts_each_lookup_many_times_and_applies_to_expiry(monkeypatch):
    charge = SpeculativeView._charge

    def overcharge(view, lookup, size):
        view.has_limits = True
        for _ in range(1 if lookup is None else 64):
            charge(view, None, size)

    monkeypatch.setattr(SpeculativeView, "_charge", overcharge)
    assert not missed("fill", {"limits", "expiry_progress"})
