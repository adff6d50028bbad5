"""A partition's replies by request id, kept for a period of the log's time, so that a retry gets its original reply.

Replies are in an ordered store, and are counted in buckets of a 256th of the period or of the size limit. The oldest
bucket expires when all of it is older than the period, or when the limit is exceeded. The log notes both settings
(`Retention`), so all replicas forget the same ids at the same record.

Promise:    within the period each request id takes effect once; a retry gets the original reply, and the same id with
            another command gets None and has no effect. A request that raised changed nothing and is not stored, so
            it may be sent again.
Not given:  the whole period if the replies exceed the size limit: `shortened_ns` says so. The reply after a `purge`:
            its id still takes effect only once, but a retry gets None.
Checked by: tests/core/test_reply_store.py, ropewalk.testing.simulation.single_partition
"""

from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from copy import copy
from hashlib import sha256
from itertools import chain
from typing import Final, cast

import msgspec

from ropewalk.core.chunked_encoder import elements
from ropewalk.core.codec import checksum, encode_value
from ropewalk.core.deduplication import Reply
from ropewalk.core.lsm.ordered_store import OrderedStore
from ropewalk.core.machine import NO_ID, Failure, Request, Saved
from ropewalk.core.mailbox import Retention, RetentionNote

_BUCKETS: Final = 256

_NUMBER_BYTES: Final = 4
_COMMAND_BYTES: Final = 8
_REPLY_START: Final = _NUMBER_BYTES + _COMMAND_BYTES
"""A stored value is its bucket's number, the beginning of its command's checksum, and the reply."""

PURGED: Final = b"\0"
"""The marker that is stored after the bucket's number in place of a purged reply."""


class _Bucket(msgspec.Struct, array_like=True):
    first_ns: int
    last_ns: int
    size: int = 0


class _Buckets(msgspec.Struct, array_like=True):
    """The unexpired buckets. `evicted_ns` is the time of the newest reply that the size limit has removed."""

    retention: Retention | None = None
    oldest_number: int = 0
    buckets: list[_Bucket] = []
    size: int = 0
    evicted_ns: int | None = None


