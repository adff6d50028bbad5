"""Payments restored into more shards: all that there was is there, under the ids that it had, and goes on."""

import asyncio
from collections.abc import Callable, Coroutine
from pathlib import Path
from typing import Any

import msgspec
import pytest

from ropewalk.core.partitioning import PartitionId
from ropewalk.errors import Rejected
from ropewalk.runtime.backups.restore import restore_divided
from ropewalk.runtime.node.node import Node
from ropewalk.runtime.service.service import Service
from ropewalk.storage.local.sqlite import SqliteEngine
from ropewalk.systems.payments.banks.addresses import shard_of
from ropewalk.systems.payments.cards.tokens import card_number, new_key
from ropewalk.systems.payments.machine import PaymentsMachine
from ropewalk.systems.payments.routes.cards import card_operations
from ropewalk.systems.payments.service import payments_with
from ropewalk.systems.payments.workloads.activity import check_activity
from tests.events.webhooks.receiver import receiving
from tests.runtime.backups.test_backup import back_up, frames_of
from tests.runtime.served import client_of, problem
from tests.support import patient_httpx as httpx
from tests.support.waiting import until
from tests.systems.payments.processing.town import CAPSTAN, HARBOR, MEADOW, batch_of, file_of

SHARDS = 4
WHY = {"who": "ann", "why": "a reason"}
BANKS = (HARBOR, MEADOW, CAPSTAN)
Story = Callable[[httpx.AsyncClient], Coroutine[Any, Any, Any]]


def account(number: int, shard: int) -> str:
    """An account that is in this one of four shards, and was in `shard % N` of fewer."""
    place = PartitionId("payments", 0, SHARDS)
    return str(next(half << 64 for half in range(1, 1_000) if shard_of(half << 64, place) == shard) | number)


OWN = [account(number, shard) for shard in range(SHARDS) for number in (1, 2)]
"""Two accounts in each."""


KEY = new_key()


def payments(shards: int) -> Service:
    """Payments with cards."""
    service = payments_with(shards=shards)
    return msgspec.structs.replace(service, operations=(*service.operations, *card_operations(KEY)))


async def told(client: httpx.AsyncClient, path: str, body: object, *, method: str = "POST") -> Any:
    done = await client.request(method, path, json=body)
    assert done.status_code == 200, done.text
    return done.json()


async def got(client: httpx.AsyncClient, path: str, **params: str) -> Any:
    done = await client.get(path, params=params)
    assert done.status_code == 200, done.text
    return done.json()


async def pay(client: httpx.AsyncClient, *rows: tuple[int, str, str, int], flags: tuple[str, ...] = ()) -> list[str]:
    """The statuses of transfers: id, payer, payee and amount."""
    body = [
        {"id": str(number), "debit_account_id": debit, "credit_account_id": credit, "amount": str(amount),
         "ledger": 840, "code": 1, "flags": list(flags)}
        for number, debit, credit, amount in rows
    ]  # fmt: skip
    return [each["status"] for each in (await told(client, "/ledger/transfers", body))["results"]]


async def deposit_of(client: httpx.AsyncClient, bank: str, number: str = "1") -> str:
    return str((await got(client, f"/institutions/{bank}/accounts/{number}"))["ledger_id"])


def payroll(bank: str, receiver: str, *, modifier: str = "A") -> bytes:
    batch = batch_of("PPD", odfi=bank, company="1")
    batch.add(transaction_code=22, routing_number=receiver, account="2", amount_cents=5, individual_name="A")
    return file_of(batch, origin=bank, modifier=modifier)


async def fill(client: httpx.AsyncClient) -> None:
    """Banks with customers, files that are not settled, cards, controls, and other accounts that pay each other."""
    for bank in BANKS:
        await told(client, "/institutions", {"routing": bank, "name": bank})
        await told(client, "/accounts", [{"routing": bank, "number": number, "overdraft": True} for number in "12"])
        await told(client, "/originators", {"routing": bank, "company_id": "1", "name": "A", "account_number": "1"})
    await told(
        client, "/ledger/accounts", [{"id": each, "ledger": 840, "code": 1, "flags": ["history"]} for each in OWN]
    )
    pairs = [(one, other) for one in OWN for other in OWN if one != other]
    rows = [(100 + place, one, other, 1 + place) for place, (one, other) in enumerate(pairs)]
    assert set(await pay(client, *rows)) == {"created"}
    assert await pay(client, (500, await deposit_of(client, HARBOR), OWN[3], 70)) == ["created"]
    assert await pay(client, (501, OWN[6], OWN[7], 9), flags=("pending",)) == ["created"]
    assert await pay(client, (502, OWN[0], account(99, 0), 9)) == ["credit_account_not_found"]
    for bank, receiver in ((HARBOR, MEADOW), (CAPSTAN, HARBOR)):
        assert (await client.post("/files", content=payroll(bank, receiver))).status_code == 200
    await told(client, f"/institutions/{MEADOW}/accounts/1/freeze", WHY)
    await told(client, "/ledger/transfers/100/reversal", WHY | {"amount": "1", "reference": "A"})
    await told(client, f"/institutions/{HARBOR}/card-programmes", {"bin": "400000"})
    card = {"number": card_number("400000123456789"), "account_number": "1", "expires": "2912", "limit_cents": 100_00}
    await told(client, f"/institutions/{HARBOR}/cards", [card])


