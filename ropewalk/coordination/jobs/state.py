"""The stored state of the job queue. Jobs are on disk; queues, leases and schedules are in memory.

    queue ──turns──► lane, lane, …             the lanes that may have a job to lease, in the order of their turns
                       └──by priority──► job, job, …

A lane is a queue's jobs with one value of `per`. Limits count for each lane, and total limits for the queue.
Lanes take turns, so they share those evenly. A lane may have its own limits in place of the queue's.

Times here are the queue's own: the log's time plus `Catalog.offset_ns`. So they never decrease, even when an operator
sets the log's time back.

Pure:       no I/O, clock or randomness.
Checked by: tests/coordination/jobs/test_machine.py
"""

import sys
from functools import lru_cache
from typing import Final

import msgspec

from ropewalk.coordination.jobs.fifo import Fifo
from ropewalk.coordination.jobs.messages import Attempt, Enqueue, JobState, LaneLimits, QueueSettings, ScheduleView
from ropewalk.coordination.jobs.releases import Releases
from ropewalk.core.codec import checksum
from ropewalk.core.lsm.ordered_store import OrderedStore

# The first byte of each key in the store.
ARRIVALS: Final = b"a"
CANCELLATIONS: Final = b"c"
FAILED: Final = b"f"
HOLDS: Final = b"g"
RUN_COUNTS: Final = b"h"
IDS: Final = b"i"
JOBS: Final = b"j"
LANES: Final = b"l"
RETRYING: Final = b"r"
SLOTS: Final = b"s"
TIMERS: Final = b"t"
TURNS: Final = b"u"
STREAMS: Final = b"v"

LANES_END: Final = b"m"
"""The first key after all lanes. A lane's key goes on with a checksum, which may begin with any byte."""

_RATE_BUCKETS: Final = 32


class Job(msgspec.Struct, array_like=True, gc=False):
    """A stored job. A running one is stored as waiting, and has a `Lease`.

    While it waits in its lane, `slot` and `arrival` are its places in the lane and in the queue's arrivals. While it
    is delayed, `due_ns` is set. `last_attempt` only rises, and fences workers. `failures` are the tries it has used.

    A job that waits for the archive counts as delayed, and is `held_at` a partition and a position of its log.
    """

    number: int
    id: str
    queue: str
    arguments: bytes
    per: str
    priority: int
    reply_to: str
    enqueued_ns: int
    state: JobState = JobState.WAITING
    slot: int = 0
    arrival: int = 0
    due_ns: int | None = None
    ended_ns: int | None = None
    last_attempt: int = 0
    failures: int = 0
    attempts: tuple[Attempt, ...] = ()
    result: bytes = b""
    note: str = ""
    nonce: int = 0
    stamp: bytes = b""
    result_stamp: bytes = b""
    run_number: int = 0
    """With `reuse="new"`, how many jobs have had this id so far."""
    start_id: int = 0
    context: bytes = b""
    after_archive: bool = False
    held_at: tuple[int, int] | None = None
    is_archived: bool = False
    tries: int = 0
    receipts: bytes = b""
    successor: Enqueue | None = None
    """With `reuse="new"`, a command's `enqueue` since this job began. It follows its end, with its arguments."""

    @property
    def incarnation(self) -> int:
        """A number that differs between the jobs that have had this id. Other databases store it.

        A restore repeats the `number`, and a test's clock stands still, so neither term would do alone.
        """
        return self.nonce or self.enqueued_ns + self.number


class Lease(msgspec.Struct, array_like=True, gc=False):
    """A worker's right to run one attempt of a job. `cancelled_by` is set when the worker is to stop."""

    number: int
    attempt: int
    worker: str
    began_ns: int
    until_ns: int
    cancelled_by: str = ""


