"""Text with half a character in it, as one that was cut has, is refused wherever a program gives it to a service."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from ropewalk import Flow, open_node, with_workflows
from ropewalk.coordination.locks.client import Coordination, connected
from ropewalk.coordination.locks.service import coordination_of
from ropewalk.coordination.sagas import client as sagas
from ropewalk.coordination.workflows import client as workflows
from ropewalk.core.codec import encode_message
from ropewalk.errors import Rejected
from ropewalk.http.server import serving
from ropewalk.runtime.node.node import Node
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.testing.workloads.travel_services import Stock, travel
from tests.coordination.workflows.moments import SHOP

HALF = "a\ud83d"
REFUSED = r"The text 'a\\ud83d' can't be encoded: '\\ud83d' is half of a character\. Remove it\."


async def refused(*asked: Awaitable[Any]) -> None:
    for each in asked:
        with pytest.raises(Rejected, match=REFUSED):
            await each


async def echo(flow: Flow, given: str) -> str:
    return given


@pytest.mark.parametrize("partitions", [1, 2])
def test_workflows_refuse_it(partitions: int) -> None:
    async def main() -> None:
        async with open_node(with_workflows(SHOP, echo, partitions=partitions), MemoryEngine(), check=False) as node:
            await refused(
                workflows.start(node, "echo", HALF, id_="r1"),
                workflows.start(node, "echo", "", id_=HALF),
                workflows.answer(node, "r1", "approve", HALF),
                workflows.answer(node, "r1", HALF, 1),
                workflows.cancel(node, "r1", who=HALF),
                workflows.cancel(node, "r1", who="ada", why=HALF),
                workflows.workflow(node, HALF),
                workflows.wait_workflow(node, HALF),
                workflows.workflows(node, after=HALF),
            )

    asyncio.run(main())


def test_sagas_and_commands_refuse_it() -> None:
    async def main() -> None:
        async with open_node(travel(), MemoryEngine(), check=False) as node:
            await refused(
                node.call(Stock(HALF, 1)),
                node.get(HALF),
                sagas.start(node, "trip", {"id": HALF}, id_="t1"),
                sagas.start(node, "trip", {}, id_=HALF),
                sagas.retry(node, "t1", who=HALF),
                sagas.wait_saga(node, HALF),
            )

    asyncio.run(main())


def in_program(node: Node, _: str) -> object:
    return node


def at_url(_: Node, url: str) -> object:
    return url


@pytest.mark.parametrize("at", [in_program, at_url])
def test_coordination_refuses_it(at: Callable[[Node, str], Any]) -> None:
    async def locked(coordination: Coordination) -> None:
        async with coordination.lock(HALF):
            pass

    async def main() -> None:
        async with (
            open_node(coordination_of(2), MemoryEngine(), check=False) as node,
            serving(node, port=0) as url,
            connected(at(node, url)) as coordination,
        ):
            await refused(
                locked(coordination),
                coordination.config.set("app/limit", HALF),
                coordination.config.get(HALF),
                coordination.counters.add(HALF),
            )

    asyncio.run(main())


@pytest.mark.parametrize(
    ("message", "why"),
    [({"a": object()}, "objects of type object"), ({1: 2}, "str keys"), ([2**64], r"at `\$\[0\]` does not fit")],
)
def test_what_is_no_plain_data_is_refused(message: object, why: str) -> None:
    with pytest.raises(Rejected, match=why):
        encode_message(message)
