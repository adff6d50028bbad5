"""The NATS engine: logs and checkpoints in a NATS cluster, and snapshots and segment stores in a local folder.

    nats://a,b,c?replicas=3&folder=ropewalk-nats&name=host-a&monitor=a:8222

With `monitor=HOST:PORT,HOST:PORT`, the servers' monitoring ports are queried for whether they sync every write. No
other interface reports that, so a URL needs them. With `monitor=off` it is `unverified`. They also report storage
usage (`ropewalk.storage.nats.capacity`). `max_bytes=256MB` limits each stream of a log, and `checkpoint_bytes=2GB`
the stream of checkpoints (`ropewalk.storage.nats.chunk_store`). With `checkpoints=off`, NATS holds only logs.

A replicated log has two streams, so that writes continue while NATS elects a leader for one of them
(`ropewalk.storage.nats.failover_log`). With `streams=1` it has one, unless it already has two.

`namespace` isolates clusters (`ropewalk.storage.local.namespaces`). The options for TLS and logins are in
`ropewalk.storage.nats.security`.

`name` identifies this node, and must be unique and stable across restarts. By default it is derived from the host and
folder names.

Checked by: tests/storage/nats/test_engine.py, tests/storage/nats/test_capacity.py
"""

import asyncio
import logging
import re
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from math import inf
from pathlib import Path
from typing import Final
from urllib.parse import parse_qsl, urlsplit

import msgspec
from nats.aio.msg import Msg
from nats.errors import Error

from ropewalk.core.chain import START
from ropewalk.errors import NotAccepted, OutcomeUnknown, Rejected, RopewalkError
from ropewalk.host.folders import exists
from ropewalk.host.tasks import background_tasks
from ropewalk.net.heartbeat_channel import SendHeartbeat
from ropewalk.net.rpc import RpcTransport
from ropewalk.net.tcp_rpc import parse_listen
from ropewalk.net.urls import split_servers_url
from ropewalk.storage.local.files import FileSegmentStore, FileSnapshots
from ropewalk.storage.local.namespaces import FirstStart, lock_folder, nats_prefix
from ropewalk.storage.local.roster import delete_replica_folder, replica_folder
from ropewalk.storage.nats import FOLDER
from ropewalk.storage.nats.capacity import Capacity, Usage, account_usage
from ropewalk.storage.nats.chunk_store import CheckpointStream, NatsChunkStore
from ropewalk.storage.nats.connection import (
    Connection,
    Refused,
    addresses_of,
    check_syncs,
    connect,
    heeding_cancellation,
)
from ropewalk.storage.nats.failover_log import NatsFailoverLog, NatsSingleLog
from ropewalk.storage.nats.log import Names, is_there, names_of, second_of
from ropewalk.storage.nats.reports import AccountReport, Monitors, RaftGroup, ServerReport, server_warnings
from ropewalk.storage.nats.retention import HOMES, IDENTITY, Members
from ropewalk.storage.nats.rpc import NatsRpcTransport
from ropewalk.storage.nats.security import OPTIONS, Security
from ropewalk.storage.nats.streams import NO_STREAM, TooFewServers, warn_of_absent_replicas
from ropewalk.storage.ports.checkpoint_archive import CheckpointArchive
from ropewalk.storage.ports.engine import Storage
from ropewalk.storage.ports.snapshots import StoredSnapshots
from ropewalk.storage.transfer.snapshot_transfer import RemoteSnapshots, SnapshotServer, check_name, member_of

LOG = logging.getLogger("ropewalk")


_PORT: Final = 4222
_TIMEOUT_S: Final = 2.0

_ELECTION_S: Final = 30.0
"""How long a start waits for the servers to elect leaders: usually 4 to 9 seconds."""

_USUAL_S: Final = 10.0
"""After this time, a starting node logs what it is waiting for."""

RETURN_S: Final = 15.0
"""How long a server that has just connected may count as offline: until it sends its statistics, every 10 seconds."""

