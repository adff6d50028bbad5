"""The rows that a plan's deletions take along, and the order in which all can be deleted.

Promise:    each row counts once, and comes after the rows that refer to it. A cycle is never divided.
Checked by: tests/app/state_machine/repairs/test_cascades.py
"""

import sqlite3
from collections.abc import Callable, Iterator
from functools import partial
from typing import Final

from ropewalk.app.database.rows.constraints.reference_order import components
from ropewalk.app.state_machine.repairs.messages import FindReferrers, StepReply

_DOOMED: Final = """
    WITH RECURSIVE reached(id) AS (
        SELECT id FROM rows WHERE is_given
        UNION SELECT child FROM edges JOIN reached ON parent = id WHERE NOT restricts
    ) INSERT INTO doomed SELECT id FROM reached
"""
_BLOCKED: Final = """
    WITH RECURSIVE blocked(id, name) AS (
        SELECT parent, name FROM edges JOIN rows ON id = child WHERE parent IN doomed AND child NOT IN doomed
        UNION SELECT parent, name FROM edges JOIN blocked ON child = id
    ) SELECT min(blocked.name), id FROM blocked JOIN rows USING (id) WHERE is_given GROUP BY id
"""
_REFERENCED: Final = "A {} refers to it or to its cascade, and would stay. Delete or change that first."


def find_cascades(
    database: sqlite3.Connection, send: Callable[[FindReferrers], StepReply], rows_max: int
) -> Iterator[int]:
    """Add the rows that refer to a plan's rows, to any depth. Yield the number that each step finds."""
    while pending := database.execute(
        "SELECT id, name, key FROM rows WHERE is_pending LIMIT ?", [rows_max]
    ).fetchall():
        database.executemany("UPDATE rows SET is_pending = 0 WHERE id = ?", [each[:1] for each in pending])
        cursor = 0, b""
        while pending:
            reply = send(FindReferrers([each[1:] for each in pending], cursor))
            for row in reply.found:
                # `is_pending` is NULL for a row that no cascade has reached, whose own referrers don't matter.
                database.execute(
                    "INSERT INTO rows (name, key, etag, size, is_readable, is_pending) VALUES (?, ?, ?, ?, ?, ?) "
                    "ON CONFLICT (name, key) DO UPDATE SET is_pending = coalesce(is_pending, excluded.is_pending)",
                    [row.table, row.key, row.etag, row.size, row.is_readable, None if row.restricts else 1],
                )
                edge = pending[row.position][0], row.restricts, row.table, row.key
                database.execute(
                    "INSERT OR IGNORE INTO edges SELECT ?, id, ? FROM rows WHERE name = ? AND key = ?", edge
                )
            pending, cursor = pending[reply.done :], reply.cursor
            yield len(reply.found)


def refuse_restricted(database: sqlite3.Connection) -> None:
    """Refuse each given row that a remaining row keeps from being deleted."""
    refused = "UPDATE rows SET is_given = 0 WHERE is_given AND id IN (SELECT line FROM given WHERE code NOT NULL)"
    while True:
        database.execute("DELETE FROM doomed")
        database.execute(_DOOMED)
        blocked = ((_REFERENCED.format(name), line) for name, line in database.execute(_BLOCKED))
        database.executemany("UPDATE given SET code = 'referenced', detail = ? WHERE line = ?", blocked)
        if not database.execute(refused).rowcount:
            return


def order_deletions(database: sqlite3.Connection) -> None:
    """Fill the plan with a group for each given row, which is that group's last."""
    for (root,) in database.execute("SELECT id FROM rows WHERE is_given ORDER BY id"):
        if not database.execute("SELECT 1 FROM plan WHERE id = ?", [root]).fetchone():
            for cycle in components(root, partial(_next_referrer, database)):
                rows = [(each, root, each == cycle[-1]) for each in cycle]
                database.executemany("INSERT INTO plan (id, root, may_end) VALUES (?, ?, ?)", rows)


def _next_referrer(database: sqlite3.Connection, parent: int, after: int) -> int | None:
    query = (
        "SELECT child FROM edges WHERE parent = ? AND child > ? "
        "AND NOT EXISTS (SELECT 1 FROM plan WHERE id = child) ORDER BY child LIMIT 1"
    )
    return next((child for (child,) in database.execute(query, [parent, after])), None)
