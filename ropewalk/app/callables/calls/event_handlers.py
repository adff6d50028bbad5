"""Event handlers: the internal commands that `App.subscribe` defines, and the call that an event becomes.

Checked by: tests/app/node/background/test_connected.py, tests/app/callables/test_stored_results.py
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from functools import lru_cache
from typing import Any, Final, NamedTuple, Protocol

import msgspec

from ropewalk.app.callables.calls.contracts import HandlerContract, listed_in
from ropewalk.app.callables.calls.doubts import (
    NO_DOUBTS,
    Doubts,
    check_lost,
    default_advice,
    split_doubts,
    with_doubts,
)
from ropewalk.app.callables.calls.event_fields import HandlerField, declared_fields, is_absent, lacking_type
from ropewalk.app.callables.calls.functions import Command
from ropewalk.app.callables.json_types import with_types
from ropewalk.app.callables.sealed_events import sealed_copy
from ropewalk.app.database.evolution import old_stamps
from ropewalk.app.database.evolution.chain import Unconvertible
from ropewalk.app.database.evolution.conversion import EVENT, Loader, convert
from ropewalk.app.database.evolution.labels import VALIDATED
from ropewalk.app.database.evolution.missed_changes import Deploy
from ropewalk.app.database.evolution.stamps import TOO_MANY_TYPES, AppCode, AppStamp, Declared, Stamp, decoded
from ropewalk.app.database.key_placement.routing import hinted_rule, key_of_text
from ropewalk.app.database.messages import Call
from ropewalk.app.database.rows.arguments.codecs import to_json
from ropewalk.app.database.rows.codec import TAG_BYTES
from ropewalk.app.database.rows.serialization.data_keys import opened_json
from ropewalk.app.database.rows.serialization.encodings import EncodingError
from ropewalk.app.database.transactions.inbox import InboxEntry
from ropewalk.app.database.transactions.queue import moment_of
from ropewalk.app.database.transactions.seeds import time_of, with_time
from ropewalk.app.database.transactions.transaction import Parked, Transaction
from ropewalk.app.errors import AppUsageError, line_of
from ropewalk.core.codec import checksum
from ropewalk.core.event_fields import ReadField
from ropewalk.core.old_marks import has_argument_marks
from ropewalk.core.sealed_values import SEALED_MEMBER
from ropewalk.core.signatures import signature_of
from ropewalk.events.messages import ReceivedEvent

_ATTRIBUTES: Final = ("kind", "time", "trace")
_SEALED: Final = SEALED_MEMBER.encode()
_MIGRATION: Final = "migration"
"""The attribute that only the run adds, since the code that retries a dead letter may be the first to take it."""
_UNKNOWN: Final = Stamp()
_MEMBERS: Final = msgspec.json.Decoder(dict[str, msgspec.Raw])


class EventSource(msgspec.Struct, frozen=True):
    """An app or service with the options of `App.subscribe`. Without `at`, it runs on the same nodes."""

    name: str
    at: str | Sequence[str]
    after: Mapping[str, int]
    accept_missed: bool
    renamed_from: str | None = None
    is_strict: bool = False

    @property
    def names(self) -> set[str]:
        """Its name, and the former one if it is renamed."""
        return {self.name, self.renamed_from or self.name}


class AnnouncedHandler(msgspec.Struct, frozen=True):
    """A handler of a release that has started when the last deployed one was `after`."""

    name: str
    contract: HandlerContract
    after: bytes


class AwaitedHandler(Parked):
    """An event of a kind that only a later release gives to its handler."""


class Subscriber(AppCode, Protocol):
    """The part of an app's `Registry` that describes its subscriptions."""

    sources: dict[str, EventSource]
    handlers: dict[tuple[str, str], Command[Any, Any]]
    accepted_drops: dict[str, Collection[str]]
    accepted_conversions: dict[str, Collection[int]]

    def source_of(self, handler: str) -> AppCode | None:
        """Return the app whose events a command handles, if it runs on the same nodes."""
        ...

    def app_named(self, name: str) -> AppCode | None:
        """Return the code of an app, if this process has it."""
        ...


class EventReader(NamedTuple):
    """The parameter of a handler that takes an event's data."""

    parameter: str
    declared: Declared
    loader: Loader

    def data_in(self, arguments: bytes) -> bytes:
        """Return the event's data in a handler's arguments."""
        return bytes(_MEMBERS.decode(arguments).get(self.parameter, b"null"))


def check_handler(function: Callable[..., Any]) -> None:
    """Raise AppUsageError unless an event can supply a function's parameters."""
    parameters = signature_of(function).parameters
    named = {name for name, each in parameters.items() if each.kind is each.KEYWORD_ONLY}
    if len(parameters) - len(named) not in (1, 2) or not named.issubset((*_ATTRIBUTES, _MIGRATION)):
        mistake = "A handler takes the event's subject, and optionally its data. After `*` it may take"
        raise AppUsageError(f"{mistake} `kind`, `time`, `trace` and `migration`.", where=line_of(function))