_AGAIN_S: Final = 0.2

_NAME: Final = re.compile(r"[A-Za-z0-9-]+")

_CHECK_AGAIN_S: Final = 5.0
"""The retry interval for a monitoring port that did not respond at startup."""

_WATCH_S: Final = 5.0
"""How often a node inspects the servers and their storage."""

_WATCH_FULL_S: Final = 1.0
"""The inspection interval while storage is nearly full."""

_SIZE: Final = re.compile(r"([1-9][0-9]{0,5})(MB|GB)")
_UNITS: Final = {"MB": 2**20, "GB": 2**30}
"""Size units, as in a NATS server's configuration."""

_UNREADABLE: Final = (
    "Invalid URL of NATS. It is not shown, since it may contain a password. Use nats://USER:PASSWORD@HOST:PORT,HOST"
    "?folder=FOLDER&name=NODE, and encode special characters of the password: %40 for @, %2F for /, %2C for a comma, "
    "%3F for ?, %23 for #, %5B for [, %5D for ], %25 for %."
)

_NO_MONITOR: Final = (
    "By default, a NATS server loses up to two minutes of acknowledged writes in a power failure. Set "
    "`sync_interval: always` and `http: 8222` on each server, and add its monitoring port to the URL, as in "
    "monitor=127.0.0.1:8222, so that Ropewalk can verify that. To start without this check, add monitor=off."
)

_ELECTING: Final = frozenset({10008, 10009, 10118})
"""JetStream's error codes during an election: temporarily unavailable, not leader, stream offline."""


