"""The state of instant payments outside the ledger: requests, decisions and who made them.

Payments are retained in arrival order, and the oldest are evicted unless they are open (awaiting a decision, or
recalled). An evicted payment is rebuilt from the ledger, which has its transfers for ever, and the archive, which has
its message. So no duplicate, return or recall can move money twice, however late it comes.

Checked by: tests/systems/payments/instant/test_instant.py, test_properties.py
"""

from collections import Counter
from collections.abc import Iterator, Mapping
from enum import StrEnum
from typing import Final, NamedTuple

import msgspec

from ropewalk.coordination import ParticipantState
from ropewalk.core import PartitionId, checksum, decode_value, encode_value
from ropewalk.errors import invariant
from ropewalk.storage import SegmentStore
from ropewalk.systems.payments.banks import accounts
from ropewalk.systems.payments.banks.directory import Directory
from ropewalk.systems.payments.instant.archive import Archive
from ropewalk.systems.payments.instant.cross_shard_postings import (
    IS_PAID,
    IS_PAID_BACK,
    PAYS,
    PAYS_BACK,
    Half,
    half_moved,
    half_returns_moved,
)
from ropewalk.systems.payments.instant.documents import Documents, DocumentsInMemory
from ropewalk.systems.payments.instant.limits import NOTES_MAX, OPEN_MAX, RETURNS_AND_RECALL_MAX, Terms
from ropewalk.systems.payments.instant.messages import DocumentKind
from ropewalk.systems.payments.instant.postings import Moved, Transfer, held, moved_at, payment_moved, returns_moved
from ropewalk.systems.payments.instant.rejections import Rejections
from ropewalk.systems.payments.instant.shared_uetrs import SharedUetrs, later_key, uetr_in
from ropewalk.systems.payments.iso20022.model import Agent, CancellationRequest, CreditTransfer, Party, PaymentReturn
from ropewalk.systems.payments.iso20022.money import Amount
from ropewalk.systems.payments.ledger.ledger import Ledger
from ropewalk.systems.payments.parts import Outgoing
from ropewalk.systems.payments.processing.archive import Table
from ropewalk.systems.payments.rule_versions import (
    DOCUMENTS_ARE_ARCHIVED,
    DOCUMENTS_ARE_KEPT,
    FOLLOW_UPS_ARE_KEPT,
    RETURNED_RECALLS_ARE_EVICTED,
    RULES,
)

CURRENCY: Final = "USD"
SECOND_NS: Final = 1_000_000_000

WITHOUT_POSTING: Final = "ACWP"
"""The status by which a bank accepts a payment, but doesn't credit its customer yet."""

BLOCKED: Final = "BLCK"
"""The status by which that bank reports that it has blocked the funds."""

ACCEPTED_NOTE: Final = "accepted"
RETURNED_NOTE: Final = "returned"


class Status(StrEnum):
    """A payment's status, as an ISO 20022 code."""

    PENDING = "PDNG"
    ACCEPTED = "ACCC"
    SETTLED = "ACSC"
    REJECTED = "RJCT"


class Outcome(StrEnum):
    """The outcome of a recall."""

    PENDING = "pending"
    ACCEPTED = "accepted"
    REJECTED = "rejected"
    CANCELLED = "cancelled"


class Note(msgspec.Struct, frozen=True):
    """An entry in a payment's history: what happened, who did it and why."""

    time_ns: int
    what: str
    who: str
    why: str = ""


class Returned(msgspec.Struct, frozen=True):
    """A return of all or part of a payment. `message` is the id of its pacs.004 message."""

    return_id: str
    message: str
    amount: int
    reason: str
    key: int
    time_ns: int


class Returning(msgspec.Struct, frozen=True):
    """An outgoing return awaiting another shard's vote. `message` is None if a recall caused it."""

    attempt: int
    wanted: Returned
    message: PaymentReturn | None


class Coming(msgspec.Struct, frozen=True):
    """An incoming cross-shard return, held on this shard until the other shard decides."""

    attempt: int
    amount: int
    key: int


class Agreement(msgspec.Struct, frozen=True):
    """The terms of a camt.029: the amount that it states, or 0, and whether it is a partial acceptance (PECR)."""

    amount: int
    is_partial: bool


