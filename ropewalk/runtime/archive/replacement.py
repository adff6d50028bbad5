"""The mark by which an archive disowns all data that ran before a restored or copied successor was resumed.

    archive          ropewalk-replaced.json    the `Replacement`, with a random id
    resumed data     its `ServiceRecord`       has that id among its `claims`

The logs can't tell the two apart: a restore of the latest moment has the same records as its stopped original. The
claim is in the engine, so it also holds for new nodes and ephemeral instances, and it is in no backup. 0.9.0 stored
it as an empty system service.

Promise:    data passes if the archive has no mark, or if it has written the mark, or stems from data that has.
Not given:  stopping a node that runs without the archive, or can't reach it.
Checked by: tests/cli/test_replaced_data.py
"""

import asyncio
import logging
from datetime import UTC, datetime
from typing import Annotated, Final

import msgspec

from ropewalk.errors import Rejected
from ropewalk.host.system import now_ns
from ropewalk.runtime.archive.layout import REPLACED
from ropewalk.runtime.node.system_services import has_system_service
from ropewalk.storage.local.identity import read_record, register_of
from ropewalk.storage.ports.engine import Engine, InspectableEngine
from ropewalk.storage.transfer.buckets import Bucket

LOG = logging.getLogger("ropewalk")

_LOOKS: Final = 5
_LOOK_S: Final = 0.5
"""A shared log counts as missing only after several looks, since its server may be behind."""


class Replacement(msgspec.Struct, frozen=True):
    """The latest restore that has replaced an archive's data."""

    id: Annotated[str, msgspec.Meta(pattern="^[0-9a-f]{16}$")]
    time: datetime


class Replaced(Rejected):
    """A restore has taken the place of this node's data."""


def new_replacement(claim: str) -> Replacement:
    """Return the mark for data that takes an archive over now."""
    return Replacement(claim, datetime.fromtimestamp(now_ns() // 10**9, UTC))


async def read_replacement(bucket: Bucket) -> Replacement | None:
    """Return an archive's mark, or None if it has none. A damaged one must not stop the right data."""
    if (stored := await bucket.get(REPLACED)) is None:
        return None
    try:
        return msgspec.json.decode(stored, type=Replacement)
    except msgspec.DecodeError as error:
        LOG.warning("%s/%s is damaged, and is ignored. Delete it. %s", bucket.where, REPLACED, error)
        return None


async def write_replacement(bucket: Bucket, replacement: Replacement) -> None:
    """Mark an archive, so that it disowns all data without this replacement's claim."""
    await bucket.put(REPLACED, msgspec.json.encode(replacement), replaces=True)


async def check_claim(engine: Engine, replacement: Replacement, where: str) -> None:
    """Raise Replaced unless an engine has the claim for the mark of the archive at `where`."""
    for look in range(_LOOKS if isinstance(engine, InspectableEngine) else 1):
        if look:
            await asyncio.sleep(_LOOK_S)
        if await _has_claim(engine, replacement.id):
            return
    raise Replaced(
        f"This data was replaced at {replacement.time:%Y-%m-%dT%H:%M:%SZ}, by a restore or a copy. "
        "Its jobs and workflows would repeat work. Start that data instead, or look at this data with "
        f"--copy or `copy=True`. If this is the right data, stop all others and delete {where}/{REPLACED}."
    )


async def _has_claim(engine: Engine, claim: str) -> bool:
    if (register := register_of(engine)) is not None:
        record = await read_record(register)
        if any(claim in each.claims for each in record.services.values()):
            return True
    return await has_system_service(f"ropewalk-restore-{claim}", engine, folder=f".restore-{claim}")
