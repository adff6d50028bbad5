"""A repair as its caller plans and runs it. The plan is a SQLite database, so its size doesn't matter.

    add ──► check ──► complete ──► begin ──► apply
    given   etags     cascades     saved     one step after another

Promise:    a plan that has begun goes on after a crash with its previewed values, and applies each once.
Checked by: tests/app/state_machine/repairs/
"""

import secrets
import sqlite3
from collections.abc import Callable, Iterable, Iterator, Sequence
from datetime import UTC, datetime
from itertools import groupby
from operator import itemgetter
from typing import Any, Final

import msgspec

from ropewalk.app.database.limits import REPAIR_STEP_BYTES, REPAIR_STEP_ROWS, REPAIR_STEP_S
from ropewalk.app.errors import Refuse
from ropewalk.app.state_machine.repairs import cascades
from ropewalk.app.state_machine.repairs.messages import (
    ApplyStep,
    PlannedRow,
    PreviewRows,
    RepairRecord,
    RepairStep,
    SampleChange,
    SkippedRow,
    StepReply,
    TableDescription,
    UndoStep,
    ValueRules,
)
from ropewalk.core.codec import checksum

SendStep = Callable[[RepairStep], StepReply]
"""Runs a step, and repeats it through failures. Raises Refuse."""

_SAMPLES: Final = 5
_FIRST_STEP_ROWS: Final = 100
_TOO_MUCH: Final = ("too_large", "timeout")
_TABLES: Final = """
    CREATE TABLE state (json);
    CREATE TABLE given (line INTEGER PRIMARY KEY, fields, code, detail);
    CREATE TABLE rows (
        id INTEGER PRIMARY KEY, name, key, etag, size, is_readable, is_pending, is_given, UNIQUE (name, key)
    );
    CREATE INDEX pending ON rows (id) WHERE is_pending;
    CREATE TABLE edges (parent INT, child INT, restricts, PRIMARY KEY (parent, child, restricts)) WITHOUT ROWID;
    CREATE INDEX parents ON edges (child);
    CREATE TABLE doomed (id INTEGER PRIMARY KEY);
    CREATE TABLE plan (position INTEGER PRIMARY KEY, id INTEGER UNIQUE, root INTEGER, may_end);
"""
"""A given row's `id` is its line. It has a `code` if it is skipped. A step `may_end` with any row outside a cycle."""

_PLANNED: Final = (
    "SELECT position, name, key, etag, fields, size, root, id = root, may_end "
    "FROM plan JOIN rows USING (id) LEFT JOIN given ON line = id"
)
_SIZE, _ROOT, _IS_ROOT, _MAY_END = range(5, 9)


class PlanState(msgspec.Struct):
    """A plan's settings and progress. The group after `position` has begun with the step `group_step`."""

    table: TableDescription
    deletes: bool
    rules: ValueRules = ValueRules()
    source: str = ""
    id: str = ""
    step: int = 0
    position: int = 0
    group_step: int = 0


class RepairPreview(msgspec.Struct, frozen=True):
    """The effect of a plan. `rows` counts by table, and no undo brings back those that are `unreadable`.

    `conflicts` are rows that need a unique value which is taken, unless an earlier row frees it.
    """

    rows: dict[str, int]
    unchanged: int
    skipped: int
    conflicts: int
    unreadable: int
    samples: list[SampleChange]


