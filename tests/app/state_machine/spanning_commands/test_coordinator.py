"""Which keys a home locks, and which locks hold up its commands. Messages pass by hand."""

from collections import Counter
from dataclasses import dataclass
from datetime import timedelta

import pytest

from ropewalk import App
from ropewalk.app.database.key_placement.placement import Placement, owner_of
from ropewalk.app.database.store.keys import END, encode_key
from ropewalk.app.database.store.overlay import CommandOverlay, Overlay
from ropewalk.app.database.store.schema import Schema
from ropewalk.app.database.transactions.transaction import Transaction
from ropewalk.app.state_machine.deploys import migrations
from ropewalk.app.state_machine.execution.evaluation import run_in, tables_under
from ropewalk.app.state_machine.spanning_commands import coordinator
from ropewalk.app.state_machine.spanning_commands.speculation import SpeculativeView
from ropewalk.app.state_machine.spanning_locks import leases
from ropewalk.app.state_machine.spanning_locks.lock_messages import MIGRATION, Ask, Grant, Mode, Release, Wound
from ropewalk.core.lsm.ordered_store import OrderedStore
from ropewalk.core.partitioning import PartitionId

app = App("edges")


@dataclass
class Row:
    id: int
    value: int = 0


@dataclass
class Audited(Row): ...


@dataclass
class Replicated(Row): ...


rows = app.table(Row)
audited = app.table(Audited, history=timedelta(days=1))
replicated = app.table(Replicated, history=timedelta(days=1), replicated=True)
audited.index("value")
TABLES = tables_under(migrations.reconciled(Schema(), app.code, OrderedStore()), app.code)
[TABLE] = [each for each in TABLES.values() if each.history is None]
HERE, THERE = ([each for each in range(40) if owner_of(encode_key(each), 2) == owner] for owner in (0, 1))
PLACE = PartitionId("edges", 0, 2)


def stored(ids):
    return {TABLE.prefix + encode_key(each): TABLE.generation + b'{"id":%d,"value":0}' % each for each in ids}


class Home(coordinator.LockCoordinator):
    def __init__(self):
        here, there = (Overlay(OrderedStore(), stored(ids)) for ids in (HERE, THERE))
        placement = Placement(TABLES.values(), PLACE)
        super().__init__(here, placement, lambda _: (placement, there), Counter())
        self.begin_record(here, placement, position=1, time_ns=100)

    def sent(self):
        messages = self.end_record(100, has_timers=False).get(1, [])
        self.begin_record(self.store, self.placement, position=1, time_ns=100)
        return messages

    def lend(self, mode, *ids, **options):
        space = self.placement.by_prefix[TABLE.prefix]
        self.take(1, Ask(1, 0, (1, 1), mode, space.id, *map(encode_key, ids), **options))
        assert any(isinstance(each, Grant) for each in self.sent())

    def run(self, function, command=None):
        command = self.command = command or self.leases.begin()
        view = self.view = SpeculativeView(
            self.placement, self.store, leases=self.leases, replicas=self.replicas, holder=command.holder
        )
        transaction = Transaction(CommandOverlay(view), TABLES, PLACE, 100, "", b"1", view=view)
        run_in(transaction, "run", 60, lambda: (function(), transaction.commit()))
        self.writes = self.route(view, transaction.store.writes)
        self.is_fast = self.is_unhindered(view, transaction.store.writes)
        self.validate(command, view, self.writes)
        return [each for each in self.sent() if isinstance(each, Ask)]

    def grant(self, ask, ids):
        self.take(1, Grant(ask.id, TABLE.prefix, TABLE.generation, list(stored(ids).items())))


@pytest.mark.parametrize("at", range(7))
@pytest.mark.parametrize(
    ("options", "locked"),
    [({"limit": 9}, [1, 2, 3, 4]), ({"limit": 2}, [1, 2]), ({"limit": 2, "reverse": True}, [3, 4])],
)
def test_a_local_write_waits_exactly_inside_a_locked_range(options, locked, at):
    home = Home()
    home.lend(Mode.SHARED, HERE[1], HERE[5], **options)
    home.run(lambda: rows.put(Row(HERE[at], 1)))
    assert (home.is_fast, home.command.missing) == ((False, 1) if at in locked else (True, 0))


