"""Banks that keep their own books: their one account, their caps, and their separation from each other."""

import pytest

from ropewalk.core import checksum
from ropewalk.systems.payments.ach.builder import dishonored, returned
from ropewalk.systems.payments.processing import messages
from ropewalk.systems.payments.processing.limits import UPLOADS_MAX
from tests.systems.payments.processing.billing import ORIGINAL, Billing
from tests.systems.payments.processing.branches import Branches
from tests.systems.payments.processing.town import CAPSTAN, HARBOR, MEADOW, Town


@pytest.fixture(params=[1, 5])
def members(request: pytest.FixtureRequest) -> Billing:
    """Two banks with their own books, in one shard, or in several that crash."""
    town = Town() if request.param == 1 else Branches(request.param, dies=0.2)
    for bank in (HARBOR, MEADOW):
        town.do(messages.OpenInstitution(bank, "BANK", own_books=True, debit_cap_cents=2_000))
    return Billing(town)


def available(billing: Billing) -> list[int]:
    return [each["available_cents"] for each in billing.ask(messages.ListInstitutions())]


def reasons(billing: Billing, file: int) -> list[str]:
    return [each["reason"] for each in billing.ask(messages.ListEntries(file))]


def test_unregistered_companies_are_told_apart_by_returns_and_reversals(members: Billing) -> None:
    files = members.send("ONE"), members.send("TWO")
    members.send_return("ONE")
    members.send("TWO", code=22, description="REVERSAL")
    assert members.states(*files) == ["returned R10", "posted reversed"]
    assert available(members) == [2_000, 2_000]


@pytest.mark.parametrize(("code", "payer", "reason"), [(22, HARBOR, "exceeds_debit_cap"), (27, MEADOW, "R32")])
def test_no_entry_takes_a_bank_beyond_its_cap(members: Billing, code: int, payer: str, reason: str) -> None:
    assert reasons(members, members.send("ONE", code=code, cents=1_000, count=3)) == ["", "", reason]
    assert sorted(available(members)) == [0, 4_000]
    members.town.do(messages.SetDebitCap(payer, None))
    assert reasons(members, members.send("ONE", code=code)) == [""]


def test_a_return_is_honoured_beyond_the_cap(members: Billing) -> None:
    members.send("ONE")
    members.send("TWO", code=22, cents=2_999)
    assert members.states(members.send_return("ONE")) == ["posted"]
    assert available(members)[0] == -999


def test_a_dishonor_with_another_amount_moves_nothing(members: Billing) -> None:
    members.send("ONE")
    members.send_return("ONE")
    addendum = dishonored("R68", return_trace=1, return_reason="R10", return_settlement_day=328, **ORIGINAL)
    assert reasons(members, members.send("ONE", addendum, code=26, cents=1)) == ["names_entry_of_another_amount"]


@pytest.mark.parametrize(("rules", "code", "reason"), [(9, 22, ""), (8, 22, "R68"), (9, 27, "R68")])
def test_a_credit_can_be_refused_at_any_time(rules: int, code: int, reason: str) -> None:
    billing = Billing(town := Town())
    town.version = rules
    billing.send("CLUB", code=code)
    town.at("2026-12-08 09:00")
    assert reasons(billing, billing.send("CLUB", returned("R23", **ORIGINAL), code=code - 1, sender=MEADOW)) == [
        reason
    ]


def test_a_third_bank_cannot_tell_whether_a_trace_number_exists() -> None:
    billing = Billing(Town())
    billing.town.do(messages.OpenInstitution(CAPSTAN, "BANK"))
    billing.send("CLUB")
    probes = [returned("R10", trace=ORIGINAL["trace"] + each, rdfi=ORIGINAL["rdfi"]) for each in (0, 1)]
    assert [reasons(billing, billing.send("CLUB", each, code=26, sender=CAPSTAN)) for each in probes] == [["R69"]] * 2


def test_a_bank_neither_evicts_nor_overwrites_the_upload_of_another() -> None:
    (source := Billing(Town())).send("CLUB")
    town, name = Billing(Town()).town, checksum(source.last)
    town.do(messages.SendPart(name, 0, source.last, HARBOR))
    for upload in (name, *(checksum(bytes(each)) for each in range(UPLOADS_MAX))):
        town.do(messages.SendPart(upload, 0, b"x", MEADOW))
    assert isinstance(town.do(messages.SubmitFile(upload=name, parts=1, bank=HARBOR)), messages.FileAccepted)
