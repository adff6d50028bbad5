"""A log in two tables: one row per record, and one row that holds the log's end position.

    ropewalk.logs       service, partition, last, trimmed
    ropewalk.records    log, position, payload

An append increments `last` and inserts its record in the same statement. So it locks its log's row until it is
durable, and positions have no gaps.

A record that is sent ahead would wait for that lock. So it is inserted at its expected position, without the lock.
`last` is advanced afterwards. The log then ends before the first position after `last` that has no row. If the
predecessor never arrives, the next append fills the gap, and the chain skips the orphan.

Promise:    that of `ropewalk.storage.ports.log.SharedLog`.
Checked by: tests/storage/postgresql/, tests/storage/test_conformance.py
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from ropewalk.core.chain import START, Position
from ropewalk.errors import Damaged, NotAccepted, OutcomeUnknown, Rejected, RopewalkError
from ropewalk.host.retry_loops import retry
from ropewalk.storage.ports.log import LogRecord, Trimmed
from ropewalk.storage.postgresql.connections import Connections, Rows
from ropewalk.storage.postgresql.session import Session

TABLES: Final = """
CREATE TABLE IF NOT EXISTS ropewalk.logs (
    id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    service text NOT NULL,
    partition int NOT NULL,
    last bigint NOT NULL DEFAULT 0,
    trimmed bigint NOT NULL DEFAULT 0,
    UNIQUE (service, partition)
) WITH (fillfactor = 20);
CREATE TABLE IF NOT EXISTS ropewalk.records (
    log int NOT NULL,
    position bigint NOT NULL,
    payload bytea NOT NULL,
    PRIMARY KEY (log, position)
);
ALTER TABLE ropewalk.records ALTER COLUMN payload SET STORAGE EXTERNAL;
"""
"""The schema of the log tables.

A log's row changes on every append, so a low fill factor leaves room for its new versions. Payloads are not
compressed, since they would shrink little.
"""

_NAMED: Final = "SELECT id FROM ropewalk.logs WHERE service = %s AND partition = %s"
_NEW: Final = "INSERT INTO ropewalk.logs (service, partition) VALUES (%s, %s) ON CONFLICT DO NOTHING"

_MARK_BYTES: Final = 128
"""The beginning of a record, which has its checksum. PostgreSQL reads so much of a large one without the rest."""

_OTHER_RECORD: Final = f"""
SELECT 1 FROM ropewalk.records WHERE log = %s AND position = %s AND substring(payload FOR {_MARK_BYTES}) <> %b"""
"""The query for a record that others have written in place of a lost one."""

_APPEND: Final = f"""
WITH log AS (
    UPDATE ropewalk.logs SET last = greatest(last, %s) + 1
    WHERE id = %s AND (last >= %s OR EXISTS (SELECT FROM ropewalk.records WHERE log = id AND position = %s))
        AND NOT EXISTS ({_OTHER_RECORD})
    RETURNING id, last
)
INSERT INTO ropewalk.records SELECT id, last, %b FROM log ON CONFLICT DO NOTHING RETURNING position
"""
"""The append statement, which writes nothing to a log that has lost records.

Reusing their positions would hide the loss from nodes that had applied them.
"""

_EXTEND: Final = """
WITH log AS (
    UPDATE ropewalk.logs SET last = last + %s WHERE id = %s RETURNING id, last
), inserted AS (
    INSERT INTO ropewalk.records SELECT id, last - %s + number, payload
    FROM log, unnest(%b::bytea[]) WITH ORDINALITY AS batch(payload, number)
)
SELECT last FROM log
"""

_APPEND_AHEAD: Final = f"""
INSERT INTO ropewalk.records SELECT id, %s, %b FROM ropewalk.logs
WHERE id = %s AND last <= %s
    AND (last >= %s OR EXISTS (SELECT FROM ropewalk.records WHERE log = id AND position = %s))
    AND NOT EXISTS ({_OTHER_RECORD})
ON CONFLICT DO NOTHING RETURNING clock_timestamp() - statement_timestamp() < interval '100 ms'
"""
"""The statement that inserts a record at a free position. It returns false if it has stalled before its commit.

