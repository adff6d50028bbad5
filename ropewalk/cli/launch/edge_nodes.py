"""`ropewalk edge` and `ropewalk proxy`: run a caching edge node, or one address for all edge nodes.

Checked by: tests/replication/caches/test_cli.py
"""

from contextlib import AbstractAsyncContextManager
from typing import Final

import click
import msgspec
from rich.text import Text

from ropewalk.cli.launch.foreground import ServeOptions, run_in_foreground
from ropewalk.cli.launch.processes import stop_signal
from ropewalk.cli.launch.serve import access_option, listening
from ropewalk.cli_toolkit.options import stacked
from ropewalk.cli_toolkit.terminal import open_console, say
from ropewalk.host.open_files import raise_open_files
from ropewalk.http.protocol.connections import ConnectionBounds
from ropewalk.net.security.access_folder import AccessFolder
from ropewalk.net.urls import without_password

_MEMORY: Final = "memory:"
_WHERE_TO_KEEP: Final = (
    "redis://HOST:PORT (also rediss, redis+cluster, redis+sentinel), memcached://HOST:PORT, "
    "or memory: for this process."
)


class EdgeStarted(msgspec.Struct, frozen=True):
    """The object that `--json` prints when an edge node or proxy is ready."""

    event: str
    role: str
    url: str
    joined: str


joining: Final = stacked(
    click.option(
        "--cache", default=_MEMORY, show_default=True, help=f"With --join: where to keep answers. {_WHERE_TO_KEEP}"
    ),
    click.option(
        "--join",
        metavar="URL",
        help="Run an edge node of the service at this URL: with the same paths, and without data of its own.",
    ),
)
"""Add the options --join and --cache, which make a system's command run an edge node instead."""


@click.command()
@click.argument("url", metavar="URL")
@click.option("--cache", default=_MEMORY, show_default=True, help=f"Where to keep answers. {_WHERE_TO_KEEP}")
@listening
@access_option
def edge(
    *,
    url: str,
    cache: str,
    host: str,
    port: int,
    idle_s: float,
    public_url: str,
    access: str,
    as_json: bool,
    **_: object,
) -> None:
    """Run an edge node of a service, until Ctrl-C.

    It has the paths of the service at URL and no data of its own. It answers reads from a cache, at most a second
    old, and passes on everything else. URL may also be that of another edge node.
    """
    run_edge(
        url, ServeOptions("", host, port, idle_s, public_url=public_url, access=access), cache=cache, as_json=as_json
    )


@click.command()
@click.argument("url", metavar="URL")
@listening
@access_option
def proxy(
    *, url: str, host: str, port: int, idle_s: float, public_url: str, access: str, as_json: bool, **_: object
) -> None:
    """Give all edge nodes of a service one address, until Ctrl-C.

    URL is that of the service or of one of its edge nodes. Edge nodes may come and go. If one fails, its requests are
    repeated at another: each GET, and what has an Idempotency-Key.
    """
    from ropewalk.replication.caches.edge_node import open_proxy

    async def serve() -> None:
        folder = AccessFolder(access) if access else None
        opened = open_proxy(
            url, host=host, port=port, bounds=ConnectionBounds(idle_s=idle_s), public_url=public_url, access=folder
        )
        await serve_edge(opened, EdgeStarted("started", "proxy", "", url), as_json=as_json)

    run_in_foreground("proxy", serve())


def run_edge(join: str, place: ServeOptions, *, cache: str, as_json: bool) -> None:
    """Run an edge node until a stop signal arrives. Raises ClickException if that fails."""
    from ropewalk.replication.caches.edge_node import open_edge
    from ropewalk.storage.caches.urls import open_cache

    async def serve() -> None:
        access = AccessFolder(place.access) if place.access else None
        async with open_cache(cache) as opened:
            bounds = ConnectionBounds(idle_s=place.idle_s)
            running = open_edge(
                join,
                opened,
                host=place.host,
                port=place.port,
                bounds=bounds,
                public_url=place.public_url,
                access=access,
            )
            await serve_edge(running, EdgeStarted("started", "edge", "", join), as_json=as_json)

    run_in_foreground("edge", serve())


async def serve_edge(opened: AbstractAsyncContextManager[str], started: EdgeStarted, *, as_json: bool) -> None:
    """Run an edge node or proxy until a stop signal, and print where it listens."""
    stopped = stop_signal()
    raise_open_files()
    started = msgspec.structs.replace(started, joined=" ".join(map(without_password, started.joined.split())))
    async with opened as url:
        if as_json:
            say(msgspec.json.encode(msgspec.structs.replace(started, url=url)))
        else:
            console = open_console()
            console.print(
                Text.assemble((started.role, "bold"), " is up on ", (url, "cyan"), f", for {started.joined}")
            )
            console.print("Ctrl-C stops it", style="dim")
        await stopped.wait()
        if not as_json:
            say("Stopping: answering accepted requests.")
