"""The messages that two shards exchange about an instant payment, its returns and its recall.

    debtor's shard   ──Weigh────────► creditor's shard      a payment: the debtor's shard decides
                     ◄─Verdict──────
                     ──Concluded────►
                     ◄─WeighReturn──                        a return: the creditor's shard, which now pays, decides
                     ──ReturnVerdict►
                     ◄─ReturnConcluded
                     ──AskBack──────►                       a recall: the creditor's shard decides
                     ◄─RecallAnswered
                     ◄─Noted────────                        a decision of a person or a policy there

Messages between two shards arrive once and in order. Each is the byte `INSTANT` followed by the struct as
MessagePack. Callers can't send these; their commands are in `messages`.

Checked by: tests/systems/payments/instant/test_cross_shard_messages.py
"""

from typing import Final

import msgspec

from ropewalk.core import log_name
from ropewalk.systems.payments.codec import Coding
from ropewalk.systems.payments.instant.messages import INSTANT
from ropewalk.systems.payments.instant.record import Agreement, Note, Outcome, Payment, Posting, Record, Returned
from ropewalk.systems.payments.iso20022.model import CancellationRequest, CreditTransfer


class Weigh(msgspec.Struct, frozen=True, tag="weigh"):
    """The prepare request of a cross-shard payment's two-phase commit.

    It gets one `Verdict`, or two if a person must decide.
    """

    transfer: CreditTransfer
    taken_ns: int
    document: bytes | msgspec.UnsetType = msgspec.UNSET


class Verdict(msgspec.Struct, frozen=True, tag="verdict"):
    """The creditor shard's vote on a payment: yes, or no with a `reason`.

    If `asks` is true, a person must decide first, and a second vote follows.
    """

    uetr: str
    reason: str = ""
    asks: bool = False


class Concluded(msgspec.Struct, frozen=True, tag="concluded"):
    """The final decision on a payment: posted, or rejected with a `reason`, at `time_ns`."""

    uetr: str
    reason: str
    time_ns: int


class WeighReturn(msgspec.Struct, frozen=True, tag="weigh_return"):
    """The prepare request of a cross-shard return's two-phase commit. The reply is a `ReturnVerdict`."""

    uetr: str
    attempt: int
    amount: int
    key: int


class ReturnVerdict(msgspec.Struct, frozen=True, tag="return_verdict"):
    """The debtor shard's vote on a return: yes, or no with a `reason`."""

    uetr: str
    attempt: int
    reason: str = ""


class ReturnConcluded(msgspec.Struct, frozen=True, tag="return_concluded"):
    """The final decision on a return: posted as `returned`, or voided if that is None."""

    uetr: str
    attempt: int
    returned: Returned | None


class AskBack(msgspec.Struct, frozen=True, tag="ask_back"):
    """A recall, forwarded to the creditor's shard. The replies are `RecallAnswered`."""

    request: CancellationRequest
    document: bytes | msgspec.UnsetType = msgspec.UNSET


class RecallAnswered(msgspec.Struct, frozen=True, tag="recall_answered"):
    """The outcome of a recall. Pending means that a person will decide."""

    uetr: str
    outcome: Outcome
    reason: str
    time_ns: int
    agreement: Agreement | msgspec.UnsetType = msgspec.UNSET


class Noted(msgspec.Struct, frozen=True, tag="noted"):
    """An entry for a payment's history, which both shards show. `posting` is the status that it reports, if any."""

    uetr: str
    note: Note
    posting: Posting | msgspec.UnsetType = msgspec.UNSET


AnyMessage = (
    Weigh | Verdict | Concluded | WeighReturn | ReturnVerdict | ReturnConcluded | AskBack | RecallAnswered | Noted
)

_MESSAGES: Final = Coding[AnyMessage](INSTANT, AnyMessage, name="a message between shards about instant payments")

encode_message: Final = _MESSAGES.encode
decode_message: Final = _MESSAGES.decode


def tell(record: Record, shard: int, message: AnyMessage) -> None:
    """Send an instant payment message to another shard."""
    record.outgoing.send(log_name(record.place.service, shard), encode_message(message))


def note_and_tell(record: Record, payment: Payment, note: Note) -> None:
    """Add a note to a payment's history, and send it to the debtor's shard if the payment is cross-shard."""
    payment.note(note)
    if payment.arrives:
        tell(record, payment.peer, Noted(payment.transfer.uetr, note))
