"""`--nodes 3`: runs a service on several local nodes and NATS servers, and shows live status.

    FOLDER/ports.json            ports, reused at every start
    FOLDER/nats.password         the servers' password, new at every start
    FOLDER/server-0/             a NATS server's streams and log
    FOLDER/node-0/, node-0.log   a node's snapshots and its log output

A node that exits is restarted, so you can kill one and watch the others take over. A folder keeps its
servers, and can start with another number of nodes.

Checked by: tests/cli/test_nodes.py
"""

import asyncio
import functools
import os
from collections.abc import AsyncIterator, Callable, Collection, Mapping, Sequence
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, cast

import click
import httpx
import msgspec
from rich.live import Live
from rich.table import Table

from ropewalk.access.service import node_folder
from ropewalk.cli.launch.launcher import launch, node_engine, node_name
from ropewalk.cli.launch.processes import stop_signal
from ropewalk.cli.launch.supervisor import Running
from ropewalk.cli_toolkit.options import SecretText, stacked
from ropewalk.cli_toolkit.terminal import open_console, reporting, say
from ropewalk.host.folders import exists
from ropewalk.host.ports import claim_port, claim_ports
from ropewalk.http.clients.httpx_clients import API_KEY_VARIABLE, WITHOUT_KEY, async_http_client
from ropewalk.net.security.access_files import is_access_secret
from ropewalk.net.security.access_folder import AccessFolder
from ropewalk.storage.ports.cache_budget import resolve_cache_mb

if TYPE_CHECKING:
    from ropewalk.storage.nats.local_servers import LocalServers


FOLDER: Final = "ropewalk-cluster"

NODES_MAX: Final = 9

_REPLACED: Final = frozenset({"nodes", "folder", "engine", "port", "as_json"})
_PORTS_OF_THEIR_OWN: Final = frozenset({"cards_port"})
_LOOK_S: Final = 0.5


class _Ports(msgspec.Struct):
    """The ports of each NATS server and each node."""

    servers: list[tuple[int, int, int]]
    nodes: list[int]


def clustered[F: Callable[..., object]](command: F) -> F:
    """Add `--nodes` to a serving command, which then runs one copy of itself per node on a NATS cluster."""

    @functools.wraps(command)
    def one_or_more(*args: object, nodes: int, folder: Path, **options: object) -> object:
        context = click.get_current_context()
        if nodes == 1:
            if context.get_parameter_source("folder") is click.core.ParameterSource.COMMANDLINE:
                raise click.UsageError("--folder needs --nodes. One node keeps its data where --engine says.")
            return command(*args, **options)
        if context.get_parameter_source("engine") is click.core.ParameterSource.COMMANDLINE:
            raise click.UsageError("--nodes brings its own NATS servers. Leave out --engine, or --nodes.")
        if options.get("machine"):
            raise click.UsageError("--nodes runs all nodes on this machine. Leave out --machine, or --nodes.")
        with reporting():
            words = local_node_words(context, nodes)
            access, port = access_of(options), cast(int, options["port"])
            asyncio.run(_run(words, folder, nodes, access, port=port, as_json=bool(options["as_json"])))
        return None

    return stacked(
        click.option(
            "--folder",
            type=click.Path(file_okay=False, path_type=Path),
            default=Path(FOLDER),
            show_default=True,
            help="With --nodes: where the nodes and their NATS servers keep their data.",
        ),
        click.option(
            "--nodes",
            type=click.Choice([str(count) for count in range(1, NODES_MAX + 1)]),
            default="1",
            show_default=True,
            callback=lambda _, __, value: int(value),
            help="Number of nodes on this machine, with 3 NATS servers (5 from five nodes). Any one process may die.",
        ),
    )(cast(F, one_or_more))


def access_of(options: Mapping[str, object]) -> AccessFolder | None:
    """Return the access folder in a serving command's options, if any. Raises Rejected if it is invalid."""
    return node_folder(str(options["access"])) if options.get("access") else None