class ReplyStore:
    """The replies of records whose term has a `Retention`."""

    def __init__(self, store: OrderedStore | None = None) -> None:
        self.store = store or OrderedStore()
        self._state = _Buckets()
        self._purged_below = b""
        """The encoded number of the first bucket whose replies are not purged, or empty before any purge."""
        self.earlier_until_ns: int | None = None
        """The time until which leaders may have stored replies under `core.earlier_ids`, or None if they still may.

        Only a leader acts on it. It is no part of the digest, since a snapshot of release 0.12.0 lacks it.
        """

    @property
    def retention(self) -> Retention | None:
        """The request id retention of the current leader's term, or None if an older release opened that term."""
        return self._state.retention

    @retention.setter
    def retention(self, retention: Retention | None) -> None:
        self._state.retention = retention

    def begin_term(self, note: RetentionNote, *, time_ns: int) -> None:
        """Follow the note of a new leader."""
        self._state.retention = Retention(note.period_ns, note.bytes_max)
        if not note.separates_tenants:
            self.earlier_until_ns = None
        elif self.earlier_until_ns is None:
            self.earlier_until_ns = max([time_ns, *(each.first_ns + 1 for each in self._state.buckets)])

    def may_be_earlier(self, request_id: bytes) -> bool:
        """Return True if a reply with this id may be from before `earlier_until_ns`."""
        if self.earlier_until_ns is None:
            return True
        if not self._state.buckets or self._state.buckets[0].first_ns >= self.earlier_until_ns:
            return False
        if (stored := self.store.get(request_id)) is None:
            return False
        number = int.from_bytes(stored[:_NUMBER_BYTES])
        return self._state.buckets[number - self._state.oldest_number].first_ns < self.earlier_until_ns

    @property
    def size(self) -> int:
        """The bytes of the remembered ids and replies, as the limit counts them."""
        return self._state.size

    def shortened_ns(self, now_ns: int) -> int | None:
        """Return how far back request ids are remembered if the size limit has shortened that, else None."""
        state = self._state
        if state.retention is None or state.evicted_ns is None:
            return None
        remembered_ns = max(0, now_ns - state.evicted_ns)
        return remembered_ns if remembered_ns < state.retention.period_ns else None

    def answer(
        self,
        requests: Sequence[Request],
        apply: Callable[[Sequence[Request]], Sequence[bytes | Failure]],
        *,
        time_ns: int,
        are_new: bool = False,
    ) -> Sequence[Reply | Failure]:
        """Apply the new requests, store their replies, and return a reply for every request.

        If the leader has found that all ids `are_new`, they are not looked up again.
        """
        self._expire(time_ns)
        ids = [each.id for each in requests if each.id != NO_ID]
        if not ids:
            return apply(requests)
        stored = {} if are_new else self.store.get_all(ids)
        fresh = requests if are_new or (not stored and len(set(ids)) == len(ids)) else _first_uses(requests, stored)
        replies = apply(fresh)
        number, written = self._open_bucket(time_ns), list[bytes]()
        known: dict[bytes, bytes | Failure] = {}
        for request, reply in zip(fresh, replies, strict=True):
            if type(reply) is not bytes and isinstance(reply, Failure):
                known[request.id] = reply
            elif request.id != NO_ID:
                written.append(request.id)
                # The beginning of `checksum`, without the cost of calling it.
                written.append(number + sha256(request.command).digest()[:_COMMAND_BYTES] + reply)
        self._remember(written, time_ns)
        if fresh is requests:
            return replies
        known.update(zip(stored, map(self._redacted, stored.values()), strict=True))
        known.update(zip(written[::2], written[1::2], strict=True))
        without_id = (reply for request, reply in zip(fresh, replies, strict=True) if request.id == NO_ID)
        return [next(without_id) if each.id == NO_ID else _recalled(each, known[each.id]) for each in requests]

    def known_ids(self, requests: Sequence[Request]) -> Container[bytes]:
        """Return the ids of these requests that are remembered."""
        return set(self.store.get_all([each.id for each in requests if each.id != NO_ID]))

    def recall(self, request: Request) -> tuple[bool, Reply]:
        """Return whether a request's id is remembered, and the reply that a retry would get."""
        stored = self.store.get(request.id)
        return stored is not None, cast(Reply, _recalled(request, stored and self._redacted(stored)))

    def entry_of(self, request_id: bytes) -> bytes | None:
        """Return a remembered id's entry, for `reply_in`."""
        stored = self.store.get(request_id)
        return stored and self._redacted(stored)[_NUMBER_BYTES:]

    def reply_for(self, request_id: bytes) -> bytes | None:
        """Return the remembered reply for a request id, whichever command it had."""
        stored = self.store.get(request_id)
        return None if stored is None or stored < self._purged_below else stored[_REPLY_START:]

    def adopt(self, answers: Iterable[tuple[bytes, bytes, bytes]], *, time_ns: int) -> None:
        """Import the entries of an older release's `DeduplicationWindow`, as if they were stored at `time_ns`."""
        for request_id, command, reply in answers:
            self._remember([request_id, self._open_bucket(time_ns) + command[:_COMMAND_BYTES] + reply], time_ns)

    def entries_from(self, start: bytes, *, limit: int, bytes_max: int) -> list[tuple[bytes, bytes]]:
        """Return a page of ids and stored values, for the store of a partition that will `inherit_ages`."""
        return self.store.raw_page(start, limit=limit, bytes_max=bytes_max)

    def entries_of(self, ids: Iterable[bytes]) -> list[tuple[bytes, bytes]]:
        """Return the remembered ones of some ids, as `entries_from` does."""
        return [(each, self._redacted(stored)) for each in ids if (stored := self.store.get(each))]

    @property
    def ages(self) -> bytes:
        """The encoded buckets, which say when each stored value expires."""
        return encode_value((self._state, self._purged_below))

    def inherit_ages(self, ages: bytes) -> None:
        """Take the `ages` of the partition from which all stored values were copied."""
        state, purged_below = msgspec.msgpack.decode(ages, type=tuple[_Buckets, bytes])
        self._state = msgspec.structs.replace(state, retention=self.retention)
        self._set_purged(purged_below)
        self.store.expired = state.oldest_number.to_bytes(_NUMBER_BYTES)

    def rewind(self, by_ns: int) -> None:
        """Move all times back, so that each reply keeps its age."""
        state = self._state
        for bucket in state.buckets:
            bucket.first_ns, bucket.last_ns = bucket.first_ns - by_ns, bucket.last_ns - by_ns
        if state.evicted_ns is not None:
            state.evicted_ns -= by_ns
        if self.earlier_until_ns is not None:
            self.earlier_until_ns -= by_ns

    def purge(self, before_ns: int) -> None:
        """Forget the replies of all buckets that begin before a time. Their ids stay until they expire."""
        state = self._state
        if count := max((n for n, each in enumerate(state.buckets, 1) if each.first_ns < before_ns), default=0):
            self._set_purged(max(self._purged_below, (state.oldest_number + count).to_bytes(_NUMBER_BYTES)))

    def _set_purged(self, below: bytes) -> None:
        self._purged_below, self.store.redact = below, self._redacted if below else None

    def _redacted(self, stored: bytes) -> bytes:
        return stored[:_NUMBER_BYTES] + PURGED if stored and stored < self._purged_below else stored

    def save(self) -> Saved:
        """Return a snapshot. It has no parts if only earlier releases have written the log."""
        if self._state == _Buckets():
            return Saved({})
        parts = {"reply_buckets": encode_value(self._state), "replies_earlier": encode_value(self.earlier_until_ns)}
        if self._purged_below:
            parts["replies_purged"] = self._purged_below
        return Saved(parts).joined(self.store.save("reply_rows"))

    def load(self, parts: Mapping[str, bytes | memoryview]) -> None:
        """Restore from a snapshot."""
        self._state = _Buckets()
        self.store.clear()
        self._set_purged(bytes(parts.get("replies_purged", b"")))
        earlier = parts.get("replies_earlier")
        self.earlier_until_ns = None if earlier is None else msgspec.msgpack.decode(earlier, type=int | None)
        if "reply_buckets" in parts:
            self._state = msgspec.msgpack.decode(parts["reply_buckets"], type=_Buckets)
            self.store.load(parts["reply_rows"])
        self.store.expired = self._state.oldest_number.to_bytes(_NUMBER_BYTES)

    def canonical(self) -> Iterator[bytes]:
        """Return an encoding of the present replies, in chunks, that is the same on all replicas."""
        if self._state == _Buckets():
            return iter(())
        # Replicas rewrite purged replies at different times, and a later purge must not change this result.
        redacted, frozen = copy(self)._redacted, self.store.frozen_rows()
        rows = (elements(list(zip(keys, map(redacted, values), strict=True))) for keys, values in frozen)
        return chain([encode_value(self._state) + self._purged_below], rows)

    def _open_bucket(self, time_ns: int) -> bytes:
        """Begin a new bucket if the newest is full, and return the newest one's number."""
        state, retention = self._state, self._state.retention or Retention()
        newest = state.buckets[-1] if state.buckets else None
        if (
            newest is None
            or time_ns - newest.first_ns > retention.period_ns // _BUCKETS
            or newest.size > retention.bytes_max // _BUCKETS
            or state.oldest_number + len(state.buckets) <= int.from_bytes(self._purged_below)
        ):
            state.buckets.append(_Bucket(time_ns, time_ns))
        return (state.oldest_number + len(state.buckets) - 1).to_bytes(_NUMBER_BYTES)

    def _remember(self, ids_and_values: Sequence[bytes], time_ns: int) -> None:
        size, newest = sum(map(len, ids_and_values)), self._state.buckets[-1]
        newest.last_ns = time_ns
        newest.size += size
        self._state.size += size
        self.store.put_all(ids_and_values)

    def _expire(self, time_ns: int) -> None:
        state, retention = self._state, self._state.retention or Retention()
        while state.buckets:
            oldest = state.buckets[0]
            if time_ns - oldest.last_ns <= retention.period_ns:
                # The newest bucket stays, so that a retry in the next record is always recognized.
                if state.size <= retention.bytes_max or len(state.buckets) == 1:
                    return
                state.evicted_ns = oldest.last_ns
            del state.buckets[0]
            state.size -= oldest.size
            state.oldest_number += 1
            self.store.expired = state.oldest_number.to_bytes(_NUMBER_BYTES)


