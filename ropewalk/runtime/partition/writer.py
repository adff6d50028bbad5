"""A leader's record writer, which retries each append until its outcome is known.

A retry is always safe, because the chain skips duplicates. So after an unknown outcome the same bytes are appended
again, and reading the records in between shows what happened.

Promise:    of the records written for one head, at most one is committed, and `read_through` reports which.
Checked by: tests/runtime/partition/test_leader.py, ropewalk.testing.simulation.single_partition
"""

import asyncio
import logging
from collections.abc import Callable, Sequence
from typing import cast

import msgspec

from ropewalk.core.chain import START, Head, Position
from ropewalk.core.codec import Kind, Record, Stored, encode_record, stored_at
from ropewalk.core.limits import APPEND_RETRY_DELAYS_S, TERM_ATTEMPTS_MAX
from ropewalk.core.logged_callers import split_callers
from ropewalk.core.machine import Configured, Request, Tabular
from ropewalk.core.mailbox import Note, Opening, Result, Settings
from ropewalk.core.partition import Partition
from ropewalk.core.partitioning import PartitionId, log_name
from ropewalk.core.trace_context import Traced
from ropewalk.errors import NotAccepted, OutcomeUnknown, RopewalkError
from ropewalk.host.retry_loops import schedule
from ropewalk.observability.traces import Step
from ropewalk.runtime.partition.calls import Call
from ropewalk.runtime.partition.inbox import Arrival
from ropewalk.runtime.partition.recovery import catch_up, read_records
from ropewalk.storage.ports.log import Log, Overtaken
from ropewalk.storage.ports.pipelining import PipelinedLog

LOG = logging.getLogger("ropewalk")


_BEHIND_S = 0.005
_BEHIND_TRIES_MAX = 1_000


class Identity(msgspec.Struct, frozen=True):
    """The identity of a partition's replica. `writer` is the 16-byte id of its process in the log."""

    service: str
    partition: int
    writer: bytes
    partitions: int = 1

    @property
    def place(self) -> PartitionId:
        """Return the partition id."""
        return PartitionId(self.service, self.partition, self.partitions)

    @property
    def log_name(self) -> str:
        """The name of the partition's log, as it appears in tokens."""
        return log_name(self.service, self.partition)


class Draft(msgspec.Struct, frozen=True):
    """A record that has no position yet, and its bytes."""

    record: Record
    payload: bytes
    checksum: bytes


class Written(msgspec.Struct, frozen=True):
    """A committed record that is not yet applied, with its calls, deliveries and timings.

    `log_s` is the estimated time that the log itself took.
    """

    stored: Stored
    calls: Sequence[Call]
    arrivals: Sequence[Arrival]
    began_s: float
    append: Step
    log_s: float
    evaluated_s: float = 0.0


