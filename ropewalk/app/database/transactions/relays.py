"""The order of the messages about one job or workflow run, whichever partitions their commands have as homes.

Messages are in order only for each pair of logs, so a cancellation could overtake its start. Each id therefore has an
owner, which sends all its messages. Another home locks the id there, and its message arrives before its release.

Promise:    the queue and the journal get a run's start, answers and cancellation in the order of their commands.
Not given:  that order between apps, and for a start whose id is derived from a seed. There the receiver keeps
            what arrives early: see `Issued`.
Checked by: tests/app/state_machine/spanning_commands/test_relays.py
"""

import os
from typing import Final
from zlib import crc32

import msgspec

from ropewalk.app.database.store.schema import QUEUE_KEYS
from ropewalk.app.database.transactions.transaction import CURRENT, Transaction
from ropewalk.coordination.jobs.messages import Issued
from ropewalk.core.codec import checksum
from ropewalk.core.machine import Message
from ropewalk.core.partitioning import log_name

RELAY_TAG: Final = b"\xc1R"
"""The beginning of a message that its receiver passes on. No MessagePack value begins with it."""


class PlainJob(Message, frozen=True, gc=False):
    """The start of a job that any shard of its queue may run."""


def owner_of_run(run_id: str, partitions: int) -> int:
    """Return the partition that sends the messages about a run."""
    return crc32(run_id.encode(errors="replace")) % partitions


def random_run_id(prefix: str) -> str:
    """Return a new id. In a command it is one that the home owns, so that the start needs no other partition."""
    place = None if (transaction := CURRENT.get()) is None else transaction.place
    while True:
        run_id = prefix + os.urandom(16).hex()
        if place is None or place.partitions == 1 or owner_of_run(run_id, place.partitions) == place.partition:
            return run_id


def issued_by(transaction: Transaction) -> Issued:
    """Return the origin of the messages that a command passes to `send_in_order`."""
    return Issued(transaction.place.service, transaction.now_ns())


def send_in_order(transaction: Transaction, run_id: str, message: Message) -> None:
    """Send a message about a run, if and when the command counts."""
    place, view = transaction.place, transaction.view
    if view is not None:
        # This key is only ever locked. No command has an empty name, so it is not a marker.
        key = QUEUE_KEYS + checksum(b"\0", run_id.encode(errors="replace"))
        view.assign(key, owner := owner_of_run(run_id, place.partitions))
        if owner == place.partition:
            view.get(key)
        else:
            transaction.store.put(key, b"")
            relay = RELAY_TAG + msgspec.msgpack.encode((message.to, message.command))
            message = Message(log_name(place.service, owner), relay)
    transaction.sent.append(message)


def relayed(command: bytes) -> Message | None:
    """Return the message that a received one asks to pass on, if any."""
    if not command.startswith(RELAY_TAG):
        return None
    return Message(*msgspec.msgpack.decode(command[len(RELAY_TAG) :], type=tuple[str, bytes]))
