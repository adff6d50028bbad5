"""A cardholder pays a message's billing amount with its fees, and gets the same back in a reversal."""

import lzma
from pathlib import Path

import msgspec
import pytest

from ropewalk.systems.payments.banks.messages import GetAccount, NewAccount, OpenAccounts, OpenInstitution
from ropewalk.systems.payments.cards import commands
from ropewalk.systems.payments.cards.codec import Fields, Malformed
from ropewalk.systems.payments.cards.commands import IssueCards, NewCard, OpenProgramme, StandIn
from ropewalk.systems.payments.cards.masking import masked
from ropewalk.systems.payments.cards.messages import movement_of
from ropewalk.systems.payments.cards.reasons import Reason
from tests.systems.payments.cards.bank import BIN, KEY, number_of
from tests.systems.payments.cards.served import NOW_NS, message, naming
from tests.systems.payments.processing.town import HARBOR, Town

STORED = Path(__file__).parent / "stored/rules-13.xz"
FEE = {"f28": "D00000250"}
EUROS = {"f49": "978", "f6": f"{11_00:012}", "f51": "840"}


class Issuer:
    """A bank with one card on a checking account."""

    def __init__(self, rules: int | None = None, *, is_empty: bool = False) -> None:
        self.town = Town()
        self.town.time_ns, self.town.version = NOW_NS, rules or self.town.version
        if not is_empty:
            self.town.do(OpenInstitution(HARBOR, "BANK"))
            self.town.do(OpenAccounts([NewAccount(HARBOR, "1", overdraft=True)]))
            card = NewCard(KEY.token(number_of(0)), masked(number_of(0)), HARBOR, "1", "2912")
            self.do(OpenProgramme(BIN, HARBOR))
            self.do(IssueCards([card], KEY.check))

    def do(self, command: commands.AnyCommand) -> commands.AnyReply:
        return commands.decode_reply(self.town.batch([commands.encode_command(command)])[0])

    def send(self, fields: Fields) -> str:
        return Reason(self.do(movement_of(fields, KEY)).reason).code

    @property
    def spent(self) -> int:
        return -msgspec.msgpack.decode(self.town.ask(GetAccount(HARBOR, "1")))["available_cents"]


@pytest.mark.parametrize("message_type", ["0100", "0200", "0220"])
@pytest.mark.parametrize(
    ("changes", "cents"),
    [
        (FEE, 12_50),
        ({"f28": "C00000250"}, 7_50),
        ({"f28": "D00000000", "f6": "0" * 12, "f29": "D00000100"}, 10_00),
        (EUROS, 11_00),
        (EUROS | FEE | {"f8": "00000030"}, 14_05),
        (FEE | {"f3": "200000"}, -7_50),
    ],
)
def test_the_billed_amount_moves_once_and_a_reversal_of_field_4_undoes_it(message_type, changes, cents) -> None:
    issuer, request = Issuer(), message(message_type, **changes)
    assert [issuer.send(request), issuer.send(request)] == ["00", "00"]
    assert issuer.spent == (0 if message_type == "0100" and cents < 0 else cents)
    assert issuer.send(message("0420", cents=9_99, f90=naming(request))) == "25"
    assert (issuer.send(message("0420", f90=naming(request), f49=request["49"])), issuer.spent) == ("00", 0)


@pytest.mark.parametrize("changes", [FEE, {"f28": "C00000250"}, EUROS | {"f6": f"{11_37:012}"}])
@pytest.mark.parametrize("original", [{}, EUROS | FEE])
def test_a_reversal_may_have_another_fee_or_rate_than_its_original(original, changes) -> None:
    issuer, request = Issuer(), message("0200", **original)
    issuer.send(request)
    assert (issuer.send(message("0420", f90=naming(request), **changes)), issuer.spent) == ("00", 0)


def test_replacement_amounts_are_billed_like_the_amount() -> None:
    issuer, hold = Issuer(), message("0100", **EUROS, **FEE)
    issuer.send(hold)
    assert issuer.send(message("0420", f90=naming(hold), f95=f"{6_00:012}{0:012}D00000100C{0:08}", **EUROS)) == "00"
    assert issuer.spent == 7_70
    assert issuer.send(message("0220", f90=naming(hold), f95=f"{5_00:012}".ljust(42, "0"), **EUROS)) == "00"
    assert issuer.spent == 5_50