class Posting(msgspec.Struct, frozen=True):
    """A status, with its reason code, from a bank that has accepted a payment without posting it."""

    status: str
    reason: str
    time_ns: int


class FollowUps(msgspec.Struct, frozen=True):
    """The facts of an evicted payment that neither the ledger nor the archive has. They are never deleted.

    `return_keys` replace the ledger's, which predate the pacs.004 of a return that a camt.029 has caused.
    """

    posting: Posting | None
    return_keys: list[int]


class Recall(msgspec.Struct, frozen=True):
    """A request to return a payment. If it is pending and `asks` is true, it awaits a person's decision."""

    request: CancellationRequest
    outcome: Outcome
    reason: str
    time_ns: int
    asks: bool = False
    agreement: Agreement | msgspec.UnsetType = msgspec.UNSET


class Payment(msgspec.Struct):
    """A payment. `debtor` and `creditor` are directory slots, or -1 if there is no such account here.

    For a cross-shard payment, `peer` is the other shard and `far` a 64-bit hash of the party there. If `arrives`,
    this is the creditor's shard and `stand` is its vote. Otherwise this is the debtor's shard, which decides. A
    pending payment with `asks` is waiting for a person. `later_posting` is the newest status after ACWP.
    """

    transfer: CreditTransfer
    debtor: int
    creditor: int
    taken_ns: int
    status: Status
    reason: str = ""
    decided_ns: int = 0
    returns: list[Returned] = []
    recall: Recall | None = None
    history: list[Note] = []
    peer: int = -1
    arrives: bool = False
    far: int = 0
    stand: ParticipantState | None = None
    asks: bool = False
    returning: list[Returning] = []
    coming: list[Coming] = []
    is_later: bool | msgspec.UnsetType = msgspec.UNSET
    later_posting: Posting | msgspec.UnsetType = msgspec.UNSET

    @property
    def key(self) -> str:
        """The payment's key on this shard: see `shared_uetrs`."""
        return later_key(self.transfer) if self.is_later else self.transfer.uetr

    @property
    def leaves(self) -> bool:
        """True if this is an outgoing cross-shard payment."""
        return self.peer >= 0 and not self.arrives

    @property
    def is_open(self) -> bool:
        """True while the payment, its recall or one of its returns awaits a decision."""
        is_recalled = self.recall is not None and self.recall.outcome is Outcome.PENDING
        return self.status is Status.PENDING or is_recalled or bool(self.returning or self.coming)

    @property
    def is_returned(self) -> bool:
        """True if the whole amount has gone back."""
        return self.returned == self.transfer.amount.minor

    @property
    def posting(self) -> Posting | None:
        """The newest status from the creditor's bank, if it has accepted the payment without posting."""
        if self.later_posting:
            return self.later_posting
        if self.status is Status.ACCEPTED:
            # The note of a pacs.002 begins with its code. Stored payments have the code nowhere else.
            for note in self.history:
                if note.what == ACCEPTED_NOTE and note.why.startswith(f"{WITHOUT_POSTING} "):
                    return Posting(WITHOUT_POSTING, "", note.time_ns)
        return None

    @property
    def promised(self) -> int:
        """The number of this payment's holds on this shard that await the other shard's decision."""
        is_promised = self.arrives and self.status is Status.PENDING and self.stand is ParticipantState.PREPARED
        return is_promised + len(self.coming)

    @property
    def returned(self) -> int:
        """The total amount returned."""
        return sum(each.amount for each in self.returns)

    @property
    def left(self) -> int:
        """The amount that is neither returned nor being returned."""
        return self.transfer.amount.minor - self.returned - sum(each.wanted.amount for each in self.returning)

    def note(self, note: Note) -> None:
        """Append a note to the history. Beyond `NOTES_MAX`, drop the oldest note except the first."""
        self.history.append(note)
        if len(self.history) > NOTES_MAX:
            del self.history[1]


class Policy(msgspec.Struct, frozen=True):
    """An account's policy for incoming instant payments and their recalls.

    If `asks` is true, a person decides each payment. `recalls` is ask, accept or refuse.
    """

    asks: bool = False
    recalls: str = "ask"


