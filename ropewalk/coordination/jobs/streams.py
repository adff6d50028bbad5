"""The streams of runs in the job queue's store: the items that a job, or the steps of a workflow, have yielded.

    prefix                   the `Head`
    prefix  c  position      a `Chunk`: the items of one write, the last of which has this position
    prefix  w  step          a `Writer`: the step's newest attempt, and how many items that has written

An item's number is its position plus the head's `base`. A reset withdraws one attempt's items, takes the next number
as the new base, and so gives all remaining items new numbers. A reader therefore always clears everything at a reset.
The prefix names the run's queue, so a split moves the stream with it.

Pure:       no I/O, clock or randomness.
Promise:    the items since the last reset are those of each step's newest attempt, once each and in order.
Checked by: tests/coordination/jobs/test_streams.py
"""

from collections.abc import Container, Iterable
from typing import Final

import msgspec

from ropewalk.coordination.jobs import limits
from ropewalk.coordination.jobs.messages import AppendItems, GetItems, ItemPage
from ropewalk.coordination.jobs.state import streams_of
from ropewalk.core.codec import checksum
from ropewalk.core.lsm.ordered_store import OrderedStore
from ropewalk.core.refusals import Refused

SUPERSEDED: Final = Refused("superseded", "This attempt has ended, or another has taken its place.")

_CHUNKS: Final = b"c"
_WRITERS: Final = b"w"
_END: Final = b"\xff"
_PAGE_ROWS: Final = 16
_ENCODE: Final = msgspec.msgpack.Encoder().encode


class Head(msgspec.Struct, array_like=True, gc=False):
    """A stream with `count` items of `size` bytes. Its time of `origin` tells it from those of other runs."""

    origin: int
    run_number: int
    base: int = 0
    count: int = 0
    size: int = 0

    def reset(self) -> None:
        """Give the next number to a reset."""
        self.base += self.count + 1


class Chunk(msgspec.Struct, array_like=True, gc=False):
    """Consecutive items of one step, as JSON."""

    step: str
    items: list[bytes]


class Writer(msgspec.Struct, array_like=True, gc=False):
    """An attempt, by its job's number, its lease's attempt and its `AppendItems.serial`."""

    order: tuple[int, int, int] = (0, 0, 0)
    count: int = 0


_HEADS: Final = msgspec.msgpack.Decoder(Head)
_CHUNK_ROWS: Final = msgspec.msgpack.Decoder(Chunk)
_WRITER_ROWS: Final = msgspec.msgpack.Decoder(Writer)


def exists(store: OrderedStore, queue: str, id_: str) -> bool:
    """Return True if a run has a stream."""
    return store.get(_prefix(queue, id_)) is not None


def append(store: OrderedStore, command: AppendItems, *, job_number: int, now_ns: int) -> Refused | None:
    """Add an attempt's items, after withdrawing those of its step's earlier attempt. A repeat adds nothing."""
    prefix, order = _prefix(command.queue, command.id), (job_number, command.attempt, command.serial)
    head = _HEADS.decode(row) if (row := store.get(prefix)) else Head(now_ns, command.run_number)
    if command.run_number < head.run_number:
        return SUPERSEDED
    if command.run_number > head.run_number:
        drop(store, command.queue, command.id)
        if head.count:
            head.reset()
        store.put(prefix, _ENCODE(head := Head(head.origin, command.run_number, head.base)))
    writer_key = prefix + _WRITERS + checksum(command.step.encode())
    writer = _WRITER_ROWS.decode(row) if (row := store.get(writer_key)) else Writer()
    if order < writer.order or command.offset > (writer.count if order == writer.order else 0):
        return SUPERSEDED
    if order > writer.order:
        if writer.count:
            _withdraw(store, prefix, head, {command.step}, writer.count)
        writer = Writer(order)
    items, refusal = command.items[writer.count - command.offset :], None
    size = sum(map(len, items))
    if head.count + len(items) > limits.STREAM_ITEMS_MAX or head.size + size > limits.STREAM_BYTES_MAX:
        bounds = f"{limits.STREAM_ITEMS_MAX} items or {limits.STREAM_BYTES_MAX} bytes"
        refusal = Refused("too_large", f"The run's stream would exceed {bounds}. Use `flow.continue_as_new`.")
    elif items:
        _add(store, prefix, head, Chunk(command.step, items))
        writer.count += len(items)
    store.put(writer_key, _ENCODE(writer))
    store.put(prefix, _ENCODE(head))
    return refusal


