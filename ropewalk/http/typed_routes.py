"""The HTTP operations generated for a typed service: its commands, its state by key, and its queries.

    POST /commands/Add    {"counter": "visits", "amount": 1}    {"reply": 1, "token": "counters/0:2"}
    POST /commands        [{"type": "Add", …}, …]               {"replies": [1, …], "token": …}
    GET  /state/visits                                          {"value": 1, "token": …}
    GET  /state?after=a&limit=100                               {"keys": ["visits", …], "next": …, "token": …}
    POST /queries/Top     {"count": 10}                         {"answer": […], "token": …}

Promise:    the same as `Node.call`; reusing an Idempotency-Key with another body is refused (422) if both go to the
            same partition; a retry that arrives before the first response waits for it.
Not given:  atomicity of one POST /commands across partitions. Only each partition's commands are applied together.
Checked by: tests/http/test_edge.py, test_idempotency_keys.py, test_entrances.py
"""

import asyncio
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from types import GenericAlias, UnionType
from typing import Any, ClassVar, Final, Union, cast, get_args, get_origin

import msgspec
from starlette.requests import Request as HttpRequest
from starlette.responses import Response

from ropewalk.core.callers import Caller, Permission, has_who, signed_by
from ropewalk.core.codec import checksum, encode_message
from ropewalk.core.earlier_ids import EarlierId
from ropewalk.core.limits import BATCH_BYTES_MAX, BATCH_REQUESTS_MAX, KEYS_PAGE_DEFAULT, KEYS_PAGE_MAX
from ropewalk.core.machine import NO_ID, Request
from ropewalk.core.site_messages import having_seen, refusal_in
from ropewalk.core.vector_clock import VectorClock
from ropewalk.errors import InvalidResult, OutcomeUnknown, Rejected, RopewalkError, Unseen
from ropewalk.http.authorization import check_permission, check_unchanged, unchanged_paths, verified_caller
from ropewalk.http.endpoints import CallOptions, operations_of, with_optional_who
from ropewalk.http.json_bodies import body_decoder
from ropewalk.http.protocol.direct_requests import CallHandler
from ropewalk.http.requests import body_of, json_response, key_of, parse_bounded_int, seen_in, terms_of
from ropewalk.http.router import Router
from ropewalk.http.submission import checked_reply, reused
from ropewalk.runtime.calls import pipeline
from ropewalk.runtime.calls.pipeline import EARLIER_ID, Procedure, request_for
from ropewalk.runtime.service.extensions import SITE
from ropewalk.runtime.service.handles import PartitionHandle, Reply, ServiceHandle, Types
from ropewalk.runtime.service.operations import COMMAND_PARAMETERS, JSON, LEVEL_PARAMETERS, SEEN_PARAMETER, Operation
from ropewalk.runtime.service.service import Service

_MEANINGS: Final = {
    "key": "The key.",
    "after": "Where the page begins: `next` of the previous page, which is null on the last one.",
    "limit": f"How many keys to list: 1 to {KEYS_PAGE_MAX}, by default {KEYS_PAGE_DEFAULT}.",
}


class _GetValue(msgspec.Struct, frozen=True):
    key: str


class _ListKeys(msgspec.Struct, frozen=True):
    after: str | None = None
    limit: int = KEYS_PAGE_DEFAULT


class KeyList(msgspec.Struct, frozen=True):
    """A page of keys. Pass `next` as `after` for the next page; it is null on the last."""

    keys: Sequence[str]
    next: str | None
    token: str


class Answered(msgspec.Struct, frozen=True):
    answer: object
    token: str


def typed_operations(service: Service) -> Iterator[Operation]:
    """Yield a service's generated operations, or nothing if it accepts only encoded requests."""
    types = service.types
    if types is None:
        return
    needs = _permissions(service, types)
    read_needs = service.needs if isinstance(service.needs, str) else "read"
    router = Router(meanings=_MEANINGS, empty_body=b"", read_needs=read_needs)
    replied = _with_token("Replied", "reply", types.reply)
    singles = {
        kind: _command_operation(name, kind, needs[kind], types, replied, has_versions=SITE.of(service) != "")
        for name, kind in members(types.commands)
    }
    yield from singles.values()
    _add_batch(router, types, singles, service.operations)
    _add_state(router, types)
    for name, kind in () if types.queries is None else members(types.queries):
        summary = _summary(kind) or f"Answer {name}"
        router.endpoint(
            f"/queries/{name}", summary, kind, answer=Answered, handler=_query, method="POST",
            terms=LEVEL_PARAMETERS, changes=False, needs=needs[kind],
        )  # fmt: skip
    yield from operations_of(router.endpoints)


class _TypedCommand(Procedure, frozen=True, eq=False):
    """A struct as a command. It has no owner rule, so no caller with limits may send it."""

    changes: ClassVar[bool] = True
    needs: Permission
    decode: Callable[[bytes], msgspec.Struct]
    seen: Sequence[str] | None = None
    """The versions that an If-Match header names."""

    def check_permission(self, caller: Caller) -> None:
        check_permission(caller, self.needs)

    def parse(self, arguments: bytes, _stamp: str, /) -> msgspec.Struct:
        return self.decode(arguments)

    def encode(self, call: msgspec.Struct, /, *_: object) -> bytes:
        encoded = encode_message(call)
        return encoded if self.seen is None else having_seen(self.seen, encoded)

    def partition_of(self, node: ServiceHandle, call: msgspec.Struct) -> PartitionHandle:
        return node.partitions[node.partition_about(call)]


