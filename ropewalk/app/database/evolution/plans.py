"""The plan of a change: what it can do to any value with one stamp, worked out from the types alone.

    question                        answer                asked by
    which fields keep their value?  `kept_fields`         the indexes
    can it fail on a value?         `can_fail`            a start and `schema check`, for rows and waiting work
    how is a value converted?       `class_plan`          `direct`, which builds a function from it

Promise:    a plan errs only toward caution. A change that it can't follow is `UNKNOWN`.
Checked by: tests/app/database/evolution/test_plans.py
"""

import json
from collections.abc import Iterator, Mapping, Sequence
from enum import IntEnum
from functools import cached_property
from typing import Any, NamedTuple

from ropewalk.app.database.evolution.chain import Migration, name_after
from ropewalk.app.database.evolution.shapes import ANY, Kind, Shapes, name_of, names_in, names_within, parts_of


class Effect(IntEnum):
    """The most that a change does to the values of a type."""

    NONE = 0
    ADDS = 1
    """The new type reads the old JSON, with constant defaults or other names for enum members."""
    MOVES = 2
    """Fields are renamed or dropped."""
    UNKNOWN = 3
    """A function runs, or a value may not fit."""


class ClassPlan(NamedTuple):
    """The `entries` for one class. `sources` has the stored name of each field that survives them, by its new name.

    Their functions may set the `written` fields, or any if that is None. If it `collides`, two fields get one name.
    """

    entries: list[Migration]
    sources: dict[str, str]
    written: set[str] | None
    collides: bool


class TypeTree(NamedTuple):
    """A writer's or reader's type, and the classes in it."""

    root: Kind
    shapes: Shapes


