"""Shards: further partitions of the job queue, each of which runs plain jobs in the process that leads it.

    command ──► the shard that its process leads ──► that process's worker
                   │ a second attempt, a backlog, or a queue that is no longer local
                   ▼
                partition 0 ──► any worker

A queue is *local* while nothing orders its jobs: it has no limit and no pause. Any partition may get a local queue's
jobs, so a sender needs no map, and ids say nothing about a job's place. In turn, a sender may give a shard only a job
whose id is new. A shard keeps first attempts and their ends. It *returns* all else to partition 0, where the usual
rules hold.

When a queue stops being local, each shard returns its waiting jobs, and reports when its running ones have ended.
Until all have reported, the queue starts no job under a limit, and is not split off. Partition 0 lists a shard as if
it were a split-off queue, so lists and requests by id reach it in the same way.

Jobs with a priority are in partition 0, whose jobs a worker takes first. That is the wrong order for a negative
priority, so no queue is local while such jobs compete for workers.

Pure:       no I/O, clock or randomness.
Promise:    a job is in one partition, or in the mail between two; a command's cancellation reaches it on any way;
            a limit counts all running jobs from the moment at which partition 0 starts one under it.
Checked by: tests/coordination/jobs/test_shards.py
"""

from typing import Final, cast

import msgspec
from msgspec.structs import replace

from ropewalk.coordination.jobs import limits, messages
from ropewalk.coordination.jobs.messages import CancelJobs, Changed, Enqueue, Issued, QueueSettings, Reply, shard_name
from ropewalk.coordination.jobs.owners import START_QUEUE, TASK_QUEUES, WORKFLOW_QUEUES
from ropewalk.coordination.jobs.releases import Releases
from ropewalk.coordination.jobs.splits import SplitTransitions, begin_split
from ropewalk.coordination.jobs.state import (
    CANCELLATIONS,
    IDS,
    LANE_ROWS,
    LANES,
    LANES_END,
    Catalog,
    Job,
    Queue,
    Sharding,
    job_with_id,
    lane_key,
)
from ropewalk.core.codec import checksum
from ropewalk.core.lsm.ordered_store import OrderedStore
from ropewalk.core.machine import Event, Message
from ropewalk.core.partitioning import log_name
from ropewalk.core.refusals import Refused

SHARD_TAG: Final = b"\xc1S"
"""The beginning of a message to or from a shard. No MessagePack value begins with it."""

_BACKLOG_NS: Final = 10**9
"""A shard offers its jobs to other workers once they have waited so long."""

_RETURNED_MAX: Final = 200
"""The jobs of one queue that a record returns. For a backlog, the next ones wait until those have started."""

_RETURNED_BYTES: Final = 262_144


class _LocalQueues(msgspec.Struct, frozen=True, array_like=True, tag="local"):
    """Partition 0's local queues. When a shard has emptied a `draining` one, it reports that queue's serial."""

    local: list[QueueSettings]
    draining: dict[str, int]
    serial: int
    releases: Releases | None
    offset_ns: int


class _Returned(msgspec.Struct, frozen=True, array_like=True, tag="returned"):
    """A job that is due after `delay_ns`. Its shard had applied the cancellations up to the serial `seen`."""

    job: Job
    delay_ns: int
    seen: int


class _Cancel(msgspec.Struct, frozen=True, array_like=True, tag="cancel"):
    command: CancelJobs
    issued: Issued
    serial: int


class _Drained(msgspec.Struct, frozen=True, array_like=True, tag="drained"):
    shard: int
    queue: str
    serial: int


class _Offered(msgspec.Struct, frozen=True, array_like=True, tag="offered"):
    """The end of a part of a shard's backlog. Partition 0 sends it back to ask for the next."""

    shard: int
    queue: str


_Mail = _LocalQueues | _Returned | _Cancel | _Drained | _Offered
_MAIL: Final[msgspec.msgpack.Decoder[_Mail]] = msgspec.msgpack.Decoder(_Mail)
_MARKS: Final = msgspec.msgpack.Decoder(tuple[Issued, int])