def _command_operation(
    name: str, kind: type[msgspec.Struct], needs: Permission, types: Types, replied: type, *, has_versions: bool
) -> Operation:
    """Return a command's operation, which takes the same steps through ASGI and on the direct path."""
    decoder: msgspec.msgpack.Decoder[object] = msgspec.msgpack.Decoder(cast(type, types.reply))
    for_anybody = for_verified = _TypedCommand(needs, body_decoder(kind))
    if is_signed := has_who(kind):
        decode = body_decoder(with_optional_who(kind))
        for_verified = _TypedCommand(needs, lambda body: kind(**msgspec.structs.asdict(decode(body))))

    def result(reply: bytes | None, request: Request) -> bytes:
        return msgspec.json.encode(_decoded(decoder, checked_reply(reply, request.id)))

    async def handle(node: ServiceHandle, http: HttpRequest) -> Response:
        caller = verified_caller(http)
        procedure = for_anybody if caller is None else for_verified
        if has_versions:
            procedure = msgspec.structs.replace(procedure, seen=seen_in(http))
        command = signed_by(pipeline.accept(procedure, caller, await body_of(http)), caller)
        terms = terms_of(http, caller, changes=True)
        call = pipeline.prepare(node, procedure, command, caller, terms, (key_of(http) or "").encode())
        reply, token = await pipeline.send(node, call, terms)
        return json_response(replied(msgspec.Raw(result(reply, call.message)), str(token)), token=token)

    return Operation(
        method="POST",
        path=f"/commands/{name}",
        summary=_summary(kind) or f"Apply {name} once",
        # Only `handle` puts the caller's name into a command's `who`.
        handler=handle if is_signed else CallHandler(handle, for_anybody, result),
        body={JSON: kind},
        answer={JSON: replied},
        parameters=(*COMMAND_PARAMETERS, SEEN_PARAMETER) if has_versions else COMMAND_PARAMETERS,
        group="commands",
        needs=needs,
    )


def _permissions(service: Service, types: Types) -> Mapping[type, Permission]:
    """Return the permission of each command and query. Raises Rejected if `needs` names another type."""
    defaults: dict[type, Permission] = {kind: "read" for _, kind in (members(types.queries) if types.queries else ())}
    defaults |= {kind: "write" for _, kind in members(types.commands)}
    if isinstance(service.needs, str):
        return dict.fromkeys(defaults, service.needs)
    for kind in service.needs:
        if kind not in defaults:
            raise Rejected(f"`needs` of {service.name} names {kind!r}, which is not one of its commands or queries.")
    return {**defaults, **service.needs}


def members(union: object) -> Iterator[tuple[str, type[msgspec.Struct]]]:
    """Yield each struct type in a union, or the single type, with its tag name."""
    for kind in get_args(union) if get_origin(union) in (Union, UnionType) else (union,):
        if not (isinstance(kind, type) and issubclass(kind, msgspec.Struct)):
            raise Rejected(f"{kind!r} is not a msgspec.Struct. Commands and queries must be structs.")
        tag = kind.__struct_config__.tag
        yield str(kind.__name__ if tag is None else tag), kind


def _add_batch(router: Router, types: Types, singles: Mapping[Any, Operation], own: Sequence[Operation]) -> None:
    """Add the route for many commands in order. The service's `own` operations replace the commands' `singles`."""
    unchanged = unchanged_paths(singles.values(), [*singles.values(), *own])
    needs = {kind: cast(Permission, each.needs) for kind, each in singles.items()}
    decoder: msgspec.msgpack.Decoder[object] = msgspec.msgpack.Decoder(cast(type, types.reply))
    replied_many = _with_token("RepliedMany", "replies", GenericAlias(list, (types.reply,)))

    async def apply_many(node: ServiceHandle, batch: Any, terms: CallOptions) -> Reply:
        if not 1 <= len(batch.commands) <= BATCH_REQUESTS_MAX:
            raise Rejected(f"The request has {len(batch.commands)} commands. Send 1 to {BATCH_REQUESTS_MAX}.")
        commands = batch.commands
        for kind in dict.fromkeys(map(type, commands)):
            check_unchanged(singles[kind].path, unchanged)
            check_permission(terms.caller, needs[kind])
        if terms.caller is not None:
            commands = [signed_by(each, terms.caller) for each in commands]
        replies, token = await _submit(node, commands, terms)
        if None in replies:
            raise reused(terms.request_id)
        _check_seen(replies)
        values = [_decoded(decoder, reply) for reply in replies if reply is not None]
        return Reply(replied_many(values, str(token)), token)

    needed = set(needs.values())
    router.endpoint(
        "/commands",
        "Apply many commands in order; those for one partition are in one record",
        msgspec.defstruct("Batch", [("commands", GenericAlias(list, (types.commands,)))]),
        answer=replied_many,
        handler=apply_many,
        method="POST",
        content="commands",
        is_batch=True,
        needs=needed.pop() if len(needed) == 1 else "write",
        body_bytes_max=BATCH_BYTES_MAX,
    )


