"""Nodes go on when JetStream's storage fills, keep no more in it than they need, and say how the servers are."""

import asyncio
import os
import shutil
import signal
from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager, suppress
from pathlib import Path
from time import monotonic
from typing import Any

import msgspec
import pytest
from click.testing import CliRunner
from nats.aio.msg import Msg

from ropewalk import Applied, Entry, Service, open_node
from ropewalk.cli.admin.servers import remove_server
from ropewalk.core.chain import START, Position
from ropewalk.errors import Damaged, NotAccepted, OutcomeUnknown, Rejected
from ropewalk.host.ports import claim_ports
from ropewalk.host.retry_loops import retry
from ropewalk.http.builtin_routes.health import health_of
from ropewalk.runtime.partition.recovery import has_records_after
from ropewalk.storage.nats.capacity import Capacity
from ropewalk.storage.nats.connection import connect
from ropewalk.storage.nats.engine import NatsEngine, open_nats
from ropewalk.storage.nats.local_servers import LocalServers, Ports
from ropewalk.storage.nats.log import NatsLog, names_of
from ropewalk.storage.nats.reports import Peer, RaftGroup, ServerReport, server_warnings
from ropewalk.storage.ports.log import Log, LogFull, Trimmed
from tests.runtime.served import Add, counters
from tests.storage.journals import BOUNDS, Note, journals, noted
from tests.support.waiting import Wait, pause, until

LIMITED = {"sync_interval: always": "sync_interval: always, max_file_store: 4MB"}
LARGE = bytes(1_100_000)


class Upload(msgspec.Struct, frozen=True, tag=True):
    content: bytes


class EditedServers(LocalServers):
    """Servers whose configuration has some texts replaced."""

    def __init__(self, folder: Path, count: int, edits: dict[str, str]) -> None:
        ports = iter(claim_ports(3 * count))
        super().__init__(folder, [Ports(next(ports), next(ports), next(ports)) for _ in range(count)])
        self._edits = edits

    def config_of(self, number: int) -> str:
        config = super().config_of(number)
        for old, new in self._edits.items():
            config = config.replace(old, new)
        return config

    def engine(self, name: str, options: str = "") -> NatsEngine:
        folder = self._folder / name
        return open_nats(
            f"nats://{self.addresses[0]}?monitor=off&replicas={len(self.addresses)}&name={name}&folder={folder}{options}"
        )


@contextmanager
def running(folder: Path, edits: dict[str, str], count: int = 1) -> Iterator[EditedServers]:
    servers = EditedServers(folder, count, edits)
    try:
        asyncio.run(servers.start_all())
        yield servers
    finally:
        servers.stop_all()


async def fill(log: Log, size: int = 200_000) -> tuple[Position, str]:
    """Append until that fails. Return the last position and the error."""
    last = START
    for _ in range(200):
        try:
            last = await log.append(bytes(size))
        except (NotAccepted, OutcomeUnknown) as error:
            return last, str(error)
    raise AssertionError("the storage has no limit")


@asynccontextmanager
async def closing(engine: NatsEngine) -> AsyncIterator[NatsEngine]:
    try:
        yield engine
    finally:
        await engine.close()


async def ask(servers: LocalServers, verb: str, body: object = None) -> Mapping[str, Any]:
    connection = await connect(servers.urls_from(0), name="test", timeout_s=5)
    try:
        return await connection.api(verb, body)
    finally:
        await connection.close()


def account(limits: str) -> dict[str, str]:
    users = "users: [{user: u, password: p}]"
    return {"ping_max: 2": f"ping_max: 2\nno_auth_user: u\naccounts {{ A {{ jetstream {{ {limits} }}, {users} }} }}"}


