"""`ropewalk prove --nodes 3`: runs a service on three real nodes, and injects faults under load.

With `--nodes 5`, replicas also move between the nodes while the faults strike.

If a fault needs hosts with their own network and disk, the command re-runs itself in a process that can provide both
(`ropewalk.testing.cluster.hosts`).

Checked by: tests/cli/chaos/test_nodes.py
"""

import asyncio
import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import AsyncExitStack
from functools import partial
from itertools import cycle
from pathlib import Path
from random import Random
from typing import Final, NamedTuple

from msgspec.structs import replace
from rich.progress import BarColumn, TextColumn, TimeRemainingColumn
from rich.progress import Progress as Bars

from ropewalk.cli.launch.namespaces import run_apart, runs_apart
from ropewalk.cli.launch.processes import stop_signal
from ropewalk.cli.proving.chaos.access import HttpsCallers, TrialAccess
from ropewalk.cli.proving.chaos.faults import NEED_HOSTS, FaultInjector
from ropewalk.cli.proving.chaos.hosts import TrialHosts, trial_hosts
from ropewalk.cli.proving.chaos.moves import ReplicaChurn
from ropewalk.cli.proving.chaos.regions import callers_in
from ropewalk.cli.proving.chaos.systems import ChaosTarget
from ropewalk.cli_toolkit.terminal import error_console
from ropewalk.core.placement import REPLICAS
from ropewalk.errors import NotAccepted, Rejected
from ropewalk.storage.local.run_folders import run_folder
from ropewalk.storage.nats.engine import NatsEngine
from ropewalk.testing.cluster.clients import Callers
from ropewalk.testing.cluster.fault_run import FaultListener, Progress, Ran, run_on_nodes
from ropewalk.testing.cluster.hosts import Hosts
from ropewalk.testing.promises import Promise, State
from ropewalk.testing.verdict import Passed

_REGIONS: Final = ("region-0", "region-1", "region-2")


class Proof(NamedTuple):
    """The result of a run. `left_out` names each fault that could not be caused, with the reason."""

    ran: Ran
    left_out: Mapping[str, str]
    is_interrupted: bool


def prove_on_nodes(
    proved: ChaosTarget,
    *,
    count: int = 3,
    faults: Sequence[str],
    streams: int,
    apart_ms: Sequence[float] = (),
    fast_failover: bool = False,
    words: Sequence[str],
    seed: int,
    seconds: float,
    rate: int | None = None,
    is_shown: bool,
) -> Proof:
    """Run a service on `count` local nodes for `seconds` under faults, and check the replies to clients.

    With `apart_ms`, each node is in its own region: see `ropewalk.testing.cluster.hosts.Hosts`. If the faults need
    isolated hosts, this re-runs the command line `words` in another process and exits with its status. Ctrl-C ends
    the run early, and the history so far is checked. With `fast_failover`, the first node's region is such a home.
    """
    network, why = None, ""
    try:
        if runs_apart():
            network = Hosts(count, apart_ms=apart_ms)
        elif apart_ms or NEED_HOSTS & {*faults}:
            sys.exit(run_apart(words))
    except NotAccepted as error:
        why = str(error)
    if apart_ms and network is None:
        raise Rejected(f"Can't put nodes into regions. {why}")
    left_out = {each: why for each in faults if each in NEED_HOSTS and network is None}
    possible = [each for each in faults if each not in left_out]
    if not possible:
        raise Rejected(f"Can't cause these faults. {why}")
    regions = _REGIONS if apart_ms or fast_failover else ()

    async def run(folder: Path, bars: Bars) -> Proof:
        task = bars.add_task(f"starting {count} nodes", total=seconds, told="")

        def show(progress: Progress) -> None:
            now = f", now: {progress.harm}" if progress.harm else ""
            told = f"{progress.acknowledged:,} acknowledged, {progress.harms} faults{now}"
            bars.update(task, completed=progress.seconds, told=told)

        access = None
        new_callers: Callable[..., Callers] = Callers
        if proved.guarded is not None:
            access = TrialAccess(folder / "access", network.addresses if network else ["127.0.0.1"], proved.guarded)
            new_callers = partial(HttpsCallers, access)
        async with AsyncExitStack() as stack:
            hosts = await stack.enter_async_context(
                trial_hosts(
                    proved.words, folder, count, network=network, streams=streams, regions=regions, access=access
                )
            )
            if access is not None:
                await access.create_key(hosts.nodes[0].url)
            if fast_failover:
                await hosts.cluster.set_fast_failover(_REGIONS[0])
                await hosts.cluster.wait_fast_failover()
            if network is not None and apart_ms:
                hosts.callers = await stack.enter_async_context(callers_in(regions, hosts, network, new_callers))
            bars.update(task, description=f"asking {count} nodes")
            stopped = stop_signal()
            engine = NatsEngine(hosts.servers.urls_from(0), folder / "prover", name="prover", streams=streams)
            stack.push_async_callback(engine.close)
            churn = ReplicaChurn(hosts.cluster, Random(seed)) if count > REPLICAS else None
            if churn is not None:
                await churn.settle()
                churn.moved = 0
            ran = await run_on_nodes(
                proved.service,
                proved.workload,
                engine,
                _Harmed(
                    hosts,
                    FaultInjector(possible, hosts, Random(seed), seconds=seconds),
                    churn,
                    fast_failover=fast_failover,
                ),
                seed=seed,
                seconds=seconds,
                stopped=stopped,
                on_progress=show,
                callers=hosts.callers or [new_callers(engine.switchboard, [node.url for node in hosts.nodes])],
                rate=rate,
            )
            if churn is not None and isinstance(ran.verdict, Passed):
                ran = replace(ran, verdict=replace(ran.verdict, moved=churn.moved))
            return Proof(ran if access is None else _with_access(ran, access), left_out, stopped.is_set())

    columns = TextColumn("{task.description}"), BarColumn(), TimeRemainingColumn(), TextColumn("{task.fields[told]}")
    with (
        run_folder("ropewalk-prove-") as folder,
        Bars(*columns, console=error_console(), disable=not is_shown) as bars,
    ):
        return asyncio.run(run(folder, bars))


def _with_access(ran: Ran, access: TrialAccess) -> Ran:
    """Add the promise of access control to a result. If it is broken, the result has it already."""
    state = State.HELD if access.refused and isinstance(ran.verdict, Passed) else State.UNKNOWN
    note = f"Commands went through HTTPS with an API key. {access.refused:,} without one were refused with 401."
    promises = {**ran.promises, Promise.ACCESS: ran.promises.get(Promise.ACCESS, state)}
    return replace(ran, promises=promises, notes=[note, *ran.notes])


class _Harmed:
    """An adapter through which a run injects faults into the nodes and compares their state."""

    def __init__(
        self, hosts: TrialHosts, faults: FaultInjector, churn: ReplicaChurn | None, *, fast_failover: bool
    ) -> None:
        self.urls = [node.url for node in hosts.nodes]
        self._cluster, self._faults, self._churn = hosts.cluster, faults, churn
        self._waits_for_home = cycle([fast_failover, False])
        """Whether to wait for the home after each fault. Every other one may strike while leaders still move."""

    async def harm(self, told: FaultListener) -> None:
        if self._churn is not None:
            await self._churn.begin_move()
        await self._faults.cause(told)
        if next(self._waits_for_home):
            await self._cluster.wait_fast_failover()

    async def are_equal(self) -> bool:
        if self._churn is not None:
            await self._churn.settle()
        # The prover reads the logs itself.
        return await self._cluster.are_equal(reads_logs=False)
