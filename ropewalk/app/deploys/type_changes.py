"""A deploy's changes of a function's parameters under which stored arguments would mean something else.

Checked by: tests/app/test_deploys.py, test_renamed_fields.py
"""

from ropewalk.app.calls.arguments import VALIDATED, Arguments
from ropewalk.app.calls.member_order import in_order
from ropewalk.app.calls.misreadings import Misreadings
from ropewalk.app.calls.renamed_fields import rename_problem, renames_between
from ropewalk.app.calls.type_stamps import stamped_paths
from ropewalk.app.errors import Refuse
from ropewalk.app.registry import Registry
from ropewalk.app.rows.codecs import to_json
from ropewalk.app.store.schema import ParameterTypes, Schema
from ropewalk.core.json_layouts import decode_exactly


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
        self._renames = renames_between(_outside(before, now, self._migrated), now)

    def __bool__(self) -> bool:
        return super().__bool__() or bool(self._renames)

    def check_stored(self, arguments: Arguments, json: bytes) -> None:
        """Raise Refuse if a stored object of arguments doesn't fit, or would be misread."""
        self.check(arguments.decode(json), stamped_paths(json))
        if self._renames:
            whole = in_order(decode_exactly(json))
            # It shares its objects with `whole`, which so has the changes that `rename_problem` tries.
            data = whole | {name: each for name, each in whole.get(VALIDATED, {}).items() if each is not None}
            if problem := rename_problem(
                data, lambda _: arguments.decode(to_json(whole)), arguments.layout, self._renames, self._migrated
            ):
                raise Refuse("invalid_argument", problem)


def _outside(before: ParameterTypes, now: ParameterTypes, rows: set[type]) -> ParameterTypes:
    """Return the former fields, without those of rows that their table migrates."""
    names = {each.__name__ for each in rows}
    inside = tuple(f"{path}." for path, classes in now.classes.items() if names.intersection(classes))
    return ParameterTypes(
        classes={path: each for path, each in before.classes.items() if not path.startswith(inside)},
        fields={name: each for name, each in before.fields.items() if name not in names},
    )
