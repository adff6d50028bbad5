"""Runs services in the foreground until a stop signal, for `ropewalk serve` and `ropewalk up`.

Promise:    on SIGTERM or SIGINT, new requests are refused, accepted ones are answered, the state is saved, and the
            exit code is 0.
Checked by: tests/cli/test_serve.py
"""

import asyncio
import faulthandler
import gc
import logging
import os
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Coroutine, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, suppress
from datetime import timedelta
from functools import partial
from pathlib import Path
from typing import Any, Final, cast

import msgspec
from rich.text import Text

from ropewalk.access.service import node_folder
from ropewalk.app.node.optimistic.setup import takes_connections, why_ineffective, with_attempts
from ropewalk.app.node.router.node_server import serving_with_links
from ropewalk.cli.launch.processes import stop_signal
from ropewalk.cli.launch.workers import StoredData, Supervisor, check_workers
from ropewalk.cli_toolkit.terminal import open_console, reporting, say
from ropewalk.console.access import console_link
from ropewalk.console.application import console_on, has_console
from ropewalk.console.markup import ROOT
from ropewalk.core.mailbox import Retention
from ropewalk.core.placement import ServiceSize
from ropewalk.host.open_files import raise_open_files
from ropewalk.host.own_loops import claim_loop
from ropewalk.http.application import takes
from ropewalk.http.budgets import Budgets
from ropewalk.http.limits import IDLE_S
from ropewalk.http.protocol.connections import ConnectionBounds
from ropewalk.net.http_client.egress_policy import PUBLIC_ONLY
from ropewalk.net.listener import open_listener
from ropewalk.net.security.local_key import own_key
from ropewalk.net.urls import is_local_host, without_password
from ropewalk.observability.logs import TextFormatter
from ropewalk.runtime.cluster import Placement
from ropewalk.runtime.node.node import Node
from ropewalk.runtime.replicas.topology import can_grow
from ropewalk.runtime.replicas.worker import Stage, Worker
from ropewalk.runtime.service.extensions import SERVERS, WORKER_SERVERS
from ropewalk.runtime.service.handles import ServiceHandle
from ropewalk.runtime.service.service import Service
from ropewalk.startup.garbage_collector import short_collections
from ropewalk.startup.nodes import configured_engine, prepare_node
from ropewalk.startup.options import OPTIONS, NodeOptions, resolve_options
from ropewalk.startup.process import dedicate_process, exported_metrics, liveness_check, telemetry
from ropewalk.storage.local.sqlite import partitions_in
from ropewalk.storage.ports.cache_budget import set_cache_budget
from ropewalk.storage.ports.engine import Engine
from ropewalk.storage.postgresql.instances import held_instance
from ropewalk.storage.urls import folder_of, open_engine

PAGES: Final = ("docs", "health", "metrics")

HELD: Final = ". It is HELD: no background work runs until `ropewalk resume`."

_OTEL_ATTRIBUTES: Final = "OTEL_RESOURCE_ATTRIBUTES"

_ROUTER_GC_OBJECTS: Final = 10_000
"""New objects between a router's garbage collections. At Python's default, each large batch would cause one."""


class ServeOptions(msgspec.Struct, frozen=True):
    """Options for serving: the storage engine, the listening address and related settings.

    Idle connections stay open for `idle_s` seconds. `region` is shown by `ropewalk status` and the console. Links
    begin with `public_url`, if it is given. `access` is the access folder, or empty without access control.
    `placement` applies in a cluster, with `region` as its region. `workers` is the number of processes.
    `no_access` serves everybody, even beyond loopback, or with data that is marked as secured.
    A process whose event loop is blocked for `liveness_timeout_s` exits, unless that is 0.
    `archive` is a folder or an S3 URL that gets all changes, and keeps them for `archive_keep`.
    `cache_mb` is the size of each worker's cache of stored data, or None for the default.
    `routers` is the number of processes that have the port in place of several workers.
    `features` are applied to the first service. If it is `optimistic`, all workers run an app's commands.
    In `more`, `serve_options` passes on the values of the node's flags that have no field here.
    """

    engine: str
    host: str
    port: int
    idle_s: float = IDLE_S
    accept_replay: bool = False
    check: bool = False
    region: str = ""
    public_url: str = ""
    request_ids: Retention | None = None
    access: str = ""
    placement: Placement = Placement()
    workers: int = 1
    no_access: bool = False
    liveness_timeout_s: float = 0.0
    archive: str | None = None
    archive_keep: timedelta | None = None
    cache_mb: int | None = None
    routers: int = 0
    more: tuple[tuple[str, object], ...] = ()
    features: tuple[Callable[[Service], Service], ...] = ()
    optimistic: bool = False


