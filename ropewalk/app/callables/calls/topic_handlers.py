"""Handlers of Kafka topics, and the call that a message becomes.

A message enters the inbox as an event does. One that can't be a call's arguments gets the member `$unreadable` in
their place, and fails when it runs. So it is a dead letter, and its partition goes on. It holds
no later message, since no retry can help it.
A tombstone whose handler may not take it has its place in the further member `$tombstone`, for the error.
A message in which a field looks renamed has `doubts`, as has one whose handler a later release has only announced.

Checked by: tests/events/kafka/test_handlers.py, test_announced_kinds.py
"""

import re
from codecs import BOM_UTF8
from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from inspect import Parameter
from itertools import accumulate
from types import NoneType
from typing import Any, Final, NamedTuple, get_args

import msgspec

from ropewalk.app.callables.calls.doubts import Doubts, split_doubts, with_doubts
from ropewalk.app.callables.calls.event_fields import read_objects
from ropewalk.app.callables.calls.event_handlers import (
    AwaitedHandler,
    Subscriber,
    event_reader,
    is_deployed_by,
    refuse_lost_fields,
)
from ropewalk.app.callables.calls.functions import Command, Function
from ropewalk.app.callables.calls.member_check import MarkLog, MemberCheck
from ropewalk.app.database.evolution.chain import Unconvertible
from ropewalk.app.database.evolution.stamps import Declared
from ropewalk.app.database.key_placement.routing import RoutingRule, hinted_rule, key_of_text
from ropewalk.app.database.limits import KAFKA_MESSAGE_BYTES_MAX, NESTING_MAX
from ropewalk.app.database.messages import Call
from ropewalk.app.database.rows.arguments.layouts import alternatives
from ropewalk.app.database.store.keys import encode_key
from ropewalk.app.database.transactions.inbox import InboxEntry, claim_key_for
from ropewalk.app.database.transactions.queue import moment_of
from ropewalk.app.database.transactions.seeds import with_time, without_time
from ropewalk.app.database.transactions.transaction import Transaction
from ropewalk.app.errors import AppUsageError, Refuse, line_of
from ropewalk.core.codec import checksum
from ropewalk.core.dead_letters import SEND_AGAIN
from ropewalk.core.json_layouts import decode_exactly
from ropewalk.core.signatures import signature_of
from ropewalk.events.kafka import headers
from ropewalk.events.kafka.structured import has_json_envelope, in_binary_mode, is_structured
from ropewalk.events.kafka.topic import KafkaMessage, KafkaTopic

ANY_KIND: Final = ""
"""The kind of the handler that takes all messages for which no other is defined."""

_ATTRIBUTES: Final = ("headers", "partition", "offset", "kind", "time", "trace")
_UNREADABLE: Final = "$unreadable"
_TOMBSTONE: Final = "$tombstone"
_MARKED: Final = tuple(b'{"%s"' % each.encode() for each in (_UNREADABLE, _TOMBSTONE))
_IDENTIFIED: Final = b"cloudevent:"
"""The beginning of the seed of a message with an id, which its repeats have too."""
_REUSED_ID: Final = (
    "An earlier message had this message's ce_source and ce_id, but another kind, key or value. If this one repeats "
    "it, discard this dead letter. If the producer reuses ids, give the topic deduplicate_s=0, and retry."
)

_INTEGER: Final = re.compile("0|-?[1-9][0-9]{0,18}")
_BINARY_KEY: Final = re.compile(rb"[\0-\x08]")
"""The beginning of a binary number, or of a schema registry's prefix. Either may happen to be valid UTF-8."""

_JSON_STRING: Final = re.compile(rb'"(?:[^"\\]++|\\.)*+"')
_NO_BRACKETS: Final = bytes(each for each in range(256) if each not in b"[]{}")
_MEMBERS: Final = msgspec.json.Decoder(dict[str, msgspec.Raw])

_LEAP_SECOND: Final = re.compile(r"(?<=\d\d:\d\d:)60(\.\d+)?")
_TIME_MAX_NS: Final = 2**63 - 1

_KINDS_COUNTED_MAX: Final = 20
_KINDS_CHECKED_MAX: Final = 100
"""The kinds of one handler whose members have their own history. Any others share one."""


class TopicSource(NamedTuple):
    """A topic with the options of `App.subscribe`, and its `handlers` by CloudEvents type."""

    topic: KafkaTopic
    after: Mapping[str, int]
    accept_missed: bool
    handlers: dict[str, Command[Any, Any]]


