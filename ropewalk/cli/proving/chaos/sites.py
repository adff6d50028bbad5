"""`ropewalk prove sites --nodes 3` (or `clinical`): kills and disconnects real sites under load.

The sites' clocks are off by up to an hour, and their links are intermittently slow.

Checked by: tests/cli/chaos/test_sites.py
"""

import asyncio
import signal
import tempfile
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from itertools import permutations
from pathlib import Path
from random import Random
from typing import Final

import httpx

from ropewalk.cli.launch.launcher import launch_for_faults
from ropewalk.cli.launch.local_cluster import soon
from ropewalk.cli.launch.processes import stop_signal
from ropewalk.cli.launch.supervisor import Running
from ropewalk.cli_toolkit.registry import INSTALLED, LazyTable, load_part
from ropewalk.host.ports import claim_ports
from ropewalk.http.clients.httpx_clients import async_http_client
from ropewalk.testing.cluster.delay_proxy import slow_link
from ropewalk.testing.cluster.sites import SiteProcesses
from ropewalk.testing.verdict import Passed, Violation

_ANSWER_S: Final = 30.0

_SKEW_S: Final = 3_600.0
"""The maximum offset of a site's clock from the true time."""


def _driver_and_words(name: str) -> tuple[type[SiteProcesses], Sequence[str]] | None:
    system = INSTALLED.get(name)
    if system is not None and system.sites is not None:
        return load_part(name, system.sites), ("up", name)
    return (SiteProcesses, ("serve", "ropewalk.testing.checkers.causality:SITES")) if name == "sites" else None


PROVED: Final = LazyTable(lambda: [*INSTALLED, "sites"], _driver_and_words)
"""The client driver and the start command of each multi-site service."""


def prove_sites(service: str, *, seed: int, seconds: float, count: int = 3) -> tuple[Passed | Violation, bool]:
    """Run `count` sites for `seconds`, and check the replies to clients.

    Returns the verdict, and whether Ctrl-C interrupted the run.
    """
    with tempfile.TemporaryDirectory(prefix="ropewalk-prove-") as folder:
        return asyncio.run(_run(Path(folder), *PROVED[service], count=count, seed=seed, seconds=seconds))


async def _run(
    folder: Path, kind: type[SiteProcesses], words: Sequence[str], *, count: int, seed: int, seconds: float
) -> tuple[Passed | Violation, bool]:
    async with async_http_client(timeout=_ANSWER_S) as http, _sites(folder, words, count, Random(seed)) as sites:

        async def kill(name: str) -> None:
            site = sites[name]
            site.send(signal.SIGKILL)

            async def is_back() -> bool | None:
                with suppress(httpx.TransportError):
                    return (await http.get(f"{site.url}/health")).is_success or None
                return None

            await soon(is_back)

        stopped = stop_signal()
        urls = {name: site.url for name, site in sites.items()}
        verdict = await kind(urls, http, kill, seed).prove(seconds=seconds, stopped=stopped)
        return verdict, stopped.is_set()


@asynccontextmanager
async def _sites(
    folder: Path, words: Sequence[str], count: int, random: Random
) -> AsyncIterator[Mapping[str, Running]]:
    """Run sites for the duration of the block, with skewed clocks and slow links between them."""
    ports = claim_ports(count)
    async with AsyncExitStack() as stack:
        links = {
            (port, peer): await stack.enter_async_context(slow_link(peer, random))
            for port, peer in permutations(ports, 2)
        }
        async with launch_for_faults(folder, lambda: random.uniform(-_SKEW_S, _SKEW_S)) as launcher:
            await launcher.start_sites(words, ports, f"sqlite:{folder}", links=links)
            yield {site.name: site for site in launcher.processes}
