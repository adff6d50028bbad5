"""The check that a handler doesn't read a default in place of a field that its source has renamed or dropped.

A field with a default may be absent for ever. So the subscriber marks the fields that its source has had. A field
is *lost* in an event that lacks it, if

- its class or declared dict had the field in an earlier event, unless the source is rolled back, or a rollback has
  left behind all the releases that wrote the field;
- the source's declared schema had the field, and no longer has;
- that schema has the field, and the event instead has a member of that type which the schema lacks; or
- no type tells, and `calls.member_check` finds it renamed.

Such an event gets `calls.doubts`, and so does one that `conversion_check` doubts. A strict handler relies on all its
fields, and `run_handler` compares them with each event's classes.

Promise:    without `strict`, a field that the source has never had is reported only if `accept_dropped` lists it.
            Events with known types and members cost a few lookups each.
Checked by: tests/app/node/background/test_event_contracts.py, test_renamed_members.py
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

from msgspec.structs import asdict, replace

from ropewalk.app.callables.calls.doubts import NO_DOUBTS, Doubts, default_advice
from ropewalk.app.callables.calls.event_fields import (
    HandlerField,
    PlacedClass,
    ReadObject,
    objects_at,
    read_objects,
    written_classes,
)
from ropewalk.app.callables.calls.event_handlers import droppable_fields, event_reader, fields_read_by
from ropewalk.app.callables.calls.member_check import MARKS_MAX, MarkLog, MemberCheck
from ropewalk.app.callables.registry import Registry
from ropewalk.app.database.evolution.chain import Unconvertible
from ropewalk.app.database.evolution.stamps import Stamp, decoded
from ropewalk.app.node.background.conversion_check import conversions_of, note_first_migration
from ropewalk.coordination.jobs.messages import RELEASE_BYTES
from ropewalk.core.attention import Finding
from ropewalk.core.event_fields import JsonSchema, ReadField, Reads, SchemaFields, path_below
from ropewalk.events.positions import MarkKey, Marks
from ropewalk.http.builtin_routes.event_routes import EventView

_DECLARED: Final = "declared"
"""The mark of a field that the source's schema has had: with its stored name, the kind and the path."""

_WRITTEN: Final = "written"
"""The mark of a field in the source's events: with the same, the class and the partition.

Its number is the time of the first event that had the field, or `_NOT_YET`. Each partition has its own, since they
don't get a new release at the same moment.
"""
_NOT_YET: Final = 1

_WRITER: Final = "writer"
"""The mark of a release that has written a field: as `_WRITTEN`, with the release in place of the partition.

Its number is the time from its first such event to `_END_NS`, since a mark can only rise.
"""
_END_NS: Final = 2**63 - 1

_WRITERS_MAX: Final = 5
"""The writers that are marked for one field. With so many there may be others, so the field counts as established."""

_STAMPS_MAX: Final = 4_096
_NO_OBJECT: Final = ReadObject("", frozenset(), [])


class DoubtedEvent(EventView, frozen=True):
    """An event that its handler may misread."""

    doubts: Doubts = NO_DOUBTS


def doubts_of(event: EventView) -> Doubts:
    """Return the doubts that `FieldCheck.checked` has added to an event."""
    return event.doubts if type(event) is DoubtedEvent else NO_DOUBTS


class _Verdict(NamedTuple):
    """The verdict on all events with one stamp. Their types show that the `lost` fields are.

    Only their data tells if the declared fields in `former` have a former name, and the `untyped` ones a new one.
    """

    lost: list[ReadField]
    former: list[tuple[ReadField, ReadObject]]
    untyped: set[str]
    converted: list[int]
    unconverted: list[int]


