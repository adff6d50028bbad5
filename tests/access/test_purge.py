"""After a delete and a purge, a marker text is in no file of any replica, and in no new backup."""

import asyncio
import json
import os
import subprocess
import sys
from collections.abc import Mapping
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path

import msgspec
import pytest

from ropewalk import App, Applied, Entry, Service, open_engine, open_node
from ropewalk.core.effects import Publish, Tombstone
from ropewalk.core.event_feed import Feed
from ropewalk.core.limits import EVENTS_BYTES_KEPT
from ropewalk.errors import NotAccepted, OutcomeUnknown, Rejected
from ropewalk.events import ReceivedEvent, following
from ropewalk.runtime import AFTER_PURGE, BEFORE_PURGE, extend, open_nodes
from ropewalk.runtime.backups.backup import open_backup
from ropewalk.storage.indexes import event_history
from ropewalk.storage.indexes.event_history import EventsKept
from ropewalk.storage.local.shared_memory import SharedMemory
from tests.access.secured import access_folder, bearer, problem, running, secured, trusting
from tests.storage.nats.conftest import one_server  # noqa: F401
from tests.storage.postgresql.conftest import database  # noqa: F401
from tests.support import patient_httpx as httpx
from tests.support.waiting import Wait

MARKER = "Rosa-Marker-7f3a"
FILLER = "x" * 400_000
"""Twelve of these move values, replies and events out of the snapshot, into files of their own."""


class Put(msgspec.Struct, frozen=True, tag=True):
    key: str
    text: str | None = None


def apply(state: Mapping[str, str], entry: Entry[Put]) -> Applied[str]:
    key, text = entry.command.key, entry.command.text
    effects = [Publish("put", key, text)] if text else [Tombstone(key, state.get(key))]
    return Applied(text, {key: text}, effects)


def notes(*, on_disk: bool = False) -> Service:
    return Service.keyed(
        "notes", commands=Put, value=str, apply=apply, on_disk=on_disk, events_kept=EventsKept(for_s=3_600)
    )


async def write_and_delete(node, *, fillers: int) -> None:
    await node.call(Put(MARKER, MARKER), request_id="first")
    await node.call(Put("changed", MARKER))
    for number in range(fillers):
        await node.call(Put(f"filler {number}", FILLER), request_id=f"filler {number}")
    await node.replicas[0].save_snapshot()
    await node.call(Put(MARKER))
    await node.call(Put("changed", "kept"))


def files_with_marker(folder: Path) -> list[str]:
    files = [each for each in folder.rglob("*") if each.is_file()]
    return [each.name for each in files if MARKER.encode() in each.read_bytes()]


async def backup_of(node) -> bytes:
    async with open_backup(node) as backup:
        return b"".join([repr(frame).encode() async for frame in backup.frames()])


@pytest.mark.parametrize(("on_disk", "fillers"), [(False, 0), (False, 12), (True, 12)])
def test_a_purge_leaves_deleted_values_in_no_file_and_everything_else_intact(tmp_path, monkeypatch, on_disk, fillers):
    monkeypatch.setattr(event_history, "Feed", partial(Feed, bytes_max=10 * len(FILLER)))

    async def main() -> None:
        service = notes(on_disk=on_disk)
        async with open_node(service, open_engine(f"sqlite:{tmp_path}")) as node:
            await write_and_delete(node, fillers=fillers)
            blobs = [name for name in files_with_marker(tmp_path) if name.endswith(".blob")]
            assert len(blobs) == (3 if fillers else 0), blobs
            assert MARKER.encode() in await backup_of(node)
            [purged] = await node.cluster.purge()
            assert (purged.partition, purged.blobs_kept) == ("notes/0", 0)
            assert files_with_marker(tmp_path) == []
            assert MARKER.encode() not in await backup_of(node)
            await node.call(Put("later", "new"), request_id="later")
        async with open_node(service, open_engine(f"sqlite:{tmp_path}")) as node:
            assert [(await node.get(key)).value for key in (MARKER, "changed")] == [None, "kept"]
            assert all([(await node.get(f"filler {number}")).value == FILLER for number in range(fillers)])
            assert (await node.call(Put("later", "new"), request_id="later")).value == "new"
            with pytest.raises(Rejected, match="used before"):
                await node.call(Put(MARKER, MARKER), request_id="first")
            assert (await node.get(MARKER)).value is None

    asyncio.run(main())


