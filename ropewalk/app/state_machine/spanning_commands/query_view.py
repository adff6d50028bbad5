"""A query's view of several partitions at one moment.

    a partition's rows at that moment = its store + the commits for it that are still in their homes' outboxes

Such a commit writes only keys that its home has locked. So a query needs another partition only if it reads that
one's keys, or meets its write lock.

Promise:    if the states of a `Moment` are of one moment, each command is whole or absent.
Checked by: tests/app/state_machine/spanning_commands/test_queries.py
"""

from bisect import bisect_left
from collections.abc import Callable, Iterable, Sequence
from typing import NoReturn, Protocol, cast

import msgspec

from ropewalk.app.database.key_placement.placement import Keyspace, Placement
from ropewalk.app.database.key_placement.view import GROUPS, Pairs, Scan, View
from ropewalk.app.database.messages import MID_DEPLOY
from ropewalk.app.database.rows.changes.row_tracking import TrackedRow
from ropewalk.app.database.rows.definitions import StoredTable
from ropewalk.app.database.store.overlay import Overlay, Readable
from ropewalk.app.database.store.read_sets import RecordingStore
from ropewalk.app.database.store.schema import PREFIX_BYTES
from ropewalk.app.database.transactions.transaction import Deferred, Transaction
from ropewalk.app.state_machine.spanning_commands.participant import write_commit
from ropewalk.app.state_machine.spanning_locks.lock_messages import MAIL_TAG, Commit, Mode, decode_mail
from ropewalk.app.state_machine.spanning_locks.lock_table import stored_locks
from ropewalk.core.mailbox import Mailbox
from ropewalk.errors import NotAccepted, RopewalkError

WriteLocks = list[tuple[bytes, int]]
"""The keys that other partitions may write, in order, each with the home that has locked it."""


class PartitionState(Protocol):
    """One partition at a position of its log."""

    @property
    def placement(self) -> Placement:
        """The partition's keyspaces."""
        ...

    @property
    def store(self) -> Readable:
        """The partition's keys."""
        ...

    @property
    def write_locks(self) -> WriteLocks:
        """The granted write locks of other partitions."""
        ...

    @property
    def time_ns(self) -> int:
        """The time of the log at this position."""
        ...

    @property
    def has_waiters(self) -> bool:
        """True if commands of this home may be waiting for locks."""
        ...


class SnapshotState(msgspec.Struct, frozen=True):
    """A pinned `PartitionState`. `linked_ns` is the time of its link's gate, if that is known."""

    placement: Placement
    store: Readable
    write_locks: WriteLocks
    time_ns: int
    has_waiters: bool
    linked_ns: int | None = None


class MissingPartitions(NotAccepted):
    """A query needs `partitions` that its moment lacks. If it `is_locked`, it needs their outboxes."""

    def __init__(self, partitions: Iterable[int], *, is_locked: bool = False) -> None:
        self.partitions, self.is_locked = set(partitions), is_locked
        super().__init__(f"This query also needs the partitions {sorted(self.partitions)}. Use `read` to run it.")


class Moment(msgspec.Struct, eq=False):
    """The partitions for one run of a query. Its functions return None for a partition that it lacks.

    `undelivered` returns the commits from a home to an owner. `recordings` get the reads of each partition, if it
    `is_recorded`. `failure` has ended the run, even if the app's code has caught it. The query's time is at least
    `time_ns`. It has `consulted` the stores or outboxes of some partitions.
    """

    state_of: Callable[[int], PartitionState | None]
    undelivered: Callable[[int, int], Sequence[Commit] | None]
    is_recorded: bool = False
    time_ns: int = 0
    consulted: set[int] = set()
    recordings: dict[int, RecordingStore] = {}
    failure: RopewalkError | None = None
    remote_tables: set[str] = set()
    _opened: dict[int, tuple[Placement, Readable]] = {}

    def fail(self, error: RopewalkError) -> NoReturn:
        """End the run with an exception that passes `except Exception`."""
        self.failure = self.failure or error
        raise Deferred(str(error))

    def open(self, owner: int) -> tuple[Placement, Readable]:
        """Return a partition's keyspaces, and its store with whole commands."""
        if (opened := self._opened.get(owner)) is not None:
            return opened
        if (state := self.state_of(owner)) is None:
            self.fail(MissingPartitions([owner]))
        self.consulted.add(owner)
        store = _LockedStore(self, state) if state.write_locks else state.store
        if self.is_recorded:
            store = self.recordings[owner] = RecordingStore(store)
        opened = self._opened[owner] = state.placement, store
        return opened