class FieldCheck:
    """A comparison of the fields that an app's handlers read with those that one source has, and has had."""

    def __init__(self, code: Registry, source: str) -> None:
        self._code, self._source = code, source
        self._handlers = {kind: each for (name, kind), each in code.handlers.items() if name == source}
        self._fields = {kind: fields_read_by(code, each) for kind, each in self._handlers.items()}
        optional = {
            kind: [each.field for each in fields if not each.is_required] for kind, fields in self._fields.items()
        }
        self._droppable = {kind: droppable_fields(code, each) for kind, each in self._handlers.items()}
        self.optional = {kind: fields for kind, fields in optional.items() if fields or self._droppable[kind]}
        """The fields with defaults that `accept_dropped` doesn't list, for the kinds that have any defaults."""
        self._is_strict = code.sources[source].is_strict
        self._has_droppable: dict[str, dict[str, bool]] = {kind: {} for kind in self._handlers}
        """By kind and class: whether its latest version has any field that `accept_dropped` lists."""
        self._schemas: dict[str, SchemaFields] = {}
        """The source's latest declarations of the handled kinds."""
        self._verdicts: dict[tuple[int, str, object], _Verdict] = {}
        """By partition, kind and stamp."""
        self._lost_ns: dict[tuple[str, str, str], int] = {}
        """By kind, path and class: the time of an event that lacked a lost field, until a later one has it."""
        self._fields_beside: dict[tuple[str, str, str], set[str]] = {}
        """By the same: the fields of the latest class that had the field."""
        self.begin(source, {})

    def begin(self, stored: str, marks: Marks) -> None:
        """Check the events of the position with a stored name. The caller adds `marks.new` to these marks."""
        self._stored, self.marks, self.has_news = stored, MarkLog(marks), False
        self._verdicts.clear()
        self._members = {
            kind: MemberCheck(reader.declared, self._code.accepted_drops[handler.name], (stored, kind), self.marks)
            for kind, handler in self._handlers.items()
            if self.optional.get(kind) and (reader := event_reader(handler))
        }

    def note_schemas(self, schemas: Mapping[str, JsonSchema]) -> None:
        """Take the source's declarations."""
        self._schemas = {kind: SchemaFields(each) for kind, each in schemas.items() if kind in self._fields}
        self._verdicts.clear()
        for kind, schema in self._schemas.items():
            for field in filter(schema.has, self.optional.get(kind, ())):
                self.marks.set((_DECLARED, self._stored, kind, field.path))

    def checked(self, partition: int, event: EventView) -> EventView:
        """Take the next event, and return it with its doubts. Afterwards, the notices may differ if it `has_news`."""
        if (kind := event.kind) not in self._handlers:
            return event
        if (verdict := self._verdicts.get(key := (partition, kind, event.stamp))) is None:
            verdict, self.has_news = self._judge(event, partition), True
            self._verdicts[key] = verdict
        lost: dict[str, str] = {}
        if kind in self._members and (renamed := self._members[kind].renamed(event.data)):
            lost = {path: member for path, member in renamed.items() if path in verdict.untyped}
        for field, read in verdict.former:
            if member := _former_name(field, read, event.data, self._schemas[kind]):
                lost[field.path] = member
        for field in verdict.lost:
            lost[field.path] = ""
        if not (lost or verdict.converted or verdict.unconverted):
            return event
        return DoubtedEvent(**asdict(event), doubts=Doubts(lost, verdict.converted, verdict.unconverted))

    def _judge(self, event: EventView, partition: int) -> _Verdict:
        """Return the verdict on an event whose types are new."""
        kind, handler, types, verdict = (
            event.kind,
            self._handlers[event.kind],
            Stamp(),
            _Verdict([], [], set(), [], []),
        )
        marks_before, lost_before = {**self.marks.new}, {*self._lost_ns}
        try:
            types = decoded(event.stamp) if event.stamp else types
        except Unconvertible:
            # Its handler's call reports that.
            return verdict
        if event.stamp:
            note_first_migration([*self._handlers], types, self._stored, self.marks)
            converted, unconverted = conversions_of(handler, kind, types, self._stored, self.marks)
            verdict = verdict._replace(converted=converted, unconverted=unconverted)
        schema, reader = self._schemas.get(kind), event_reader(handler)
        objects = {each.path: each for each in read_objects(reader.declared)} if reader else {}
        for field in self.optional.get(kind, ()):
            classes, read = written_classes(types, field.parent), objects.get(field.parent, _NO_OBJECT)
            losses = [self._has_lost(each, field, read, event, partition, types) for each in classes]
            was_declared = self.marks.get((_DECLARED, self._stored, kind, field.path)) and not types.is_rolled_back
            if classes and all(each.has(field) for each in classes):
                continue
            if any(losses) or (
                schema and schema.lacks(field) and (was_declared or (self._is_strict and not classes))
            ):
                verdict.lost.append(field)
            elif not (schema and schema.has(field)):
                verdict.untyped.add(field.path)
            elif field in read.optional:
                verdict.former.append((field, read))
        has_changed = kind in self.optional and self._note_droppable(kind, types)
        has_changed |= marks_before != self.marks.new or lost_before != self._lost_ns.keys()
        if has_changed or len(self._verdicts) >= _STAMPS_MAX:
            # Earlier types may return, and then have another verdict.
            self._verdicts.clear()
        return verdict

    def _has_lost(
        self, cls: PlacedClass, field: ReadField, read: ReadObject, event: EventView, partition: int, types: Stamp
    ) -> bool:
        """Mark whether an event's class has a field. Return True if it has renamed or dropped it."""
        place = event.kind, field.path, cls.name
        key = _WRITTEN, self._stored, *place, str(partition)
        if cls.has(field):
            if self.marks.get(key) <= _NOT_YET:
                self.marks.set(key, event.time_ns)
            _note_writer(key, self.marks, event)
            if self._lost_ns.get(place, 0) < event.time_ns:
                self._lost_ns.pop(place, None)
            if len(self._fields_beside) < _STAMPS_MAX:
                self._fields_beside[place] = {*cls.shape.fields}
            return False
        if not _was_written(key, self.marks, before_ns=event.time_ns):
            self.marks.set(key, _NOT_YET)
            return False
        # A rollback returns to a release from before the field, unless it also brings back the field's former name.
        is_from_before = types.is_rolled_back or _was_left_behind(key, self.marks, types, before_ns=event.time_ns)
        beside = self._fields_beside.get(place, {*cls.shape.fields})
        if is_from_before and cls.shape.fields.keys() <= read.names | beside:
            return False
        self._lost_ns[place] = event.time_ns
        return True

    def _note_droppable(self, kind: str, types: Stamp) -> bool:
        """Note which of an event's classes have a field that `accept_dropped` lists. Return True if that is news."""
        classes: dict[str, bool] = {}
        for field in self._droppable[kind]:
            for cls in written_classes(types, field.parent):
                classes[cls.name] = classes.get(cls.name, False) or cls.has(field)
        known = self._has_droppable[kind]
        if classes.items() <= known.items():
            return False
        if len(known) >= _STAMPS_MAX:
            known.clear()
        known |= classes
        return True

    def notices(self, stored: str, marks: Marks) -> Iterator[Finding]:
        """Yield a notice for each field that a handler requires or has had, and that the source lacks."""
        lost_in_events = {(kind, path) for kind, path, _ in self._lost_ns}
        for kind, fields in self._fields.items():
            schema = self._schemas.get(kind)
            for each in fields:
                is_lost = (kind, each.field.path) in lost_in_events
                was_there = is_lost or (_DECLARED, stored, kind, each.field.path) in marks
                is_expected = each.is_required or was_there or self._is_strict
                if is_lost or (is_expected and schema and schema.lacks(each.field)):
                    yield self._notice(kind, each, was_there=was_there)
            if self._lacks_all_droppable(kind):
                yield self._droppable_notice(kind)

    def _lacks_all_droppable(self, kind: str) -> bool:
        """Return True if the source has no field that `accept_dropped` lists, as when a new name is misspelt."""
        fields, classes = self._droppable[kind], self._has_droppable[kind]
        if fields and (schema := self._schemas.get(kind)):
            return all(map(schema.lacks, fields))
        return bool(classes) and not any(classes.values())

    def reads(self, stored: str, marks: Marks) -> Reads:
        """Return each kind with the fields on which its handler relies: all if strict, else required or received."""
        had = {
            key[2:4]
            for key, number in marks.items()
            if key[:2] == (_DECLARED, stored) or (key[:2] == (_WRITTEN, stored) and number > _NOT_YET)
        }
        reads: dict[str, list[ReadField]] = {}
        for kind, fields in sorted(self._fields.items()):
            used = [
                each.field for each in fields if self._is_strict or each.is_required or (kind, each.field.path) in had
            ]
            reads[kind] = self._with_types(kind, [ReadField(""), *used])
        return reads

    def _with_types(self, kind: str, fields: Sequence[ReadField]) -> list[ReadField]:
        """Add the types that a handler accepts. It may also convert those that the source declares today."""
        handler = self._handlers[kind]
        if (reader := event_reader(handler)) is None:
            return []
        root, components = handler.codecs[reader.parameter].json_schema
        own, declared = SchemaFields({**root, "$defs": components}), self._schemas.get(kind)
        typed = []
        for field in fields:
            types = own.types_of(field)
            if types and declared is not None:
                types |= declared.types_of(field)
            typed.append(replace(field, types=tuple(sorted(types))))
        return typed

    def _notice(self, kind: str, missing: HandlerField, *, was_there: bool) -> Finding:
        app, source, path = self._code.name, self._source, missing.field.path
        handler = self._handlers[kind].name
        if missing.is_required:
            problem = f"{app} requires `{path}` in the events {kind!r}, but {source} declares no such field."
            reason = f"The calls of {handler} become dead letters."
            action = "Correct its type. The source's fields are listed at /events?describe=true."
        else:
            problem = f"{app} reads `{path}` in the events {kind!r}, but {source} declares no such field."
            if was_there:
                problem = f"{source} has renamed or dropped `{path}` in its events {kind!r}."
            reason, action = f"{handler} of {app} gets dead letters.", default_advice(path)
        return self._finding(problem, reason, action)

    def _droppable_notice(self, kind: str) -> Finding:
        paths = ", ".join(f"`{each.path}`" for each in self._droppable[kind])
        return self._finding(
            f"The events {kind!r} of {self._source} have none of the fields in `accept_dropped`: {paths}.",
            f"{self._handlers[kind].name} of {self._code.name} reads only their defaults.",
            "Check their spelling. If the source has dropped a field for good, remove it from the handler's type.",
        )

    def _finding(self, problem: str, reason: str, action: str) -> Finding:
        subject = f"{self._code.name} of {self._source}"
        return Finding("subscriber_fields", subject, problem, reason, action, is_notice=True)


