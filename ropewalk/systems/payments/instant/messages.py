"""Commands, queries and replies of instant payments, as tagged msgspec structs.

A command or query is the byte `INSTANT` followed by the struct as MessagePack. XML is parsed and written in the HTTP
layer; the log stores each message as a typed view.

Checked by: tests/systems/payments/instant/test_instant.py
"""

from collections.abc import Sequence
from enum import StrEnum
from typing import Annotated, Final, cast

import msgspec

from ropewalk.systems.payments.banks.limits import PAGE_MAX
from ropewalk.systems.payments.codec import Coding
from ropewalk.systems.payments.codec import Refused as Refused
from ropewalk.systems.payments.iso20022 import model

INSTANT: Final = b"\x20"
"""The prefix byte of all messages about instant payments."""


class DocumentKind(StrEnum):
    """A message that the receiving bank can fetch as it was sent."""

    PAYMENT = "pacs.008"
    RECALL = "camt.056"


class Command(msgspec.Struct, frozen=True, tag=True, tag_field="command"):
    """The base class of instant payment commands."""


class Take(Command, frozen=True):
    """Process a credit transfer, a return or a recall, and respond to it.

    `key` is for a shared UETR. `document` is the compressed XML of a credit transfer or a recall. A caller that may
    retry sends that as a `NoteDocument`.
    """

    message: model.CreditTransfer | model.PaymentReturn | model.CancellationRequest
    key: str | msgspec.UnsetType = msgspec.UNSET
    document: bytes | msgspec.UnsetType = msgspec.UNSET


class TakeCustomerRecall(Take, frozen=True):
    """A recall with a `case_customer`. Its own tag is stored. It kept leaders of 0.8.0 from dropping that name."""


class NoteDocument(Command, frozen=True):
    """Give the `document` of the `Take` that follows in the same record, and whose encoding has this checksum.

    It is not part of that command, because a retry must equal the request that release 0.8.0 may have stored.
    """

    take_checksum: bytes
    document: bytes


class Decide(Command, frozen=True):
    """Accept a pending payment for the creditor's bank, or reject it with a reason code."""

    uetr: str
    accept: bool
    who: str
    why: str
    reason: str = ""


class DecideRecall(Command, frozen=True):
    """Accept a recall and return the payment, or reject the recall with a reason code."""

    uetr: str
    accept: bool
    who: str
    why: str
    reason: str = ""


class AnswerPayment(Decide, frozen=True):
    """A bank's decision by a pacs.002. It may have any reason code. If it is late or repeated, it gets the status."""


class AnswerRecall(DecideRecall, frozen=True):
    """A bank's decision by a camt.029, with the rules of `AnswerPayment`. `case_id` names the recall, or is empty."""

    case_id: str = ""


class AgreeToRecall(AnswerRecall, frozen=True):
    """A camt.029 that states an amount, or that `is_partial` (PECR). Without an amount, only a pacs.004 moves money.

    Its own tag is stored. It kept leaders of release 0.8.0 from ignoring these fields and returning everything.
    """

    amount_cents: int = 0
    is_partial: bool = False


class AgreeByReturn(AgreeToRecall, frozen=True):
    """An accepting camt.029 that names its pacs.004, which may have arrived before the recall.

    Its own tag is stored. It kept leaders of release 0.9.0 from ignoring the name and returning the amount again.
    """

    return_id: str = ""


class ReportPosting(AnswerPayment, frozen=True):
    """A bank's pacs.002 about a payment that it has accepted without posting (ACWP). It moves no money."""

    status: str = ""


class SetInstantSettings(Command, frozen=True):
    """Set whether the instant payments of all customers of a bank with its own books post to its `OMNIBUS`."""

    routing: str
    omnibus: bool


class SetPolicy(Command, frozen=True):
    """Set how payments to an account, and recalls of them, are decided.

    `arrivals`: accept (at once), or ask (each payment waits for `Decide`). `recalls`: ask, accept or refuse. None
    keeps a value.
    """

    routing: str
    number: str
    arrivals: str | None
    recalls: str | None
    who: str
    why: str


AnyCommand = (
    Take
    | TakeCustomerRecall
    | NoteDocument
    | Decide
    | DecideRecall
    | AnswerPayment
    | AnswerRecall
    | AgreeToRecall
    | AgreeByReturn
    | ReportPosting
    | SetPolicy
    | SetInstantSettings
)


class Reply(msgspec.Struct, frozen=True, tag=True, tag_field="reply"):
    """The base class of replies to instant payment commands."""


class Answered(Reply, frozen=True):
    """The ISO 20022 response to a message: a status report or a recall resolution.

    If `is_asking`, the outcome depends on another shard, and arrives later in the event `instant.answer`.
    """

    message: model.StatusReport | model.Resolution
    is_asking: bool = False


class PolicySet(Reply, frozen=True):
    """The reply to `SetPolicy` or `SetInstantSettings`. `repeated` is true if nothing has changed."""

    repeated: bool = False


AnyReply = Answered | PolicySet | Refused


class Query(msgspec.Struct, frozen=True, tag=True, tag_field="query"):
    """The base class of instant payment queries."""