_NODE_FIELDS: Final = (OPTIONS.keys() & ServeOptions.__struct_fields__) - {"host", "port"}
"""The fields that hold a node's option of the same name. The options `host` and `port` are an embedded app's."""


def with_node_options(place: ServeOptions, given: Mapping[str, object]) -> ServeOptions:
    """Return `place` with a node's options, which are given by their Python keywords."""
    with reporting():
        options = resolve_options(given)
        engine = configured_engine(place.engine, options)
    resolved: Mapping[str, Any] = options
    names = {OPTIONS[name].part_of or name for name in given}
    fields = {name: resolved[name] for name in _NODE_FIELDS if name in names or name in given}
    more = [(name, resolved[name]) for name in sorted(names - _NODE_FIELDS)]
    return msgspec.structs.replace(place, engine=engine, **fields, more=(*place.more, *more))


def node_options_of(place: ServeOptions) -> NodeOptions:
    """Return all of a node's options."""
    fields = {name: getattr(place, name) for name in _NODE_FIELDS}
    fields["access"] = place.access or None
    fields["placement"] = msgspec.structs.replace(place.placement, region=place.region)
    return cast(NodeOptions, {**resolve_options(dict(place.more)), **fields})


class Started(msgspec.Struct, frozen=True, omit_defaults=True):
    """The object that `--json` prints when a service is ready.

    `beside` maps the names of its extra listeners, if any, to their addresses. `console` is the console's address, if
    the node has one, and `console_link` opens it without a login. `held` is true if the data does no background work.
    """

    event: str
    service: str
    url: str
    engine: str
    partitions: int
    beside: Mapping[str, str] = {}
    console: str = ""
    console_link: str = ""
    held: bool = False


ExtraListener = Callable[[ServiceHandle], AbstractAsyncContextManager[str]]
"""A non-HTTP listener: a context manager that is open while the node runs, and yields its address."""


async def nothing(_: ServiceHandle) -> None:
    """Do nothing. This is the default `prepare` hook."""


def run_services(
    services: Sequence[Service],
    place: ServeOptions,
    *,
    as_json: bool,
    beside: Mapping[str, ExtraListener] | None = None,
    prepare: Callable[[ServiceHandle], Awaitable[None]] = nothing,
    busy_partitions: int = 0,
) -> None:
    """Serve over HTTP until a stop signal arrives. `beside` adds named listeners to the first service.

    `prepare` runs on the first service before any request is accepted. If companions carry part of the load,
    `busy_partitions` says how many workers it can keep busy. Raises ClickException, with an actionable message, if
    serving fails.
    """
    with reporting():
        Budgets()  # An invalid variable is reported once, and before anything is stored.
        set_cache_budget(place.cache_mb, workers=place.workers)
        for add_feature in place.features:
            services = [add_feature(services[0]), *services[1:]]
    served = SERVERS.of(services[0]) if len(services) == 1 else {}
    ways = {**served, **(beside or {})}
    if place.workers > 1:
        with reporting(), held_instance(place.engine) as engine:
            place = msgspec.structs.replace(place, engine=engine)
            _run_workers(
                services, place, as_json=as_json, beside=ways, prepare=prepare, busy_partitions=busy_partitions
            )
    else:
        _is_optimistic(services[0], place, logs=1)
        serve = _serve_alone(services, place, as_json=as_json, beside=ways, prepare=prepare)
        run_in_foreground(_name_of(services), serve, liveness_timeout_s=place.liveness_timeout_s)