class Lane(msgspec.Struct, array_like=True):
    """The waiting jobs with one value of `per`, by priority, and their use of the queue's limits.

    `starts` has the recent starts in buckets: the time of a bucket's newest, and their number. `wakes_ns` is the time
    of the lane's timer, or 0. A lane that has its own `limits` is kept while it is empty.
    """

    key: bytes
    queue: str
    waiting: dict[int, Fifo] = {}
    running: int = 0
    starts: list[tuple[int, int]] = []
    has_turn: bool = False
    wakes_ns: int = 0
    limits: LaneLimits | None = None

    @property
    def is_held(self) -> bool:
        """True if its own limits allow no start at all."""
        return self.limits is not None and self.limits.at_once == 0

    def room(self, settings: QueueSettings) -> int:
        """Return how many more jobs `at_once` lets run. That is negative if the limit was lowered."""
        if self.limits is not None and self.limits.at_once is not None:
            return self.limits.at_once - self.running
        return settings.at_once - self.running if settings.at_once else sys.maxsize

    def rate(self, settings: QueueSettings) -> tuple[int, int]:
        """Return the number of starts that the lane's rate allows, and their period. Without a rate, that is 0."""
        if self.limits is not None and self.limits.rate is not None:
            return self.limits.rate
        return settings.rate, settings.rate_period_ns

    def throttled_until(self, settings: QueueSettings, now_ns: int) -> int:
        """Return when the rate allows the next start, or 0 if it does now. Older starts are forgotten."""
        return _throttled_until(self.starts, *self.rate(settings), now_ns)

    def count_start(self, settings: QueueSettings, now_ns: int) -> None:
        """Count a start against the rate, if there is one."""
        rate, period_ns = self.rate(settings)
        if rate:
            _count_start(self.starts, period_ns, now_ns)


class Queue(msgspec.Struct, dict=True):
    """A queue. Its jobs are leased only while it has `settings`.

    `arrivals` has the time at which each waiting job became due. `served` orders queues of equal priority. `held`
    counts those of the `delayed` jobs that wait for the archive. `retrying` counts its rows in that index.
    """

    name: str
    turns: Fifo
    arrivals: Fifo
    settings: QueueSettings | None = None
    is_paused: bool = False
    delayed: int = 0
    running: int = 0
    failed: int = 0
    done: int = 0
    served: int = 0
    held: int | msgspec.UnsetType = msgspec.UNSET
    retrying: int | msgspec.UnsetType = msgspec.UNSET
    starts: list[tuple[int, int]] | msgspec.UnsetType = msgspec.UNSET
    """While it has a total rate: the recent starts of all lanes, in buckets as for a `Lane`."""
    throttled_until_ns: int | msgspec.UnsetType = msgspec.UNSET
    """While the total rate is used up: the time of the timer that ends the wait."""
    forgotten_until_ns: int | msgspec.UnsetType = msgspec.UNSET
    """The time until which the id of one of its forgotten jobs stays used."""
    is_gathering = False
    """See `Sharding.gathers`. It is not stored: a 16th field would lengthen the map's header, also in a replay."""

    @classmethod
    def named(cls, name: str) -> Queue:
        """Return an empty queue."""
        key = checksum(name.encode())
        return cls(name, Fifo(TURNS + key), Fifo(ARRIVALS + key))

    @property
    def is_ready(self) -> bool:
        """True if a poll may find a job here."""
        return self.turns.count > 0 and self.settings is not None and not (self.is_paused or self.is_at_total_limit)

    @property
    def is_at_total_limit(self) -> bool:
        """True if a limit for all lanes together allows no start now."""
        if self.throttled_until_ns or self.is_gathering:
            return True
        return self.settings is not None and 0 < self.settings.total_at_once <= self.running

    def count_start(self, settings: QueueSettings, now_ns: int) -> None:
        """Count a start against the total rate."""
        self.starts = self.starts or []
        _count_start(self.starts, settings.total_rate_period_ns, now_ns)

    def review_total_rate(self, now_ns: int) -> None:
        """Forget the starts that no longer count, and set `throttled_until_ns`."""
        settings, until_ns = self.settings, 0
        if self.starts and settings is not None and settings.total_rate:
            until_ns = _throttled_until(self.starts, settings.total_rate, settings.total_rate_period_ns, now_ns)
        else:
            self.starts = msgspec.UNSET
        self.throttled_until_ns = until_ns or msgspec.UNSET

    @property
    def is_unused(self) -> bool:
        """True if nothing would be lost with this queue."""
        counts = self.turns.count, self.arrivals.count, self.delayed, self.running, self.failed
        return self.settings is None and not self.is_paused and not any(counts)


