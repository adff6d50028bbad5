"""A payroll that is exported again under a new file header is taken with a warning that names the first."""

import msgspec
import pytest

from ropewalk.systems.payments.ach.builder import remittance
from ropewalk.systems.payments.banks.messages import NewAccount, OpenAccounts, OpenInstitution, OpenOriginator
from ropewalk.systems.payments.processing.messages import FileAccepted, FileRefused, SubmitFile
from ropewalk.systems.payments.rule_versions import REPEATS_SHARE_A_REFERENCE
from tests.systems.payments.processing.town import HARBOR, MEADOW, Town, batch_of, file_of


def opened(**options) -> Town:
    """A town with a company that can pay."""
    town = Town(**options)
    for bank in (HARBOR, MEADOW):
        town.do(OpenInstitution(bank, "BANK"))
    town.do(OpenAccounts([NewAccount(HARBOR, "1000", overdraft=True), NewAccount(MEADOW, "2001")]))
    town.do(OpenOriginator(HARBOR, "1990000001", "ROPE WORKS", "1000"))
    return town


def payroll(modifier: str, *, cents: int = 100, effective: str = "261125", account: str = "2001") -> bytes:
    """A file that pays one person."""
    batch = batch_of("PPD", effective=effective)
    batch.add(transaction_code=22, routing_number=MEADOW, account=account, amount_cents=cents, individual_name="ADA")
    return file_of(batch, modifier=modifier)


def warned(town: Town, content: bytes) -> list[str]:
    """What is odd about a file that is taken."""
    reply = town.do(SubmitFile(content))
    assert isinstance(reply, FileAccepted)
    return [] if reply.warnings is msgspec.UNSET else [warning.message for warning in reply.warnings]


def test_a_payroll_that_is_exported_again_is_taken_with_a_warning() -> None:
    town = opened()
    assert warned(town, payroll("A")) == []
    town.at("2026-11-30 09:00")
    (message,) = warned(town, payroll("B"))
    assert "of file 0, which came on 2026-11-24" in message
    assert "of file 1" in warned(town, payroll("C"))[0]


@pytest.mark.parametrize("other", [{"cents": 101}, {"effective": "261126"}, {"account": "2002"}])
def test_another_amount_day_or_account_is_another_payroll(other: dict[str, object]) -> None:
    town = opened()
    warned(town, payroll("A"))
    assert warned(town, payroll("B", **other)) == []  # type: ignore[arg-type]


def test_what_came_long_ago_is_not_named() -> None:
    town = opened()
    warned(town, payroll("A"))
    town.at("2026-12-24 09:00")
    assert warned(town, payroll("B")) == []


def test_a_repeated_payroll_is_held_until_it_is_submitted_without_that_wish() -> None:
    town = opened()
    warned(town, payroll("A"))
    held = town.do(SubmitFile(payroll("B"), holds_repeats=True))
    assert isinstance(held, FileRefused)
    assert (held.reason, [error.code for error in held.errors]) == ("held", ["repeated_batch"])
    assert len(warned(town, payroll("B"))) == 1


def test_a_restart_forgets_no_payroll() -> None:
    town = opened()
    warned(town, payroll("A"))
    town.machine.load(town.machine.save().parts)
    assert len(warned(town, payroll("B"))) == 1


def invoices(modifier, *numbers, place="identification"):
    """A file that pays one supplier 25.00 for each invoice. Its trace numbers begin at 1."""
    batch = batch_of("CCD", effective="261125")
    for number in numbers:
        reference = {"identification_number": number}
        if place == "remittance":
            reference = {"addenda": [remittance(f"RMR*IV*{number}")]}
        batch.add(
            transaction_code=22, routing_number=MEADOW, account="2001", amount_cents=2500,
            individual_name="TAR SUPPLY", **reference,
        )  # fmt: skip
    return file_of(batch, modifier=modifier)


@pytest.mark.parametrize("place", ["identification", "remittance"])
def test_equal_invoices_are_each_paid_once_whatever_came_between(place):
    town = opened()
    for modifier, number in zip("ABC", ("INV-1", "INV-2", "INV-3"), strict=True):
        assert warned(town, invoices(modifier, number, place=place)) == []
    town.machine.load(town.machine.save().parts)
    for file, (modifier, number) in enumerate(zip("DEF", ("INV-1", "INV-2", "INV-3"), strict=True)):
        held = town.do(SubmitFile(invoices(modifier, number, place=place), holds_repeats=True))
        assert (held.reason, f"of file {file}," in held.errors[0].message) == ("held", True)


def test_an_export_with_one_corrected_reference_is_still_a_repeat():
    town = opened()
    warned(town, invoices("A", "INV-1", "INV-22"))
    assert len(warned(town, invoices("B", "INV-1", "INV-2"))) == 1


def test_earlier_records_compare_no_references():
    town = opened()
    town.version = REPEATS_SHARE_A_REFERENCE - 1
    warned(town, invoices("A", "INV-1"))
    assert len(warned(town, invoices("B", "INV-2"))) == 1


def test_a_deleted_file_is_no_candidate():
    town = opened(retention_days=90)
    warned(town, invoices("A", "INV-1"))
    warned(town, invoices("B", "INV-2"))
    town.at("2027-06-01 09:00")
    assert town.machine.processing.state.files.find(0) is None
    assert warned(town, invoices("C", "INV-3")) == warned(town, invoices("D", "INV-1")) == []


def test_the_stored_row_of_a_batch_that_has_lost_its_fingerprint_stays():
    town = opened()
    warned(town, invoices("A", "INV-1"))
    warned(town, invoices("B", "INV-2"))
    archive = town.machine.processing.state.files.repeats._archive
    key = bytes.fromhex("1c11c4dc40016239e3bfd406150668a846")
    assert archive.get(key) == bytes.fromhex("00000000000000000000000000000000")
