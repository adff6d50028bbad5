"""The removal of chunks that no Binary uses, because their upload failed or was refused.

Promise:    the chunks of a running upload are not selected, and the machine refuses to erase one that was sent again.
Checked by: tests/systems/clinical/test_expunge.py
"""

import asyncio
from collections.abc import AsyncIterator
from itertools import chain
from typing import Final

from ropewalk.core import NO_ID, Request, encode_message
from ropewalk.host import RetryLoop, now_ns
from ropewalk.replication.sites import ASK_KNOWN
from ropewalk.runtime import ServiceHandle
from ropewalk.storage import ANY_STALENESS, STRONG
from ropewalk.systems.clinical.limits import UNUSED_CHUNK_KEPT_S
from ropewalk.systems.clinical.machine.chunks import CHUNK_KEY, file_in, upload_key
from ropewalk.systems.clinical.machine.consents import site_actor
from ropewalk.systems.clinical.machine.messages import Asked, Erase
from ropewalk.systems.clinical.machine.versions import version_id
from ropewalk.systems.clinical.site.binaries import BINARY_KEY
from ropewalk.systems.clinical.site.events import is_record
from ropewalk.systems.clinical.site.feed import range_of, scan
from ropewalk.systems.clinical.site.large_files import chunk_digests, store_chunk
from ropewalk.systems.clinical.site.requests import FhirRequest
from ropewalk.systems.clinical.site.strong import HomeRouter

_LISTED_AT_ONCE: Final = 4
"""Listing a key reads its value, which is a whole chunk."""

_HOUR_S: Final = 3_600.0
_ERASED_AT_ONCE: Final = 500
_MS: Final = 1_000_000

_Step = list[tuple[str, str]]
"""The keys and versions to erase for one chunk."""


async def erase_daily(service: ServiceHandle, homes: HomeRouter) -> None:
    """Erase old, unused chunks an hour after the start, and then once a day."""
    retries = RetryLoop(f"{service.name}: failed uploads are not erased: ", pause_s=_HOUR_S, on=Exception)
    asked = Asked(site_actor(homes.site), "HSYSADMIN", "operation", "Binary/$expunge")

    async def erase() -> None:
        if old := await _old_chunks(service):
            await homes.catch_up(service, deadline_s=60.0)
            used = await _used_chunks(service)
            steps = [step for digest, step in old.items() if digest not in used]
            for start in range(0, len(steps), _ERASED_AT_ONCE):
                command = Erase(asked, tuple(chain(*steps[start : start + _ERASED_AT_ONCE])))
                await service.partitions[0].submit([Request(NO_ID, encode_message(command))])

    await asyncio.sleep(_HOUR_S)
    while True:
        await retries.run(erase)
        await asyncio.sleep(24 * _HOUR_S)


async def unused_chunks(caller: FhirRequest) -> list[_Step]:
    """Return the steps that erase the old, unused chunks. Raises NotAccepted if a site is cut off."""
    await caller.catch_up()
    old, used = await _old_chunks(caller.service), await _used_chunks(caller.service)
    async for key in _chunk_keys(caller):
        if key.removeprefix(CHUNK_KEY) not in used and not await caller.versions_of(upload_key(key)):
            # An earlier release stored it without a time, so its age counts from now.
            for version in (await caller.versions_of(key))[:1]:
                await store_chunk(caller, version.content)
    return [step for digest, step in old.items() if digest not in used]


async def _old_chunks(service: ServiceHandle) -> dict[str, _Step]:
    before_ms, prefix = now_ns() // _MS - UNUSED_CHUNK_KEPT_S * 1_000, upload_key("")
    return {
        key.removeprefix(prefix): [(CHUNK_KEY + key.removeprefix(prefix), ""), (key, version_id(uploads))]
        async for page in scan(service, *range_of(prefix), wanted=lambda _: True)
        for key, uploads in page
        if uploads and all(each.time_ms < before_ms for each in uploads)
    }


async def _used_chunks(service: ServiceHandle) -> set[str]:
    """Return the digests in use. Catch up first: another site may have a Binary whose chunks alone have arrived."""
    await service.partitions[0].read(ASK_KNOWN, level=STRONG)
    used: set[str] = set()
    # Current versions first: one that is replaced meanwhile is then found in its history.
    for wanted in (is_record, lambda key: not is_record(key)):
        async for page in scan(service, *range_of(BINARY_KEY), wanted=wanted):
            for file in filter(None, [file_in(each.content) for _, versions in page for each in versions]):
                used.update((file.manifest, *await chunk_digests(service, file.manifest)))
    return used


async def _chunk_keys(caller: FhirRequest) -> AsyncIterator[str]:
    after, partition = CHUNK_KEY, caller.service.partitions[0]
    while keys := (await partition.keys(after=after, limit=_LISTED_AT_ONCE, level=ANY_STALENESS, deadline_s=60.0))[0]:
        for after in keys:
            if not after.startswith(CHUNK_KEY):
                return
            yield after
