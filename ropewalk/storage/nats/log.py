"""A log on a JetStream stream: a record's position is its stream sequence number.

    rw_SERVICE_0003          one message per record
    rw_SERVICE_0003_pieces   chunks of records that exceed the message size limit; the record then lists them

After an append, the writer announces the position on a separate subject, with the record itself if it is small. So
followers seldom need to query the stream. A record that one replica lacks is read from another.

Promise:    that of `ropewalk.storage.ports.log.SharedLog`.
Not given:  that `last` is the true end: a partitioned server responds from its own state for a few seconds.
Checked by: tests/storage/nats/test_engine.py, tests/storage/test_conformance.py
"""

import asyncio
import logging
import struct
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from datetime import datetime, timedelta
from random import choice
from typing import Any, Final

import msgspec
from nats.aio.msg import Msg
from nats.aio.subscription import Subscription
from nats.errors import Error

from ropewalk.core.chain import START, Position
from ropewalk.core.codec import checksum
from ropewalk.core.limits import READ_RECORDS_MAX
from ropewalk.errors import Damaged, NotAccepted, OutcomeUnknown, Rejected
from ropewalk.host.io_timeouts import IoTimeout
from ropewalk.storage.nats.capacity import Capacity
from ropewalk.storage.nats.connection import HEADER_ROOM_BYTES, ApiError, Connection, NoSubscriber, Refused
from ropewalk.storage.nats.streams import NO_STREAM, configure_stream, create_stream
from ropewalk.storage.ports.log import LogFull, LogRecord, Trimmed

LOG = logging.getLogger("ropewalk")

_BEFORE_PROPOSAL: Final = frozenset({10002, 10023, 10054, 10109})
"""Errors that a stream's leader returns before proposing to its Raft group: the record was certainly not stored."""

NO_MESSAGE: Final = 10037

_ALONE: Final = 10074
"""The error code of a standalone server that is asked for more than one replica."""

_PIECES: Final = b"RWPIECES"
"""The prefix of a record that lists its chunks. A payload with this prefix is escaped with it and a zero byte."""

_PIECES_AT_ONCE: Final = 8

_PIECES_S: Final = 30.0
"""The time limit for a writer, from a record's first chunk to the message that lists the chunks."""

_ORPHANED_S: Final = 300.0
"""The age at which a chunk that no record refers to counts as orphaned."""

_REQUIRED_BYTES: Final = 256 * 1_048_576
"""A stream's `max_bytes` in an account that requires one: twice what a log usually holds between its snapshots."""

_SUM_BYTES: Final = 16
_READ_BYTES_MAX: Final = 16 * 1_048_576

_PATIENCE_S: Final = (0.05, 0.5, 1.0, 3.0)
"""Read timeouts for successive attempts. Each attempt tries the replicas, then the leader with the same timeout."""

_ANOTHER_S: Final = 0.05
"""How long to wait for a replica before also querying another.

NATS routes a read to any replica, even one that has just stopped.
"""

_LEADERLESS_S: Final = 0.01
"""The retry delay for a stream without a leader."""

_BEHIND_S: Final = 0.002
_BEHIND_TRIES: Final = 60

_LEADER_ASKED_AT: Final = (5, 20, 50)
"""The read attempts that also query the stream's leader, since a replica may lack the record."""

_TOLD_BYTES_MAX: Final = 65_536
"""The largest record sent with its announcement. Followers read larger ones more cheaply from their local server."""

_TOLD_MAX: Final = 256
"""How many announced records a follower buffers. It can still read further ones from the stream."""

_COPIES_ASKED: Final = 9
"""How many times to retry reading a record that one replica lacks. Any replica may respond."""

_END_S: Final = 0.25
"""How long the log's end position is cached, unless a later record is announced."""

_NEWS_LOST_S: Final = 1.0
"""How long to wait for an announcement before polling a server: the writer may have crashed before announcing.

Each further poll of the same wait comes ten times as late.
"""

_HEARD_S: Final = 1.5
"""How long a stream's leader may wait for a live replica's heartbeat, which is sent every second."""

_HEARD_AGAIN_S: Final = 0.2


class Names(msgspec.Struct, frozen=True):
    """The stream and the subjects of a partition's log. Streams have no dots in their names."""

    stream: str
    subject: str
    news: str


