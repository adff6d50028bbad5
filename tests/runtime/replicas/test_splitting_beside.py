"""A service with transactions is divided: both it and its coordinator begin their mail anew, and go on."""

import asyncio
from pathlib import Path

import pytest

from ropewalk.coordination.transactions.client import transact, transactions
from ropewalk.coordination.two_phase_commit import Decision
from ropewalk.errors import Damaged, OutcomeUnknown
from ropewalk.http.companions import CallOptions
from ropewalk.runtime.node.node import open_node
from ropewalk.runtime.replicas.repartition import renumber, split
from ropewalk.runtime.service.service import Service
from ropewalk.storage.local.sqlite import SqliteEngine
from ropewalk.testing.workloads.transactions import Account, Deposit, Move, bank
from tests.support.waiting import until

NAMES = ("ada", "bob", "cleo", "eve")


async def move_money(service: Service, folder: Path, *, begin: int) -> None:
    async with open_node(service, SqliteEngine(folder)) as node:
        for number in range(begin, begin + 8):
            source, target = NAMES[number % 4], NAMES[(number + 1) % 4]
            moved = await transact(node, Move(f"m{number}", source, target, 1), caller=CallOptions(deadline_s=5))
            assert (moved.decision, moved.has_ended) == (Decision.COMMITTED, True)
        await until(
            lambda: (
                not any(
                    leader.partition.mailbox.waiting
                    for each in (node, *node.companions.values())
                    for leader in each.replicas
                )
            ),
            every_s=0,
        )


async def fill(service: Service, folder: Path) -> None:
    async with open_node(service, SqliteEngine(folder)) as node:
        for name in NAMES:
            await node.call(Deposit(name, 10))


async def divide(folder: Path, target: Path, *, renumbers: bool) -> None:
    before = bank(2)
    source, into = SqliteEngine(folder), SqliteEngine(target)
    await split(before, source, into, partitions=4, on_part=lambda _: None)
    (coordinator,) = (follower.service for follower in before.followers)
    if renumbers:
        await renumber(coordinator, source, into)
    await source.close()
    await into.close()
    if not renumbers:
        (folder / coordinator.name).rename(target / coordinator.name)


def test_transactions_go_on_in_a_divided_service_with_what_they_know(tmp_path: Path) -> None:
    async def main() -> None:
        await fill(bank(2), tmp_path / "a")
        await move_money(bank(2), tmp_path / "a", begin=0)
        await divide(tmp_path / "a", tmp_path / "b", renumbers=True)
        after = bank(4, coordinators=2)
        await move_money(after, tmp_path / "b", begin=8)
        async with open_node(after, SqliteEngine(tmp_path / "b")) as node:
            assert len(await transactions(node, is_open=False)) == 16
            assert [(await node.get(name)).value for name in NAMES] == [Account(10)] * 4

    asyncio.run(main())


def test_a_coordinator_that_is_copied_as_it_was_is_not_heard(tmp_path: Path, monkeypatch) -> None:
    """What `renumber` is for: this is what happens without it."""

    async def main() -> None:
        await fill(bank(2), tmp_path / "a")
        await move_money(bank(2), tmp_path / "a", begin=0)
        await divide(tmp_path / "a", tmp_path / "b", renumbers=False)
        with pytest.raises(Damaged, match="older than the other partitions"):
            async with open_node(bank(4, coordinators=2), SqliteEngine(tmp_path / "b")):
                pass
        monkeypatch.setenv("ROPEWALK_ACCEPT_LOSS", "1")
        async with open_node(bank(4, coordinators=2), SqliteEngine(tmp_path / "b")) as node:
            with pytest.raises(OutcomeUnknown):
                await transact(node, Move("m9", "bob", "eve", 1), caller=CallOptions(deadline_s=0.5))

    asyncio.run(main())