class MessageForm(msgspec.Struct, frozen=True):
    """The forms in which a handler takes the parts of a message. `key` and `value` name its parameters."""

    command: str
    key: str
    value: str
    attributes: list[str]
    rule: RoutingRule
    has_binary_key: bool
    has_int_key: bool
    has_binary_value: bool
    takes_tombstones: bool
    has_binary_headers: bool


class AnnouncedKind(msgspec.Struct, frozen=True):
    """A kind that is new in a release that has started when the last deployed one was `after`. This is stored."""

    alias: str
    kind: str
    form: MessageForm
    after: bytes


def topic_source(
    topic: KafkaTopic, kinds: Sequence[str], after: Mapping[str, int], accept_missed: bool
) -> TopicSource:
    """Return a source without handlers. Raises AppUsageError for invalid arguments of `App.subscribe`."""
    if not all(isinstance(each, str) and each for each in kinds):
        raise AppUsageError('The kinds of a topic are values of the header ce_type, such as "order.paid".')
    for log, offset in after.items():
        is_partition = re.fullmatch(rf"{re.escape(topic.alias)}/[0-9]+", str(log))
        if not is_partition or type(offset) is not int or offset < -1:
            raise AppUsageError(f'`after` maps partitions to offsets, as in {{"{topic.alias}/0": 42}}.')
    return TopicSource(topic, dict(after), accept_missed, {})


def define_topic_handler[**P, R](
    defined: dict[str, TopicSource],
    given: TopicSource,
    kinds: Sequence[str],
    as_command: Callable[[Callable[P, R]], Command[P, R]],
    function: Callable[P, R],
) -> Command[P, R]:
    """Add a handler of a topic's `kinds`, or else of its other messages, to an app's `Registry.topic_handlers`."""
    alias = given.topic.alias
    source = next((each for each in defined.values() if each.topic.alias == alias), given)
    if source._replace(handlers={}) != given._replace(handlers={}):
        raise AppUsageError(f"Give all handlers of {alias} the same KafkaTopic, `after` and `accept_missed`.")
    for kind in kinds or [ANY_KIND]:
        if (other := source.handlers.get(kind)) is not None:
            raise AppUsageError(f"{other.name} already handles {kind or alias!r}. Let it enqueue further commands.")
    _check_handler(function)
    command = as_command(function)
    source.handlers.update(dict.fromkeys(kinds or [ANY_KIND], command))
    defined[command.name] = source
    return command


def _check_handler(function: Callable[..., Any]) -> None:
    """Raise AppUsageError unless a message can supply a function's parameters."""
    if isinstance(function, Function):
        raise AppUsageError("Put @app.subscribe on a plain function, which may enqueue this one.")
    parameters = signature_of(function).parameters
    named = {name for name, each in parameters.items() if each.kind is each.KEYWORD_ONLY}
    if len(parameters) - len(named) not in (1, 2) or not named.issubset(_ATTRIBUTES):
        mistake = "A topic's handler takes the message's key, and optionally its value. After `*` it may take"
        raise AppUsageError(f"{mistake} {', '.join(f'`{each}`' for each in _ATTRIBUTES)}.", where=line_of(function))


def form_of(handler: Command[Any, Any]) -> MessageForm:
    """Describe a topic's handler, so that a release without it can make its calls."""
    parameters, codecs = handler.signature.parameters, handler.codecs
    key, *others = [name for name, each in parameters.items() if each.kind is not each.KEYWORD_ONLY]
    attributes = [name for name, each in parameters.items() if each.kind is each.KEYWORD_ONLY]
    key_types = [*alternatives(codecs[key].type)]
    value_types = [*alternatives(codecs[others[0]].type)] if others else []
    return MessageForm(
        handler.name,
        key,
        others[0] if others else "",
        attributes,
        hinted_rule(key, codecs[key], None),
        has_binary_key=bytes in key_types,
        has_int_key=int in key_types and str not in key_types,
        has_binary_value=bytes in value_types,
        takes_tombstones=not others or NoneType in value_types,
        has_binary_headers="headers" in attributes and bytes in get_args(codecs["headers"].type),
    )