def test_events_from_the_stated_time_on_stay_also_in_a_file_that_has_older_ones(tmp_path) -> None:
    async def main() -> None:
        async with open_node(notes(), open_engine(f"sqlite:{tmp_path}")) as node:
            partition = node.replicas[0]
            await write_and_delete(node, fillers=0)
            before_ns = partition.partition.time_ns + 1
            for number in range(EVENTS_BYTES_KEPT // len(FILLER) + 1):
                await node.call(Put(f"filler {number}", FILLER))
            await node.cluster.purge(before_ns=before_ns)
            assert files_with_marker(tmp_path) == []
            [event] = partition.partition.feed.older.behind(3, limit=1)
            assert (partition.partition.feed.oldest, event.event.subject) == (4, "filler 0")

    asyncio.run(main())


def test_a_purge_waits_for_a_subscriber_and_forgets_nothing_that_it_would_miss(tmp_path) -> None:
    def count(state: Mapping[str, int], _: Entry) -> Applied[int]:
        return Applied(None, {"": state.get("", 0) + 1})

    async def main() -> None:
        counter = Service.keyed("counter", commands=Put, messages=ReceivedEvent, value=int, apply=count)
        may_deliver = asyncio.Event()
        async with (
            open_nodes([notes(), counter], open_engine(f"sqlite:{tmp_path}")) as nodes,
            following(nodes["counter"], "notes", at=nodes["notes"], first=may_deliver.wait),
        ):
            node = nodes["notes"]
            await write_and_delete(node, fillers=0)
            with pytest.raises(NotAccepted, match=r"Nothing was purged.*counter has not received the events up to 3"):
                await node.cluster.purge(within_s=0)
            may_deliver.set()
            assert [each.partition for each in await node.cluster.purge()] == ["counter/0", "notes/0"]
            assert (await nodes["counter"].get("")).value == 3
            assert files_with_marker(tmp_path) == []

    asyncio.run(main())


def test_a_purge_fails_while_any_node_has_not_done_its_part(tmp_path) -> None:
    ran: list[str] = []

    async def before(_: object) -> None:
        ran.append("before")

    async def after(node) -> None:
        ran.append("after")
        if not node.replicas[0].leads and ran.count("after") <= 2:
            raise OSError("The index is read-only")

    async def main() -> None:
        shared, service = SharedMemory(), extend(notes(), BEFORE_PURGE.to((before,)), AFTER_PURGE.to((after,)))
        async with asyncio.timeout(60), secured(service, tmp_path, shared.engine()) as site:
            purge, operator = site.node.cluster.purge, await site.key("olga", "operator")
            async with open_node(service, shared.engine()) as other:
                name = other.cluster.name
                with pytest.raises(OutcomeUnknown, match=rf"unfinished. On {name}: OSError: The index is read-only"):
                    await purge()
                assert ran == ["before", "before", "after", "after"]
                async with other.replicas[0].keeping():
                    with pytest.raises(OutcomeUnknown, match=rf"On {name}: notes/0: A backup"):
                        await purge(within_s=0)
            for body, headers, expected in [
                ({"before": "now"}, operator, 403),
                ({"before": "2027-03-01"}, site.admin, 400),
                ({"before": "now"}, site.admin, 503),
            ]:
                response = await site.http.post("/access/purge", json=body, headers=headers)
                assert problem(response)[0] == expected
            assert f"Nothing was purged. {name} does not answer" in response.text

    asyncio.run(main())


@pytest.mark.parametrize("engine", ["nats", "postgresql"])
@pytest.mark.second_tier
def test_a_follower_purges_every_node_and_the_log_and_checkpoints_of_the_engine(engine, request, tmp_path) -> None:
    if engine == "nats":
        url = f"nats://{request.getfixturevalue('one_server').addresses[0]}?monitor=off&replicas=1&streams=2"
    else:
        url = request.getfixturevalue("database").url(tmp_path).partition("?")[0] + "?listen=127.0.0.1"

    async def held_by_engine(storage) -> bytes:
        held = []
        for name, count in (await storage.archive.store.chunk_counts()).items():
            held += [await storage.archive.store.get(name, number) or b"" for number in range(count)]
        if engine == "postgresql":
            rows = request.getfixturevalue("database").run("SELECT payload FROM ropewalk.records")
            return b"".join([*held, *(payload for (payload,) in rows)])
        for stream in storage.log.streams:
            after = max((await stream._state())["first_seq"], 1) - 1
            while records := await stream.read(after=after, limit=100):
                held, after = [*held, *(each.payload for each in records)], records[-1].position
        return b"".join(held)

    async def main() -> None:
        async with asyncio.timeout(120), AsyncExitStack() as stack:

            async def start(name: str):
                opened = open_engine(f"{url}&name={name}&folder={tmp_path / name}")
                return await stack.enter_async_context(open_node(notes(on_disk=True), opened))

            one, other = await start("one"), await start("other")
            await write_and_delete(one, fillers=6)
            storage = one.replicas[0].replica.storage
            wait = Wait()
            while not await storage.archive.positions():
                await wait.pause()
            # On NATS, the next leader writes to the other stream, and this record stays the last of the first.
            await one.call(Put(MARKER))
            await other.replicas[0].take_lead()
            await one.replicas[0].wait_deposed()
            assert MARKER.encode() in await held_by_engine(storage)
            [purged] = await one.cluster.purge()
            assert purged.nodes == ["one", "other"]
            assert files_with_marker(tmp_path) == []
            assert MARKER.encode() not in await held_by_engine(storage) + await backup_of(other)
            assert (await (await start("new")).get("changed")).value == "kept"
            [verified] = await one.cluster.verify()
            assert (verified.is_equal, len(verified.digests)) == (True, 3)

    asyncio.run(main())


CREDITS = """
import msgspec
from ropewalk import App

app = App("credits")


class Customer(msgspec.Struct):
    id: str
    name: str


customers = app.table(Customer)
by_name = customers.index("name")


@app.command(owner={"customer": "id"})
def register(id: str, name: str) -> str:
    customers.add(Customer(id, name))
    app.publish("registered", id, name)
    return f"{name} by {app.caller().name}"


@app.command(needs="operate")
def forget(id: str) -> None:
    del customers[id]
"""


def test_the_command_purges_a_served_app_and_no_key_is_in_its_files(tmp_path) -> None:
    folder = access_folder(tmp_path / "acc")
    key = (folder / "admin.key").read_text().strip()
    (tmp_path / "credits.py").write_text(CREDITS)
    with (
        running(tmp_path, "serve", "credits:app", "--access", "acc/node", "--engine", "sqlite:data") as up,
        httpx.Client(base_url=up["url"], verify=trusting(folder), headers=bearer(key)) as http,
    ):
        reply = http.post("/commands/register", json={"id": "1", "name": MARKER}, headers={"idempotency-key": '"1"'})
        assert reply.json()["reply"] == f"{MARKER} by key:admin"
        http.post("/commands/forget", json={"id": "1"}).raise_for_status()
        assert files_with_marker(tmp_path / "data")
        variables = {"ROPEWALK_URL": up["url"], "ROPEWALK_CA": str(folder / "ca.pem"), "ROPEWALK_API_KEY": key}
        command = [sys.executable, "-m", "ropewalk", "purge", "--before", "2999-01-01", "--json"]
        done = subprocess.run(command, env=os.environ | variables, capture_output=True, check=False)
        assert [each["partition"] for each in json.loads(done.stdout or done.stderr)["partitions"]] == ["credits/0"]
        assert files_with_marker(tmp_path / "data") == []
        assert not any(key.encode() in each.read_bytes() for each in (tmp_path / "data").rglob("*") if each.is_file())


def test_an_app_s_deleted_row_leaves_its_files_of_rows_and_index_entries(tmp_path) -> None:
    class Row(msgspec.Struct):
        id: str
        name: str
        text: str

    app = App("rows")
    rows = app.table(Row)
    rows.index("name")

    @app.command
    def put(id: str, name: str, text: str) -> None:
        rows.put(Row(id, name, text))

    async def main() -> None:
        async with app.open(f"sqlite:{tmp_path}") as node:
            for number in range(7):
                await put.call(str(number), f"{MARKER} {number}" if number == 0 else "", FILLER)
            await node.replicas[0].save_snapshot()
            await put.call("0", "", "")
            assert any(name.endswith(".blob") for name in files_with_marker(tmp_path))
            await node.cluster.purge()
            assert files_with_marker(tmp_path) == []
            node.replicas[0].partition.machine.check()

    asyncio.run(main())
