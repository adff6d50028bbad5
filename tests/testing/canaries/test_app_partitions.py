"""Planted bugs in commands that span partitions, each of which `ropewalk prove --partitions` must catch."""

from dataclasses import dataclass
from datetime import timedelta
from typing import Literal
from uuid import uuid4

import pytest

from ropewalk import App
from ropewalk.app import Migration
from ropewalk.app.state_machine.execution import evaluation
from ropewalk.app.state_machine.execution.scheduler import QueueScheduler
from ropewalk.app.state_machine.spanning_commands import query_view
from ropewalk.app.state_machine.spanning_commands.coordinator import LockCoordinator
from ropewalk.app.state_machine.spanning_commands.participant import LockParticipant
from ropewalk.app.state_machine.spanning_locks import lock_table
from ropewalk.app.state_machine.spanning_locks.leases import Leases
from ropewalk.app.state_machine.spanning_locks.lock_messages import Mode, Release, Reset
from ropewalk.app.state_machine.spanning_locks.lock_table import LockIndex
from ropewalk.host.watchdog import Watch
from ropewalk.testing.simulation import app_partitions
from ropewalk.testing.simulation.concurrent_calls import run_concurrently
from ropewalk.testing.verdict import Passed, Violation
from tests.app.state_machine.spanning_commands import contended
from tests.app.state_machine.spanning_commands.contended import Name
from tests.support.known_seeds import known_first


@dataclass
class Row:
    id: str
    value: int


counters, rooms, rota = App("counters"), App("rooms"), App("rota")
counts, bookings, doctors = counters.table(Row), rooms.table(Row), rota.table(Row)
by_room = bookings.index("value")


@counters.command(partition_by="home")
def increment(home: Name, one: Name, other: Name) -> None:
    for name in one, other:
        (counts.get(name) or counts.add(Row(name, 0))).value += 1


@counters.query
def total() -> int:
    return sum(each.value for each in counts)


@rooms.command(partition_by="home")
def book(home: Name, room: Literal[1, 2]) -> int:
    """Only insert, so that two calls conflict only in a range."""
    bookings.add(Row(str(uuid4()), room))
    return by_room.find(room).count()


@rota.command(partition_by="name")
def go_off_duty(name: Name, deputy: Name) -> None:
    """Write only the caller's row, so that the writes of two partitions never conflict."""
    doctors.put(Row(name, 1 + (doctors.get(deputy) or Row(deputy, 0)).value))


def claim_found(app):
    """Return the first violation. Most seeds find each bug, so the many others are only a margin."""
    verdicts = (run_concurrently(app, seed, partitions=4) for seed in known_first(range(60)))
    return next((each.claim for each in verdicts if isinstance(each, Violation)), "nothing was found")


@pytest.mark.parametrize("app", [counters, rooms, rota], ids=repr)
def test_nothing_is_found_without_a_planted_bug(app):
    assert isinstance(run_concurrently(app, 0, partitions=4), Passed)


def test_nothing_is_found_in_an_app_with_migrations():
    app = App("migrated", migrations=[Migration(1, "Row", renamed={"count": "value"})])
    rows = app.table(Row)

    @app.command
    def save(name: Name) -> Row:
        return rows.get(name) or rows.add(Row(name, 1))

    assert isinstance(verdict := run_concurrently(app, 0, partitions=2), Passed), verdict


def test_timers_run_although_no_subscription_does():
    app = App("subscriber")
    rows = app.table(Row)

    @app.command(internal=True)
    def release(name: Name) -> None:
        rows.put(Row(name, 0))

    @app.command
    def hold(name: Name) -> None:
        release.using(after=timedelta(seconds=1)).enqueue(name)

    @app.subscribe("payments", "paid")
    def confirm(subject: str, data: int) -> None:
        rows.put(Row(subject, data))

    assert isinstance(verdict := run_concurrently(app, 0, partitions=2), Passed), verdict
    assert any("enqueued: release" in each for each in verdict.trace)


