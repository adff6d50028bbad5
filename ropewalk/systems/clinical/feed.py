"""Readers of many records: a site's changes from the newest back, and its stored versions in key order.

Neither checks consents or audits. Pass what they find through `disclosure` before it leaves the site.

Checked by: tests/systems/clinical/test_history.py, test_bulk_export.py
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from functools import partial
from typing import Final, NamedTuple

import msgspec

from ropewalk.core import NumberedEvent, decode_value, encode_value
from ropewalk.replication.sites import ASK_KNOWN, CHANGED, Known
from ropewalk.runtime import ServiceHandle
from ropewalk.storage import ANY_STALENESS
from ropewalk.systems.clinical.events import is_record
from ropewalk.systems.clinical.versions import ResourceVersion, Versions, earlier_behind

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
    """A replicated change: its event number, when this site applied it, and its versions without content."""

    number: int
    time_ms: int
    versions: Sequence[tuple[str, ResourceVersion]]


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
    seen: msgspec.Raw
    writes: dict[str, msgspec.Raw]


class _Stamp(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The leading fields of a `ResourceVersion`."""

    number: int
    site: str
    time_ms: int


_CHANGE: Final = msgspec.msgpack.Decoder(_Change)
_STAMPS: Final[msgspec.msgpack.Decoder[list[_Stamp] | None]] = msgspec.msgpack.Decoder(list[_Stamp] | None)


async def known_at(service: ServiceHandle) -> Known:
    """Return a site's replication state."""
    read = await service.partitions[0].read(ASK_KNOWN, level=ANY_STALENESS)
    return decode_value(read.answer, Known | None) or Known("")


async def changes_back(service: ServiceHandle, last: int, *, prefix: str = "") -> AsyncIterator[Arrived | Gap]:
    """Yield a site's changes, newest first from event `last`, with the versions of keys that have `prefix`.

    End with a `Gap` if that was not the site's whole history.
    """
    partition, base = service.partitions[0], dict((await known_at(service)).base)
    while last >= (oldest := max((await partition.read_events(None)).oldest, 1)):
        after = start = max(last - _EVENTS_AT_ONCE, oldest - 1)
        changes: list[Arrived | Gap] = []
        while after < last and (events := (await partition.read_events(after, limit=last - after)).events):
            changes += [_arrived(each, prefix, base) for each in events if each.event.kind == CHANGED]
            after = events[-1].number
        for change in reversed(changes):
            yield change
            if isinstance(change, Gap):
                return
        last = start
        await asyncio.sleep(0)
    if base or oldest > 1:
        yield Gap(oldest)


def _arrived(event: NumberedEvent, prefix: str, base: dict[str, int]) -> Arrived | Gap:
    change = _CHANGE.decode(event.event.data)
    if change.number <= base.get(change.site, 0):
        # The transfer of a state came after this change.
        return Gap(event.number + 1)
    versions = [
        (key, ResourceVersion(each.number, each.site, each.time_ms))
        for key, value in change.writes.items()
        if key.startswith(prefix) and is_record(key)
        for each in _STAMPS.decode(value) or ()
    ]
    return Arrived(event.number, event.time_ns // _MS, versions)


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
