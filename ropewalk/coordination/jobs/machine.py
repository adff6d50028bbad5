"""The job queue as a machine: partition 0 holds a service's schedules, and all queues that are not split off.

One log orders all leases of a queue, so its limits hold for the whole cluster. `transitions` has the rules, `splits`
those for several partitions, and `views` the queries.

Pure:       no I/O, clock or randomness.
Checked by: tests/coordination/jobs/test_machine.py
"""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple, cast

import msgspec

from ropewalk.coordination.jobs import views
from ropewalk.coordination.jobs.findings import queue_findings
from ropewalk.coordination.jobs.messages import (
    LANE_LIMITS_VERSION,
    AddShards,
    CancelJobs,
    Changed,
    Command,
    Define,
    DropStream,
    Enqueue,
    Fire,
    FireNow,
    JobState,
    LimitLane,
    Poll,
    Query,
    SplitQueue,
    SplitState,
    Stamped,
    shards_in,
)
from ropewalk.coordination.jobs.releases import Releases
from ropewalk.coordination.jobs.rivals import AMBIGUOUS
from ropewalk.coordination.jobs.shards import SHARD_TAG, ShardTransitions, next_return_ns
from ropewalk.coordination.jobs.splits import MAIL_TAG, SplitTransitions, begin_split
from ropewalk.coordination.jobs.state import (
    HOLDS,
    JOB_ROWS,
    JOBS,
    LANE_ROWS,
    LANES,
    LANES_END,
    RETRYING,
    Catalog,
    lane_key,
)
from ropewalk.coordination.jobs.transitions import Held, Transitions, timer_ns
from ropewalk.core.attention import Finding, ReportingMachine
from ropewalk.core.lsm.ordered_store import OrderedStore
from ropewalk.core.lsm.store_machine import StoreMachine
from ropewalk.core.machine import Batch, Causes, Failure, Outcome, Saved, Step
from ropewalk.core.partitioning import PartitionId, Topology
from ropewalk.core.refusals import Refused
from ropewalk.errors import Rejected, invariant

_COMMANDS: Final[msgspec.msgpack.Decoder[Command]] = msgspec.msgpack.Decoder(Command)
_QUERIES: Final[msgspec.msgpack.Decoder[Query]] = msgspec.msgpack.Decoder(Query)
# Not `encode_value`, which sorts dicts: the order of leases and workers is part of the state.
_ENCODE: Final = msgspec.msgpack.Encoder().encode
_UNREADABLE: Final = (msgspec.DecodeError, UnicodeError, RecursionError)

_REPLIES_A_SNAPSHOT: Final = 1_000
"""Ended jobs with `reply_to` after which a snapshot is due, so that a start replays little of the workflows' work."""


class RecordPreview(NamedTuple):
    """A record's number of jobs for standing polls in each queue, and the workers that poll in it."""

    new_jobs: Counter[str]
    polling_workers: list[str]


