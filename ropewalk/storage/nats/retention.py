"""Log retention in a NATS cluster: a record is not trimmed while a member has yet to read it.

A member that has not reported for a day no longer blocks trimming. Neither does an absent one while storage is nearly
full. When it returns, it copies a snapshot. A member whose writes are refused notifies the others, so that they write
snapshots too.

Checked by: tests/storage/nats/test_engine.py, test_capacity.py
"""

import asyncio
import base64
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

import msgspec
from nats.aio.msg import Msg
from nats.errors import Error

from ropewalk.core.chain import START, Position
from ropewalk.core.limits import SNAPSHOTS_KEPT
from ropewalk.errors import NotAccepted
from ropewalk.net.rpc import RpcTransport
from ropewalk.storage.nats.capacity import Capacity
from ropewalk.storage.nats.connection import ApiError, Connection, Refused
from ropewalk.storage.nats.reports import RaftGroup
from ropewalk.storage.nats.streams import NO_STREAM, create_stream
from ropewalk.storage.transfer.snapshot_transfer import snapshots_of

_GONE_S: Final = 86_400

_ROSTER: Final = "roster"
"""The subject token of roster entries. The stream names of logs all contain an underscore."""

HOMES: Final = "home-regions"
IDENTITY: Final = "identity"
"""The subject tokens of documents. No member's name follows them, so removing a member never deletes one."""

_NO_MESSAGE: Final = 10037
_WRONG_SEQUENCE: Final = (10071, 10164)

_ANSWER_S: Final = 2.0
"""How long a member may take to answer before it counts as absent."""

_STREAM_BYTES: Final = 8 * 1_048_576
"""The stream's `max_bytes` where one is required: room for 40,000 pairs of log and member."""


class _Needs(msgspec.Struct, frozen=True):
    """A member's retention position: it needs the records after `through`, as reported at `said_s`."""

    through: int
    said_s: float


