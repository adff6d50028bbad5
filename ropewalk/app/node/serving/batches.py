"""Many commands of an app in one HTTP request, each with its own key and result. `ropewalk import` uses it.

    GET  /commands    {"commands": {"register": JSON Schema of its arguments}, "components": {"schemas": {…}}}
    POST /commands    [{"name": "register", "arguments": {…}, "key": "row-1"}, …]
                      {"results": [{"reply": …}, {"reply": …, "is_repeat": true}, {"refused": {…}}], "token": …}

All batches have one partition as their home, which keeps the order and asks for the other partitions' rows in bulk.
A split reroutes all remaining commands of a home together, so they stay in order.

Promise:    commands take effect in the given order; a command takes effect once for each key, for as long as request
            ids are remembered. A command that was refused runs again when it is sent again.
Not given:  atomicity of the batch; the place in the order of a command that raised, or waited for a new index;
            `is_repeat` between batches that run at the same time in different processes.
Checked by: tests/app/data_tools/test_import.py
"""

import os
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from itertools import count
from typing import Any, Final

import msgspec
from starlette.requests import Request as HttpRequest
from starlette.responses import Response

from ropewalk.app.callables.calls.functions import Function
from ropewalk.app.callables.registry import Registry
from ropewalk.app.database import messages
from ropewalk.app.database.messages import KEY_REUSED
from ropewalk.app.database.rows.arguments.field_schemas import row_schema, with_formats
from ropewalk.app.database.rows.arguments.stored import is_stored_row
from ropewalk.app.errors import Refuse
from ropewalk.app.node.dispatcher import OrderedCall, procedure_of, send_ordered
from ropewalk.app.node.serving.revalidation import check_exported
from ropewalk.app.node.serving.routes import path_of
from ropewalk.core.callers import Caller
from ropewalk.core.codec import checksum
from ropewalk.core.limits import BATCH_BYTES_MAX
from ropewalk.core.machine import NO_ID, Request
from ropewalk.core.vector_clock import VectorClock
from ropewalk.errors import Failed, NotAccepted, OutcomeUnknown, Rejected
from ropewalk.http.authorization import check_unchanged, count_batch, unchanged_paths, verified_caller
from ropewalk.http.budgets import hold_bytes
from ropewalk.http.problems import bad_request
from ropewalk.http.requests import body_of, deadline_s_of, json_response, priority_of, request_id_of
from ropewalk.runtime.calls import pipeline
from ropewalk.runtime.calls.inspections import Inspection
from ropewalk.runtime.node.node import Node
from ropewalk.runtime.partition.local import LocalPartition
from ropewalk.runtime.service.handles import PartitionHandle
from ropewalk.runtime.service.operations import COMMAND_PARAMETERS, JSON, Operation

COMMANDS_MAX: Final = 1_000
"""Commands in one batch. Other callers of a partition wait while it runs them."""