@pytest.mark.parametrize(
    ("edits", "setting"),
    [(LIMITED, "max_file_store"), (account("max_file: 4MB"), "max_file")],
    ids=["server", "account"],
)
def test_at_the_limit_only_nodes_that_run_hold_a_log_back(
    edits: dict[str, str], setting: str, tmp_path: Path
) -> None:
    async def main(servers: EditedServers) -> None:
        async with closing(servers.engine("writer")) as writer:
            log = (await writer.open("books", 0)).log
            async with closing(servers.engine("slow")) as slow:
                await slow.open("books", 0)
                last, error = await fill(log)
                assert setting in error
                assert setting in writer.warnings[0]
                await log.trim(through=last)
                assert await log.read(after=START, limit=1)
            await log.trim(through=last)
            with pytest.raises(Trimmed):
                await log.read(after=START, limit=1)
            assert await log.append(bytes(200_000)) == last + 1

    with running(tmp_path, edits) as servers:
        asyncio.run(main(servers))


def test_a_node_starts_while_storage_is_full_and_leads_when_there_is_room(tmp_path: Path) -> None:
    async def main(servers: EditedServers) -> None:
        async with open_node(counters(), servers.engine("a"), check=False) as node:
            await node.call(Add("visits", 1))
        async with closing(servers.engine("filler")) as filler:
            log = (await filler.open("filler", 0)).log
            last, _ = await fill(log)
            async with open_node(counters(), servers.engine("a"), check=False) as node, asyncio.timeout(60):
                assert "max_file_store" in health_of(node).warnings[0]
                await log.trim(through=last)
                await until(lambda: node.replicas[0].leads)
                assert (await node.call(Add("visits", 1))).value == 2

    with running(tmp_path, LIMITED) as servers:
        asyncio.run(main(servers))


@pytest.mark.parametrize("names", ["a", "ab"], ids=["alone", "with a follower"])
def test_writes_resume_when_storage_fills_before_the_first_snapshot(names: str, tmp_path: Path) -> None:
    def service() -> Service:
        def apply(state: Mapping[str, int], entry: Entry[Upload]) -> Applied[int]:
            return Applied(state.get("count", 0) + 1, {"count": state.get("count", 0) + 1})

        return Service.keyed("uploads", commands=Upload, value=int, reply=int, apply=apply, key=lambda _: "count")

    async def main(servers: EditedServers) -> None:
        count, refusals = 0, 0
        async with AsyncExitStack() as stack, asyncio.timeout(60):
            nodes = [
                await stack.enter_async_context(open_node(service(), servers.engine(name), check=False))
                for name in names
            ]
            while count < 60:
                try:
                    await nodes[0].call(Upload(os.urandom(100_000)), request_id=f"upload-{count}")
                    count += 1
                except NotAccepted:
                    refusals += 1
                    await pause()
        assert refusals
        async with open_node(service(), servers.engine(names[-1]), check=False) as node:
            assert (await node.call(Upload(b""))).value == 61

    with running(tmp_path, LIMITED) as servers:
        asyncio.run(main(servers))


def test_a_full_log_is_trimmed_although_its_checkpoint_does_not_fit_beside_it(tmp_path: Path) -> None:
    async def main(servers: EditedServers) -> None:
        async with asyncio.timeout(90), open_node(journals(), servers.engine("a"), check=False) as node:
            partition, number = node.replicas[0], 0
            storage = partition.replica.storage
            assert storage.archive is not None
            # The state has 2.5 MB, and the records that lead to it have 3 MB.
            while number < 120 or await has_records_after(storage.log, START):
                try:
                    await node.call(Note(number, os.urandom(25_000)), request_id=f"note-{number}")
                    number += 1
                except NotAccepted:
                    await pause()
            # The engine is enough once the log continues its checkpoint. A newer one may not fit beside that.
            wait = Wait()
            while not await has_records_after(
                storage.log, max((await storage.archive.catalog()).positions or [START])
            ):
                await wait.pause()
        shutil.rmtree(tmp_path / "a")
        async with open_node(journals(), servers.engine("a"), check=False) as node:
            # A strong read appends a record, which is refused while an upload fills the account.
            assert await retry(lambda: noted(node), pause_s=0.05, on=LogFull, within_s=60) == list(range(number))

    with running(tmp_path, account("max_file: 4MB")) as servers:
        asyncio.run(main(servers))