def handler_contracts(code: Subscriber) -> dict[str, HandlerContract]:
    """Describe an app's handlers, by name."""
    contracts: dict[str, HandlerContract] = {}
    for event, handler in code.handlers.items():
        parameters = handler.signature.parameters
        positional = [name for name, each in parameters.items() if each.kind is not each.KEYWORD_ONLY]
        attributes = [name for name in _ATTRIBUTES if name in parameters]
        rule = hinted_rule(positional[0], handler.codecs[positional[0]], None)
        contracts.setdefault(
            handler.name, HandlerContract([], positional, attributes, rule, code.release)
        ).events.append(event)
    return contracts


def handlers_by_event(code: Subscriber) -> dict[tuple[str, str], tuple[str, HandlerContract]]:
    """Return the handlers by source and kind, and those that later releases have added, whose events then wait."""
    later = {
        name: handler
        for schema in code.stored_schemas.values()
        for name, listed in listed_in(schema.contracts).items()
        if (handler := listed[-1].handler) and not code.has_function(name) and code.is_newer(handler.release, schema)
    }
    return {event: (name, each) for name, each in (later | handler_contracts(code)).items() for event in each.events}


def sources_routed_by_text(code: Subscriber) -> set[str]:
    """Return the sources whose handlers take the subject in different types, and so would give it different keys."""
    types: dict[str, set[type]] = {}
    for (source, _), (_, handler) in code.derived[handlers_by_event, code].items():
        types.setdefault(source, set()).add(handler.rule.key_type)
    return {source for source, each in types.items() if len(each) > 1}


def is_deployed_by(code: Subscriber, release: bytes) -> bool:
    """Return True if this code is a release, or was first deployed before it."""
    # Not `is_newer`: an announcement must not bind all code that follows a rollback.
    own, orders = code.release, [each.releases for each in code.stored_schemas.values()]
    return release == own or any(own in each and release in each[each.index(own) :] for each in orders)


def message_for(
    code: Subscriber,
    source: str,
    event: ReceivedEvent,
    trace: Mapping[str, str],
    stamp: bytes,
    seed: bytes = b"",
    doubts: Doubts = NO_DOUBTS,
    announced: AnnouncedHandler | None = None,
) -> bytes:
    """Return the inbox message that runs an event's handler, if it has one. Its arguments are validated only then."""
    if (found := code.derived[handlers_by_event, code].get((source, event.kind))) is None:
        if announced is None:
            return b""
        found, doubts = (announced.name, announced.contract), Doubts(awaits=(source, event.kind, announced.after))
    command, handler = found
    positional, rule = handler.positional, handler.rule
    attributes = zip(_ATTRIBUTES, (event.kind, moment_of(event.time_ns), trace), strict=True)
    values: dict[str, object] = {name: value for name, value in attributes if name in handler.attributes}
    values |= zip(positional, (event.subject, event.data), strict=False)
    if len(positional) > 1:
        classes = code.derived[_encoding_classes_of, code, command]
        values[positional[1]] = msgspec.Raw(sealed_copy(to_json(event.data), stamp, classes))
    if rule.kind == "int":
        with suppress(ValueError):
            values[positional[0]] = int(event.subject)
    arguments = to_json(values)
    seed = with_time(seed or checksum(to_json((event.log, event.number, event.time_ns))), event.time_ns)
    is_by_text = source in code.derived[sources_routed_by_text, code]
    key = key_of_text(event.subject) if is_by_text else rule.key_of(arguments)
    return InboxEntry(command, msgspec.Raw(with_doubts(arguments, doubts)), key, seed=seed, stamp=stamp).encoded()


def _encoding_classes_of(code: Subscriber, command: str) -> list[type]:
    """Return the classes with `Encoded` fields in which a handler takes its events."""
    handlers = [each for each in code.handlers.values() if each.name == command]
    codecs = [codec for each in handlers[:1] for codec in each.codecs.values()]
    return [cls for codec in codecs for cls in (*codec.encoding_classes, *codec.secrets)]


@lru_cache(1_024)
def event_reader(handler: Command[Any, Any]) -> EventReader | None:
    """Return the reader of a handler's events, or None if it takes no data."""
    names = [name for name, each in handler.signature.parameters.items() if each.kind is not each.KEYWORD_ONLY]
    if len(names) < 2:
        return None
    codec = handler.codecs[names[1]]
    return EventReader(names[1], Declared.of_codec(handler.code, codec), Loader(codec.load_tagged, codec.load, list))


