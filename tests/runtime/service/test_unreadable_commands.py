"""A timer or message that its service can't read fails the command that sets it, or else becomes a dead letter."""

import asyncio
from contextlib import suppress
from typing import Any, cast

import msgspec
import pytest

from ropewalk import Applied, Send, Service, open_node
from ropewalk.coordination.transactions.client import transact
from ropewalk.coordination.transactions.messages import Part
from ropewalk.coordination.transactions.service import with_transactions
from ropewalk.core.codec import encode_value
from ropewalk.core.mailbox import Delivery, Envelope, Mailbox
from ropewalk.core.partitioning import PartitionId
from ropewalk.core.trace_context import Traces
from ropewalk.errors import Damaged, Failed, NotDeterministic, Rejected, RopewalkError
from ropewalk.runtime.node.node import open_nodes
from ropewalk.runtime.partition.outbox_sender import OutboxSender
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.testing.workloads.transactions import Abort, Commit, Deposit, Hold, Move, bank
from tests.runtime.tally import Count, CountLater, Undeclared, apply, engine_with, tally
from tests.support.waiting import Wait, until


@pytest.mark.parametrize("by_message", [False, True])
def test_an_undeclared_timer_or_message_fails_the_command_that_sets_it(by_message: bool) -> None:
    async def main() -> None:
        async with open_node(tally(), MemoryEngine(), check=False) as node:
            with pytest.raises(Failed, match=r"Undeclared\. Declare its type in `messages=`"):
                await node.call(CountLater("a", by_message))
            partition = node.replicas[0].partition
            assert (partition.wakes_at_ns, partition.mailbox.waiting) == (None, 0)

    asyncio.run(main())


@pytest.mark.parametrize(
    ("name", "has_snapshot"),
    [("unreadable_timer.txt", False), ("unreadable_timer.txt", True), ("unreadable_message.txt", False)],
)
def test_a_service_that_an_earlier_release_left_stuck_starts_with_a_dead_letter(
    name: str, has_snapshot: bool
) -> None:
    async def main() -> None:
        engine = await engine_with(name, has_snapshot=has_snapshot)
        async with open_node(tally(), engine, check=False) as node:
            assert (await node.call(Count("a"))).value == 2
            await node.replicas[0].retry_dead_letters([1])
            (letter,) = node.replicas[0].dead_letters()
            assert (letter.attempts, "`messages=`" in letter.error) == (2, True)
        snapshots = (await engine.open("tally", 0)).snapshots
        for position in await snapshots.positions():
            await snapshots.remove(position)
        # The corrected program replays the log to the same dead letter, and can apply it.
        async with open_node(tally(messages=Undeclared), engine, check=False) as node:
            assert (await node.get("t")).value is None
            await node.replicas[0].retry_dead_letters([1])
            assert ((await node.get("t")).value, node.replicas[0].dead_letters()) == (1, [])

    asyncio.run(main())


def test_a_timer_that_was_applied_does_not_become_a_dead_letter_in_a_replay() -> None:
    async def main() -> None:
        engine = await engine_with("unreadable_timer.txt", has_snapshot=False)
        async with open_node(tally(messages=Undeclared), engine, check=False) as node:
            assert (await node.get("t")).value == 1
        snapshots = (await engine.open("tally", 0)).snapshots
        for position in await snapshots.positions():
            await snapshots.remove(position)
        with pytest.raises(NotDeterministic, match="`messages=`"):
            async with open_node(tally(), engine, check=False):
                pass

    asyncio.run(main())


def test_a_message_that_another_service_can_not_read_becomes_its_dead_letter() -> None:
    sent = Send("a", Undeclared("a"), at=PartitionId("tally"))
    sender = Service.keyed("sender", commands=Count, value=int, apply=lambda *_: Applied("sent", effects=[sent]))

    async def main() -> None:
        async with asyncio.timeout(30), open_nodes([tally(), sender], MemoryEngine(), check=False) as nodes:
            await nodes["sender"].call(Count("a"))
            await until(lambda: nodes["tally"].replicas[0].dead_letters())
            assert (await nodes["tally"].call(Count("a"))).value == 1

    asyncio.run(main())


def test_only_the_receiving_service_decides_on_the_types_of_a_message() -> None:
    loosely_typed = msgspec.defstruct("Count", [("key", str), ("note", str, None)], tag=True)
    sent = Send("a", loosely_typed("a"), at=PartitionId("tally"))
    sender = Service.keyed("sender", commands=Count, value=int, apply=lambda *_: Applied("sent", effects=[sent]))

    async def main() -> None:
        async with asyncio.timeout(30), open_nodes([tally(), sender], MemoryEngine(), check=False) as nodes:
            await nodes["sender"].call(Count("a"))
            wait = Wait()
            while (await nodes["tally"].get("a")).value != 1:
                await wait.pause()

    asyncio.run(main())


def test_an_unreadable_message_of_a_newer_version_stops_the_older_program_and_is_applied_by_the_newer() -> None:
    def from_version(version: int, command: msgspec.Struct, number: int) -> Delivery:
        return Delivery("tally/1", "tally/0", number, [Envelope(encode_value(command))], version=version)

    async def main() -> None:
        engine = MemoryEngine()
        with suppress(Damaged):
            async with open_node(tally(), engine, check=False) as node:
                leader = node.replicas[0]
                await leader.deliver(from_version(1, Undeclared("dead"), 1))
                await leader.deliver(from_version(2, Count("a"), 2))
                with pytest.raises(RopewalkError):
                    await leader.deliver(from_version(2, Undeclared("a"), 3))
        assert "A newer version than 1 sent it. Nothing was skipped." in str(leader.stopped_because)
        newer = Service.keyed("tally", commands=Count, messages=Undeclared, value=int, apply=apply, version=2)
        async with open_node(newer, engine, check=False) as node:
            assert ((await node.get("a")).value, len(node.replicas[0].dead_letters())) == (2, 1)

    asyncio.run(main())


def test_a_sender_states_its_version_only_to_its_own_service() -> None:
    mailbox = Mailbox()
    sender = OutboxSender(
        mailbox,
        cast(Any, None),
        Traces(),
        log_name="a/0",
        version=2,
        arrived=asyncio.Event(),
        may_tell=asyncio.Event(),
    )
    assert [sender._delivery(receiver).version for receiver in ("a/1", "ab/0")] == [2, 0]


def test_a_transaction_whose_commit_could_not_be_read_does_not_begin() -> None:
    def parts(move: Move) -> list[Part]:
        return [Part("ada", Hold("ada", move.id, 1), Commit("ada", 5), Abort("ada", move.id))]  # type: ignore[arg-type]

    accounts = msgspec.structs.replace(bank(1), followers=(), operations=())

    async def main() -> None:
        service = with_transactions(accounts, commands=Move, parts=parts)
        async with open_node(service, MemoryEngine(), check=False) as node:
            with pytest.raises(Rejected, match=r"can't read a command that `parts` returned .* `\$\.id`"):
                await transact(node, Move("m1", "ada", "ben", 1))
            assert (await node.call(Deposit("ada", 1))).value == "deposited"

    asyncio.run(main())