class NatsEngine:
    """An engine with logs on a NATS cluster, and snapshots and segments in this node's folder."""

    def __init__(
        self,
        servers: list[str],
        folder: Path,
        *,
        replicas: int = 3,
        timeout_s: float = _TIMEOUT_S,
        name: str | None = None,
        monitors: Sequence[str] = (),
        streams: int | None = None,
        namespace: str | None = None,
        max_bytes: int | None = None,
        security: Security | None = None,
        holds_checkpoints: bool = True,
        checkpoint_bytes: int | None = None,
        listen: tuple[str, int] = ("", 0),
    ) -> None:
        self._holds_checkpoints = holds_checkpoints
        self._checkpoint_bytes = checkpoint_bytes
        self._checkpoints: CheckpointStream | None = None
        self._security = security
        self._prefix = nats_prefix(namespace)
        self._servers = servers
        self._folder = folder
        self._replicas = replicas
        self._timeout_s = timeout_s
        self._monitors = monitors
        self._unverified = [] if monitors else ["whether the servers' sync_interval is `always`"]
        self._streams = streams or (2 if replicas > 1 else 1)
        self._needs_two = streams == 2
        self._lock = lock_folder(folder, namespace)
        self._connection: Connection | None = None
        self._answering = AsyncExitStack()
        self._opened: defaultdict[tuple[str, int], AsyncExitStack] = defaultdict(AsyncExitStack)
        """The subscriptions of each open partition."""
        self._has_opened = False
        self.member = name or member_of(folder)
        self._first_start = FirstStart(folder, self.member, f"NATS at {addresses_of(servers)}", namespace)
        self._nats_switchboard = NatsRpcTransport(self._connected, self._prefix, listen)
        self.switchboard: RpcTransport = self._nats_switchboard
        self.heartbeat_listeners: list[Callable[[bytes], None]] = []
        self._heartbeat_subject = f"{self._prefix}.call._heartbeats"
        self._max_bytes = max_bytes
        self._reports = Monitors(monitors, security)
        self._capacity = Capacity(self._reports.read_responsive)
        self._server_warnings: Sequence[str] = ()
        self._members = Members(
            self._connected,
            self.member,
            replicas=replicas,
            switchboard=self.switchboard,
            capacity=self._capacity,
            prefix=self._prefix,
        )
        self.identity_register = _NatsRegister(self._members, self._connected)

    @property
    def folder(self) -> Path:
        """The folder that holds this node's snapshots and blobs."""
        return self._folder

    @property
    def free_log_bytes(self) -> int | None:
        """The free storage of the fullest monitored server, if any."""
        return self._capacity.free_bytes

    @property
    def unverified(self) -> Sequence[str]:
        """The requirements on the servers that are not yet verified. The same list is updated in place."""
        return self._unverified

    @property
    def warnings(self) -> Sequence[str]:
        """Return warnings about the NATS servers and their storage, as of a few seconds ago."""
        return [*self._capacity.warnings, *self._server_warnings]

    @property
    def server(self) -> str:
        """The name of the local server (the first in the URL) while connected to it, else empty."""
        connection = self._connection
        return connection.at if connection is not None and connection.is_at(self._servers[0]) else ""

    async def open(self, service: str, partition: int) -> Storage:
        """Open the storage of one partition, creating it if it is new."""
        try:
            return await self._open(service, partition)
        except (NotAccepted, OutcomeUnknown) as error:
            error.args = (" ".join([str(error), *self.warnings]),)
            raise

    async def _open(self, service: str, partition: int) -> Storage:
        names = names_of(service, partition, self._prefix)
        connection = await self._connected()
        if not self._has_opened:
            await check_name(self.switchboard, f"{names.stream}/{self.member}", member=self.member)
            self._has_opened = True
        log = await self._open_log(connection, names)
        opened = self._opened[service, partition]
        opened.push_async_callback(log.close)
        # In the background: a lost server must not delay the start.
        checks = await opened.enter_async_context(asyncio.TaskGroup())
        for each in (names, second_of(names)) if isinstance(log, NatsFailoverLog) else (names,):
            opened.callback(checks.create_task(warn_of_absent_replicas(connection, each.stream)).cancel)
        folder = replica_folder(self._folder, service, partition)
        snapshots, shelf = FileSnapshots(folder / "snapshots"), FileSegmentStore(folder / "shelf")
        giving = SnapshotServer(StoredSnapshots(snapshots, shelf))
        await opened.enter_async_context(self.switchboard.answering(f"{names.stream}/{self.member}", giving.answer))
        # Before anything is read: from now on no other member trims what this one has yet to read.
        oldest = min(await snapshots.positions(), default=START)
        archive = self._archive(connection, names)
        if archive is not None and oldest > START:
            # A node with checkpoints=off doesn't read the catalog, but it respects this hold.
            oldest = min(oldest, (await _patiently(archive.catalog)).trim_limit)
        sequence = await _patiently(partial(self._members.hold, names.stream, oldest))
        members = await _patiently(partial(self._members.others, names.stream, at_least=sequence))
        self._first_start.report(service, members)
        others = [RemoteSnapshots(self.switchboard, f"{names.stream}/{each}") for each in members]
        capacity = self._capacity
        return Storage(
            log,
            snapshots,
            shelf,
            others=others,
            archive=archive,
            nearly_full=capacity.nearly_full,
            full=capacity.full,
        )

    async def has_records(self, service: str, partition: int) -> bool:
        """Return True if a partition's log was ever written to."""
        names, connection = names_of(service, partition, self._prefix), await self._connected()
        for stream in (names.stream, second_of(names).stream):
            if await _patiently(partial(is_there, connection, stream)):
                info = await _patiently(partial(connection.api, f"STREAM.INFO.{stream}"))
                if info["state"]["last_seq"]:
                    return True
        return False

    async def read_roster(self) -> Mapping[str, bytes]:
        """Return each node's roster entry by its name."""
        await self._connected()
        try:
            return await _patiently(self._members.roster)
        except (NotAccepted, OutcomeUnknown) as error:
            error.args = (" ".join([str(error), *self.warnings]),)
            raise

    async def write_roster_entry(self, entry: bytes) -> None:
        """Store this node's roster entry."""
        await self._members.write_roster_entry(entry)

    async def read_home_regions(self) -> tuple[int, bytes]:
        """Return the version and the document of the home regions."""
        return await _patiently(partial(self._members.read_document, HOMES))

    async def write_home_regions(self, document: bytes, after: int) -> int | None:
        """Replace version `after` of the home regions. Return the new version, or None on a conflict."""
        return await self._members.write_document(HOMES, document, after)

    async def remove_member(self, member: str) -> None:
        """Delete another node's roster entry, and its holds on all logs."""
        await self._members.forget(member=member)

    def has_replica(self, service: str, partition: int) -> bool:
        """Return True if this node has opened a partition, and not dropped it since."""
        return exists(replica_folder(self._folder, service, partition))

    async def drop_replica(self, service: str, partition: int) -> None:
        """Close a partition's storage, release this node's hold on its log, and delete its local files."""
        await self._opened.pop((service, partition), AsyncExitStack()).aclose()
        await _patiently(partial(self._members.forget, names_of(service, partition, self._prefix).stream))
        await asyncio.to_thread(delete_replica_folder, replica_folder(self._folder, service, partition))

    def _archive(self, connection: Connection, names: Names) -> CheckpointArchive | None:
        if not self._holds_checkpoints:
            return None
        self._checkpoints = self._checkpoints or CheckpointStream(
            connection,
            self._prefix,
            replicas=self._replicas,
            capacity=self._capacity,
            max_bytes=self._checkpoint_bytes,
        )
        return CheckpointArchive(NatsChunkStore(self._checkpoints, names.stream), self.member)

    @asynccontextmanager
    async def heartbeat_sender(self) -> AsyncIterator[SendHeartbeat]:
        """Open a separate connection for heartbeats: see `ropewalk.net.heartbeat_channel`."""

        async def send(heartbeat: bytes) -> None:
            # The client would buffer it, and send it when it no longer means anything.
            if connection.client.is_connected:
                with suppress(Error), heeding_cancellation():
                    await connection.client.publish(self._heartbeat_subject, heartbeat)

        # If the account has only one connection left, the logs need it.
        while self._connection is None:
            await asyncio.sleep(_AGAIN_S / 10)
        name, servers = f"{self.member} heartbeats", self._servers
        async with AsyncExitStack() as stack:
            with heeding_cancellation():
                connection = await connect(
                    servers, name=name, timeout_s=self._timeout_s, security=self._security, warns=False
                )
                stack.push_async_callback(connection.close)
            if len(servers) > 1:
                await stack.enter_async_context(background_tasks(connection.keep_returning(servers, warns=False)))
            yield send

    async def _receive_heartbeat(self, message: Msg) -> None:
        for listener in self.heartbeat_listeners:
            listener(message.data)

    async def remove_server(self, name: str) -> int:
        """Remove a stopped NATS server, and return how many are left. Needs a system account login."""
        return await remove_server(await self._connected(), name)

    async def close(self) -> None:
        """Close the connection, and release the folder lock."""
        try:
            while self._opened:
                await self._opened.popitem()[1].aclose()
            await self._answering.aclose()
            await self._reports.close()
            if self._connection is not None:
                await self._nats_switchboard.close()
                await self._connection.close()
                self._connection = self._checkpoints = None
        finally:
            self._lock.release()

    async def _open_log(self, connection: Connection, names: Names) -> NatsFailoverLog | NatsSingleLog:
        """Open a log. A single-stream log gets no second stream while a server is down.

        With `streams=2`, that raises TooFewServers instead.
        """
        release = partial(self._members.release, names.stream)
        # Servers that were all started again need some seconds to elect the stream's leader.
        if self._streams == 2 or await _patiently(partial(is_there, connection, second_of(names).stream)):
            relayed = NatsFailoverLog(
                connection,
                names,
                replicas=self._replicas,
                release=release,
                capacity=self._capacity,
                max_bytes=self._max_bytes,
            )
            try:
                await _patiently(relayed.open)
                return relayed
            except TooFewServers:
                if self._needs_two or not await _patiently(partial(is_there, connection, names.stream)):
                    raise
            LOG.warning(
                "A NATS server is down, so logs get no second stream. Restart this node when all servers run."
            )
            self._streams = 1
        single = NatsSingleLog(
            connection,
            names,
            replicas=self._replicas,
            release=release,
            capacity=self._capacity,
            max_bytes=self._max_bytes,
        )
        await _patiently(single.open)
        return single

    async def _connected(self) -> Connection:
        """Return the connection. Raises NotAccepted if no server answers."""
        if self._connection is None:
            for monitor in self._monitors:
                await self._check(monitor)
            self._connection = await connect(
                self._servers, name=self.member, timeout_s=self._timeout_s, security=self._security
            )
            await self._members.listen(self._connection)
            await self._connection.client.subscribe(self._heartbeat_subject, cb=self._receive_heartbeat)
            if len(self._servers) > 1:
                await self._start(self._connection.keep_returning(self._servers))
            self._capacity.note_servers(await self._reports.read_all())
            await self._start(self._watch())
        return self._connection

    async def _watch(self) -> None:
        while True:
            await asyncio.sleep(_WATCH_FULL_S if self._capacity.nearly_full.is_set() else _WATCH_S)
            await self.inspect_servers()

    async def inspect_servers(self) -> None:
        """Refresh `warnings`, and retry storing refused retention positions. Runs every few seconds."""
        connection = await self._connected()
        with suppress(RopewalkError):
            await self._members.repeat_holds()
        reports = await self._reports.read_all()
        self._capacity.note_servers(reports)
        group, usages = RaftGroup(), []
        # Without a majority of servers these get no answer, and the partitions report that.
        with suppress(RopewalkError):
            group = await self._members.servers()
        self._server_warnings = [*server_warnings(reports, group), *self._reports.certificate_warnings()]
        with suppress(RopewalkError):
            account = msgspec.convert(await connection.api("INFO"), AccountReport)
            usages += account_usage(account, replicas=self._replicas)
            for stream in sorted(self._capacity.limited_streams):
                info = await connection.api(f"STREAM.INFO.{stream}")
                if (limit := info["config"]["max_bytes"]) > 0:
                    usages.append(Usage(f"The NATS stream {stream}", "max_bytes", info["state"]["bytes"], limit))
        self._capacity.note_others(usages)

    async def _start(self, running: Coroutine[object, object, None]) -> None:
        """Run a coroutine in the background until the engine is closed."""
        tasks = await self._answering.enter_async_context(asyncio.TaskGroup())
        self._answering.callback(tasks.create_task(running).cancel)

    async def _check(self, monitor: str) -> None:
        """Raise Rejected if a server does not sync every write. If it is unreachable, keep checking."""
        try:
            await check_syncs(monitor, self._security)
        except NotAccepted as error:
            LOG.warning("%s", error)
            unverified = f"whether sync_interval is `always` at {monitor}"
            self._unverified.append(unverified)
            await self._start(self._check_later(monitor, unverified))

    async def _check_later(self, monitor: str, unverified: str) -> None:
        while True:
            await asyncio.sleep(_CHECK_AGAIN_S)
            try:
                await check_syncs(monitor, self._security)
            except NotAccepted:
                continue
            except Rejected as error:
                LOG.error("%s", error)
                self._unverified.append(str(error))
            self._unverified.remove(unverified)
            return


