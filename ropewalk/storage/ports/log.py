"""The log port: one durable, totally ordered sequence of records per partition.

    position   1    2    3    4        Dense: a record takes the next position, and never changes.
               A    B    C    D
    read(after=2) gives C, D           last() gives 4, also after a trim

Promise:    a position that `append` returned is durable, and its record never changes; every reader sees a prefix of
            the same records in the same order; `last` includes every append, by any caller, that had returned when it
            was called. If several processes share the log (`SharedLog`), it includes at least this process's own
            appends and the records that it has read.
Not given:  at most once (an engine may append a payload twice, or late: see `ropewalk.core.chain`); any order between
            logs.
Checked by: tests/storage/test_conformance.py, on every engine
"""

from collections.abc import Collection, Sequence
from typing import NamedTuple, Protocol, runtime_checkable

from ropewalk.core.chain import START, Position
from ropewalk.errors import Damaged, NotAccepted


class LogRecord(NamedTuple):
    """A payload and its position in the log."""

    position: Position
    payload: bytes


class Trimmed(Damaged):
    """The requested records were trimmed, and the snapshot that should cover them is missing.

    `begins` is the first position that the log still has, or would assign next; START if the engine does not report
    it.
    """

    def __init__(self, message: str, *, begins: Position = START) -> None:
        super().__init__(message)
        self.begins = begins


class Overtaken(NotAccepted):
    """Another process has written to the log since this one last read it, so nothing was appended.

    Read the log first: appending again without reading displaces the other writer.
    """


class LogFull(NotAccepted):
    """The storage of a shared log is full, so nothing was appended. It can still be read and trimmed."""


class Log(Protocol):
    """The port of a log engine."""

    async def append(self, payload: bytes) -> Position:
        """Append `payload` and return its position once it is durable.

        NotAccepted     definite    nothing was appended
        OutcomeUnknown  indefinite  the response was lost: append the same payload again
        """
        ...

    async def read(self, *, after: Position, limit: int) -> Sequence[LogRecord]:
        """Return up to `limit` records after `after`, in order and without gaps; empty at the end.

        Raises Trimmed if the next record was trimmed, and Damaged if stored records are missing.
        """
        ...

    async def last(self) -> Position:
        """Return the position of the last durable record, or START."""
        ...

    async def trim(self, *, through: Position) -> None:
        """Delete the records up to and including `through`."""
        ...

    async def skip(self, *, through: Position) -> None:
        """Make an empty log start after `through`, to continue a state that was copied from another log.

        Raises Rejected if the log is not empty.
        """
        ...

    async def close(self) -> None:
        """Release the log's resources. No appended record is lost."""
        ...


@runtime_checkable
class SharedLog(Log, Protocol):
    """A log that several processes have open: one leads, and the others follow and may take over.

    `trim` declares which records this process no longer needs. They are deleted once no process needs them.
    """

    async def wait(self, *, after: Position, deadline_s: float) -> None:
        """Wait until there may be a record after `after`, or until the timeout."""
        ...


@runtime_checkable
class ExclusiveLog(Protocol):
    """A log that is locked against other writers, and so can know its end without I/O."""

    def known_last(self) -> Position | None:
        """Return the result of `last`, or None if that would have to wait."""
        ...


@runtime_checkable
class BulkLog(Protocol):
    """A log that takes many records with one commit, while it has no other writer."""

    async def extend(self, payloads: Sequence[bytes]) -> Position:
        """Append all records or none, and return the last position once they are durable."""
        ...


@runtime_checkable
class ErasableLog(Protocol):
    """A log whose files keep the bytes of trimmed records until they are rewritten."""

    async def erase_trimmed(self) -> None:
        """Rewrite the log's files, so that they have nothing of trimmed records."""
        ...


@runtime_checkable
class RotatingLog(Protocol):
    """A log on two streams, of which the idle one keeps its last record however far the log is trimmed."""

    async def rotate(self) -> None:
        """Write the next record to the other stream."""
        ...


@runtime_checkable
class PlacedLog(Protocol):
    """A log whose storage servers elect a leader of their own.

    When that leader's host dies, writes stop until a new one is elected, which may take seconds. So it should not be
    on the same host as the partition's leader.
    """

    async def place_apart(self) -> None:
        """Move the log's leadership from this host's server to another host's, if possible."""
        ...


@runtime_checkable
class RegionalLog(Protocol):
    """A `PlacedLog` that can be led near its writer, so that an append takes one round trip to a quorum."""

    @property
    def leader(self) -> str:
        """The server that took the appends when the log was last placed, or "" if unknown."""
        ...

    async def place_on(self, servers: Collection[str]) -> None:
        """Move the log's leadership to one of these servers, if possible. Call it again when `leader` has changed."""
        ...


@runtime_checkable
class StandbyLog(Protocol):
    """A `RegionalLog` with a second stream, in which its writer continues if the one in use fails."""

    @property
    def standby_leader(self) -> str:
        """The server that led the standby stream when the log was last placed, or "" if unknown."""
        ...

    async def place_across(self, regions: Sequence[Collection[str]]) -> None:
        """Have two of these groups of servers lead a stream each, and use the stream of the first that can.

        It takes one step. Call it again while either leader is unknown.
        """
        ...


@runtime_checkable
class LocatedLog(Protocol):
    """A log that knows which servers hold its replicas."""

    @property
    def copies(self) -> Sequence[Sequence[str]]:
        """The names of the servers that hold a replica, for each of the log's streams.

        The names may be a few seconds out of date.
        """
        ...


@runtime_checkable
class ReplicatedLog(Protocol):
    """A log of which several servers have a copy.

    `lacking` collects the positions of records that one copy lacked and another one had.
    """

    lacking: set[Position]
