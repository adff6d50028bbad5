"""Changes of types under which stored arguments or results still fit, but mean something else.

Checked by: tests/app/test_deploys.py, test_type_stamps.py, test_retyped_fields.py
"""

from collections.abc import Collection, Mapping
from datetime import datetime
from enum import Enum, Flag
from typing import Any, Final

from ropewalk.app.errors import Refuse
from ropewalk.app.rows.codecs import to_json
from ropewalk.app.rows.fingerprints import moved_fields
from ropewalk.app.rows.forms import contents
from ropewalk.app.store.keys import field_names
from ropewalk.app.store.schema import ParameterTypes

NUMBERS: Final = {"int", "float", "Decimal"}
_TIMES: Final = {"timedelta", "time", "date", "datetime"}

UNIX_TIME_MIN: Final = 10**9
"""A number from here on, in September 2001, counts as a Unix time. So a datetime may replace it."""


def times_from_numbers(before: Collection[str], now: Collection[str]) -> list[str]:
    """Return the new types of time in a field that had numbers. Pydantic would read those as seconds."""
    return sorted(_TIMES.intersection(now).difference(before)) if NUMBERS.intersection(before) else []


class Misreadings:
    """The renumbered enums, widened unions, moved fields and numbers that become times. False without any.

    Those within the `upgraded` row types don't count.
    """

    def __init__(self, before: ParameterTypes, now: ParameterTypes, upgraded: Collection[type]) -> None:
        self._paths, self._upgraded = now.classes.keys(), upgraded
        self._former_members = {
            (path, value): name
            for path, members in before.enums.items()
            for name, value in members.items()
            if _is_renumbered(name, members, now.enums.get(path, {}))
        }
        self._new_classes = {
            (path, name)
            for path, names in before.classes.items()
            if {*names} < {*now.classes.get(path, ())}
            for name in {*now.classes[path]} - {*names}
        }
        self._moved = {(path, cls): field for path, cls, field in moved_fields(before.positions, now.positions)}
        self._new_times = {
            (path, name)
            for path, names in before.classes.items()
            for name in times_from_numbers(names, now.classes.get(path, ()))
        }

    def __bool__(self) -> bool:
        return bool(self._former_members or self._new_classes or self._moved or self._new_times)

    def check(self, arguments: Mapping[str, Any], stamped: Collection[str] = ()) -> None:
        """Raise Refuse if the code has read stored arguments as other values than those that were passed.

        The numbers and positions at `stamped` paths are checked already: see `type_stamps`.
        """
        for name, value in arguments.items() if self else ():
            self._check(name, value, stamped)

    def _check(self, path: str, value: Any, stamped: Collection[str]) -> None:
        kind = type(value)
        if (path, kind.__name__) in self._new_times and not (kind is datetime and value.timestamp() >= UNIX_TIME_MIN):
            raise Refuse("invalid_argument", f"The number in `{path}` has no unit, which a {kind.__name__} needs.")
        if (path, kind.__name__) in self._new_classes:
            raise Refuse("invalid_argument", f"`{path}` would be read as {kind.__name__}, which is new in its union.")
        if path not in stamped and (field := self._moved.get((path, kind.__name__))):
            raise Refuse("invalid_argument", f"`{path}` is stored by position, and its field `{field}` has moved.")
        if isinstance(value, Enum):
            for each in [value, *value] if isinstance(value, Flag) else [value]:
                if path not in stamped and (former := self._former_members.get((path, to_json(each).decode()))):
                    raise Refuse("invalid_argument", f"The member {former} in `{path}` would be read as {each.name}.")
        elif getattr(value, "__pydantic_root_model__", False):
            self._check(path, value.root, stamped)
            self._check(f"{path}.root", value.root, stamped)
        elif isinstance(value, Mapping):
            for key, each in value.items():
                self._check(path, key, stamped)
                # A TypedDict's members have their own paths.
                self._check(f"{path}.{key}" if f"{path}.{key}" in self._paths else path, each, stamped)
        elif (names := field_names(kind)) is None:
            for each in contents(value) or ():
                self._check(path, each, stamped)
        elif kind not in self._upgraded:
            for key, name in zip(getattr(kind, "__struct_encode_fields__", names), names, strict=True):
                self._check(f"{path}.{key}", getattr(value, name, None), stamped)


def _is_renumbered(name: str, before: Mapping[str, str], now: Mapping[str, str]) -> bool:
    """Return True if a member has another value, or is gone and an older member has its value."""
    if name in now:
        return now[name] != before[name]
    return any(now.get(other) == before[name] != value for other, value in before.items())
