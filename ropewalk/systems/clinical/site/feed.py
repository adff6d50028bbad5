"""Readers of many records: a site's changes in the order of their arrival, and its stored versions in key order.

Neither checks consents or audits. Pass what they find through `disclosure` before it leaves the site.

Checked by: tests/systems/clinical/test_history.py, test_bulk_export.py
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from functools import partial
from typing import Final, NamedTuple

import msgspec

from ropewalk.core import NumberedEvent, decode_value, encode_value
from ropewalk.replication.sites import ASK_KNOWN, ASK_VERSIONS, CHANGED, Known
from ropewalk.runtime import ServiceHandle
from ropewalk.storage import ANY_STALENESS, STRONG
from ropewalk.systems.clinical.machine.versions import ResourceVersion, Versions, earlier_behind, earlier_key
from ropewalk.systems.clinical.site.events import is_record

PAGE_KEYS: Final = 250
"""The most values in one page of a scan. Reading them delays other requests by a few milliseconds."""

_PAGE_BYTES: Final = 2**20
"""The size at which a page of a scan ends early, so that large resources take little memory."""

_EVENTS_AT_ONCE: Final = 64
_DEADLINE_S: Final = 60.0
_MS: Final = 1_000_000

Stored = tuple[str, Versions]
"""A key and its value."""


class Arrived(NamedTuple):
    """A replicated change: its event number, when this site applied it, and its versions without content.

    `site` wrote it at `written_ms` as its change `site_number`, after the changes in the vector clock `seen`.
    """

    number: int
    time_ms: int
    versions: Sequence[tuple[str, ResourceVersion]]
    site: str
    site_number: int
    written_ms: int
    seen: Mapping[str, int]


class Gap(NamedTuple):
    """A marker that the change feed is complete only from event `number` on.

    Earlier changes have expired, or came in a state transfer from another site.
    """

    number: int


class _Change(msgspec.Struct, frozen=True, array_like=True):
    site: str
    number: int
    time_ns: int
    follows: bytes
    seen: dict[str, int]
    writes: dict[str, msgspec.Raw]


class _Stamp(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The leading fields of a `ResourceVersion`."""

    number: int
    site: str
    time_ms: int


class _Written(msgspec.Struct, frozen=True, array_like=True):
    """A key's value as the change `number` of `site` wrote it."""

    site: str
    number: int
    time_ns: int
    value: Versions | None


_CHANGE: Final = msgspec.msgpack.Decoder(_Change)
_STAMPS: Final[msgspec.msgpack.Decoder[list[_Stamp] | None]] = msgspec.msgpack.Decoder(list[_Stamp] | None)


async def known_at(service: ServiceHandle) -> Known:
    """Return a site's replication state."""
    read = await service.partitions[0].read(ASK_KNOWN, level=ANY_STALENESS)
    return decode_value(read.answer, Known | None) or Known("")


async def feed_end(service: ServiceHandle) -> tuple[int, Known]:
    """Return the number of a site's newest event, and its replication state at that moment."""
    partition = service.partitions[0]
    last, known = await partition.read_snapshot(lambda answer, last: (last, answer(ASK_KNOWN)), level=STRONG)
    return last, decode_value(known, Known | None) or Known("")


async def feed_time_ms(service: ServiceHandle) -> int:
    """Return the `_since` for the next poll: a read after this call has every change that arrived before it."""
    return (await service.partitions[0].read_events(None)).time_ns // _MS


