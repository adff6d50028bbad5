"""Permits to retry an enqueued command that has failed. A cancellation deletes one, and so outlasts any retry.

A dead letter is outside the store, where no command can read or lock it. So a failure also writes up to two keys:

    permit          is deleted by                 is in the partition of
    of the call     a cancellation by id          the call
    of its group    a cancellation by key         the key's marker

A group is all calls that have failed under one key since its last cancellation. It is named by the first, and its
permit counts them. A call releases its permits when it next leaves the queue. A discarded one returns there for that:
see `failed_calls`. A permit's value ends as an id does, with the hash by which a split places it.

The calls that had no delay are a second group of their key. A cancellation deletes both, but records of releases
0.8.0 and 0.9.0 may only mark the dead letters of the second: see `queue.Revocation`.

Promise:    a retried call runs only if no cancellation of its id or key has committed since it failed.
Not given:  that for calls that failed before machine version 6, whose dead letters have no `FailedCall`.
Checked by: tests/app/database/transactions/test_cancelled_timers.py
"""

from typing import Final, NamedTuple

import msgspec

from ropewalk.app.database.messages import Call
from ropewalk.app.database.store.schema import QUEUE_KEYS
from ropewalk.app.database.transactions.transaction import Transaction
from ropewalk.core.codec import checksum
from ropewalk.core.partitioning import hash_of, partition_of_hash

MARKER_BYTES: Final = len(QUEUE_KEYS + checksum(b""))

SUFFIX: Final = b"!"
_UNDELAYED_SUFFIX: Final = b"0" + SUFFIX


class FailedCall(msgspec.Struct, frozen=True, array_like=True):
    """The part of a dead letter that names its permits. Only a call with a key has a `marker` and a `group`."""

    command: str
    row_key: bytes
    marker: bytes = b""
    group: bytes = b""
    is_discarded: bool = False
    """True once an operator has discarded it."""
    serial: int = 0
    """Its number in a group of calls that had no delay, from 1 on. Any other call has 0."""


class Group(NamedTuple):
    """The content of a group's permit. It has no `name` if there is none."""

    name: bytes = b""
    size: int = 0
    last_serial: int = 0


def grant(transaction: Transaction, row_key: bytes, call: Call, marker: bytes, *, is_undelayed: bool) -> FailedCall:
    """Write the permits of a call that has failed in this partition."""
    permit = _call_permit(transaction, row_key)
    transaction.store.put(permit, b"-%016x" % hash_of(call.partition_key))
    if not marker:
        return FailedCall(call.name, row_key)
    before = _read_group(transaction, marker, is_undelayed=is_undelayed)
    group = Group(before.name or row_key, before.size + 1, before.last_serial + 1 if is_undelayed else 0)
    _write_group(transaction, marker, group)
    return FailedCall(call.name, row_key, marker, group.name, serial=group.last_serial)


def release(transaction: Transaction, failed: FailedCall, row_key: bytes) -> bool:
    """Give up the permits of a call that leaves the queue at `row_key`. Return True if it still had them all."""
    if transaction.view is not None:
        transaction.view.assign(failed.row_key, transaction.view.owner(row_key))
    is_permitted = revoke_call(transaction, failed.row_key)
    if not failed.marker:
        return is_permitted
    group = _read_group(transaction, failed.marker, is_undelayed=failed.serial > 0)
    if group.name != failed.group:
        return False
    _write_group(transaction, failed.marker, group._replace(size=group.size - 1))
    return is_permitted


def revoke_call(transaction: Transaction, row_key: bytes) -> bool:
    """Delete the permit of the call that had this key in the queue. Return False if there is none."""
    permit = _call_permit(transaction, row_key)
    if transaction.store.get(permit) is None:
        return False
    transaction.store.put(permit, b"")
    return True


def revoke_group(transaction: Transaction, marker: bytes, *, is_undelayed: bool) -> bytes:
    """Delete the permit of the calls that have failed under a key. Return their group, or empty bytes."""
    group = _read_group(transaction, marker, is_undelayed=is_undelayed)
    if group.name:
        _write_group(transaction, marker, group._replace(size=0))
    return group.name


def _read_group(transaction: Transaction, marker: bytes, *, is_undelayed: bool) -> Group:
    """Return one of a key's two groups."""
    permit = marker + (_UNDELAYED_SUFFIX if is_undelayed else SUFFIX)
    if transaction.view is not None:
        transaction.view.assign(permit, partition_of_hash(hash_of(marker.hex()), transaction.place.partitioning))
    stored = transaction.store.get(permit)
    if stored is None:
        return Group()
    name, *numbers = stored.decode().partition("-")[0].split()
    return Group(bytes.fromhex(name), *map(int, numbers))


def permit_of(row_key: bytes) -> bytes:
    """Return the store's key for the permit of one call."""
    return QUEUE_KEYS + row_key + SUFFIX


def is_permit(key: bytes) -> bool:
    """Return True if a key of the store is a permit, or an entry of `execution.subject_holds`."""
    return len(key) > MARKER_BYTES and key.startswith(QUEUE_KEYS) and key.endswith(SUFFIX)


def _call_permit(transaction: Transaction, row_key: bytes) -> bytes:
    permit = permit_of(row_key)
    if transaction.view is not None:
        transaction.view.assign(permit, transaction.view.owner(row_key))
    return permit


def _write_group(transaction: Transaction, marker: bytes, group: Group) -> None:
    permit, numbers = marker + SUFFIX, f"{group.size}"
    if group.last_serial:
        permit, numbers = marker + _UNDELAYED_SUFFIX, f"{group.size} {group.last_serial}"
    value = f"{group.name.hex()} {numbers}-{hash_of(marker.hex()):016x}"
    transaction.store.put(permit, value.encode() if group.size else b"")
