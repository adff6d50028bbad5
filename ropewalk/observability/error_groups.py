"""Exceptions of a user's code, grouped by function, type and line.

Promise:    a process keeps at most `GROUPS_MAX` groups of an app, and drops the one that has been quiet longest.
Checked by: tests/app/callables/test_exceptions.py
"""

from typing import Annotated, Final, Literal, Self

import msgspec
from msgspec.structs import replace

from ropewalk.observability.tracebacks import CAUSES_MAX, CapturedException, ShortText

GROUPS_MAX: Final = 100
AFFECTED_MAX: Final = 10

FunctionKind = Literal["command", "handler", "query", "job", "workflow", "step", "undo", "migration"]
FunctionKey = tuple[FunctionKind, ShortText]
"""A function's kind and name. A step or an undo is named `WORKFLOW.FUNCTION`, and a migration after its table."""

Count = Annotated[int, msgspec.Meta(ge=0, le=2**48)]
TimeNs = Annotated[int, msgspec.Meta(ge=0, lt=2**63 - 1)]


class ErrorGroup(msgspec.Struct, frozen=True, kw_only=True):
    """The exceptions of one type that a function has raised at one `location`, with one `traceback`.

    `affected` has the ids of the latest jobs or runs. Only those and the messages can hold an app's data.
    """

    id: Annotated[str, msgspec.Meta(pattern=r"\A[0-9a-f]{16}\Z")]
    kind: FunctionKind
    function: ShortText
    type: ShortText
    location: ShortText
    count: Count
    first_ns: TimeNs
    last_ns: TimeNs
    first_release: ShortText
    last_release: ShortText
    message: ShortText = ""
    traceback: Annotated[list[CapturedException], msgspec.Meta(max_length=CAUSES_MAX)] = []
    affected: Annotated[
        list[Annotated[str, msgspec.Meta(max_length=1_024)]], msgspec.Meta(max_length=AFFECTED_MAX)
    ] = []

    def merged(self, other: Self) -> Self:
        """Return the sum of two parts of a group, with the later traceback."""
        first = min(self, other, key=lambda each: each.first_ns)
        older, newer = sorted((self, other), key=lambda each: each.last_ns)
        sample = older if older.traceback and not newer.traceback else newer
        return replace(
            newer,
            count=self.count + other.count,
            first_ns=first.first_ns,
            first_release=first.first_release,
            message=sample.message,
            traceback=sample.traceback,
            affected=[*dict.fromkeys([*newer.affected, *older.affected])][:AFFECTED_MAX],
        )

    def without_data(self) -> Self:
        """Return the group without its messages and ids."""
        traceback = [replace(each, message="") for each in self.traceback]
        return replace(self, message="", traceback=traceback, affected=[])


def add_group(groups: dict[str, ErrorGroup], part: ErrorGroup) -> None:
    """Merge a part into the groups, which are by id."""
    known = groups.get(part.id)
    groups[part.id] = part if known is None else known.merged(part)
    if len(groups) > GROUPS_MAX:
        groups.pop(min(groups.copy().values(), key=lambda each: each.last_ns).id, None)