USUAL_POLICY: Final = Policy()

OMNIBUS_POLICY: Final = Policy(asks=True)
"""The default for an omnibus account: only its bank knows whether a creditor's account exists."""


class Due(NamedTuple):
    """The deadline of a payment, or of a return attempt if `attempt` is not 0."""

    uetr: str
    attempt: int
    time_ns: int


class Waiting:
    """The deadlines of payments and cross-shard return attempts that await a decision.

    All have the same timeout, so insertion order is deadline order.
    """

    def __init__(self, *, seconds: int) -> None:
        self.patience_ns = seconds * SECOND_NS
        self._due: dict[tuple[str, int], int] = {}

    def begin(self, uetr: str, *, attempt: int = 0, time_ns: int) -> None:
        """Start the decision timeout of a payment or return attempt."""
        self._due[uetr, attempt] = time_ns + self.patience_ns

    def end(self, uetr: str, *, attempt: int = 0) -> None:
        """Cancel the decision timeout of a payment or return attempt."""
        del self._due[uetr, attempt]

    def first(self) -> Due | None:
        """Return the earliest deadline, or None."""
        return next((Due(*key, due_ns) for key, due_ns in self._due.items()), None)

    def payments(self) -> list[str]:
        """Return the UETRs of the payments that await a decision, ignoring return attempts."""
        return [uetr for uetr, attempt in self._due if not attempt]

    def save(self) -> bytes:
        """Return a snapshot of the deadlines, in order."""
        return encode_value(list(self._due.items()))

    def load(self, saved: bytes | memoryview) -> None:
        """Restore from a snapshot."""
        self._due = dict(msgspec.msgpack.decode(saved, type=list[tuple[tuple[str, int], int]]))


