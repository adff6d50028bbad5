"""The companion that sends a service's events to its webhook endpoints, with one `Deliveries` for each.

    events ──pull──► jobs ──send──► accepted  the cursor advances, and is recorded ten times a second
                      ▲        └──► failed    recorded with all that a retry needs
                      └── waiting, due again

An operator's change is an event in the webhooks' own log. It stops the endpoint's deliveries, which record their
progress and restart from there. After an error here, all deliveries restart in the same way.

Promise:    as in `ropewalk.events.webhooks.machine`: at least once, whatever is killed.
Not given:  that a message arrives once: everything sent since the last record is sent again, with the same id.
Checked by: tests/events/webhooks/test_deliveries.py, test_stops.py, test_kill.py
"""

import asyncio
import logging
from collections.abc import Callable, Mapping, Sequence, Set
from contextlib import suppress
from functools import partial
from http import HTTPStatus
from typing import Final, NamedTuple

import msgspec

from ropewalk.core.attention import Finding
from ropewalk.core.codec import encode_value
from ropewalk.core.derived_feed import DeriveEvents
from ropewalk.core.event_feed import NumberedEvent
from ropewalk.core.limits import DEADLINE_DEFAULT_S
from ropewalk.core.machine import Request
from ropewalk.errors import Rejected, RopewalkError
from ropewalk.events.cloudevents import (
    EVENT_TYPE,
    JSON,
    MEDIA_TYPE,
    UNTRACED,
    cloud_event,
    plain,
    trace_in,
)
from ropewalk.events.merge import Horizons, TimeMerge
from ropewalk.events.positions import read_positions, store_marks
from ropewalk.events.webhooks.early_retry import EarlyRetry
from ropewalk.events.webhooks.filters import EventFilter, origin_of
from ropewalk.events.webhooks.findings import endpoint_findings, stopped_endpoint, unfollowed_feed
from ropewalk.events.webhooks.limits import (
    JITTER_PERCENT,
    LABEL_CHARACTERS_MAX,
    PROBE_EVERY_S,
    RECORD_EVERY_S,
    RETRY_AFTER_MAX_S,
)
from ropewalk.events.webhooks.machine import message_key, room
from ropewalk.events.webhooks.messages import (
    Attempt,
    Failed,
    ListEndpoints,
    Message,
    Recorded,
    Reply,
    State,
)
from ropewalk.events.webhooks.outcomes import AckWindow, Outcomes
from ropewalk.events.webhooks.retention import commit_endpoints
from ropewalk.events.webhooks.sealed_secrets import open_secrets
from ropewalk.events.webhooks.signatures import ID_HEADER, SIGNATURE, TIMESTAMP_HEADER, secret_key, sign
from ropewalk.events.webhooks.sources import companion_kinds, followed_kinds, named_companions, named_derived_feed
from ropewalk.host.retry_loops import retry
from ropewalk.host.system import new_request_ids
from ropewalk.host.tasks import is_set_within, open_tasks
from ropewalk.net.http_client.sender import Answer, Sender, seconds_of
from ropewalk.observability.metrics import WebhookMetrics
from ropewalk.observability.traces import answered, below, calling, told_headers
from ropewalk.runtime.calls.event_readers import COMMIT_EVERY_S
from ropewalk.runtime.clocks.guarded_clock import guarded
from ropewalk.runtime.clocks.monotonic_clock import SteadyClock
from ropewalk.runtime.service.derived_feeds import POLL_MIN_S, DerivedFeed
from ropewalk.runtime.service.event_feeds import (
    EVENT_SEALING,
    for_each_partition,
    is_interleaved,
    predecessors_of,
    read_ends,
    wait_for_predecessors,
)
from ropewalk.runtime.service.extensions import IS_APP
from ropewalk.runtime.service.handles import ServiceHandle
from ropewalk.runtime.service.service import Service

LOG = logging.getLogger("ropewalk")

_BUSY_PAUSE_S: Final = 1.0
_LAST_RECORD_S: Final = 2.0

_CLOCK_S: Final = 10.0
"""How often the clock is read while a message waits. A clock set backwards delays it by at most this."""

_SEEDED_IDS: Final = ("seeded_ids",)
"""The mark with the time after which events have seeded ids. Release 0.10.0 may have sent earlier ones without."""

