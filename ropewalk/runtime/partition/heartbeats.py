"""Heartbeats, by which followers tell a busy leader from a dead one.

    event loop   ─tick─tick─┤ a slow command ├─tick─tick─      answers no ping meanwhile
    thread                    ♥  ♥  ♥  ♥  ♥  ♥  ♥              "I lead these terms", on its own connection

A process sends one heartbeat for all its partitions, and none while its loop keeps up. The thread ends or freezes
with its process. `ropewalk.runtime.partition.election` decides how long a heartbeat delays a takeover.

Not given:  heartbeats during a call into C that holds the GIL. `muted_s` reports such a call afterwards.
Checked by: tests/runtime/cluster/test_busy_leaders.py
"""

import asyncio
import logging
import time
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager, suppress
from math import inf
from typing import Final

import msgspec

from ropewalk.core.codec import checksum
from ropewalk.errors import RopewalkError
from ropewalk.host.background_loop import BackgroundLoop
from ropewalk.host.tasks import is_set_within, open_tasks
from ropewalk.host.watchdog import allowed_until_s
from ropewalk.net.heartbeat_channel import HeartbeatChannel, SendHeartbeat
from ropewalk.runtime.partition.election import Heartbeat

LOG = logging.getLogger("ropewalk")

_INTERVAL_S: Final = 0.1
"""The time between two ticks of the loop, and between two heartbeats."""

_BUSY_S: Final = 0.15
"""A loop is busy if its last tick is this old. A ping takes several turns, so even a short lag can make it fail."""

_BLOCKED_S: Final = 1.0
"""After a pause of this length, what a process knows about the others is outdated."""

_DISCONNECTED_S: Final = 2.0
"""After a pause of this length, a server may have closed the loop's connection for not answering its pings."""

_RECOVERY_S: Final = 2.0
"""How long heartbeats continue after a pause, while the loop reconnects and works off its backlog."""

_MUTED_S: Final = 0.4
"""A gap between two heartbeats that may cause a takeover."""

_MUTED_CPU_S: Final = 1.5 * _INTERVAL_S
"""A process that used this much CPU time during such a gap was not frozen."""

_RECONNECT_S: Final = 1.0
_WARN_AFTER_FAILURES: Final = 10
_FORGET_NS: Final = 10 * 10**9

_TERMS_AT_ONCE: Final = 350
"""How many terms fit one message of a `HeartbeatChannel`."""


class _Message(msgspec.Struct, frozen=True, array_like=True):
    """A heartbeat on the wire. Later releases may only append fields."""

    terms: Sequence[bytes]
    may_be_disconnected: bool
    is_within_limit: bool