def test_a_fee_that_the_network_has_included_is_not_added() -> None:
    assert movement_of(message("0200", **FEE), KEY, includes_fee=True).amount_minor == 10_00


@pytest.mark.parametrize("changes", [{}, {"f3": "200000"}, {"f38": "123456"}])
@pytest.mark.parametrize(("rules", "code"), [(13, "94"), (14, "00")])
def test_a_duplicate_is_known_after_the_rule_for_fees_has_changed(changes, rules: int, code: str) -> None:
    issuer, advice = Issuer(rules), message("0220", **FEE, **changes)
    assert issuer.send(advice) == "00"
    spent, answer = issuer.spent, issuer.do(movement_of(advice, KEY, includes_fee=True))
    assert (Reason(answer.reason).code, issuer.spent) == (code, spent)
    assert issuer.send(advice | {"4": f"{9_99:012}"}) == "94"


@pytest.mark.parametrize("fee", ["X00000250", "C00001001"])
def test_an_invalid_fee_is_named(fee: str) -> None:
    with pytest.raises(Malformed, match="field 28"):
        movement_of(message("0200", f28=fee), KEY)


def test_a_request_for_a_savings_account_does_not_debit_a_checking_account() -> None:
    issuer = Issuer()
    codes = [issuer.send(message("0200", f3=f"01{kind}00")) for kind in ("10", "20", "30")]
    assert (codes, issuer.spent) == (["53", "00", "00"], 20_00)


@pytest.mark.parametrize(("account", "code"), [("1", "00"), ("0001  ", "00"), ("000", "00"), ("10", "40")])
def test_a_request_may_name_only_its_card_s_account(account: str, code: str) -> None:
    issuer, hold = Issuer(), message("0100")
    issuer.send(hold)
    requests = {}, {"f90": naming(hold)}, {"f3": "200000"}
    assert [issuer.send(message("0200", f102=account, **each)) for each in requests] == [code] * 3
    assert (issuer.send(message("0220", f102=account)), issuer.spent) == ("00", 20_00)


def test_under_rules_13_a_named_account_changes_no_state() -> None:
    new, results = movement_of(message("0200", f102="2"), KEY), []
    for movement in new, msgspec.structs.replace(new, account=msgspec.UNSET):
        issuer = Issuer(13)
        replies = [issuer.do(movement), issuer.do(StandIn(0, movement, 99_00, 99_00))]
        results.append((replies, issuer.town.machine.digest()))
    assert results[0] == results[1]


def test_stored_requests_of_rules_14_name_their_accounts() -> None:
    issuer = Issuer(14)
    stored = map(bytes.fromhex, STORED.with_name("rules-14.txt").read_text().split())
    reasons = [commands.decode_reply(issuer.town.batch([each])[0]).reason for each in stored]
    assert (reasons, issuer.spent) == ([Reason.APPROVED, Reason.OTHER_ACCOUNT], 10_00)


def test_under_rules_12_the_fields_that_its_leader_has_ignored_change_no_state() -> None:
    new = movement_of(message("0200", f3="011000", **FEE), KEY)
    old = msgspec.structs.replace(new, stated_minor=msgspec.UNSET, account_kind=msgspec.UNSET)
    results = []
    for movement in new, old:
        issuer = Issuer(12)
        replies = [issuer.do(movement), issuer.do(StandIn(0, movement, 99_00, 99_00))]
        results.append((replies, issuer.town.machine.digest()))
    assert results[0] == results[1]


@pytest.mark.parametrize("source", ["log", "snapshot"])
def test_a_stored_purchase_of_rules_13_with_a_fee_is_reversed_without_it(source: str) -> None:
    log, parts, blobs = msgspec.msgpack.decode(lzma.decompress(STORED.read_bytes()))
    issuer = Issuer(13, is_empty=True)
    if source == "log":
        for batch in log:
            issuer.town.batch(batch)
    else:
        for name, blob in blobs.items():
            issuer.town.shelf.put(name, blob)
        issuer.town.machine.load(parts)
    assert issuer.spent == 12_50
    assert (issuer.send(message("0420", f90=naming(message("0200", f11="000001")))), issuer.spent) == ("00", 0)