def _was_written(key: MarkKey, marks: MarkLog, *, before_ns: int) -> bool:
    """Return True if an earlier event had a field: in this partition, or in any if this has had none of its class."""
    partitions = [key[-1]] if marks.get(key) else marks.names_after(key[:-1])
    return any(_NOT_YET < marks.get((*key[:-1], each)) < before_ns for each in partitions)


def _note_writer(key: MarkKey, marks: MarkLog, event: EventView) -> None:
    """Mark the release of an event that has the field with a `_WRITTEN` key."""
    prefix = _WRITER, *key[1:-1]
    writer = *prefix, (event.stamp or b"")[:RELEASE_BYTES].hex()
    if marks.get(writer) or _has_room_for_writer(prefix, marks):
        marks.set(writer, _END_NS - event.time_ns)


def _has_room_for_writer(prefix: MarkKey, marks: MarkLog) -> bool:
    # The other marks prevent misreadings, so they keep half of the room.
    return len(marks.stored) + len(marks.new) < MARKS_MAX // 2 and len(marks.names_after(prefix)) < _WRITERS_MAX


def _was_left_behind(key: MarkKey, marks: MarkLog, types: Stamp, *, before_ns: int) -> bool:
    """Return True if only releases outside the lineage of an event's writer are known to have written a field."""
    prefix = _WRITER, *key[1:-1]
    if not (types.left_behind and _has_room_for_writer(prefix, marks)):
        return False
    first_ns = {each: _END_NS - marks.get((*prefix, each)) for each in marks.names_after(prefix)}
    writers = {each for each, time_ns in first_ns.items() if time_ns < before_ns}
    # Releases up to 0.12.0 have marked the field without its writer.
    written_ns = (marks.get((*key[:-1], each)) for each in marks.names_after(key[:-1]))
    is_complete = not any(_NOT_YET < each < min(first_ns.values(), default=_END_NS) for each in written_ns)
    return is_complete and writers <= {*types.left_behind}


def _former_name(field: ReadField, read: ReadObject, data: Any, schema: SchemaFields) -> str:
    """Return a member that an event has instead of a declared field, that could be its value, and is not declared."""
    for each in objects_at(data, field.parent):
        for name, value in each.items() if field.names.isdisjoint(each) else ():
            if type(name) is not str or name in read.names or value is None:
                continue
            if schema.lacks(ReadField(path_below(field.parent, name))) and schema.allows(field, value):
                return str(name)
    return ""