Another leader might then have used and trimmed that position meanwhile, if this node was removed from the cluster.
"""

_ADVANCE: Final = """
UPDATE ropewalk.logs SET last = %s
WHERE id = %s AND last < %s AND EXISTS (SELECT FROM ropewalk.records WHERE log = id AND position = %s)
RETURNING set_config('synchronous_commit', 'off', true)
"""
"""The statement that moves `last` over records that were sent ahead. They are durable, so it need not be."""

_LAST: Final = """
SELECT last, array(SELECT position FROM ropewalk.records WHERE log = id AND position > last)
FROM ropewalk.logs WHERE id = %s
"""

_READ: Final = """
SELECT log.last, log.trimmed, record.position, record.payload
FROM ropewalk.logs log LEFT JOIN LATERAL (
    SELECT position, payload, sum(octet_length(payload)) OVER (ORDER BY position) - octet_length(payload) AS before
    FROM (SELECT * FROM ropewalk.records WHERE log = log.id AND position > %s ORDER BY position LIMIT %s) few
) record ON record.before < %s
WHERE log.id = %s ORDER BY record.position
"""
"""The read query. It is one statement, so that a concurrent trim is not mistaken for a gap."""

_TRIMMED: Final = "UPDATE ropewalk.logs SET trimmed = greatest(trimmed, least(last, %s)) WHERE id = %s"
_TRIM_LOCKS: Final = 0x0052_5754
_DELETE: Final = f"""
DELETE FROM ropewalk.records WHERE log = %s AND position IN (
    SELECT position FROM ropewalk.records WHERE log = %s AND position <= %s ORDER BY position LIMIT %s
) AND (SELECT true FROM pg_advisory_xact_lock({_TRIM_LOCKS}, %s::int))
RETURNING 1
"""
"""The statement that trims. Nodes take turns, since two plans may lock the rows in different orders, and deadlock."""

_SKIP: Final = "UPDATE ropewalk.logs SET last = %s, trimmed = %s WHERE id = %s AND last = 0 RETURNING 1"

_READ_BYTES_MAX: Final = 16 * 1_048_576
_TRIM_RECORDS: Final = 500

_END_S: Final = 0.25
"""How long the log's end position is cached, unless a later record is announced."""

_NEWS_LOST_S: Final = 1.0
"""How long to wait for a notification before polling the server: the writer may have crashed before notifying."""

_AWAY_S: Final = 10.0
"""How long the server may be unreachable before a read fails. The partition then stops, and restarts later."""

_AGAIN_S: Final = 0.2