class QueryView(View, msgspec.Struct, kw_only=True):
    """A query's reads. Keys get the reader's prefixes, but rows keep their owner's generation."""

    moment: Moment
    is_direct: bool
    """True if `local` is the reader's own replica as it is now. Otherwise its partition is read like any other."""

    def get(self, key: bytes) -> bytes | None:
        """Return the value of a key, or None."""
        owner = self.owner(key)
        return self.local.get(key) if owner == self.placement.own and self.is_direct else self.get_in(owner, key)

    def get_in(self, owner: int, key: bytes) -> bytes | None:
        """Return the value of a key in one partition."""
        if owner == self.placement.own and self.is_direct:
            return self.local.get(key)
        there, store = self.locate(owner, space := self.placement.space_of(key))
        try:
            return store.get(there.prefix + key[len(space.prefix) :])
        except RopewalkError as error:
            self._fail_in(owner, error)

    def page_in(self, owner: int, scan: Scan) -> Pairs:
        """Return a scan's rows in one partition."""
        if owner == self.placement.own and self.is_direct:
            return scan.read(self.local)
        there, store = self.locate(owner, space := self.placement.space_of(scan.start))
        try:
            rows = scan.under(there.prefix).read(store)
        except RopewalkError as error:
            self._fail_in(owner, error)
        if there.prefix == space.prefix:
            return rows
        return [(space.prefix + key[PREFIX_BYTES:], value) for key, value in rows]

    def locate(self, owner: int, space: Keyspace) -> tuple[Keyspace, Readable]:
        """Return a keyspace as a partition has it, and that partition's store."""
        opened = self.moment.open(owner)
        if owner != self.placement.own:
            self.moment.remote_tables.add(space.name)
        if (there := opened[0].by_id.get(space.id)) is None:
            reason = MID_DEPLOY
        elif there.index is not None and not there.index.is_ready:
            reason = f"is still building its index {there.index.definition.name}: see /health"
        else:
            if there.table is not None and space.table is not None:
                schema = there.table.schema
                self.meets_migration |= schema.backfill is not None or schema.missing != space.table.schema.missing
            return there, opened[1]
        raise Deferred(f"This needs {space.name}, but partition {owner} {reason}.")

    def _reached(self, owners: Sequence[int]) -> Sequence[int]:
        if len(owners) > 1 and any(self.moment.state_of(each) is None for each in owners):
            self.moment.fail(MissingPartitions(owners))
        return owners

    def _fail_in(self, owner: int, error: RopewalkError) -> NoReturn:
        # Another partition's damage must not stop this one.
        self.moment.fail(NotAccepted(f"This query can't read partition {owner}. {error}", retry_after_s=0.1))


class QueryTransaction(Transaction):
    """A transaction on a `QueryView`. It migrates each row as the row's partition would."""

    view: QueryView

    def table_of_row(self, table: StoredTable, key: bytes) -> StoredTable:
        """Return a table under the schema of a row's partition."""
        view, owner = self.view, self.view.owner(table.prefix + key)
        return view.locate(owner, view.placement.by_prefix[table.prefix])[0].table or table

    def _read(self, table: StoredTable, key: bytes, stored: bytes) -> TrackedRow:
        is_migrating = table.schema.backfill is not None or self.view.meets_migration
        return Transaction._read(self, self.table_of_row(table, key) if is_migrating else table, key, stored)


def write_locks_in(store: Readable) -> WriteLocks:
    """Return the write locks that a partition has granted to others."""
    locks = stored_locks(store)
    return sorted({(each.start, each.home) for each in locks if each.is_granted and each.ask.mode is not Mode.SHARED})


def commits_after(mailbox: Mailbox, receiver: str, accepted: int) -> list[Commit] | None:
    """Return the commits in an outbox after a message number, or None if it no longer has them all."""
    if mailbox.settled(receiver) > accepted:
        return None
    _, letters = mailbox.letters(receiver, after=accepted, count_max=2**31, bytes_max=2**62)
    mail = (decode_mail(each.command) for each in letters if each.command.startswith(MAIL_TAG))
    return [message for each in mail for message in each if isinstance(message, Commit)]


class _LockedStore:
    """A partition's store, which takes a home's undelivered commits when a read first meets its lock."""

    def __init__(self, moment: Moment, state: PartitionState) -> None:
        self._moment, self._placement, self._locks = moment, state.placement, state.write_locks
        self._store = Overlay(state.store)

    def get(self, key: bytes) -> bytes | None:
        self._resolve(key, key + b"\0")
        return self._store.get(key)

    def page(self, start: bytes = b"", stop: bytes | None = None, *, limit: int, reverse: bool = False) -> Pairs:
        return self._read(Scan(start, cast(bytes, stop), limit, reverse))

    def totals(self, start: bytes, stop: bytes, limit: int) -> Pairs:
        return self._read(Scan(start, stop, limit, reverse=False, row_key=GROUPS))

    def _read(self, scan: Scan) -> Pairs:
        while True:
            rows = scan.read(self._store)
            if not self._resolve(*scan.extent(rows)):
                return rows

    def _resolve(self, start: bytes, stop: bytes) -> bool:
        """Write the commits of the homes that have locks in a range. Return False if there are no such locks."""
        locks, first = self._locks, bisect_left(self._locks, (start,))
        if first == len(locks) or locks[first][0] >= stop:
            return False
        homes = {home for _, home in locks[first : bisect_left(locks, (stop,))]}
        tables = [each.table for each in self._placement.by_id.values() if each.table is not None]
        histories = {each.prefix: each.history for each in tables if each.history is not None}
        self._moment.consulted |= homes
        for home in sorted(homes):
            if (commits := self._moment.undelivered(home, self._placement.own)) is None:
                self._moment.fail(MissingPartitions(homes, is_locked=True))
            for commit in commits:
                write_commit(self._store, commit, histories)
        self._locks = [each for each in locks if each[1] not in homes]
        return True