@pytest.mark.parametrize(
    ("limits", "options", "advice"),
    [("max_streams: 2", "", "Raise its max_streams"), ("max_file: 1GB", "&checkpoint_bytes=1MB", "checkpoint_bytes")],
    ids=["no stream", "a small stream"],
)
def test_a_log_is_not_trimmed_while_nats_refuses_its_checkpoints(
    limits: str, options: str, advice: str, tmp_path: Path
) -> None:
    async def main(servers: EditedServers) -> None:
        engine = servers.engine("a", options)
        async with asyncio.timeout(60), open_node(journals(), engine, bounds=BOUNDS, check=False) as node:
            partition = node.replicas[0]
            for number in range(4):
                await node.call(Note(number, bytes(1_100_000)))
                await partition.replica.checkpoints.wait_saved()
            await until(lambda: partition.snapshot_failure is not None)
            assert advice in str(partition.snapshot_failure)
            assert await has_records_after(partition.replica.storage.log, START)
        if options:
            engine = servers.engine("a", "&checkpoint_bytes=20MB")
            async with asyncio.timeout(60), open_node(journals(), engine, check=False) as node:
                archive = node.replicas[0].replica.storage.archive
                wait = Wait()
                while archive is None or not await archive.positions():
                    await wait.pause()

    with running(tmp_path, account(limits)) as servers:
        asyncio.run(main(servers))


def test_a_hold_that_full_storage_refused_is_stored_when_there_is_room(tmp_path: Path) -> None:
    async def main(servers: EditedServers) -> None:
        async with closing(servers.engine("writer")) as writer, closing(servers.engine("late")) as late:
            log = (await writer.open("books", 0)).log
            last, _ = await fill(log)
            await late.open("books", 0)
            await log.trim(through=last)
            await late.inspect_servers()
            await log.trim(through=await log.append(b"record"))
            assert await log.read(after=last, limit=1)

    with running(tmp_path, LIMITED) as servers:
        asyncio.run(main(servers))


def test_three_servers_stay_below_their_limit_and_an_absent_node_returns_with_a_snapshot(tmp_path: Path) -> None:
    async def main(servers: EditedServers) -> None:
        monitor, key = f"&monitor={','.join(servers.monitors)}", "k" * 200

        async with closing(servers.engine("away")) as away:
            await away.open("counters", 0)
        async with closing(servers.engine("filler", monitor)) as filler, asyncio.timeout(90):
            filled = (await filler.open("filler", 0)).log
            last, error = await fill(filled)
            assert "of its max_file_store of 4 MiB" in error
            assert "Raise max_file_store" in filler.warnings[0]
            with pytest.raises(LogFull):
                await filled.append(bytes(200_000))
            async with open_node(counters(), servers.engine("a", monitor), check=False) as node:
                total, log = 0, node.replicas[0].replica.storage.log
                with suppress(Trimmed):
                    wait = Wait()
                    while await log.read(after=START, limit=1):
                        await node.call(Add(key, 1))
                        total += 1
                        await wait.pause()
                async with open_node(counters(), servers.engine("away", monitor), check=False) as returned:
                    assert (await returned.call(Add(key, 1))).value == total + 1
                    assert returned.replicas[0].replica.checkpoints.newest > START
            await filled.trim(through=last)
            while filler.warnings:
                await filler.inspect_servers()
            await filled.append(bytes(200_000))
            servers.signal(2, signal.SIGTERM)
            wait = Wait()
            while not filler.warnings:
                await filler.inspect_servers()
                await wait.pause()
            assert "server-2. If one more fails, no node can start: NATS needs 2 of 3." in filler.warnings[0]

    with running(tmp_path, LIMITED, 3) as servers:
        asyncio.run(main(servers))


def test_servers_that_were_scaled_away_or_have_a_full_disk_are_named() -> None:
    peers = [Peer("b"), Peer("c"), Peer("d", offline=True), Peer("e", active=60 * 10**9)]
    [warning] = server_warnings([ServerReport("a", meta_cluster=RaftGroup("a", peers, 5))], RaftGroup())
    assert "d, e. If one more fails, no node can start: NATS needs 3 of 5." in warning
    # A follower does not hear from the other followers.
    [warning] = server_warnings([ServerReport("a", meta_cluster=RaftGroup("b", peers, 5))], RaftGroup())
    assert ": d. Start them" in warning
    [warning] = server_warnings([ServerReport("a", disabled=True)], RaftGroup())
    assert warning.startswith("The NATS server a has turned JetStream off")
    [warning] = server_warnings([], RaftGroup("", peers))
    assert "max_file_store" in warning