class MessageRouter:
    """The conversion of a topic's messages to entries of the inbox. `accepted_drops` are by handler."""

    def __init__(self, source: TopicSource, accepted_drops: Mapping[str, Collection[str]], marks: MarkLog) -> None:
        self._topic, self._marks = source.topic, marks
        self._announced: dict[bytes, AnnouncedKind] = {}
        self._readers = {
            kind.encode(): _MessageReader(
                form_of(handler), _checked_type(handler), accepted_drops[handler.name], source.topic.label, marks
            )
            for kind, handler in source.handlers.items()
        }
        self._other = self._readers.get(ANY_KIND.encode())
        forms = [each.form for each in self._readers.values()]
        self.routes_by_text = len({(each.rule.key_type, each.has_int_key, each.has_binary_key) for each in forms}) > 1
        """True if the handlers take the key in different types, and so would route it differently."""
        self.unseen_kinds = {kind for kind in self._readers if kind}
        """The kinds that have a handler, and have had no message."""
        self.skipped: Counter[bytes] = Counter()
        """The number of messages of the first kinds that have no handler."""

    def may_skip(self, message: KafkaMessage) -> bool:
        """Return True unless a message is sure to have a handler in this code."""
        return self._other is None and (
            message.headers.get(headers.TYPE) not in self._readers or is_structured(message)
        )

    def expect(self, announced: Sequence[AnnouncedKind]) -> None:
        """Keep the messages of these kinds for a later release. Of two announcements, the later one counts."""
        self._announced = {each.kind.encode(): each for each in announced if each.alias == self._topic.alias}

    def entry_for(self, message: KafkaMessage) -> bytes:
        """Return the inbox message that runs a message's handler, or no bytes if its kind has none."""
        problem = "The name of a header is not UTF-8." if message.has_invalid_headers else ""
        if is_structured(message) and has_json_envelope(message):
            try:
                message = in_binary_mode(message)
            except ValueError as error:
                problem = str(error)
        kind = message.headers.get(headers.TYPE, b"")
        reader, time_ns = self._readers.get(kind, self._other), _time_ns_of(message)
        self.unseen_kinds.discard(kind)
        awaited = None if reader else self._announced.get(kind) or self._announced.get(ANY_KIND.encode())
        if awaited is not None:
            reader = _MessageReader(awaited.form, None, (), self._topic.label, self._marks)
        if reader is not None and not problem:
            try:
                arguments = reader.arguments_for(message, time_ns, self._topic.name)
            except ValueError as error:
                arguments = self._unreadable(message, str(error))
        elif reader is None and kind:
            if kind in self.skipped or len(self.skipped) < _KINDS_COUNTED_MAX:
                self.skipped[kind] += 1
            return b""
        else:
            reader = reader or next(iter(self._readers.values()))
            problem = problem or f"It lacks the header {headers.TYPE}, and all handlers name kinds."
            arguments = self._unreadable(message, problem)
        if self._topic.ordered_by != "key":
            lane = encode_key(f"{self._topic.label}/{message.partition}").hex()
        elif self.routes_by_text:
            lane = key_of_text(None if message.key is None else message.key.decode(errors="backslashreplace"))
        else:
            lane = reader.form.rule.key_of(arguments)
        seed = with_time(self._identity_of(message), time_ns)
        if awaited is not None:
            arguments = with_doubts(arguments, Doubts(awaits=(awaited.alias, awaited.kind, awaited.after)))
        return InboxEntry(reader.form.command, msgspec.Raw(arguments), lane, seed=seed).encoded()

    def _identity_of(self, message: KafkaMessage) -> bytes:
        label, source, id_ = self._topic.label, message.headers.get(headers.SOURCE), message.headers.get(headers.ID)
        if source and id_ and self._topic.deduplicate_s:
            return _IDENTIFIED + checksum(msgspec.msgpack.encode((label, source, id_)))
        return checksum(msgspec.msgpack.encode((label, message.partition, message.offset, message.time_ms)))

    def _unreadable(self, message: KafkaMessage, reason: str) -> bytes:
        """Return the arguments for a message that must fail. They have its content, if that fits."""
        place = f"{_place_of(message, self._topic.name)} can't be read."
        members: dict[str, object] = {_UNREADABLE: f"{place} {reason}"}
        with_content = msgspec.json.encode(members | {"key_base64": message.key, "value_base64": message.value})
        return with_content if len(with_content) <= KAFKA_MESSAGE_BYTES_MAX else msgspec.json.encode(members)


def _checked_type(handler: Command[Any, Any]) -> Declared | None:
    """Return the type of a handler's value, if it has fields with defaults."""
    reader = event_reader(handler)
    return reader.declared if reader and any(each.optional for each in read_objects(reader.declared)) else None