class ShardTransitions(SplitTransitions):
    """The changes of one record since version 10, in any partition of a service that has several."""

    _is_announcement_due = False

    def apply(self, command: messages.Command) -> Reply:
        """Apply a request. Partition 0 tells the shards if that changes which queues are local."""
        reply = super().apply(command)
        if self._shards and isinstance(command, messages.Define | messages.PauseQueue):
            self._review_queues()
        return reply

    def receive_in_order(self, command: Enqueue | CancelJobs, issued: Issued) -> Reply:
        """Apply an app's message. A cancellation of an unknown id also goes to the shards."""
        reply = super().receive_in_order(command, issued)
        if self._shards and isinstance(command, CancelJobs) and (ids := messages.ids_elsewhere(reply)):
            serial = self._sharding.serial = self._sharding.serial + 1
            for shard in self._shards:
                self._post(shard, _Cancel(replace(command, ids=ids), issued, serial))
            # The job may be on its way here. This row has the form and the timer of an overtaking cancellation.
            mark = Issued("forgets" if command.forgets else "", serial)
            for id_ in ids:
                if not (earlier := self._mark_of(id_)) or command.forgets or not earlier.stream:
                    self._keep_cancellation(_mark_key(id_), mark)
                else:
                    self._keep_cancellation(_mark_key(id_), replace(earlier, time_ns=serial))
        return reply

    def add_shards(self, count: int) -> Changed | Refused:
        """Open shards until there are so many, or no more partitions are allowed."""
        moved, before = self._split.moved, len(self._shards)
        if self._split.copying:
            return Refused("splitting", f"The queue {self._split.copying} is being split off. Wait for that.")
        self._catalog.sharding = self._catalog.sharding or Sharding(yielding=self._queues_with_low_priorities())
        while len(self._shards) < count and len(moved) + 1 < limits.QUEUE_PARTITIONS_MAX:
            moved[shard_name(len(moved) + 1)] = len(moved) + 1
        self._review_queues()
        return Changed(len(self._shards) - before)

    def split_off(self, name: str) -> Changed | Refused:
        """Begin to split off a queue. Its copy waits for the shards, whose jobs a later limit wouldn't count."""
        first_message: list[tuple[Message, int]] = []
        reply = begin_split(name, self._catalog, self._split, self._place, first_message)
        if first_message and self._shards:
            self._review_queues()
        if not (self._shards and name in self._sharding.draining):
            self.sent += first_message
        return reply

    def take_shard_mail(self, encoded: bytes) -> None:
        """Apply a message with the `SHARD_TAG`."""
        match _MAIL.decode(encoded[len(SHARD_TAG) :]):
            case _LocalQueues() as announcement:
                self._follow(announcement)
            case _Returned() as returned:
                self._adopt(returned)
            case _Cancel(command, issued, serial):
                self.receive_in_order(command, issued)
                self._sharding.serial = serial
            case _Drained(shard, name, serial):
                awaited = self._sharding.draining.get(name)
                if awaited is not None and awaited[0] == serial and shard in awaited[1]:
                    awaited[1].remove(shard)
                    if not awaited[1]:
                        del self._sharding.draining[name]
                        self._queue(name)
                        self._is_page_due |= name == self._split.copying
            case _Offered(_, name) if self._is_shard:
                self._sharding.offered.pop(name, None)
            case _Offered(shard, name):
                self._sharding.offered.setdefault(name, {})[shard] = self._now_ns

    def finish(self) -> None:
        """Return the jobs that a shard must not keep, or ask the shards for more, and finish the record."""
        if self._is_shard:
            # The end of a lease may empty a queue.
            self._expire_leases()
            self._return_waiting()
        elif self._shards:
            self._ask_for_backlogs()
            self._review_priorities()
            if self._is_announcement_due:
                self._announce()
        super().finish()

    @property
    def _sharding(self) -> Sharding:
        return cast(Sharding, self._catalog.sharding)

    @property
    def _is_shard(self) -> bool:
        return bool(self._place.partition and self._catalog.sharding)

    @property
    def _shards(self) -> list[int]:
        return messages.shards_in(self._split.moved) if self._catalog.sharding else []

    def _schedule(self, job: Job, due_ns: int, senders: QueueSettings | None = None) -> None:
        if not self._catalog.sharding:
            super()._schedule(job, due_ns, senders)
        elif not self._is_shard:
            super()._schedule(job, due_ns, senders)
            if job.priority < 0 and job.due_ns is None and job.queue not in self._sharding.yielding:
                self._sharding.yielding.append(job.queue)
        elif job.last_attempt or job.priority or job.per or due_ns > self._now_ns:
            self._return(job, max(0, due_ns - self._now_ns))
        else:
            # Also if it is to be returned: a cancellation that has overtaken it must find it here.
            super()._schedule(job, 0)

    def _queue(self, name: str) -> Queue:
        """Return a queue that is about to change, with `is_gathering` up to date."""
        queue = super()._queue(name)
        if sharding := self._catalog.sharding:
            queue.is_gathering = sharding.gathers(queue, self._place.partition)
        return queue

    def _relay(self, partition: int, command: messages.Command) -> None:
        # A shard gets its settings and its cancellations as mail, and has none of the jobs of workflows.
        if partition not in self._shards:
            super()._relay(partition, command)

    # Partition 0.

    def _review_queues(self) -> None:
        """Decide which queues are local. That holds here at once, and the record's end tells the shards."""
        sharding, queues = self._sharding, self._catalog.queues
        local = {name: None for name, queue in queues.items() if self._may_be_local(queue)}
        leaving = [name for name in sharding.local if name not in local]
        sharding.local, sharding.serial = [*local], sharding.serial + 1
        sharding.draining = {name: each for name, each in sharding.draining.items() if name not in local}
        for name in leaving if self._shards else ():
            sharding.draining[name] = sharding.serial, self._shards
        for name in [*queues]:
            self._queue(name)
        self._is_announcement_due = True

    def _announce(self) -> None:
        sharding, catalog = self._sharding, self._catalog
        local = [cast(QueueSettings, catalog.queues[name].settings) for name in sharding.local]
        for shard in self._shards:
            draining = {name: serial for name, (serial, awaited) in sharding.draining.items() if shard in awaited}
            self._post(
                shard, _LocalQueues(local, draining, sharding.serial, catalog.releases or None, catalog.offset_ns)
            )

    def _may_be_local(self, queue: Queue) -> bool:
        settings = queue.settings
        if settings is None or queue.is_paused or self._sharding.is_ordered or queue.name == self._split.copying:
            return False
        is_owned = queue.name.startswith((WORKFLOW_QUEUES, TASK_QUEUES, START_QUEUE))
        return not (is_owned or settings.has_limits or settings.after_archive)

    def _queues_with_low_priorities(self) -> list[str]:
        rows = self._store.page(LANES, LANES_END, limit=limits.LANES_VISITED_MAX)
        if len(rows) == limits.LANES_VISITED_MAX:
            # Lanes that were not read may have any.
            return [*self._catalog.queues]
        lanes = {key: LANE_ROWS.decode(row) for key, row in rows} | self._lanes
        return sorted({lane.queue for lane in lanes.values() if min(lane.waiting, default=0) < 0})

    def _review_priorities(self) -> None:
        """Gather all jobs here while a queue with negative priorities has a backlog that only lacks workers."""
        sharding = self._sharding
        oldest = {name: since_ns for name in sharding.yielding if (since_ns := self._oldest_ns(name)) is not None}
        sharding.yielding = [*oldest]
        overdue = (name for name, since_ns in oldest.items() if since_ns + _BACKLOG_NS <= self._now_ns)
        is_ordered = any(
            self._catalog.queues[name].is_ready and not self._settings(name).has_rate for name in overdue
        )
        if is_ordered != sharding.is_ordered:
            sharding.is_ordered = is_ordered
            self._review_queues()

    def _ask_for_backlogs(self) -> None:
        """Ask each shard for more whose last part has started. Jobs that arrived later don't delay that."""
        offered = self._sharding.offered
        for name, shards in [*offered.items()]:
            oldest_ns = self._oldest_ns(name)
            for shard in [shard for shard, since_ns in shards.items() if oldest_ns is None or oldest_ns > since_ns]:
                del shards[shard]
                self._post(shard, _Offered(shard, name))
            if not shards:
                del offered[name]

    def _oldest_ns(self, name: str) -> int | None:
        queue = self._catalog.queues.get(name)
        return int.from_bytes(queue.arrivals.first(self._store)) if queue and queue.arrivals.count else None

    def _adopt(self, returned: _Returned) -> None:
        job = returned.job
        if partition := self._split.moved.get(job.queue):
            self._post(partition, returned)
        elif job_with_id(self._store, job.id) is None:
            # It keeps its number, and so its place in a list that is being read.
            self._store.put(IDS + job.id.encode(), job.number.to_bytes(8))
            self.added.append((job.number, self._log_ns + returned.delay_ns, self.cause))
            if job.failures:
                self._set_retrying(job, is_retrying=True)
            self._schedule(job, returned.delay_ns and self._now_ns + returned.delay_ns)
        if self._shards and (mark := self._mark_of(job.id)) and mark.time_ns > returned.seen:
            self.receive(CancelJobs([job.id], messages.A_COMMAND, forgets=bool(mark.stream)))

    def _mark_of(self, id_: str) -> Issued | None:
        row = self._store.get(_mark_key(id_))
        return _MARKS.decode(row)[0] if row else None

    # A shard.

    def _follow(self, announcement: _LocalQueues) -> None:
        catalog = self._catalog
        if not catalog.sharding:
            catalog.sharding, catalog.offset_ns, self._split.is_serving = Sharding(), announcement.offset_ns, True
            self._now_ns = self._log_ns + announcement.offset_ns
        sharding, catalog.releases = self._sharding, announcement.releases or msgspec.UNSET
        if catalog.releases and not self._is_version_12:
            catalog.releases = catalog.releases.as_of_version_11()
        sharding.local, sharding.serial = [each.name for each in announcement.local], announcement.serial
        sharding.draining = {name: each for name, each in sharding.draining.items() if name not in sharding.local}
        sharding.draining |= {name: (serial, []) for name, serial in announcement.draining.items()}
        for settings in announcement.local:
            self._queue(settings.name).settings = settings
        for name in [*catalog.queues]:
            # Updates `is_gathering`.
            self._queue(name)

    def _return_waiting(self) -> None:
        sharding, shard = self._sharding, self._place.partition
        for name, queue in [*self._catalog.queues.items()]:
            if (due_ns := _return_due_ns(self._store, sharding, queue)) is not None and due_ns <= self._now_ns:
                lane, size = self._lane_at(lane_key(name, ""), name), 0
                for _ in range(min(queue.arrivals.count, _RETURNED_MAX)):
                    job = self._job(int.from_bytes(lane.waiting[0].first(self._store)))
                    self._dequeue(job)
                    self._return(job, 0)
                    if (size := size + len(job.arguments)) >= _RETURNED_BYTES:
                        break
                if not queue.is_gathering:
                    sharding.offered[name] = {}
                    self._post(0, _Offered(shard, name))
        for name, (serial, _) in [*sharding.draining.items()]:
            emptied = self._catalog.queues.get(name)
            if emptied is None or not (emptied.arrivals.count or emptied.running):
                del sharding.draining[name]
                self._post(0, _Drained(shard, name, serial))

    def _return(self, job: Job, delay_ns: int) -> None:
        if job.failures:
            self._set_retrying(job, is_retrying=False)
        self._forget(job)
        self.ended.append(job.number)
        self.events.append(Event("job_moved", f"{messages.ENDED}{job.id}"))
        self._post(0, _Returned(job, delay_ns, self._sharding.serial))

    def _post(self, partition: int, mail: _Mail) -> None:
        message = Message(log_name(self._place.service, partition), SHARD_TAG + msgspec.msgpack.encode(mail))
        self.sent.append((message, 0))


def start_in(message: bytes) -> Enqueue | None:
    """Return the queue and the arguments of the job that a shard's message returns, or None for other messages."""
    mail = _MAIL.decode(message[len(SHARD_TAG) :]) if message.startswith(SHARD_TAG) else None
    if not isinstance(mail, _Returned):
        return None
    return Enqueue(mail.job.id, mail.job.queue, mail.job.arguments, stamp=mail.job.stamp)


def next_return_ns(store: OrderedStore, catalog: Catalog) -> int | None:
    """Return the queue's time at which a shard next returns waiting jobs, or None."""
    times_ns = (_return_due_ns(store, cast(Sharding, catalog.sharding), each) for each in catalog.queues.values())
    return min((each for each in times_ns if each is not None), default=None)


def _return_due_ns(store: OrderedStore, sharding: Sharding, queue: Queue) -> int | None:
    if not queue.arrivals.count or (queue.name in sharding.offered and not queue.is_gathering):
        return None
    return int.from_bytes(queue.arrivals.first(store)) + (0 if queue.is_gathering else _BACKLOG_NS)


def _mark_key(id_: str) -> bytes:
    return CANCELLATIONS + checksum(id_.encode()) + b"s"
