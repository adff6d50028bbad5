"""The removal of an app's dead letters, after a cancellation or by an operator.

    a command cancels ──`Revocation`──► each partition ──removes its dead letters──► tombstones in the queue

An online split leaves a dead letter behind, so any partition may have it. A tombstone is due at once, and runs no
code. It releases the call's `transactions.retry_permits`, which may need locks, and the leader then reports it.

Pure:       no I/O, clock or randomness.
Checked by: tests/app/database/transactions/test_cancelled_timers.py
"""

from collections.abc import Sequence
from enum import Enum

import msgspec

from ropewalk.app.database.transactions import queue
from ropewalk.app.database.transactions.inbox import empty_tombstone
from ropewalk.core.dead_letters import DeadLetterQueue, Labels


class Term(bytes, Enum):
    """The first byte of a key in a dead letter's `Labels`. These are stored."""

    ROW = b"r"
    """Precedes the key under which a retry puts it back into the queue."""
    COMMAND = b"n"
    CALL = b"c"
    """Precedes `FailedCall.row_key`."""
    MARKER = b"m"
    GROUP = b"g"
    """Its note is `FailedCall.serial`."""


def enqueued_in(letter: bytes) -> queue.DetailedEnqueued | None:
    """Return the call in a dead letter's command, or None for another message."""
    try:
        return queue.ENQUEUED.decode(queue.TRANSFERS.decode(letter).value)
    except msgspec.DecodeError, UnicodeError, RecursionError:
        return None


def tombstone_for(letter: bytes, time_ns: int, *, is_discarded: bool) -> queue.Transfer | None:
    """Return the `DetailedEnqueued` that releases the permits of a removed dead letter, if it has any."""
    enqueued = enqueued_in(letter)
    if enqueued is None or enqueued.failed is None:
        return None
    failed = msgspec.structs.replace(enqueued.failed, is_discarded=is_discarded)
    fields = msgspec.structs.astuple(failed)
    if not failed.serial:
        # Each replay encodes this row again, and release 0.7.0 stored it without this field.
        fields = fields[:-1]
    tombstone = empty_tombstone(enqueued.call.partition_key), b"", enqueued.key, fields
    return queue.Transfer(queue.derived_key(time_ns, failed.row_key), msgspec.msgpack.encode(tombstone))


def labels_of(letter: bytes) -> Labels:
    """Return the terms by which a dead letter is found. Its category is its command's name, if it is a call."""
    try:
        keys = {Term.ROW + queue.TRANSFERS.decode(letter).key: 0}
    except msgspec.DecodeError, UnicodeError, RecursionError:
        return Labels()
    enqueued = enqueued_in(letter)
    if enqueued is None:
        return Labels(keys=keys)
    keys[Term.COMMAND + enqueued.call.name.encode()] = 0
    if (failed := enqueued.failed) is not None:
        keys[Term.CALL + failed.row_key] = 0
        if failed.marker:
            keys[Term.MARKER + failed.marker] = 0
        if failed.group:
            keys[Term.GROUP + failed.group] = failed.serial
    return Labels(enqueued.call.name, keys)


def revoked_numbers(letters: DeadLetterQueue, revocations: Sequence[queue.Revocation]) -> list[int]:
    """Return the numbers of the dead letters that some revocations delete, in order."""
    groups = [each for each in revocations if each.scope is queue.Scope.GROUP and not each.marks_through]
    keys = [Term.GROUP + each.key for each in groups]
    keys += [Term.CALL + each.key for each in revocations if each.scope is not queue.Scope.GROUP]
    return sorted({number for key in keys for number, _ in letters.with_key(key)})


def cancelled_numbers(letters: DeadLetterQueue, revocations: Sequence[queue.Revocation]) -> list[int]:
    """Return the numbers of the dead letters that some revocations only mark, in order."""
    through = dict(sorted((each.key, each.marks_through) for each in revocations if each.marks_through))
    return sorted(
        number
        for group, last in through.items()
        for number, serial in letters.with_key(Term.GROUP + group)
        if 0 < serial <= last
    )
