"""The leader's ordered store, which publishes its changes, and a read-only copy of it in another process.

    leader      memtables ──slices──► a copy's memtables       once
                writes, freezes and lists of files ──ring──►   from then on
                files ◄── read in place

A copy flushes and compacts nothing. Any change that the ring can't express ends its epoch, and all copies begin anew.

Promise:    a copy has exactly the writes up to its `head`.
Checked by: tests/app/node/optimistic/test_store_copy.py
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING, Final, Self, cast

import msgspec

from ropewalk.app.node.optimistic.shared_memory import ChangeRing, ChangesLost
from ropewalk.core.chain import Head
from ropewalk.core.lsm.empty_ranges import EmptyRanges
from ropewalk.core.lsm.memtable import Memtable
from ropewalk.core.lsm.ordered_store import Flush, OrderedStore, SavedRun, saved_run
from ropewalk.core.lsm.sorted_run import SortedRun

if TYPE_CHECKING:
    from ropewalk.app.state_machine.state import AppState
    from ropewalk.runtime.partition.replica import Replica

SLICE_BYTES: Final = 1_048_576
"""Encoding a slice stops the leader for a few milliseconds. Each takes a round trip, which is slow under load."""


class _Layout(msgspec.Struct, frozen=True, tag=True):
    """A store's files, and how many full memtables it has yet to flush."""

    runs: list[SavedRun]
    flushes: int


class _Applied(msgspec.Struct, frozen=True, tag=True):
    head: Head
    time_ns: int


_Change = list[bytes] | _Layout | _Applied | None
"""An entry of the ring: alternating keys and values, a layout, a record's end, or None where the memtable froze."""

_CHANGES: Final = msgspec.msgpack.Decoder(_Change)


class Slice(msgspec.Struct, frozen=True):
    """A part of a store as it was at a `position` of the ring. Its memtables come first, from the oldest on."""

    epoch: int
    position: int
    head: Head
    folder: str
    rows: list[bytes]
    ends_memtable: bool = False
    """True if `rows` are the last of a frozen memtable."""
    layout: _Layout | None = None
    """Set in the last slice."""
    time_ns: int = 0


class _RingStore(OrderedStore):
    ring: ChangeRing
    epoch = position = 0
    """The ring's epoch that this store takes part in, or 0. A copy has applied the ring up to `position`."""

    @classmethod
    def like(cls, empty: OrderedStore, ring: ChangeRing | None = None) -> Self:
        """Return an empty store with another's files, sizes and cache."""
        store = cls(empty._files, empty._name, empty._sizes, empty._cache)
        if ring is not None:
            store.ring = ring
        return store


class PublishingStore(_RingStore):
    """The leader's store. It writes to the ring only once another process has asked for a copy."""

    folder = ""
    """Where its files are."""

    has_replica = False
    """True once its replica tells it where each record ends."""

    _published: object = None
    """A summary of the last layout in the ring."""

    @contextmanager
    def with_ring(self) -> Iterator[None]:
        """Have a ring during the block: that of `--optimistic`, or else a new one. Raises OSError."""
        if hasattr(self, "ring"):
            yield
            return
        self.ring = ChangeRing()
        try:
            yield
        finally:
            self.stop_publishing()
            del self.ring

    def slices(self, head: Head, slice_bytes: int = SLICE_BYTES, *, time_ns: int = 0) -> Iterator[Slice]:
        """Yield the store as it is at the first step, at `head`. There are no slices while a split hides rows."""
        if self._hides is not None:
            return
        # The store of an earlier recovery may have ended this one's epoch.
        if not self.epoch or self.epoch != self.ring.epoch:
            self.epoch = self.ring.begin_epoch()
            self._published = None
        start, layout = Slice(self.epoch, self.ring.end, head, self.folder, [], time_ns=time_ns), self._layout()
        # Two lists of references take less memory than a dict, and share the keys and values.
        memtables = [([*each.rows], [*each.rows.values()]) for each in reversed(self._memtables())]
        for number, (keys, values) in enumerate(memtables, 1):
            rows: list[bytes] = []
            size = 0
            for key, value in zip(keys, values, strict=True):
                rows += key, value
                size += len(key) + len(value)
                if size >= slice_bytes:
                    yield msgspec.structs.replace(start, rows=rows)
                    rows, size = [], 0
            is_last = number == len(memtables)
            yield msgspec.structs.replace(
                start, rows=rows, ends_memtable=not is_last, layout=layout if is_last else None
            )

    def end_record(self, head: Head, time_ns: int = 0) -> None:
        """Tell the copies that they have all writes up to a head, whose record has this time."""
        if self.epoch:
            self._publish(_Applied(head, time_ns))

    def stop_publishing(self) -> None:
        """Make all processes drop their copies."""
        if self.epoch:
            self.epoch = 0
            self.ring.end_epoch()

    def put(self, key: bytes, value: bytes) -> None:
        if self.epoch:
            self._publish((key, value))
        super().put(key, value)

    def put_all(self, keys_and_values: Sequence[bytes]) -> None:
        if self.epoch and keys_and_values:
            self._publish(keys_and_values)
        super().put_all(keys_and_values)

    def clear(self) -> None:
        self.stop_publishing()
        super().clear()

    def hide(self, hides: Callable[[bytes, bytes], bool] | None) -> None:
        self.stop_publishing()
        super().hide(hides)

    def sweep(self, keys: Sequence[bytes]) -> None:
        self.stop_publishing()
        super().sweep(keys)

    def _forget_deleted_keys(self) -> None:
        # A purge ends here. The ring and the copies may still have what it has removed.
        self.stop_publishing()
        super()._forget_deleted_keys()

    def _freeze(self) -> None:
        self._publish(None)
        self._published = None
        super()._freeze()

    def _advance(self, job: Flush | SortedRun, budget_bytes: int) -> None:
        try:
            super()._advance(job, budget_bytes)
        finally:
            if self.epoch:
                self._publish_layout()

    def _publish_layout(self) -> None:
        summary = len(self._flushes), [(run.floor, [file.info.name for file in run.files]) for run in self._runs]
        if summary != self._published:
            self._published = summary
            self._publish(self._layout())

    def _layout(self) -> _Layout:
        return _Layout([*map(saved_run, self._runs)], len(self._flushes))

    def _publish(self, change: Sequence[bytes] | _Layout | _Applied | None) -> None:
        if self.epoch and not self.ring.append(msgspec.msgpack.encode(change)):
            self.stop_publishing()


