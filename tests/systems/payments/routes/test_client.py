"""Python programs ask payments with types, at a URL and in the program that runs it."""

import asyncio
from collections.abc import Awaitable, Callable

import msgspec
import pytest

from ropewalk import open_engine, open_node
from ropewalk.http.clients.client import ServiceClient, connect
from ropewalk.http.problems import Problem
from ropewalk.systems.payments import client as bank
from ropewalk.systems.payments.cards.tokens import card_number, new_key
from ropewalk.systems.payments.routes.cards import card_operations
from ropewalk.systems.payments.service import payments
from tests.runtime.served import client_of
from tests.systems.payments.processing.town import HARBOR

SERVICE = msgspec.structs.replace(payments, operations=(*payments.operations, *card_operations(new_key())))


def everywhere(check: Callable[[ServiceClient], Awaitable[None]]) -> None:
    """Run a check inside a program and at a URL, with two accounts of one bank."""

    async def with_accounts(client: ServiceClient) -> None:
        await client.ask(bank.OPEN_INSTITUTION, bank.OpenInstitution(HARBOR, "HARBOR"))
        accounts = [bank.NewAccount(HARBOR, number, overdraft=True) for number in "12"]
        await client.ask(bank.OPEN_ACCOUNTS, bank.NewAccounts(accounts))
        await check(client)

    async def main() -> None:
        async with open_node(SERVICE, open_engine("memory:")) as node, connect(node) as client:
            await with_accounts(client)
        async with client_of(SERVICE) as (http, _), connect(str(http.base_url)) as client:
            await with_accounts(client)

    asyncio.run(main())


def test_money_moves_once_and_is_seen() -> None:
    async def check(client: ServiceClient) -> None:
        ada, ben = [await client.ask(bank.GET_ACCOUNT, bank.GetAccount(HARBOR, number)) for number in "12"]
        transfer = bank.Transfer(
            id="7", debit_account_id=ada.ledger_id, credit_account_id=ben.ledger_id, amount="25", ledger=840, code=1
        )
        for status in ("created", "created"):
            done = await client.ask(bank.CREATE_TRANSFERS, bank.Transfers([transfer]), key="pay-7")
            assert [each.status for each in done.results] == [status]
        assert (await client.ask(bank.GET_TRANSFER, bank.GetTransfer("7"))).amount == "25"
        accounts = [each async for each in client.each(bank.LIST_ACCOUNTS, bank.Paged(limit=1))]
        assert [each.balance_cents for each in accounts] == [-25, 25]
        assert (await client.ask(bank.LIST_ACCOUNTS, bank.Paged(after="0".zfill(26)))).items == accounts[1:]
        lines = [each async for each in client.each(bank.LIST_STATEMENT, bank.StatementOf(HARBOR, "2"))]
        assert [each.amount_cents for each in lines] == [25]

    everywhere(check)


def test_transfers_of_concurrent_callers_go_together_and_each_has_its_own_result() -> None:
    async def main() -> None:
        async with client_of(SERVICE) as (http, node), connect(str(http.base_url)) as client:
            accounts = [bank.Account(id=each, ledger=1, code=1) for each in "12"]
            await client.ask(bank.CREATE_ACCOUNTS, bank.Accounts(accounts))
            before = node.replicas[0].partition.applied.position

            async def pay(number: int) -> str:
                payee = "9" if number % 10 == 7 else "2"
                flags = ["pending"] if number % 10 == 8 else []
                transfer = bank.Transfer(
                    id=str(number), debit_account_id="1", credit_account_id=payee, amount="1", ledger=1, code=1,
                    flags=flags,
                )  # fmt: skip
                (result,) = (await client.ask(bank.CREATE_TRANSFERS, bank.Transfers([transfer]))).results
                return result.status

            told = await asyncio.gather(*[pay(number) for number in range(1, 101)])
            assert [number for number, status in enumerate(told, 1) if status != "created"] == [*range(7, 101, 10)]
            assert set(told) == {"created", "credit_account_not_found"}
            assert node.replicas[0].partition.applied.position - before < 50
            found = await client.ask(bank.GET_TRANSFER, bank.GetTransfer("8"))
            assert found.flags == ["pending"]

    asyncio.run(main())


def test_accounts_are_controlled_and_errors_have_names() -> None:
    async def check(client: ServiceClient) -> None:
        freeze = bank.Freeze(routing=HARBOR, number="1", who="ann", why="a doubt", sides="debits")
        assert (await client.ask(bank.FREEZE, freeze)).number == 0
        assert (await client.ask(bank.GET_CONTROLS, bank.GetAccountControls(HARBOR, "1"))).frozen == "debits"
        with pytest.raises(Problem) as refused:
            await client.ask(bank.FREEZE, freeze)
        assert refused.value.name == "frozen"
        with pytest.raises(Problem) as missing:
            await client.ask(bank.GET_ACCOUNT, bank.GetAccount(HARBOR, "9"))
        assert missing.value.status == 404

    everywhere(check)


def test_a_number_that_no_file_can_have_is_a_bad_request() -> None:
    async def check(client: ServiceClient) -> None:
        for number in (-1, 2**63, 2**64):
            with pytest.raises(Problem, match=f"Invalid file '{number}'") as unknown:
                await client.ask(bank.GET_FILE, bank.GetFile(number))
            with pytest.raises(Problem, match=f"Invalid held '{number}'") as undecided:
                await client.ask(bank.DECIDE_HELD_FILE, bank.DecideHeld(number, release=True, who="ann"))
            assert (unknown.value.status, undecided.value.status) == (400, 400)

    everywhere(check)


def test_files_and_cards_go_over_http() -> None:
    card = bank.PlasticCard(card_number("400000123456789"), "1", "4912")

    async def main() -> None:
        async with client_of(SERVICE) as (http, _), connect(str(http.base_url)) as client:
            await client.ask(bank.OPEN_INSTITUTION, bank.OpenInstitution(HARBOR, "HARBOR"))
            await client.ask(bank.OPEN_ACCOUNTS, bank.NewAccounts([bank.NewAccount(HARBOR, "1")]))
            await client.ask(bank.OPEN_PROGRAMME, bank.Programme("400000", routing=HARBOR))
            assert not (await client.ask(bank.ISSUE_CARDS, bank.PlasticCards(HARBOR, [card]))).repeated
            await client.ask(bank.SET_CARD_STATE, bank.CardState(card.number, "lost", HARBOR))
            states = [each.state async for each in client.each(bank.LIST_CARDS, bank.CardsOf(HARBOR))]
            assert states == ["lost"]
            with pytest.raises(Problem) as refused:
                await client.ask(bank.SUBMIT_FILE, bank.AchFile(b"no file"))
            assert refused.value.name.startswith("file_")
            assert [each async for each in client.each(bank.LIST_HELD_FILES, bank.Paged())] == []
            with pytest.raises(Problem) as unknown:
                await client.ask(bank.DECIDE_HELD_FILE, bank.DecideHeld(0, release=True, who="ann"))
            assert unknown.value.name == "unknown_held"

    asyncio.run(main())
