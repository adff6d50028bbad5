"""The verified caller reaches `entry.caller` through every route and node, and is the same in a replay."""

import asyncio
import shutil
from collections.abc import Mapping
from pathlib import Path
from typing import get_args

import msgspec
import pytest

from ropewalk import Applied, Entry, Service, open_engine, open_node
from ropewalk.core.callers import Caller
from ropewalk.core.chain import START
from ropewalk.core.codec import Kind, decode_record, encode_record, encode_value
from ropewalk.core.effects import Send
from ropewalk.core.logged_callers import attributed
from ropewalk.core.machine import NO_ID, Request
from ropewalk.core.mailbox import Callers, Note
from ropewalk.core.partition import Partition
from ropewalk.core.partitioning import PartitionId
from ropewalk.errors import Rejected
from ropewalk.http import Router, operations_of
from ropewalk.runtime.calls.leader_protocol import Ping, Submit
from ropewalk.runtime.calls.remote_partition import RemotePartition
from ropewalk.storage.local.memory import MemorySegmentStore
from ropewalk.storage.local.shared_memory import MemoryRpcTransport, SharedMemory
from tests.access.secured import secured
from tests.runtime.served import client_of
from tests.support.stored import records_in
from tests.support.waiting import Wait

SAMPLE = Path(__file__).with_name("callers.log")

ADA = Caller("key:ada", ("client",), {"title": "t", "bank": "1"}, "Practitioner/7", ("patient/*.rs",))
BOB = Caller("jwt:bob", ("operator",))


class Sign(msgspec.Struct, frozen=True, tag=True):
    page: str
    forwards: bool = False


def apply(_: Mapping[str, str], entry: Entry[Sign]) -> Applied[str]:
    name, page = "nobody" if entry.caller is None else entry.caller.name, entry.command.page
    return Applied(name, {page: name}, [Send("", Sign(f"{page} again"))] if entry.command.forwards else [])


ROUTER = Router()
ROUTER.command("/signatures", "Sign", Sign, answer=str)
GUESTBOOK = Service.keyed(
    "guestbook", commands=Sign, value=str, reply=str, apply=apply, operations=operations_of(ROUTER.endpoints)
)


def signatures(*callers: Caller | None) -> list[Request]:
    return [attributed(Request(NO_ID, encode_value(Sign(str(n)))), caller) for n, caller in enumerate(callers)]


async def payloads(node) -> list[bytes]:
    return [each.payload for each in await node.replicas[0].replica.storage.log.read(after=START, limit=100)]


def test_every_route_of_a_follower_passes_the_caller_and_messages_have_none(tmp_path) -> None:
    async def main() -> None:
        shared = SharedMemory()
        async with (
            asyncio.timeout(60),
            secured(GUESTBOOK, tmp_path, shared.engine()) as one,
            secured(GUESTBOOK, tmp_path, shared.engine()) as other,
        ):
            ada, post = await other.key("ada", "client"), other.http.post
            assert not other.node.replicas[0].leads
            assert (await post("/signatures", json={"page": "a", "forwards": True}, headers=ada)).json() == "key:ada"
            assert (await post("/commands/Sign", json={"page": "b"}, headers=ada)).json()["reply"] == "key:ada"
            batch = await post("/commands", json=[{"type": "Sign", "page": "c"}] * 2, headers=other.admin)
            assert batch.json()["replies"] == ["key:admin"] * 2
            assert (await other.node.call(Sign("d"))).value == "nobody"
            wait = Wait()
            while (await one.node.get("a again")).value is None:
                await wait.pause()
            for node in one.node, other.node:
                names = [(await node.get(page)).value for page in ("a", "c", "a again")]
                assert names == ["key:ada", "key:admin", "nobody"]

    asyncio.run(main())


def test_a_record_stores_each_caller_once_and_a_crash_replays_the_same_state(tmp_path) -> None:
    async def main() -> None:
        async with open_node(GUESTBOOK, open_engine(f"sqlite:{tmp_path}/data")) as node:
            await node.submit(signatures(ADA, None, BOB, msgspec.structs.replace(ADA, scopes=()), ADA))
            record = (await payloads(node))[-1]
            assert (record.count(b"key:ada"), record.count(b"patient/")) == (1, 0)
            shutil.copytree(tmp_path / "data", tmp_path / "crashed")
        async with open_node(GUESTBOOK, open_engine(f"sqlite:{tmp_path}/crashed")) as node:
            names = [(await node.get(str(page))).value for page in range(5)]
            assert names == ["key:ada", "nobody", "jwt:bob", "key:ada", "key:ada"]
            with pytest.raises(Rejected, match="Invalid caller"):
                await node.call(Sign("a"), caller=Caller(5))

    asyncio.run(main())


def test_without_access_control_a_record_has_only_ids_and_commands() -> None:
    async def main() -> None:
        async with client_of(GUESTBOOK) as (http, node):
            response = await http.post("/signatures", json={"page": "a"}, headers={"authorization": "Bearer x"})
            assert response.json() == "nobody"
            record = (await payloads(node))[-1]
            assert encode_value([(NO_ID, encode_value(Sign("a")))]) in record
            assert b"callers" not in record

    asyncio.run(main())


def test_a_stored_log_replays_with_its_callers_and_a_program_without_the_note_refuses_it() -> None:
    records = records_in(SAMPLE, machine_version_max=1)
    partition = Partition(GUESTBOOK.machine(MemorySegmentStore(), PartitionId("guestbook")))
    assert all(partition.admit(each) for each in records)
    replies = [partition.apply(each) for each in records][-1]
    assert [msgspec.msgpack.decode(each) for each in replies] == ["key:ada", "nobody", "jwt:bob", "key:ada"]
    record = records[-1].record
    assert record.kind is Kind.BATCH
    assert decode_record(START, encode_record(record)[0], machine_version_max=1).record == record
    [note] = [each for each in record.notes if isinstance(each, Callers)]
    assert note == Callers([msgspec.structs.replace(ADA, scopes=()), BOB], [1, 0, 2, 1])
    first, *others = [each for each in get_args(Note) if each is not Callers]
    for each in others:
        first |= each
    with pytest.raises(msgspec.ValidationError):
        msgspec.msgpack.decode(encode_value(note), type=first)


def test_a_leader_that_knows_no_callers_cannot_read_a_request_with_one() -> None:
    async def main() -> None:
        transport = MemoryRpcTransport()

        async def older_leader(question: bytes) -> bytes:
            try:
                asked = msgspec.msgpack.decode(question, type=Submit | Ping)
            except msgspec.ValidationError:
                return encode_value({"raised": {"error": "Rejected", "message": "Update both."}})
            return encode_value({"value": None if asked == Ping() else {"replies": [b""], "position": 1}})

        async with transport.answering("guestbook/0", older_leader):
            remote = RemotePartition("guestbook/0", transport)
            assert (await remote.submit(signatures(None))).position == 1
            with pytest.raises(Rejected, match="Update both"):
                await remote.submit(signatures(ADA))

    asyncio.run(main())
