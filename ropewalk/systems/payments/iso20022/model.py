"""Typed views of instant payment messages, with the fields that identify or decide a payment.

Other content (addresses, invoice amounts, tax, regulatory reporting) is validated by the schemas but not carried in a
view, so a message written from a view lacks it. `documents` preserves the whole XML.

Absent text fields are empty, or `UNSET` if stored messages predate them.
Dates and times are kept as in the message (ISO 8601).

Checked by: tests/systems/payments/iso20022/test_reader.py, test_writer.py
"""

from collections.abc import Sequence
from typing import Annotated

import msgspec

from ropewalk.systems.payments.iso20022.fields import UETR
from ropewalk.systems.payments.iso20022.money import Amount

Uetr = Annotated[str, msgspec.Meta(pattern=rf"^{UETR.pattern.pattern}\Z")]
"""A validated UETR (unique end-to-end transaction reference). Ledger transfer ids derive from it."""


class Agent(msgspec.Struct, frozen=True):
    """A bank, identified by its clearing system number (for USABA, a routing number) or by its BIC."""

    routing: str = ""
    bic: str = ""
    name: str = ""
    clearing_system: str = ""


NO_AGENT = Agent()


class Party(msgspec.Struct, frozen=True):
    """A debtor or creditor, with its account number or IBAN."""

    name: str = ""
    account: str = ""
    iban: str = ""


class Reason(msgspec.Struct, frozen=True):
    """A reason: an external code or the sender's proprietary text, and further details."""

    code: str = ""
    proprietary: str = ""
    details: Sequence[str] = ()


class Document(msgspec.Struct, frozen=True):
    """An invoice or other document being paid. `kind` is an ISO 20022 code, such as CINV for an invoice."""

    number: str = ""
    kind: str = ""
    date: str = ""


class Structured(msgspec.Struct, frozen=True):
    """Structured remittance: the documents that are paid, the creditor's reference, and details."""

    documents: Sequence[Document] = ()
    reference: str = ""
    details: Sequence[str] = ()

    @property
    def words(self) -> list[str]:
        """The searchable texts: document numbers, reference and details."""
        return [word for word in (*(each.number for each in self.documents), self.reference, *self.details) if word]


class Header(msgspec.Struct, frozen=True):
    """The business application header, head.001.001.02."""

    sender: Agent
    receiver: Agent
    message_id: str
    definition: str
    created: str
    market_practice: str = ""
    registry: str = ""


class Original(msgspec.Struct, frozen=True):
    """The payment that a message refers to: its UETR and its other identifiers."""

    uetr: Uetr
    message_id: str = ""
    definition: str = ""
    created: str = ""
    instruction_id: str = ""
    end_to_end_id: str = ""
    transaction_id: str = ""


class CreditTransfer(msgspec.Struct, frozen=True, tag="pacs.008", kw_only=True):
    """pacs.008.001.08: move an amount from the debtor's account to the creditor's."""

    message_id: str
    created: str
    uetr: Uetr
    end_to_end_id: str
    amount: Amount
    debtor: Party
    debtor_agent: Agent
    creditor: Party
    creditor_agent: Agent
    settlement_method: str = "CLRG"
    clearing_system: str = ""
    settled_on: str = ""
    instruction_id: str = ""
    transaction_id: str = ""
    local_instrument: str = ""
    category_purpose: str = ""
    charge_bearer: str = "SLEV"
    instructing: Agent = NO_AGENT
    instructed: Agent = NO_AGENT
    remittance: Sequence[str] = ()
    structured: Sequence[Structured] = ()


class StatusReport(msgspec.Struct, frozen=True, tag="pacs.002", kw_only=True):
    """pacs.002.001.10: the status of a payment or a return."""

    message_id: str
    created: str
    original: Original
    status: str
    reasons: Sequence[Reason] = ()
    accepted: str = ""
    instructing: Agent = NO_AGENT
    instructed: Agent = NO_AGENT


class PaymentReturn(msgspec.Struct, frozen=True, tag="pacs.004", kw_only=True):
    """pacs.004.001.10: move an amount of an earlier payment back."""

    message_id: str
    created: str
    original: Original
    amount: Amount
    return_id: str = ""
    settlement_method: str = "CLRG"
    clearing_system: str = ""
    settled_on: str = ""
    charge_bearer: str = ""
    instructing: Agent = NO_AGENT
    instructed: Agent = NO_AGENT
    reasons: Sequence[Reason] = ()


class StatusRequest(msgspec.Struct, frozen=True, tag="pacs.028", kw_only=True):
    """pacs.028.001.03: a request for the status of a payment."""

    message_id: str
    created: str
    original: Original
    request_id: str = ""
    instructing: Agent = NO_AGENT
    instructed: Agent = NO_AGENT


class CancellationRequest(msgspec.Struct, frozen=True, tag="camt.056", kw_only=True):
    """camt.056.001.08: a recall, which requests the return of an earlier payment."""

    message_id: str
    created: str
    assigner: Agent
    assignee: Agent
    original: Original
    case_id: str = ""
    case_creator: Agent = NO_AGENT
    cancellation_id: str = ""
    amount: Amount | None = None
    settled_on: str = ""
    reasons: Sequence[Reason] = ()
    case_customer: str | msgspec.UnsetType = msgspec.UNSET
    """The name of the case's creator, if that is not a bank."""


class Resolution(msgspec.Struct, frozen=True, tag="camt.029", kw_only=True):
    """camt.029.001.09: the answer to a cancellation request.

    `confirmation` answers the case (IPAY, PECR, RJCR, PDCR), `status` the transaction (ACCR, RJCR, PDCR). `amount` is
    the amount to return, and `return_id` names its pacs.004 by `RtrId` or `MsgId`.
    """

    message_id: str
    created: str
    assigner: Agent
    assignee: Agent
    confirmation: str
    original: Original
    case_id: str = ""
    case_creator: Agent = NO_AGENT
    cancellation_id: str = ""
    status: str = ""
    reasons: Sequence[Reason] = ()
    case_customer: str | msgspec.UnsetType = msgspec.UNSET
    amount: Amount | msgspec.UnsetType = msgspec.UNSET
    return_id: str | msgspec.UnsetType = msgspec.UNSET


Message = CreditTransfer | StatusReport | PaymentReturn | StatusRequest | CancellationRequest | Resolution


class Envelope(msgspec.Struct, frozen=True):
    """An ISO 20022 message with its business application header, which some networks omit."""

    message: Message
    header: Header | None = None
