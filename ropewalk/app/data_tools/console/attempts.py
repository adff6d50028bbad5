"""The table of each function's share of valid attempts, and why the leader ran the other calls.

Checked by: tests/app/node/optimistic/test_workers.py
"""

from collections import Counter, defaultdict
from collections.abc import Sequence
from typing import Final

import msgspec

from ropewalk.console.formatting import DASH, number
from ropewalk.console.layout import table
from ropewalk.console.markup import Markup, el, joined
from ropewalk.console.pages.request import Desk
from ropewalk.observability.metrics import APP_ATTEMPTS

_TOPIC: Final = "console-attempts"

_REASONS: Final = {
    "conflict": "read rows that had changed",
    "clock": "read the clock in a batch that was too small, too far from the leader, or late",
    "stale": "ran on a state that the leader no longer knew",
    "schema": "came during a migration, a split, a purge or a restore",
    "release": "came to a node whose code, constants or packages differ from the leader's",
    "record_full": "did not fit their record",
    "unsupported": "used a feature that needs the leader",
    "error": "raised an exception or timed out",
    "too_large": "read or wrote too much",
    "paused": "had no attempt, since most recent ones had failed",
    "no_copy": "came while their worker had no copy of the data",
    "unused": "were retries, or their outcome is unknown",
}

_Counts = list[tuple[tuple[str, str], int]]


class FunctionAttempts(msgspec.Struct, frozen=True):
    """How many of a function's `calls` had a `valid` attempt. `others` counts the rest by their outcome."""

    function: str
    calls: int
    valid: int
    others: dict[str, int]


def serve_attempts(desk: Desk) -> None:
    """Answer requests for this process's counts."""
    desk.cluster.note(_TOPIC, lambda app: msgspec.msgpack.encode([*APP_ATTEMPTS.get(app.decode(), {}).items()]))


async def gather_attempts(desk: Desk, app: str) -> list[FunctionAttempts] | None:
    """Return the sums over all processes, the busiest function first. Return None if there are none."""
    if app not in APP_ATTEMPTS:
        return None
    counts = defaultdict[str, Counter[str]](Counter)
    for report in await desk.watch.gather(_TOPIC, app.encode()):
        for (function, outcome), count in msgspec.msgpack.decode(report, type=_Counts):
            counts[function][outcome] += count
    rows = []
    for function, outcomes in counts.items():
        others = {outcome: count for outcome, count in outcomes.most_common() if outcome != "valid"}
        rows.append(FunctionAttempts(function, outcomes.total(), outcomes["valid"], others))
    return sorted(rows, key=lambda each: (-each.calls, each.function)) or None


def attempts_table(rows: Sequence[FunctionAttempts]) -> Markup:
    """Render the rows of `gather_attempts`."""
    cells = [
        (
            each.function or "any",
            number(each.calls),
            f"{each.valid / each.calls:.0%}",
            " ".join(f"{number(count)} {_REASONS.get(outcome, outcome)}." for outcome, count in each.others.items())
            or DASH,
        )
        for each in rows
    ]
    titles = "Function", "Calls", "Valid attempts", "Why the leader ran the others"
    lead = el("p", "Calls that busy followers or workers have received, since each started.", class_="lead")
    return joined(
        [el("h2", "Commands outside the leader"), lead, table(titles, cells, caption="Attempts", numbers=(1, 2))]
    )
