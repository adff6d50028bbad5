"""A deploy's changes of a function's parameters under which stored arguments would mean something else.

Checked by: tests/app/test_deploys.py
"""

from ropewalk.app.calls.misreadings import Misreadings
from ropewalk.app.registry import Registry
from ropewalk.app.store.schema import ParameterTypes, Schema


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