async def seen(client: httpx.AsyncClient) -> dict[str, Any]:
    """What callers see, by where: each account, file and control as it is, and transfers once by their ids."""
    paths = ["/institutions", "/accounts", "/originators", "/files", "/controls", "/controls/seals", "/windows"]
    paths += [f"/institutions/{HARBOR}/card-programmes", f"/institutions/{HARBOR}/cards"]
    paths += [f"/institutions/{bank}/accounts/{number}" for bank in BANKS for number in "12"]
    paths += [f"/institutions/{bank}/accounts/{number}/statement" for bank in BANKS for number in "12"]
    paths += [f"/ledger/accounts/{each}{about}" for each in OWN for about in ("", "/transfers", "/balances")]
    found = {path: await got(client, path) for path in paths}
    found["/controls/seals"] = [seal for seal in found["/controls/seals"] if seal["entries"]]
    for file in found["/files"]["items"]:
        path = f"/files/{file['file']}/entries"
        found[path] = await got(client, path)
    transfers = (await got(client, "/ledger/transfers", limit="1000"))["items"]
    found["transfers"] = {each["id"]: each for each in transfers}
    return found


async def balance_of_institutions(client: httpx.AsyncClient) -> list[dict[str, Any]]:
    """The lines of the trial balance, but for the accounts that stand for other shards: new shards have more."""
    lines = (await got(client, "/reports/trial-balance"))["lines"]
    return [line for line in lines if line["what"] != "on its way"]


async def settle(client: httpx.AsyncClient, node: Node) -> None:
    """Run a window, and wait until it has closed."""
    window = (await told(client, "/windows", {}))["window"]
    async with asyncio.timeout(30):
        while not (await got(client, f"/windows/{window}"))["closed_ns"]:
            await node.replicas[0].wait_events(node.replicas[0].partition.feed.last, deadline_s=0.02)


async def grown(backup: bytes, folder: Path, *, before: int, after: int = SHARDS) -> str:
    engine = SqliteEngine(folder)
    try:
        old, new = (payments_with(shards=shards) for shards in (before, after))
        frames = frames_of(backup)
        await restore_divided(frames, engine, old, partitions=after, on_part=lambda _: None, after=new)
    finally:
        await engine.close()
    return f"sqlite:{folder}"


async def taken(shards: int, *stories: Story) -> bytes:
    """A backup of payments in which these stories have happened."""
    async with client_of(payments(shards=shards)) as (client, node):
        for story in stories:
            await story(client)
        return await back_up(node)


@pytest.mark.parametrize("before", [1, 2])
def test_everything_is_there_as_it_was_and_goes_on(before: int, tmp_path: Path) -> None:
    async def main() -> None:
        async with client_of(payments(shards=before)) as (client, node):
            await fill(client)
            was = await seen(client)
            balance = await balance_of_institutions(client)
            backup = await back_up(node)
        engine = await grown(backup, tmp_path / "grown", before=before)
        async with client_of(payments(shards=SHARDS), engine=engine) as (client, node):
            now = await seen(client)
            for path, told in was.items():
                assert now[path] == told, path
            assert await balance_of_institutions(client) == balance
            for leader in node.replicas:
                leader.partition.machine.check()
            assert [leader.partition.machine.count_things() > 0 for leader in node.replicas] == [True] * SHARDS
            check_activity([leader.partition.machine for leader in node.replicas])
            await goes_on(client, node)

    asyncio.run(main())


async def goes_on(client: httpx.AsyncClient, node: Node) -> None:
    """Repeats are known, money moves wherever it did, files are settled, and numbers go on."""
    assert await pay(client, (100, OWN[0], OWN[1], 1), (103, OWN[0], OWN[4], 4)) == ["exists"] * 2
    assert await pay(client, (103, OWN[0], OWN[4], 5)) == ["exists_with_different_amount"]
    assert await pay(client, (502, OWN[0], OWN[1], 9)) == ["id_already_failed"]
    post = {"id": "600", "pending_id": "501", "amount": str(2**128 - 1), "flags": ["post_pending_transfer"]}
    assert [each["status"] for each in (await told(client, "/ledger/transfers", [post]))["results"]] == ["created"]
    deposit = await deposit_of(client, HARBOR)
    assert await pay(client, (601, OWN[5], deposit, 3), (602, deposit, OWN[7], 2)) == ["created"] * 2
    await settle(client, node)
    for file in (await got(client, "/files"))["items"]:
        entries = (await got(client, f"/files/{file['file']}/entries"))["items"]
        assert {each["state"] for each in entries} == {"posted"}
    controls = (await got(client, "/controls"))["items"]
    for transfer in (601, 602, 130):
        await told(client, f"/ledger/transfers/{transfer}/reversal", WHY)
    listed = (await got(client, "/controls"))["items"]
    assert listed[: len(controls)] == controls
    assert len({each["number"] for each in listed}) == len(listed) == len(controls) + 3
    assert (await got(client, "/controls", after=str(listed[-2]["number"])))["items"] == listed[-1:]
    known = {file["file"] for file in (await got(client, "/files"))["items"]}
    new = await client.post("/files", content=payroll(MEADOW, HARBOR, modifier="B"))
    assert new.json()["file"] not in known
    taken_twice = await client.post(f"/institutions/{MEADOW}/card-programmes", json={"bin": "400000"})
    assert problem(taken_twice)["status"] == 409


