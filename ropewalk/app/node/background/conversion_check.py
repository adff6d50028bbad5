"""The check that a `convert` of a source, whose code this process lacks, doesn't change a handler's values unnoticed.

A handler is taken to fit the migrations of the first event that its app reads while it has that handler. A later
`convert` of something that it reads is a doubt, and so is an event from before an earlier one.

Promise:    the keys of its marks are stored.
Not given:  a check of data without a class or a declared type, or of a source that runs release 0.9.0.
Checked by: tests/app/node/background/test_converted_events.py
"""

from typing import Any, Final

from ropewalk.app.callables.calls.event_fields import ignores
from ropewalk.app.callables.calls.event_handlers import event_reader
from ropewalk.app.callables.calls.functions import Command
from ropewalk.app.callables.calls.member_check import MarkLog
from ropewalk.app.database.evolution.stamps import Stamp

_FIRST: Final = "first_migration"
"""The mark, with a stored name and a kind, whose number is one more than the migrations of the first event."""
_CONVERTED: Final = "converted"
"""The mark, with the same and a migration's number, of a `convert` that has changed what the kind's handler reads."""


def note_first_migration(kinds: list[str], types: Stamp, stored: str, marks: MarkLog) -> None:
    """Take an event of any kind as the first for the handlers that have had none. Some kinds are rare."""
    for kind in kinds:
        if not marks.get(key := (_FIRST, stored, kind)):
            marks.set(key, types.app.number + 1)


def conversions_of(
    handler: Command[Any, Any], kind: str, types: Stamp, stored: str, marks: MarkLog
) -> tuple[list[int], list[int]]:
    """Return `Doubts.converted` and `Doubts.unconverted` for the events with a stamp."""
    if (reader := event_reader(handler)) is None:
        return [], []
    may_reshape, first = handler.codecs[reader.parameter].may_reshape, marks.get((_FIRST, stored, kind)) - 1
    had = [
        number
        for number, paths in sorted(types.converted.items())
        if may_reshape or not all(ignores(reader.declared, each) for each in paths)
    ]
    for number in had:
        marks.set((_CONVERTED, stored, kind, str(number)))
    known = sorted(map(int, marks.names_after((_CONVERTED, stored, kind))))
    return [each for each in had if each > first], [each for each in known if types.app.number < each <= first]