def test_local_commands_that_ignore_locks(monkeypatch):
    monkeypatch.setattr(LockCoordinator, "is_unhindered", lambda _, view, __: not view.spans)
    assert "serializable" in claim_found(counters)


def test_writes_under_a_shared_lock(monkeypatch):
    monkeypatch.setattr(lock_table, "are_compatible", lambda one, other: one is other)
    assert "serializable" in claim_found(counters)


def test_a_grant_of_an_old_attempt_that_counts(monkeypatch):
    grant, wound, wounded = Leases.grant, Leases.wound, {}

    def remember(leases, lease, age):
        wounded[leases, lease.key] = lease.grant
        wound(leases, lease, age)

    def take_old_grant(leases, lease, new):
        grant(leases, lease, wounded.pop((leases, lease.key), None) or new)

    monkeypatch.setattr(Leases, "wound", remember)
    monkeypatch.setattr(Leases, "grant", take_old_grant)
    assert "serializable" in claim_found(counters)


def test_no_wounds(monkeypatch):
    monkeypatch.setattr(Leases, "wound", lambda *_: None)
    assert " ends" in claim_found(counters)


def test_an_owner_that_expires_locks(monkeypatch):
    end_record = LockParticipant.end_record

    def expire(participant):
        for lock in [each for each in participant.table.locks.values() if each.wounded_by]:
            participant.take(lock.home, Release(lock.ask.id))
        end_record(participant)

    monkeypatch.setattr(LockParticipant, "end_record", expire)
    assert "serializable" in claim_found(counters)


def test_a_phantom(monkeypatch):
    conflicts = LockIndex.conflicts

    def without_ranges(index, holder, mode, start, stop=None):
        return (each for each in conflicts(index, holder, mode, start, stop) if stop is None and each.stop is None)

    monkeypatch.setattr(LockIndex, "conflicts", without_ranges)
    assert "serializable" in claim_found(rooms)


def test_a_write_skew(monkeypatch):
    are_compatible = lock_table.are_compatible
    monkeypatch.setattr(lock_table, "are_compatible", lambda *modes: Mode.SHARED in modes or are_compatible(*modes))
    assert "serializable" in claim_found(rota)


def test_a_query_that_sees_half_a_command(monkeypatch):
    monkeypatch.setattr(query_view, "write_commit", lambda *_: 0)
    assert "a query sees one moment" in claim_found(counters)


def test_a_new_leader_that_leaves_the_old_locks(monkeypatch):
    take = LockParticipant.take
    monkeypatch.setattr(LockParticipant, "take", lambda *given: isinstance(given[2], Reset) or take(*given))
    assert "no lock remains" in claim_found(counters)


@pytest.mark.first_tier
def test_a_right_app_whose_commands_enqueue_jobs_passes():
    assert isinstance(run_concurrently(contended.app, 108, partitions=4), Passed)


def test_a_stall_in_real_time_does_not_end_a_simulated_query(monkeypatch):
    def stalled(name, limit_s, *others):
        return Watch(name, limit_s - 2, *others)

    monkeypatch.setattr(evaluation, "Watch", stalled)

    assert isinstance(run_concurrently(contended.app, 108, partitions=4), Passed)


def blame_each_enqueued_command(monkeypatch):
    """Fail enqueued commands as if they had crashed their leaders, and return the list of their keys."""
    begin, keys = QueueScheduler._begin, []

    def blame(*given):
        if (task := begin(*given)) is not None:
            task.is_fatal = True
            keys.append(task.key)
        return task

    monkeypatch.setattr(QueueScheduler, "_begin", blame)
    return keys


def test_a_command_that_is_blamed_for_injected_crashes_is_no_violation(monkeypatch):
    keys = blame_each_enqueued_command(monkeypatch)
    monkeypatch.setattr(app_partitions, "CRASHES_MAX", 0)

    assert isinstance(run_concurrently(contended.app, 1, partitions=4), Passed)
    assert keys


def test_a_command_that_is_blamed_without_crashes(monkeypatch):
    blame_each_enqueued_command(monkeypatch)

    assert "a command is blamed only after 3 crashes" in claim_found(contended.app)
