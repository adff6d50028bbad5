"""A router's links: which one a request takes, when a batch is sent, and what happens if a process fails.

A record has a fixed cost, so a leader is cheapest with large batches. A link therefore gathers calls until it has
half of an even share of those in progress, or for two of its round trips. With few callers, it sends at once.

    a process that        gets new requests       its open requests
    is shutting down      never                   are answered
    is silent             if no other is left     fail at their deadlines, or when another leads its partitions
    is far behind         never                   wait
    has closed its link   never                   fail

Promise:    no request is sent twice; one that may have taken effect never fails with NotAccepted; a lone caller never
            waits.
Checked by: tests/app/node/router/test_faults.py, tests/app/node/router/test_answers.py
"""

import asyncio
import time
from bisect import bisect_left
from collections import defaultdict
from typing import Final, Protocol

import msgspec

from ropewalk.app.node.router.frames import (
    CLIENT_LOST,
    MORE,
    TICK_S,
    AppRoutes,
    ProcessStatus,
    RoutedRequest,
    Signal,
    ToRouter,
    encode_batch,
    take_frame,
)
from ropewalk.app.node.router.routes import FunctionRoute, PartitionCache
from ropewalk.core.limits import DEADLINE_DEFAULT_S, DEADLINE_MAX_S
from ropewalk.core.partitioning import count_of
from ropewalk.errors import NotAccepted, OutcomeUnknown, RopewalkError
from ropewalk.runtime.service.operations import DEADLINE

_BATCH_MAX: Final = 128
"""A larger batch would save almost nothing more."""

_HOLD_MAX_S: Final = 0.06


_PAUSE_SHARE: Final = 1 / 16
_PAUSE_BATCH_MIN: Final = 8
"""While batches are this large, the router pauses for that share of a round trip after a turn with few requests.

They would wait for their batch anyway, and the router then wakes once for many.
"""

_RELIEVING_LINKS: Final = 3
"""With so many other links, a crowded leader gets no calls. It has enough work with those that they forward."""

_SILENT_TICKS: Final = 10
"""A process is silent after a second without a heartbeat."""

_UNSENT_BYTES_MAX: Final = 16 * 1_048_576
"""A link takes no new request while its process is this far behind."""

_DEADLINE: Final = DEADLINE.lower().encode()
_encode: Final = msgspec.msgpack.Encoder().encode
_decode_request: Final = msgspec.msgpack.Decoder(RoutedRequest).decode
_decode: Final = msgspec.msgpack.Decoder(ToRouter).decode


class Requester(Protocol):
    """A client's connection with one open request."""

    encoded_request: bytes

    def receive(self, kind: int, data: bytes) -> None:
        """Handle an `Output`."""

    def fail(self, request: RoutedRequest, error: RopewalkError) -> None:
        """End the request with an error."""


