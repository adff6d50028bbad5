"""The kinds of event that an app declares, and the publishing of an event.

    placed = app.event("placed", Placed)
    placed.publish(order.id, Placed(euros=10))

Promise:    an app that declares any kind publishes only declared kinds, with the fields of their types.
Checked by: tests/app/callables/test_declared_events.py
"""

from collections.abc import Mapping
from functools import cached_property, lru_cache
from typing import Any, Final, Protocol, overload

import msgspec
from msgspec.structs import replace

from ropewalk.app.callables.calls.event_fields import PlacedClass, classes_in
from ropewalk.app.callables.calls.results import declared_members
from ropewalk.app.callables.calls.secret_copies import pass_secret
from ropewalk.app.callables.json_types import types_of
from ropewalk.app.database.evolution.shapes import name_of
from ropewalk.app.database.evolution.stamps import AppCode, Declared, decoded, encoded, undeclared
from ropewalk.app.database.rows.arguments.codecs import INVALID, Codec, reason_of, to_finite_json, to_json
from ropewalk.app.database.rows.arguments.layouts import layout_of, rewritten
from ropewalk.app.database.rows.models.classes import has_fields
from ropewalk.app.database.rows.models.forms import NATIVE
from ropewalk.app.database.rows.serialization.encodings import encoding_classes
from ropewalk.app.database.rows.serialization.records import tag_of_class
from ropewalk.app.database.rows.serialization.sealed_values import sealed_json
from ropewalk.app.database.transactions.seeds import next_event_seed
from ropewalk.app.database.transactions.transaction import current
from ropewalk.app.errors import AppUsageError, user_line
from ropewalk.coordination.jobs.messages import RELEASE_BYTES
from ropewalk.core.codec import encode_value
from ropewalk.core.event_fields import path_below
from ropewalk.core.json_layouts import Layout
from ropewalk.core.machine import Event

_LEFT_BEHIND_MAX: Final = 4
"""The rolled-back releases that each event names. A handler takes a field of an unnamed one for dropped."""


class Publisher(AppCode, Protocol):
    """The part of an app's `Registry` that describes its events."""

    @property
    def event_kinds(self) -> Mapping[str, EventKind[Any]]:
        """The declared kinds, by name."""
        ...


class EventKind[Data]:
    """A kind of event, with the type of its data. Made by `app.event`."""

    def __init__(self, code: Publisher, kind: str, data_type: object) -> None:
        self.kind = kind
        self._code, self._type, self._line = code, data_type, user_line()

    def __repr__(self) -> str:
        return f"<EventKind {self.kind}>"

    @overload
    def publish(self: EventKind[None], subject: str) -> None: ...
    @overload
    def publish(self, subject: str, data: Data) -> None: ...
    def publish(self, subject: str, data: object = None) -> None:
        """Publish an event of this kind, if and when this command commits."""
        publish(self._code, self.kind, subject, data)

    @cached_property
    def codec(self) -> Codec:
        """The codec of the data. Raises AppUsageError if the type has no JSON form."""
        try:
            codec = Codec(self._type, f"{self._code.name}.{self.kind}")
            _ = codec.json_schema
        except (TypeError, NameError) as error:
            mistake = f"The data of the event {self.kind!r} can't be published: {error}."
            raise AppUsageError(mistake, where=self._line) from error
        return codec

    def encode(self, data: object) -> tuple[object, bytes]:
        """Return an event's data, and its JSON with only the declared fields. Raises AppUsageError if it is unfit."""
        codec, reason = self.codec, ""
        try:
            if codec.is_plain:
                # This checks the bounds. Validators have run already, and need not be repeatable.
                loaded = codec.load(json := to_finite_json(data))
                if codec.fits(data):
                    # A subclass or a dict may have more fields than the declared type.
                    is_whole = not codec.classes or (narrowed := to_json(loaded)) == json
                    return (data, json) if is_whole else (loaded, narrowed)
            elif codec.fits(data):
                if codec.is_pydantic:
                    return data, to_finite_json(data, codec.dump)
                return data, rewritten(to_finite_json(data), self._layout, declared_members)
        except INVALID as error:
            reason = f" {reason_of(error).rstrip('.')}."
        declared = self._type.__name__ if isinstance(self._type, type) else self._type
        raise AppUsageError(
            f"The event {self.kind!r} is declared with data of type {declared} ({self._line}), "
            f"and this {type(data).__name__} doesn't fit.{reason}"
        )

    @cached_property
    def _layout(self) -> Layout:
        return layout_of(self._type)


