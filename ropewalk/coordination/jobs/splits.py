"""Splitting off a queue: it moves from partition 0 to a new partition of its own, while its jobs go on.

    copying    partition 0 still serves the queue. It sends its rows page by page, and each change of a sent row
    handover   the record that sends the last page also sends the counts and leases, and gives the queue up
    sweeping   partition 0 deletes those rows, and hides them meanwhile

All of it is mail between two logs, so it needs no driver and survives any crash. Afterwards partition 0 redirects the
queue's requests, and relays its messages behind the handover. So senders keep one address, and their order.

Pure:       no I/O, clock or randomness.
Promise:    at most one partition serves a queue, with all its jobs, ids, leases, limits and recent starts.
Checked by: tests/coordination/jobs/test_splits.py
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import Final, cast

import msgspec
from msgspec.structs import replace

from ropewalk.coordination.jobs import messages, state
from ropewalk.coordination.jobs.limits import QUEUE_PARTITIONS_MAX
from ropewalk.coordination.jobs.messages import (
    AppendItems,
    Changed,
    DropStream,
    Enqueue,
    Enqueued,
    LimitLane,
    Moved,
    PauseQueue,
    Reply,
    SplitState,
)
from ropewalk.coordination.jobs.owners import TASK_QUEUES
from ropewalk.coordination.jobs.releases import Releases
from ropewalk.coordination.jobs.state import JOB_ROWS, LANE_ROWS, Catalog, Lease, Queue, Worker
from ropewalk.coordination.jobs.transitions import Held, Transitions, timer_subject
from ropewalk.core.lsm.ordered_store import OrderedStore
from ropewalk.core.machine import Event, Message
from ropewalk.core.partitioning import PartitionId, log_name
from ropewalk.core.refusals import Refused

MAIL_TAG: Final = b"\xc1Q"
"""The beginning of a message between the queue's partitions. No MessagePack value begins with it."""

_STEP_ROWS: Final = 1_000
_STEP_BYTES: Final = 262_144
_WOKEN_MAX: Final = 256
_HOLDERS_PER_MESSAGE: Final = 100

_TICK_BITS: Final = 15
"""Jobs are numbered by ticks of 33 µs. So the lists of partitions can be merged, and numbers are exact as floats."""


class _Rows(msgspec.Struct, frozen=True, array_like=True, tag="rows"):
    rows: list[tuple[bytes, bytes]]


class _Sync(msgspec.Struct, frozen=True, array_like=True, tag="sync"):
    """The end of a page. The new partition sends it back to ask for the next."""


class _Holders(msgspec.Struct, frozen=True, array_like=True, tag="holders"):
    leases: list[tuple[str, Lease]]
    workers: list[tuple[str, Worker]]


class _Handover(msgspec.Struct, frozen=True, array_like=True, tag="handover"):
    queue: Queue
    jobs_added: int
    offset_ns: int


class _Scheduled(msgspec.Struct, frozen=True, array_like=True, tag="scheduled"):
    """A schedule's job. Unlike other messages, it is no dead letter if its id is taken."""

    job: Enqueue


class _Deployed(msgspec.Struct, frozen=True, array_like=True, tag="deployed"):
    releases: Releases


_Mail = _Rows | _Sync | _Holders | _Handover | _Scheduled | _Deployed
_MAIL: Final[msgspec.msgpack.Decoder[_Mail]] = msgspec.msgpack.Decoder(_Mail)


class _MovingStore:
    """The store during a split. It notes the changed keys, and hides the jobs and lanes of a queue that has left."""

    def __init__(self, store: OrderedStore, hidden: str) -> None:
        self._store, self._hidden, self.page = store, hidden, store.page
        self.changed: dict[bytes, bytes] = {}

    def get(self, key: bytes) -> bytes | None:
        row = self._store.get(key)
        return None if row and self._hidden and _queue_in(key, row) == self._hidden else row

    def put(self, key: bytes, value: bytes) -> None:
        self.changed[key] = value
        self._store.put(key, value)

    def delete(self, key: bytes) -> None:
        self.put(key, b"")