class Members:
    """The retention positions of all members: one message per log and member, in a dedicated stream."""

    def __init__(
        self,
        connected: Callable[[], Awaitable[Connection]],
        member: str,
        *,
        replicas: int,
        switchboard: RpcTransport,
        capacity: Capacity,
        prefix: str = "rw",
    ) -> None:
        self._stream, self._subject = f"{prefix}_needs", f"{prefix}.needs"
        self._full_subject = f"{prefix}.news.full"
        self._connected = connected
        self._member = member
        self._replicas = replicas
        self._switchboard = switchboard
        self._capacity = capacity
        self._is_there = False
        self._unstored: dict[str, Position] = {}
        """The retention positions that could not be stored because storage was full, by log."""
        self._holding: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)
        """Per-log locks that keep a retried retention position from overwriting a newer one."""

    async def listen(self, connection: Connection) -> None:
        """Subscribe to notifications that another member's writes are refused."""

        async def note(message: Msg) -> None:
            if message.data != self._member.encode():
                self._capacity.note_refusal_elsewhere()

        await connection.client.subscribe(self._full_subject, cb=note)

    async def hold(self, log: str, through: Position) -> int:
        """Record that this member needs a log's records after `through`, and return the message's sequence number.

        Full storage is not an error: the number is 0, and `repeat_holds` retries later. If the others trim the log
        meanwhile, this member copies a snapshot.
        """
        async with self._holding[log]:
            return await self._store(log, through)

    async def repeat_holds(self) -> None:
        """Retry storing the retention positions that were refused."""
        for log in list(self._unstored):
            async with self._holding[log]:
                if log in self._unstored:
                    await self._store(log, self._unstored[log])

    async def _store(self, log: str, through: Position) -> int:
        connection = await self._connected()
        await self._create(connection)
        said = msgspec.json.encode(_Needs(through, time.time()))
        answer = msgspec.json.decode((await connection.request(f"{self._subject}.{log}.{self._member}", said)).data)
        if "error" in answer:
            error = msgspec.convert(answer["error"], ApiError)
            if not self._capacity.note_error(error):
                raise NotAccepted(
                    f"NATS does not keep what this node needs of {log}: {error.description} ({error.err_code})"
                )
            self._unstored[log] = through
            return 0
        self._unstored.pop(log, None)
        return int(answer["seq"])

    async def release(self, log: str, through: Position) -> Position:
        """Release this member's hold on a log up to `through`, and return how far it can be trimmed."""
        sequence = await self.hold(log, through)
        connection, now_s = await self._connected(), time.time()
        if self._capacity.is_refusing:
            with suppress(Error):
                await connection.client.publish(self._full_subject, self._member.encode())
        others = await self.others(log, at_least=sequence)
        needs = {each: await self._needs(connection, f"{self._subject}.{log}.{each}") for each in others}
        holds = {member: each.through for member, each in needs.items() if each.said_s > now_s - _GONE_S}
        if self._capacity.nearly_full.is_set():
            asked = await asyncio.gather(
                *(self._ask(log, member) for member, held in holds.items() if held < through)
            )
            return Position(min([through, *(each for each in asked if each is not None)]))
        return Position(min([through, *holds.values()]))

    async def forget(self, log: str = "*", member: str = "") -> None:
        """Delete a member's retention positions: by default this member's, and for all logs and the roster."""
        connection = await self._connected()
        async with self._holding[log]:
            self._unstored.pop(log, None)
            subjects = f"{self._subject}.{log}.{member or self._member}"
            await connection.api(f"STREAM.PURGE.{self._stream}", {"filter": subjects})

    async def roster(self) -> dict[str, bytes]:
        """Return each member's roster entry. They are stored like the retention positions of one more log."""
        connection = await self._connected()
        await self._create(connection)
        subjects = await self._subjects(connection, _ROSTER)
        entries = await asyncio.gather(*(self._last(connection, subject) for subject in subjects))
        return {
            subject.rpartition(".")[2]: entry for subject, (_, entry) in zip(subjects, entries, strict=True) if entry
        }

    async def write_roster_entry(self, entry: bytes) -> None:
        """Store this member's roster entry."""
        connection = await self._connected()
        await self._create(connection)
        answer = await connection.request(f"{self._subject}.{_ROSTER}.{self._member}", entry)
        if error := msgspec.json.decode(answer.data).get("error"):
            raise NotAccepted(f"NATS does not store this node's entry in the roster: {error['description']}")

    async def read_document(self, name: str) -> tuple[int, bytes]:
        """Return the version and the content of one of the cluster's documents."""
        connection = await self._connected()
        await self._create(connection)
        return await self._last(connection, f"{self._subject}.{name}")

    async def write_document(self, name: str, document: bytes, after: int) -> int | None:
        """Replace version `after` of a document. Return the new version, or None on a conflict."""
        connection = await self._connected()
        await self._create(connection)
        headers = {"Nats-Expected-Last-Subject-Sequence": str(after)}
        response = await connection.request(f"{self._subject}.{name}", document, headers=headers)
        answer = msgspec.json.decode(response.data)
        if "error" not in answer:
            return int(answer["seq"])
        if answer["error"].get("err_code") in _WRONG_SEQUENCE:
            return None
        raise NotAccepted(f"NATS does not store the {name.replace('-', ' ')}: {answer['error']['description']}")

    async def servers(self) -> RaftGroup:
        """Return the Raft group of the stream that stores the retention positions."""
        info = await (await self._connected()).api(f"STREAM.INFO.{self._stream}")
        return msgspec.convert(info.get("cluster") or {}, RaftGroup)

    async def _ask(self, log: str, member: str) -> int | None:
        """Query a member for its current retention position. Return None if it is absent."""
        kept = await snapshots_of(self._switchboard, f"{log}/{member}", deadline_s=_ANSWER_S)
        if kept is None:
            return None
        # If its only snapshot turns out damaged, it copies one from this member.
        needs_fallback = len(kept) < SNAPSHOTS_KEPT and not self._capacity.full.is_set()
        return START if needs_fallback else min(kept, default=START)

    async def others(self, log: str, *, at_least: int = 0) -> list[str]:
        """Return the names of the other members that have recorded a retention position for a log.

        Raises NotAccepted unless the answer includes the sequence number `at_least`.
        """
        connection = await self._connected()
        await self._create(connection)
        members = [subject.rpartition(".")[2] for subject in await self._subjects(connection, log, at_least)]
        return [member for member in members if member != self._member]

    async def _subjects(self, connection: Connection, log: str, at_least: int = 0) -> list[str]:
        told = await connection.api(f"STREAM.INFO.{self._stream}", {"subjects_filter": f"{self._subject}.{log}.*"})
        # While a stream has no leader, any of its replicas may answer.
        if told["state"]["last_seq"] < at_least:
            raise NotAccepted(f"NATS answered for {self._stream} from a replica that is behind.", retry_after_s=0.1)
        return sorted(told["state"].get("subjects") or {})

    async def _needs(self, connection: Connection, subject: str) -> _Needs:
        _, stored = await self._last(connection, subject)
        return msgspec.json.decode(stored, type=_Needs) if stored else _Needs(START, said_s=0.0)

    async def _last(self, connection: Connection, subject: str) -> tuple[int, bytes]:
        """Return the sequence number and data of a subject's message, or 0 and empty bytes if it has none."""
        try:
            found = await connection.api(f"STREAM.MSG.GET.{self._stream}", {"last_by_subj": subject})
        except Refused as error:
            if error.error.err_code != _NO_MESSAGE:
                raise
            return 0, b""
        return found["message"]["seq"], base64.b64decode(found["message"]["data"])

    async def _create(self, connection: Connection) -> None:
        if self._is_there:
            return
        try:
            await connection.api(f"STREAM.INFO.{self._stream}")
        except Refused as error:
            if error.error.err_code != NO_STREAM:
                raise
            wanted = {"name": self._stream, "subjects": [f"{self._subject}.>"], "max_msgs_per_subject": 1}
            wanted |= {"num_replicas": self._replicas, "storage": "file", "retention": "limits", "discard": "old"}
            await create_stream(connection, wanted, bytes_if_required=_STREAM_BYTES)
        self._is_there = True