def publish(code: Publisher, kind: str, subject: str, data: object) -> None:
    """Add an event to the running command."""
    transaction = current("app.publish(…) is called")
    transaction.check_writable("publish events")
    try:
        if not (isinstance(kind, str) and isinstance(subject, str) and kind.encode()):
            raise TypeError("its kind and its subject must be text")
        kind, subject = str.__str__(kind), subject.encode().decode()
        if not (declared := code.event_kinds):
            json = to_finite_json(data)
        elif kind in declared:
            data, json = declared[kind].encode(data)
            if secrets := declared[kind].codec.secrets:
                pass_secret(code, secrets)
        else:
            raise AppUsageError(
                f"{code.name} has not declared the event {kind!r}. "
                f"Use one of {', '.join(map(repr, declared))}, or add app.event({kind!r}, …)."
            )
        plain = msgspec.json.decode(json)
        stamp = b"" if type(data) in NATIVE or type(data) is float else undeclared(code).stamp_of(data)
        if stamp:
            stamp = code.derived[_stamp, code, kind, stamp]
            is_untyped = declared[kind].codec.has_any if declared else not has_fields(type(data))
            types = types_of(data) if is_untyped and plain != data else None
            if classes := encoding_classes(data):
                plain = msgspec.json.decode(sealed_json(json, classes))
            if types or classes:
                stamp = _extended(stamp, to_json(types), tuple(classes))
        stored = encode_value(plain)
    except INVALID as error:
        raise AppUsageError(f"This event can't be published: {error}.") from error
    transaction.inherited_bytes += len(stamp)
    transaction.events.append(Event(kind, subject, stored, stamp, next_event_seed(transaction, kind, subject)))


@lru_cache(256)
def _extended(stamp: bytes, types: bytes, classes: tuple[type, ...]) -> bytes:
    """Return an event's stamp with the types that its JSON lacks, and the classes that seal it."""
    whole = replace(decoded(stamp), types=msgspec.json.decode(types), sealed_by=[*map(tag_of_class, classes)])
    return stamp[:RELEASE_BYTES] + encoded(whole)


def _stamp(code: Publisher, kind: str, plain: bytes) -> bytes:
    """Add to the stamp of an event's data what a subscriber can't learn without the source's code."""
    stamp, dicts = decoded(plain), list[PlacedClass]()
    if kind in code.event_kinds:
        declared = Declared.of_codec(code, code.event_kinds[kind].codec)
        names = {name_of(key) for key in declared.shapes if key not in declared.classes}
        dicts = [each for each in classes_in(declared.root, declared.shapes) if each.name in names]
    members: dict[str, list[str]] = {}
    for each in dicts:
        members.setdefault(each.path, []).extend(each.shape.fields)
    converted: dict[int, list[str]] = {}
    for cls in (*classes_in(stamp.actual, stamp.shapes), *dicts):
        for migration in code.chain.concerning({cls.name, *cls.shape.bases}):
            if migration.convert:
                # A later rename, or an alias, gives a changed field another name.
                changes = migration.changes if {*(migration.changes or [""])} <= cls.shape.fields.keys() else None
                paths = [path_below(cls.path, each) for each in sorted(changes)] if changes else [cls.path]
                converted.setdefault(migration.number, []).extend(paths)
    is_rolled_back = any(code.release in each.releases[:-1] for each in code.stored_schemas.values())
    newer = dict.fromkeys(each.hex() for one in code.stored_schemas.values() for each in one.newer_than(code.release))
    whole = replace(stamp, dicts=members, converted=converted, is_rolled_back=is_rolled_back)
    whole = replace(whole, left_behind=[*newer][-_LEFT_BEHIND_MAX:])
    return plain if whole == stamp else plain[:RELEASE_BYTES] + encoded(whole)