class _MessageReader:
    """The conversion of messages to one handler's arguments. It looks for renamed members of the `checked` type."""

    def __init__(
        self, form: MessageForm, checked: Declared | None, accepted: Collection[str], label: str, marks: MarkLog
    ) -> None:
        self.form, self._checked = form, checked
        self._accepted, self._label, self._marks = accepted, label, marks
        self._checks: dict[bytes, MemberCheck] = {}

    def arguments_for(self, message: KafkaMessage, time_ns: int, topic: str) -> bytes:
        """Return the handler's arguments, which are validated when it runs. Raises ValueError if there are none."""
        values: dict[str, object] = {}
        data = None
        if message.value is None and not self.form.takes_tombstones:
            values[_TOMBSTONE] = _place_of(message, topic)
        values[self.form.key] = self._key_of(message.key)
        if self.form.value:
            is_json = message.value is not None and not self.form.has_binary_value
            if is_json and is_structured(message):
                raise ValueError("Its CloudEvent has another format than JSON. Annotate the value as `bytes`.")
            values[self.form.value], data = _json_in(message.value or b"") if is_json else (message.value, None)
        for name in self.form.attributes:
            values[name] = self._attribute(name, message, time_ns)
        arguments = msgspec.json.encode(values)
        if len(arguments) > KAFKA_MESSAGE_BYTES_MAX:
            raise ValueError(
                f"It has {len(arguments):,} bytes as JSON, over the limit of {KAFKA_MESSAGE_BYTES_MAX:,}."
            )
        if self._checked is not None and (lost := self._check_for(message, self._checked).renamed(data)):
            return with_doubts(arguments, Doubts(lost))
        return arguments

    def _check_for(self, message: KafkaMessage, declared: Declared) -> MemberCheck:
        kind = message.headers.get(headers.TYPE, b"")
        if kind not in self._checks:
            kind = kind[:200] if len(self._checks) < _KINDS_CHECKED_MAX else b""
        if kind not in self._checks:
            scope = self._label, kind.decode(errors="backslashreplace")
            self._checks[kind] = MemberCheck(declared, self._accepted, scope, self._marks)
        return self._checks[kind]

    def _key_of(self, key: bytes | None) -> object:
        if key is None or self.form.has_binary_key:
            return key
        if _BINARY_KEY.match(key):
            raise ValueError(
                "Its key is binary, as with a schema registry's prefix. To take any key, annotate it as `bytes`."
            )
        try:
            text = key.decode()
        except UnicodeDecodeError:
            raise ValueError("Its key is not UTF-8. To take any key, annotate it as `bytes`.") from None
        return int(text) if self.form.has_int_key and _INTEGER.fullmatch(text) else text

    def _attribute(self, name: str, message: KafkaMessage, time_ns: int) -> object:
        match name:
            case "headers" if self.form.has_binary_headers:
                return message.headers
            case "headers":
                return {name: value.decode(errors="backslashreplace") for name, value in message.headers.items()}
            case "kind":
                return message.headers.get(headers.TYPE, b"").decode(errors="backslashreplace")
            case "time":
                return moment_of(time_ns)
            case "trace":
                return headers.trace_in(message.headers)
        return getattr(message, name)


def _place_of(message: KafkaMessage, topic: str) -> str:
    return f"The message at offset {message.offset} of {topic}/{message.partition}"


def _json_in(value: bytes) -> tuple[msgspec.Raw, Any]:
    """Return a value as a member of the arguments, and decoded. Raises ValueError unless it is one JSON value."""
    json = value.removeprefix(BOM_UTF8)
    try:
        data = msgspec.json.decode(json)
    except (ValueError, RecursionError) as error:
        hint = " It may have the prefix of a schema registry." if value.startswith(b"\0") else ""
        raise ValueError(
            f"Its value is not JSON ({error}).{hint} To take any value, annotate it as `bytes`."
        ) from None
    # The inbox parses it again at every replay, where the stack may be deeper.
    if json.count(b"[") + json.count(b"{") > NESTING_MAX and _depth_of(json) > NESTING_MAX:
        raise ValueError(f"Its value is nested deeper than the limit of {NESTING_MAX} levels.")
    return msgspec.Raw(json), data


