"""A consistent cut of all partitions, even when several processes lead them.

    this process    ──pause──►  all others     no leader writes anything: each reports its progress
                    ──resume─►                 each confirms that no other process has led meanwhile

A single process reads all partitions in one turn of its event loop. In a cluster the leaders pause for two round
trips, and callers wait. A pause expires by itself, so no leader waits for a requester that died.

Promise:    the returned progress held at one moment: it includes every reply and message received by then, and
            nothing later.
Checked by: tests/runtime/cluster/test_consistent_cut.py
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Final

import msgspec

from ropewalk.core.consistent_cut import Reached, missing_logs, reached
from ropewalk.errors import NotAccepted, RopewalkError
from ropewalk.host.system import random_below, random_bytes
from ropewalk.net.rpc import RpcTransport
from ropewalk.runtime.partition.local import LocalPartition
from ropewalk.runtime.partition.pauses import Pause

Partitions = Mapping[str, LocalPartition]
"""Partitions by log name."""

_PAUSE_S: Final = 2.0
"""The maximum length of a leader's pause. A typical pause takes tens of milliseconds."""

_TRIES_MAX: Final = 10
_AGAIN_S: Final = 0.5
_ID_BYTES: Final = 16


class _Pause(msgspec.Struct, frozen=True, tag=True):
    """A request to pause all partitions that a node leads."""

    id: bytes


class _GoOn(msgspec.Struct, frozen=True, tag=True):
    """A request to end the pauses with this id."""

    id: bytes


class _Told(msgspec.Struct, frozen=True):
    """The progress of the paused partitions, or the reason for a failure."""

    reached: Mapping[str, Reached] = {}
    refused: str = ""


_QUESTIONS: Final = msgspec.msgpack.Decoder(_Pause | _GoOn)


def look_at_once(partitions: Partitions) -> Mapping[str, Reached]:
    """Return the progress of each partition. It is a consistent cut if this process leads them all."""
    return {log: reached(each.partition) for log, each in partitions.items()}


async def take_cut(
    logs: Sequence[str], switchboard: RpcTransport, members: Callable[[], Awaitable[Sequence[str]]]
) -> Mapping[str, Reached]:
    """Return a consistent cut of the partitions in `logs`, by briefly pausing their leaders.

    Raises NotAccepted if a partition has no leader now.
    """
    why = ""
    for _ in range(_TRIES_MAX):
        asked = random_bytes(_ID_BYTES)
        names = await members()
        paused = await _ask_all(switchboard, names, _Pause(asked))
        confirmed = await _ask_all(switchboard, names, _GoOn(asked))
        found = [(log, each) for told in paused for log, each in told.reached.items()]
        refused = [told.refused for told in (*paused, *confirmed) if told.refused]
        missing = missing_logs(cut := dict(found), logs)
        if unknown := ", ".join(sorted(cut.keys() - logs)):
            why = f"this node lacks {unknown}. Ask a node that runs the newer program."
            break
        if not refused and not missing and len(cut) == len(found):
            return cut
        why = refused[0] if refused else f"no node leads {', '.join(missing)}"
        # Two processes that ask at the same time refuse each other: not again at the same time.
        await asyncio.sleep(_AGAIN_S * random_below(1_000) / 1_000)
    raise NotAccepted(f"The partitions can't be read at one moment now: {why}", retry_after_s=_PAUSE_S)


def pauses_at(member: str) -> str:
    """Return the RPC address at which a member handles pause requests."""
    return f"member/{member}/pauses"


class PauseHandler:
    """Pauses the partitions that this process leads, at another process's request."""

    def __init__(self, partitions: Callable[[], Partitions]) -> None:
        self._partitions = partitions
        self._pauses: dict[bytes, Sequence[Pause]] = {}

    async def answer(self, question: bytes) -> bytes:
        """Handle an encoded pause or resume request, and return the encoded response."""
        try:
            match _QUESTIONS.decode(question):
                case _Pause(asked):
                    return msgspec.msgpack.encode(_Told(await self._pause(asked)))
                case _GoOn(asked):
                    await _end(self._pauses.pop(asked, ()))
        except (RopewalkError, TimeoutError) as error:
            return msgspec.msgpack.encode(_Told(refused=str(error) or "Writing a record takes too long."))
        return msgspec.msgpack.encode(_Told())

    async def _pause(self, asked: bytes) -> Mapping[str, Reached]:
        pauses: dict[str, Pause] = {}
        self._pauses[asked] = []
        asyncio.get_running_loop().call_later(2 * _PAUSE_S, self._pauses.pop, asked, None)
        for log, partition in self._partitions().items():
            if partition.leads:
                pauses[log] = partition.pause(for_s=_PAUSE_S)
                self._pauses[asked] = [*pauses.values()]
        async with asyncio.timeout(_PAUSE_S / 2):
            return {log: await pause.began() for log, pause in pauses.items()}


async def _end(pauses: Sequence[Pause]) -> None:
    """End all pauses concurrently. Raises NotAccepted if one did not hold."""
    for error in await asyncio.gather(*[pause.end() for pause in pauses], return_exceptions=True):
        if isinstance(error, BaseException):
            raise error


async def _ask_all(switchboard: RpcTransport, names: Sequence[str], question: _Pause | _GoOn) -> list[_Told]:
    """Send a request to every member, and return each response, or its error as a refusal."""
    encoded = msgspec.msgpack.encode(question)

    async def ask(name: str) -> _Told:
        try:
            answer = await switchboard.ask(pauses_at(name), encoded, deadline_s=_PAUSE_S)
        except RopewalkError as error:
            return _Told(refused=f"{name}: {error}")
        return msgspec.msgpack.decode(answer, type=_Told)

    return await asyncio.gather(*[ask(name) for name in names])
