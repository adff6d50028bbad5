"""A deploy's changes of a function's parameters under which stored arguments would mean something else.

Checked by: tests/app/test_deploys.py, test_renamed_fields.py
"""

from typing import Final

from ropewalk.app.calls.arguments import Arguments
from ropewalk.app.calls.misreadings import Misreadings
from ropewalk.app.calls.renamed_fields import Renames, renames_between
from ropewalk.app.calls.type_stamps import stamped_paths
from ropewalk.app.registry import Registry
from ropewalk.app.store.schema import ParameterTypes, Schema

RENAMES_MAX: Final = 256
"""The pairs of names that a schema remembers for one function, which are a few kilobytes."""


class TypeChanges(Misreadings):
    """The changes that the code makes to a function in `Schema.commands`. False without any."""

    def __init__(self, key: str, stored: Schema, code: Registry) -> None:
        before, now = (each.get(key, ParameterTypes()) for each in (stored.parameters, code.parameter_types))
        upgraded = {
            each.row_type
            for name, each in code.tables.items()
            if name in stored.tables and each.upgrade_name not in ("", *stored.tables[name].upgrades)
        }
        super().__init__(before, now, upgraded)
        sources = {name for (name, _), each in code.handlers.items() if each.name == key} & code.colocated.keys()
        tables = [each for app in (code, *(code.colocated[name] for name in sources)) for each in app.tables.values()]
        self._migrated = {each.row_type for each in tables if each.renamed or each.dropped or each.upgrade}
        self.renames = renames_between(_outside(before, now, self._migrated), now)

    def __bool__(self) -> bool:
        return super().__bool__() or bool(self.renames)

    def check_stored(self, arguments: Arguments, json: bytes) -> None:
        """Raise Refuse if a stored object of arguments doesn't fit, or would be misread."""
        self.check(arguments.decode(json), stamped_paths(json))
        if self.renames:
            arguments.check_renames(json, self.renames, self._migrated)


def remembered_renames(stored: Schema, code: Registry) -> dict[str, list[tuple[str, str]]]:
    """Return `Schema.renames` after a deploy of the code."""
    # An event has no stamp, and its source may go on publishing a field that the handler no longer wants.
    handlers, renames = {each.name for each in code.handlers.values()}, {}
    for key, types in code.parameter_types.items():
        pairs = stored.renames.get(name := key.rpartition(":")[2], [])
        if stored.parameters.get(key, types) != types:
            added = TypeChanges(key, stored, code).renames
            chained = {
                (first, new) for first, second in pairs for old, new in added if second == old and first != new
            }
            pairs = [each for each in pairs if each not in added and each not in chained] + sorted(added | chained)
        if pairs and name not in handlers:
            renames[name] = pairs[-RENAMES_MAX:]
    return renames


def renames_in_effect(stored: Schema, code: Registry) -> dict[str, Renames]:
    """Return each function's remembered renames for which a class has the new field, and lacks the old one."""
    remembered, renames = remembered_renames(stored, code), dict[str, Renames]()
    for key, types in code.parameter_types.items() if remembered else ():
        for old, new in remembered.get(name := key.rpartition(":")[2], ()):
            if any(new in fields and old not in fields for fields in types.fields.values()):
                renames.setdefault(name, set()).add((old, new))
    return renames


def _outside(before: ParameterTypes, now: ParameterTypes, rows: set[type]) -> ParameterTypes:
    """Return the former fields, without those of rows that their table migrates."""
    names = {each.__name__ for each in rows}
    inside = tuple(f"{path}." for path, classes in now.classes.items() if names.intersection(classes))
    return ParameterTypes(
        classes={path: each for path, each in before.classes.items() if not path.startswith(inside)},
        fields={name: each for name, each in before.fields.items() if name not in names},
    )