def test_only_a_stopped_server_is_removed_and_only_while_three_are_left(tmp_path: Path) -> None:
    system = 'ping_max: 2\naccounts { "$SYS" { users: [{ user: admin, password: secret }] } }'

    def remove(servers: EditedServers, name: str, login: str = "admin:secret@") -> str:
        done = CliRunner().invoke(remove_server, [name, "--nats", f"nats://{login}{servers.addresses[0]}"])
        return str(done.exception or done.output)

    def wait_for(servers: EditedServers, name: str, expected: str) -> None:
        ends_s = monotonic() + 60
        wait = Wait()
        while expected not in (said := remove(servers, name)):
            assert monotonic() < ends_s, said
            wait.pause_sync()

    with running(tmp_path, {"ping_max: 2": system}, 4) as servers:
        wait_for(servers, "other", "Its servers are server-0, server-1, server-2, server-3.")
        assert "must name a user of the system account" in remove(servers, "server-3", login="")
        assert "server-3 runs. Stop it first" in remove(servers, "server-3")
        servers.signal(3, signal.SIGTERM)
        wait_for(servers, "server-3", "server-3 is removed. NATS has 3 servers.")
        servers.signal(2, signal.SIGTERM)
        wait_for(servers, "server-2", "NATS has only 3 servers.")


def test_an_account_that_requires_max_bytes_keeps_every_record(tmp_path: Path) -> None:
    stream = names_of("books", 0).stream

    async def max_bytes_with(servers: EditedServers, options: str) -> int:
        async with closing(servers.engine("a", options)) as engine:
            assert await (await engine.open("books", 0)).log.read(after=START, limit=1)
        return int((await ask(servers, f"STREAM.INFO.{stream}"))["config"]["max_bytes"])

    async def main(servers: EditedServers) -> None:
        async with closing(servers.engine("a", "&max_bytes=2MB")) as engine:
            _, error = await fill((await engine.open("books", 0)).log)
            assert "Raise max_bytes" in error
            await engine.inspect_servers()
            assert engine.warnings[0].startswith(f"The NATS stream {stream} uses 9")
        assert await max_bytes_with(servers, "&max_bytes=1MB") == 2 * 2**20
        assert await max_bytes_with(servers, "&max_bytes=3MB") == 3 * 2**20
        with pytest.raises(Rejected, match="Put a smaller max_bytes"):
            await max_bytes_with(servers, "&max_bytes=1GB")
        async with closing(servers.engine("a")) as engine:
            await engine.open("other", 0)
        assert (await ask(servers, "STREAM.INFO.rw_other_0000"))["config"]["max_bytes"] == 4 * 2**20

    with running(tmp_path, account("max_bytes_required: true, disk_max_stream_bytes: 4MB")) as servers:
        asyncio.run(main(servers))
    with pytest.raises(Rejected, match="not a size such as 256MB"):
        open_nats("nats://a?max_bytes=12")


def test_pieces_are_purged_with_their_records_and_no_others(tmp_path: Path) -> None:
    names = names_of("books", 0)
    pieces = f"{names.stream}_pieces"

    async def first_piece(servers: EditedServers) -> int:
        return int((await ask(servers, f"STREAM.INFO.{pieces}"))["state"]["first_seq"])

    async def main(servers: EditedServers) -> None:
        async with closing(servers.engine("a")) as engine:
            log = (await engine.open("books", 0)).log
            first, second = await log.append(LARGE), await log.append(LARGE)
            # Piece 5 is another writer's, whose record has yet to land.
            other = await connect(servers.urls_from(0), name="other", timeout_s=5)
            await other.request(f"{names.subject}.pieces", b"piece")
            await other.close()
            third, fourth = await log.append(LARGE), await log.append(LARGE)
            await log.trim(through=first)
            assert await first_piece(servers) == 3
            assert [each.payload for each in await log.read(after=first, limit=1)] == [LARGE]
            await log.trim(through=third)
            assert (second, await first_piece(servers)) == (2, 5)
            await ask(servers, f"STREAM.PURGE.{pieces}")
            with pytest.raises(Damaged, match=f"piece 8 of the record at position {fourth} is missing"):
                await log.read(after=third, limit=1)

    with running(tmp_path, {"max_payload: 8MB": "max_payload: 1MB"}) as servers:
        asyncio.run(main(servers))