def drop(store: OrderedStore, queue: str, id_: str) -> None:
    """Delete a run's stream, if it has one."""
    if store.get(prefix := _prefix(queue, id_)) is not None:
        for key in [key for key, _ in store.items(prefix, prefix + _END)]:
            store.delete(key)


def withdraw(store: OrderedStore, queue: str, id_: str, steps: Iterable[str]) -> None:
    """Withdraw the items of steps that a run has discarded."""
    if (row := store.get(prefix := _prefix(queue, id_))) is None:
        return
    head, counts = _HEADS.decode(row), {}
    for step in steps:
        if (row := store.get(key := prefix + _WRITERS + checksum(step.encode()))) is not None:
            counts[step] = _WRITER_ROWS.decode(row).count
            store.delete(key)
    if count := sum(counts.values()):
        _withdraw(store, prefix, head, counts, count)
        store.put(prefix, _ENCODE(head))


def page(store: OrderedStore, query: GetItems) -> ItemPage:
    """Return a reader's next items. One whose cursor is of another stream, or before the last reset, begins anew."""
    prefix = _prefix(query.queue, query.id)
    head = _HEADS.decode(row) if (row := store.get(prefix)) else Head(0, 0)
    if query.after and not (query.origin or head.base or head.count):
        # A number without an origin can't be judged before the first items.
        return ItemPage(after=query.after)
    position = query.after - head.base
    is_foreign = query.after > 0 and query.origin not in (0, head.origin)
    is_reset = is_foreign or not 0 <= position <= head.count
    position = 0 if is_reset else position
    items: list[bytes] = []
    size, chunks = 0, prefix + _CHUNKS
    for key, row in store.items(chunks + (position + 1).to_bytes(8), chunks + _END) if position < head.count else ():
        items += _CHUNK_ROWS.decode(row).items[position + len(items) - int.from_bytes(key[-8:]) :]
        if (size := size + len(row)) >= limits.STREAM_ITEM_BYTES_MAX or len(items) >= limits.STREAM_ITEMS_AT_ONCE_MAX:
            break
    return ItemPage(head.origin, head.base + position, items, is_reset, has_more=position + len(items) < head.count)


def _prefix(queue: str, id_: str) -> bytes:
    return streams_of(queue) + checksum(id_.encode())


def _add(store: OrderedStore, prefix: bytes, head: Head, chunk: Chunk) -> None:
    head.count += len(chunk.items)
    head.size += sum(map(len, chunk.items))
    store.put(prefix + _CHUNKS + head.count.to_bytes(8), _ENCODE(chunk))


def _withdraw(store: OrderedStore, prefix: bytes, head: Head, steps: Container[str], count: int) -> None:
    """Remove the `count` items of some steps, and close the gaps among those of concurrent steps."""
    head.reset()
    kept, stop = [], prefix + _CHUNKS + _END
    while count and (rows := store.page(prefix + _CHUNKS, stop, limit=_PAGE_ROWS, reverse=True)):
        stop = rows[-1][0]
        for key, row in rows:
            chunk = _CHUNK_ROWS.decode(row)
            store.delete(key)
            head.count -= len(chunk.items)
            head.size -= sum(map(len, chunk.items))
            if chunk.step in steps:
                count -= len(chunk.items)
            else:
                kept.append(chunk)
    for chunk in reversed(kept):
        _add(store, prefix, head, chunk)