_NANOSECONDS: Final = 1_000_000_000
_REPLIES: Final = msgspec.msgpack.Decoder(Reply)
_STATES: Final = msgspec.msgpack.Decoder(list[State])


class DeliveryEnvironment(NamedTuple):
    """The non-deterministic dependencies of delivery: the sender, the clock and a random number source.

    Receivers compare the clock with theirs. Due times use a steady clock, which keeps going if this one is set back.
    """

    sender: Callable[[], Sender]
    clock_ns: Callable[[], int]
    draw: Callable[[int], int]


async def deliver(
    followed: ServiceHandle, own: ServiceHandle, outside: DeliveryEnvironment, *, internal: Set[str]
) -> None:
    """Send the events of `followed` to the webhook endpoints stored in `own`, until cancelled.

    Events of `internal` kinds go only to endpoints that name their kind.
    """
    seeded_after_ns = await _seeded_after_ns(followed, own, outside.clock_ns())
    sender = outside.sender()
    clock_ns = guarded(outside.clock_ns, shared=getattr(own.partitions[0], "clock_ns", None))
    clock = SteadyClock(clock_ns, now_s=asyncio.get_running_loop().time)
    moved, changed = asyncio.Event(), asyncio.Event()
    states: list[State] = []

    def note_change() -> None:
        moved.set()
        changed.set()

    async def commit() -> None:
        states[:] = await states_of(own)
        await commit_endpoints(followed, states)
        for name, kinds in companion_kinds(followed).items():
            readers = [each for each in states if not kinds.isdisjoint(each.endpoint.kinds)]
            await commit_endpoints(followed.companions[name], readers)

    async def retain() -> None:
        with own.cluster.attention.watching(lambda: endpoint_findings(followed.name, states)):
            while await moved.wait():
                moved.clear()
                changed.clear()
                await retry(commit, pause_s=COMMIT_EVERY_S, on=RopewalkError)
                await is_set_within(changed, COMMIT_EVERY_S)

    async def run(state: State) -> None:
        try:
            endpoint = msgspec.structs.replace(state.endpoint, secrets=open_secrets(own, state.endpoint))
        except Rejected as error:
            LOG.error("%s: nothing is sent, and its events wait. %s", state.endpoint.endpoint, error)
            await _stay_stopped(
                followed, state.endpoint.endpoint, str(error), "Restore the key, or rotate its secret."
            )
            return
        opened = State(endpoint, state.progress)
        await Deliveries(
            opened,
            followed,
            own,
            outside=outside,
            sender=sender,
            internal=internal,
            clock=clock,
            seeded_after_ns=seeded_after_ns,
            recorded=moved.set,
        ).run()

    try:
        async with open_tasks() as tasks:
            tasks.create_task(retain())
            await _keep_up(own, clock, lambda state: tasks.create_task(run(state)), note_change)
    finally:
        await sender.close()


async def _seeded_after_ns(followed: ServiceHandle, own: ServiceHandle, now_ns: int) -> int:
    """Return the mark `_SEEDED_IDS`, which an app's first start stores."""
    if isinstance(service := getattr(followed, "service", None), Service) and not IS_APP.of(service):
        return 0
    positions = await read_positions(own.partitions[0])
    if _SEEDED_IDS not in positions.marks:
        await store_marks(own.partitions[0], positions, {_SEEDED_IDS: now_ns if await states_of(own) else 1})
    return positions.marks[_SEEDED_IDS]


async def _stay_stopped(followed: ServiceHandle, endpoint: str, reason: str, action: str) -> None:
    """List an endpoint as stopped, until an operator's change cancels its deliveries."""
    await _report(followed, stopped_endpoint(followed.name, endpoint, reason, action))


async def _report(followed: ServiceHandle, finding: Finding) -> None:
    """List a finding until cancelled."""
    with followed.cluster.attention.reporting() as reporter:
        reporter.report(finding)
        await asyncio.Event().wait()


