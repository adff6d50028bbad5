"""The checks that keep a caller who is limited to one bank (`--only bank=ROUTING`) to that bank's own objects.

A request that names another bank as its sender gets 403, before anything reaches the log. Another bank's stored
object gets the same response as one that doesn't exist.

Checked by: tests/systems/payments/routes/test_access.py
"""

from collections.abc import Iterator
from typing import Final

from ropewalk.access import IN_HANDLER, Caller, check_owner
from ropewalk.http import Upload
from ropewalk.systems.payments.ach.normalize import RecordStream
from ropewalk.systems.payments.ach.problems import Problems
from ropewalk.systems.payments.banks.directory import is_routing_number
from ropewalk.systems.payments.iso20022.model import CancellationRequest, CreditTransfer, Envelope, Resolution
from ropewalk.systems.payments.processing.intake import BEGINNING_BYTES, key_of, senders_in, senders_of
from ropewalk.systems.payments.rule_versions import RULES

BANK: Final = "bank"
"""The kind of owner. Its value is a routing number."""

BY_ROUTING: Final = {BANK: "routing"}
"""The owner rule of a route whose path or body has the field `routing`."""

BY_HANDLER: Final = {BANK: IN_HANDLER}
"""The owner rule of a route whose handler checks or filters."""


def bank_of(caller: Caller | None) -> str | None:
    """Return the routing number that a caller is limited to, or None if it is not limited."""
    return None if caller is None else caller.only.get(BANK)


def check_file_senders_in_steps(caller: Caller | None, upload: Upload) -> Iterator[None]:
    """Raise Problem (403) if an ACH file has a batch of another bank, or another bank as its immediate origin.

    Yields after each part of the file.
    """
    if bank_of(caller) is None:
        return
    for senders in _senders_by_part(upload):
        for routing in senders:
            check_owner(caller, BANK, routing)
        yield
    if is_routing_number(origin := key_of(upload.beginning(BEGINNING_BYTES), rules=RULES).origin):
        check_owner(caller, BANK, origin)


def _senders_by_part(upload: Upload) -> Iterator[list[str]]:
    """Yield the senders in each part of a file, finding its records as its shard will."""
    if upload.size <= upload.part_bytes:
        yield senders_of(upload.beginning(upload.size))
        return
    stream = RecordStream(Problems())
    for part in upload.parts():
        yield senders_in(stream.feed(part))
    yield senders_in(stream.finish())


def check_message_senders(caller: Caller | None, envelope: Envelope) -> None:
    """Raise Problem (403) if an ISO 20022 message or its header has the routing number of another sender."""
    if bank_of(caller) is None:
        return
    message = envelope.message
    if isinstance(message, CreditTransfer):
        check_owner(caller, BANK, message.debtor_agent.routing or None)
    senders = [message.assigner if isinstance(message, CancellationRequest | Resolution) else message.instructing]
    if envelope.header is not None:
        senders.append(envelope.header.sender)
    for sender in senders:
        if sender.routing:
            check_owner(caller, BANK, sender.routing)