class BatchedCommand(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A command in a batch. Without a `key`, it has the request's Idempotency-Key and its place in the batch.

    If it `is_exported`, it is refused where validators would change its values a second time.
    """

    name: str
    arguments: msgspec.Raw = msgspec.field(default_factory=lambda: msgspec.Raw(b"{}"))
    key: str = ""
    is_exported: bool = False


class Refused(msgspec.Struct, frozen=True):
    """Why a command changed nothing. `status` is the one that it would have had in a request of its own."""

    code: str
    detail: str
    status: int


class Result(msgspec.Struct, frozen=True, omit_defaults=True):
    """A command's `reply`, or why it was `refused`. It `is_repeat` if an earlier request with its key took effect."""

    reply: object = msgspec.UNSET
    refused: Refused | None = None
    is_repeat: bool = False


class BatchResults(msgspec.Struct, frozen=True):
    """The results of a batch, in its order."""

    results: list[Result]
    token: str


_BATCH: Final = msgspec.json.Decoder(list[BatchedCommand])


def batch_operations(code: Registry, singles: Sequence[Operation]) -> list[Operation]:
    """Return the operations that describe an app's commands, and run many of them. `singles` are their own."""
    running = _RunningKeys()

    async def describe(_: Node, __: HttpRequest) -> Response:
        return json_response(_described(code))

    async def run(node: Node, http: HttpRequest) -> Response:
        try:
            commands = _BATCH.decode(await body_of(http, bytes_max=BATCH_BYTES_MAX))
        except (ValueError, RecursionError) as error:
            raise bad_request(f'Send a list of {{"name": …, "arguments": {{…}}}}: {error}') from error
        if not 1 <= len(commands) <= COMMANDS_MAX:
            raise Rejected(f"The request has {len(commands)} commands. Send 1 to {COMMANDS_MAX}.")
        count_batch(http, len(commands))
        batch = _Batch(node, http, unchanged_paths(singles, node.service.operations))
        for place, command in enumerate(commands):
            batch.add(code, place, command)
        await batch.run(running)
        results = [batch.results[place] for place in range(len(commands))]
        return json_response(BatchResults(results, str(batch.token)), token=batch.token)

    return [
        Operation(
            method="GET",
            path="/commands",
            summary="The JSON Schema of each command's arguments",
            handler=describe,
            answer={JSON: object},
            needs="read",
            group="commands",
        ),
        Operation(
            method="POST",
            path="/commands",
            summary="Run many commands in order, each with its own key and result",
            handler=run,
            body={JSON: list[BatchedCommand]},
            answer={JSON: BatchResults},
            parameters=COMMAND_PARAMETERS,
            needs="write",
            group="commands",
        ),
    ]


def _described(code: Registry) -> dict[str, Any]:
    commands, components = {}, {}
    for name, command in code.commands.items():
        if not command.is_internal:
            parameters, properties = command.signature.parameters, {}
            for parameter in parameters:
                properties[parameter], referred = command.codecs[parameter].json_schema
                components.update(referred)
                properties[parameter] = with_formats(properties[parameter], command.codecs[parameter].type)
                if parameters[parameter].default is None:
                    properties[parameter] = {**properties[parameter], "default": None}
            required = [parameter for parameter, each in parameters.items() if each.default is each.empty]
            commands[name] = {"type": "object", "properties": properties, "required": required}
            if len(rows := [row for each in required if (row := _row_schema(command, each))]) == 1:
                commands[name]["x-row"] = rows[0]
            has_code = any(command.codecs[each].has_code for each in parameters)
            if validated := [each.name for each in code.tables.values() if has_code or each.codec.has_user_code]:
                commands[name]["x-validated-tables"] = validated
    tables = {name: [path for path in table.fields if "." not in path] for name, table in code.tables.items()}
    return {"commands": commands, "components": {"schemas": components}, "tables": tables}


def _row_schema(command: Function[Any, Any], parameter: str) -> dict[str, Any] | None:
    """Return the fields of a parameter that is a row, else None."""
    codec = command.codecs[parameter]
    schema = row_schema(codec.type, *codec.json_schema)
    if not (properties := schema["properties"]):
        return None
    required, is_stored = schema.get("required", []), is_stored_row(codec.type)
    return {
        "parameter": parameter,
        "is_stored": is_stored,
        "properties": properties,
        "required": required,
        "allows_extras": bool(schema.get("additionalProperties")),
    }


async def _request_ids(replica: LocalPartition, keys: Sequence[bytes]) -> list[tuple[bytes, bool]]:
    """Return the request id to use for each key, and whether a request with it has taken effect."""
    remembered, found = replica.partition.replies, []
    for key in keys:
        # A key has a series of request ids, and moves to the next only past a refusal that is in the log. A replica
        # that lags sends an earlier id, and gets that one's reply.
        for attempt in count():
            request_id = checksum(key, attempt.to_bytes(4))
            reply = remembered.reply_for(request_id)
            if reply is None or reply.startswith(messages.RESULT):
                break
        found.append((request_id, reply is not None))
    return found


_REQUEST_IDS: Final = Inspection(
    "app.request_ids", _request_ids, question=list[bytes], result=list[tuple[bytes, bool]]
)


def key_space_of(caller: Caller | None) -> bytes:
    """Return the prefix that keeps a caller's keys apart from others'."""
    return b"batch\0" if caller is None else f"batch of {caller.key_space}\0".encode()


async def request_ids_of(
    partition: PartitionHandle, http: HttpRequest, keys: Sequence[str]
) -> list[tuple[bytes, bool]]:
    """Return the request id for each of a caller's keys, and whether it has taken effect in a partition."""
    space = key_space_of(verified_caller(http))
    scoped = [checksum(space, each.encode()) for each in keys]
    return await _REQUEST_IDS.of(partition, scoped, deadline_s=deadline_s_of(http), on_leader=True)


class _RunningKeys:
    """The keys of the batches in progress. Several may find a key unused, but only one may report it as new."""

    def __init__(self) -> None:
        self._holders: dict[bytes, int] = {}
        self.reported: set[bytes] = set()

    @contextmanager
    def hold(self, keys: Sequence[bytes]) -> Iterator[None]:
        for key in keys:
            self._holders[key] = self._holders.get(key, 0) + 1
        try:
            yield
        finally:
            for key in keys:
                if others := self._holders.pop(key) - 1:
                    self._holders[key] = others
                else:
                    self.reported.discard(key)


class _Batch:
    """The `OrderedBatch` of one request, and its results by place."""

    def __init__(self, node: Node, http: HttpRequest, unchanged: set[str]) -> None:
        self._node, self._http, self._unchanged = node, http, unchanged
        self._caller = verified_caller(http)
        self._keys = key_space_of(self._caller)
        self._request_id, self._priority = request_id_of(http), priority_of(http)
        if self._request_id == NO_ID:
            self._request_id = os.urandom(16)
        self._entries: list[OrderedCall] = []
        self._unanswered: dict[int, Request] = {}
        """The requests whose replies an error has hidden, by place. They keep their ids when they are rerouted."""
        self._repeats: set[int] = set()
        self._has_written = False
        self.results: dict[int, Result] = {}
        self.token = VectorClock()

    def add(self, code: Registry, place: int, given: BatchedCommand) -> None:
        command = code.commands.get(given.name)
        try:
            if command is None or command.is_internal:
                raise Refuse("not_found", f"{self._node.name} has no command {given.name[:64]!r}.", 404)
            # Before anything is submitted, so a missing permission refuses the whole batch.
            check_unchanged(path_of(command), self._unchanged)
            call = pipeline.accept(procedure_of(command), self._caller, bytes(given.arguments))
            if given.is_exported:
                check_exported(code, command, bytes(given.arguments))
        except Refuse as refusal:
            self._settle(place, messages.refusal(refusal))
            return
        key = checksum(self._keys, given.key.encode()) if given.key else self._request_id + place.to_bytes(4)
        self._entries.append(OrderedCall(place, key, command, call))

    async def run(self, running: _RunningKeys) -> None:
        with running.hold([each.key for each in self._entries]):
            await self._send()
            for place, key, _, _ in self._entries:
                if (result := self.results[place]).refused is None and not result.is_repeat:
                    if key in running.reported:
                        self.results[place] = Result(result.reply, is_repeat=True)
                    running.reported.add(key)

    async def _send(self) -> None:
        try:
            await send_ordered(self._node, self, deadline_s=deadline_s_of(self._http))
        except (NotAccepted, Rejected) as error:
            if self._has_written:
                raise OutcomeUnknown(
                    f"Some commands took effect. Send all again with the same keys. {error}"
                ) from error
            raise

    def remaining(self) -> list[OrderedCall]:
        return [each for each in self._entries if each.place not in self.results]

    async def request_ids(self, partition: PartitionHandle, calls: Sequence[OrderedCall]) -> list[tuple[bytes, bool]]:
        # A follower may lack recent replies, or still be dormant.
        keys = [each.key for each in calls]
        return await _REQUEST_IDS.of(partition, keys, deadline_s=deadline_s_of(self._http), on_leader=True)

    async def run_at(self, partition: PartitionHandle, calls: Sequence[OrderedCall]) -> None:
        ids, waiting = await self.request_ids(partition, calls), []
        for (place, _, _, call), (request_id, is_repeat) in zip(calls, ids, strict=True):
            if (request := self._unanswered.get(place)) is None:
                if is_repeat:
                    self._repeats.add(place)
                request = pipeline.request_for(request_id, msgspec.msgpack.encode(call), self._caller)
            waiting.append((place, request))
        await self._submit(partition, waiting)

    async def _submit(self, partition: PartitionHandle, waiting: Sequence[tuple[int, Request]]) -> None:
        """Run requests in order, and send nothing more once one must be rerouted."""
        requests = [request for _, request in waiting]
        if (left_s := deadline_s_of(self._http)) <= 0:
            raise NotAccepted("The deadline passed while the batch was running.")
        try:
            answers = await partition.submit(requests, deadline_s=left_s, priority=self._priority)
        except (Failed, OutcomeUnknown) as error:
            if len(waiting) > 1:
                # One that raises hides the replies of all. They are remembered, so halving finds it.
                self._has_written = True
                self._unanswered.update(waiting)
                await self._submit(partition, first := waiting[: len(waiting) // 2])
                if all(place in self.results for place, _ in first):
                    await self._submit(partition, waiting[len(waiting) // 2 :])
            elif isinstance(error, Failed):
                self.results[waiting[0][0]] = Result(refused=Refused("internal_error", str(error), 500))
            else:
                raise
            return
        self.token = self.token.merged(partition.token(answers.position))
        # Twice, for their copies in the response.
        hold_bytes(self._http.scope, 2 * sum(map(len, filter(None, answers.replies))), has_effect=True)
        later = []
        for (place, request), reply in zip(waiting, answers.replies, strict=True):
            if reply == messages.REROUTE:
                continue
            try:
                self._settle(place, reply or KEY_REUSED)
                self._has_written = True
            except NotAccepted:
                later.append((place, request))
                if len(later) == len(waiting):
                    raise
        if later and messages.REROUTE not in answers.replies:
            await self._submit(partition, later)

    def _settle(self, place: int, reply: bytes) -> None:
        try:
            self.results[place] = Result(msgspec.Raw(messages.value_in(reply)), is_repeat=place in self._repeats)
        except Refuse as refusal:
            refused = Refused(refusal.code, refusal.detail, refusal.status)
            is_repeat = reply == messages.RESULT_OUTDATED or (reply is KEY_REUSED and place in self._repeats)
            self.results[place] = Result(refused=refused, is_repeat=is_repeat)