def _depth_of(json: bytes) -> int:
    """Return the nesting depth of valid JSON. Its decoded value would lack the members that it repeats."""
    brackets = _JSON_STRING.sub(b"", json).translate(None, _NO_BRACKETS)
    return max(accumulate(1 if each in b"[{" else -1 for each in brackets), default=0)


def _time_ns_of(message: KafkaMessage) -> int:
    """Return the time of a CloudEvent, which may have waited for Kafka, or else the message's timestamp."""
    time_ns = message.time_ms * 1_000_000
    if text := message.headers.get(headers.TIME):
        with suppress(ValueError):
            # RFC 3339 allows a lower-case `t` and `z`, and a leap second.
            moment = datetime.fromisoformat(_LEAP_SECOND.sub("59.999999", text.decode().upper()))
            if moment.tzinfo is not None:
                time_ns = round(moment.timestamp() * 1_000_000) * 1_000
    return min(max(time_ns, 0), _TIME_MAX_NS)


def is_unreadable(call: Call) -> bool:
    """Return True for the call of a message that its handler couldn't take when it arrived."""
    return split_doubts(call.arguments)[0].startswith(_MARKED)


def run_topic_handler(
    code: Subscriber,
    source: TopicSource,
    handler: Command[Any, Any],
    accepted_drops: Collection[str],
    call: Call,
    transaction: Transaction,
    *_: object,
) -> bytes:
    """Run a message's handler, unless the message repeats one that has taken effect. No migration converts it."""
    arguments, doubts = split_doubts(call.arguments)
    if doubts.awaits:
        kind, after = doubts.awaits[1:]
        if (own := source.handlers.get(kind) or source.handlers.get(ANY_KIND)) is not handler:
            if own is not None or is_deployed_by(code, after):
                raise AwaitedHandler(f"The deployed code doesn't give it the messages {kind!r}.")
            # The release that announced the kind was withdrawn, and a later one doesn't handle it.
            transaction.commit()
            return b"null"
    if arguments.startswith(_MARKED):
        arguments = _tombstone_arguments(handler, msgspec.json.decode(arguments))
    identity, kept_s = without_time(transaction.seed), source.topic.deduplicate_s
    if kept_s and identity.startswith(_IDENTIFIED):
        parts = _parts_of(handler, arguments)
        content = [_checksum_of(handler, [*map(_normalized, parts)])]
        earlier = claim_key_for(transaction, identity.hex(), content, kept_s=kept_s)
        # Release 0.9.0 stored no checksum, and 0.10.0 that of the bytes as they came.
        if earlier is not None and earlier in (content, [], [_checksum_of(handler, parts)]):
            transaction.commit()
            return b"null"
        if earlier is not None:
            raise Refuse("reused_id", _REUSED_ID, 409)
    if doubts.lost:
        try:
            refuse_lost_fields(handler, accepted_drops, arguments, doubts, "This message")
        except Unconvertible as error:
            raise handler.unreadable(error) from error
    return handler.run(transaction, arguments, True)


def _parts_of(handler: Command[Any, Any], arguments: bytes) -> list[bytes]:
    """Return the JSON of a call's key, value and kind. A repeat may have another offset, time or trace."""
    parameters = handler.signature.parameters
    return [
        bytes(value)
        for name, value in _MEMBERS.decode(arguments).items()
        if name == "kind" or name not in parameters or parameters[name].kind is not Parameter.KEYWORD_ONLY
    ]


def _normalized(json: bytes) -> bytes:
    """Return JSON without its spacing and its order of members, which may differ when a producer sends it again."""
    return msgspec.json.encode(decode_exactly(json), order="sorted")


def _checksum_of(handler: Command[Any, Any], parts: list[bytes]) -> bytes:
    return checksum(msgspec.msgpack.encode((handler.name, parts)))[:8]


def _tombstone_arguments(handler: Command[Any, Any], members: dict[str, Any]) -> bytes:
    """Return the arguments of a tombstone that the handler takes by now. Raises Refuse for any other marked call."""
    if _UNREADABLE in members:
        raise Refuse("invalid_message", f"{members[_UNREADABLE]} {SEND_AGAIN}", 422)
    place = members.pop(_TOMBSTONE)
    arguments = msgspec.json.encode(members)
    try:
        handler.arguments.decode(arguments)
    except Refuse as refusal:
        advice = "To take tombstones, add `| None` to the annotation of the value."
        raise Refuse(refusal.code, f"{place} is a tombstone. {advice} {refusal.detail}", 422) from None
    return arguments
