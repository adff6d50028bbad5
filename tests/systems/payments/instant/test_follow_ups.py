"""What follows a payment (partial recalls, statuses after ACWP, its XML) across evictions, restarts and releases."""

import lzma
from pathlib import Path

import msgspec
import pytest
from msgspec.structs import replace

from ropewalk.core import checksum
from ropewalk.errors import Rejected
from ropewalk.systems.payments.banks.messages import NewAccount, OpenAccounts, OpenInstitution
from ropewalk.systems.payments.instant import documents, messages
from ropewalk.systems.payments.instant.limits import RETURNS_MAX
from ropewalk.systems.payments.instant.messages import (
    AgreeByReturn,
    AgreeToRecall,
    AnswerPayment,
    AnswerRecall,
    DocumentKind,
    GetDocument,
    GetPayment,
    NoteDocument,
    PaymentView,
    ReportPosting,
    SetPolicy,
    Take,
)
from ropewalk.systems.payments.iso20022 import samples
from ropewalk.systems.payments.iso20022.model import Party, Resolution
from ropewalk.systems.payments.iso20022.money import Amount
from ropewalk.systems.payments.iso20022.reader import read
from ropewalk.systems.payments.iso20022.samples import UETR
from tests.systems.payments.instant.desks import Apart, Together
from tests.systems.payments.processing.town import HARBOR, MEADOW

PAY = replace(read(samples.credit_transfer()).message, debtor=Party("A", "1"), creditor=Party("B", "1"))
RECALL, RETURN = read(samples.recall()).message, read(samples.partial_return()).message
STORED = Path(__file__).parent / "stored"

on_desks = pytest.mark.parametrize("desk_type", [Together, Apart])


class Story:
    """A payment of 51.74 that Meadow has accepted with ACWP, on shards that retain two payments."""

    def __init__(self, desk: Together | Apart, *, accepted: str = "ACWP") -> None:
        self.desk = desk
        self._others = 0
        for bank in (HARBOR, MEADOW):
            desk.change(OpenInstitution(bank, "BANK"))
            desk.change(OpenAccounts([NewAccount(bank, "1", overdraft=True)]))
        desk.send(SetPolicy(MEADOW, "1", "ask", "ask", "OPS", ""))
        desk.send(Take(PAY, document=b"payment"))
        assert self.send(AnswerPayment(UETR, True, MEADOW, "ACWP 1")) == accepted

    def send(self, command: messages.AnyCommand) -> str:
        reply = self.desk.send(command)
        if isinstance(reply, messages.Refused):
            return "refused"
        code = reply.message.confirmation if isinstance(reply.message, Resolution) else reply.message.status
        return " ".join([code, *(each.code for each in reply.message.reasons)])

    def recall(self, case: str = "1") -> None:
        assert self.send(Take(replace(RECALL, case_id=case), document=b"recall")) == "PDCR"

    def agree(self, cents: int, case: str = "1") -> str:
        return self.send(AgreeToRecall(UETR, True, MEADOW, "", case_id=case, amount_cents=cents))

    def give_back(self, return_id: str, cents: int) -> str:
        return self.send(Take(replace(RETURN, return_id=return_id, amount=Amount("USD", cents))))

    def view(self) -> PaymentView:
        return msgspec.msgpack.decode(self.desk.read(GetPayment(UETR)), type=PaymentView)

    def evict(self) -> None:
        for _ in range(3):
            self._others += 1
            uetr = f"{UETR[:-4]}{self._others:04}"
            self.send(Take(replace(PAY, uetr=uetr)))
            self.send(AnswerPayment(uetr, True, MEADOW, "ACTC"))
        assert not self.view().history


@on_desks
def test_the_pacs_004_of_an_agreed_part_counts_once_across_evictions(desk_type: type) -> None:
    story = Story(desk_type(kept=2))
    story.recall()
    assert story.agree(10_00) == "IPAY"
    story.evict()
    assert story.give_back("HALF", 5_00) == "RJCT AM09"
    assert story.give_back("AGREED", 10_00) == "ACSC"
    story.evict()
    assert (story.give_back("AGREED", 10_00), story.view().returned_cents) == ("ACSC", 10_00)
    assert (story.give_back("ANOTHER", 10_00), story.view().returned_cents) == ("ACSC", 20_00)


