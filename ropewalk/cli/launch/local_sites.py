"""Site options: `--site NAME --peer URL` runs one site, and `--sites 3` runs several locally.

    --engine sqlite:FOLDER    each site keeps its data in a folder of its own, FOLDER/site1
    --port 8080               site1 listens there, site2 on the next port, and so on

Checked by: tests/replication/sites/test_cli.py
"""

import asyncio
import functools
import os
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack, suppress
from itertools import permutations
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final, cast

import click
import httpx
import msgspec

from ropewalk.cli.launch.launcher import launch
from ropewalk.cli.launch.nodes import access_of, client_of, local_node_words
from ropewalk.cli.launch.processes import stop_signal
from ropewalk.cli.launch.supervisor import Running
from ropewalk.cli_toolkit.options import stacked
from ropewalk.cli_toolkit.terminal import reporting, say
from ropewalk.host.ports import claim_ports
from ropewalk.net.security.access_folder import AccessFolder
from ropewalk.replication.sites.service import SECRET, at_site
from ropewalk.runtime.service.service import Service
from ropewalk.storage.urls import is_shared

_SITES_MAX: Final = 9
_REPLACED: Final = frozenset({"sites", "site", "peers", "engine", "port", "as_json"})
_LINK_S: Final = 30.0
"""How long startup waits for the sites to connect to each other. They retry at least once a second."""
_POLL_S: Final = 0.05


def sited[F: Callable[..., object]](command: F) -> F:
    """Add `--site`, `--peer` and `--sites` to a serving command, which receives `site` and `peers`."""

    @functools.wraps(command)
    def one_or_more(*args: object, sites: int | None, **options: Any) -> object:
        if sites is None:
            if options["peers"] and not options["site"]:
                raise click.UsageError("--peer needs --site, which names this site.")
            return command(*args, **options)
        if options["nodes"] != 1 or is_shared(options["engine"]):
            raise click.UsageError(
                "--sites runs one process for each site. Leave out --nodes, and use another engine."
            )
        if options["site"] or options["peers"]:
            raise click.UsageError("--sites names the sites itself. Leave out --site and --peer.")
        if options.get("public_url"):
            raise click.UsageError("Each site has its own URL. Leave out --public-url, or start each with --site.")
        if options.get("archive"):
            raise click.UsageError("Each site has its own archive. Leave out --archive, or start each with --site.")
        with reporting():
            words = local_node_words(click.get_current_context(), sites, but=_REPLACED)(0)
            access = access_of(options)
            asyncio.run(
                _run(words, sites, options["engine"], access, port=options["port"], as_json=options["as_json"])
            )
        return None

    return stacked(
        click.option(
            "--sites",
            type=click.IntRange(2, _SITES_MAX),
            help="Run so many sites on this machine, for trying: site1 on --port, site2 on the next port, and so on.",
        ),
        click.option(
            "--peer", "peers", multiple=True, metavar="URL", help="With --site: URL of another site. May be repeated."
        ),
        click.option("--site", default="", help="Name of this site, for a service with sites."),
    )(cast(F, one_or_more))


def placed_at(services: Sequence[Service], site: str, peers: Sequence[str]) -> list[Service]:
    """Return the services configured for the named site, or unchanged if `site` is empty."""
    if not site:
        return [*services]
    if len(services) > 1:
        raise click.UsageError("--site takes one service. Run each in a process of its own.")
    with reporting():
        return [at_site(services[0], site, peers=peers, no_access=click.get_current_context().params["no_access"])]


async def _run(
    words: Sequence[str], count: int, engine: str, access: AccessFolder | None, *, port: int, as_json: bool
) -> None:
    """Run the sites until a stop signal arrives, and restart any that exits."""
    stopped = stop_signal()
    ports = [port + number for number in range(count)] if port else claim_ports(count)
    if access is not None:
        # Under access control sites must sign their requests. They inherit this secret.
        os.environ.setdefault(SECRET, access.derived_keys("local sites")[0].hex())
    with TemporaryDirectory() as logs:
        async with launch(Path(logs), stopped, as_json=as_json, access=access) as launcher:
            await launcher.start_sites(words, ports, engine)
            sites = launcher.processes
            await _wait_until_linked(sites, access, stopped)
            if stopped.is_set():
                return
            if as_json:
                say(msgspec.json.encode({"event": "started", "sites": sites}))
            else:
                for site in sites:
                    say(f"{site.name} is up on {site.url}{site.console and f', console on {site.console_link}'}")
                say(f"While they run, their logs are in {logs}.")
                say("Cut a link with `ropewalk sites cut site1 site2`. Ctrl-C stops all.")


async def _wait_until_linked(sites: Sequence[Running], access: AccessFolder | None, stopped: asyncio.Event) -> None:
    """Wait until every site has connected to all others.

    A site that started before its peers has failed its first attempt. This doesn't wait for links that are still cut
    from an earlier run, or for sites that refuse to show their links.
    """
    with suppress(TimeoutError, httpx.HTTPError):
        async with asyncio.timeout(_LINK_S), AsyncExitStack() as stack:
            clients = [await stack.enter_async_context(client_of(each, access, timeout_s=_LINK_S)) for each in sites]
            pending = set(permutations((site.name for site in sites), 2))
            while not stopped.is_set():
                for site, http in zip(sites, clients, strict=True):
                    for peer in (await http.get("/exchange")).raise_for_status().json()["peers"]:
                        if peer["url"] or not peer["open"]:
                            pending.discard((site.name, peer["site"]))
                        if not peer["open"]:
                            pending.discard((peer["site"], site.name))
                if not pending:
                    return
                await asyncio.sleep(_POLL_S)
