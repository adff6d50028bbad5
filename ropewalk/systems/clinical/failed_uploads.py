"""The search for chunks that no Binary uses, because their upload failed or was refused.

Promise:    the chunks of a running upload are not selected, and the machine refuses to erase one that was sent again.
Checked by: tests/systems/clinical/test_expunge.py
"""

from collections.abc import AsyncIterator
from typing import Final

from ropewalk.host import now_ns
from ropewalk.storage import ANY_STALENESS
from ropewalk.systems.clinical.binaries import BINARY_KEY
from ropewalk.systems.clinical.chunks import CHUNK_KEY, file_in, upload_key
from ropewalk.systems.clinical.events import is_record
from ropewalk.systems.clinical.feed import range_of, scan
from ropewalk.systems.clinical.large_files import chunk_digests, store_chunk
from ropewalk.systems.clinical.limits import UNUSED_CHUNK_KEPT_S
from ropewalk.systems.clinical.requests import FhirRequest
from ropewalk.systems.clinical.versions import version_id

_LISTED_AT_ONCE: Final = 4
"""Listing a key reads its value, which is a whole chunk."""

_MS: Final = 1_000_000


async def unused_chunks(caller: FhirRequest) -> list[list[tuple[str, str]]]:
    """Return the keys and versions to erase for each old, unused chunk. Raises NotAccepted if a site is cut off."""
    before_ms = now_ns() // _MS - UNUSED_CHUNK_KEPT_S * 1_000
    # Another site may have a Binary whose chunks alone have arrived.
    await caller.catch_up()
    used: set[str] = set()
    # Current versions first: one that is replaced meanwhile is then found in its history.
    for wanted in (is_record, lambda key: not is_record(key)):
        async for page in scan(caller.service, *range_of(BINARY_KEY), wanted=wanted):
            for file in filter(None, [file_in(each.content) for _, versions in page for each in versions]):
                used.update((file.manifest, *await chunk_digests(caller, file.manifest)))
    steps = []
    async for key in _chunk_keys(caller):
        if key.removeprefix(CHUNK_KEY) in used:
            continue
        if not (uploads := await caller.versions_of(upload_key(key))):
            # An earlier release stored it without a time, so its age counts from now.
            for version in (await caller.versions_of(key))[:1]:
                await store_chunk(caller, version.content)
        elif all(each.time_ms < before_ms for each in uploads):
            steps.append([(key, ""), (upload_key(key), version_id(uploads))])
    return steps


async def _chunk_keys(caller: FhirRequest) -> AsyncIterator[str]:
    after, partition = CHUNK_KEY, caller.service.partitions[0]
    while keys := (await partition.keys(after=after, limit=_LISTED_AT_ONCE, level=ANY_STALENESS, deadline_s=60.0))[0]:
        for after in keys:
            if not after.startswith(CHUNK_KEY):
                return
            yield after