class AskStatus(Query, frozen=True):
    """A status request. The response is a status report, even for an unknown payment."""

    message: model.StatusRequest


class GetPayment(Query, frozen=True):
    """Get an instant payment with its returns, recall and history."""

    uetr: str


class FindPayments(Query, frozen=True):
    """Get all payments with a UETR, by their keys. Other queries and decisions take such a key as their `uetr`."""

    uetr: str


class GetReport(Query, frozen=True):
    """Get the latest status report (pacs.002) of a payment."""

    uetr: str


class GetReturn(Query, frozen=True):
    """Get the pacs.004 message of a payment's return `number`, counted from 0."""

    uetr: str
    number: int


class GetRecall(Query, frozen=True):
    """Get the current response (camt.029) to a payment's recall."""

    uetr: str


class GetCreditTransfer(Query, frozen=True):
    """Get a payment's pacs.008."""

    uetr: str


class GetRecallRequest(Query, frozen=True):
    """Get the camt.056 of a payment's newest recall."""

    uetr: str


class GetDocument(Query, frozen=True):
    """Get the compressed XML of a payment or of its newest recall."""

    uetr: str
    kind: DocumentKind


class GetInstantSettings(Query, frozen=True):
    """Get a bank's settings for instant payments."""

    routing: str


class ListWaiting(Query, frozen=True):
    """List the payments that wait for a bank's answer, and then those whose recalls do, each oldest first."""

    routing: str
    limit: Annotated[int, msgspec.Meta(ge=1, le=PAGE_MAX)] = 100


class GetMessages(Query, frozen=True):
    """Get the original messages of accepted or pending payments, omitting those not retained."""

    uetrs: list[model.Uetr]


class ListPayments(Query, frozen=True):
    """List the retained payments, newest first, optionally filtered by `status`."""

    status: str = ""
    limit: int = 100


class ListPaymentsOf(ListPayments, frozen=True):
    """List the retained payments of which the bank `routing` is the debtor's or the creditor's."""

    routing: str = ""


class ListDeciders(Query, frozen=True):
    """List the shards that must still decide instant payments for which this shard holds funds."""


AnyQuery = (
    AskStatus
    | GetPayment
    | FindPayments
    | GetReport
    | GetReturn
    | GetRecall
    | GetCreditTransfer
    | GetRecallRequest
    | GetDocument
    | GetInstantSettings
    | ListWaiting
    | GetMessages
    | ListPayments
    | ListPaymentsOf
    | ListDeciders
)


class InstantSettings(msgspec.Struct, frozen=True):
    """A bank's settings. With `omnibus`, its customers' instant payments post to its account `OMNIBUS`."""

    routing: str
    omnibus: bool


class NoteView(msgspec.Struct, frozen=True):
    """An entry in a payment's history: what happened, who did it and why."""

    time_ns: int
    what: str
    who: str
    why: str = ""


class ReturnView(msgspec.Struct, frozen=True):
    """A return of all or part of a payment."""

    number: int
    return_id: str
    amount_cents: int
    reason: str
    time_ns: int


class RecallView(msgspec.Struct, frozen=True):
    """A recall of a payment. `outcome` is pending, accepted, rejected or cancelled (never paid out).

    `agreed_cents` is the amount that the creditor's bank has stated, or 0. `is_partial` means that it answered PECR.
    """

    case_id: str
    outcome: str
    asked_for: str
    reason: str
    time_ns: int
    agreed_cents: int = 0
    is_partial: bool = False


class PostingView(msgspec.Struct, frozen=True):
    """The newest status from a bank that has accepted a payment without posting: ACWP, PDNG, BLCK, ACCC or RJCT."""

    status: str
    reason: str
    time_ns: int


class PaymentView(msgspec.Struct, frozen=True):
    """An instant payment. While it is pending, `due_ns` is when it times out; otherwise it is 0.

    `direction` is in (from another shard), out (to another shard) or within. Each shard of a payment shows it.
    `remittance` is what the payment is for, in the debtor's words, and `structured` the invoices that it settles.
    `posting` is null unless the creditor's bank has answered ACWP.
    """

    uetr: str
    status: str
    reason: str
    amount_cents: int
    returned_cents: int
    debtor_routing: str
    debtor_account: str
    creditor_routing: str
    creditor_account: str
    end_to_end_id: str
    taken_ns: int
    decided_ns: int
    due_ns: int
    returns: Sequence[ReturnView]
    recall: RecallView | None
    history: Sequence[NoteView]
    direction: str = "within"
    debtor_name: str = ""
    creditor_name: str = ""
    remittance: Sequence[str] = ()
    structured: Sequence[model.Structured] = ()
    posting: PostingView | None = None


_COMMANDS: Final = Coding[AnyCommand](INSTANT, AnyCommand, name="a command of instant payments")
_QUERIES: Final = Coding[AnyQuery](INSTANT, AnyQuery, name="a query of instant payments")

encode_command: Final = _COMMANDS.encode
decode_command: Final = _COMMANDS.decode
encode_query: Final = _QUERIES.encode
decode_query: Final = _QUERIES.decode
decode_reply: Final = msgspec.msgpack.Decoder(cast("type[AnyReply]", AnyReply)).decode