class _NatsRegister:
    """The `IdentityRegister` of a namespace."""

    def __init__(self, members: Members, connected: Callable[[], Awaitable[Connection]]) -> None:
        self._members, self._connected = members, connected

    async def read(self) -> bytes:
        return (await self._read())[1]

    async def swap(self, old: bytes, new: bytes) -> bool:
        version, stored = await self._read()
        return stored == old and await self._members.write_document(IDENTITY, new, version) is not None

    async def _read(self) -> tuple[int, bytes]:
        await self._connected()
        return await _patiently(partial(self._members.read_document, IDENTITY))


async def _patiently[T](act: Callable[[], Awaitable[T]]) -> T:
    """Retry `act` until the servers can serve it, and return its result. Raises NotAccepted on a timeout."""
    now_s = asyncio.get_running_loop().time
    began_s, too_few_since_s = now_s(), inf
    is_told = False
    while True:
        try:
            return await act()
        except (NotAccepted, OutcomeUnknown) as error:
            code = error.error.err_code if isinstance(error, Refused) else None
            # A busy server may not know yet of a stream that another has just created: nats-server #4600, #8410.
            if code not in (None, NO_STREAM, *_ELECTING):
                raise
            ends_s = began_s + _ELECTION_S
            if isinstance(error, TooFewServers):
                # An election before it does not use up this time.
                too_few_since_s = min(too_few_since_s, now_s())
                ends_s = too_few_since_s + RETURN_S
            if now_s() >= ends_s:
                if code in _ELECTING:
                    raise NotAccepted(
                        "The NATS servers have elected no leader. Most servers of the cluster must run, and reach "
                        f"each other, and be below their max_file_store. {error}"
                    ) from error
                raise
            if not is_told and now_s() > began_s + _USUAL_S:
                LOG.warning("Waiting for the NATS servers. %s", error)
                is_told = True
        await asyncio.sleep(_AGAIN_S)