def run_in_foreground(
    name: str, serving: Coroutine[object, object, None], *, liveness_timeout_s: float = 0.0
) -> None:
    """Run the `serving` coroutine with logging to stderr, exporting its logs and traces under `name`.

    Converts RopewalkError to ClickException. `liveness_timeout_s` is that of `ServeOptions`.
    """
    lines = logging.StreamHandler(sys.stderr)
    lines.setFormatter(TextFormatter())
    logging.basicConfig(level=logging.WARNING, handlers=[lines])
    # Joins, handovers and deploys are no faults, but an operator wants to see them.
    logging.getLogger("ropewalk.cluster").setLevel(logging.INFO)
    if sys.__stderr__ is not None and not faulthandler.is_enabled():
        # Native code can end the process without a word: libuv aborts if a descriptor was closed behind its back.
        faulthandler.enable(sys.__stderr__)
    with (
        reporting(),
        telemetry(name),
        asyncio.Runner(loop_factory=_loop_factory()) as runner,
        liveness_check(runner.get_loop(), liveness_timeout_s),
    ):
        claim_loop(runner.get_loop())
        runner.run(serving)


async def _serve_alone(
    services: Sequence[Service],
    place: ServeOptions,
    *,
    as_json: bool,
    beside: Mapping[str, ExtraListener],
    prepare: Callable[[ServiceHandle], Awaitable[None]],
) -> None:
    stopped = stop_signal()
    # Before a folder is made for nothing.
    open_listener(place.host, place.port).close()
    known = _stored_services(place)
    async with _serving(services, place, beside=beside, prepare=prepare) as (url, started):
        await _report_until(stopped, place, url, started, known=known, as_json=as_json)


def _run_workers(
    services: Sequence[Service],
    place: ServeOptions,
    *,
    as_json: bool,
    beside: Mapping[str, ExtraListener],
    prepare: Callable[[ServiceHandle], Awaitable[None]],
    busy_partitions: int,
) -> None:
    """Serve from several processes. This one becomes their supervisor."""
    with reporting():
        exclusive = [name for name in beside if name not in WORKER_SERVERS.of(services[0])]
        folder = check_workers(services, place.engine, exclusive)
        supervisor = Supervisor(services, place.workers, folder, place.routers)
        if place.access:
            node_folder(place.access)
    name, known = _name_of(services), _stored_services(place)

    def check() -> StoredData:
        """Open the whole node: no worker sees enough of it to notice a lost log, or to start a new service."""
        sizes: dict[str, ServiceSize] = {}
        is_secured = False

        async def open_once() -> None:
            nonlocal is_secured
            async with _opened(services, msgspec.structs.replace(place, check=False), works=False) as (nodes, _):
                await prepare(nodes[services[0].name])
                pending = list(nodes.values())
                is_secured = pending[0].cluster.stored_access == "secured"
                for node in pending:
                    sizes[node.name] = ServiceSize(node.service.partitions, node.homes, len(node.partitions))
                    pending += node.companions.values()

        run_in_foreground(name, open_once(), liveness_timeout_s=place.liveness_timeout_s)
        # A system such as logistics has its partitions in companions.
        partitions = busy_partitions or sum(
            max(sizes[each.name].logs, *(part.partitions for part in each.together())) for each in services
        )
        if place.workers > partitions and not place.optimistic:
            more = f"Run `ropewalk split --url URL --partitions {place.workers}`, or use"
            say(
                f"Warning: {name} has {partitions} partition{'s' * (partitions > 1)}, so only {partitions} of the "
                f"{place.workers} workers can apply its commands. The others handle HTTP and forward. "
                f"{more if all(map(can_grow, services)) else 'Use more partitions, or'} fewer workers.",
                err=True,
            )
        return StoredData(sizes, is_secured)

    async def serve(number: int, there: ServeOptions) -> None:
        stopped, path = asyncio.Event(), supervisor.link_paths[number] if place.routers else None
        listens = takes_connections(supervisor.services[0], number)
        serving = partial(_serving, supervisor.services, there, beside=beside, link_path=path, listens=listens)
        async with supervisor.joined(number, stopped) as worker, serving(worker=worker) as (url, started):
            if await supervisor.wait_started() and number == 0 and not supervisor.has_started:
                await _report_until(stopped, place, url, started, known=known, as_json=as_json)
            await stopped.wait()

    async def route(there: ServeOptions) -> None:
        supervisor.leave_stages()
        async with supervisor.supervised(stopped := asyncio.Event()), routing(supervisor.link_paths, there):
            await supervisor.wait_started()
            await stopped.wait()

    def work(number: int) -> None:
        # Or a collector would take the workers' metrics for one series.
        attributes = [os.environ.get(_OTEL_ATTRIBUTES), f"ropewalk.worker={number}"]
        os.environ[_OTEL_ATTRIBUTES] = ",".join(filter(None, attributes))
        there = msgspec.structs.replace(place, host=supervisor.host, port=supervisor.port)
        running = serve(number, there) if number < place.workers else route(there)
        run_in_foreground(name, running, liveness_timeout_s=place.liveness_timeout_s)

    def before_forks(stored: Sequence[Service], sizes: Mapping[str, ServiceSize]) -> Sequence[Service]:
        return [
            with_attempts(each, place.workers, is_alone=len(stored) == 1)
            if _is_optimistic(each, place, sizes[each.name].logs)
            else each
            for each in stored
        ]

    supervisor.run(place.host, place.port, check, work, before_forks)