def _decoded(replies: msgspec.msgpack.Decoder[object], reply: bytes) -> object:
    try:
        return replies.decode(reply)
    except (ValueError, RecursionError) as error:
        raise InvalidResult("The reply is not of the type in `reply=`.", f"({error})") from error


async def _submit(
    node: ServiceHandle, commands: Sequence[msgspec.Struct], terms: CallOptions
) -> tuple[list[bytes | None], VectorClock]:
    """Submit commands to their partitions, and return the replies in command order with a merged token."""
    # All of them, before any is sent: one that can't be encoded is refused with the rest.
    requests = [
        request_for(_numbered(terms.request_id, index), encode_message(command), terms.caller, _earlier_id(index))
        for index, command in enumerate(commands)
    ]
    routed: dict[int, list[int]] = {}
    for index, command in enumerate(commands):
        routed.setdefault(node.partition_about(command), []).append(index)
    replies: list[bytes | None] = [None] * len(commands)

    async def submit(partition: PartitionHandle, indexes: list[int]) -> VectorClock | RopewalkError:
        mine = [requests[index] for index in indexes]
        try:
            answers = await partition.submit(mine, deadline_s=terms.deadline_s, priority=terms.priority)
        except RopewalkError as error:
            return error
        for index, reply in zip(indexes, answers.replies, strict=True):
            replies[index] = reply
        return partition.token(answers.position)

    async with asyncio.TaskGroup() as tasks:
        running = [tasks.create_task(submit(node.partitions[number], indexes)) for number, indexes in routed.items()]
    return replies, _merged([task.result() for task in running])


def _check_seen(replies: Sequence[bytes | None]) -> None:
    """Raise an error with the count and the first reason if any reply in a batch is a multi-site refusal."""
    refused = [error for reply in replies if (error := refusal_in(reply)) is not None]
    if refused:
        first = refused[0]
        others = "Nothing was changed" if len(refused) == len(replies) else "The others took effect"
        told = f"{len(refused)} of {len(replies)} commands were refused. {others}. The first refusal: {first}"
        raise Unseen(told, key=first.key, keys=first.keys) if isinstance(first, Unseen) else Rejected(told)


def _numbered(key: bytes, index: int) -> bytes:
    """Derive the request id of the command at `index` in a batch that shares one key."""
    return NO_ID if key == NO_ID else checksum(key, index.to_bytes(8, "little"))


def _earlier_id(index: int) -> EarlierId | None:
    if (batch := EARLIER_ID.get()) is None:
        return None
    return EarlierId(_numbered(batch.id, index), _numbered(batch.current, index), batch.names_owner)


def _merged(outcomes: Iterable[VectorClock | RopewalkError]) -> VectorClock:
    token = VectorClock()
    errors = []
    for outcome in outcomes:
        if isinstance(outcome, RopewalkError):
            errors.append(outcome)
        else:
            token = token.merged(outcome)
    if errors and token:
        raise OutcomeUnknown(f"Some commands took effect ({token}), and some did not: {errors[0]}")
    if errors:
        raise next((error for error in errors if isinstance(error, OutcomeUnknown)), errors[0])
    return token


def _add_state(router: Router, types: Types) -> None:
    found = _with_token("Found", "value", Union[types.value, None])  # noqa: UP007

    async def get(node: ServiceHandle, body: _GetValue, terms: CallOptions) -> Reply:
        read = await node.get(body.key, level=terms.level, deadline_s=terms.deadline_s)
        return Reply(found(read.value, str(read.token)), read.token)

    router.endpoint("/state/{key:path}", "The value of a key, or null", answer=found, handler=get)
    router.endpoint("/state", "List the keys of all partitions in order, page by page", answer=KeyList, handler=_keys)


async def _keys(node: ServiceHandle, body: _ListKeys, terms: CallOptions) -> Reply:
    limit = parse_bounded_int("limit", str(body.limit), most=KEYS_PAGE_MAX)
    page = await node.keys(after=body.after, limit=limit, level=terms.level, deadline_s=terms.deadline_s)
    return Reply(KeyList(page.keys, page.next, str(page.token)), page.token)


async def _query(node: ServiceHandle, query: msgspec.Struct, terms: CallOptions) -> Reply:
    answer = await node.ask(query, level=terms.level, deadline_s=terms.deadline_s)
    return Reply(Answered(answer.value, str(answer.token)), answer.token)


def _with_token(name: str, field: str, type_: object) -> type[msgspec.Struct]:
    """Return the type of a response that has one field and a consistency token."""
    return msgspec.defstruct(name, [(field, cast(type, type_)), ("token", str)])


def _summary(kind: type) -> str:
    """Return the first line of a message's docstring, or an empty string if it has none."""
    return (kind.__doc__ or "").strip().partition("\n")[0]