class LinkTable:
    """The links of a router, and the leader of each partition by their statuses."""

    def __init__(self) -> None:
        self.is_closing = False
        self.batch_min = 0
        self._links: list[NodeLink] = []
        """Ordered by their last change of status, so that the newest claim to a partition wins."""
        self._usable: list[NodeLink] = []
        self._rotation: list[NodeLink] = []
        """The links that take turns with the requests that have no leader."""
        self._apps: dict[str, AppRoutes] = {}
        self._leaders: dict[str, list[NodeLink | None]] = {}
        self._routes: dict[bytes, tuple[FunctionRoute, list[NodeLink | None]]] = {}
        self._turn = self._arrivals = 0

    def send(self, request: RoutedRequest, requester: Requester) -> "NodeLink | None":
        """Queue a request, preferably for its leader. Return the chosen link, or None if no link is usable."""
        link, body = None, request.body
        entry = None if body is None else self._routes.get(request.path)
        if entry is not None:
            route, leaders = entry
            if len(leaders) == 1:
                partition = 0
            else:
                partition = route.partition_of_body(body) if body else route.partition_of_url(request.query_string)
            if partition >= 0:
                link = leaders[partition]
        if link is None:
            if not self._rotation:
                return None
            self._turn = (self._turn + 1) % len(self._rotation)
            link = self._rotation[self._turn]
        link.add(request, requester, entry is not None)
        if self.batch_min >= _PAUSE_BATCH_MIN:
            self._arrivals += 1
            if self._arrivals == 1:
                asyncio.get_running_loop().call_soon(self._end_turn)
        return link

    def _end_turn(self) -> None:
        arrivals, self._arrivals = self._arrivals, 0
        if arrivals < self.batch_min:
            round_trips_s = []
            for link in self._usable:
                if link.is_due:
                    link.flush()
                if link.calls:
                    round_trips_s.append(link.round_trip_s)
            time.sleep(_PAUSE_SHARE * min(round_trips_s, default=0.0))

    def has_route(self, target: bytes) -> bool:
        """Return True if a request's target is just the path of a command or query."""
        return target in self._routes

    def resize_batches(self) -> None:
        """Follow the number of calls in progress, and send the batches that are now large enough."""
        calls = 0
        for link in self._usable:
            calls += len(link.calls)
        self.batch_min = calls // (2 * len(self._usable) or 1)
        for link in self._usable:
            if link.unsent and link.unsent >= self.batch_min:
                link.flush_soon()

    def only_reads(self, request: RoutedRequest) -> bool:
        """Return True if a request can have no effect."""
        is_query = any(request.path in each.queries for each in self._apps.values())
        return is_query or request.method in (b"GET", b"HEAD", b"OPTIONS")

    def add(self, link: "NodeLink") -> None:
        """Use a link that has its first status."""
        self._links.append(link)
        self.update()

    def promote(self, link: "NodeLink") -> None:
        """Take account of a link's new status."""
        if link in self._links:
            self._links.remove(link)
            self.add(link)

    def update(self) -> None:
        """Choose the usable links and the leaders again."""
        self._links = [each for each in self._links if not each.transport.is_closing()]
        willing = [each for each in self._links if not (each.is_behind or each.status.is_closing)]
        self._usable = [each for each in willing if not each.is_silent] or willing
        claims = [(link, name, app) for link in self._usable for name, app in link.status.apps.items()]
        apps = {
            name: msgspec.structs.replace(app, leads=[], is_crowded=False)
            for _, name, app in sorted(claims, key=lambda each: count_of(each[2].partitioning))
        }
        if apps and apps != self._apps:
            self._set_routes(apps)
        for leaders in self._leaders.values():
            leaders[:] = [None] * len(leaders)
        for link, name, app in claims:
            for partition in () if app.is_crowded else app.leads:
                self._leaders[name][partition] = link
        crowded = [link for link, _, app in claims if app.is_crowded]
        others = [each for each in self._usable if each not in crowded]
        self._rotation = others if len(others) >= _RELIEVING_LINKS else self._usable
        self.resize_batches()

    def _set_routes(self, apps: dict[str, AppRoutes]) -> None:
        self._apps, self._leaders, self._routes = apps, {}, {}
        for name, app in apps.items():
            self._leaders[name] = [None] * count_of(app.partitioning)
            caches = defaultdict[str, PartitionCache](PartitionCache)
            for path, rule in (app.commands | app.queries).items():
                route = FunctionRoute(rule, app.partitioning, caches[rule.kind])
                self._routes[path] = route, self._leaders[name]

    def tick(self) -> None:
        """Check all links. Call it every `TICK_S`."""
        for link in list(self._links):
            link.tick()
            if link.is_silent and self._is_replaced(link):
                link.transport.abort()
        self.resize_batches()

    def _is_replaced(self, link: "NodeLink") -> bool:
        for name, app in link.status.apps.items():
            others = [each.status.apps.get(name) for each in self._usable if each is not link]
            if any(each is not None and {*each.leads} & {*app.leads} for each in others):
                return True
        return False

    def close(self) -> None:
        """Have the nodes end this router's long polls and streams. Other requests are still answered."""
        self.is_closing = True
        for link in self._links:
            link.flush()

    def abort(self) -> None:
        """End all links."""
        for link in list(self._links):
            link.transport.abort()