async def _keep_up(
    own: ServiceHandle,
    clock: SteadyClock,
    start: Callable[[State], asyncio.Task[None]],
    note_change: Callable[[], None],
) -> None:
    """Keep deliveries running for every enabled endpoint, restarting them when its settings change."""
    running: dict[str, asyncio.Task[None]] = {}
    page = await own.partitions[0].read_events(None)
    seen = page.last
    # What waits is due at a time of that partition, which may be ahead of this system's clock.
    clock.now_ns(least_ns=page.time_ns)
    while True:
        note_change()
        for state in await states_of(own):
            endpoint = state.endpoint.endpoint
            if endpoint not in running and not state.endpoint.disabled_because:
                running[endpoint] = start(state)
        # Those of later, while some are being stopped here, are for the next turn.
        changed, seen = await _changed(own, seen)
        stopped = [running.pop(each) for each in changed if each in running]
        for task in stopped:
            task.cancel()
        if stopped:
            # They record what they know, and the next ones begin there.
            await asyncio.wait(stopped)


async def _changed(own: ServiceHandle, seen: int) -> tuple[Sequence[str], int]:
    """Wait for changes after event `seen`. Return the changed endpoints and the last event's number."""
    while True:
        try:
            events = (await own.partitions[0].read_events(seen, wait_s=DEADLINE_DEFAULT_S)).events
        except Rejected:
            # So many changes were made meanwhile that some events are gone: it may have been any endpoint.
            last = (await own.partitions[0].read_events(None)).last
            return [state.endpoint.endpoint for state in await states_of(own)], last
        if events:
            return [each.event.subject for each in events], events[-1].number


async def states_of(own: ServiceHandle) -> list[State]:
    """Return all webhook endpoints with their delivery progress."""
    read = await own.partitions[0].read(encode_value(ListEndpoints()))
    return _STATES.decode(read.answer)


class _Job(NamedTuple):
    """A message to send.

    `attempts` includes this one. It is new if it has a `window`, and otherwise a retry. `is_early` means that it is
    sent before it is due. `trace` holds the headers of the span that caused the event. `stamp` is the event's.
    """

    event_id: str
    kind: str
    subject: str
    body: bytes
    attempts: int = 1
    window: AckWindow | None = None
    number: int = 0
    is_early: bool = False
    trace: Mapping[str, str] = UNTRACED
    stamp: bytes = b""