def names_of(service: str, partition: int, prefix: str = "rw") -> Names:
    """Return the stream and subject names of a partition's log. `prefix` is its namespace's prefix."""
    token = service.replace("_", "_0").replace(".", "_1")
    place = f"{token}.{partition:04}"
    return Names(f"{prefix}_{token}_{partition:04}", f"{prefix}.log.{place}", f"{prefix}.news.{place}")


def second_of(names: Names) -> Names:
    """Return the stream and subject names of a log's second stream."""
    return Names(f"{names.stream}_second", f"{names.subject}.second", f"{names.news}.second")


async def is_there(connection: Connection, stream: str) -> bool:
    """Return True if a stream exists."""
    try:
        await connection.api(f"STREAM.INFO.{stream}")
    except Refused as error:
        if error.error.err_code != NO_STREAM:
            raise
        return False
    return True


class NatsLog:
    """This process's handle on one partition's log.

    While the stream has no leader, an append waits for `leaderless_s`, by default the request timeout. A new stream
    gets `max_bytes`, and an existing lower limit is raised to it. Full storage is reported to `capacity`.
    """

    def __init__(
        self,
        connection: Connection,
        names: Names,
        *,
        replicas: int,
        release: Callable[[Position], Any],
        leaderless_s: float | None = None,
        capacity: Capacity | None = None,
        max_bytes: int | None = None,
        orphaned_s: float = _ORPHANED_S,
    ) -> None:
        self._orphaned_s = orphaned_s
        self._capacity = capacity
        self._max_bytes = max_bytes
        self._connection = connection
        self._stream = names.stream
        self._subject = names.subject
        self._news_subject = names.news
        self._replicas = replicas
        self._release = release
        self._leaderless_s = connection.timeout_s if leaderless_s is None else leaderless_s
        self._last = START
        self._trimmed = START
        """How far this handle has trimmed. A replica that has not applied the purge yet still has those records."""
        self._news = asyncio.Event()
        self._told: dict[Position, bytes] = {}
        self._is_told = True
        """False once a record was read before its announcement, which may be lost, until the next one arrives."""
        self._now_s = asyncio.get_running_loop().time
        self._end = (START, -_END_S)
        """The last observed end position of the log, and when it was observed."""
        self.lacking: set[Position] = set()
        self._has_pieces = False
        self._pieces_stream, self._pieces_subject = f"{names.stream}_pieces", f"{names.subject}.pieces"
        self._pieces: dict[Position, Sequence[int]] = {}
        """The chunk sequence numbers of the large records that this process has written or read, until purged."""
        self._references_through = 0
        """The log position up to which `_pieces` lists the chunks of all large records."""
        self._abandoned: set[int] = set()
        """The chunks of this process's definitely failed appends, until they are purged."""
        self._servers: Sequence[str] = ()
        self.leader = ""
        """The server that led the stream when it was last placed, or "" while the leadership moves."""
        self._subscription: Subscription | None = None

    async def open(self) -> None:
        """Create the stream if it is new, and verify that its settings can't lose records."""
        self._last = await self._create(self._stream, self._subject)
        self._subscription = self._subscription or await self._connection.client.subscribe(
            self._news_subject, cb=self._hear
        )

    async def append(self, payload: bytes) -> Position:
        """Append a record and return its position once most replicas have it on disk."""
        told = payload if len(payload) <= min(_TOLD_BYTES_MAX, self._message_bytes_max) else b""
        pieces: Sequence[int] = ()
        if len(payload) > self._message_bytes_max:
            pieces = await self._append_pieces(payload)
            payload = _PIECES + checksum(payload) + struct.pack(f"<{len(pieces)}Q", *pieces)
        elif payload.startswith(_PIECES):
            payload = _PIECES + b"\0" + payload
        try:
            position = await self._publish(self._stream, self._subject, payload)
        except LogFull:
            self._abandoned.update(pieces)
            raise
        if pieces:
            self._pieces[position] = pieces
        self._last = max(self._last, position)
        with suppress(Error):
            await self._connection.client.publish(self._news_subject, b"%d %b" % (position, told))
        return position

    async def read(self, *, after: Position, limit: int) -> Sequence[LogRecord]:
        """Return up to `limit` records after `after`. Any replica may respond, and it may be lagging."""
        if after < self._trimmed:
            await self._check_trimmed(after)
        if told := self._take_told(after, limit):
            return told
        if self._is_told and after >= self._last and self._end[0] == after and self._now_s() - self._end[1] < _END_S:
            return []
        # At the end there is usually one record, or none. To ask for one needs no subscription of its own.
        known = self._last
        wanted = 1 if known <= after + 1 else max(limit, 2)
        for attempt in range(_BEHIND_TRIES):
            found = await self._batch(self._stream, self._subject, after + 1, wanted)
            if attempt in _LEADER_ASKED_AT and not found:
                found = await self._from_leader(self._stream, self._subject, after + 1)
            if found and found[0][0] == after + 1:
                break
            if found:
                await self._check_trimmed(after)
                found = [await self._from_another_copy(Position(after + 1))]
                break
            if after >= self._last:
                self._end = after, self._now_s()
                return []
            if attempt in _LEADER_ASKED_AT:
                await self._check_trimmed(after)
            await asyncio.sleep(_BEHIND_S * attempt)
        else:
            raise NotAccepted(f"{self._stream}: no answering replica has the record at position {after + 1} yet.")
        records = []
        for expected, (number, payload) in enumerate(found[:limit], start=after + 1):
            if number != expected:
                # The next read begins with what is missing.
                break
            records.append(LogRecord(Position(number), await self._whole(Position(number), payload)))
        self._is_told &= records[-1].position <= self._last
        self._last = max(self._last, records[-1].position)
        if len(records) < limit and (wanted > 1 or known > after):
            self._end = records[-1].position, self._now_s()
        return records

    async def last(self) -> Position:
        """Return the position of the last record known to this process or the responding server."""
        self._last = max(self._last, Position((await self._state())["last_seq"]))
        return self._last

    async def wait(self, *, after: Position, deadline_s: float) -> None:
        """Wait until there may be a record after `after`, or until the timeout."""
        ends_s, poll_s = self._now_s() + deadline_s, _NEWS_LOST_S
        while self._last <= after and (left_s := ends_s - self._now_s()) > 0:
            self._news.clear()
            try:
                async with asyncio.timeout(min(left_s, poll_s)):
                    await self._news.wait()
            except TimeoutError:
                if left_s > poll_s and await self._batch(self._stream, self._subject, after + 1, 1):
                    return
                poll_s *= 10

    async def trim(self, *, through: Position) -> None:
        """Release this process's hold on the records up to `through`, and purge those that no process needs."""
        through = await self._release(through)
        if through > START:
            first_piece = 0
            # Before the records go that name the pieces. If this fails, or the log has no pieces, none is purged.
            with suppress(NotAccepted):
                first_piece = await self._first_needed_piece(through)
            await self._connection.api(f"STREAM.PURGE.{self._stream}", {"seq": through + 1})
            self._trimmed = max(self._trimmed, through)
            await self._purge_pieces(before=first_piece)

    async def skip(self, *, through: Position) -> None:
        """Make an empty log start after `through`."""
        if await self.last() != START:
            raise Rejected(f"{self._stream} has records. Only an empty log can start at another position.")
        await self._connection.api(f"STREAM.PURGE.{self._stream}", {"seq": through + 1})
        self._last = self._trimmed = through

    @property
    def at(self) -> str:
        """The name of the server that this process is connected to."""
        return self._connection.at

    @property
    def copies(self) -> Sequence[Sequence[str]]:
        """Return the names of the servers that hold a replica of the stream."""
        return [self._servers]

    async def place_apart(self) -> None:
        """Move the stream's leadership away from the server that this process is connected to."""
        await self.lead_elsewhere({self.at})

    async def place_on(self, servers: Collection[str]) -> None:
        """Move the stream's leadership to one of these servers, if one has a current replica."""
        await self._move_leader(lambda name: name in servers)

    async def find_leader(self) -> str:
        """Update `leader` and return it: "" if the stream has none, or doesn't answer."""
        try:
            await self._move_leader(lambda _: True)
        except NotAccepted, OutcomeUnknown:
            self.leader = ""
        return self.leader

    async def lead_elsewhere(self, avoided: Collection[str]) -> str:
        """Move the stream's leadership away from the `avoided` servers if possible, and return the leader."""
        return await self._move_leader(lambda name: name not in avoided)

    async def _move_leader(self, is_wanted: Callable[[str], bool]) -> str:
        """Move the stream's leadership to a wanted server if possible, and return the leader.

        NATS reports a replica as current for a few seconds after its server is lost. Transferring leadership to it
        would leave the stream leaderless until an election. So only a server that has responded to the leader during
        this call is chosen.
        """
        began_s = self._now_s()
        while True:
            waited_s = self._now_s() - began_s
            peers = (await self._connection.api(f"STREAM.INFO.{self._stream}")).get("cluster") or {}
            self.leader = leader = str(peers.get("leader", ""))
            # Without a leader, the list lacks the server that answers.
            if leader:
                self._servers = _servers_of(peers)
            able = [
                each
                for each in peers.get("replicas") or ()
                if each["current"] and not each.get("offline") and is_wanted(each["name"])
            ]
            if not leader or is_wanted(leader) or not able or waited_s > _HEARD_S:
                return leader
            if heard := sorted(str(each["name"]) for each in able if each["active"] / 1e9 < waited_s):
                chosen, self.leader = choice(heard), ""
                placement = {"placement": {"preferred": chosen}}
                await self._connection.api(f"STREAM.LEADER.STEPDOWN.{self._stream}", placement)
                return chosen
            await asyncio.sleep(_HEARD_AGAIN_S)

    async def close(self) -> None:
        """Stop receiving the announcements of new records. The engine owns the connection."""
        subscription, self._subscription = self._subscription, None
        if subscription is not None:
            with suppress(Error):
                await subscription.unsubscribe()

    @property
    def _message_bytes_max(self) -> int:
        return self._connection.client.max_payload - HEADER_ROOM_BYTES

    async def _hear(self, message: Msg) -> None:
        number, _, told = message.data.partition(b" ")
        position = Position(int(number))
        # This process is also notified of its own records, which it already has.
        if told and position > self._last and len(self._told) < _TOLD_MAX:
            self._told[position] = told
        self._last = max(self._last, position)
        self._is_told = True
        self._news.set()

    def _take_told(self, after: Position, limit: int) -> list[LogRecord]:
        """Remove and return the buffered records that the leader announced after `after`, up to the first gap."""
        records: list[LogRecord] = []
        while len(records) < limit and (told := self._told.get(Position(after + len(records) + 1))) is not None:
            records.append(LogRecord(Position(after + len(records) + 1), told))
        if records:
            self._end = records[-1].position, self._now_s()
        if self._told and next(iter(self._told)) <= after + len(records):
            self._told = {position: told for position, told in self._told.items() if position > after + len(records)}
        return records

    # Streams.

    async def _create(self, stream: str, subject: str) -> Position:
        wanted = {
            "name": stream,
            "subjects": [subject],
            "num_replicas": self._replicas,
            "storage": "file",
            "retention": "limits",
            "discard": "new",
            "max_consumers": -1,
            "max_msgs": -1,
            "max_bytes": self._max_bytes or -1,
            "max_age": 0,
            "max_msgs_per_subject": -1,
            "allow_direct": True,
            "deny_delete": True,
            "duplicate_window": 100_000_000,
        }
        try:
            told = await self._connection.api(f"STREAM.INFO.{stream}")
        except Refused as error:
            if error.error.err_code != NO_STREAM:
                raise
            told = await self._made(stream, wanted)
        check_keeps(stream, told, replicas=self._replicas)
        await self._apply_max_bytes(told["config"])
        if stream == self._stream:
            self._servers = _servers_of(told.get("cluster") or {})
        return Position(told["state"]["last_seq"])

    async def _apply_max_bytes(self, config: Mapping[str, Any]) -> None:
        """Increase a stream's `max_bytes` if configured. Never lower it: NATS would delete old records."""
        stream, limit, wanted = config["name"], config.get("max_bytes", -1), self._max_bytes
        if wanted is not None and 0 < limit < wanted:
            await configure_stream(self._connection, "UPDATE", {**config, "max_bytes": wanted})
        elif wanted is not None and wanted != limit:
            LOG.warning(
                "The NATS stream %s keeps its max_bytes of %s: a lower one could delete records.", stream, limit
            )
        if limit > 0 and self._capacity is not None:
            self._capacity.limited_streams.add(stream)

    async def _made(self, stream: str, wanted: Mapping[str, object]) -> Mapping[str, Any]:
        """Create a stream. Raises NotAccepted if too few servers run, and Rejected if there is only one."""
        try:
            return await create_stream(self._connection, wanted, bytes_if_required=_REQUIRED_BYTES)
        except Refused as error:
            if error.error.err_code == _ALONE:
                raise Rejected(
                    f"The NATS server is in no cluster, so it can't keep {self._replicas} copies of {stream}. Add it "
                    "to a cluster, or put replicas=1 into the URL of the engine."
                ) from error
            raise

    async def _state(self, stream: str | None = None) -> Mapping[str, Any]:
        state: Mapping[str, Any] = (await self._connection.api(f"STREAM.INFO.{stream or self._stream}"))["state"]
        return state

    async def _check_trimmed(self, after: Position) -> None:
        first = Position(max((await self._state())["first_seq"], self._trimmed + 1))
        if first > after + 1:
            raise Trimmed(
                f"{self._stream}: the records after {after} were deleted; the log begins at {first}.", begins=first
            )

    async def _publish(self, stream: str, subject: str, payload: bytes) -> Position:
        """Append a message, without `Nats-Msg-Id`: the chain deduplicates permanently, not just within a window."""
        ends_s = self._now_s() + self._leaderless_s
        while True:
            try:
                answered = await self._connection.request(subject, payload, headers={"Nats-Expected-Stream": stream})
                break
            except NoSubscriber as error:
                # The stream has no leader: for milliseconds if leadership moves, for seconds if a server has died.
                # After this time the writer repeats the append, and callers wait. They would not after a refusal.
                if self._now_s() > ends_s:
                    raise OutcomeUnknown(f"{stream} has no leader now.") from error
                await asyncio.sleep(_LEADERLESS_S)
        try:
            answer = msgspec.json.decode(answered.data, type=_Appended)
        except msgspec.DecodeError as error:
            raise OutcomeUnknown(f"{stream} gave an answer that can't be read: {error}") from error
        if answer.error is not None:
            is_definite = answer.error.err_code in _BEFORE_PROPOSAL
            reason = f"{stream}: {answer.error.description} ({answer.error.err_code})"
            if self._capacity is not None and self._capacity.note_error(answer.error):
                raise (LogFull if is_definite else OutcomeUnknown)(f"{reason}. {self._capacity.refusal}")
            raise (NotAccepted if is_definite else OutcomeUnknown)(reason)
        return Position(answer.seq)

    # Reading.

    async def _from_another_copy(self, position: Position) -> tuple[int, bytes]:
        """Read a record that one replica lacks. Raises Damaged if no responding replica has it."""
        for _ in range(_COPIES_ASKED):
            for found in (
                await self._from_leader(self._stream, self._subject, position),
                await self._batch(self._stream, self._subject, position, 1),
            ):
                if found and found[0][0] == position:
                    if position not in self.lacking:
                        LOG.warning(
                            "%s: the record at position %s is missing in one copy. Another one has it.",
                            self._stream,
                            position,
                        )
                    self.lacking.add(position)
                    return found[0]
        raise Damaged(
            f"{self._stream}: the record at position {position} is missing, on all servers that answer. If another "
            "server has it, start that one. Otherwise restore a backup."
        )

    async def _batch(self, stream: str, subject: str, first: int, limit: int) -> list[tuple[int, bytes]]:
        """Return (sequence, message) pairs from `first` on. If a replica does not respond, try others."""
        for patience_s in _PATIENCE_S:
            try:
                if limit == 1 and patience_s <= _ANOTHER_S:
                    return await self._one_from_any(stream, subject, first, patience_s)
                return await self._from_any(stream, first, limit, patience_s)
            except TimeoutError, OutcomeUnknown, NotAccepted:
                pass
            try:
                return await self._from_leader(stream, subject, first, timeout_s=patience_s)
            except NotAccepted:
                pass
        raise NotAccepted(f"{stream}: no server answers reads now.")

    async def _one_from_any(
        self, stream: str, subject: str, first: int, patience_s: float
    ) -> list[tuple[int, bytes]]:
        """Read one message at or after `first`, from whichever replica responds first."""
        wanted = msgspec.json.encode({"seq": first, "next_by_subj": subject})
        message = await self._connection.request(f"$JS.API.DIRECT.GET.{stream}", wanted, timeout_s=patience_s)
        headers = message.headers or {}
        match headers.get("Status"):
            case None:
                return [(int(headers["Nats-Sequence"]), message.data)]
            case "404":
                return []
            case status:
                raise NotAccepted(f"{stream}: a read was answered with status {status}.")

    async def _from_any(self, stream: str, first: int, limit: int, patience_s: float) -> list[tuple[int, bytes]]:
        """Read a batch from whichever replica responds first. A message with status 204 ends the batch.

        If two replicas respond, duplicates are dropped.
        """
        client = self._connection.client
        inbox = client.new_inbox()
        # Not `next_msg`, which takes five turns of the event loop for each message. On a busy node, a replay would
        # then be hardly faster than the log grows.
        messages: asyncio.Queue[Msg] = asyncio.Queue()
        subscription = await client.subscribe(inbox, cb=messages.put)
        found: dict[int, bytes] = {}
        ends_s = self._now_s() + patience_s

        async def ask(batch: int) -> None:
            wanted = msgspec.json.encode({"seq": first, "batch": batch, "max_bytes": _READ_BYTES_MAX})
            await client.publish(f"$JS.API.DIRECT.GET.{stream}", wanted, reply=inbox)

        try:
            await ask(limit)
            while True:
                try:
                    message = await _next_message(messages, timeout_s=patience_s if found else _ANOTHER_S)
                except TimeoutError:
                    if found or self._now_s() >= ends_s:
                        raise
                    # One message, since servers that are only slow will answer each time.
                    await ask(1)
                    continue
                headers = message.headers or {}
                match headers.get("Status"):
                    case None:
                        found[int(headers["Nats-Sequence"])] = message.data
                    case "204" | "404":
                        return sorted(found.items())
                    case status:
                        raise NotAccepted(f"{stream}: a read was answered with status {status}.")
        except Error as error:
            raise TimeoutError(f"{stream}: {error}") from error
        finally:
            if not client.is_closed:
                await subscription.unsubscribe()

    async def _from_leader(
        self, stream: str, subject: str, first: int, *, timeout_s: float | None = None
    ) -> list[tuple[int, bytes]]:
        """Read one message from the stream's leader."""
        wanted = {"seq": first, "next_by_subj": subject}
        try:
            told = await self._connection.api(f"STREAM.MSG.GET.{stream}", wanted, timeout_s=timeout_s)
        except Refused as error:
            if error.error.err_code == NO_MESSAGE:
                return []
            raise
        message = msgspec.convert(told["message"], _Message, strict=False)
        return [(message.seq, message.data)]

    # Records that are larger than a message.

    async def _append_pieces(self, payload: bytes) -> Sequence[int]:
        """Append a large payload's chunks and return their sequence numbers, once all are durable."""
        stream, subject = self._pieces_stream, self._pieces_subject
        began_s = self._now_s()
        if not self._has_pieces:
            await self._create(stream, subject)
            self._has_pieces = True
        room, view = asyncio.Semaphore(_PIECES_AT_ONCE), memoryview(payload)

        written: list[Position] = []
        has_failed = False

        async def append(start: int) -> Position:
            async with room:
                number = await self._publish(stream, subject, bytes(view[start : start + self._message_bytes_max]))
            # The other pieces go on after one has failed.
            if has_failed:
                self._abandoned.add(number)
            written.append(number)
            return number

        starts = range(0, len(payload), self._message_bytes_max)
        try:
            numbers = await asyncio.gather(*(append(start) for start in starts))
            # A record that is sent much later, for example after a reconnect, might name pieces that are purged.
            if self._now_s() - began_s > _PIECES_S or not self._connection.client.is_connected:
                raise NotAccepted(f"{self._stream}: a record of {len(payload)} bytes could not be written in time.")
        except NotAccepted, OutcomeUnknown:
            has_failed = True
            self._abandoned.update(written)
            raise
        return numbers

    async def _whole(self, position: Position, payload: bytes) -> bytes:
        """Return a record's original payload, by reassembling its chunks or removing its escape prefix."""
        if not payload.startswith(_PIECES):
            return payload
        rest = payload[len(_PIECES) :]
        if rest.startswith(b"\0" + _PIECES):
            return rest[1:]
        expected = rest[:_SUM_BYTES]
        numbers = _pieces_named_by(payload)
        whole = b"".join([await self._piece(position, number) for number in numbers])
        if checksum(whole) != expected:
            raise Damaged(f"{self._stream}: a record of {len(whole)} bytes is damaged.")
        self._pieces[position] = numbers
        return whole

    async def _piece(self, position: Position, number: int) -> bytes:
        """Read one chunk of the record at `position`. Retry, since a replica that lacks it may only be lagging."""
        stream, subject = self._pieces_stream, self._pieces_subject
        for attempt in range(_COPIES_ASKED):
            found = await self._batch(stream, subject, number, 1)
            if not found or found[0][0] != number:
                found = await self._from_leader(stream, subject, number)
            if found and found[0][0] == number:
                return found[0][1]
            await asyncio.sleep(_BEHIND_S * attempt)
        await self._check_trimmed(Position(position - 1))
        if (await self._state(stream))["last_seq"] < number:
            # A leader that is new, or cut off, is behind too.
            raise NotAccepted(f"{stream}: no answering replica has piece {number} yet.")
        if (found := await self._from_leader(stream, subject, number)) and found[0][0] == number:
            return found[0][1]
        raise Damaged(
            f"{stream}: piece {number} of the record at position {position} is missing, on all servers that answer. "
            "If another server has it, start that one. Otherwise restore a backup."
        )

    async def _first_needed_piece(self, through: Position) -> int:
        """Return the first chunk that records after `through` may need, or 0 if none is to be purged.

        Two writers may interleave their chunks, and a record may be in flight. So an unreferenced chunk is retained
        for `orphaned_s`.
        """
        unneeded = self._unneeded_pieces(through)
        if not unneeded and not (self._capacity is not None and self._capacity.nearly_full.is_set()):
            return 0

        def first_other(number: int) -> int:
            while number in unneeded:
                number += 1
            return number

        def first_named(limit: int) -> int:
            return min([limit, *(min(numbers) for position, numbers in self._pieces.items() if position > through)])

        # Before the log is read: a piece that is orphaned by this time gets no record afterwards.
        info = await self._connection.api(f"STREAM.INFO.{self._pieces_stream}")
        end = info["state"]["last_seq"] + 1
        keep = first_other(max(info["state"]["first_seq"], 1))
        if keep < first_named(end) and await self._read_references():
            unneeded |= self._unneeded_pieces(through)
            keep = first_other(max(keep, await self._first_recent_piece(info)))
        return first_named(keep)

    def _unneeded_pieces(self, through: Position) -> set[int]:
        return self._abandoned.union(*(numbers for position, numbers in self._pieces.items() if position <= through))

    async def _read_references(self) -> bool:
        """Scan the log for references to chunks. Return False if a record can't be read now."""
        state = await self._state()
        position = max(state["first_seq"], self._references_through + 1)
        while position <= state["last_seq"]:
            messages = await self._batch(self._stream, self._subject, position, READ_RECORDS_MAX)
            if not messages or messages[0][0] != position:
                messages = await self._from_leader(self._stream, self._subject, position)
            if not messages or messages[0][0] != position:
                return False
            for number, payload in messages:
                if number != position:
                    break
                if pieces := _pieces_named_by(payload):
                    self._pieces[Position(number)] = pieces
                self._references_through, position = number, number + 1
        return True

    async def _first_recent_piece(self, info: Mapping[str, Any]) -> int:
        """Return the first chunk that was at most `orphaned_s` old when the stream's `info` was taken."""
        since = datetime.fromisoformat(info["ts"]) - timedelta(seconds=self._orphaned_s)
        end = int(info["state"]["last_seq"]) + 1
        if datetime.fromisoformat(info["state"]["last_ts"]) < since:
            return end
        recent = await self._connection.api(f"STREAM.MSG.GET.{self._pieces_stream}", {"start_time": since})
        return min(int(recent["message"]["seq"]), end)

    async def _purge_pieces(self, *, before: int) -> None:
        # To purge up to sequence 0 would purge everything.
        if before > 1:
            await self._connection.api(f"STREAM.PURGE.{self._pieces_stream}", {"seq": before})
            self._pieces = {position: numbers for position, numbers in self._pieces.items() if max(numbers) >= before}
            self._abandoned = {number for number in self._abandoned if number >= before}