def slices_of(replica: "Replica") -> Iterator[Slice]:
    """Return the `slices` of a leading replica's store, whose ring from now on has the end of each record."""
    partition = replica.partition
    state = cast("AppState", partition.machine)
    store = cast(PublishingStore, state.store)
    if not store.has_replica:
        store.has_replica = True
        replica.after_apply.append(lambda: store.end_record(partition.applied, state.time_ns))
    return store.slices(partition.applied, time_ns=state.time_ns)


class StoreCopy(_RingStore):
    """Another process's copy of the leader's store. It is whole once it has an `epoch`."""

    head, time_ns = Head(), 0

    _unfinished: Sequence[_Change] = ()
    """The changes since the first write of a record that has not ended yet."""

    def add_slice(self, part: Slice) -> None:
        """Add the next slice of the leader's store."""
        self._memtable.rows.update(zip(part.rows[::2], part.rows[1::2], strict=True))
        if part.ends_memtable:
            self._freeze()
        if part.layout is not None:
            self._adopt(part.layout)
            self.epoch, self.position, self.head = part.epoch, part.position, part.head
            self.time_ns = part.time_ns

    def catch_up(self) -> None:
        """Apply the leader's latest whole records. Raises ChangesLost."""
        if not (epoch := self.epoch):
            raise ChangesLost
        if self.ring.is_at(epoch, self.position):
            return
        # If a signal handler raises, the copy stays unusable.
        self.epoch = 0
        entries, self.position = self.ring.read(epoch, self.position)
        changes = [*self._unfinished, *map(_CHANGES.decode, entries)]
        whole = _count_whole(changes)
        self._unfinished = changes[whole:]
        for change in changes[:whole]:
            if isinstance(change, list):
                self.put_all(change)
            elif isinstance(change, _Applied):
                self.head, self.time_ns = change.head, change.time_ns
            elif change is None:
                self._freeze()
            else:
                self._adopt(change)
        self.epoch = epoch

    def close(self) -> None:
        """Free all rows, including those in the process's cache."""
        self._adopt(_Layout([], len(self._flushes)))
        self._cached_rows.clear()
        self.clear()
        self.epoch, self._unfinished = 0, ()

    def _work(self) -> None:
        self._unpaid_bytes = 0

    def _adopt(self, layout: _Layout) -> None:
        unused = {file.info.name: file for run in self._runs for file in run.files}
        self._runs = []
        for run in layout.runs:
            files = [unused.pop(each.name) if each.name in unused else self._open(each) for each in run.files]
            self._runs.append(SortedRun(files, run.tier, run.floor))
        for file in unused.values():
            file.retire()
        while len(self._flushes) > layout.flushes:
            flushed: Memtable = self._flushes.pop(0).memtable
            self._cached_rows.update([*flushed.rows], [*flushed.rows.values()])
            self._gaps = EmptyRanges()


def _count_whole(changes: Sequence[_Change]) -> int:
    """Return how many changes precede the first write after the last record's end."""
    whole = len(changes)
    for at in reversed(range(whole)):
        if isinstance(changes[at], _Applied):
            break
        if isinstance(changes[at], list):
            whole = at
    return whole