def client_of(process: Running, access: AccessFolder | None, *, timeout_s: float) -> httpx.AsyncClient:
    """Return a client of a local node or site. Under access control it sends the user's API key."""
    if access is None:
        return async_http_client(process.url, timeout=timeout_s, credentials=WITHOUT_KEY)
    trusted = access.client_context()
    # The certificate may name only the public hosts.
    trusted.check_hostname = False
    return async_http_client(process.url, timeout=timeout_s, trusted=trusted)


def words_of(context: click.Context, *, but: Collection[str] = _REPLACED) -> Callable[[int], list[str]]:
    """Return a function that rebuilds this command's arguments for a given node number.

    Options named in `but` are omitted: by default, those that `--nodes` sets itself. Secrets go into the
    environment that children inherit, since all users of a machine can read arguments.
    """
    path: list[str] = []
    above: click.Context | None = context
    while above is not None and above.parent is not None:
        path.insert(0, above.info_name or "")
        above = above.parent

    def words(number: int) -> list[str]:
        found = [*path]
        for parameter in context.command.params:
            name = parameter.name or ""
            value = context.params.get(name)
            source = context.get_parameter_source(name)
            if name in but or value is None or source is click.core.ParameterSource.DEFAULT:
                continue
            values = value if isinstance(value, tuple) else (value,)
            if isinstance(parameter, click.Argument):
                found += [str(each) for each in values]
            elif isinstance(parameter.type, SecretText) or (name == "access" and is_access_secret(value)):
                os.environ[str(parameter.envvar)] = "\n".join(values)
            elif cast(click.Option, parameter).is_flag:
                found += [parameter.opts[0]] if value else parameter.secondary_opts[:1]
            else:
                shift = number if name in _PORTS_OF_THEIR_OWN and value else 0
                for each in values:
                    found += [parameter.opts[0], str(each + shift if shift else each)]
        return found

    return words


def local_node_words(
    context: click.Context, nodes: int, *, but: Collection[str] = _REPLACED
) -> Callable[[int], list[str]]:
    """Return the arguments of nodes that share this machine's memory. Raises Rejected for an invalid cache size."""
    if "cache_mb" not in context.params:
        return words_of(context, but=but)
    cache_mb = resolve_cache_mb(context.params["cache_mb"], workers=nodes * context.params["workers"])
    words = words_of(context, but={*but, "cache_mb"})
    return lambda number: [*words(number), "--cache-mb", str(cache_mb)]


async def _run(
    words: Callable[[int], list[str]],
    folder: Path,
    count: int,
    access: AccessFolder | None,
    *,
    port: int,
    as_json: bool,
) -> None:
    stopped = stop_signal()
    async with (
        _running_servers(folder, count, port) as (servers, ports),
        launch(folder, stopped, as_json=as_json, access=access) as launcher,
    ):
        # One after the other: the first leads everything until others are there to take their part.
        for number, node_port in enumerate(ports.nodes):
            engine = node_engine(servers, number, folder / node_name(number))
            await launcher.start_node([*words(number), "--engine", engine], node_port)
        if as_json and not stopped.is_set():
            say(msgspec.json.encode({"event": "started", "nodes": launcher.processes, "servers": servers.addresses}))
        await _show(launcher.processes, access, stopped, is_live=not as_json)


@asynccontextmanager
async def engine_in(folder: Path, count: int) -> AsyncIterator[str]:
    """Run a folder's NATS servers for the duration of the block, and yield the first node's engine URL."""
    async with _running_servers(folder, count, 0) as (servers, _):
        yield node_engine(servers, 0, folder / node_name(0))


@asynccontextmanager
async def _running_servers(folder: Path, count: int, port: int) -> AsyncIterator[tuple[LocalServers, _Ports]]:
    # Imported here: its client is an extra.
    from ropewalk.storage.local.files import FolderLock
    from ropewalk.storage.nats.local_servers import LocalServers, Ports

    with ExitStack() as stack:
        lock = FolderLock(folder)
        stack.callback(lock.release)
        ports = _ports(folder, count, port)
        servers = LocalServers(folder, [Ports(*each) for each in ports.servers], needs_login=True)
        stack.callback(servers.stop_all)
        await servers.start_all()
        yield servers, ports