async def _next_message(messages: asyncio.Queue[Msg], *, timeout_s: float) -> Msg:
    """Return the next message, without yielding to the event loop if it has arrived. Raises TimeoutError."""
    if messages.empty():
        try:
            async with IoTimeout(timeout_s):
                return await messages.get()
        except TimeoutError:
            if messages.empty():
                raise
    return messages.get_nowait()


def _pieces_named_by(message: bytes) -> Sequence[int]:
    """Return the chunk numbers that a log message refers to, or none if its record is inline."""
    if not message.startswith(_PIECES) or message.startswith(_PIECES + b"\0" + _PIECES):
        return ()
    return [number for (number,) in struct.iter_unpack("<Q", message[len(_PIECES) + _SUM_BYTES :])]


class _Appended(msgspec.Struct, frozen=True):
    """JetStream's acknowledgement of a published message."""

    seq: int = 0
    error: ApiError | None = None


class _Message(msgspec.Struct, frozen=True):
    """A message as the stream's leader returns it, with Base64 content."""

    seq: int
    data: bytes = b""


_KEEPS: Final[Mapping[str, tuple[object, ...]]] = {
    "storage": ("file",),
    "retention": ("limits",),
    "max_msgs": (-1,),
    "max_bytes": (-1,),
    "max_age": (0,),
    "max_msgs_per_subject": (-1,),
    "persist_mode": ("default", ""),
    "no_ack": (False,),
    "sealed": (False,),
}
"""The allowed values of each critical stream setting, the usual value first.

With any other value, the stream deletes records, loses them when a server crashes, or accepts none.
"""