def _is_optimistic(service: Service, place: ServeOptions, logs: int) -> bool:
    """Return True if `--optimistic` takes effect for a service. Warn if it is given and has none."""
    if not place.optimistic:
        return False
    if cause := why_ineffective(service, workers=place.workers, engine=place.engine, logs=logs):
        say(f"Warning: --optimistic has no effect on {service.name}, because {cause}.", err=True)
    return cause is None


@asynccontextmanager
async def routing(targets: Sequence[str | Path], place: ServeOptions) -> AsyncIterator[str]:
    """Make this process a router until the block ends, and yield its URL."""
    from ropewalk.app.node.router.server import open_router

    raise_open_files()
    gc.freeze()
    gc.set_threshold(_ROUTER_GC_OBJECTS)
    async with open_router(
        targets,
        host=place.host,
        port=place.port,
        bounds=ConnectionBounds(idle_s=place.idle_s),
        public_url=place.public_url,
        access=node_folder(place.access) if place.access else None,
        shares_port=place.routers > 0,
    ) as url:
        yield url


@asynccontextmanager
async def _opened(
    services: Sequence[Service], place: ServeOptions, *, worker: Worker | None = None, works: bool = True
) -> AsyncIterator[tuple[Mapping[str, Node], Engine]]:
    opener = await prepare_node([each.name for each in services], place.engine, node_options_of(place))
    engine = open_engine(place.engine)
    dedicate_process()
    async with opener.open(services, engine, worker=worker, works=works) as nodes:
        yield nodes, engine


@asynccontextmanager
async def _serving(
    services: Sequence[Service],
    place: ServeOptions,
    *,
    beside: Mapping[str, ExtraListener],
    prepare: Callable[[ServiceHandle], Awaitable[None]] = nothing,
    worker: Worker | None = None,
    link_path: Path | None = None,
    listens: bool = True,
) -> AsyncIterator[tuple[str, Sequence[Started]]]:
    """Run the node and its listeners until the block ends, and yield its URL and each service's addresses."""
    bounds = ConnectionBounds(idle_s=place.idle_s)
    if not is_local_host(place.host):
        # Stored webhooks are sent before the node listens.
        os.environ.setdefault(PUBLIC_ONLY, "1")
    async with AsyncExitStack() as stack:
        await stack.enter_async_context(exported_metrics(_name_of(services)))
        nodes, engine = await stack.enter_async_context(_opened(services, place, worker=worker))
        await prepare(nodes[services[0].name])
        is_shown = has_console() and not takes(nodes, ROOT.removeprefix("/"))
        console = await stack.enter_async_context(console_on(nodes, engine)) if is_shown else None
        pages = console.operations() if console else ()
        if worker is not None:
            await stack.enter_async_context(_with_other_workers(worker))
        url = await stack.enter_async_context(
            serving_with_links(
                nodes,
                host=place.host,
                port=place.port,
                bounds=bounds,
                more=pages,
                public_url=place.public_url,
                link_path=link_path,
                listens=listens,
                no_access=place.no_access,
            )
        )
        first = nodes[services[0].name]
        opening = {name: await stack.enter_async_context(opened(first)) for name, opened in beside.items()}
        ports = {name: where for name, where in opening.items() if where}
        await stack.enter_async_context(short_collections(lambda: first.cluster.partitions))
        urls = {name: f"{url}/{name}" if len(nodes) > 1 else url for name in nodes}
        address, shown = f"{place.public_url or url}{ROOT}" if console else "", without_password(place.engine)
        link = console_link(address, own_key()) if address and not place.access else address
        is_held = first.cluster.hold.is_held
        started = [
            Started("started", name, urls[name], shown, len(node.partitions), ports, address, link, is_held)
            for name, node in nodes.items()
        ]
        yield url, started


