"""The checkpoints of all logs of a namespace, in one JetStream stream.

    rw_checkpoints    rw.checkpoints.LOG.OBJECT.NUMBER    one message per chunk
    rw_needs          rw.needs.LOG.checkpoints.catalog    the catalog; its version is its sequence number

The catalog is in the stream of the retention positions, so it can be written while the stream of chunks is at its
`max_bytes`. The first upload creates the stream of chunks: where an account's streams are limited, logs come first.

Promise:    that of `ropewalk.storage.ports.checkpoint_archive.ChunkStore`.
Checked by: tests/storage/test_checkpoint_archive.py, tests/storage/nats/test_capacity.py
"""

import base64
from collections import Counter
from collections.abc import Mapping
from typing import Any, Final

import msgspec

from ropewalk.errors import OutcomeUnknown, Rejected
from ropewalk.storage.nats.capacity import Capacity, is_storage_limit
from ropewalk.storage.nats.connection import HEADER_ROOM_BYTES, ApiError, Connection, NoSubscriber, Refused
from ropewalk.storage.nats.log import NO_MESSAGE, check_keeps
from ropewalk.storage.nats.streams import NO_STREAM, configure_stream, create_stream
from ropewalk.storage.ports.checkpoint_archive import CHUNK_BYTES, StorageFull

_WRONG_SEQUENCE: Final = frozenset({10071, 10164})
"""The error codes of a conditional publish whose subject has a newer message, or is about to."""

_TOO_MANY_STREAMS: Final = 10027

_REQUIRED_BYTES: Final = 1_024 * 1_048_576
"""The stream's `max_bytes` in an account that requires one."""

_TIMEOUT_S: Final = 10.0


class CheckpointStream:
    """The stream of chunks. A new one gets `max_bytes`, and an existing lower limit is raised to it."""

    def __init__(
        self, connection: Connection, prefix: str, *, replicas: int, capacity: Capacity, max_bytes: int | None
    ) -> None:
        self.connection, self.prefix, self.capacity = connection, prefix, capacity
        self.name = f"{prefix}_checkpoints"
        self.is_open = False
        self._replicas = replicas
        self._max_bytes = max_bytes

    async def open(self) -> None:
        """Create the stream if it is new, and verify that its settings can't lose chunks."""
        try:
            info = await self.connection.api(f"STREAM.INFO.{self.name}")
        except Refused as error:
            if error.error.err_code != NO_STREAM:
                raise
            info = await self._create()
        config = info["config"]
        # A chunk that is sent again replaces its first copy.
        check_keeps(self.name, {**info, "config": {**config, "max_msgs_per_subject": -1}}, replicas=self._replicas)
        if 0 < config["max_bytes"] < (self._max_bytes or 0):
            await configure_stream(self.connection, "UPDATE", {**config, "max_bytes": self._max_bytes})
        self.is_open = True

    async def _create(self) -> Mapping[str, Any]:
        config = {
            "name": self.name,
            "subjects": [f"{self.prefix}.checkpoints.>"],
            "num_replicas": self._replicas,
            "storage": "file",
            "retention": "limits",
            "discard": "new",
            "max_bytes": self._max_bytes or -1,
            "max_msgs_per_subject": 1,
        }
        try:
            return await create_stream(self.connection, config, bytes_if_required=_REQUIRED_BYTES)
        except Rejected as error:
            raise Rejected(
                f"NATS can't reserve room for the stream {self.name}. Put a smaller checkpoint_bytes into the URL of "
                "the engine, or raise the limits of the account and the servers' max_file_store."
            ) from error
        except Refused as error:
            if error.error.err_code != _TOO_MANY_STREAMS:
                raise
            raise Rejected(
                f"The NATS account may not have another stream, {self.name}. Raise its max_streams by one."
            ) from error


class NatsChunkStore:
    """The `ChunkStore` of the log with the stream name `log`."""

    def __init__(self, stream: CheckpointStream, log: str) -> None:
        self._stream = stream
        self._connection = stream.connection
        self._subject = f"{stream.prefix}.checkpoints.{log}"
        self._catalog_stream = f"{stream.prefix}_needs"
        self._catalog_subject = f"{stream.prefix}.needs.{log}.checkpoints.catalog"

    @property
    def chunk_bytes(self) -> int:
        return min(CHUNK_BYTES, self._connection.client.max_payload - HEADER_ROOM_BYTES)

    async def read_catalog(self) -> tuple[int, bytes]:
        return await self._read(self._catalog_stream, self._catalog_subject) or (0, b"")

    async def swap_catalog(self, version: int, content: bytes) -> int | None:
        headers = {"Nats-Expected-Last-Subject-Sequence": str(version)}
        return await self._publish(self._catalog_subject, content, headers)

    async def put(self, name: str, number: int, content: bytes) -> None:
        stream = self._stream
        if not stream.is_open:
            await stream.open()
        if shortage := await stream.capacity.reserve(len(content)):
            raise StorageFull(f"{shortage}. Raise max_file_store.")
        try:
            await self._publish(f"{self._subject}.{name}.{number}", content, {"Nats-Expected-Stream": stream.name})
        except NoSubscriber:
            # It has no leader, or was deleted.
            stream.is_open = False
            raise

    async def get(self, name: str, number: int) -> bytes | None:
        message = await self._read(self._stream.name, f"{self._subject}.{name}.{number}")
        return None if message is None else message[1]

    async def chunk_counts(self) -> Mapping[str, int]:
        subjects: set[str] = set()
        offset = 0
        while True:
            page = {"subjects_filter": f"{self._subject}.>", "offset": offset}
            info = await self._api(f"STREAM.INFO.{self._stream.name}", page)
            listed = info.get("state", {}).get("subjects") or ()
            subjects.update(listed)
            offset += len(listed)
            if not listed or offset >= info["total"]:
                return Counter(subject.split(".")[-2] for subject in subjects)

    async def remove(self, name: str) -> None:
        await self._api(f"STREAM.PURGE.{self._stream.name}", {"filter": f"{self._subject}.{name}.*"})

    async def _read(self, stream: str, subject: str) -> tuple[int, bytes] | None:
        """Return the sequence number and content of a subject's message, from the stream's leader."""
        message = (await self._api(f"STREAM.MSG.GET.{stream}", {"last_by_subj": subject})).get("message")
        return None if message is None else (message["seq"], base64.b64decode(message.get("data", "")))

    async def _api(self, verb: str, body: object) -> Mapping[str, Any]:
        """Call the JetStream API. The response is empty if there is no such stream or message."""
        is_catalog = verb.endswith(self._catalog_stream)
        try:
            return await self._connection.api(verb, body, timeout_s=None if is_catalog else _TIMEOUT_S)
        except Refused as error:
            if error.error.err_code not in (NO_STREAM, NO_MESSAGE):
                raise
            return {}

    async def _publish(self, subject: str, content: bytes, headers: Mapping[str, str]) -> int | None:
        """Store a message and return its sequence number, or None if its condition is not met."""
        response = await self._connection.request(subject, content, headers=headers, timeout_s=_TIMEOUT_S)
        answer = msgspec.json.decode(response.data)
        if "error" not in answer:
            return int(answer["seq"])
        error = msgspec.convert(answer["error"], ApiError)
        if error.err_code in _WRONG_SEQUENCE:
            return None
        reason = f"NATS did not store a checkpoint: {error.description} ({error.err_code})."
        if is_storage_limit(error):
            raise StorageFull(
                f"{reason} Raise the limit that is reached: the servers' max_file_store, the account's max_file, or "
                "checkpoint_bytes in the URL of the engine."
            )
        raise OutcomeUnknown(reason)
