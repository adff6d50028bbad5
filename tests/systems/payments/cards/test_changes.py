"""A bank changes, renews and blocks its own cards by their tokens, and its BIN may have eight digits."""

import asyncio
from datetime import UTC, datetime

import pytest
from msgspec.structs import replace

from ropewalk.core import Restore
from ropewalk.runtime import extend
from ropewalk.systems.payments.cards.client import connected_cards
from ropewalk.systems.payments.cards.commands import CardsDone, ChangeCard, OpenProgramme
from ropewalk.systems.payments.cards.messages import movement_of
from ropewalk.systems.payments.cards.reasons import Reason
from ropewalk.systems.payments.cards.server import Terms, serving_cards
from ropewalk.systems.payments.cards.specification import load_specification
from ropewalk.systems.payments.cards.tokens import card_number
from ropewalk.systems.payments.routes.cards import card_operations
from ropewalk.systems.payments.rule_versions import BINS_MAY_BE_LONG, DEADLINES_WAIT_FOR_RESUME, RULES
from ropewalk.systems.payments.service import payments_with
from tests.runtime.served import client_of
from tests.systems.payments.cards.bank import BIN, DAY_NS, KEY, Bank, number_of
from tests.systems.payments.cards.served import message, naming
from tests.systems.payments.processing.town import CAPSTAN, HARBOR, MEADOW
from tests.systems.payments.routes.test_access import network, on_shards
from tests.systems.payments.routes.town import told

TOKEN = KEY.token(number_of(0))


def issued(**card) -> Bank:
    bank = Bank()
    bank.open()
    bank.account("1", 1_000_00)
    bank.issue(0, account="1", **card)
    return bank


