"""Finds the fields of a stored value that differ each time it is read, such as a new one with a `uuid4` default.

Checked by: tests/app/test_varying_fields.py
"""

from contextlib import suppress
from typing import Any

from ropewalk.app.calls.results import ResultCodec
from ropewalk.app.calls.step_results import read_recorded
from ropewalk.app.rows.classes import declared_fields
from ropewalk.app.rows.forms import contents, same


def differences(one: Any, other: Any, within: str = "") -> set[str]:
    """Return the innermost fields in which two values differ, as `Class.field`. Outside any class, that is ""."""
    if same(one, other):
        return set()
    kind, ours, theirs = type(one), contents(one), contents(other)
    # By name, since a class that a workflow function defines is another one in each replay.
    if ours is None or theirs is None or len(ours) != len(theirs) or kind.__name__ != type(other).__name__:
        return {within}
    names = [f"{kind.__name__}.{each}" for each in declared_fields(kind) or ()]
    names += [within] * (len(ours) - len(names))
    return set().union(*map(differences, ours, theirs, names))


def varying_in_result(results: ResultCodec, json: bytes, value: object) -> set[str]:
    """Return the fields that vary between readings of a step's result, unless today's code omits them too."""
    if fields := differences(value, read_recorded(results, json)[0]):
        # The app's serializers may raise anything.
        with suppress(Exception):
            today = results.encode(value, warns=False)
            fields -= differences(results.decode(today), results.decode(today))
    return fields
