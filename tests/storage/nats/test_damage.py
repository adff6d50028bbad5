"""Whatever a server makes of a log, a node that reads it says which record is wrong, and serves nothing."""

import asyncio
import signal
from collections.abc import Callable, Sequence
from itertools import count
from pathlib import Path

import msgspec
import pytest

from ropewalk import open_engine, open_node
from ropewalk.core.chain import START
from ropewalk.errors import Damaged
from ropewalk.storage.nats.connection import connect
from ropewalk.storage.nats.engine import NatsEngine
from ropewalk.storage.nats.local_servers import LocalServers
from ropewalk.storage.nats.log import NatsLog, names_of
from tests.runtime.served import Add, counters
from tests.storage.conformance.ports import payloads
from tests.support.waiting import Wait

WRONG = 5
NUMBERS = count()


def changed(records: Sequence[bytes], _: Sequence[bytes]) -> list[bytes]:
    """One bit of a record is another one."""
    record = bytearray(records[WRONG - 1])
    record[-1] ^= 1
    return [*records[: WRONG - 1], bytes(record), *records[WRONG:]]


def forked(records: Sequence[bytes], others: Sequence[bytes]) -> list[bytes]:
    """From a record on the log is that of another history, of which each record is as it was written."""
    return [*records[: WRONG - 1], *others[WRONG - 1 :]]


def holed(records: Sequence[bytes], _: Sequence[bytes]) -> list[bytes]:
    """All of them: one is deleted afterwards."""
    return [*records]


@pytest.mark.parametrize("streams", [1, 2])
def test_a_damaged_copy_on_one_server_is_found_while_the_service_runs(
    streams: int, three_servers: LocalServers, tmp_path: Path
) -> None:
    """What the server can't read from its disk it leaves out, as if it had never been there."""
    hosts = ",".join(three_servers.addresses)
    service = msgspec.structs.replace(counters(), name=f"copied{next(NUMBERS)}")
    url = f"nats://{hosts}?monitor=off&folder={tmp_path}&streams={streams}"

    async def main() -> None:
        async with open_node(service, open_engine(url), check=False) as node:
            for _ in range(10):
                await node.call(Add("visits", 1))
            [before] = await node.cluster.verify()
            assert before.is_equal
            assert not before.damaged
            record = (await payloads(node.replicas[0].replica.storage.log))[WRONG - 1]
            damage(three_servers, names_of(service.name, 0).stream, record)
            await three_servers.wait_ready()
            async with asyncio.timeout(90):
                # As long as another copy has answered each time.
                wait = Wait()
                while not (verified := (await node.cluster.verify())[0]).damaged:
                    await wait.pause()
            assert f"the record at position {WRONG} is missing" in verified.damaged[node.cluster.name]

    asyncio.run(main())


def test_a_follower_reads_from_another_copy_what_its_own_server_lacks(
    three_servers: LocalServers, tmp_path: Path
) -> None:
    records = [b"record %d" % number for number in range(1, 11)]
    name = f"lacking{next(NUMBERS)}"

    async def main() -> None:
        urls = [f"nats://{address}" for address in three_servers.addresses]
        leading = NatsEngine(urls, tmp_path / "leading", name="leading", streams=1)
        writing = (await leading.open(name, 0)).log
        for record in records:
            await writing.append(record)
        damage(three_servers, names_of(name, 0).stream, records[WRONG - 1])
        await three_servers.wait_ready()
        # Its server answers its reads, as soon as it takes part again.
        follower = NatsEngine(urls[-1:], tmp_path / "following", name="following", streams=1)
        following = (await follower.open(name, 0)).log
        assert isinstance(following, NatsLog)
        async with asyncio.timeout(90):
            wait = Wait()
            while not following.lacking:
                assert await payloads(following) == records
                await wait.pause()
        assert following.lacking == {WRONG}
        await writing.append(b"next")
        assert await payloads(following) == [*records, b"next"]
        await follower.close()
        await leading.close()

    asyncio.run(main())


def damage(servers: LocalServers, stream: str, record: bytes) -> None:
    """Change a byte of a record in the files of the last server, in either stream, while it is stopped."""
    last = len(servers.addresses) - 1
    servers.signal(last, signal.SIGTERM)
    files = [file for file in servers.folder_of(last).glob(f"**/{stream}*/msgs/*.blk") if record in file.read_bytes()]
    assert files
    for file in files:
        file.write_bytes(file.read_bytes().replace(record, record[:-1] + bytes([record[-1] ^ 1])))
    servers.start(last)


@pytest.mark.parametrize(
    ("spoil", "told"),
    [
        (changed, f"The record at position {WRONG} is damaged"),
        (forked, f"The record at position {WRONG} does not fit the record before it"),
        (holed, f"the record at position {WRONG} is missing"),
    ],
)
def test_a_wrong_record_is_named_by_its_position(
    spoil: Callable[[Sequence[bytes], Sequence[bytes]], list[bytes]],
    told: str,
    one_server: LocalServers,
    tmp_path: Path,
) -> None:
    [host] = one_server.addresses

    def url(folder: str) -> str:
        return f"nats://{host}?monitor=off&replicas=1&folder={tmp_path / folder}"

    async def history(amount: int) -> list[bytes]:
        """The log of a service that was asked ten times."""
        service = msgspec.structs.replace(counters(), name=f"history{next(NUMBERS)}")
        async with open_node(service, open_engine(url(service.name)), check=False) as node:
            for _ in range(10):
                await node.call(Add("visits", amount))
            return await payloads(node.replicas[0].replica.storage.log, after=START)

    async def main() -> None:
        spoiled = msgspec.structs.replace(counters(), name=f"spoiled{next(NUMBERS)}")
        names = names_of(spoiled.name, 0)
        records = spoil(await history(1), await history(2))
        connection = await connect([f"nats://{host}"], name="spoiler", timeout_s=5)
        # Without `deny_delete`, which ours have.
        made = {"name": names.stream, "subjects": [names.subject], "num_replicas": 1, "storage": "file"}
        await connection.api(f"STREAM.CREATE.{names.stream}", made)
        for record in records:
            await connection.request(names.subject, record)
        if spoil is holed:
            await connection.api(f"STREAM.MSG.DELETE.{names.stream}", {"seq": WRONG})
        await connection.close()
        with pytest.raises(Damaged, match=told):
            async with open_node(spoiled, open_engine(url("spoiled")), check=False):
                pass

    asyncio.run(main())
