"""A leader's work as the owner of keys: it stores locks, grants them with their rows, and writes others' commits.

All its changes are writes of the record being built, so a grant leaves only if its lock is durable. The locks of the
partition's own commands are not stored, since those commands end with their leader.

Checked by: tests/app/state_machine/spanning_commands/test_commands.py
"""

from collections.abc import Mapping
from itertools import accumulate

import msgspec

from ropewalk.app.database.key_placement.placement import Content, Keyspace, Placement
from ropewalk.app.database.key_placement.view import GROUPS, Pairs, Scan
from ropewalk.app.database.limits import COMMAND_TIMEOUT_S, RECORD_RESULT_BYTES
from ropewalk.app.database.messages import MID_DEPLOY
from ropewalk.app.database.rows.changes.replaced_values import keep_replaced
from ropewalk.app.database.rows.definitions import UNREADABLE, StoredTable
from ropewalk.app.database.rows.tables.unknown_fields import UnknownMember
from ropewalk.app.database.store.overlay import Overlay, Readable
from ropewalk.app.database.store.schema import LOCKS, PREFIX_BYTES, QUEUE
from ropewalk.app.database.store.version_store import VersionStore
from ropewalk.app.database.transactions import queue
from ropewalk.app.state_machine.deploys import migrations
from ropewalk.app.state_machine.deploys.page_conversion import migrated
from ropewalk.app.state_machine.spanning_commands.retries import RuleHistory, request_id_in
from ropewalk.app.state_machine.spanning_locks.lock_messages import (
    COPY,
    MIGRATION,
    PART_BYTES,
    Ask,
    Commit,
    Deny,
    Grant,
    Mode,
    Outgoing,
    Release,
    Reprioritize,
    Reset,
    Wound,
)
from ropewalk.app.state_machine.spanning_locks.lock_table import KeyLock, LockTable, stored_locks
from ropewalk.host.watchdog import Watch


class _Denied(Exception):
    """A lock can't be granted now. The message follows the partition's name."""


def write_commit(
    store: Overlay,
    commit: Commit,
    histories: Mapping[bytes, VersionStore],
    tables: Mapping[bytes, StoredTable] | None = None,
) -> int:
    """Write another partition's commit, and return the size that it adds to `histories`, which are by table prefix.

    It runs no code of the app's. With the `tables` of those histories, it marks versions that can't be migrated.
    """
    if commit.change == MIGRATION:
        writes = commit.writes
        for each in histories.values():
            writes = each.of_migration(store, writes)
        store.writes.update(writes)
        return 0
    if commit.change == COPY:
        for each in histories.values():
            store.writes.update(each.expiry_of_copies(store, commit.writes))
        histories = {}
    size = 0
    for key, after in commit.writes.items():
        if (history := histories.get(key[:PREFIX_BYTES])) is not None:
            if (before := store.get(key) or b"") != after:
                row_key, change = key[PREFIX_BYTES:], commit.change
                table, is_unreadable = (tables or {}).get(key[:PREFIX_BYTES]), False
                if before and table and table.has_passed_over(row_key, before):
                    before, is_unreadable = table.only_renamed(before), True
                writes = history.record(
                    store, row_key, change, before=before, is_unreadable=is_unreadable, deletes=not after
                )
                store.writes.update(writes)
                size += sum(map(len, writes)) + sum(map(len, writes.values()))
        elif not after and key.startswith(QUEUE) and (cancelled := store.get(key)):
            # The home doesn't find a marker that is kept with its command: see `queue.cancel_local_calls`.
            marker = queue.ENQUEUED.decode(cancelled).marker
            if marker and (store.get(marker) or b"").startswith(key[1:].hex().encode()):
                store.writes[marker] = b""
    store.writes.update(commit.writes)
    for key, added in commit.counts.items():
        store.writes[key] = b"%d" % (int(store.get(key) or 0) + added)
    return size


