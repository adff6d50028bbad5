"""Commands run once, on the leader, and the log keeps their results."""

import asyncio
from contextlib import AsyncExitStack, suppress
from decimal import Decimal

import pytest

from ropewalk import Refuse, open_node
from ropewalk.app.node.local_backend import EmbeddedBackend
from ropewalk.errors import Failed, Rejected, RopewalkError
from ropewalk.storage.local.shared_memory import SharedMemory
from ropewalk.testing.virtual_time import run_virtual
from tests.app.bank import KINDS, bank
from tests.support.waiting import Wait


@pytest.mark.parametrize("kind", KINDS)
def test_results_survive_a_restart_though_the_command_is_random(tmp_path, kind):
    async def main():
        first, second = bank(kind), bank(kind)
        async with first.app.open(f"sqlite:{tmp_path}"):
            assert await first.register.call("ada") == first.account_type(
                id="ada", email="ada@example.org", balance=10
            )
            email = await first.rename.using(key="once").call("ada")
        async with second.app.open(f"sqlite:{tmp_path}"):
            assert (await second.account.call("ada")).email == email
            assert await second.rename.using(key="once").call(id="ada") == email

    asyncio.run(main())


def test_retries_in_one_record_and_later_take_effect_once():
    async def main():
        b = bank()
        async with b.app.open("memory:"):
            await b.register.call("ada")
            once = b.rename.using(key="k")
            emails = [*await asyncio.gather(*(once.call("ada") for _ in range(3))), await once.call("ada")]
            assert set(emails) == {(await b.account.call("ada")).email}
            with pytest.raises(Refuse, match="key_reused"):
                await once.call("ada", 1)

    run_virtual(main())


def test_a_refusal_and_an_exception_cost_only_their_callers():
    async def main():
        b = bank()
        async with b.app.open("memory:") as node:
            await b.register.call("ada")
            calls = b.pay.call("ada", "ada", Decimal(11)), b.crash.call("ada"), b.register.call("ben")
            refused, failed, ben = await asyncio.gather(*calls, return_exceptions=True)
            assert (refused.code, refused.status, refused.detail) == ("too_little", 402, "ada has too little.")
            assert isinstance(failed, Failed)
            assert "secret" not in str(failed)
            assert failed.__cause__.__traceback__ is not None
            assert (ben.id, (await b.account.call("ada")).balance) == ("ben", 10)
            assert [each.event.subject for each in (await node.partitions[0].read_events(0)).events] == ["ada", "ben"]
            with pytest.raises(Rejected, match="callers may send"):
                await b.credit.call("ada", Decimal(1))

    run_virtual(main())


def test_large_results_end_a_record_early_and_one_over_the_limit_is_refused():
    async def main():
        b = bank()
        async with b.app.open("memory:") as node:
            await b.register.call("ada")
            before = await node.partitions[0].position()
            assert len(set(await asyncio.gather(*(b.rename.call("ada", 600_000) for _ in range(8))))) == 8
            assert await node.partitions[0].position() >= before + 4
            email = (await b.account.call("ada")).email
            with pytest.raises(Refuse, match="too_large"):
                await b.rename.call("ada", 1_100_000)
            assert (await b.account.call("ada")).email == email

    run_virtual(main())


def test_calls_from_a_thread_reach_the_node():
    async def main():
        b = bank()
        async with b.app.open("memory:"):
            await asyncio.to_thread(b.register.call_sync, "ada")
            assert (await asyncio.to_thread(asyncio.run, b.account.call("ada"))).balance == 10

    asyncio.run(main())


def test_no_money_is_lost_while_the_lead_moves_among_three_nodes():
    async def main():
        b, shared, names = bank(partitions=2), SharedMemory(), ["ada", "ben", "cy", "di"]
        async with AsyncExitStack() as stack:
            nodes = [await stack.enter_async_context(open_node(b.app.service(), shared.engine())) for _ in range(3)]
            stack.enter_context(b.app.using_backend(EmbeddedBackend(nodes[1])))
            for name in names:
                await b.register.call(name, balance=Decimal(100))

            async def caller(at):
                for turn in range(20):
                    await b.pay.call(names[at], names[(at + turn) % 4], Decimal(1))

            async def mover():
                for turn in range(6):
                    await nodes[0].cluster.move(f"bank/{turn % 2}", f"member-{turn % 3 + 1}")

            await asyncio.gather(mover(), *map(caller, range(4)))
            async with asyncio.timeout(60):
                wait = Wait()
                while [(await b.account.call(name)).balance for name in names] != [100] * 4:
                    await wait.pause(1)
            assert all(each.is_equal for each in await nodes[0].cluster.verify())

    run_virtual(main())


@pytest.mark.parametrize("kind", ["command", "query"])
def test_a_failed_read_is_not_hidden_by_code_that_catches_it(tmp_path, monkeypatch, kind):
    b = bank()

    def exists(id: str) -> bool:
        with suppress(Exception):
            return id in b.accounts
        return False

    def unreadable(*_):
        raise KeyError

    async def main():
        async with b.app.open(f"sqlite:{tmp_path}") as node:
            await b.register.call("ada")
            store = node.replicas[0].partition.machine.store
            store._freeze()
            store.save("rows").finished()
            assert await asked.call("ada")
            store._cached_rows.clear()
            store._recent.blocks.clear()
            monkeypatch.setattr(store._files, "read", unreadable)
            with pytest.raises(RopewalkError, match="is missing"):
                await asked.using(deadline_s=0.05).call("ada")

    asked = getattr(b.app, kind)(exists)
    asyncio.run(main())