@on_desks
def test_only_the_returns_since_a_recall_count_towards_its_amount(desk_type: type) -> None:
    story = Story(desk_type())
    story.give_back("BEFORE", 10_00)
    story.recall()
    story.give_back("SINCE", 4_00)
    assert story.agree(50_00) == "refused"
    assert (story.agree(10_00), story.view().returned_cents) == ("IPAY", 20_00)
    story.recall("2")
    assert (story.agree(51_74, "2"), story.view().returned_cents) == ("IPAY", 51_74)
    assert [story.give_back("FIRST", 6_00), story.give_back("SECOND", 31_74)] == ["ACSC", "ACSC"]


def test_agreed_parts_leave_room_for_the_return_of_the_rest() -> None:
    story = Story(Together(kept=2))
    for case in map(str, range(RETURNS_MAX)):
        story.recall(case)
        assert story.agree(1, case) == "IPAY"
    story.recall("last")
    assert [story.agree(1, "last"), story.agree(51_74, "last")] == ["refused", "IPAY"]
    story.evict()
    assert story.view().returned_cents == 51_74


def test_an_amount_is_not_agreed_while_a_return_is_between_shards() -> None:
    story = Story(desk := Apart())
    story.recall()
    desk.delivers = False
    assert [story.give_back("1", 10_00), story.agree(10_00)] == ["PDNG", "refused"]
    desk.delivers = True
    desk.wait(1)
    assert (story.agree(10_00), story.view().returned_cents) == ("IPAY", 10_00)


@on_desks
def test_a_status_after_acwp_and_the_xml_outlast_the_payments_eviction(desk_type: type) -> None:
    story = Story(desk_type(kept=2))
    story.evict()
    assert story.view().posting.status == "ACWP"
    assert story.send(ReportPosting(UETR, False, MEADOW, "BLCK 2", status="BLCK")) == "BLCK"
    story.evict()
    assert story.view().posting.status == "BLCK"
    assert document(story.desk, DocumentKind.PAYMENT) == b"payment"


def document(desk: Together | Apart, kind: DocumentKind) -> bytes:
    return msgspec.msgpack.decode(desk.read(GetDocument(UETR, kind)))


def test_xml_is_deleted_a_retention_period_after_it_arrived() -> None:
    desk, day_s = Together(), 86_400
    desk.town.machine.settings = b"90"
    story = Story(desk)
    story.recall()
    story.agree(1)
    desk.wait(60 * day_s)
    story.recall("2")
    desk.wait(40 * day_s)
    assert document(desk, DocumentKind.RECALL) == b"recall"
    with pytest.raises(Rejected, match="not retained"):
        document(desk, DocumentKind.PAYMENT)
    desk.wait(60 * day_s)
    with pytest.raises(Rejected, match="not retained"):
        document(desk, DocumentKind.RECALL)


def test_xml_of_rules_12_moves_to_disk_when_its_payment_is_evicted() -> None:
    desk = Together(kept=2)
    desk.town.version = 12
    story = Story(desk, accepted="ACCC")
    desk.town.version = 13
    story.evict()
    assert document(desk, DocumentKind.PAYMENT) == b"payment"
    assert "instant.documents" not in desk.town.machine.save().parts


def test_records_of_rules_12_keep_xml_within_their_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(documents, "DOCUMENTS_BYTES_MAX", len(b"payment"))
    desk = Together()
    desk.town.version = 12
    Story(desk, accepted="ACCC").recall()
    assert document(desk, DocumentKind.RECALL) == b"recall"
    with pytest.raises(Rejected, match="not retained"):
        document(desk, DocumentKind.PAYMENT)


def test_a_returned_recall_is_evicted_and_its_late_answer_stops_no_shard() -> None:
    story = Story(desk := Apart(kept=2))
    story.recall()
    story.give_back("ALL", 51_74)
    for number in range(3):
        story.send(Take(replace(PAY, uetr=f"{UETR[:-4]}{number:04}", amount=Amount("USD", 0))))
    assert desk.view(desk.home(HARBOR), UETR).recall is None
    assert story.send(AnswerRecall(UETR, True, MEADOW, "")) == "IPAY"