class Heartbeats:
    """One process's heartbeats, and those that it has received. Without a channel there are none."""

    def __init__(self, channel: HeartbeatChannel | None = None) -> None:
        self._channel = channel
        self._loop = asyncio.get_running_loop()
        self._received: dict[bytes, Heartbeat] = {}
        self._swept_ns = 0
        self._listening_since_s = inf
        self._led: frozenset[bytes] = frozenset()
        """The terms that this process leads. The thread reads it, so it is replaced and never changed."""
        self._ticked_s = inf
        self._pause_ended_s = dict.fromkeys([_BUSY_S, _BLOCKED_S, _DISCONNECTED_S], -inf)
        """When the last pause of at least each length ended."""
        self._muted = -inf, 0.0
        """The end and the length of the last time that the thread waited long for the GIL."""

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Send and receive heartbeats until the block ends."""
        if (channel := self._channel) is None:
            yield
            return
        thread = BackgroundLoop(lambda: self._sending(channel), name="ropewalk heartbeats")
        thread.resource()
        channel.heartbeat_listeners.append(self._receive)
        self._tick()
        try:
            yield
        finally:
            self._timer.cancel()
            channel.heartbeat_listeners.remove(self._receive)
            await asyncio.to_thread(thread.close)

    @contextmanager
    def leading(self, log_name: str, term: int) -> Iterator[None]:
        """Name a term in this process's heartbeats until the block ends."""
        self._led |= {_term_id(log_name, term)}
        try:
            yield
        finally:
            self._led -= {_term_id(log_name, term)}

    def latest(self, log_name: str, term: int) -> Heartbeat | None:
        """Return the last heartbeat of a term's leader, if there was one."""
        return self._received.get(_term_id(log_name, term))

    async def is_busy(self, log_name: str, term: int) -> bool:
        """Return True if a term's leader is sending heartbeats. A process that has just started waits for one."""
        if self._channel is None or not term:
            return False
        self._listening_since_s = min(self._listening_since_s, self._loop.time())
        await asyncio.sleep(self._listening_since_s + 3 * _INTERVAL_S - self._loop.time())
        heartbeat = self.latest(log_name, term)
        return heartbeat is not None and heartbeat.may_be_disconnected and heartbeat.is_fresh(self._now_ns())

    def was_blocked(self, *, within_s: float) -> bool:
        """Return True if this process's loop was blocked or frozen in the last `within_s` seconds, or just before."""
        return self._channel is not None and self._has_paused(_BLOCKED_S, within_s=within_s + _BLOCKED_S)

    @property
    def muted_s(self) -> float:
        """The length of a call that has just kept this process from sending heartbeats, or 0."""
        ended_s, length_s = self._muted
        return length_s if length_s and time.monotonic() - ended_s < _RECOVERY_S + length_s else 0.0

    def _tick(self) -> None:
        now_s = time.monotonic()
        for length_s in self._pause_ended_s:
            if now_s - self._ticked_s >= length_s:
                self._pause_ended_s[length_s] = now_s
        self._ticked_s = now_s
        self._timer = self._loop.call_later(_INTERVAL_S, self._tick)

    def _has_paused(self, length_s: float, *, within_s: float = _RECOVERY_S) -> bool:
        now_s = time.monotonic()
        return now_s - self._ticked_s >= length_s or now_s - self._pause_ended_s[length_s] < within_s

    def _receive(self, encoded: bytes) -> None:
        now_ns = self._now_ns()
        if now_ns - self._swept_ns > _FORGET_NS:
            self._received = {term: each for term, each in self._received.items() if each.is_fresh(now_ns)}
            self._swept_ns = now_ns
        with suppress(msgspec.DecodeError):
            message = msgspec.msgpack.decode(encoded, type=_Message)
            heartbeat = Heartbeat(now_ns, message.may_be_disconnected, message.is_within_limit)
            self._received.update(dict.fromkeys(message.terms, heartbeat))

    def _now_ns(self) -> int:
        return round(self._loop.time() * 1e9)

    # In the thread.

    @asynccontextmanager
    async def _sending(self, channel: HeartbeatChannel) -> AsyncIterator[None]:
        stopped = asyncio.Event()
        async with open_tasks() as tasks:
            sender = tasks.create_task(self._stay_connected(channel, stopped))
            yield
            stopped.set()
            # A client that is cancelled while it connects may leave its socket open, or miss the cancellation.
            while not sender.done():
                await asyncio.wait([sender], timeout=_RECONNECT_S)
                sender.cancel()

    async def _stay_connected(self, channel: HeartbeatChannel, stopped: asyncio.Event) -> None:
        failures = 0
        while not stopped.is_set():
            try:
                async with channel.heartbeat_sender() as send:
                    failures = 0
                    await self._send_while_busy(send, stopped)
            except RopewalkError as error:
                failures += 1
                if failures == _WARN_AFTER_FAILURES:
                    LOG.warning("Can't send heartbeats, so a slow command may cause a takeover. %s", error)
            await is_set_within(stopped, _RECONNECT_S)

    async def _send_while_busy(self, send: SendHeartbeat, stopped: asyncio.Event) -> None:
        while not stopped.is_set():
            began_s, cpu_s = time.monotonic(), time.process_time()
            if self._has_paused(_BUSY_S):
                terms, flags = [*self._led], (self._has_paused(_DISCONNECTED_S), began_s < allowed_until_s())
                for start in range(0, len(terms), _TERMS_AT_ONCE):
                    await send(msgspec.msgpack.encode(_Message(terms[start : start + _TERMS_AT_ONCE], *flags)))
            await is_set_within(stopped, _INTERVAL_S)
            gap_s, cpu_s = time.monotonic() - began_s, time.process_time() - cpu_s
            if self._led and gap_s >= _MUTED_S and cpu_s >= _MUTED_CPU_S and self._has_paused(_BUSY_S):
                # It may have been frozen for most of the gap.
                self._muted = began_s + gap_s, min(gap_s, 10 * cpu_s)


def _term_id(log_name: str, term: int) -> bytes:
    return checksum(log_name.encode(), term.to_bytes(8))[:8]
