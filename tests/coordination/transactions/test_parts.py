"""Parts of transactions: what was begun stays as it was when `parts` changes, and what becomes of one that raises."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from pathlib import Path

import pytest

from ropewalk import Entry, Service, open_engine, open_node
from ropewalk.coordination.transactions.client import transact
from ropewalk.coordination.transactions.messages import Part
from ropewalk.coordination.transactions.service import with_transactions
from ropewalk.core.keyed import Applied
from ropewalk.errors import Rejected
from ropewalk.http.companions import CallOptions
from ropewalk.runtime.node.node import Node
from ropewalk.testing.workloads.transactions import Abort, Account, Commit, Deposit, Hold, Move, apply, parts
from tests.support.waiting import until

Apply = Callable[[Mapping[str, Account], Entry], Applied[Account]]


class PowerCutError(Exception):
    """Leaves a node as a crash would: without a snapshot."""


def with_fee(move: Move) -> list[Part]:
    """Newer rules: who is paid gives one to the house."""
    legs = ((move.source, -move.amount), (move.target, move.amount - 1), ("house", 1))
    return [Part(a, Hold(a, move.id, n), Commit(a, move.id), Abort(a, move.id)) for a, n in legs]


def run(
    folder: Path,
    body: Callable[[Node], Awaitable[None]],
    *,
    made_of: Callable[[Move], object] = parts,
    rules: Apply = apply,
    crashes: bool = False,
) -> None:
    accounts = Service.keyed(
        "bank",
        commands=Deposit,
        messages=Hold | Commit | Abort,
        value=Account,
        reply=str,
        apply=rules,
        held_by=lambda account: account.held,
        key=lambda command: command.account,
    )
    service = with_transactions(accounts, commands=Move, parts=made_of)  # type: ignore[arg-type]

    async def main() -> None:
        try:
            async with open_node(service, open_engine(f"sqlite:{folder}")) as node:
                await body(node)
                if crashes:
                    raise PowerCutError
        except* PowerCutError:
            pass

    asyncio.run(main())


async def balances(node: Node) -> list[int | None]:
    found = [(await node.get(name)).value for name in ("ada", "bob", "house")]
    return [each.balance if isinstance(each, Account) else None for each in found]


def test_what_was_moved_is_the_same_when_parts_changed_after_a_crash(tmp_path: Path) -> None:
    async def before(node: Node) -> None:
        await node.call(Deposit("ada", 10))
        for id_ in ("m1", "m2"):
            assert (await transact(node, Move(id_, "ada", "bob", 3))).decision == "committed"

    async def after(node: Node) -> None:
        assert await balances(node) == [4, 6, None]
        assert (await transact(node, Move("m1", "ada", "bob", 3))).decision == "committed"
        assert await balances(node) == [4, 6, None]
        assert (await transact(node, Move("m3", "ada", "bob", 3))).decision == "committed"
        assert await balances(node) == [1, 8, 1]

    async def again(node: Node) -> None:
        assert await balances(node) == [1, 8, 1]

    run(tmp_path, before, crashes=True)
    run(tmp_path, after, made_of=with_fee, crashes=True)
    run(tmp_path, again)


def test_a_repeat_is_told_what_happened_though_its_parts_make_no_transaction_any_more(tmp_path: Path) -> None:
    async def before(node: Node) -> None:
        await node.call(Deposit("ada", 10))
        await transact(node, Move("m1", "ada", "bob", 3))

    async def after(node: Node) -> None:
        assert (await transact(node, Move("m1", "ada", "bob", 3))).decision == "committed"
        with pytest.raises(Rejected, match="A transaction has 1 to 64 parts, not 0"):
            await transact(node, Move("m2", "ada", "bob", 3))

    run(tmp_path, before)
    run(tmp_path, after, made_of=lambda _: [])


def raising(kind: type) -> Apply:
    def rules(accounts: Mapping[str, Account], entry: Entry) -> Applied[Account]:
        if isinstance(entry.command, kind) and entry.command.account == "bob":
            raise KeyError("branch")
        return apply(accounts, entry)

    return rules


def test_a_part_that_raises_when_it_is_asked_is_a_no_also_when_it_is_mended_after_a_crash(tmp_path: Path) -> None:
    async def body(node: Node) -> None:
        await node.call(Deposit("ada", 10))
        told = await transact(node, Move("m1", "ada", "bob", 3))
        assert (told.decision, told.has_ended) == ("aborted", True)
        assert told.why.startswith("KeyError: 'branch'")
        assert await balances(node) == [10, None, None]

    async def after(node: Node) -> None:
        assert await balances(node) == [10, None, None]
        assert (await node.get("bob")).value is None

    run(tmp_path, body, rules=raising(Hold), crashes=True)
    run(tmp_path, after)


def test_a_part_that_raises_when_it_is_decided_stops_its_partition_until_it_is_mended(tmp_path: Path) -> None:
    async def body(node: Node) -> None:
        await node.call(Deposit("ada", 10))
        await transact(node, Move("m1", "ada", "bob", 3), caller=CallOptions(deadline_s=1.0))
        await until(lambda: node.replicas[0].stopped_because is not None, every_s=0)
        told = str(node.replicas[0].stopped_because)
        assert "Commit of transaction 'm1' raised KeyError: 'branch'" in told
        assert "Fix `apply` and start again" in told

    async def after(node: Node) -> None:
        assert (await transact(node, Move("m1", "ada", "bob", 3))).has_ended
        assert await balances(node) == [7, 3, None]

    run(tmp_path, body, rules=raising(Commit))
    run(tmp_path, after)
