"""Snapshots of this process's replicas, which a suspended query reads while they apply further records.

Promise:    a query on a `PinnedPresent` reads what it would have read at once, or fails with NotAccepted.
Checked by: tests/app/state_machine/test_long_queries.py
"""

import os
from collections.abc import Callable

import msgspec

from ropewalk.app.database.key_placement.view import Pairs
from ropewalk.app.database.store.changed_keys import Changes, Cursor
from ropewalk.app.database.store.read_snapshots import ReadSnapshots
from ropewalk.app.database.store.total_pages import read_totals
from ropewalk.app.database.transactions.link_gate import stored_gate
from ropewalk.app.node.spanning_queries.snapshot_requests import machine_of
from ropewalk.app.state_machine.machine import AppMachine
from ropewalk.app.state_machine.spanning_commands.query_view import Moment, SnapshotState
from ropewalk.runtime.partition.local import LocalPartition


class LocalSnapshot(msgspec.Struct, frozen=True):
    """A replica's pinned state, as a readable store."""

    snapshots: ReadSnapshots
    position: int

    def get(self, key: bytes) -> bytes | None:
        """Return the value of a key, or None."""
        return self.snapshots.at(self.position).get(key)

    def page(self, start: bytes = b"", stop: bytes | None = None, *, limit: int, reverse: bool = False) -> Pairs:
        """Return a page as `Readable.page` does."""
        return self.snapshots.at(self.position).page(start, stop, limit=limit, reverse=reverse)

    def totals(self, start: bytes, stop: bytes, limit: int) -> Pairs:
        """Return a page as `read_totals` does."""
        return read_totals(self.snapshots.at(self.position), start, stop, limit)

    def changes(self, prefix: bytes, cursor: Cursor | None) -> Changes:
        """Return the changes of a table."""
        return self.snapshots.changes(self.position, prefix, cursor)

    def preload(self, keys: list[bytes]) -> None:
        """Do nothing, since a lookup needs no round trip."""


class PinnedPresent:
    """The `moment` of `AppMachine.present`, kept until `close`. It needs no barrier, since it is pinned at once."""

    def __init__(self, home: LocalPartition, replica_of: Callable[[int], LocalPartition | None]) -> None:
        self._home = machine_of(home)
        self.position = home.partition.applied.position
        self._reader = os.urandom(8)
        self._pins: dict[int, tuple[LocalPartition, AppMachine, int]] = {}
        present = self._home.present()
        states = {}
        for number in range(self._home.place.partitions):
            replica = home if number == home.identity.partition else replica_of(number)
            if replica is not None and machine_of(replica) is present.state_of(number):
                states[number] = self._state_of(number, replica)
        senders = {(sender, owner) for owner, state in states.items() for _, sender in state.write_locks}
        commits = {pair: present.undelivered(*pair) for pair in senders}
        self.moment = Moment(states.get, lambda *pair: commits.get(pair))
        for _, machine, position in self._pins.values():
            machine.snapshots.pin(position, self._reader)

    def may_pause(self) -> bool:
        """Return False if a pause could cost the query a snapshot, or hide a failed read."""
        machines = (machine for number, (_, machine, _) in self._pins.items() if number in self.moment.consulted)
        return not any(each.snapshots.is_nearly_full or each.store.read_error for each in machines)

    def check(self) -> None:
        """Raise NotAccepted if the home's snapshot has ended. The others raise it when they are read."""
        for replica, machine, _ in self._pins.values():
            if replica.has_ended or machine_of(replica) is not machine:
                machine.snapshots.clear()
        self._home.snapshots.at(self.position)

    def close(self) -> None:
        """Unpin the snapshots."""
        for _, machine, position in self._pins.values():
            machine.snapshots.unpin(position, self._reader)

    def _state_of(self, number: int, replica: LocalPartition) -> SnapshotState:
        machine = machine_of(replica)
        position = replica.partition.applied.position
        self._pins[number] = replica, machine, position
        return SnapshotState(
            machine.placement,
            LocalSnapshot(machine.snapshots, position),
            machine.write_locks,
            machine.time_ns,
            machine.has_waiters,
            stored_gate(machine.store).time_ns,
        )