class Deliveries:
    """The delivery loop for one endpoint."""

    def __init__(
        self,
        state: State,
        followed: ServiceHandle,
        own: ServiceHandle,
        *,
        outside: DeliveryEnvironment,
        sender: Sender,
        internal: Set[str],
        clock: SteadyClock,
        seeded_after_ns: int,
        recorded: Callable[[], None] = lambda: None,
    ) -> None:
        self._recorded, self._seeded_after_ns = recorded, seeded_after_ns
        self._endpoint = state.endpoint
        self._keys = [secret_key(secret) for secret in state.endpoint.secrets]
        self._followed = followed
        service = getattr(followed, "service", None)
        self._sealing = EVENT_SEALING.of(service) if isinstance(service, Service) else EVENT_SEALING.default
        self._followed_kinds = followed_kinds(followed, state)
        self._own = own
        self._outside = outside
        self._clock = clock
        self._now_ns = clock.now_ns
        self._choice = EventFilter(state, internal)
        self._sender = sender
        after, progress = state.progress.after, state.progress
        self._after = after
        self._windows: dict[str, AckWindow] = {}
        self._horizons, self._merge = Horizons(self._read_ends), TimeMerge(self._offer_all)
        self._waiting: Mapping[str, Failed] = {each.event_id: each for each in progress.waiting}
        self._room = room(progress)
        self._jobs: asyncio.Queue[_Job] = asyncio.Queue(self._endpoint.in_flight)
        self._outcomes = Outcomes(self._endpoint.endpoint, after, replays=progress.replays)
        self._metrics = WebhookMetrics(followed.name, self._endpoint.endpoint)
        self._metrics.waiting.set(len(progress.waiting))
        self._metrics.dead.set(len(progress.dead))
        self._records: list[Request] = []
        self._new_id = new_request_ids()
        self._new = 0
        self._tried: set[str] = set()
        self._early = EarlyRetry()
        self._paused_until_ns = 0
        self._probed_at_ns = self._now_ns()
        self._changed = asyncio.Event()
        self._eased = asyncio.Event()
        self._waiting_changed = asyncio.Event()

    async def run(self) -> None:
        """Deliver until cancelled, and then record the progress."""
        try:
            async with open_tasks() as tasks:
                for _ in range(self._endpoint.in_flight):
                    tasks.create_task(self._send())
                tasks.create_task(self._try_again())
                tasks.create_task(self._record_changes())
                for companion in named_companions(self._followed, self._endpoint.kinds):
                    tasks.create_task(self._pull_all(companion))
                derived = named_derived_feed(self._followed, self._endpoint.kinds)
                if derived is not None:
                    tasks.create_task(self._pull_all_derived(derived))
                await self._pull_all(self._followed)
        finally:
            with suppress(RopewalkError):
                # If this is not recorded it is sent again, as after a crash.
                await self._record(deadline_s=_LAST_RECORD_S)
            self._metrics.forget()

    # New events.

    async def _pull_all(self, source: ServiceHandle) -> None:
        async with open_tasks() as tasks:
            await for_each_partition(source, lambda number: tasks.create_task(self._pull(source, number)))

    async def _pull(self, source: ServiceHandle, number: int) -> None:
        """Read the events of one partition, and queue them for sending."""
        partition = source.partitions[number]
        log_name = partition.log_name
        window = self._windows[log_name] = AckWindow(after=self._after.get(log_name, 0))
        last, has_begun = (await partition.read_events(None)).last, False
        if window.taken > last:
            await self._stop_ahead(log_name, window, last)
            return
        is_main = source is self._followed
        while True:
            if is_main:
                self._merge.note_passed(number, window.taken)
            try:
                page = await source.partitions[number].read_events(window.taken, wait_s=DEADLINE_DEFAULT_S)
            except Rejected:
                kept = await source.partitions[number].read_events(None)
                self._miss(window, log_name, through=kept.oldest - 1)
                continue
            events = [(log_name, each, page.traces.get(each.number, b"")) for each in page.events]
            if events and is_main and self._endpoint.in_flight == 1 and is_interleaved(page):
                timed, through = [(each[1].time_ns, each) for each in events], page.events[-1].number
                await self._merge.add(
                    number, timed, through=through, horizon=await self._horizons.of(number, through)
                )
                continue
            if events and not has_begun:
                await wait_for_predecessors(await predecessors_of(source, page), partial(self._last_finished, source))
                has_begun = True
            await self._offer_all(events)

    async def _pull_all_derived(self, feed: DerivedFeed) -> None:
        if feed.kinds.isdisjoint(self._followed_kinds):
            await _report(self._followed, unfollowed_feed(self._followed.name, self._endpoint.endpoint, feed.name))
            return
        async with open_tasks() as tasks:
            for number, log_name in enumerate(feed.log_names(self._followed)):
                tasks.create_task(self._pull_derived(feed, number, log_name))

    async def _pull_derived(self, feed: DerivedFeed, number: int, log_name: str) -> None:
        """Read one partition of a derived feed, and queue its events for sending."""
        window = self._windows[log_name] = AckWindow(after=self._after.get(log_name, 0))
        while True:
            query = DeriveEvents(
                window.taken, subject_prefix=self._endpoint.subject_prefix, kinds=self._endpoint.kinds
            )
            read = partial(feed.read, self._followed.partitions[number], query, wait_s=DEADLINE_DEFAULT_S)
            page = await retry(read, pause_s=_BUSY_PAUSE_S)
            if window.taken > page.last:
                await self._stop_ahead(log_name, window, page.last)
                return
            if window.taken + 1 < page.oldest:
                self._miss(window, log_name, through=page.oldest - 1)
                continue
            await self._offer_all([(log_name, each, b"") for each in page.events])
            if window.taken < page.through:
                await self._wait_for_room(window)
                window.pass_over(page.through)
                self._changed.set()
            # A backlog must let others run, and a busy partition must not be read once for each write.
            await asyncio.sleep(POLL_MIN_S if page.through == page.last else 0)

    async def _stop_ahead(self, log_name: str, window: AckWindow, last: int) -> None:
        """Report that a cursor is beyond its log's last event, and wait for an operator."""
        LOG.error(
            "%s: event %d of %s was already sent, but the last event is %d. It is another log, or was "
            "restored from an older backup. Use `replay` to say where to continue",
            self._endpoint.endpoint,
            window.taken,
            log_name,
            last,
        )
        reason = f"Event {window.taken} of {log_name} was sent, but the last is {last}."
        await _stay_stopped(self._followed, self._endpoint.endpoint, reason, "Run `ropewalk webhooks replay`.")

    async def _read_ends(self) -> list[int]:
        return [each.last for each in await read_ends(self._followed)]

    async def _offer_all(self, events: list[tuple[str, NumberedEvent, bytes]]) -> None:
        for log_name, numbered, context in events:
            await self._wait_for_room(window := self._windows[log_name])
            await self._offer(log_name, window, numbered, told_headers(context))

    def _last_finished(self, source: ServiceHandle, partition: int) -> int:
        return self._windows[source.partitions[partition].log_name].through

    async def _offer(
        self, log_name: str, window: AckWindow, numbered: NumberedEvent, trace: Mapping[str, str]
    ) -> None:
        if not self._choice.takes(log_name, numbered):
            window.pass_over(numbered.number)
            self._changed.set()
            return
        event = numbered.event
        origin = origin_of(log_name, numbered, is_seeded=numbered.time_ns > self._seeded_after_ns)
        window.take(numbered.number)
        self._new += 1
        if self._endpoint.is_plain:
            body = plain(event.data)
        else:
            body = cloud_event(origin, kind=event.kind, subject=event.subject, data=event.data, trace=trace)
        job = _Job(
            origin.event_id,
            event.kind,
            event.subject,
            body,
            window=window,
            number=numbered.number,
            trace=trace,
            stamp=event.stamp,
        )
        await self._jobs.put(job)

    async def _wait_for_room(self, window: AckWindow) -> None:
        """Wait until the window has room, and every message in flight could be stored if it failed."""
        while window.room == 0 or self._new + self._outcomes.failed >= self._room:
            self._eased.clear()
            await self._eased.wait()

    def _miss(self, window: AckWindow, log_name: str, *, through: int) -> None:
        missed = through - window.taken
        LOG.warning(
            "%s: %d events of %s are no longer kept and were not sent", self._endpoint.endpoint, missed, log_name
        )
        self._outcomes.missed += missed
        window.pass_over(through)
        self._changed.set()

    # Messages that wait.

    async def _try_again(self) -> None:
        while True:
            letter, wait_s = self._next_due()
            self._waiting_changed.clear()
            if letter is not None and wait_s <= 0:
                await self._offer_again(letter)
                continue
            await is_set_within(self._waiting_changed, None if letter is None else min(wait_s, _CLOCK_S))

    def _next_due(self) -> tuple[Failed | None, float]:
        """Return the next message to retry, and the seconds until it is due."""
        letters = [each for each in self._waiting.values() if each.event_id not in self._tried]
        letter = min(letters, key=lambda each: (self._due_ns(each), each.due_ns), default=None)
        return letter, 0.0 if letter is None else self._clock.left_s(self._due_ns(letter))

    def _due_ns(self, letter: Failed) -> int:
        due_ns = self._early.due_ns(letter)
        if self._room > 0:
            return due_ns
        # Nothing new is sent any more, so only a probe finds out that the receiver is well again before it said.
        return min(due_ns, self._probed_at_ns + int(PROBE_EVERY_S * _NANOSECONDS))

    async def _offer_again(self, letter: Failed) -> None:
        self._tried.add(letter.event_id)
        is_early = letter.due_ns > self._now_ns()
        if is_early:
            self._probed_at_ns = self._now_ns()
        key = message_key(self._endpoint.endpoint, letter.event_id)
        read = await self._own.partitions[0].read(encode_value(key))
        message = msgspec.msgpack.decode(read.answer, type=Message | None)
        if message is None:
            # The endpoint was removed, and this is stopped at once.
            return
        body = self._sealing.opened(message.body)
        job = _Job(
            letter.event_id,
            letter.kind,
            letter.subject,
            body,
            letter.attempts + 1,
            is_early=is_early,
            # A plain body is the event's own data, which has no attributes of a CloudEvent.
            trace=UNTRACED if self._endpoint.is_plain else trace_in(body),
        )
        await self._jobs.put(job)

    # Sending.

    async def _send(self) -> None:
        while True:
            job = await self._jobs.get()
            while self._paused_until_ns and (pause_s := self._clock.left_s(self._paused_until_ns)) > 0:
                await asyncio.sleep(pause_s)
            timestamp = self._outside.clock_ns() // _NANOSECONDS
            headers = {
                ID_HEADER: job.event_id,
                TIMESTAMP_HEADER: str(timestamp),
                SIGNATURE: sign(job.body, self._keys, message_id=job.event_id, timestamp=timestamp),
                "content-type": JSON if self._endpoint.is_plain else MEDIA_TYPE,
            }
            if self._endpoint.is_plain:
                headers[EVENT_TYPE] = job.kind
            sent_ns = self._now_ns()
            if job.trace:
                answer = await self._post_traced(job, headers)
            else:
                answer = await self._sender.post(self._endpoint.url, headers=headers, body=job.body)
            self._note(job, answer, sent_ns=sent_ns)

    async def _post_traced(self, job: _Job, headers: dict[str, str]) -> Answer:
        with calling("POST", self._endpoint.url, headers, below(job.trace)) as span:
            answer = await self._sender.post(self._endpoint.url, headers=headers, body=job.body)
            answered(span, answer.status, is_error=not answer.is_taken)
            return answer

    def _note(self, job: _Job, answer: Answer, *, sent_ns: int) -> None:
        """Record a webhook attempt's outcome, and mark its event as finished in the in-flight window."""
        if answer.is_taken:
            self._take(job, sent_ns=sent_ns)
        else:
            self._fail(job, answer)
        if job.window is not None:
            self._new -= 1
            job.window.finish(job.number)
        self._changed.set()
        self._eased.set()

    def _take(self, job: _Job, *, sent_ns: int) -> None:
        self._metrics.taken.inc()
        if job.window is None:
            self._outcomes.settle(job.event_id)
        else:
            self._outcomes.delivered += 1
        if self._room == 0:
            self._early.recover()
        self._early.take(sent_ns=sent_ns)
        if self._waiting:
            self._waiting_changed.set()

    def _fail(self, job: _Job, answer: Answer) -> None:
        self._metrics.failed.inc()
        retry_after_s = seconds_of(answer.retry_after, now_s=self._outside.clock_ns() // _NANOSECONDS)
        if answer.is_busy:
            pause_ns = int(max(min(retry_after_s, RETRY_AFTER_MAX_S), _BUSY_PAUSE_S) * _NANOSECONDS)
            self._paused_until_ns = max(self._paused_until_ns, self._now_ns() + pause_ns)
        is_gone = answer.status == HTTPStatus.GONE
        self._early.fail(job.event_id, now_ns=self._now_ns(), is_early=job.is_early)
        if job.is_early and not is_gone and not retry_after_s:
            self._tried.discard(job.event_id)
            self._waiting_changed.set()
        else:
            self._outcomes.fail(self._attempt(job, answer, retry_after_s), is_gone=is_gone)

    def _attempt(self, job: _Job, answer: Answer, retry_after_s: int) -> Attempt:
        return Attempt(
            event_id=job.event_id,
            kind=job.kind[:LABEL_CHARACTERS_MAX],
            subject=job.subject[:LABEL_CHARACTERS_MAX],
            attempts=job.attempts,
            why=answer.reason[:LABEL_CHARACTERS_MAX],
            jitter_percent=self._outside.draw(JITTER_PERCENT + 1),
            retry_after_s=retry_after_s,
            body=self._sealing.sealed(job.body, job.stamp) if job.attempts == 1 else b"",
            is_early=job.is_early and answer.status != HTTPStatus.GONE,
        )

    # Records.

    async def _record_changes(self) -> None:
        while True:
            await self._changed.wait()
            await asyncio.sleep(RECORD_EVERY_S)
            self._changed.clear()
            await self._record()

    async def _record(self, *, deadline_s: float = DEADLINE_DEFAULT_S) -> None:
        """Record new outcomes, and update the waiting messages and remaining room from the reply."""
        since_ns = self._now_ns()
        commands = self._outcomes.take({log: window.through for log, window in self._windows.items()})
        self._records += [Request(self._new_id(), encode_value(command)) for command in commands]
        if not self._records:
            return
        while self._records:
            # If this is cut off it is not known whether it happened, and what comes next relies on it: it stays the
            # first, and its id makes that it happens once.
            answers = await self._own.submit(self._records[:1], deadline_s=deadline_s)
            del self._records[0]
        self._recorded()
        reply = _REPLIES.decode(answers.replies[0] or b"")
        if isinstance(reply, Recorded):
            self._waiting = {each.event_id: each for each in reply.waiting}
            self._early.keep(self._waiting, since_ns=since_ns)
            self._room = reply.room
            self._metrics.waiting.set(len(reply.waiting))
            self._metrics.dead.set(reply.dead)
        self._tried -= self._outcomes.recorded()
        self._eased.set()
        self._waiting_changed.set()