def open_nats(url: str) -> NatsEngine:
    """Return the engine for a URL. Raises Rejected if the URL is invalid."""
    try:
        split = split_servers_url(url)
    except ValueError:
        raise Rejected(_UNREADABLE) from None
    given = dict(parse_qsl(split.query, keep_blank_values=True))
    folder = Path(given.pop("folder", FOLDER))
    replicas = given.pop("replicas", "3")
    name = given.pop("name", None)
    monitors = [each for each in given.pop("monitor", "").split(",") if each]
    streams = given.pop("streams", None)
    namespace = given.pop("namespace", None)
    max_bytes = given.pop("max_bytes", None)
    checkpoint_bytes = given.pop("checkpoint_bytes", None)
    checkpoints = given.pop("checkpoints", "on")
    listen = given.pop("listen", "")
    hosts = [host for host in split.netloc.split(",") if host]
    security = {option: given.pop(option) for option in OPTIONS if option in given}
    logins = [host.rpartition("@")[0] for host in hosts if "@" in host]
    right = {
        "it has both a password and password_file": "password_file" not in security or ":" not in "".join(logins),
        "it has both a user and creds": "creds" not in security or not logins,
        "it names no server": bool(hosts),
        f"{split.path} is a path": split.path in ("", "/"),
        f"name is {name!r}, not letters, digits and hyphens": name is None or _NAME.fullmatch(name),
        f"replicas is {replicas}, not 1, 3 or 5": replicas in ("1", "3", "5"),
        f"max_bytes is {max_bytes!r}, not a size such as 256MB or 2GB": max_bytes is None or _size(max_bytes),
        f"checkpoint_bytes is {checkpoint_bytes!r}, not a size such as 256MB or 2GB": (
            checkpoint_bytes is None or _size(checkpoint_bytes)
        ),
        f"checkpoints is {checkpoints!r}, not on or off": checkpoints in ("on", "off"),
        "it has checkpoint_bytes although checkpoints are off": checkpoints != "off" or checkpoint_bytes is None,
        f"listen is {listen!r}, not HOST:PORT or :PORT": parse_listen(listen),
        f"streams is {streams}, not 1 or 2": streams in (None, "1", "2"),
        **{f"{host.rpartition('@')[2]} is not HOST or HOST:PORT": _is_host(host) for host in hosts},
        **{f"{option} is no option": False for option in given},
    }
    wrong = [claim for claim, is_right in right.items() if not is_right]
    # An unescaped character may have ended a password early, and its parts are then taken for something else.
    before_last_login = split.netloc.rpartition("@")[0].split(",")[:-1]
    is_login_unclear = url.count("@") > split.netloc.count("@") or not all(map(_is_host, before_last_login))
    if "@" in split.fragment or (wrong and is_login_unclear):
        raise Rejected(_UNREADABLE)
    if wrong:
        raise Rejected(
            f"Invalid URL of NATS: {', '.join(wrong)}. Use nats://HOST,HOST,HOST?folder=FOLDER&name=NODE. Further "
            f"options are namespace, replicas, max_bytes, checkpoints, checkpoint_bytes, streams, monitor, listen, "
            f"{', '.join(OPTIONS)}."
        )
    if not monitors:
        raise Rejected(_NO_MONITOR)
    return NatsEngine(
        [_server(host) for host in hosts],
        folder,
        replicas=int(replicas),
        name=name,
        monitors=[] if monitors == ["off"] else monitors,
        streams=None if streams is None else int(streams),
        namespace=namespace,
        max_bytes=_size(max_bytes),
        security=Security(security) if security else None,
        holds_checkpoints=checkpoints == "on",
        checkpoint_bytes=_size(checkpoint_bytes),
        listen=parse_listen(listen) or ("", 0),
    )