async def last_before(service: ServiceHandle, time_ms: int, *, last: int) -> int:
    """Return the number of the newest event up to `last` that is older than a time, or has expired."""
    partition = service.partitions[0]
    low, high = max((await partition.read_events(None)).oldest - 1, 0), last
    # Most polls ask for recent events, which are in memory, so the steps grow from the end.
    step = 1
    while low < high:
        middle = max((low + high) // 2, high - step)
        events = (await partition.read_events(middle, limit=1)).events
        if events and events[0].time_ns // _MS < time_ms:
            low = middle + 1
        else:
            high = middle
        step *= 2
    return low


async def changes_after(
    service: ServiceHandle, after: int, *, prefix: str = "", wait_s: float = 0.0
) -> tuple[list[Arrived], int]:
    """Return the next retained changes after an event, as in `changes_back`, and the event to continue after."""
    await asyncio.sleep(0)
    partition = service.partitions[0]
    after = max(after, (await partition.read_events(None)).oldest - 1)
    page = await partition.read_events(after, limit=_EVENTS_AT_ONCE, wait_s=wait_s)
    changes = [_arrived(each, prefix) for each in page.events if each.event.kind == CHANGED]
    return changes, page.events[-1].number if page.events else after


async def changes_back(service: ServiceHandle, last: int, *, prefix: str = "") -> AsyncIterator[Arrived | Gap]:
    """Yield a site's changes, newest first from event `last`, with the versions of keys that have `prefix`.

    End with a `Gap` if that was not the site's whole history.
    """
    partition, base = service.partitions[0], dict((await known_at(service)).base)
    while last >= (oldest := max((await partition.read_events(None)).oldest, 1)):
        after = start = max(last - _EVENTS_AT_ONCE, oldest - 1)
        changes: list[Arrived] = []
        while after < last and (events := (await partition.read_events(after, limit=last - after)).events):
            changes += [_arrived(each, prefix) for each in events if each.event.kind == CHANGED]
            after = events[-1].number
        for change in reversed(changes):
            if change.site_number <= base.get(change.site, 0):
                # The transfer of a state came after this change.
                yield Gap(change.number + 1)
                return
            yield change
        last = start
        await asyncio.sleep(0)
    if base or oldest > 1:
        yield Gap(oldest)


def _arrived(event: NumberedEvent, prefix: str) -> Arrived:
    change = _CHANGE.decode(event.event.data)
    versions = [
        (key, ResourceVersion(each.number, each.site, each.time_ms))
        for key, value in change.writes.items()
        if key.startswith(prefix) and is_record(key)
        for each in _STAMPS.decode(value) or ()
    ]
    return Arrived(
        event.number, event.time_ns // _MS, versions, change.site, change.number, change.time_ns // _MS, change.seen
    )


async def scan(
    service: ServiceHandle, after: str, before: str, *, wanted: Callable[[str], bool]
) -> AsyncIterator[list[Stored]]:
    """Yield the values of the `wanted` keys between `after` and `before`, both exclusive, in bounded pages."""
    # Listing a key reads its value. Most ranges are empty or short, and the values behind them may be large.
    limit = 1
    while True:
        keys, _ = await service.partitions[0].keys(
            after=after, limit=limit, level=ANY_STALENESS, deadline_s=_DEADLINE_S
        )
        async for page in values_at(service, [key for key in keys if key < before and wanted(key)]):
            yield page
        if len(keys) < limit or keys[-1] >= before:
            return
        after, limit = keys[-1], min(4 * limit, PAGE_KEYS)
        await asyncio.sleep(0)


async def values_at(service: ServiceHandle, keys: Sequence[str]) -> AsyncIterator[list[Stored]]:
    """Yield the values of these keys in pages of bounded size. A missing key has no versions."""
    while keys:
        answers = await service.partitions[0].read_snapshot(partial(_answers, keys[:PAGE_KEYS]))
        yield [(key, decode_value(each, Versions | None) or ()) for key, each in zip(keys, answers, strict=False)]
        keys = keys[len(answers) :]


async def versions_beyond(
    service: ServiceHandle, clock: Mapping[str, int], *, prefix: str
) -> AsyncIterator[list[tuple[str, ResourceVersion]]]:
    """Yield pages of the current versions that were written by changes which a vector clock doesn't include."""
    async for page in scan(service, *range_of(prefix), wanted=is_record):
        versions: list[tuple[str, ResourceVersion]] = []
        for key, _ in page:
            read = await service.partitions[0].read(ASK_VERSIONS + key.encode(), level=ANY_STALENESS)
            for written in decode_value(read.answer, list[_Written]):
                if written.number > clock.get(written.site, 0):
                    versions += [(key, each) for each in written.value or ()]
        yield versions


async def stored_version(service: ServiceHandle, key: str, version: ResourceVersion) -> ResourceVersion | None:
    """Fetch a version of the feed with its content, or return None if it was erased."""
    for place in (key, earlier_key(key, version)):
        async for [(_, versions)] in values_at(service, [place]):
            for each in versions:
                if (each.id, each.time_ms) == (version.id, version.time_ms):
                    return each
    return None


async def earlier_versions(service: ServiceHandle, key: str) -> Versions:
    """Return the history of a record, newest first."""
    pages = scan(service, *range_of(earlier_behind(key)), wanted=lambda _: True)
    return tuple([each async for page in pages for _, versions in page for each in versions])


def _answers(keys: Sequence[str], answer: Callable[[bytes], bytes], _: int) -> list[bytes]:
    answers, size = list[bytes](), 0
    for key in keys:
        answers.append(answer(encode_value(key)))
        size += len(answers[-1])
        if size >= _PAGE_BYTES:
            break
    return answers


def range_of(prefix: str) -> tuple[str, str]:
    """Return the bounds for a scan of a key prefix that ends in a slash, or of all resources if it is empty."""
    return (prefix, f"{prefix[:-1]}0") if prefix else ("A", "[")
