"""Webhooks, subscribers and sagas of a service with sites run at each of them, for what happens there."""

import asyncio
from collections.abc import Mapping

import msgspec

from ropewalk import Applied, Entry, Service, open_node
from ropewalk.coordination.sagas.definition import Saga, Step
from ropewalk.coordination.sagas.service import with_sagas
from ropewalk.core.companions import Call
from ropewalk.core.effects import Publish
from ropewalk.events.messages import ReceivedEvent
from ropewalk.events.subscriptions import with_subscriber
from ropewalk.events.webhooks.service import with_webhooks
from ropewalk.replication.sites.service import at_site, with_sites
from ropewalk.storage.local.memory import MemoryEngine
from tests.events.webhooks.receiver import receiving
from tests.replication.sites.notes import Put, Site, open_site
from tests.support.waiting import Wait


def apply(_: Mapping[str, str], entry: Entry[Put]) -> Applied[str]:
    key, text = entry.command.key, entry.command.text
    return Applied("noted", writes={key: text}, effects=[Publish("noted", key, text)])


class Never(msgspec.Struct, frozen=True, tag=True):
    """A command that nobody sends."""


def count(_: Mapping[str, str], entry: Entry[ReceivedEvent]) -> Applied[str]:
    """Keep the newest text that was noted here."""
    heard = entry.command
    return Applied(None, writes={heard.subject: heard.data} if heard.kind == "noted" else {})


class Twice(msgspec.Struct, frozen=True):
    """A saga that notes something under two keys."""

    text: str


NOTES = with_sites(Service.keyed("notes", commands=Put, value=str, reply=str, apply=apply))
HEARD = Service.keyed("heard", commands=Never, messages=ReceivedEvent, value=str, reply=None, apply=count)
TWICE = Saga(
    "twice",
    input=Twice,
    steps=[
        Step(key, do=lambda asked, _, key=key: Call("notes", key, Put(key, asked.text)), done="noted")
        for key in ("drink", "meal")
    ],
)


async def written(site: Site, key: str, text: str) -> str:
    answer = await site.put(key, text)
    answer.raise_for_status()
    return str(answer.json()["token"])


def test_webhooks_tell_what_happened_at_their_site() -> None:
    notes = with_webhooks(NOTES)

    async def main() -> None:
        async with (
            receiving() as receiver,
            open_site("north", notes=notes) as north,
            open_site("south", notes=notes, peers=[north.url]) as south,
        ):
            await north.post("/webhooks", {"url": receiver.url})
            await north.get("/state/drink", token=await written(south, "drink", "coffee"))
            await written(north, "meal", "soup")
            await receiver.wait_until(lambda: bool(receiver.got))
            assert receiver.subjects == {"meal": 1}
            assert "." not in receiver.got[0].headers["webhook-id"]

    asyncio.run(main())


def test_a_subscriber_hears_what_happened_at_its_site() -> None:
    async def main() -> None:
        async with open_node(at_site(with_subscriber(NOTES, HEARD), "north"), MemoryEngine()) as north:
            await north.call(Put("drink", "tea"))
            async with asyncio.timeout(60.0):
                wait = Wait()
                while (await north.companions["heard"].get("drink")).value != "tea":
                    await wait.pause(0)

    asyncio.run(main())


def test_a_saga_works_at_the_site_where_it_is_started() -> None:
    notes = with_sagas(NOTES, TWICE)

    async def main() -> None:
        async with (
            open_site("north", notes=notes) as north,
            open_site("south", notes=notes, peers=[north.url]) as south,
            asyncio.timeout(120.0),
        ):
            await north.post("/sagas", {"id": "first", "saga": "twice", "input": {"text": "tea"}})
            wait = Wait()
            while (await south.get("/state/meal")).json()["value"] != "tea":
                await wait.pause()
            assert (await south.get("/state/drink")).json()["value"] == "tea"
            assert (await north.get("/sagas/first")).json()["summary"]["id"] == "first"

    asyncio.run(main())