@asynccontextmanager
async def _with_other_workers(worker: Worker) -> AsyncIterator[None]:
    """Begin the block when all workers can answer calls, and go on after it only when none has requests left."""
    await worker.barrier(Stage.PREPARED)
    yield
    await worker.barrier(Stage.ANSWERED)


async def _report_until(
    stopped: asyncio.Event,
    place: ServeOptions,
    url: str,
    started: Sequence[Started],
    *,
    known: Collection[str] | None,
    as_json: bool,
) -> None:
    """Print that the node has started, wait for `stopped`, and print that it is stopping."""
    is_in_memory = place.engine.startswith("memory:")
    if as_json:
        say(b"\n".join(map(msgspec.json.encode, started)))
    else:
        _announce(started, url, data=partial(_data, known, is_in_memory=is_in_memory))
        if known is not None and not known and not (folder := cast(Path, folder_of(place.engine))).is_absolute():
            say(f"The new data is in {folder.absolute()}.")
    await stopped.wait()
    if not as_json:
        say(
            "Stopping: answering accepted requests. The state was in memory and is lost."
            if is_in_memory
            else "Stopping: answering accepted requests, and saving the state."
        )


def _stored_services(place: ServeOptions) -> Collection[str] | None:
    """Return the names of the services in a SQLite folder, or None for other engines."""
    folder = folder_of(place.engine) if place.engine.startswith("sqlite:") else None
    # Opening the engine reports a folder that can't be read.
    with suppress(OSError):
        return None if folder is None else {name for name, _ in partitions_in(folder)}
    return None


def _name_of(services: Sequence[Service]) -> str:
    """Return the name under which this process exports traces, logs and metrics."""
    return "+".join(service.name for service in services)


def _data(known: Collection[str] | None, service: str, *, is_in_memory: bool) -> str:
    """Return a note that says whether a service's data is new, existing or lost on exit.

    `known` names the services already in the data folder, and is None for other engines.
    """
    if is_in_memory:
        return " (lost on exit)"
    # A folder whose name is misspelt is a new one.
    return "" if known is None else " (existing)" if service in known else " (new)"


def _announce(started: Sequence[Started], url: str, *, data: Callable[[str], str]) -> None:
    """Print each service's addresses and where its data is stored."""
    console = open_console()
    for each in started:
        where = (each.url, "cyan"), f", data in {each.engine}{data(each.service)}"
        hold = (HELD if each.held else "", "bold yellow")
        console.print(Text.assemble((each.service, "bold"), " is up on ", *where, hold), soft_wrap=each.held or None)
    for address in (started[0].console_link, *(f"{url}/{page}" for page in PAGES)):
        if address:
            console.print(f"  {address}", soft_wrap=True)
    for name, address in started[0].beside.items():
        console.print(f"  {name} on {address}")
    console.print("Ctrl-C stops it", style="dim")


def _loop_factory() -> Callable[[], asyncio.AbstractEventLoop]:
    """Return uvloop's event loop factory, or asyncio's on Windows, which uvloop doesn't support."""
    if sys.platform == "win32":
        return asyncio.SelectorEventLoop
    import uvloop

    return uvloop.new_event_loop