async def _show(
    nodes: Sequence[Running], access: AccessFolder | None, stopped: asyncio.Event, *, is_live: bool
) -> None:
    """Show each node's leaderships until `stopped` is set: live on a terminal, otherwise once."""
    console = open_console()
    if is_live and nodes[0].console:
        # The table's caption would wrap the link.
        console.print(f"{nodes[0].console_link} shows all.", soft_wrap=True)
    async with AsyncExitStack() as stack:
        clients = [await stack.enter_async_context(client_of(each, access, timeout_s=2.0)) for each in nodes]
        if is_live and console.is_terminal:
            with Live(_table(nodes, {}), console=console, refresh_per_second=4) as live:
                while not stopped.is_set():
                    live.update(_table(nodes, await _members(clients)))
                    with suppress(TimeoutError):
                        await asyncio.wait_for(stopped.wait(), _LOOK_S)
            return
        if is_live:
            console.print(_table(nodes, await _members(clients)))
        await stopped.wait()


async def _members(clients: Sequence[httpx.AsyncClient]) -> Mapping[str, Any] | None:
    """Return the cluster's members by URL, as reported by the first node that responds, or None if it refuses."""
    for http in clients:
        with suppress(httpx.HTTPError, ValueError, KeyError):
            response = await http.get("/cluster")
            if response.status_code in (httpx.codes.UNAUTHORIZED, httpx.codes.FORBIDDEN):
                return None
            found = response.json()["members"]
            return {member["url"]: member for member in found}
    return {}


def _table(nodes: Sequence[Running], members: Mapping[str, Any] | None) -> Table:
    told = "kill -9 a process to see it. Ctrl-C stops all."
    if members is None:
        told += f" To see who leads, set {API_KEY_VARIABLE} before the start."
    table = Table("node", "URL", "process", "leads", caption=told)
    for node in nodes:
        member = (members or {}).get(node.url)
        if member is None:
            leads = "stopped; restarting it" if not node.pid else "…"
        else:
            leads = ", ".join(each["log"] for each in member["partitions"] if each["leads"]) or "follows"
        table.add_row(node.name, node.url, str(node.pid or "-"), leads)
    return table


def _ports(folder: Path, count: int, port: int) -> _Ports:
    """Return the ports saved by an earlier start, or new ones. Nodes use consecutive ports from `port`."""
    kept = folder / "ports.json"
    given = [port + number for number in range(count)] if port else []
    _claim_fixed(given)
    if exists(kept):
        ports = msgspec.json.decode(kept.read_bytes(), type=_Ports)
        _claim_fixed([each for server in ports.servers for each in server])
        if absent := ", ".join(map(node_name, range(count, len(ports.nodes)))):
            say(
                f"Warning: {folder} had {len(ports.nodes)} nodes, and starts without {absent}. Unless they were "
                "emptied with `ropewalk drain --empty`, partitions have fewer replicas until --replace-after ends.",
                err=True,
            )
    else:
        free = iter(claim_ports(3 * _servers_for(count)))
        ports = _Ports([*zip(free, free, free, strict=True)], [])
    ports.nodes = given or claim_ports(count)
    kept.write_bytes(msgspec.json.encode(ports))
    return ports


def _claim_fixed(ports: Sequence[int]) -> None:
    """Claim the ports that are unused. A server whose port is in use reports that when it starts."""
    for port in ports:
        claim_port(port)


def _servers_for(nodes: int) -> int:
    """Return the number of NATS servers for a new folder.

    Two servers have no majority once one has died, so two nodes get three. Each stream is on three servers, so more
    than five add nothing on one machine.
    """
    return 3 if nodes < 5 else 5