class PostgresqlLog:
    """This process's handle on one partition's log. `on_loss` gets the evidence if the server has lost records."""

    def __init__(
        self,
        connections: Connections,
        session: Session,
        number: int,
        name: str,
        *,
        release: Callable[[Position], Awaitable[Position]],
        on_loss: Callable[[str], None] = lambda _: None,
    ) -> None:
        self._connections = connections
        self._session = session
        self._number = number
        session.watch(number)
        self._name = name
        self._release = release
        self._on_loss = on_loss
        self._turn = asyncio.Lock()
        """Serializes appends here. Otherwise they would queue at the server, each holding a connection."""
        self._now_s = asyncio.get_running_loop().time
        self._end = (START, -_END_S)
        """The last observed end position of the log, and when it was observed."""
        self._newest = (START, b"")
        """The position and beginning of the newest record that this process has written or read."""

    async def append(self, payload: bytes) -> Position:
        """Append a record and return its position once it is durable."""
        while True:
            known = self._known
            given = (known, self._number, known, known, self._number, *self._newest, payload)
            if appended := await self._connections.run(_APPEND, given, writes=True, turn=self._turn):
                break
            # Unless records are lost, one that was sent ahead has the position. `last` makes it known.
            if (last := await self.last()) < known:
                raise self._lost(last, known)
            await self._check_newest()
        position = Position(appended[0][0])
        self._note(position, payload)
        self._session.tell(self._number, position)
        return position

    async def extend(self, payloads: Sequence[bytes]) -> Position:
        """Append records in one transaction, and return the last position."""
        given = (len(payloads), self._number, len(payloads), list(payloads))
        rows = await self._connections.run(_EXTEND, given, writes=True, turn=self._turn)
        if not rows:
            raise self._gone()
        position = Position(rows[0][0])
        self._session.tell(self._number, position)
        return position

    def can_append_ahead(self, after: Position) -> bool:
        """Return True if the pool can spare a connection for another record."""
        del after
        return self._connections.is_half_idle

    async def append_ahead(self, payload: bytes, *, after: Position, turn: asyncio.Event) -> Position:
        """Append a record while earlier ones still wait for the disk or a standby."""
        position, known = Position(after + 1), self._known
        given = (position, payload, self._number, after, known, known, self._number, *self._newest)
        inserted = await self._connections.run(_APPEND_AHEAD, given, writes=True)
        await turn.wait()
        if not inserted:
            return await self.append(payload)
        if not inserted[0][0]:
            raise OutcomeUnknown(f"{self._name}: PostgreSQL has stalled while it inserted a record.")
        self._note(position, payload)
        self._session.tell(self._number, position, first=partial(self._advance, position))
        return position

    async def _advance(self, position: Position) -> None:
        await self._connections.run(_ADVANCE, (position, self._number, position, position))

    async def read(self, *, after: Position, limit: int) -> Sequence[LogRecord]:
        """Return up to `limit` records after `after`."""
        known = max(after, self._known)
        expected_end = self._session.expected(self._number)
        if expected_end <= after == self._end[0] and self._now_s() - self._end[1] < _END_S:
            return []
        rows = await self._patiently(_READ, (after, limit, _READ_BYTES_MAX, self._number))
        if not rows:
            raise self._gone()
        last, trimmed = rows[0][:2]
        if last < known and known not in [row[2] for row in rows] and (end := await self.last()) < known:
            raise self._lost(end, known)
        self._session.heard(self._number, last)
        self._session.drop_hint(self._number, expected_end)
        if after < trimmed:
            begins = Position(trimmed + 1)
            raise Trimmed(
                f"{self._name}: the records after {after} were deleted; the log begins at {begins}.", begins=begins
            )
        records = [LogRecord(Position(position), payload) for *_, position, payload in rows if position is not None]
        for expected, record in enumerate(records, start=after + 1):
            if record.position != expected:
                if expected <= last:
                    raise self._missing(expected)
                del records[expected - after - 1 :]
                break
        if not records and last > after:
            raise self._missing(after + 1)
        reached = records[-1].position if records else after
        if records:
            self._note(reached, records[-1].payload)
        self._session.heard(self._number, reached)
        if reached >= last and len(records) < limit:
            self._end = reached, self._now_s()
        return records

    async def last(self) -> Position:
        """Return the position of the last record."""
        expected_end = self._session.expected(self._number)
        rows = await self._patiently(_LAST, (self._number,))
        if not rows:
            raise self._gone()
        [(last, ahead)] = rows
        for position in sorted(ahead):
            last += position == last + 1
        self._session.heard(self._number, last)
        self._session.drop_hint(self._number, expected_end)
        return Position(last)

    async def check_end(self) -> None:
        """Raise Damaged if the log lacks the last record that this process knows of."""
        known = self._known
        rows = await self._patiently(_LAST, (self._number,))
        if not rows:
            raise self._gone()
        [(last, ahead)] = rows
        # A record that was sent ahead is not lost just because there is a gap before it.
        if last < known and known not in ahead:
            raise self._lost(await self.last(), known)
        await self._check_newest()

    def _note(self, position: Position, payload: bytes) -> None:
        if position > self._newest[0]:
            self._newest = position, bytes(payload[:_MARK_BYTES])

    async def _check_newest(self) -> None:
        position, beginning = self._newest
        if await self._patiently(_OTHER_RECORD, (self._number, position, beginning)):
            raise self._loss(f"{self._name} has another record at position {position} than this node knows of.")

    async def wait(self, *, after: Position, deadline_s: float) -> None:
        """Wait until there may be a record after `after`, or until the timeout."""
        ends_s = self._now_s() + deadline_s
        while self._session.expected(self._number) <= after and (left_s := ends_s - self._now_s()) > 0:
            heard = await self._session.wait(self._number, after, within_s=min(left_s, _NEWS_LOST_S))
            if not heard and left_s > _NEWS_LOST_S:
                # Readers get the error.
                with suppress(RopewalkError):
                    await self.last()

    async def trim(self, *, through: Position) -> None:
        """Release this process's hold on the records up to `through`, and delete those that no process needs."""
        through = await self._release(through)
        await self._advance(through)
        await self._connections.run(_TRIMMED, (through, self._number))
        deleting = (self._number, self._number, through, _TRIM_RECORDS, self._number)
        while len(await self._connections.run(_DELETE, deleting)) == _TRIM_RECORDS:
            pass

    async def skip(self, *, through: Position) -> None:
        """Make an empty log start after `through`."""
        if not await self._connections.run(_SKIP, (through, through, self._number), writes=True):
            raise Rejected(f"{self._name} has records. Only an empty log can start at another position.")

    async def close(self) -> None:
        """Do nothing: the engine owns the connections."""

    async def _patiently(self, statement: str, given: Sequence[object]) -> Rows:
        """Run a query, retrying for up to `_AWAY_S`, so that a server restart stops no partition."""
        run = partial(self._connections.run, statement, given)
        return await retry(run, pause_s=_AGAIN_S, on=NotAccepted, within_s=_AWAY_S)

    @property
    def _known(self) -> Position:
        """The position of the last record known to this process."""
        return self._session.known(self._number)

    def _missing(self, position: int) -> Damaged:
        return Damaged(f"{self._name}: the record at position {position} is missing. Restore a backup.")

    def _lost(self, last: int, known: int) -> Damaged:
        return self._loss(f"{self._name} ended at position {last}, but this node knows of position {known}.")

    def _loss(self, evidence: str) -> Damaged:
        self._on_loss(evidence)
        return Damaged(
            f"{evidence} PostgreSQL has lost records, for example in a failover to a standby that was behind. Don't "
            "restart this node yet: another standby may have them. Stop all nodes, and use the standby with the "
            "highest pg_last_wal_receive_lsn(). If no server has the records, restore a backup."
        )

    def _gone(self) -> Damaged:
        self._on_loss(f"{self._name} is gone, but this node knows of position {self._known}.")
        return Damaged(f"{self._name} was deleted from PostgreSQL while it was in use. Restore a backup.")


async def number_of(connections: Connections, service: str, partition: int) -> int:
    """Return the number of a partition's log, creating it if it is new."""
    while not (rows := await connections.run(_NAMED, (service, partition))):
        await connections.run(_NEW, (service, partition))
    return int(rows[0][0])