def answer(bank: Bank, fields) -> Reason:
    now = datetime.fromtimestamp(bank.time_ns // 10**9, UTC)
    return Reason(bank.do(movement_of({**fields, "7": f"{now:%m%d%H%M%S}"}, KEY)).reason)


def test_spending_and_holds_outlast_a_change() -> None:
    bank, hold = issued(day_limit=100), message("0100", cents=80)
    assert answer(bank, hold) is Reason.APPROVED
    bank.do(ChangeCard(HARBOR, TOKEN, expires="3212", day_limit_minor=150))
    assert answer(bank, message("0100", cents=71)) is Reason.OVER_DAY_LIMIT
    assert answer(bank, message("0100", cents=70)) is Reason.APPROVED
    bank.do(ChangeCard(HARBOR, TOKEN, state="stolen"))
    assert answer(bank, message("0100", cents=1)) is Reason.CARD_STOLEN
    assert answer(bank, message("0200", cents=80, f90=naming(hold))) is Reason.APPROVED
    assert bank.balance(0) == (1_000_00 - 80, 70)


def test_each_former_expiry_works_until_it_has_passed_also_after_a_restart() -> None:
    before, bank = issued(expires="2611"), Bank()
    for expires in ("2612", "2912"):
        before.do(ChangeCard(HARBOR, TOKEN, expires=expires))
    bank.machine.load(before.machine.save().parts)

    def accepted() -> list[str]:
        tried = ("2611", "2612", "2701", "2912", "")
        return [each for each in tried if answer(bank, message("0100", f14=each)).is_approval]

    assert accepted() == ["2611", "2612", "2912", ""]
    bank.time_ns += 6 * DAY_NS
    assert accepted() == ["2612", "2912", ""]


def test_an_older_record_opens_no_long_bin() -> None:
    bank = issued()
    bank.version = BINS_MAY_BE_LONG - 1
    assert bank.do(OpenProgramme("50000012", HARBOR)).reason == "bin"
    bank.version = BINS_MAY_BE_LONG
    assert bank.do(OpenProgramme("50000012", HARBOR)) == CardsDone()


async def open_programme(net, bank: str, bin_: str) -> int:
    return (await net.send(None, "POST", f"/institutions/{bank}/card-programmes", json={"bin": bin_})).status_code


async def issue(net, bank: str, number: str) -> int:
    card = {"number": number, "account_number": "1", "expires": "6012", "day_limit_cents": 90_00}
    return (await net.send(bank, "POST", f"/institutions/{bank}/cards", json=[card])).status_code


def test_only_a_valid_change_by_the_cards_own_bank_takes_effect(tmp_path) -> None:
    async def main() -> None:
        async with network(tmp_path, 1) as net:
            await open_programme(net, HARBOR, BIN)
            await issue(net, HARBOR, number_of(0))
            [card] = await net.items(HARBOR, f"/institutions/{HARBOR}/cards")
            own, other = (f"/institutions/{bank}/cards/{card['token']}" for bank in (HARBOR, MEADOW))
            for caller, path, status in ((MEADOW, own, 403), (MEADOW, other, 404), (None, other, 404)):
                assert (await net.send(caller, "PATCH", path, json={"state": "lost"})).status_code == status
                assert (await net.send(caller, "GET", path)).status_code == status
            assert (await net.send(MEADOW, "PATCH", other, json={"routing": HARBOR, "state": "lost"})).is_client_error
            invalid = [("state", "torn"), ("expires", "6113"), ("expires", "5912"), ("expires", ""), ("limit", 1)]
            invalid += [("limit_cents", each) for each in (-1, 2**64, None, "1")]
            for field, value in invalid:
                response = await net.send(
                    HARBOR, "PATCH", own, json={"state": "lost", "expires": "6112", field: value}
                )
                assert (response.status_code, field in response.text) == (422, True), response.text
            by_number = await net.send(HARBOR, "GET", f"/institutions/{HARBOR}/cards/{number_of(0)}")
            assert (by_number.status_code, number_of(0) in by_number.text) == (422, False)
            assert await net.ok(HARBOR, "GET", own) == card
            changed = await net.ok(HARBOR, "PATCH", own, json={"limit_cents": 7})
            assert changed == {**card, "limit_cents": 7, "limit_minor": 7}
            assert await issue(net, HARBOR, number_of(0)) == 409

    asyncio.run(main())


@on_shards
def test_no_bin_overlaps_another_banks(tmp_path, shards: int) -> None:
    async def main() -> None:
        async with network(tmp_path, shards) as net:
            assert await open_programme(net, HARBOR, BIN) == 200
            assert await issue(net, HARBOR, number_of(0)) == 200
            for bank, bin_, status in (
                (MEADOW, "40000000", 409), (HARBOR, "40000000", 200), (HARBOR, "50000011", 200),
                (MEADOW, "500000", 409), (MEADOW, "50000012", 200), (HARBOR, "500000", 409), (MEADOW, "5000001", 422),
            ):  # fmt: skip
                assert await open_programme(net, bank, bin_) == status, (bank, bin_)
            assert await issue(net, HARBOR, number_of(0)) == 200
            rivals = ((HARBOR, "600000"), (MEADOW, "60000011"), (CAPSTAN, "60000011"))
            statuses = await asyncio.gather(*(open_programme(net, *each) for each in rivals))
            assert statuses.count(409) >= 2
            assert sorted([await open_programme(net, *each) for each in rivals]) == [200, 409, 409]

    asyncio.run(main())


@on_shards
def test_banks_that_share_six_digits_each_get_their_own_messages(shards: int) -> None:
    async def main() -> None:
        async with client_of(extend(payments_with(shards=shards), operations=card_operations(KEY))) as (client, node):
            for bank, bin_ in ((HARBOR, "50000011"), (MEADOW, "50000012")):
                await told(client, "/institutions", {"routing": bank, "name": "BANK"})
                await told(client, "/accounts", [{"routing": bank, "number": "1", "overdraft": bank == HARBOR}])
                await told(client, f"/institutions/{bank}/card-programmes", {"bin": bin_})
                card = {"number": card_number(f"{bin_}0000001"), "account_number": "1", "expires": "6012"}
                await told(client, f"/institutions/{bank}/cards", [card])
            for digits in ("500000110000002", "50000012001"):
                refused = await client.post(
                    f"/institutions/{MEADOW}/cards", json=[card | {"number": card_number(digits)}]
                )
                assert "must begin with 50000012, and have at least 16 digits" in refused.json()["detail"]
            terms = Terms(KEY, load_specification("1987-ascii"))
            codes = {"110000001": "00", "120000001": "51", "120000002": "14", "130000001": "15"}
            async with (
                serving_cards(node, terms, port=0) as address,
                connected_cards(*address, terms.specification) as shop,
            ):
                for digits, code in codes.items():
                    fields = message("0100", f2=card_number(f"500000{digits}"), f7=f"{datetime.now(UTC):%m%d%H%M%S}")
                    assert (await shop.ask(fields))["39"] == code

    asyncio.run(main())


@pytest.mark.parametrize(("version", "waits"), [(DEADLINES_WAIT_FOR_RESUME - 1, False), (RULES, True)])
def test_the_holds_of_restored_data_expire_only_once_it_is_resumed(version: int, *, waits: bool) -> None:
    bank, holds = issued(), [message("0100", cents=cents) for cents in (100, 50)]
    bank.version = version
    assert [answer(bank, each) for each in holds] == [Reason.APPROVED] * 2
    original = naming({**holds[0], "7": "1125120000"})
    bank.restores = [Restore(bank.time_ns + DAY_NS, bank.time_ns + 30 * DAY_NS)]
    bank.time_ns += 30 * DAY_NS
    assert (answer(bank, message("0200", cents=100, f90=original)) is Reason.APPROVED) == waits
    assert (bank.balance(0), bank.ledger.wakes_at_ns) == ((999_00, 50) if waits else (1_000_00, 0), None)
    bank.restores = [replace(bank.restores[0], resumed_ns=bank.time_ns)]
    bank.expire()
    assert bank.balance(0)[1] == 0