class SplitTransitions(Transitions):
    """The changes of one record in any partition of a service whose queues are split, or are being split."""

    def __init__(
        self,
        store: OrderedStore,
        catalog: Catalog,
        held: Held,
        split: SplitState,
        place: PartitionId,
        time_ns: int,
        version: int,
    ) -> None:
        self._all_rows, self._split, self._place = store, split, place
        self._moving = _MovingStore(store, split.sweeping)
        visible = cast(OrderedStore, self._moving) if split.copying or split.sweeping else store
        super().__init__(visible, catalog, held, time_ns=time_ns, version=max(version, 3))
        self._sees_all_leases = not (split.moved or place.partition)
        # A copy sends each changed key, also of turns that have passed, and a replay must send the same.
        self._leases_in_bulk = not split.copying
        self._is_page_due = False

    def apply(self, command: messages.Command) -> Reply:
        """Apply a request, or redirect it if its queue has moved."""
        moved = self._split.moved
        match command:
            case Enqueue(queue=name) | PauseQueue(name) | LimitLane(name) | AppendItems(name) if name in moved:
                return Moved(moved)
            case messages.Poll(queues=names) if moved and not moved.keys().isdisjoint(names):
                return Moved(moved)
            case messages.Define(queues, _) if moved:
                if not self._is_version_12:
                    command = replace(command, newer=())
                shared = replace(command, schedules=[]) if self._is_version_5 else messages.Define([], [])
                for name, partition in moved.items():
                    self._relay(partition, replace(shared, queues=[each for each in queues if each.name == name]))
                return super().apply(replace(command, queues=[each for each in queues if each.name not in moved]))
        reply = super().apply(command)
        if moved and isinstance(reply, Changed):
            for id_, refusal in reply.unchanged.items():
                if refusal.reason == "unknown_job":
                    reply.unchanged[id_] = replace(refusal, reason=messages.ELSEWHERE)
        return reply

    def receive(self, command: messages.Command) -> Reply:
        """Apply a message, or relay it. An id doesn't name its queue, so unknown ones go to all partitions."""
        moved = self._split.moved
        match command:
            case Enqueue(queue=name) | PauseQueue(name) | LimitLane(name) | DropStream(name) if name in moved:
                self._relay(moved[name], command)
                return Changed(1)
        reply = self.apply(command)
        if isinstance(command, messages.ByIds) and (ids := messages.ids_elsewhere(reply)):
            for partition in moved.values():
                self._relay(partition, replace(command, ids=ids))
        return reply

    def take_mail(self, encoded: bytes) -> None:
        """Apply a message with the `MAIL_TAG`."""
        match _MAIL.decode(encoded[len(MAIL_TAG) :]):
            case _Rows(rows):
                for key, row in rows:
                    self._all_rows.put(key, row)
            case _Sync() if self._place.partition:
                self._mail(0, _Sync())
            case _Sync():
                self._is_page_due = True
            case _Holders(leases, workers):
                self._catalog.leases.update(leases)
                self._catalog.workers.update(workers)
                for id_, lease in leases:
                    self._held.setdefault(lease.worker, {})[id_] = None
            case _Handover() as handover:
                self._take_over(handover)
            case _Deployed(releases):
                self._catalog.releases = releases if self._is_version_12 else releases.as_of_version_11()
            case _Scheduled(job):
                self._enqueue(job)

    def finish(self) -> None:
        """Finish the record's changes, and take a step of the split."""
        super().finish()
        if self._split.copying:
            self._copy()
        elif self._split.sweeping:
            self._sweep()

    def _enqueue(self, command: Enqueue) -> Enqueued | Refused:
        if partition := self._split.moved.get(command.queue):
            self._mail(partition, _Scheduled(command if self._is_version_5 else replace(command, stamp=b"")))
            return Enqueued(command.id, is_new=True)
        number = self._next_number()
        self._catalog.jobs_added = number - 1
        reply = super()._enqueue(command)
        self._catalog.jobs_added = number
        return reply

    def _next_number(self) -> int:
        tick = max(self._catalog.jobs_added // QUEUE_PARTITIONS_MAX + 1, self._now_ns >> _TICK_BITS)
        return tick * QUEUE_PARTITIONS_MAX + self._place.partition

    def _copy(self) -> None:
        split, changed = self._split, self._moving.changed
        queue, partition = Queue.named(split.copying), len(split.moved) + 1
        # A deleted row no longer says whose it was, and an id may have passed to another queue.
        rows = [
            (key, row if is_own else b"")
            for key, row in changed.items()
            if key < split.cursor
            and ((is_own := bool(row) and self._belongs(key, row, queue)) or not row or key.startswith(state.IDS))
        ]
        # The scan passes more than the record has added, so it ends under any load.
        rows_max = _STEP_ROWS * self._is_page_due + 2 * len(changed) * bool(split.cursor)
        page, is_last = self._next_page(rows_max, _STEP_BYTES + 2 * sum(map(len, changed.values())))
        own = [(key, row) for key, row in page if self._belongs(key, row, queue)]
        split.jobs_copied += sum(key.startswith(state.JOBS) for key, _ in own)
        for chunk in _chunks(rows + own):
            self._mail(partition, _Rows(chunk))
        if is_last:
            self._hand_over(partition)
        elif self._is_page_due:
            self._mail(partition, _Sync())

    def _hand_over(self, partition: int) -> None:
        split, catalog, name = self._split, self._catalog, self._split.copying
        leases = [(id_, each) for id_, each in catalog.leases.items() if self._job(each.number).queue == name]
        workers = [
            (worker, replace(each, queues=[name] if each.queues else []))
            for worker, each in catalog.workers.items()
            if name in each.queues or not each.queues
        ]
        for id_, lease in leases:
            del catalog.leases[id_], self._held[lease.worker][id_]
            if not self._held[lease.worker]:
                del self._held[lease.worker]
        for start in range(0, max(len(leases), len(workers)), _HOLDERS_PER_MESSAGE):
            part = slice(start, start + _HOLDERS_PER_MESSAGE)
            self._mail(partition, _Holders(leases[part], workers[part]))
        queue = catalog.queues.pop(name, None) or Queue.named(name)
        if catalog.releases:
            self._mail(partition, _Deployed(catalog.releases))
        self._mail(partition, _Handover(queue, catalog.jobs_added, catalog.offset_ns))
        split.moved[name], split.copying, split.sweeping, split.cursor = partition, "", name, b""
        # Idle workers wait here. Their next poll finds the new partition.
        self.events.append(Event("jobs_ready", f"{messages.READY}{name}"))
        # So do callers who await a result. Those of other jobs follow when their long poll ends.
        newest = self._store.page(state.JOBS, state.JOBS + b"\xff", limit=_WOKEN_MAX, reverse=True)
        jobs = (JOB_ROWS.decode(row) for _, row in newest)
        ids = [each.id for each in jobs if each.queue == name and each.ended_ns is None]
        for id_ in dict.fromkeys(ids + [id_ for id_, _ in leases[:_WOKEN_MAX]]):
            self.events.append(Event("job_moved", f"{messages.ENDED}{id_}"))

    def _take_over(self, handover: _Handover) -> None:
        catalog, queue = self._catalog, handover.queue
        catalog.queues[queue.name], self._were_ready[queue.name] = queue, False
        catalog.jobs_added, catalog.offset_ns = handover.jobs_added, handover.offset_ns
        if queue.held:
            catalog.handover_position = self.record[1]
        catalog.next_expiry_ns = min((each.until_ns for each in catalog.leases.values()), default=None)
        self._now_ns, self._split.is_serving = self._log_ns + handover.offset_ns, True
        for key, _ in self._store.page(state.TIMERS, state.TIMERS + b"\xff", limit=1):
            self._note_timer(key)
        # Partition 0 may have been in the middle of applying changed limits.
        self._offer_lanes(state.LANES)
        # The timer of the total rate has stayed there.
        self._review_total_rate(queue)

    def _sweep(self) -> None:
        queue, changed = Queue.named(self._split.sweeping), self._moving.changed
        page, is_last = self._next_page(
            _STEP_ROWS + 2 * len(changed), _STEP_BYTES + 2 * sum(map(len, changed.values()))
        )
        # Slots and timers come after their jobs and lanes, which are deleted by then.
        for key, row in page:
            if self._belongs(key, row, queue, if_orphan=True):
                self._all_rows.delete(key)
        if is_last:
            self._split.sweeping, self._split.cursor = "", b""

    def _next_page(self, rows_max: int, bytes_max: int) -> tuple[Sequence[tuple[bytes, bytes]], bool]:
        """Advance the cursor. Return the rows that it has passed, and whether they were the last."""
        page: list[tuple[bytes, bytes]] = []
        for key, row in self._all_rows.items(self._split.cursor) if rows_max else ():
            if len(page) == rows_max or bytes_max <= 0:
                self._split.cursor = key
                return page, False
            page.append((key, row))
            bytes_max -= len(row)
        return page, rows_max > 0

    def _belongs(self, key: bytes, row: bytes, queue: Queue, *, if_orphan: bool = False) -> bool:
        """Return True if a row is a queue's. An orphan refers to a job or a lane that is gone."""
        match key[:1]:
            case state.ARRIVALS | state.TURNS:
                return key.startswith((queue.arrivals.prefix, queue.turns.prefix))
            case state.CANCELLATIONS:
                return False
            case state.RUN_COUNTS:
                return key.startswith(state.run_counts_of(queue.name))
            case state.STREAMS:
                return key.startswith(state.streams_of(queue.name))
            case state.FAILED:
                return row.decode() == queue.name
            case state.JOBS | state.LANES:
                return _queue_in(key, row) == queue.name
            case state.TIMERS:
                subject = timer_subject(key)
            case _:
                subject = state.JOBS + row
        if not subject:
            return False
        stored = self._all_rows.get(subject)
        return if_orphan if stored is None else _queue_in(subject, stored) == queue.name

    def _relay(self, partition: int, command: messages.Command) -> None:
        message = Message(log_name(self._place.service, partition), msgspec.msgpack.encode(command))
        self.sent.append((message, self.cause))

    def _mail(self, partition: int, mail: _Mail) -> None:
        self.sent.append((_message(self._place, partition, mail), 0))


def begin_split(
    name: str, catalog: Catalog, split: SplitState, place: PartitionId, sent: list[tuple[Message, int]]
) -> Changed | Refused:
    """Begin to split off a queue, unless that has begun already, and add the first message to `sent`."""
    if name == split.copying or name in split.moved or place.partition:
        return Changed(0)
    if name not in catalog.queues:
        return Refused("unknown_queue", f"There is no queue {name!r}.")
    if name.startswith(TASK_QUEUES):
        return Refused("owned", f"{name} has the tasks of sagas, which stay in partition 0.")
    if other := split.copying or split.sweeping:
        return Refused("splitting", f"The queue {other} is being split off. Wait until that has ended.")
    if len(split.moved) + 1 == QUEUE_PARTITIONS_MAX:
        return Refused("full", f"The queues have {QUEUE_PARTITIONS_MAX} partitions already, which is the limit.")
    split.copying, split.jobs_copied = name, 0
    sent.append((_message(place, len(split.moved) + 1, _Sync()), 0))
    return Changed(1)


def _message(place: PartitionId, partition: int, mail: _Mail) -> Message:
    return Message(log_name(place.service, partition), MAIL_TAG + msgspec.msgpack.encode(mail))


def _queue_in(key: bytes, row: bytes) -> str | None:
    """Return the queue of a stored job or lane, or None for another row."""
    if key.startswith(state.JOBS):
        return JOB_ROWS.decode(row).queue
    return LANE_ROWS.decode(row).queue if key.startswith(state.LANES) else None


def _chunks(rows: Iterable[tuple[bytes, bytes]]) -> Iterator[list[tuple[bytes, bytes]]]:
    chunk, size = list[tuple[bytes, bytes]](), 0
    for key, row in rows:
        if chunk and size + len(row) > _STEP_BYTES:
            yield chunk
            chunk, size = [], 0
        chunk.append((key, row))
        size += len(key) + len(row)
    if chunk:
        yield chunk