class ChangePlan:
    """The way from an `old` class to a `new` one through the `missed` migrations. Arguments have their `function`."""

    def __init__(self, old: TypeTree, new: TypeTree, missed: Sequence[Migration], function: str = "") -> None:
        self.old = old
        self.new = new
        self.missed = missed
        self._function = function

    @cached_property
    def effect(self) -> Effect:
        """The effect on a whole value."""
        return self.effect_on(self.old.root, self.new.root)

    @cached_property
    def kept_fields(self) -> frozenset[str]:
        """The top-level fields that keep their name and their value."""
        if self.old.root not in self.old.shapes or (plan := self.class_plan(self.old.root)).written is None:
            return frozenset()
        old, new = (each.shapes[each.root].fields for each in (self.old, self.new))
        unmoved = {name for name in new if plan.sources.get(name) == name} - plan.written
        unmoved -= self._newly_defaulted(self.old.root, self.new.root)
        return frozenset(name for name in unmoved if self.effect_on(old[name], new[name]) is Effect.NONE)

    def can_fail(self, before: Mapping[str, str], now: Mapping[str, str]) -> bool:
        """Return False if all values fit, given the JSON Schemas by path, which have the bounds that types lack."""
        if self.effect is Effect.UNKNOWN:
            return True
        for path, text in self.moved(before).items():
            # A `TypedDict` may lack a key that has become required.
            if "required" in now.get(path, "").split() and "required" not in text.split():
                return True
            old, new = _constraints(text), _constraints(now.get(path, ""))
            null = _constraints('{"type": "null"}')
            if new not in (old, old | null):
                return True
            # A container shares its path with its items, so the schemas don't tell which of them may be None.
            if null <= old and ('"array"' in text or ('"object"' in text and len(old - null) > 1)):
                return True
        return False

    def moved(self, by_path: Mapping[str, Any]) -> dict[str, Any]:
        """Return descriptions of the old fields under their new dotted paths, without the dropped ones."""
        return {new: each for path, each in by_path.items() if (new := self._path_after(path)) is not None}

    def class_plan(self, key: str) -> ClassPlan:
        """Return the plan for one of the old classes."""
        shape = self.old.shapes[key]
        names = [name_of(key) or self._function, *shape.bases]
        sources = {name: name for name in shape.fields or shape.members}
        written: set[str] = set()
        entries = []
        collides = False
        for each in self.missed:
            if each.target in names:
                entries.append(each)
                names = [name_after(name, [each]) for name in names]
                count = len(sources.keys() - {*each.dropped})
                sources = fields_after(sources, [each])
                collides |= len(sources) < count
                written = {*fields_after(dict.fromkeys(written), [each]), *(each.changes or ())}
        is_declared = all(each.changes is not None for each in entries if each.convert)
        return ClassPlan(entries, sources, written if is_declared else None, collides)

    def is_migrated(self, kind: Kind, shapes: Shapes) -> bool:
        """Return True if a missed migration names a class in a type, by its old name or its new one."""
        names = names_within(kind, shapes)
        return any({each.target, each.name} & names for each in self.missed)

    def effect_on(self, old: Kind, new: Kind) -> Effect:
        """Return the effect on the values of an old type, in a place that has a new one."""
        return max(self._effects(old, new, set()), default=Effect.NONE)

    def _effects(self, old: Kind, new: Kind, seen: set[tuple[str, str]]) -> Iterator[Effect]:
        match old, new:
            case ["literal", *before], ["literal", *now]:
                if not {*map(repr, before)} <= {*map(repr, now)}:
                    yield Effect.UNKNOWN
            case [container, *before], [other, *now] if container == other and len(before) == len(now):
                # JSON may not tell which member of a union a migration is for.
                if container == "union" and (before != now or self.is_migrated(old, self.old.shapes)):
                    yield Effect.UNKNOWN
                for one, another in zip(before, now, strict=True):
                    yield from self._effects(one, another, seen)
            case str(), str() if old in self.old.shapes and new in self.new.shapes:
                if (old, new) not in seen:
                    seen.add((old, new))
                    yield from self._effects_on_class(old, new, seen)
                    yield from self._effects_on_subclasses(old, new, seen)
            case _ if old is None or old != new:
                yield Effect.UNKNOWN
            case _ if old == ANY and self.missed:
                # It may hold an instance of any class, and this plan has judged only its own.
                known = {self._function, *names_in(self.old.shapes)}
                is_judged = all(each.target in known and not each.convert for each in self.missed)
                yield Effect.MOVES if is_judged else Effect.UNKNOWN

    def _effects_on_class(self, old: str, new: str, seen: set[tuple[str, str]]) -> Iterator[Effect]:
        before, now = self.old.shapes[old], self.new.shapes[new]
        plan = self.class_plan(old)
        has_function = any(each.convert for each in plan.entries)
        if has_function or plan.collides or (before.layout, before.head) != (now.layout, now.head):
            yield Effect.UNKNOWN
        elif before.layout in ("enum", "flag"):
            members = {name: before.members[source] for name, source in plan.sources.items()}
            if any(each.dropped for each in plan.entries) or not members.items() <= now.members.items():
                yield Effect.UNKNOWN
            yield Effect.ADDS if plan.entries else Effect.NONE
        elif before.layout and [*before.fields] != [plan.sources.get(name) for name in now.fields]:
            yield Effect.UNKNOWN
        else:
            if plan.entries:
                yield Effect.MOVES
            elif old != new or [*before.fields] != [*now.fields] or self._newly_defaulted(old, new):
                yield Effect.ADDS
            if now.fields.keys() - {*plan.sources, *now.defaults} or self.converts_dropped(old):
                yield Effect.UNKNOWN
            for name, source in plan.sources.items():
                if source in before.optional and name not in (*now.optional, *now.defaults):
                    yield Effect.UNKNOWN
                yield from self._effects(before.fields[source], now.fields.get(name), seen)

    def _newly_defaulted(self, old: str, new: str) -> set[str]:
        """Return the fields that a value may lack, and that now get a constant default."""
        return self.new.shapes[new].defaults.keys() & self.old.shapes[old].optional

    def _effects_on_subclasses(self, old: str, new: str, seen: set[tuple[str, str]]) -> Iterator[Effect]:
        for key, shape in self.old.shapes.items():
            if name_of(old) in shape.bases:
                later = name_after(key, self.missed)
                yield from self._effects(key, later if later in self.new.shapes else None, seen)
        recorded = {name_after(key, self.missed) for key in self.old.shapes}
        for key, shape in self.new.shapes.items():
            # The writer may have imported it only after it had described its types.
            if name_of(new) in shape.bases and key not in recorded and self.is_migrated(key, self.new.shapes):
                yield Effect.UNKNOWN

    def converts_dropped(self, key: str) -> bool:
        """Return True if a migration applies inside one of the fields that a class loses."""
        fields = self.old.shapes[key].fields
        dropped = fields.keys() - self.class_plan(key).sources.values()
        return any(self.is_migrated(fields[name], self.old.shapes) for name in dropped)

    def _path_after(self, path: str) -> str | None:
        kind, shapes = self.old
        names: list[str] = []
        for name in path.split("."):
            classes = (each for each in parts_of(kind, shapes) if type(each) is str and each in shapes)
            owner = next((each for each in classes if name in shapes[each].fields), None)
            renamed = fields_after({name: name}, [] if owner is None else self.class_plan(owner).entries)
            if not renamed:
                return None
            names += renamed
            kind = None if owner is None else shapes[owner].fields[name]
        return ".".join(names)


def fields_after(fields: Mapping[str, Any], entries: Sequence[Migration]) -> dict[str, Any]:
    """Return a class's fields after the `renamed` and `dropped` of its entries."""
    for each in entries:
        fields = {each.renamed.get(name, name): value for name, value in fields.items() if name not in each.dropped}
    return dict(fields)


def _constraints(text: str) -> set[str]:
    """Return the schemas in a text of `fields_of`, without their enums' members, which the types have too."""
    schemas = set()
    decoder = json.JSONDecoder()
    while text := text.lstrip().removeprefix("required").lstrip():
        schema, end = decoder.raw_decode(text)
        choices = schema.pop("enum", [schema.pop("const", "")])
        schemas.add(json.dumps([schema, None in choices], sort_keys=True))
        text = text[end:]
    return schemas