def stored_story() -> Story:
    """The story of the sample of rules 13. Its payment was evicted once, and its recall waits again."""
    story = Story(Together(kept=2))
    story.give_back("CROSSED", 10_00)
    story.recall()
    story.send(AgreeByReturn(UETR, True, MEADOW, "", case_id="1", amount_cents=10_00, return_id="CROSSED"))
    story.send(ReportPosting(UETR, False, MEADOW, "BLCK 2", status="BLCK"))
    story.evict()
    story.recall("2")
    return story


@pytest.mark.parametrize("source", ["log", "snapshot"])
@pytest.mark.parametrize("rules", [12, 13])
def test_a_stored_log_and_snapshot_open(source: str, rules: int) -> None:
    log, parts, blobs = msgspec.msgpack.decode(lzma.decompress((STORED / f"rules-{rules}.xz").read_bytes()))
    desk = Together(kept=2)
    desk.town.version = rules
    if source == "log":
        for commands in log:
            desk.town.batch(commands)
    else:
        for name, blob in blobs.items():
            desk.town.shelf.put(name, blob)
        desk.town.machine.load(parts)
    assert msgspec.msgpack.decode(desk.read(GetDocument(UETR, DocumentKind.RECALL))) == b"recall"
    desk.send(Take(replace(RETURN, return_id="ANOTHER", amount=Amount("USD", 10_00))))
    view = msgspec.msgpack.decode(desk.read(GetPayment(UETR)), type=PaymentView)
    assert (view.returned_cents, view.posting.status, view.recall.outcome) == (20_00, "BLCK", "pending")


def test_under_rules_11_fields_that_its_leader_has_ignored_change_no_state_or_message() -> None:
    """A new follower applies these records beside an old leader. The other shard may have a new leader."""

    def digests(pay: Take, recall: Take, *, versions: tuple[int, int]) -> list[bytes]:
        desk = Apart()
        for shard, version in zip(desk.town.shards, versions, strict=True):
            shard.version = version
        for bank in (HARBOR, MEADOW):
            desk.change(OpenInstitution(bank, "BANK"))
            desk.change(OpenAccounts([NewAccount(bank, "1", overdraft=True)]))
        old, seen = desk.town.shards[versions.index(11)], []
        for take in pay, recall:
            desk.town.ask(desk.home(HARBOR), messages.encode_command(take))
            seen.append(old.mailbox.save())
            desk.town.settle()
        return [*seen, old.machine.digest(), *(each.data for each in old.events)]

    new = Take(PAY, document=b"payment"), Take(replace(RECALL, case_customer="ADA"), document=b"recall")
    for versions in (11, 11), (11, 12), (12, 11):
        assert digests(*new, versions=versions) == digests(Take(PAY), Take(RECALL), versions=versions)


def test_a_noted_document_reaches_neither_another_payment_nor_a_later_record() -> None:
    desk = Story(Together()).desk
    takes = [messages.encode_command(Take(replace(PAY, uetr=f"{UETR[:-4]}{number:04}"))) for number in range(3)]
    notes = [messages.encode_command(NoteDocument(checksum(each), b"xml")) for each in takes]
    desk.town.batch([notes[0], takes[0], notes[2], takes[1]])
    desk.town.batch([takes[2]])
    record = desk.town.machine.instant.record
    assert [record.document(f"{UETR[:-4]}{number:04}", DocumentKind.PAYMENT) for number in range(3)] == [
        b"xml",
        b"",
        b"",
    ]


def test_records_of_rules_11_store_no_xml_and_keep_a_returned_recall() -> None:
    desk = Together(kept=2)
    desk.town.version = 11
    story = Story(desk, accepted="ACCC")
    story.recall()
    story.give_back("ALL", 51_74)
    for number in range(3):
        story.send(Take(replace(PAY, uetr=f"{UETR[:-4]}{number:04}", amount=Amount("USD", 0))))
    assert story.view().recall.outcome == "pending"
    assert "instant.documents" not in desk.town.machine.save().parts