class LockParticipant:
    """One leader's lock table. It `has_backlog` if the last record had no room for all grants."""

    store: Overlay
    placement: Placement
    rules: RuleHistory
    time_ns: int

    def __init__(self, applied: Readable, outgoing: Outgoing) -> None:
        self._outgoing = outgoing
        self.table = LockTable()
        for lock in stored_locks(applied):
            self.table.add(lock)
        self.has_backlog = False
        self._unsaved: dict[KeyLock, None] = {}
        self._rows: Pairs = []
        self._is_partial = False
        self._room = RECORD_RESULT_BYTES

    @property
    def has_outdated_locks(self) -> bool:
        """True if a lock was granted under another schema. A migration must wait for its commit."""
        for lock in self.table.locks.values():
            space = self.placement.by_id.get(lock.ask.space)
            # An index that was dropped and added again has its old id, but another prefix.
            if lock.is_granted and (space is None or (space.index and not lock.start.startswith(space.prefix))):
                return True
        return False

    def take(self, home: int, message: Ask | Reprioritize | Release | Reset) -> None:
        """Take a message from a home. The lock that it names may have been denied."""
        locks = self.table.locks
        if isinstance(message, Ask):
            self.table.add(asked := KeyLock(home, message, message.age))
            self._unsaved[asked] = None
        elif isinstance(message, Reset):
            for each in [each for each in locks.values() if each.home == home]:
                self._remove(each)
        elif (lock := locks.get((home, message.id))) is None:
            return
        elif isinstance(message, Release):
            self._remove(lock)
        else:
            self.table.reprioritize(lock, message.age)
            self._unsaved[lock] = None

    def grant(self, *, only_own: bool = False) -> None:
        """Grant the locks that can be granted, and wound the holders that others wait for."""
        own = self.placement.own
        if not self.table.undecided or (only_own and all(each.home != own for each in self.table.undecided)):
            return
        for lock, age in self.table.decide(self._locate, lambda lock: not only_own or lock.home == own):
            if age is not None:
                self._outgoing[lock.home].append(Wound(lock.ask.id, age))
                continue
            space = self.placement.by_id[lock.ask.space]
            try:
                rows = [] if lock.home == own else self._rows_of(lock.ask, space)
            except _Denied as error:
                self._deny(lock, str(error))
                continue
            self._unsaved[lock] = None
            grant = Grant(lock.ask.id, space.prefix, space.generation, rows, self._is_partial, lock.has_waited)
            self._outgoing[lock.home].append(grant)

    def postpone_grants(self) -> None:
        """Grant no lock in this record."""
        self._room = 0

    def end_record(self) -> None:
        """Write the locks that have changed."""
        for lock in self._unsaved:
            if lock.home != self.placement.own:
                self.store.writes[_key_of(lock)] = msgspec.msgpack.encode(lock)
        self._unsaved.clear()
        self.has_backlog, self._room = self._room <= 0 and bool(self.table.undecided), RECORD_RESULT_BYTES

    def _remove(self, lock: KeyLock) -> None:
        self.table.remove(lock)
        self._unsaved.pop(lock, None)
        if lock.home != self.placement.own:
            self.store.writes[_key_of(lock)] = b""

    def _deny(self, lock: KeyLock, reason: str) -> None:
        self._remove(lock)
        self._outgoing[lock.home].append(Deny(lock.ask.id, reason))

    def _locate(self, lock: KeyLock) -> bool:
        """Set the keys that a lock covers, and keep a range's rows for its grant."""
        ask, self._is_partial = lock.ask, False
        if self._room <= 0:
            return False
        if (space := self.placement.by_id.get(ask.space)) is None:
            self._deny(lock, MID_DEPLOY)
            return False
        lock.start = start = space.prefix + ask.start
        if space.content is Content.REQUESTS:
            lock.start = space.prefix + request_id_in(ask.start)
        elif ask.stop is not None:
            page = Scan(start, space.prefix + ask.stop, ask.limit, ask.reverse, ask.row_key)
            rows = page.read(self.store) if ask.limit else []
            fitting = 1 + sum(size < PART_BYTES for size in accumulate(len(key) + len(value) for key, value in rows))
            self._rows, self._is_partial = rows[:fitting], fitting < len(rows)
            lock.start, lock.stop = (page._replace(limit=fitting) if self._is_partial else page).extent(self._rows)
        if space.content is Content.HISTORY and ask.mode is Mode.SHARED and space.table and space.table.history:
            # Only a change of the row adds a version.
            row_key = ask.start[1:] if ask.stop is None else space.table.history.row_key_of(space.prefix + ask.stop)
            lock.start, lock.stop = space.table.prefix + row_key, None
        return True

    def _rows_of(self, ask: Ask, space: Keyspace) -> Pairs:
        rows = self._rows
        if space.content is Content.REQUESTS:
            rows = [(space.prefix, self.rules.answer(ask.start))]
        elif ask.stop is None:
            value = self.store.get(key := space.prefix + ask.start)
            rows = [(key, value)] if value else []
        # The home reads its own copy of a replicated table.
        if (
            (table := space.table) is not None
            and not space.is_replicated
            and (backfill := table.schema.backfill) is not None
        ):
            if space.content is Content.ROWS:
                rows = [(key, self._migrated(table, key, value)) for key, value in rows]
            elif space.content is Content.HISTORY and backfill.migrates and not backfill.has_passed:
                raise _Denied("is still migrating its history")
            elif space.index is not None and not space.index.is_ready and ask.row_key in (b"", GROUPS):
                index = table.schema.indexes[name := space.index.definition.name]
                # The home knows the progress of a build that all partitions share.
                if not index.epoch and (ask.mode is Mode.SHARED or index.holds_writes):
                    raise _Denied(f"is still building its index {name}: see /health")
        if table is not None and table.complete is not None:
            rows = [(key, space.completed(value)) for key, value in rows]
        for key, value in rows:
            self._room -= len(key) + len(value)
        return rows

    def _migrated(self, table: StoredTable, key: bytes, stored: bytes) -> bytes:
        """Migrate a row and store it, so that it keeps the value that its holder reads."""
        if stored.startswith(table.generation):
            return stored
        if table.has_failed_migration(key[PREFIX_BYTES:], stored):
            return _unreadable(table, stored)
        try:
            watch = Watch(f"The migration of {table.definition.name}", COMMAND_TIMEOUT_S)
            _, json = watch.run(migrated, table, key[PREFIX_BYTES:], stored)
        except migrations.STOPPING:
            raise
        except UnknownMember:
            json = table.only_renamed(stored).removeprefix(table.generation)
        except BaseException as error:  # noqa: BLE001 - whatever the app's functions and validators raise
            table.definition.report_error(error)
            return _unreadable(table, stored)
        current = self.store.writes[key] = table.rewritten(stored, json)
        self._room -= keep_replaced(table, self.store, key[PREFIX_BYTES:], stored, json, self.time_ns)
        return current


def _unreadable(table: StoredTable, stored: bytes) -> bytes:
    """Return a row that can't be migrated in a form that its holder can only replace or delete."""
    return table.generation + UNREADABLE + msgspec.json.encode(table.renamed_fields(stored))


def _key_of(lock: KeyLock) -> bytes:
    return LOCKS + lock.home.to_bytes(2) + lock.ask.id.to_bytes(8)