def fields_read_by(code: Subscriber, handler: Command[Any, Any]) -> list[HandlerField]:
    """Return the fields that a handler takes from its events, except those that the source may drop."""
    if (reader := event_reader(handler)) is None:
        return []
    # A validator may build the fields from others.
    may_reshape = handler.codecs[reader.parameter].may_reshape
    return [
        HandlerField(each.field, each.is_required and not may_reshape)
        for each in declared_fields(reader.declared)
        if each.is_required or each.field.path not in code.accepted_drops[handler.name]
    ]


def droppable_fields(code: Subscriber, handler: Command[Any, Any]) -> list[ReadField]:
    """Return a handler's fields with defaults that `accept_dropped` lists."""
    if (reader := event_reader(handler)) is None:
        return []
    optional = [each.field for each in declared_fields(reader.declared) if not each.is_required]
    return [each for each in optional if each.path in code.accepted_drops[handler.name]]


def is_event(code: Subscriber, call: Call) -> bool:
    """Return True if a call from the inbox has an event, and not the arguments of another app's `enqueue`."""
    if call.stamp:
        return bool(decoded(call.stamp).source)
    return not has_argument_marks(call.arguments) and any(each.name == call.name for each in code.handlers.values())


def converted_event(
    code: Subscriber, handler: Command[Any, Any], call: Call, unstamped: Stamp, deploy: Deploy | None = None
) -> bytes:
    """Return a handler's arguments after the migrations of their event's source. Raises Unconvertible."""
    stamp: bytes | Stamp = call.stamp or unstamped
    call = _opened(code, handler, call)
    source = code.app_named(decoded(call.stamp).source) if call.stamp else code.source_of(handler.name)
    arguments = call.arguments
    if _takes_migration(handler):
        number = source.chain.number if source else decoded(call.stamp).app.number if call.stamp else 0
        arguments = to_json(_MEMBERS.decode(arguments) | {_MIGRATION: number})
    if (reader := event_reader(handler)) is None or (source is None and not call.stamp):
        return arguments
    if source is None:
        # Only its types are of use without its source's code.
        stamp = msgspec.structs.replace(decoded(call.stamp), app=AppStamp(code.chain.number), others=[], modules={})
    if not (data := reader.data_in(arguments)).startswith((b"{", b"[")) and not call.stamp:
        return arguments
    json = convert(
        data, stamp, reader.declared, EVENT, reader.loader, writer=source, deploy=deploy if source else None
    ).json
    if json is data:
        return arguments
    arguments = to_json(_MEMBERS.decode(arguments) | {reader.parameter: msgspec.Raw(json)})
    if (codec := handler.codecs[reader.parameter]).has_unions and json.count(TAG_BYTES) > data.count(TAG_BYTES):
        # The handler's own library would ignore the tags, and take the first member that fits.
        return _with_value(handler, reader, arguments, codec.load_tagged(json))
    return arguments


def _with_value(handler: Command[Any, Any], reader: EventReader, arguments: bytes, value: object) -> bytes:
    """Return a handler's arguments with a validated value for its event."""
    stored = msgspec.Raw(handler.codecs[reader.parameter].exact.dump(value))
    return to_json(_MEMBERS.decode(arguments) | {VALIDATED: {reader.parameter: stored}})


@lru_cache(1_024)
def _takes_migration(handler: Command[Any, Any]) -> bool:
    parameter = handler.signature.parameters.get(_MIGRATION)
    return parameter is not None and parameter.kind is parameter.KEYWORD_ONLY


def without_doubts(call: Call) -> tuple[Call, Doubts]:
    """Return the call of an event or a message with only its handler's arguments, and its doubts."""
    arguments, doubts = split_doubts(call.arguments)
    return call if doubts is NO_DOUBTS else msgspec.structs.replace(call, arguments=arguments), doubts


def refuse_lost_fields(
    handler: Command[Any, Any], accepted: Collection[str], arguments: bytes, doubts: Doubts, what: str
) -> None:
    """Raise Unconvertible if a handler would read the default of a field that its source has renamed or dropped."""
    if doubts.lost and (reader := event_reader(handler)) is not None:
        check_lost(doubts.lost, reader.declared, accepted, msgspec.json.decode(reader.data_in(arguments)), what)


def _opened(code: Subscriber, handler: Command[Any, Any], call: Call) -> Call:
    """Return a handler's call with its event in the clear. Raises Unconvertible."""
    if _SEALED not in call.arguments or (reader := event_reader(handler)) is None:
        return call
    try:
        data = msgspec.Raw(opened_json(reader.data_in(call.arguments), code.encodings))
    except EncodingError as error:
        raise Unconvertible(f"The event can't be read. {error}.") from error
    return msgspec.structs.replace(
        call, arguments=to_json(_MEMBERS.decode(call.arguments) | {reader.parameter: data})
    )


