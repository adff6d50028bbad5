"""Tests of a bucket with throwaway objects.

Checked by: tests/runtime/archive/test_buckets.py
"""

from contextlib import suppress

from ropewalk.errors import RopewalkError
from ropewalk.host.system import random_bytes
from ropewalk.runtime.archive.layout import IDENTITY, PROBE
from ropewalk.storage.transfer.buckets import Bucket, BucketUnusable


async def try_operations(bucket: Bucket) -> None:
    """Raise BucketUnusable unless an empty bucket can create, replace, read and list objects."""
    name = _probe_name()
    await bucket.put(name, b"created")
    try:
        is_created_twice = await bucket.put(name, b"created again")
        await bucket.put(name, b"replaced", replaces=True)
        is_found = await bucket.get(name) == b"replaced" and name in await bucket.names("")
    finally:
        # An archive that can't delete still restores. `check_deletion` finds the object, and reports the error.
        with suppress(RopewalkError):
            await bucket.delete([name])
    if await bucket.get(IDENTITY) is not None:
        return  # Another node has passed this test, and may have deleted our object as a leftover.
    if is_created_twice:
        raise ignores_conditions(bucket)
    if not is_found:
        raise BucketUnusable(f"{bucket.where} does not return an object that was just written. Use another store.")


async def check_deletion(bucket: Bucket) -> None:
    """Delete leftover probes. Raises BucketUnusable if that is denied, or if deleted objects are kept."""
    await bucket.delete([each for each in await bucket.names("") if each.startswith(PROBE)])
    if await bucket.keeps_deleted(_probe_name()):
        raise BucketUnusable(
            f"The bucket of {bucket.where} keeps deleted objects as versions. Give it a lifecycle rule that expires "
            "noncurrent versions, and then add ?versioned=ok to the archive's URL."
        )


def ignores_conditions(bucket: Bucket) -> BucketUnusable:
    """Return the error for a store in which two writers can both create one object."""
    return BucketUnusable(f"{bucket.where} ignores If-None-Match, which the archive needs. Use another store.")


def _probe_name() -> str:
    return PROBE + random_bytes(8).hex()