_WORKS_BEST: Final[Mapping[str, tuple[tuple[object, ...], str]]] = {
    "max_msg_size": ((-1,), "It refuses larger records."),
    "compression": (("none", ""), "Replicas of compressed streams have differed (nats-server #8312)."),
    "first_seq": ((0, 1), "Earlier records must be in a snapshot."),
    "deny_purge": ((False,), "It keeps records that nobody needs any more."),
}
"""The recommended values of other settings, and the consequence of other values.

A log that has records is opened regardless, because some settings can't be reverted.
"""


def check_keeps(stream: str, told: Mapping[str, Any], *, replicas: int) -> None:
    """Raise Rejected if an existing stream's settings could lose records, or give too few replicas.

    Other unsuitable settings are rejected while the stream is empty, and only cause a warning afterwards.
    """
    config = told["config"]
    keeps = {**_KEEPS, "num_replicas": (replicas,)}
    if config.get("discard") == "new":
        # At its limit it refuses new records, and keeps the old ones.
        del keeps["max_bytes"]
    for setting, allowed in keeps.items():
        if config.get(setting, allowed[0]) not in allowed:
            raise _needs(stream, setting, config[setting], allowed[0])
    is_new = told["state"]["last_seq"] < max(config.get("first_seq", 0), 1)
    for setting, (allowed, otherwise) in _WORKS_BEST.items():
        if config.get(setting, allowed[0]) in allowed:
            continue
        if is_new:
            raise _needs(stream, setting, config[setting], allowed[0])
        LOG.warning("The NATS stream %s has %s %s. %s", stream, setting, _shown(config[setting]), otherwise)


def _needs(stream: str, setting: str, found: object, needed: object) -> Rejected:
    return Rejected(
        f"The NATS stream {stream} has {setting} {_shown(found)}, but needs {_shown(needed)}. Change it with "
        "`nats stream edit`, or start with the setting that the stream was created with."
    )


def _shown(value: object) -> str:
    return msgspec.json.encode(value).decode()


def _servers_of(peers: Mapping[str, Any]) -> Sequence[str]:
    """Return the names of the servers that have a copy of a stream."""
    names = [str(peers.get("leader", "")), *(str(each["name"]) for each in peers.get("replicas") or ())]
    return sorted(filter(None, names))