def entry_for(command: bytes, reply: bytes) -> bytes:
    """Return the entry that a request will have once it is applied."""
    return checksum(command)[:_COMMAND_BYTES] + reply


def is_purged(entry: bytes) -> bool:
    """Return True if an entry has lost its command's checksum and its reply."""
    return entry == PURGED


def reply_in(entry: bytes, command: bytes) -> Reply:
    """Return the reply in an entry, or None if it is purged or another command's."""
    return entry[_COMMAND_BYTES:] if entry.startswith(checksum(command)[:_COMMAND_BYTES]) else None


def any_reply_in(entry: bytes) -> bytes:
    """Return the reply in an entry, whatever its command was. It is empty if the entry is purged."""
    return entry[_COMMAND_BYTES:]


def _first_uses(requests: Sequence[Request], used_ids: Iterable[bytes]) -> list[Request]:
    """Return the requests that are not retries."""
    seen, fresh = set(used_ids), []
    for request in requests:
        if request.id == NO_ID or request.id not in seen:
            seen.add(request.id)
            fresh.append(request)
    return fresh


def _recalled(request: Request, stored: bytes | Failure | None) -> Reply | Failure:
    if not isinstance(stored, bytes):
        return stored
    return reply_in(stored[_NUMBER_BYTES:], request.command)