class Record:
    """One shard's instant payment state: the retained payments and the accounts' policies.

    `promised` counts the holds that await each other shard's decision. It is cached because scanning all payments
    takes 7 ms.
    """

    def __init__(
        self,
        ledger: Ledger,
        directory: Directory,
        shelf: SegmentStore,
        *,
        place: PartitionId,
        outgoing: Outgoing,
        rejections: Rejections,
        terms: Terms,
    ) -> None:
        self.ledger = ledger
        self.directory = directory
        self.place = place
        self.outgoing = outgoing
        self.rejections = rejections
        self._shared = SharedUetrs(rejections.store)
        self.terms = terms
        self.archive = Archive(shelf)
        self.policies: dict[int, Policy] = {}
        self.omnibus_slots: set[int] = set()
        """The omnibus accounts to which their banks' customers are mapped, until a bank turns that off."""
        self._payments: dict[str, Payment] = {}
        self._documents = Documents(rejections.store)
        self._in_memory = DocumentsInMemory(lambda key: self._payments[key].status is Status.PENDING)
        self.promised: Counter[int] = Counter()
        self.waiting = Waiting(seconds=terms.decision_seconds)
        self._attempts = 0
        self.rules = RULES
        """The rules version of the record being applied."""
        self.open_recalls: dict[str, int] = {}
        """When each recall that waits for a person on this shard was requested, by its payment's key."""

    def find(self, key: str) -> Payment | None:
        """Return the payment with this key, rebuilt from the ledger if it was evicted, or None."""
        return self._payments.get(key) or self._remembered(key)

    def find_all(self, uetr: str) -> list[Payment]:
        """Return all senders' payments with this UETR."""
        return [*filter(None, [self.find(uetr)]), *self._later(uetr)]

    def find_crossing(self, uetr: str) -> Payment | None:
        """Return the payment that another shard means by a UETR. At most one payment with it crosses shards."""
        return next((each for each in self._later(uetr) if each.peer >= 0), None) or self.find(uetr)

    def find_own(self, transfer: CreditTransfer) -> tuple[Payment | None, bool]:
        """Return the sender's payment with a transfer's UETR, if any, and whether another had that UETR first."""
        first = self.find(transfer.uetr)
        if not self.rejections.is_open:
            return first, False
        if first is not None and first.transfer.debtor_agent.routing in ("", transfer.debtor_agent.routing):
            return first, False
        if first is None and self._shared.keys_of(transfer.uetr) is None:
            return None, False
        return self.find(later_key(transfer)), True

    def _later(self, uetr: str) -> list[Payment]:
        return [*filter(None, map(self.find, self._shared.keys_of(uetr) or ()))]

    def messages_of(self, uetrs: list[str]) -> list[CreditTransfer]:
        """Return the messages of these payments that are in memory or in the archive."""
        kept = [self._payments[uetr].transfer for uetr in uetrs if uetr in self._payments]
        times = moved_at(self.ledger, [uetr for uetr in uetrs if uetr not in self._payments])
        archived = [self.archive.find(uetr, moved_ns=moved_ns) for uetr, moved_ns in times.items()]
        kept += [each.transfer for uetr in uetrs for each in self._later(uetr)]
        return kept + [transfer for transfer in archived if transfer is not None]

    def keep(self, payment: Payment) -> None:
        """Retain a payment if it is new, and evict the oldest payments that are not open."""
        self._payments.setdefault(payment.key, payment)
        if payment.is_later:
            self._shared.add(payment.key)
        excess = len(self._payments) - self.terms.payments_kept
        for uetr in list(self._oldest(2 * excess)):
            if excess > 0 and self._is_evictable(self._payments[uetr]):
                evicted = self._payments.pop(uetr)
                self._evict_documents(evicted)
                self._store_follow_ups(evicted)
                if evicted.status is Status.REJECTED and not evicted.arrives:
                    self.rejections.add(evicted.transfer, evicted.reason)
                if evicted.status is Status.REJECTED and self.rejections.is_open:
                    self._shared.add(evicted.key)
                excess -= 1

    def keep_document(
        self, payment: Payment, kind: DocumentKind, document: bytes | msgspec.UnsetType, *, time_ns: int
    ) -> None:
        """Store the XML of a new payment, or replace that of its recall."""
        if self.rules >= DOCUMENTS_ARE_ARCHIVED:
            if kind is DocumentKind.RECALL:
                self._in_memory.put(payment.key, kind, b"")
                self._documents.delete(payment.key, kind)
            self._documents.add(payment.key, kind, document or b"", time_ns=time_ns)
        elif self.rules >= DOCUMENTS_ARE_KEPT and payment.key in self._payments:
            self._in_memory.put(payment.key, kind, document or b"")

    def document(self, key: str, kind: DocumentKind) -> bytes:
        """Return the XML of a payment or of its newest recall, or empty bytes if it is not retained."""
        return self._in_memory.get(key, kind) or self._documents.get(key, kind)

    def _evict_documents(self, evicted: Payment) -> None:
        """Move the XML that is in memory to disk. A rejected payment can't be looked up, so its XML is deleted."""
        for kind in DocumentKind if self.rules >= DOCUMENTS_ARE_ARCHIVED else ():
            if evicted.status is Status.REJECTED:
                self._documents.delete(evicted.key, kind)
            elif document := self._in_memory.get(evicted.key, kind):
                recall = evicted.recall if kind is DocumentKind.RECALL else None
                time_ns = evicted.taken_ns if recall is None else recall.time_ns
                self._documents.add(evicted.key, kind, document, time_ns=time_ns)
        self._in_memory.evict(evicted.key)

    def _is_evictable(self, payment: Payment) -> bool:
        if not payment.is_open:
            return True
        # A fully returned payment's recall is in no inbox, so its answer may never come.
        return self.rules >= RETURNED_RECALLS_ARE_EVICTED and payment.is_returned

    def _store_follow_ups(self, evicted: Payment) -> None:
        if self.rules >= FOLLOW_UPS_ARE_KEPT and (evicted.posting or evicted.returns):
            follow_ups = FollowUps(evicted.posting, [each.key for each in evicted.returns])
            self.rejections.store.put(_follow_ups_row(evicted.key), encode_value(follow_ups))

    def index_recall(self, payment: Payment) -> None:
        """Update `open_recalls` after a payment's recall or its returns have changed."""
        if payment.recall is not None and payment.recall.asks and not payment.leaves and not payment.is_returned:
            self.open_recalls[payment.key] = payment.recall.time_ns
        else:
            self.open_recalls.pop(payment.key, None)

    def policy_of(self, slot: int) -> Policy:
        """Return an account's policy."""
        default = OMNIBUS_POLICY if slot in self.omnibus_slots else USUAL_POLICY
        return self.policies.get(slot, default)

    def awaiting_answer(self) -> Iterator[Payment]:
        """Yield the payments that a bank of this shard must decide, and then those whose recalls it must."""
        pending = Status.PENDING
        for payment in [each for each in self._payments.values() if each.status is pending]:
            if payment.peer < 0 or (payment.arrives and payment.asks):
                yield payment
        for key in sorted(self.open_recalls, key=lambda key: (self.open_recalls[key], key)):
            yield self._payments[key]

    def has_room(self) -> bool:
        """Return True if there is room to retain one more payment that awaits a person's decision."""
        return len(self._payments) < self.terms.payments_kept + OPEN_MAX

    def next_attempt(self) -> int:
        """Return a new number for a return attempt, unique on this shard."""
        self._attempts += 1
        return self._attempts

    def due_ns(self, payment: Payment) -> int:
        """Return a pending payment's deadline, or 0 if it is not pending."""
        is_pending = payment.status is Status.PENDING
        return payment.taken_ns + self.waiting.patience_ns if is_pending else 0

    def newest(self) -> Iterator[Payment]:
        """Iterate over the retained payments, newest first."""
        return reversed(self._payments.values())

    def transfer_of(self, payment: Payment) -> Transfer:
        """Return the transfer that moves a payment's money."""
        return Transfer(
            payment.key,
            self._party(payment.debtor),
            self._party(payment.creditor),
            payment.transfer.amount.minor,
        )

    def half_of(self, payment: Payment) -> Half:
        """Return the local half of a cross-shard payment."""
        side, slot = (IS_PAID, payment.creditor) if payment.arrives else (PAYS, payment.debtor)
        amount = payment.transfer.amount.minor
        return Half(payment.key, side, self._party(slot), amount, payment.peer, payment.far)

    def half_of_return(self, payment: Payment, return_: Coming) -> Half:
        """Return the local half of a cross-shard return."""
        side, slot = (PAYS_BACK, payment.creditor) if payment.arrives else (IS_PAID_BACK, payment.debtor)
        return Half(payment.key, side, self._party(slot), return_.amount, payment.peer, return_.key, return_.attempt)

    def save(self) -> dict[str, bytes]:
        """Return a snapshot, in named parts."""
        parts = {
            "attempts": encode_value(self._attempts),
            "payments": encode_value(list(self._payments.values())),
            "policies": encode_value(sorted(self.policies.items())),
            "due": self.waiting.save(),
            "archive": self.archive.save(),
            **self._in_memory.save(),
        }
        if self.omnibus_slots:
            parts["omnibus"] = encode_value(sorted(self.omnibus_slots))
        return parts

    def load(self, parts: Mapping[str, bytes | memoryview]) -> None:
        """Restore from a snapshot."""
        payments = msgspec.msgpack.decode(parts["payments"], type=list[Payment])
        self._payments = {payment.key: payment for payment in payments}
        self.promised, self.open_recalls = self._count_promised(), {}
        for payment in payments:
            self.index_recall(payment)
        self.policies = dict(msgspec.msgpack.decode(parts["policies"], type=list[tuple[int, Policy]]))
        self.omnibus_slots = set(msgspec.msgpack.decode(parts["omnibus"]) if "omnibus" in parts else ())
        self.waiting.load(parts["due"])
        self._attempts = msgspec.msgpack.decode(parts["attempts"], type=int)
        self.archive.load(parts, "archive")
        self._in_memory.load(parts)

    def check(self) -> None:
        """Raise Bug if pending money is not reserved, or returns exceed their payment."""
        waiting: dict[int, list[int]] = {}
        for half in self._reserved():
            sums = waiting.setdefault(half.party.institution, [0, 0])
            sums[0 if half.side.pays else 1] += half.amount
        for institution, sums in waiting.items():
            reserved = held(self.ledger, institution)
            is_reserved = all(has >= waits for has, waits in zip(reserved, sums, strict=True))
            invariant(is_reserved, "what waits for a decision is reserved", reserved=reserved, waiting=sums)
        for payment in self._payments.values():
            invariant(payment.left >= 0, "no more goes back than came", uetr=payment.key)
        invariant(self.promised == self._count_promised(), "what is promised is counted", counted=self.promised)

    def _reserved(self) -> Iterator[Half]:
        """Yield the local half of every undecided payment and return, for which the ledger must hold funds."""
        for uetr in self.waiting.payments():
            yield self.half_of(self._payments[uetr])
        for payment in self._payments.values():
            if payment.arrives and payment.stand is ParticipantState.PREPARED:
                yield self.half_of(payment)
            for each in payment.returning:
                yield self.half_of_return(payment, Coming(each.attempt, each.wanted.amount, each.wanted.key))
            for coming in payment.coming:
                yield self.half_of_return(payment, coming)

    def _count_promised(self) -> Counter[int]:
        promised: Counter[int] = Counter()
        for payment in self._payments.values():
            promised[payment.peer] += payment.promised
        return promised

    def _oldest(self, count: int) -> Iterator[str]:
        return (uetr for uetr, _ in zip(self._payments, range(count), strict=False))

    def _party(self, slot: int) -> accounts.Party:
        return accounts.Party(slot, int(self.directory.accounts["institution"][slot]))

    def _remembered(self, uetr: str) -> Payment | None:
        """Rebuild an evicted payment from its ledger transfers, or from its local half if cross-shard."""
        moved = payment_moved(self.ledger, uetr)
        if moved is not None:
            return self._payment_of(uetr, moved, returns_moved(self.ledger, uetr, count_max=RETURNS_AND_RECALL_MAX))
        half = half_moved(self.ledger, uetr) if self.place.partitions > 1 else None
        if half is None:
            return None
        returns = [each.moved for each in half_returns_moved(self.ledger, uetr, count_max=RETURNS_AND_RECALL_MAX)]
        payment = self._payment_of(uetr, half.moved, returns)
        payment.peer, payment.arrives, payment.far = half.peer, half.moved.payer < 0, half.moved.key
        return payment

    def _payment_of(self, key: str, moved: Moved, returns: list[Moved]) -> Payment:
        stored = self.rejections.store.get(_follow_ups_row(key))
        follow_ups = FollowUps(None, []) if stored is None else decode_value(stored, FollowUps)
        return_keys = dict(enumerate(follow_ups.return_keys))
        went_back = [
            Returned("", "", each.amount, "", return_keys.get(number, each.key), each.time_ns)
            for number, each in enumerate(returns)
        ]
        status, time_ns, uetr = Status.ACCEPTED, moved.time_ns, uetr_in(key)
        transfer = self.archive.find(uetr, moved_ns=time_ns) or self._transfer_of(uetr, moved)
        return Payment(
            transfer,
            moved.payer,
            moved.payee,
            time_ns,
            status,
            "",
            time_ns,
            went_back,
            is_later=key != uetr or msgspec.UNSET,
            later_posting=follow_ups.posting or msgspec.UNSET,
        )

    def _transfer_of(self, uetr: str, moved: Moved) -> CreditTransfer:
        """Rebuild an unarchived payment's message from the ledger, as far as possible."""
        debtor_agent, debtor = self._end(moved.payer)
        creditor_agent, creditor = self._end(moved.payee)
        return CreditTransfer(
            message_id="",
            created="",
            uetr=uetr,
            end_to_end_id="",
            amount=Amount(CURRENCY, moved.amount),
            debtor=debtor,
            debtor_agent=debtor_agent,
            creditor=creditor,
            creditor_agent=creditor_agent,
        )

    def _end(self, slot: int) -> tuple[Agent, Party]:
        """Return the bank and party of an account slot, both empty if the slot is -1."""
        if slot < 0:
            return Agent(), Party()
        return Agent(routing=self._routing(slot)), Party(account=self._number(slot))

    def _number(self, slot: int) -> str:
        number: bytes = self.directory.accounts["number"][slot]
        return number.decode()

    def _routing(self, slot: int) -> str:
        return self.directory.institutions[self._party(slot).institution].routing


def _follow_ups_row(key: str) -> bytes:
    return Table.FOLLOW_UPS.key(checksum(key.encode()))