def _size(text: str | None) -> int | None:
    """Parse a size such as 256MB into bytes, else return None."""
    size = _SIZE.fullmatch(text or "")
    return int(size[1]) * _UNITS[size[2]] if size else None


def _is_host(host: str) -> bool:
    """Return True if this is a valid HOST or HOST:PORT."""
    try:
        parts = urlsplit(_server(host))
        return bool(parts.hostname and parts.port)
    except ValueError:
        return False


def _server(host: str) -> str:
    return f"nats://{host}" if re.search(r":\d+$", host) else f"nats://{host}:{_PORT}"


# Permanent removal of a server from a NATS cluster, like `nats server cluster peer-remove`.
#
# Until it is removed, a lost server counts toward the quorum size, and stays in the Raft groups of its streams.

_SERVERS_MIN: Final = 3
"""The minimum cluster size. With fewer servers, a log can't have three replicas or survive a loss."""


class _Answer(msgspec.Struct, frozen=True):
    data: ServerReport


async def remove_server(connection: Connection, name: str) -> int:
    """Remove a server by name or peer ID, and return how many are left. Needs a system account login.

    Raises Rejected if there is no such server, if it is running, or if fewer than three would be left.
    """
    try:
        answer = await connection.request("$SYS.REQ.SERVER.PING.JSZ", b'{"leader_only": true}')
    except (NotAccepted, OutcomeUnknown) as error:
        raise NotAccepted(
            "The leader of the NATS servers does not answer. The URL must name a user of the system account, and "
            "most servers must run."
        ) from error
    cluster = msgspec.json.decode(answer.data, type=_Answer).data.meta_cluster
    peer = next((each for each in cluster.replicas if name in (each.name, each.peer)), None)
    if peer is None and name != cluster.leader:
        names = ", ".join(sorted([cluster.leader, *(each.name for each in cluster.replicas)]))
        raise Rejected(f"NATS has no server {name!r}. Its servers are {names}.")
    if peer is None or peer.name not in cluster.absent(is_from_leader=True):
        raise Rejected(f"The NATS server {name} runs. Stop it first, and wait until `ropewalk status` warns of it.")
    if cluster.cluster_size <= _SERVERS_MIN:
        raise Rejected(
            f"NATS has only {cluster.cluster_size} servers. Replace {name} with a server of the same name, or add "
            "another one first."
        )
    await connection.api("SERVER.REMOVE", {"peer_id": peer.peer})
    return cluster.cluster_size - 1
