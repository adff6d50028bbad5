"""Storage of the results of a service's `merge` function in a site's log.

The function may change between program versions, and commands have read its results. So the log stores each merged
value, and replay needs no function.

    arrival  ──► needs merged values ──► the machine is queried for them ──► arrival with these values

Values that are too large for the arrival's record are written first, in chunks.

Checked by: tests/replication/sites/test_merge.py
"""

from collections.abc import Sequence
from typing import Final

import msgspec

from ropewalk.core.codec import checksum, decode_value, encode_value
from ropewalk.core.limits import BATCH_BYTES_MAX
from ropewalk.core.machine import NO_ID, Request
from ropewalk.core.site_messages import ENVELOPE
from ropewalk.errors import NotAccepted
from ropewalk.replication.sites import changes
from ropewalk.replication.sites.limits import STATE_PART_BYTES
from ropewalk.runtime.service.handles import PartitionHandle

_ATTEMPTS_MAX: Final = 20
"""Maximum attempts to apply an arrival while local writes keep invalidating its merged values."""

_RECORD_BYTES: Final = BATCH_BYTES_MAX - 4_096
"""Maximum size of one replication command. The rest of a record is left for overhead."""


async def arrive(partition: PartitionHandle, command: changes.Arrival | changes.Adoption) -> changes.Arrived:
    """Apply a peer's changes or state to a partition, together with the merged values they need."""
    merged: Sequence[changes.Merged] = ()
    for _ in range(_ATTEMPTS_MAX):
        encoded = await _with_merged(partition, command, merged)
        arrived: changes.Arrived | None = decode_value(await submit(partition, encoded), changes.Arrived | None)
        if arrived is not None:
            return arrived
        merged = decode_value((await partition.read(changes.ASK_MERGED + encoded)).answer, tuple[changes.Merged, ...])
    raise NotAccepted(f"The values that {partition.log_name} is to merge change too often.")


async def merge_again(partition: PartitionHandle) -> None:
    """Recompute and store the merged values that are missing, or were made by another function."""
    after = ""
    while True:
        read = await partition.read(changes.ASK_UNMERGED + after.encode())
        merged, after = decode_value(read.answer, tuple[tuple[changes.Merged, ...], str])
        if merged:
            await submit(partition, await _with_merged(partition, changes.Merging(), merged))
        if not after:
            return


async def forget_pieces(partition: PartitionHandle) -> None:
    """Delete the chunks of transfers that were interrupted.

    Merged values that are arriving right now lose their chunks too, and are written again.
    """
    wholes = decode_value((await partition.read(changes.ASK_PIECES)).answer, tuple[bytes, ...])
    if wholes:
        await submit(partition, encode_value(changes.Cleanup(wholes)))


async def _with_merged(
    partition: PartitionHandle,
    command: changes.Arrival | changes.Adoption | changes.Merging,
    merged: Sequence[changes.Merged],
) -> bytes:
    """Encode a command with its merged values.

    If they are too large, store them in chunks and refer to those.
    """
    encoded = encode_value(msgspec.structs.replace(command, merged=merged))
    if not merged or len(encoded) <= _RECORD_BYTES:
        return encoded
    content = encode_value(merged)
    whole, starts = checksum(content), range(0, len(content), STATE_PART_BYTES)
    for number, start in enumerate(starts):
        await submit(partition, encode_value(changes.Piece(whole, number, content[start : start + STATE_PART_BYTES])))
    return encode_value(msgspec.structs.replace(command, merged_in=changes.InPieces(whole, len(starts))))


async def submit(partition: PartitionHandle, command: bytes) -> bytes:
    """Submit an encoded replication command to a partition, and return the reply."""
    answers = await partition.submit([Request(NO_ID, ENVELOPE + command)])
    return answers.replies[0] or b""