class RepairPlan:
    """The rows of one repair. Methods that send steps yield their progress in rows."""

    def __init__(self, database: sqlite3.Connection, send: SendStep, state: PlanState) -> None:
        self._database, self._send, self.state = database, send, state
        self._samples: list[SampleChange] = []
        # Each deleted row is looked up in the indexes of all partitions.
        spread = state.table.partitions if state.deletes and state.table.has_referrers else 1
        self._rows_max = max(1, REPAIR_STEP_ROWS // spread)
        self._rows_wanted = min(_FIRST_STEP_ROWS, self._rows_max)
        if not state.id:
            earlier = database.execute("SELECT name FROM sqlite_master WHERE type = 'table'").fetchall()
            database.executescript(f"BEGIN; {''.join(f'DROP TABLE {name};' for (name,) in earlier)} {_TABLES}")

    @property
    def size(self) -> int:
        """The number of rows that a complete plan writes."""
        return self._database.execute("SELECT max(position) FROM plan").fetchone()[0] or 0

    @staticmethod
    def saved_state(database: sqlite3.Connection) -> PlanState | None:
        """Return the state of the plan in a database, if one has begun."""
        if not database.execute("SELECT 1 FROM sqlite_master").fetchone():
            return None
        return msgspec.json.decode(database.execute("SELECT json FROM state").fetchone()[0], type=PlanState)

    def add(self, rows: Iterable[tuple[int, bytes, str]]) -> int:
        """Add rows, each with its line, its JSON, and why it can't be read, if so. Return their number."""
        statement = "INSERT INTO given VALUES (?, ?, ?, ?)"
        values = ((line, json, "unreadable" if problem else None, problem) for line, json, problem in rows)
        return self._database.executemany(statement, values).rowcount

    def check(self) -> Iterator[int]:
        """Try the given rows on the app's present data, and note their etags."""
        state, database, line = self.state, self._database, 0
        query = "SELECT line, fields, length(fields) FROM given WHERE line > ? AND code IS NULL ORDER BY line LIMIT ?"
        while rows := _fitting(database.execute(query, [line, self._rows_wanted]), size_at=2):
            fields, samples = [msgspec.Raw(each[1]) for each in rows], _SAMPLES - len(self._samples)
            try:
                reply = self._paced(PreviewRows(state.table.name, fields, state.deletes, state.rules, samples), rows)
            except Refuse as refusal:
                if refusal.code not in _TOO_MUCH:
                    raise
                if len(rows) > 1:
                    self._rows_wanted = len(rows) // 2
                    continue
                reply = StepReply(skipped=[SkippedRow(0, refusal.code, refusal.detail)])
            self._note_checked([each[0] for each in rows], reply)
            line = rows[-1][0]
            yield len(rows)

    def _note_checked(self, lines: Sequence[int], reply: StepReply) -> None:
        database, name = self._database, self.state.table.name
        self._samples += [msgspec.structs.replace(each, position=lines[each.position]) for each in reply.samples]
        self._skip((lines[each.position], each.code, each.detail) for each in reply.skipped)
        found = [(lines[row.position], name, row.key, row.etag, row.size, row.is_readable) for row in reply.found]
        if database.executemany("INSERT OR IGNORE INTO rows VALUES (?, ?, ?, ?, ?, ?, 0, 1)", found).rowcount == len(
            found
        ):
            return
        for line, _, key, *_ in found:
            first, is_same = database.execute(
                "SELECT id, fields = (SELECT fields FROM given WHERE line = ?) FROM rows JOIN given ON line = id "
                "WHERE name = ? AND key = ?",
                [line, name, key],
            ).fetchone()
            if first != line and (is_same or self.state.deletes):
                database.execute("DELETE FROM given WHERE line = ?", [line])
            elif first != line:
                detail = f"This key is given twice with different values, at {first} and {line}."
                self._skip((each, "duplicate", detail) for each in (first, line))

    def confirm(self, rows: Iterable[bytes], *, may_differ: bool) -> None:
        """Skip the rows that a statement no longer selects, now that their etags are known.

        So no value is computed from an older state than its etag's. Those that `may_differ` are taken anew.
        """
        database, key = self._database, self.state.table.key

        def key_in(json: bytes) -> bytes:
            return msgspec.json.encode([*map(msgspec.json.decode(json or b"{}").get, key)])

        database.execute("CREATE TABLE again (identity PRIMARY KEY, fields) WITHOUT ROWID")
        values = ((key_in(each), each) if may_differ else (each, None) for each in rows)
        database.executemany("INSERT OR IGNORE INTO again VALUES (?, ?)", values)
        database.create_function("key_in", 1, key_in, deterministic=True)
        match = f"FROM again WHERE identity = {'key_in(given.fields)' if may_differ else 'given.fields'}"
        database.execute(
            "UPDATE given SET code = 'row_changed', "
            "detail = 'The row with the key ' || key_in(fields) || ' was changed while it was being selected.' "
            f"WHERE coalesce(code, '') IN ('', 'exists', 'unchanged') AND NOT EXISTS (SELECT 1 {match})"
        )
        if may_differ:
            database.execute(f"UPDATE given SET fields = coalesce((SELECT again.fields {match}), fields)")
        database.execute("DELETE FROM again")

    def skip_changed(self, etags: Iterable[bytes]) -> None:
        """Skip the checked rows that no longer have one of the etags of an export."""
        database = self._database
        database.execute("CREATE TABLE exported (etag PRIMARY KEY) WITHOUT ROWID")
        database.executemany("INSERT OR IGNORE INTO exported VALUES (?)", zip(etags))
        database.execute(
            "UPDATE given SET code = 'row_changed', detail = 'The row has changed since the export.' "
            "WHERE coalesce(code, '') IN ('', 'exists') AND line IN (SELECT id FROM rows WHERE etag NOT IN exported)"
        )
        database.execute("DELETE FROM exported")

    def complete(self) -> Iterator[int]:
        """Find the cascades, and put all rows in order."""
        database, state = self._database, self.state
        database.execute("DELETE FROM rows WHERE id IN (SELECT line FROM given WHERE code != 'exists')")
        if state.deletes and state.table.has_referrers:
            database.execute("UPDATE rows SET is_pending = 1")
            yield from cascades.find_cascades(database, self._send, self._rows_max)
            cascades.refuse_restricted(database)
            cascades.order_deletions(database)
        else:
            database.execute("INSERT INTO plan (id, root, may_end) SELECT id, id, 1 FROM rows ORDER BY id")

    def preview(self) -> RepairPreview:
        """Return the effect of a complete plan."""
        execute, planned = self._database.execute, "FROM plan JOIN rows USING (id)"
        rows = dict(execute(f"SELECT name, count(*) {planned} GROUP BY name ORDER BY min(id)"))
        codes = dict(execute("SELECT code, count(*) FROM given WHERE code NOT NULL GROUP BY code"))
        unchanged, conflicts = codes.pop("unchanged", 0), codes.pop("exists", 0)
        [unreadable] = execute(f"SELECT count(*) {planned} WHERE NOT is_readable").fetchone()
        samples = [
            each
            for each in self._samples
            if execute(f"SELECT 1 {planned} WHERE id = ? AND is_given", [each.position]).fetchone()
        ]
        return RepairPreview(rows, unchanged, sum(codes.values()), conflicts, unreadable, samples)

    def writes(self, key: bytes) -> bool:
        """Return True if a complete plan changes or deletes the row of its own table with this key."""
        query = "SELECT 1 FROM plan JOIN rows USING (id) WHERE name = ? AND key = ?"
        return self._database.execute(query, [self.state.table.name, key]).fetchone() is not None

    def skipped(self) -> Iterator[SkippedRow]:
        """Yield the given rows that are refused so far, each with its line as its position."""
        query = "SELECT line, code, detail FROM given WHERE code != 'unchanged' ORDER BY line"
        return (SkippedRow(*each) for each in self._database.execute(query))

    def fingerprint(self) -> str:
        """Return a text that differs for a plan with other rows, or other states of them."""
        digest = b""
        for (etag,) in self._database.execute("SELECT etag FROM plan JOIN rows USING (id) ORDER BY position"):
            digest = checksum(digest, etag)
        return digest.hex()

    def begin(self) -> None:
        """Give the repair its id, and save the plan."""
        self.state.id = new_repair_id(datetime.now(UTC))
        self._database.execute("UPDATE given SET code = NULL WHERE code = 'exists'")
        self._save()

    def apply(self) -> Iterator[int]:
        """Send the remaining steps."""
        state, rows_max = self.state, self._rows_max
        while rows := self._next_rows(rows_max):
            start = state.position
            try:
                reply = self._paced(self._step_of(rows), rows)
            except Refuse as refusal:
                if refusal.code not in _TOO_MUCH:
                    raise
                if any(each[_MAY_END] for each in rows[:-1]):
                    rows_max = len(rows) // 2
                    continue
                skipped = [SkippedRow(self._root_of(rows[0]).position, refusal.code, refusal.detail)]
            else:
                # The reply to a repeated step tells which rows the first one had.
                state.step, state.position, skipped = state.step + 1, reply.records[0].position, reply.skipped
                rows_max = min(self._rows_max, rows_max + rows_max // 8 + 1)
            self._note_applied(rows[0], start, skipped)
            yield state.position - start

    def finish(self) -> RepairRecord:
        """End the repair, and return its record."""
        return self._send(self._step_of([])).records[0]

    def _next_rows(self, rows_max: int) -> list[Any]:
        """Return the rows of the next step: whole groups, or a part of one."""
        state, query = self.state, f"{_PLANNED} WHERE position > ? ORDER BY position LIMIT ?"
        wanted = min(self._rows_wanted, rows_max) if state.group_step == state.step else 1
        for limit, choose in (wanted, max), (rows_max, min):
            rows = _fitting(self._database.execute(query, [state.position, limit]), size_at=_SIZE)
            if ends := [count for count, row in enumerate(rows, 1) if row[_IS_ROOT]]:
                return rows[: choose(ends)]
        if end := max((count for count, row in enumerate(rows, 1) if row[_MAY_END]), default=0):
            return rows[:end]
        rows = []
        for row in self._database.execute(query, [state.position, -1]):
            rows.append(row)
            if row[_MAY_END]:
                break
        return rows

    def _step_of(self, rows: Sequence[Any]) -> ApplyStep:
        state = self.state
        groups = [list(map(self._planned, group)) for _, group in groupby(rows, itemgetter(_ROOT))]
        root = self._root_of(rows[0]) if rows and not rows[-1][_IS_ROOT] else None
        return ApplyStep(state.id, state.table.name, state.source, state.step, groups, state.rules, root)

    def _planned(self, row: Any) -> PlannedRow:
        return PlannedRow(row[0], row[1], row[2], row[3], msgspec.Raw(b"null" if self.state.deletes else row[4]))

    def _root_of(self, row: Any) -> PlannedRow:
        return self._planned(self._database.execute(f"{_PLANNED} WHERE id = ?", [row[_ROOT]]).fetchone())

    def _note_applied(self, first: Any, start: int, skipped: Sequence[SkippedRow]) -> None:
        """Save a step's outcome. If a part of a cascade is refused, bring back its earlier parts."""
        state, database, end = self.state, self._database, self._root_of(first).position
        for each in skipped:
            query = (
                "SELECT root, id, is_given FROM plan JOIN rows USING (id) WHERE position <= ? ORDER BY position DESC"
            )
            _, group = next(groupby(database.execute(query, [each.position]), itemgetter(0)))
            self._skip((line, each.code, each.detail) for _, line, is_given in group if is_given)
        if skipped and skipped[0].position == end:
            for number in reversed(range(state.group_step, state.step - (state.position > start))):
                for each in self._send(UndoStep(state.id, number, is_rollback=True)).skipped:
                    detail = f"{skipped[0].detail} A part of its cascade stays deleted until an undo. {each.detail}"
                    self._skip([(first[_ROOT], skipped[0].code, detail)])
            state.position = max(state.position, end)
        if state.position >= end:
            state.group_step = state.step
        self._save()

    def _paced(self, step: RepairStep, rows: Sequence[object]) -> StepReply:
        """Send a step, and size the next so that other callers wait only briefly."""
        reply = self._send(step)
        fitting = int(len(rows) * REPAIR_STEP_S / max(reply.took_s, 1e-6))
        self._rows_wanted = max(1, min(fitting, 4 * self._rows_wanted, self._rows_max))
        return reply

    def _skip(self, rows: Iterable[tuple[int, str, str]]) -> None:
        values = ((code, detail, line) for line, code, detail in rows)
        self._database.executemany("UPDATE given SET code = ?, detail = ? WHERE line = ?", values)

    def _save(self) -> None:
        self._database.execute("REPLACE INTO state (rowid, json) VALUES (1, ?)", [msgspec.json.encode(self.state)])
        self._database.commit()


def _fitting(rows: Iterable[Any], *, size_at: int) -> list[Any]:
    """Return the first rows that fit a step together, and at least one."""
    fitting, size = list[Any](), 0
    for row in rows:
        size += row[size_at]
        if fitting and size > REPAIR_STEP_BYTES:
            break
        fitting.append(row)
    return fitting


def new_repair_id(moment: datetime) -> str:
    """Return an id that sorts by time. Without its `T`, the console would mask one in ten as a card number."""
    return f"{moment:%Y%m%dT%H%M%S}-{secrets.token_hex(3)}"