class Writer:
    """The writer of one leader's records.

    `failure` says why nothing can be written: an append was refused, or its repeat failed.
    """

    def __init__(self, partition: Partition, log: Log, identity: Identity, *, now_ns: Callable[[], int]) -> None:
        self._partition = partition
        self._log = log
        self._identity = identity
        self._now_ns = now_ns
        self._row_bytes = partition.machine.row_bytes if isinstance(partition.machine, Tabular) else 0
        self.failure: RopewalkError | None = None
        self._drafted_at = partition.head
        self._perhaps_there: Draft | None = None
        """The last record whose append had an unknown outcome."""
        self.refused: Draft | None = None
        """The last refused record that has left orphans. An equal record would make them count."""

    @property
    def has_log_advanced(self) -> bool:
        """True if a record has counted since the last draft, so the log took a write after any `failure`."""
        return self._partition.head != self._drafted_at

    def draft(
        self,
        kind: Kind,
        term: int,
        requests: Sequence[Request],
        *,
        notes: Sequence[Note] = (),
        traces: Sequence[Traced] = (),
        time_ns: int | None = None,
        behind: Sequence[Draft] = (),
    ) -> Draft:
        """Build a record that follows the head, or the records in flight that it is `behind`.

        It carries the results of earlier records.
        """
        requests, callers = split_callers(requests)
        follows, confirmed, results = self._partition.head, START, self._partition.results.unnoted
        self._drafted_at = follows
        if behind:
            confirmed = follows.position
            follows = Head(Position(self._partition.read_through + len(behind)), behind[-1].checksum)
            noted = {note.position for each in behind for note in each.record.notes if isinstance(note, Result)}
            results = [each for each in results if each.position not in noted]
        time_ns = self._now_ns() if time_ns is None else time_ns
        if self.refused is not None and self.refused.record.follows == follows:
            time_ns = max(time_ns, self.refused.record.time_ns + 1)
        record = Record(
            kind=kind,
            machine_version=self._partition.machine.version,
            term=term,
            time_ns=time_ns,
            follows=follows,
            writer=self._identity.writer,
            requests=requests,
            notes=[*notes, *callers, *results],
            traces=traces,
            confirmed=confirmed,
        )
        payload, checksum = encode_record(record, row_bytes=self._row_bytes)
        return Draft(record, payload, checksum)

    async def append(self, draft: Draft, *, give_up: Callable[[], bool]) -> Position | RopewalkError:
        """Append a record, and retry until its outcome is known or `give_up` returns True.

        Errors are returned, not raised, because this runs as a concurrent task. NotAccepted is definite.
        """
        return self._note(await self._append(draft, give_up=give_up))

    async def append_ahead(
        self, draft: Draft, turn: asyncio.Event, *, give_up: Callable[[], bool]
    ) -> Position | RopewalkError:
        """Append a record behind others in flight, as `append` does. It is retried only once it has its `turn`."""
        log, after = cast(PipelinedLog, self._log), draft.record.follows.position
        appended: Position | RopewalkError
        try:
            appended = await log.append_ahead(draft.payload, after=after, turn=turn)
        except RopewalkError as error:
            appended = error
        await turn.wait()
        if isinstance(appended, OutcomeUnknown | Overtaken):
            self._perhaps_there = draft
        if isinstance(appended, OutcomeUnknown):
            return await self.append(draft, give_up=give_up)
        return self._note(appended)

    def _note(self, appended: Position | RopewalkError) -> Position | RopewalkError:
        # Another writer is no fault: a handover begins that way.
        failed_before = not isinstance(self.failure, Overtaken | None)
        self.failure = appended if isinstance(appended, NotAccepted) else None
        if not (failed_before or isinstance(self.failure, Overtaken | None)):
            LOG.warning("Can't write to %s: %s (trying again)", self._identity.log_name, self.failure)
        elif failed_before and isinstance(appended, int):
            LOG.warning("Can write to %s again", self._identity.log_name)
        return appended

    async def _append(self, draft: Draft, *, give_up: Callable[[], bool]) -> Position | RopewalkError:
        delays_s = schedule(APPEND_RETRY_DELAYS_S)
        while True:
            try:
                return await self._log.append(draft.payload)
            except Overtaken as error:
                # The log is to be read first. That also tells whether an earlier attempt is in it.
                return error
            except (OutcomeUnknown, NotAccepted) as error:
                is_repeated = draft is self._perhaps_there
                if isinstance(error, NotAccepted) and not is_repeated:
                    return error
                if is_repeated:
                    # A definite no to this attempt says nothing about those before.
                    self.failure = error
                    LOG.warning(
                        "%s: repeating an append whose outcome is unknown: %s", self._identity.log_name, error
                    )
                self._perhaps_there = draft
                if give_up():
                    return OutcomeUnknown(f"The record may be in {self._identity.log_name}: {error}")
            except RopewalkError as error:
                return error
            await asyncio.sleep(next(delays_s))

    async def read_on(self, mine: Draft, *, through: Position | None = None, is_last: bool = True) -> list[Stored]:
        """Read the log's new records, up to `through` if given, and return the committed ones.

        Stops after the first that is not this writer's draft `mine`: another process leads, and this one reads the
        rest as a follower. Also stops after `mine`, unless it `is_last` of the records in flight.
        """
        counted = []
        version = self._partition.machine.version
        async for stored, _ in read_records(
            self._log, after=self._partition.read_through, through=through, machine_version_max=version
        ):
            if self._partition.admit(stored):
                counted.append(stored)
                if stored.link.checksum != mine.checksum or not is_last:
                    break
        return counted

    async def read_through(self, position: Position, mine: Draft, *, is_last: bool = True) -> list[Stored]:
        """Read records as `read_on` does, up to `position`, where this writer's draft `mine` was appended."""
        partition = self._partition
        counted: list[Stored] = []
        before = Position(position - 1)
        tries = 0
        while partition.read_through < before:
            read_through = partition.read_through
            counted += await self.read_on(mine, through=before, is_last=is_last)
            if counted and (counted[-1].link.checksum != mine.checksum or not is_last):
                return counted
            if partition.read_through > read_through:
                continue
            # Another server may answer a read than the one that took the record, and may be behind it.
            tries += 1
            if tries == _BEHIND_TRIES_MAX:
                raise OutcomeUnknown(f"{self._identity.log_name} can't be read up to position {before}.")
            await asyncio.sleep(_BEHIND_S)
        stored = stored_at(position, mine.record, mine.checksum)
        if partition.admit(stored):
            counted.append(stored)
        return counted

    async def open_term(
        self, *, give_up: Callable[[], bool], attempts_max: int = TERM_ATTEMPTS_MAX, yields: bool = False
    ) -> int:
        """Become the leader and return the term.

        Raises NotAccepted if other processes keep appending first, and OutcomeUnknown if `give_up` returns True. With
        `yields`, it leaves leadership to any process that opens a term first.
        """
        for _ in range(attempts_max):
            notes: list[Note] = [
                Opening(self._identity.partitions, self._partition.shape, self._partition.program.rules),
                self._partition.own_retention.as_note(),
            ]
            if isinstance(machine := self._partition.machine, Configured) and machine.settings:
                notes.append(Settings(machine.settings))
            draft = self.draft(Kind.TERM, self._partition.term + 1, [], notes=notes)
            appended = await self._append(draft, give_up=give_up)
            if isinstance(appended, Overtaken) and not yields:
                await catch_up(self._partition, self._log)
                continue
            if isinstance(appended, RopewalkError):
                raise appended
            self.failure = None
            for stored in await self.read_through(appended, draft):
                self._partition.apply(stored)
            if self._partition.applied.checksum == draft.checksum:
                return draft.record.term
            await catch_up(self._partition, self._log)
            if yields and self._partition.term >= draft.record.term:
                break
        raise NotAccepted(f"Another process leads {self._identity.log_name} now.", retry_after_s=1.0)
