"""Several openers of one folder. Locks and sockets work within one process as they do between several."""

import asyncio
import sys
from contextlib import AsyncExitStack

import pytest

from ropewalk import Applied, Service, open_engine, open_node, open_shared_node
from ropewalk.errors import Rejected
from tests.runtime.counter import Add
from tests.support.waiting import until


def counters(name="counters", factor=1):
    def apply(state, entry):
        total = state.get(entry.command.key, 0) + entry.command.amount * factor
        return Applied(total, {entry.command.key: total})

    return Service.keyed(name, commands=Add, value=int, apply=apply, key=lambda add: add.key, partitions=2)


def test_a_follower_forwards_and_takes_over_with_calls_in_flight_in_a_folder_of_any_length(tmp_path):
    folder = tmp_path / ("long" * 40)

    async def main():
        async with AsyncExitStack() as stack:
            opened, release = asyncio.Event(), asyncio.Event()

            async def lead():
                async with open_shared_node(counters(), f"sqlite:{folder}"):
                    opened.set()
                    await release.wait()

            leading = (await stack.enter_async_context(asyncio.TaskGroup())).create_task(lead())
            await opened.wait()
            node = await stack.enter_async_context(open_shared_node(counters(), f"sqlite:{folder}"))
            assert [(await node.call(Add("a", 1), request_id="once")).value for _ in range(2)] == [1, 1]
            assert not node.leads
            assert (folder / ".workers").stat().st_mode & 0o777 == 0o700
            with pytest.raises(Rejected, match="in use by process"):
                open_engine(f"sqlite:{folder}")

            async def add():
                return [(await node.call(Add("b", 1))).value for _ in range(10)]

            calls = asyncio.gather(*(add() for _ in range(10)))
            await node.get("b")
            release.set()
            assert sorted(total for totals in await calls for total in totals) == list(range(1, 101))
            await leading
            await until(lambda: node.leads)
            assert (await node.keys()).keys == ["a", "b"]
        assert not any(path.is_socket() for path in folder.rglob("*"))

    asyncio.run(main())


def test_a_newer_worker_with_other_code_takes_the_lead(tmp_path, caplog):
    async def main():
        url = f"sqlite:{tmp_path}"
        async with open_shared_node(counters(), url) as old, open_shared_node(counters(factor=10), url) as new:
            assert (new.leads, old.leads) == (True, False)
            assert [(await node.call(Add("a", 1))).value for node in (new, old)] == [10, 20]

    asyncio.run(main())
    assert "with newer code" in caplog.text


def test_a_worker_neither_follows_nor_replaces_a_leader_of_a_distant_release(tmp_path, monkeypatch):
    async def main():
        url = f"sqlite:{tmp_path}"
        monkeypatch.setattr("ropewalk.runtime.node.shared_node.RELEASE", "0.2")
        async with open_shared_node(counters(), url) as old:
            monkeypatch.undo()
            for service in counters(), counters(factor=10):
                with pytest.raises(Rejected, match=r"runs 0\.2, .* Upgrade process \d+ to"):
                    await open_shared_node(service, url, wait_s=0).__aenter__()
            assert old.leads

    asyncio.run(main())


def test_another_program_shares_the_folder_only_if_it_has_the_same_code(tmp_path, monkeypatch):
    async def main():
        url = f"sqlite:{tmp_path}"
        async with open_shared_node(counters(), url) as server:
            monkeypatch.setattr(sys, "argv", ["script.py"])
            for other, reason in (counters(factor=10), "other code"), (counters("seats"), "counters, not seats"):
                with pytest.raises(Rejected, match=reason):
                    async with open_shared_node(other, url, wait_s=0):
                        pass
            async with open_shared_node(counters(), url) as script:
                assert (await script.call(Add("a", 1))).value == 1
            assert server.leads

    asyncio.run(main())


def test_opening_waits_a_limited_time_for_a_process_that_does_not_share(tmp_path, caplog):
    async def get(wait_s):
        async with open_shared_node(counters(), f"sqlite:{tmp_path}", wait_s=wait_s) as node:
            return (await node.get("a")).value

    async def main():
        async with asyncio.TaskGroup() as tasks, open_node(counters(), open_engine(f"sqlite:{tmp_path}")) as node:
            await node.call(Add("a", 3))
            with pytest.raises(Rejected, match="in use by process"):
                await get(0)
            waiting = tasks.create_task(get(60))
            await until(lambda: "waits for its folder" in caplog.text)
        assert await waiting == 3

    asyncio.run(main())
