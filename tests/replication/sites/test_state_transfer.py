"""Whole states in parts: of a transfer that breaks off nothing is left."""

import asyncio
from functools import partial

import pytest

from ropewalk.core.codec import checksum, decode_value, encode_value
from ropewalk.errors import NotAccepted
from ropewalk.replication.sites import state_transfer
from ropewalk.replication.sites.changes import ASK_PIECES, Head, State
from ropewalk.replication.sites.exchange import Exchange
from ropewalk.replication.sites.handlers import SEND_STATE, answer
from ropewalk.replication.sites.limits import STATE_HELD_S
from ropewalk.replication.sites.protocol import AskedState, StatePart, packed
from ropewalk.replication.sites.service import exchanging, open_line
from ropewalk.replication.sites.versions import Version
from ropewalk.runtime.node.node import Node, open_node
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.testing.virtual_time import run_virtual
from tests.coordination.sagas.test_tasks import passed
from tests.replication.sites.notes import KEYED
from tests.support.waiting import Wait, until

PART_BYTES = 100


@pytest.fixture(autouse=True)
def _small_parts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(state_transfer, "STATE_PART_BYTES", PART_BYTES)


def parts_of(site: str, text: str) -> list[StatePart]:
    """Return the state of a site with one note, in three parts."""
    name, value = f"{site}~1", text * 200
    state = encode_value(State((Head(name, 1, checksum()),), [("drink", (Version(name, 1, 1, value),))]))
    whole = partial(StatePart, site, name, 1, size=len(state), checksum=checksum(state))
    starts = range(0, len(state), PART_BYTES)
    return [whole(start=start, content=state[start : start + PART_BYTES]) for start in starts]


async def kept(node: Node) -> list[bytes]:
    return decode_value((await node.partitions[0].read(ASK_PIECES)).answer, list[bytes])


def test_parts_of_a_transfer_that_broke_off_are_forgotten() -> None:
    engine = MemoryEngine()
    tea, milk = parts_of("south", "t"), parts_of("south", "m")

    async def main() -> None:
        exchange = Exchange("notes", "north")
        service = exchanging(KEYED, exchange, merge=None, urls=[], open_line=open_line)

        async def send(part: StatePart) -> None:
            await answer(exchange, node, SEND_STATE, packed(part))

        async with open_node(service, engine) as node:
            await until(lambda: exchange.acts, every_s=0)
            await send(tea[0])
            await send(tea[1])
            assert await kept(node) == [tea[0].checksum]
            await send(milk[0])
            assert await kept(node) == [milk[0].checksum]
            with pytest.raises(NotAccepted, match="begin again"):
                await send(tea[2])
            for part in milk[1:]:
                await send(part)
            assert (await node.get("drink")).value == "m" * 200
            assert await kept(node) == []
            await send(tea[0])
            assert await kept(node) == [tea[0].checksum]
        async with open_node(service, engine) as node, asyncio.timeout(60.0):
            wait = Wait()
            while await kept(node):
                await wait.pause(0)

    asyncio.run(main())


def test_one_state_is_taken_over_at_a_time_and_who_is_silent_is_not_waited_for() -> None:
    east, west = parts_of("east", "e"), parts_of("west", "w")

    async def main() -> None:
        exchange = Exchange("notes", "north")
        service = exchanging(KEYED, exchange, merge=None, urls=[], open_line=open_line)
        async with open_node(service, MemoryEngine()) as node:
            await until(lambda: exchange.acts, every_s=0.1)
            await answer(exchange, node, SEND_STATE, packed(east[0]))
            with pytest.raises(NotAccepted, match="The state of east is being taken over"):
                await answer(exchange, node, SEND_STATE, packed(west[0]))
            await passed(STATE_HELD_S)
            for part in west:
                await answer(exchange, node, SEND_STATE, packed(part))
            assert (await node.get("drink")).value == "w" * 200

    run_virtual(main())


def test_a_cut_link_ends_the_transfer_of_a_state() -> None:
    tea = parts_of("south", "t")

    async def main() -> None:
        exchange = Exchange("notes", "north")
        service = exchanging(KEYED, exchange, merge=None, urls=[], open_line=open_line)
        async with open_node(service, MemoryEngine()) as node:
            await until(lambda: exchange.acts, every_s=0)
            await exchange.take_state(node, tea[0])
            exchange.switch("south", is_open=False)
            with pytest.raises(NotAccepted, match="is cut at north"):
                await exchange.take_state(node, tea[1])
            with pytest.raises(NotAccepted, match="is cut at north"):
                await exchange.give_state(node, AskedState("south", {}))
            exchange.switch("south", is_open=True)
            for part in tea:
                await exchange.take_state(node, part)
            assert (await node.get("drink")).value == "t" * 200

    asyncio.run(main())