def test_pieces_of_unread_records_and_of_refused_appends_are_purged(tmp_path: Path) -> None:
    async def main(servers: EditedServers) -> None:
        async with closing(servers.engine("a")) as engine:
            log = (await engine.open("books", 0)).log
            first, second = await log.append(LARGE), await log.append(LARGE)
        async with closing(servers.engine("a")) as engine:
            log = (await engine.open("books", 0)).log
            with pytest.raises(LogFull):
                await log.append(LARGE * 3)
            await log.trim(through=first)
            assert [each.payload for each in await log.read(after=first, limit=1)] == [LARGE]
            await log.trim(through=second)
            assert (await ask(servers, "STREAM.INFO.rw_books_0000_pieces"))["state"]["messages"] == 0
            await log.append(LARGE * 3)

    with running(tmp_path, LIMITED | {"max_payload: 8MB": "max_payload: 1MB"}) as servers:
        asyncio.run(main(servers))


def test_old_pieces_without_a_record_are_purged_up_to_those_of_an_unread_record(tmp_path: Path) -> None:
    names = names_of("books", 0)

    async def release(through: Position) -> Position:
        return through

    async def no_reports() -> list[ServerReport]:
        return []

    async def main(servers: EditedServers) -> None:
        async with closing(servers.engine("a")) as engine:
            written = (await engine.open("books", 0)).log
            first, second = await written.append(LARGE), await written.append(LARGE)
        # As 0.2.0 trimmed: the record, but not its pieces.
        await ask(servers, f"STREAM.PURGE.{names.stream}", {"seq": second})
        connection, capacity = await connect(servers.urls_from(0), name="b", timeout_s=5), Capacity(no_reports)
        capacity.nearly_full.set()
        for orphaned_s, first_piece in ((300, 1), (0, 3)):
            log = NatsLog(connection, names, replicas=1, release=release, capacity=capacity, orphaned_s=orphaned_s)
            await log.open()
            await log.trim(through=first)
            assert (await ask(servers, f"STREAM.INFO.{names.stream}_pieces"))["state"]["first_seq"] == first_piece
            assert [each.payload for each in await log.read(after=first, limit=1)] == [LARGE]
        await connection.close()

    with running(tmp_path, {"max_payload: 8MB": "max_payload: 1MB"}) as servers:
        asyncio.run(main(servers))


def test_a_piece_that_no_replica_gives_is_read_from_the_leader(tmp_path: Path) -> None:
    pieces = f"{names_of('books', 0).stream}_pieces"

    async def main(servers: EditedServers) -> None:
        async with closing(servers.engine("a")) as engine:
            log = (await engine.open("books", 0)).log
            await log.append(LARGE)
            config = (await ask(servers, f"STREAM.INFO.{pieces}"))["config"]
            await ask(servers, f"STREAM.UPDATE.{pieces}", config | {"allow_direct": False})
            lagging = await connect(servers.urls_from(0), name="lagging", timeout_s=5)

            async def not_found(message: Msg) -> None:
                await lagging.client.publish(message.reply, headers={"Status": "404"})

            await lagging.client.subscribe(f"$JS.API.DIRECT.GET.{pieces}", cb=not_found)
            await lagging.client.flush()
            assert [each.payload for each in await log.read(after=START, limit=1)] == [LARGE]
            await lagging.close()

    with running(tmp_path, {"max_payload: 8MB": "max_payload: 1MB"}) as servers:
        asyncio.run(main(servers))