@pytest.mark.parametrize("at", range(4))
def test_a_local_scan_waits_exactly_for_a_write_inside_its_range(at):
    home = Home()
    home.lend(Mode.EXCLUSIVE, HERE[at])
    start, stop = stored([HERE[1], HERE[3]])
    home.run(lambda: home.view.page_in(0, coordinator.Scan(start, stop, 9, False)))
    assert (home.is_fast, home.command.missing) == ((False, 1) if at in (1, 2) else (True, 0))


@pytest.mark.parametrize(("mode", "missing"), [(Mode.SHARED, 0), (Mode.EXCLUSIVE, 1)])
def test_a_local_read_waits_only_for_a_writer(mode, missing):
    home = Home()
    home.lend(mode, HERE[0])
    home.run(lambda: rows[HERE[0]])
    assert (home.is_fast, home.command.missing) == (False, missing)


def until(last):
    return next(each for each in rows if each.id == last)


@pytest.mark.parametrize(
    ("function", "start", "stop"),
    [
        (lambda: rows.all().first(), b"", encode_key(0) + b"\0"),
        (lambda: rows.all().reversed().first(), encode_key(39), END),
        (lambda: until(3), b"", encode_key(3) + b"\0"),
        (lambda: (until(9), until(3)), b"", END),
        (lambda: (until(3), until(9)), b"", END),
    ],
)
def test_a_range_is_locked_as_far_as_it_was_used(function, start, stop):
    assert [(each.start, each.stop) for each in Home().run(function)] == [(start, stop)]


@pytest.mark.parametrize(("ids", "is_stale"), [(THERE[:2], False), (THERE[:1], True), ([-1, *THERE[:2]], True)])
def test_a_shortened_range_notices_changes_at_both_ends(ids, is_stale):
    home = Home()
    home.grant(*home.run(lambda: until(THERE[1])), ids)
    assert (home.validate(home.command, home.view, []) is not None) == is_stale


@pytest.mark.parametrize("at", range(4))
def test_a_commit_releases_exactly_the_ranges_that_it_changes(at):
    home = Home()
    [scan] = home.run(lambda: home.view.page(*stored([THERE[1], THERE[3]]), limit=99))
    home.grant(scan, THERE[1:3])
    home.grant(*home.run(lambda: rows.put(Row(THERE[at], 1))), [THERE[at]])
    home.commit(home.command, home.writes, MIGRATION)
    assert (Release(scan.id) in home.sent()) == (at in (1, 2))


@pytest.mark.parametrize(("tick", "yields"), [(100, True), (102, False)])
def test_a_wounded_lock_goes_only_to_an_older_command(tick, yields):
    home = Home()
    [ask] = home.run(lambda: rows[THERE[0]])
    home.grant(ask, THERE[:1])
    home.take(1, Wound(ask.id, (tick, 1)))
    assert (Release(ask.id) in home.sent()) == yields


def test_many_ranges_are_locked_and_released_over_several_records(monkeypatch):
    monkeypatch.setattr(coordinator, "_RANGES_AT_ONCE", 3)
    monkeypatch.setattr(leases, "_RELEASES_MAX", 4)
    home = Home()
    asks = home.run(lambda: [home.view.page(*stored([each, each + 1]), limit=1) for each in range(50, 55)])
    for ask in asks:
        home.grant(ask, [])
    home.validate(home.command, home.view, [])
    assert (len(asks), home.command.missing) == (3, 2)
    home.sent()
    home.end(home.leases.next_ready())
    assert [(sum(isinstance(each, Release) for each in home.sent()), home.is_waiting) for _ in "12"] == [
        (4, True),
        (1, False),
    ]


@pytest.mark.parametrize(
    ("function", "size"),
    [
        (lambda: [audited.put(Audited(each)) for each in THERE[:2]], 200),
        (lambda: audited.put(Audited(HERE[0])), 0),
        (lambda: audited.get(THERE[0]), 0),
        (lambda: rows.put(Row(THERE[0], 1)), 0),
        (lambda: replicated.put(Replicated(THERE[0])), 0),
    ],
)
def test_replaced_bytes_are_the_old_values_of_remote_rows_with_a_history(function, size):
    home = Home()
    for ask in home.run(function):
        space = home.placement.by_id[ask.space]
        old = space.prefix + ask.start, space.generation.ljust(100)
        home.take(1, Grant(ask.id, space.prefix, space.generation, [old]))
    assert home.replaced_bytes(home.command, home.writes) == size