class NodeLink:
    """The router's end of a link, as an asyncio protocol. `greeted` is set at its first status, or its end."""

    def __init__(self, table: LinkTable) -> None:
        self._table, self._loop = table, asyncio.get_running_loop()
        self.greeted = asyncio.Event()
        self.status = ProcessStatus(is_closing=True)
        self.is_silent = self.is_behind = False
        self._batch, self.unsent = bytearray(), 0
        self.calls: dict[int, Requester] = {}
        """The recent commands and queries, whose callers will soon send more."""
        self._others: dict[int, Requester] = {}
        self._signals: list[Signal] = []
        self._unread = bytearray()
        self._timer: asyncio.TimerHandle | None = None
        self.is_due = False
        self._number = self._old_number = self._ticks = self._quiet_ticks = 0
        self._silent_numbers: list[int] = []
        """The newest request's number after each second of the present silence."""
        self._timed_number = 0
        self._timed_since_s = self.round_trip_s = 0.0

    # Requests.

    def add(self, request: RoutedRequest, requester: Requester, is_call: bool) -> None:
        """Give a request its number, and queue it."""
        self._number += 1
        request.number = number = self._number
        (self.calls if is_call else self._others)[number] = requester
        # By the time of the flush, its objects would have left the processor's cache.
        requester.encoded_request = encoded = _encode(request)
        self._batch += encoded
        self.unsent += 1
        if self.unsent >= _BATCH_MAX:
            self.flush()
        elif not is_call or self.unsent >= self._table.batch_min:
            self.flush_soon()
        elif self._timer is None:
            self._timer = self._loop.call_later(min(2 * self.round_trip_s, _HOLD_MAX_S), self.flush)

    def signal(self, signal: Signal) -> None:
        """Send a signal, after its request."""
        self._signals.append(signal)
        if signal.kind == CLIENT_LOST:
            self.calls.pop(signal.number, None)
            self._others.pop(signal.number, None)
        if signal.data:
            self.flush()  # That bounds the size of a frame.
        else:
            self.flush_soon()

    def flush_soon(self) -> None:
        """Send the batch at the end of this turn of the event loop."""
        if not self.is_due:
            self.is_due = True
            self._loop.call_soon(self.flush)

    def flush(self) -> None:
        """Send the batch."""
        self.is_due = False
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self.transport.is_closing() or not (self.unsent or self._signals or self._table.is_closing):
            return
        if self.unsent and not self._timed_number and self._number in self.calls:
            self._timed_number, self._timed_since_s = self._number, self._loop.time()
        frame = encode_batch(self.unsent, self._batch, self._signals, is_closing=self._table.is_closing)
        self.unsent, self._batch, self._signals = 0, bytearray(), []
        self.transport.write(frame)
        self._table.resize_batches()

    # What asyncio tells.

    def connection_made(self, transport: asyncio.Transport) -> None:
        """Keep the transport."""
        self.transport = transport
        transport.set_write_buffer_limits(_UNSENT_BYTES_MAX)

    def data_received(self, data: bytes) -> None:
        """Pass each output to its client."""
        self._quiet_ticks = 0
        if self.is_silent:
            self.is_silent, self._silent_numbers = False, []
            self._table.update()
        self._unread += data
        if self._unread.startswith(b"HTTP"):
            refusal = "It accepts no routers. Use the port of `ropewalk serve` itself, of 0.6.0 or later."
            self._set_status(ProcessStatus(refusal=refusal))
        while self._unread and (frame := take_frame(self._unread)) is not None:
            message = _decode(frame)
            for output in message.outputs:
                number, kind = output.number, output.kind
                requester = self.calls.pop(number, None)
                if requester is None and (requester := self._others.pop(number, None)) is None:
                    continue
                if kind >= MORE:
                    self._others[number] = requester
                requester.receive(kind, output.data)
            if message.status is not None:
                self._set_status(message.status)
        if self._timed_number and self._timed_number not in self.calls:
            took_s, self._timed_number = min(self._loop.time() - self._timed_since_s, _HOLD_MAX_S), 0
            self.round_trip_s += (took_s - self.round_trip_s) / 4
        self._table.resize_batches()

    def _set_status(self, status: ProcessStatus) -> None:
        self.status = status
        self.greeted.set()
        self._table.promote(self)
        self.flush()

    def pause_writing(self) -> None:
        """Take no new requests."""
        self.is_behind = True
        self._table.update()

    def resume_writing(self) -> None:
        """Take new requests again."""
        self.is_behind = False
        self._table.update()

    def eof_received(self) -> None:
        """Let the transport close."""

    def connection_lost(self, _: Exception | None) -> None:
        """Fail the open requests."""
        self.greeted.set()
        self._table.update()
        for requester in [*self.calls.values(), *self._others.values()]:
            self._fail(requester, "The router has lost its connection to the node.")

    # Failures.

    def tick(self) -> None:
        """Notice a silent process, and close a link that is no longer needed."""
        self._ticks += 1
        self._quiet_ticks += 1
        if self._ticks % _SILENT_TICKS == 0:
            # Calls that are stuck must not make others wait for a larger batch.
            for number in [each for each in self.calls if each <= self._old_number]:
                self._others[number] = self.calls.pop(number)
            self._old_number = self._number
        quiet_s = self._quiet_ticks * TICK_S
        if self._quiet_ticks % _SILENT_TICKS == 0:
            self.is_silent = True
            self._table.update()
            self.flush()
            numbers = self._silent_numbers
            for number, requester in (self.calls | self._others).items():
                if _deadline_s_of(requester) <= len(numbers) - bisect_left(numbers, number):
                    self._fail(requester, f"The node has not responded for {quiet_s:.0f} s.")
            self._silent_numbers = [*numbers[-int(DEADLINE_MAX_S) :], self._number]
        if not (self.calls or self._others):
            if quiet_s > DEADLINE_DEFAULT_S:
                self.transport.abort()
            elif self.status.is_closing:
                self.transport.close()

    def _fail(self, requester: Requester, cause: str) -> None:
        request = _decode_request(requester.encoded_request)
        is_sent = request.number <= self._number - self.unsent
        self.signal(Signal(request.number, CLIENT_LOST))
        if is_sent and not self._table.only_reads(request):
            requester.fail(request, OutcomeUnknown(f"{cause} The request may have taken effect."))
        else:
            requester.fail(request, NotAccepted(f"{cause} Nothing was changed. Retry."))


def _deadline_s_of(requester: Requester) -> float:
    request = _decode_request(requester.encoded_request)
    try:
        return min(DEADLINE_MAX_S, float(dict(request.headers).get(_DEADLINE, DEADLINE_DEFAULT_S)))
    except ValueError:
        return DEADLINE_DEFAULT_S