def _with_event_types(handler: Command[Any, Any], arguments: bytes, stamp: bytes) -> bytes:
    """Return a handler's arguments with the types that its event has had inside `Any`. Raises Unconvertible."""
    reader, types = event_reader(handler), decoded(stamp).types
    if not types or reader is None or not (codec := handler.codecs[reader.parameter]).has_any:
        return arguments
    if types == TOO_MANY_TYPES:
        raise Unconvertible("The event has too many different types. Take it in a type without Any.")
    value = with_types(handler.arguments.decode(arguments)[reader.parameter], codec.exact.forms[0], types)
    return _with_value(handler, reader, arguments, value)


def run_handler(
    code: Subscriber, handler: Command[Any, Any], call: Call, arrived_ns: int, transaction: Transaction, *_: object
) -> bytes:
    """Run a handler, after the migrations that its event has missed."""
    unstamped, (call, doubts) = _UNKNOWN, without_doubts(call)
    if doubts.awaits and (own := code.handlers.get(doubts.awaits[:2])) is not handler:
        if own is not None or is_deployed_by(code, doubts.awaits[2]):
            raise AwaitedHandler(f"The deployed code doesn't give it the events {doubts.awaits[1]!r}.")
        # The release that announced the kind was withdrawn, and a later one doesn't handle it.
        transaction.commit()
        return b"null"
    if not call.stamp and (source := code.source_of(handler.name)) and handler.arguments.declared.classes:
        # The event's own time counts too, since the source's clock may be ahead.
        unstamped = old_stamps.of_event(source, max(arrived_ns, time_of(transaction.seed)), transaction.time_ns)
    try:
        json = converted_event(code, handler, call, unstamped)
        if call.stamp and (unwritten := code.derived[_unwritten_fields, code, handler, call.stamp]):
            _refuse_defaults(handler, unwritten, json, decoded(call.stamp).source)
        if doubts is not NO_DOUBTS or code.accepted_conversions.get(handler.name):
            refuse_lost_fields(handler, code.accepted_drops.get(handler.name, ()), json, doubts, "This event")
            _refuse_other_meaning(code, handler, call.stamp, doubts)
        if call.stamp:
            json = _with_event_types(handler, json, call.stamp)
    except Unconvertible as error:
        raise handler.unreadable(error) from error
    return handler.run(transaction, json, True)


def _refuse_other_meaning(code: Subscriber, handler: Command[Any, Any], stamp: bytes, doubts: Doubts) -> None:
    """Raise Unconvertible if an event has had another set of its source's conversions than a handler expects."""
    if not stamp or code.app_named((types := decoded(stamp)).source) is not None:
        return
    accepted = code.accepted_conversions.get(handler.name, ())
    if new := [each for each in doubts.converted if each not in accepted]:
        raise Unconvertible(
            f"Migration {new[0]} of {types.source} has a `convert`, which may have changed the meaning of this "
            f"event's data, such as a unit. Adapt the handler, and add accept_converted={sorted({*accepted, *new})}."
        )
    missed = [*doubts.unconverted, *(each for each in accepted if each > types.app.number)]
    if missed and not _takes_migration(handler):
        raise Unconvertible(
            f"This event lacks migration {min(missed)} of {types.source}, whose `convert` the handler expects. "
            "Add the parameter `*, migration: int`, and convert the data of events with a lower number."
        )


def _unwritten_fields(code: Subscriber, handler: Command[Any, Any], stamp: bytes) -> dict[ReadField, str]:
    """Return a strict handler's fields with defaults that an event's type lacks, each with that type in words."""
    is_strict = any(code.sources[source].is_strict for (source, _), each in code.handlers.items() if each is handler)
    if not is_strict or (reader := event_reader(handler)) is None:
        return {}
    droppable = code.accepted_drops[handler.name]
    optional = [each.field for each in declared_fields(reader.declared) if not each.is_required]
    types = {each: lacking_type(decoded(stamp), reader.declared, each) for each in optional}
    return {field: words for field, words in types.items() if words and field.path not in droppable}


def _refuse_defaults(
    handler: Command[Any, Any], unwritten: Mapping[ReadField, str], arguments: bytes, source: str
) -> None:
    """Raise Unconvertible if an unwritten field would get its default. The source's migrations may have set it."""
    reader = event_reader(handler)
    data = reader and msgspec.json.decode(reader.data_in(arguments))
    for field, written_type in unwritten.items():
        if is_absent(data, field):
            raise Unconvertible(
                f"This event of {source} lacks `{field.path}`. {written_type} {default_advice(field.path)}"
            )
