"""The faults that `prove --nodes` injects into real processes, one at a time.

- kill: kill -9 of a host's node, its NATS server, or both. They are then restarted.

- stop: SIGSTOP of the same processes, which later resume as if nothing had happened.

- cut: a host is cut off from the other hosts, from clients too, or in one direction; or all hosts are cut off from
  each other.

- clock: a node's clock jumps, and later jumps back.

- disk: the disk that a node and a server share fills up. JetStream then disables itself on that server until it is
  restarted.

- region: a host is cut off from the others while the callers in its region keep calling. The fault ends when callers
  in the other regions have had replies.

Checked by: tests/cli/chaos/test_nodes.py
"""

import asyncio
import signal
from collections.abc import Awaitable, Callable, Mapping, Sequence
from random import Random
from typing import Final, NamedTuple

from ropewalk.cli.proving.chaos.hosts import TrialHosts
from ropewalk.errors import NotAccepted
from ropewalk.testing.cluster.clients import all_answered
from ropewalk.testing.cluster.fault_run import FaultListener
from ropewalk.testing.cluster.hosts import CLIENTS

_LASTS_S: Final = (1.0, 6.0)
"""A fault's minimum and maximum duration. Some faults end before a NATS election (4 to 9 s) does."""

_PART: Final = 0.2
"""The maximum duration of a fault, as a fraction of the run. It matters only in short runs."""

_OTHERS_S: Final = 60.0
"""How long callers may wait after another region is lost. NATS elects a new leader within ten seconds."""

_JUMPS_S: Final = (-3_600.0, -5.0, -0.5, 0.5, 5.0, 3_600.0)


async def _at_once() -> None:
    """Return immediately: the default `InjectedFault.seen`, for faults that last a fixed time."""


class InjectedFault(NamedTuple):
    """An active fault: its description, and the function that ends it.

    It lasts at least until `seen` returns. `region` names the region that it cuts off, if any.
    """

    what: str
    end: Callable[[], None]
    seen: Callable[[], Awaitable[None]] = _at_once
    region: str = ""


def _nothing() -> None:
    """Do nothing: the `InjectedFault.end` of faults that need no cleanup."""


def _kill(hosts: TrialHosts, random: Random) -> InjectedFault:
    number, node, server = _parts(hosts, random)
    if node:
        hosts.signal_node(number, signal.SIGKILL)
    if server:
        hosts.servers.signal(number, signal.SIGKILL)
    # `recover` starts the server again, and the node is started by what keeps it running.
    return InjectedFault(f"kill {_named(number, node=node, server=server)}", _nothing)


def _stop(hosts: TrialHosts, random: Random) -> InjectedFault:
    number, node, server = _parts(hosts, random)

    def send(sent: signal.Signals) -> None:
        if node:
            hosts.signal_node(number, sent)
        if server:
            hosts.servers.signal(number, sent)

    send(signal.SIGSTOP)
    return InjectedFault(f"stop {_named(number, node=node, server=server)}", lambda: send(signal.SIGCONT))


def _cut(hosts: TrialHosts, random: Random) -> InjectedFault:
    network = hosts.network
    if network is None:
        raise ValueError("hosts that share a network can't be cut off")
    everybody = [*range(len(hosts.nodes))]
    number = random.choice(everybody)
    others, name = [each for each in everybody if each != number], f"host {number}"
    match random.choice(("off", "off", "from hosts", "sends", "hears", "all")):
        case "off":
            network.cut([number], [*others, CLIENTS])
            network.cut([*others, CLIENTS], [number])
            what = f"cut {name} off"
        case "from hosts":
            network.cut([number], others)
            network.cut(others, [number])
            what = f"cut {name} off from the other hosts, not from clients"
        case "sends":
            network.cut([number], others)
            what = f"lose what {name} sends to the other hosts"
        case "hears":
            network.cut(others, [number])
            what = f"lose what the other hosts send to {name}"
        case _:
            network.cut(everybody, everybody)
            what = "cut all hosts off from each other"
    return InjectedFault(what, network.join_all)


def _clock(hosts: TrialHosts, random: Random) -> InjectedFault:
    number, jump_s = random.randrange(len(hosts.nodes)), random.choice(_JUMPS_S)
    clock = hosts.clocks[number]
    clock.set(jump_s)
    return InjectedFault(f"set the clock of node-{number} {jump_s:+g} s off", lambda: clock.set(0.0))


def _disk(hosts: TrialHosts, random: Random) -> InjectedFault:
    number = random.randrange(len(hosts.disks))
    disk = hosts.disks[number]
    disk.fill()

    def end() -> None:
        disk.free()
        # As an operator has to: `recover` starts it again.
        hosts.servers.signal(number, signal.SIGKILL)

    return InjectedFault(f"fill the disk of host {number}", end)


def _region(hosts: TrialHosts, random: Random) -> InjectedFault:
    network, number = hosts.network, random.randrange(len(hosts.nodes))
    if network is None or not hosts.callers:
        raise ValueError("hosts that are not in regions can't lose one")
    others = [each for each in [CLIENTS, *range(len(hosts.nodes))] if each != number]
    network.cut([number], others)
    network.cut(others, [number])
    region = hosts.callers[number].region
    left = [each for each in hosts.callers if each.region != region]

    async def seen() -> None:
        try:
            async with asyncio.timeout(_OTHERS_S):
                await all_answered(left)
        except TimeoutError:
            names = " or ".join(each.region for each in left)
            raise NotAccepted(f"Callers in {names} had no answer for {_OTHERS_S:.0f} s.") from None

    return InjectedFault(f"cut {region} off", network.join_all, seen, region)


FAULTS: Final[Mapping[str, Callable[[TrialHosts, Random], InjectedFault]]] = {
    "kill": _kill,
    "stop": _stop,
    "cut": _cut,
    "clock": _clock,
    "disk": _disk,
    "region": _region,
}

NEED_HOSTS: Final = frozenset({"cut", "disk", "region"})
"""Faults that require each host to have its own network and disk."""


class FaultInjector:
    """An injector that cycles through the given kinds of fault, in a new random order each round."""

    def __init__(self, kinds: Sequence[str], hosts: TrialHosts, random: Random, *, seconds: float) -> None:
        self._kinds = kinds
        self._hosts = hosts
        self._random = random
        self._next: list[str] = []
        self._longest_s = max(_LASTS_S[0], min(_LASTS_S[1], seconds * _PART))

    async def cause(self, told: FaultListener) -> None:
        """Inject the next fault, report it to `told`, and wait until all hosts have recovered."""
        if not self._next:
            self._next = self._random.sample(self._kinds, len(self._kinds))
        kind = self._next.pop()
        caused = FAULTS[kind](self._hosts, self._random)
        told(kind, caused.what, caused.region)
        try:
            await asyncio.sleep(self._random.uniform(_LASTS_S[0], self._longest_s))
            await caused.seen()
        finally:
            caused.end()
        await self._hosts.recover()


def _parts(hosts: TrialHosts, random: Random) -> tuple[int, bool, bool]:
    """Pick a random host, and whether to target its node, its server or both."""
    number = random.randrange(len(hosts.nodes))
    node, server = random.choice(((True, False), (False, True), (True, True)))
    return number, node, server


def _named(number: int, *, node: bool, server: bool) -> str:
    names = [*([f"node-{number}"] if node else []), *([f"server-{number}"] if server else [])]
    return " and ".join(names)