class JobMachine(StoreMachine, ReportingMachine):
    """The queues and schedules of one service: see `core.machine.Machine` and `Resharding`."""

    version: Final = 12
    """Version 2 isolates the jobs that may kill their workers, and reads the last two fields of `Enqueue`.

    Version 3 splits off queues. Version 4 keeps a cancellation for the start that it has overtaken.
    Version 5 stores a job's `nonce`, and tells workers its incarnation. It also keeps stamps and `releases`.
    Version 6 follows a job's `reuse`, and keeps its `context`.
    It also holds jobs for the archive, and ends the leases of a worker whose lock another has taken.
    Version 7 takes final failures and a job's own tries. It indexes retrying jobs, and a retry ends their pause.
    It also withholds a workflow's activation from a worker that can't read it, and last tries from standing polls.
    Version 8 follows a queue's total limits, and the pause that a failed attempt names.
    It also takes values of up to `VALUE_BYTES_MAX`.
    Version 9 keeps a job's `receipts`, and its `successor`. It also stores `streams`, and forgets jobs on request.
    Version 10 keeps a workflow's step, and the id of a forgotten job, for at most a day.
    It also takes a poll's `claims`, has `shards`, and forgets a job whose start that request has overtaken.
    Version 11 lengthens `named_pauses` that would use up a job's default tries early.
    It also keeps the own limits of lanes, and gives a poll no job beyond the limits of its `limited` queues.
    Earlier workers get no job with a sealed digest: see `releases.may_misread`.
    Version 12 keeps the parents of `releases`, so that one which was rolled back stays newer than later code.
    It also fails a cancellation that has `rivals`, and has no pause after a first loss that uses no try.
    """

    def __init__(self, name: str, store: OrderedStore, partition: int = 0) -> None:
        self.name, self.store = name, store
        self._catalog = Catalog()
        self._held: Held = {}
        self._replies_unsaved = 0
        self.plain_starts = 0
        """How many jobs this replica has got from commands without a key, a delay or a limit. It is not stored."""
        self.place, self._split = PartitionId(name, partition), SplitState()
        self.topology = self._topology()
        self.on_topology: Callable[[], None] = lambda: None

    def vet(self, command: bytes) -> None:
        """Raise Rejected unless this is a valid command."""
        try:
            _COMMANDS.decode(command)
        except _UNREADABLE as error:
            raise Rejected(f"{self.name} can't take this command: {error}") from error

    def preview(self, commands: Iterable[bytes], *, now_ns: int) -> RecordPreview:
        """Estimate the effect of a record on standing polls. Only `apply` knows duplicates and limits."""
        preview = RecordPreview(Counter(), [])
        for encoded in commands:
            try:
                command = _COMMANDS.decode(encoded)
            except _UNREADABLE:
                continue
            if isinstance(command, Poll):
                preview.polling_workers.append(command.worker)
            elif isinstance(command, Enqueue) and command.due_ns <= now_ns and self._suits_standing_poll(command):
                preview.new_jobs[command.queue] += 1
        return preview

    def is_paused(self, name: str) -> bool:
        """Return True if this partition has a paused queue with that name."""
        queue = self._catalog.queues.get(name)
        return queue is not None and queue.is_paused

    @property
    def is_shard(self) -> bool:
        """True if this partition is one of the `shards`."""
        return bool(self.place.partition and self._catalog.sharding)

    @property
    def shards(self) -> list[int]:
        """The partitions of the shards, in partition 0."""
        return shards_in(self._split.moved)

    @property
    def local_queues(self) -> Sequence[str]:
        """The queues whose jobs the shards run."""
        return self._catalog.sharding.local if self._catalog.sharding else ()

    def has_idle_queue(self, name: str, release: bytes) -> bool:
        """Return True if a new job in this partition's queue would be the next for a worker of this release."""
        return self.has_open_queue(name, release) and not self._catalog.queues[name].arrivals.count

    def has_open_queue(self, name: str, release: bytes) -> bool:
        """Return True if this partition has a queue whose jobs a worker of this release would get."""
        queue, releases = self._catalog.queues.get(name), self._catalog.releases
        if queue is None or queue.is_paused:
            return False
        return bool(releases and release in releases.seen and name not in releases.declined)

    def releases_after(self, release: bytes) -> tuple[bytes, ...]:
        """Return the `LeasedJob.newer` of a release for which there is an open queue."""
        return cast(Releases, self._catalog.releases).newer_than(release)

    def _suits_standing_poll(self, job: Enqueue) -> bool:
        queue = self._catalog.queues.get(job.queue)
        if queue is None or queue.settings is None or queue.is_paused or queue.is_at_total_limit:
            return False
        is_held = job.options.after_archive or queue.settings.after_archive
        return not is_held and (job.options.tries or queue.settings.tries) != 1

    def apply(self, batch: Batch) -> Outcome:
        """Apply a record. A message that is invalid, or whose job is refused, becomes a dead letter."""
        state = self.store, self._catalog, self._held
        commands = [_COMMANDS.decode(request.command) for request in batch.requests]
        if self.topology.logs == 1 and AddShards not in map(type, commands):
            change = Transitions(*state, time_ns=batch.time_ns, version=batch.version)
        else:
            rules = ShardTransitions if batch.version >= 10 else SplitTransitions
            change = rules(*state, self._split, self.place, batch.time_ns, batch.version)
        change.record = self.place.partition, batch.position
        change.fire_timers()
        replies, failures = [b""] * len(batch.messages), []
        for index, message in enumerate(batch.messages):
            change.cause += 1
            if message.command.startswith(MAIL_TAG) and message.sender.startswith(f"{self.name}/"):
                cast(SplitTransitions, change).take_mail(message.command)
                continue
            if message.command.startswith(SHARD_TAG) and message.sender.startswith(f"{self.name}/"):
                cast(ShardTransitions, change).take_shard_mail(message.command)
                continue
            try:
                command = _COMMANDS.decode(message.command)
                if batch.version < 8 and isinstance(command, Enqueue) and command.is_large:
                    raise msgspec.DecodeError("That version can't read so large a job.")
                if batch.version < 9 and isinstance(command, DropStream):
                    raise msgspec.DecodeError("That version has no streams.")
                if batch.version < LANE_LIMITS_VERSION and isinstance(command, LimitLane):
                    raise msgspec.DecodeError("That version has no limits for one lane.")
            except _UNREADABLE:
                failures.append(Failure(Step.MESSAGE, index, "TypeError: This is not a command of the job queue."))
                continue
            if batch.version < 9:
                command = _as_of_version(batch.version, command)
            if batch.version < 12 and isinstance(command, CancelJobs):
                command = msgspec.structs.replace(command, rivals=())
            if batch.version < 5 and isinstance(command, Enqueue):
                command = msgspec.structs.replace(command, nonce=0, stamp=b"")
            if isinstance(command, Enqueue | CancelJobs) and (issued := command.issued):
                if not issued.stream and isinstance(command, Enqueue) and not command.due_ns:
                    self.plain_starts += not (command.settings and command.settings.has_limits)
                # Partition 0 decides the order, so it relays messages without their origin.
                command = msgspec.structs.replace(command, issued=None)
                reply = change.receive_in_order(command, issued) if batch.version >= 4 else change.receive(command)
            else:
                reply = change.receive(command)
            if isinstance(reply, Refused) and isinstance(command, Enqueue):
                failures.append(Failure(Step.MESSAGE, index, f"Rejected: {reply.detail}"))
            elif isinstance(command, CancelJobs) and command.rivals:
                details = [
                    each.detail for each in cast(Changed, reply).unchanged.values() if each.reason == AMBIGUOUS
                ]
                failures += [Failure(Step.MESSAGE, index, f"Rejected: {each}") for each in details]
        for command in commands:
            change.cause += 1
            if isinstance(command, AddShards) and not self.place.partition:
                reply = cast(ShardTransitions, change).add_shards(command.count)
                self._note_topology()
            elif isinstance(command, SplitQueue) and isinstance(change, ShardTransitions):
                reply = change.split_off(command.name)
                self._note_topology()
            elif isinstance(command, SplitQueue):
                reply = begin_split(command.name, self._catalog, self._split, self.place, change.sent)
                self._note_topology()
            else:
                reply = change.apply(command if batch.version >= 9 else _as_of_version(batch.version, command))
            replies.append(_ENCODE(reply))
        change.finish()
        if self.topology.is_splitting:
            self._note_topology()
        # For tracing, a job is a timer: set by its cause, and fired when it ends.
        causes = Causes(
            [cause for _, cause in change.sent], (), change.added, [(number, b"") for number in change.ended]
        )
        sent = [message for message, _ in change.sent]
        self._replies_unsaved += sum([cause < 0 for cause in causes.sent])
        wakes_at_ns = batch.time_ns if self._split.sweeping else self._wakes_at_ns()
        return Outcome(replies, wakes_at_ns, sent, change.events, failures=failures, causes=causes)

    def _topology(self) -> Topology:
        logs = 1 + (self.place.partition or len(self._split.moved) + bool(self._split.copying))
        split = self._split
        is_splitting = not split.is_serving if self.place.partition else bool(split.copying or split.sweeping)
        return Topology(logs, logs, is_splitting=is_splitting)

    def _note_topology(self) -> None:
        if self.topology != (topology := self._topology()):
            self.topology = topology
            self.on_topology()

    def _wakes_at_ns(self) -> int | None:
        catalog = self._catalog
        times_ns: tuple[int | None, ...]
        times_ns = catalog.next_expiry_ns, timer_ns(catalog.next_timer) if catalog.next_timer else None
        if self.is_shard:
            times_ns = *times_ns, next_return_ns(self.store, catalog)
        return min((each - catalog.offset_ns for each in times_ns if each is not None), default=None)

    def read(self, query: bytes) -> bytes:
        """Answer a query. Raises Rejected if it is invalid."""
        try:
            asked = _QUERIES.decode(query)
        except _UNREADABLE as error:
            raise Rejected(f"{self.name} can't answer this query: {error}") from error
        return _ENCODE(views.answer(self.store, self._catalog, self._split, self.place.partition, asked))

    def findings(self, now_ns: int) -> Iterator[Finding]:
        """Yield the findings about the queues that this partition serves."""
        if not self.place.partition or self._split.is_serving:
            findings = queue_findings(self.name, self.store, self._catalog, now_ns)
            # A shard's other troubles move to partition 0, with their jobs.
            yield from (each for each in findings if not self.is_shard or each.kind == "failed_jobs")

    def unended_counts(self) -> dict[str, int]:
        """Return how many jobs of each queue wait or run."""
        return {
            name: each.arrivals.count + each.delayed + each.running for name, each in self._catalog.queues.items()
        }

    def queues_with_holds(self) -> list[str]:
        """Return the queues with jobs that wait for the archive."""
        return [name for name, each in self._catalog.queues.items() if each.held]

    def next_work_ns(self, wakes_at_ns: int) -> int | None:
        """Return when a job may be due, given the next wake-up, which may be for one that has ended."""
        if self._catalog.leases:
            return wakes_at_ns
        due_ns = views.next_start_ns(self.store, self._catalog)
        return None if due_ns is None else due_ns - self.offset_ns

    def unended_arguments(self, queue: str) -> Iterator[Stamped | None]:
        """Yield the arguments of a queue's jobs that wait or run: see `views.unended_arguments`."""
        return views.unended_arguments(self.store, self._catalog, queue)

    @property
    def offset_ns(self) -> int:
        """How far the times in the store are ahead of the log's time."""
        return self._catalog.offset_ns

    def can_rewind(self, by_ns: int) -> bool:
        """Return True: the queue has its own time, which goes on."""
        del by_ns
        return True

    def rewind(self, by_ns: int) -> None:
        """Keep the remaining time of delays and leases when the log's time is set back."""
        self._catalog.offset_ns += by_ns
        self._catalog.is_rewound = True

    @property
    def is_worth_saving(self) -> bool:
        """True if the store has filled its memtable, or many jobs have replied, since the last snapshot."""
        return self._replies_unsaved >= _REPLIES_A_SNAPSHOT or super().is_worth_saving

    def save_in_pieces(self) -> Saved:
        """Return a snapshot whose store is flushed while it is written."""
        self._replies_unsaved = 0
        return Saved(self._memory()).joined(self.store.save("jobs"))

    def load(self, parts: Mapping[str, bytes | memoryview]) -> None:
        """Restore from a snapshot."""
        self.store.load(parts["jobs"])
        self._catalog, self._held = msgspec.msgpack.decode(parts["catalog"], type=Catalog), {}
        for id_, lease in self._catalog.leases.items():
            self._held.setdefault(lease.worker, {})[id_] = None
        if sharding := self._catalog.sharding:
            for queue in self._catalog.queues.values():
                queue.is_gathering = sharding.gathers(queue, self.place.partition)
        self._split = msgspec.msgpack.decode(parts["split"], type=SplitState) if "split" in parts else SplitState()
        self._note_topology()

    def _memory(self) -> dict[str, bytes]:
        split = {"split": _ENCODE(self._split)} if self.topology.logs > 1 else {}
        return {"catalog": _ENCODE(self._catalog), **split}

    def _encoded_memory(self) -> bytes:
        return b"".join(self._memory().values())

    def check(self) -> None:
        """Raise Bug unless all counts agree with the jobs, and every waiting job will get its turn."""
        if self._split.sweeping or (self.place.partition and not self._split.is_serving):
            return
        catalog, counts, in_lanes = self._catalog, Counter[tuple[str, str]](), Counter[tuple[bytes, str]]()
        for _, row in self.store.items(JOBS, JOBS + b"\xff"):
            job = JOB_ROWS.decode(row)
            place = "running" if job.id in catalog.leases else "delayed" if job.due_ns else str(job.state)
            if self.store.get(RETRYING + job.number.to_bytes(8)):
                invariant(not job.state.has_ended, "a retrying job has not ended", job=job.id)
                counts[job.queue, "retrying"] += 1
            if not (job.state is JobState.FAILED and job.reply_to):
                counts[job.queue, place] += 1
                counts[job.queue, "held"] += self.store.get(HOLDS + job.number.to_bytes(8)) is not None
                in_lanes[lane_key(job.queue, job.per), place] += 1
        for name, queue in catalog.queues.items():
            stated = [queue.arrivals.count, queue.delayed, queue.running, queue.failed, queue.held or 0]
            counted = [counts[name, place] for place in ("waiting", "delayed", "running", "failed", "held")]
            invariant(stated == counted, "a queue's counts are right", queue=name, stated=stated, counted=counted)
            invariant((queue.retrying or 0) == counts[name, "retrying"], "retrying jobs are counted", queue=name)
        for key, row in self.store.items(LANES, LANES_END):
            lane = LANE_ROWS.decode(row)
            waiting = sum(each.count for each in lane.waiting.values())
            counted = [in_lanes.pop((key, place), 0) for place in ("waiting", "running")]
            invariant([waiting, lane.running] == counted, "a lane's counts are right", queue=lane.queue)
            will_run = lane.has_turn or lane.running > 0 or lane.wakes_ns > 0 or lane.is_held
            invariant(will_run or not waiting, "a waiting job gets its turn", queue=lane.queue)
        invariant(all(place not in ("waiting", "running") for _, place in in_lanes), "every job has a lane")


def _as_of_version(version: int, command: Command) -> Command:
    """Return a command as a leader before version 9 has read it."""

    def as_read(job: Enqueue) -> Enqueue:
        job = job.as_of_version_8()
        if version == 8:
            return job
        job = job.as_of_version_7()
        if version == 7:
            return job
        return job.as_of_version_6() if version == 6 else job.as_of_version_5()

    replace = msgspec.structs.replace
    match command:
        case Enqueue():
            return as_read(command)
        case Fire():
            return replace(command, jobs=[as_read(each) for each in command.jobs])
        case FireNow():
            return replace(command, job=as_read(command.job))
        case CancelJobs():
            return replace(command, forgets=False)
        case Poll() if version < 7:
            return replace(command, is_standing=False)
        case Define() if version < 8:
            queues = [each.as_of_version_7() for each in command.queues]
            return replace(command, queues=[each.as_of_version_5() for each in queues] if version < 6 else queues)
    return command
