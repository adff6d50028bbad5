"""Sites whose programs have different fields lose none of them."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import msgspec
import pytest

from ropewalk import Applied, Service, open_node
from ropewalk.replication.sites.exchange import Exchange
from ropewalk.replication.sites.handlers import answer
from ropewalk.replication.sites.service import exchanging
from ropewalk.runtime.node.node import Node
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.testing.virtual_time import run_virtual
from tests.coordination.sagas.test_tasks import passed
from tests.replication.sites.notes import Put


class Old(msgspec.Struct, frozen=True):
    title: str


class New(Old, frozen=True, omit_defaults=True):
    text: str = ""


class Site:
    """A site that is also the transport to itself, and keeps its data between programs."""

    def __init__(self, name: str) -> None:
        self.url, self.engine = name, MemoryEngine()

    @asynccontextmanager
    async def running(self, kind: type, *peers: "Site") -> AsyncIterator[Node]:  # noqa: UP037
        def apply(_, entry):
            note = msgspec.convert({"title": "note", "text": entry.command.text}, kind)
            return Applied(None, {entry.command.key: [note]})

        @asynccontextmanager
        async def open_line(_):
            yield peers[0]

        self.exchange = Exchange("notes", self.url)
        keyed = Service.keyed("notes", commands=Put, value=list[kind], apply=apply)
        service = exchanging(keyed, self.exchange, merge=None, urls=[each.url for each in peers], open_line=open_line)
        async with open_node(service, self.engine) as self.node:
            yield self.node

    async def ask(self, path: str, body: bytes, **_: float) -> bytes:
        await passed(0.01)
        return await answer(self.exchange, self.node, path, body)


async def settled(node: Node, key: str) -> object:
    await passed(10)
    return (await node.get(key)).value


@pytest.mark.parametrize("is_pushed", [False, True])
@pytest.mark.parametrize("is_whole_state", [False, True])
def test_a_value_with_a_new_field_waits_for_the_upgrade(monkeypatch, caplog, is_pushed, is_whole_state) -> None:
    north, south, give = Site("north"), Site("south"), Exchange.give
    of_north, of_south = ([south], []) if is_pushed else ([], [north])

    async def without_changes(*args, **options):
        page = await give(*args, **options)
        return msgspec.structs.replace(page, changes=(), lacks_state=bool(page.changes))

    async def main() -> None:
        async with south.running(Old, *of_south) as older, north.running(New, *of_north) as newer:
            await newer.call(Put("empty", ""))
            assert await settled(older, "empty") == (None if is_whole_state else [Old("note")])
            await newer.call(Put("drink", "tea"))
            assert await settled(older, "drink") is None
        async with south.running(New, *of_south) as upgraded, north.running(New, *of_north):
            assert await settled(upgraded, "drink") == [New("note", "tea")]

    if is_whole_state:
        monkeypatch.setattr(Exchange, "give", without_changes)
    run_virtual(main())
    assert "Deploy the same program at both sites" in caplog.text


def test_a_field_that_both_sites_have_removed_holds_nothing_back() -> None:
    north, south = Site("north"), Site("south")

    async def main() -> None:
        async with north.running(New) as node:
            await node.call(Put("drink", "tea"))
        async with north.running(Old), south.running(Old, north) as node:
            assert await settled(node, "drink") == [Old("note")]

    run_virtual(main())


class OldWithoutSchema(Old, frozen=True):
    attachment: msgspec.msgpack.Ext | None = None
    replies: "tuple[OldWithoutSchema, ...]" = ()  # noqa: UP037


class NewWithoutSchema(OldWithoutSchema, frozen=True):
    text: str = ""


@pytest.mark.parametrize("agreed", [NewWithoutSchema, OldWithoutSchema])
def test_a_type_without_a_json_schema_waits_until_both_sites_agree(agreed) -> None:
    north, south = Site("north"), Site("south")

    async def main() -> None:
        async with north.running(NewWithoutSchema) as newer, south.running(OldWithoutSchema, north) as older:
            assert not north.exchange.schema.fields
            await newer.call(Put("drink", "tea"))
            assert await settled(older, "drink") is None
        async with north.running(agreed), south.running(agreed, north) as node:
            assert await settled(node, "drink") == [msgspec.convert({"title": "note", "text": "tea"}, agreed)]

    run_virtual(main())