class Worker(msgspec.Struct, array_like=True):
    """A worker's queues, and the time and number of its last poll. One that has left has no queues."""

    queues: list[str]
    seen_ns: int
    last_poll: int


class Sharding(msgspec.Struct):
    """The state that partition 0, or a shard, has of the `shards`.

    `serial` counts partition 0's announcements and cancellations, and a shard has the last one that it has applied.
    `draining` has the serial at which a queue has stopped being `local`, and in partition 0 the shards that have not
    emptied it. `offered` has the queues of which shards have returned a backlog, and in partition 0 those shards,
    with the time of each one's last part. The `yielding` queues may have waiting jobs with a negative priority.
    It `is_ordered` while those compete for workers, and then no queue is local.
    """

    local: list[str] = []
    serial: int = 0
    yielding: list[str] = []
    is_ordered: bool = False
    draining: dict[str, tuple[int, list[int]]] = {}
    offered: dict[str, dict[int, int]] = {}

    def gathers(self, queue: Queue, partition: int) -> bool:
        """Return True if a queue may start no job in a partition, since its jobs are to leave the shards."""
        if partition:
            return queue.name not in self.local
        return queue.name in self.draining and queue.settings is not None and queue.settings.has_limits


class Catalog(msgspec.Struct):
    """The part of the state that is in memory.

    `next_timer` is the key of the earliest timer. No lease ends before `next_expiry_ns`. Schedules have the log's
    time, not the queue's: `is_rewound` says that it was set back, and the next record brings the new time.
    """

    jobs_added: int = 0
    leases_given: int = 0
    offset_ns: int = 0
    is_rewound: bool = False
    next_timer: bytes = b""
    next_expiry_ns: int | None = None
    queues: dict[str, Queue] = {}
    leases: dict[str, Lease] = {}
    workers: dict[str, Worker] = {}
    schedules: dict[str, ScheduleView] = {}
    releases: Releases | msgspec.UnsetType = msgspec.UNSET
    lock_holders: dict[str, str] | msgspec.UnsetType = msgspec.UNSET
    """The last worker with each `Poll.lock`."""
    handover_position: int | msgspec.UnsetType = msgspec.UNSET
    """The position at which a split has brought held jobs to this partition."""
    ignores_archive: bool | msgspec.UnsetType = msgspec.UNSET
    sharding: Sharding | msgspec.UnsetType = msgspec.UNSET


JOB_ROWS: Final = msgspec.msgpack.Decoder(Job)
LANE_ROWS: Final = msgspec.msgpack.Decoder(Lane)


@lru_cache(maxsize=1_024)
def lane_key(queue: str, per: str) -> bytes:
    """Return the key of a lane."""
    return LANES + checksum(f"{len(queue)}:{queue}{per}".encode())


def run_counts_of(queue: str) -> bytes:
    """Return the prefix of the rows that count the jobs of each id in a queue. The id's checksum follows."""
    return RUN_COUNTS + checksum(queue.encode())


def streams_of(queue: str) -> bytes:
    """Return the prefix of the streams of a queue's runs: see `streams`."""
    return STREAMS + checksum(queue.encode())


def job_numbered(store: OrderedStore, number: int) -> Job | None:
    """Return the job with this number, or None."""
    row = store.get(JOBS + number.to_bytes(8))
    return None if row is None else JOB_ROWS.decode(row)


def job_with_id(store: OrderedStore, id_: str) -> Job | None:
    """Return the job with this id, or None."""
    number = store.get(IDS + id_.encode())
    return None if number is None else job_numbered(store, int.from_bytes(number))


def _throttled_until(starts: list[tuple[int, int]], rate: int, period_ns: int, now_ns: int) -> int:
    while starts and starts[0][0] + period_ns <= now_ns:
        del starts[0]
    if not rate or sum(count for _, count in starts) < rate:
        return 0
    return starts[0][0] + period_ns


def _count_start(starts: list[tuple[int, int]], period_ns: int, now_ns: int) -> None:
    """Add a start to its bucket. A bucket's starts count as long as its newest, so none ends early."""
    width_ns = max(1, period_ns // _RATE_BUCKETS)
    if starts and starts[-1][0] // width_ns == now_ns // width_ns:
        starts[-1] = now_ns, starts[-1][1] + 1
    else:
        starts.append((now_ns, 1))
