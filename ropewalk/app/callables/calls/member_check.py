"""The check that a member of untyped JSON, such as a dict or a Kafka message, has not been renamed.

Many producers omit empty members, so an absent one alone proves nothing. A handler's field with a default counts as
renamed in an object that lacks it if all earlier objects had it, and this one has a member that is new and that the
handler doesn't know. From then on, each object with that member in place of the field counts so.

Promise:    the keys of its marks are stored. An object with the members of the previous one costs one comparison.
Not given:  a verdict on a field that is sometimes omitted, whose new name was first sent beside it, or that only some
            members of a union have.
Checked by: tests/app/node/background/test_renamed_members.py
"""

from collections.abc import Collection, Mapping
from typing import Any, Final

from ropewalk.app.callables.calls.event_fields import ReadObject, objects_at, read_objects
from ropewalk.app.database.evolution.stamps import Declared
from ropewalk.core.event_fields import ReadField

MARKS_MAX: Final = 10_000
"""The source chooses the names in a subscriber's marks, and those are never removed."""

_PRESENT: Final = "present"
"""The mark of a field, with a scope and its path. It is odd while all objects have had the field, and else even."""
_SEEN: Final = "seen"
"""The mark of a member that the handler doesn't know, with a scope, its object's path and its name."""
_REPLACED: Final = "replaced"
"""The mark of a member that has come in place of a field, with a scope, the field's path and the member's name."""

_BEGUN_LATE: Final = "begun_late"
"""The mark of a source whose first objects were read without this check, and may have lacked any field."""

_STREAK: Final = 1_000
"""So many objects in a row with a field outweigh the earlier ones without it, which may precede the field."""

_NAMES_MAX: Final = 256
_NAME_CHARS: Final = 100

_Key = tuple[str, ...]


class MarkLog:
    """A subscriber's `stored` marks, and the `new` ones that its caller has yet to store."""

    def __init__(self, stored: Mapping[_Key, int]) -> None:
        self.stored, self.new = stored, dict[_Key, int]()

    def get(self, key: _Key) -> int:
        """Return a mark's number, or 0."""
        return max(self.stored.get(key, 0), self.new.get(key, 0))

    def set(self, key: _Key, number: int = 1) -> None:
        """Raise a mark, unless it would exceed the limit of marks."""
        if number > (before := self.get(key)) and (before or len(self.stored) + len(self.new) < MARKS_MAX):
            self.new[key] = number

    def note_earlier_reads(self, source: str) -> None:
        """Take note that objects of a source, which begins its scopes, were read before now."""
        if not any(key[:2] == (_PRESENT, source) for key in (*self.stored, *self.new)):
            self.set((_BEGUN_LATE, source))

    def names_after(self, prefix: _Key) -> frozenset[str]:
        """Return the last parts of the keys that otherwise equal a prefix."""
        return frozenset(key[-1] for key in (*self.stored, *self.new) if key[:-1] == prefix)


class MemberCheck:
    """The history of the members in the data of one kind. `scope` names its source and kind in marks."""

    def __init__(self, declared: Declared, accepted: Collection[str], scope: _Key, marks: MarkLog) -> None:
        places = (_PlaceCheck(each, accepted, scope, marks) for each in read_objects(declared))
        self._places = [each for each in places if each.fields]

    def renamed(self, data: Any) -> dict[str, str]:
        """Take the next data. Return the paths of the fields that look renamed in it, each with the new member."""
        renamed: dict[str, str] = {}
        for place in self._places:
            for each in objects_at(data, place.path):
                if each.keys() == place.usual and place.repeats < _STREAK:
                    place.repeats += 1
                else:
                    renamed |= place.take(each.keys())
        return renamed


class _PlaceCheck:
    """The history of the objects at one path. The last sound one had the `usual` members, as had its `repeats`."""

    def __init__(self, read: ReadObject, accepted: Collection[str], scope: _Key, marks: MarkLog) -> None:
        self.path, self._known, self._scope, self._marks = read.path, read.names, scope, marks
        self.fields = [each for each in read.optional if each.path not in accepted]
        self.usual: frozenset[object] | None = None
        self.repeats = 0
        self._seen = marks.names_after((_SEEN, *scope, read.path)) if self.fields else frozenset()
        self._streaks = dict.fromkeys(self.fields, 0)

    def take(self, members: Collection[object]) -> dict[str, str]:
        """Return the fields that look renamed in an object. Learn from it if there are none."""
        marks, scope = self._marks, self._scope
        unknown = {each[:_NAME_CHARS] for each in members if type(each) is str and each not in self._known}
        new = sorted(unknown - self._seen)
        absent = [each for each in self.fields if each.names.isdisjoint(members)]
        if renamed := {field.path: name for field in absent if new and (name := self._replacement(field, new))}:
            return renamed
        for name in new[: _NAMES_MAX - len(self._seen)]:
            marks.set((_SEEN, *scope, self.path, name))
            self._seen |= {name}
        for field, streak in self._streaks.items():
            number = marks.get(key := (_PRESENT, *scope, field.path))
            if field in absent:
                self._streaks[field] = 0
                marks.set(key, number + number % 2 or 2)
            else:
                self._streaks[field] = streak = streak + self.repeats + 1 if streak else 1
                if streak >= _STREAK:
                    marks.set(key, number | 1)
                elif not number:
                    marks.set(key, 2 if marks.get((_BEGUN_LATE, scope[0])) else 1)
        self.usual, self.repeats = frozenset(members), 0
        return {}

    def _replacement(self, field: ReadField, new: list[str]) -> str:
        marks, prefix = self._marks, (_REPLACED, *self._scope, field.path)
        if name := next((each for each in new if marks.get((*prefix, each))), ""):
            return name
        if marks.get((_PRESENT, *self._scope, field.path)) % 2 == 0:
            return ""
        for name in new[: max(0, _NAMES_MAX - len(marks.names_after(prefix)))]:
            marks.set((*prefix, name))
        return new[0]
