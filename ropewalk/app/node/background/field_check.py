"""The check that a handler doesn't read a default in place of a field that its source has renamed or dropped.

A field with a default may be absent for ever. So the subscriber marks the fields that its source has had: in the
class with which an event was written, or in a declared schema. A field is *lost* if it was there, and is no longer.
A strict handler relies on all its fields, and `run_handler` compares them with each event's classes. A dict has no
class, so its stamp gets the verdict of the declared schema here.

Promise:    without `strict`, a field that the source has never had is reported only if `accept_dropped` lists it.
            Events with known types cost one lookup each.
Not given:  a check of an undeclared dict.
Checked by: tests/app/test_event_contracts.py
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from ropewalk.app.callables.calls.event_fields import HandlerField, written_classes
from ropewalk.app.callables.calls.event_handlers import default_advice, droppable_fields, event_reader, fields_read_by
from ropewalk.app.callables.registry import Registry
from ropewalk.app.database.evolution.chain import Unconvertible
from ropewalk.app.database.evolution.stamps import Stamp, decoded, encoded
from ropewalk.coordination.jobs.messages import RELEASE_BYTES
from ropewalk.core.attention import Finding
from ropewalk.core.event_fields import JsonSchema, ReadField, Reads, SchemaFields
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

_MARKS_MAX: Final = 10_000
"""The source chooses the names of its classes, and marks are never removed."""
_STAMPS_MAX: Final = 4_096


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
        self.stamps: dict[tuple[int, str, bytes], bytes] = {}
        """By partition, kind and stamp: b"" if such events need no change, or else the stamp that they get."""
        self._lost_ns: dict[tuple[str, str, str], int] = {}
        """By kind, path and class: the time of an event that lacked a lost field, until a later one has it."""

    def note_schemas(self, schemas: Mapping[str, JsonSchema], stored: str) -> Marks:
        """Take the source's declarations, and return the marks to store."""
        self._schemas = {kind: SchemaFields(each) for kind, each in schemas.items() if kind in self._fields}
        self.stamps.clear()
        return {
            (_DECLARED, stored, kind, field.path): 1
            for kind, schema in self._schemas.items()
            for field in self.optional.get(kind, ())
            if schema.has(field)
        }

    def judge(self, event: EventView, partition: int, stored: str, marks: Marks) -> tuple[bytes, Marks]:
        """Return the entry of `stamps` for an event whose types are new, and the marks to store before it."""
        stamp = event.stamp or b""
        try:
            types = decoded(stamp)
        except Unconvertible:
            # Its handler's call reports that.
            return b"", {}
        new_marks: dict[MarkKey, int] = {}
        lost_before = {*self._lost_ns}
        for field in self.optional[event.kind]:
            for cls in written_classes(types, field.parent):
                place = event.kind, field.path, cls.name
                key = _WRITTEN, stored, *place, str(partition)
                if cls.has(field):
                    if marks.get(key, 0) <= _NOT_YET:
                        new_marks[key] = event.time_ns
                    if self._lost_ns.get(place, 0) < event.time_ns:
                        self._lost_ns.pop(place, None)
                elif _was_written(key, marks, before_ns=event.time_ns):
                    self._lost_ns[place] = event.time_ns
                elif key not in marks:
                    new_marks[key] = _NOT_YET
        if len(marks) >= _MARKS_MAX:
            new_marks = {key: number for key, number in new_marks.items() if key in marks}
        has_changed = self._note_droppable(event.kind, types) or lost_before != self._lost_ns.keys()
        if new_marks or has_changed or len(self.stamps) >= _STAMPS_MAX:
            # After a rollback of the source, earlier types return, and have another verdict.
            self.stamps.clear()
        schema = self._schemas.get(event.kind)
        in_dicts = [each for each in self.optional[event.kind] if not written_classes(types, each.parent)]
        lost = [each.path for each in in_dicts if schema and schema.lacks(each)]
        if lost and self._is_strict:
            return stamp[:RELEASE_BYTES] + encoded(replace(types, lost=lost)), new_marks
        return b"", new_marks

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
            outcome = "gets dead letters" if self._is_strict else "reads its default instead"
            reason, action = f"{handler} of {app} {outcome}.", default_advice(path)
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


def _was_written(key: MarkKey, marks: Marks, *, before_ns: int) -> bool:
    """Return True if an earlier event had a field: in this partition, or in any if this has had none of its class."""
    times_ns = [marks[key]] if key in marks else [number for other, number in marks.items() if other[:-1] == key[:-1]]
    return any(_NOT_YET < each < before_ns for each in times_ns)