def test_it_grows_twice(tmp_path: Path) -> None:
    async def main() -> None:
        backup = await taken(1, fill)
        engine = await grown(backup, tmp_path / "two", before=1, after=2)
        async with client_of(payments(shards=2), engine=engine) as (client, node):
            was = await seen(client)
            backup = await back_up(node)
        engine = await grown(backup, tmp_path / "four", before=2, after=4)
        async with client_of(payments(shards=4), engine=engine) as (client, node):
            assert await seen(client) == was
            await goes_on(client, node)

    asyncio.run(main())


def test_readers_of_activity_continue_or_learn_what_they_have_missed(tmp_path: Path) -> None:
    async def main() -> None:
        async with receiving() as receiver:

            async def story(client: httpx.AsyncClient) -> None:
                await told(client, "/ledger/accounts", [{"id": each, "ledger": 840, "code": 1} for each in OWN])
                await pay(client, (1, OWN[0], OWN[1], 1), (2, OWN[2], OWN[3], 1))
                await told(client, "/webhooks", {"endpoint": "e", "url": receiver.url, "kinds": ["transfer.posted"]})
                await told(client, "/webhooks/e/disable", {})
                await pay(client, (3, OWN[2], OWN[0], 1))

            async def has_missed_one() -> bool:
                return (await got(client, "/webhooks"))["items"][0]["missed"] == 1

            engine = await grown(await taken(1, story), tmp_path, before=1, after=2)
            async with client_of(payments(shards=2), engine=engine) as (client, _):
                await pay(client, (4, OWN[0], OWN[1], 1), (5, OWN[2], OWN[3], 1))
                for shard, after, id_ in ((0, 3, "4"), (1, 0, "5")):
                    [event] = (await got(client, f"/activity/events/{shard}", after=f"{after}"))["events"]
                    assert (event["number"], event["data"]["id"]) == (after + 1, id_)
                assert (await client.get("/activity/events/0?after=2")).status_code == 410
                await told(client, "/webhooks/e/enable", {})
                await receiver.wait_until(lambda: {each.event["data"]["id"] for each in receiver.got} == {"4", "5"})
                await until(has_missed_one)

    asyncio.run(main())


def test_a_shard_that_keeps_its_accounts_keeps_its_events(tmp_path: Path) -> None:
    async def main() -> None:
        async with client_of(payments(shards=1)) as (client, node):
            await told(client, "/institutions", {"routing": HARBOR, "name": "BANK"})
            await told(client, "/accounts", [{"routing": HARBOR, "number": each, "overdraft": True} for each in "12"])
            accounts = [await deposit_of(client, HARBOR, each) for each in "12"]
            assert await pay(client, (1, *accounts, 1)) == ["created"]
            events, backup = await got(client, "/activity/events/0"), await back_up(node)
        engine = await grown(backup, tmp_path, before=1, after=2)
        async with client_of(payments(shards=2), engine=engine) as (client, _):
            assert await got(client, "/activity/events/0") == events

    asyncio.run(main())


def test_what_is_pending_between_two_new_shards_is_refused_by_name(tmp_path: Path) -> None:
    async def hold(client: httpx.AsyncClient) -> None:
        await told(client, "/ledger/accounts", [{"id": each, "ledger": 840, "code": 1} for each in OWN])
        assert await pay(client, (77, OWN[0], OWN[4], 9), flags=("pending",)) == ["created"]

    async def main() -> None:
        with pytest.raises(Rejected, match=r"can't be divided between shards: 77\. Post or void"):
            await grown(await taken(1, hold), tmp_path / "new", before=1)

    asyncio.run(main())


def test_a_key_is_placed_without_a_look_at_the_machine(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(_: PaymentsMachine) -> int:
        raise AssertionError("a request looked at the machine")

    async def main() -> None:
        async with client_of(payments(shards=2)) as (_, node):
            with monkeypatch.context() as patched:
                patched.setattr(PaymentsMachine, "homes", property(refuse))
                assert {node.partition_of(bank) for bank in BANKS} == {0, 1}

    asyncio.run(main())


def test_payments_with_too_few_shards_say_how_they_are_split(tmp_path: Path) -> None:
    async def main(shards: int) -> None:
        async with client_of(payments(shards=shards), engine=f"sqlite:{tmp_path}"):
            pass

    asyncio.run(main(2))
    with pytest.raises(Rejected, match="run `ropewalk split payments --folder FOLDER --partitions N`"):
        asyncio.run(main(4))
