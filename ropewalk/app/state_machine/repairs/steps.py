"""The leader's run of a repair's steps. Each is one command, which writes its rows with their journal entry.

Promise:    a step takes effect once. It writes only the rows that it names, and only if they are as they were
            previewed. An undo overwrites no later change.
Checked by: tests/app/state_machine/repairs/
"""

from collections import Counter
from collections.abc import Iterable, Sequence
from contextlib import nullcontext
from datetime import timedelta
from itertools import chain
from time import thread_time
from typing import Final, cast

import msgspec

from ropewalk.app.database.limits import REPAIR_UNDO_DAYS, RESULT_BYTES_MAX
from ropewalk.app.database.rows.codec import MARK
from ropewalk.app.database.rows.definitions import StoredTable
from ropewalk.app.database.rows.models.origins import remember
from ropewalk.app.database.store.schema import GENERATION_BYTES
from ropewalk.app.database.transactions.expired_rows import is_hidden
from ropewalk.app.database.transactions.queue import nanoseconds
from ropewalk.app.database.transactions.transaction import Transaction
from ropewalk.app.errors import Refuse
from ropewalk.app.state_machine.repairs import journal, previews
from ropewalk.app.state_machine.repairs.field_changes import FieldChanger
from ropewalk.app.state_machine.repairs.journal import EarlierRow, UndoEntry
from ropewalk.app.state_machine.repairs.messages import (
    ApplyStep,
    DescribeTable,
    FindReferrers,
    ListRepairs,
    PlannedRow,
    PreviewRows,
    RepairRecord,
    RepairStep,
    SkippedRow,
    StepReply,
    UndoStep,
)
from ropewalk.app.state_machine.repairs.savepoints import savepoint, write_each
from ropewalk.app.state_machine.repairs.stored_rows import read_ahead, read_row, skipped, table_named, title_of
from ropewalk.core.callers import Caller
from ropewalk.core.codec import checksum

_STEP: Final[msgspec.json.Decoder[RepairStep]] = msgspec.json.Decoder(RepairStep)
_FIELDS: Final = msgspec.json.Decoder(dict[str, msgspec.Raw])


def run_step(transaction: Transaction, json: bytes) -> bytes:
    """Run an admin's encoded step, and return its reply."""
    began_s, step = thread_time(), _STEP.decode(json)
    writes = isinstance(step, ApplyStep) or (isinstance(step, UndoStep) and not step.is_dry_run)
    with nullcontext(transaction) if writes else savepoint(transaction, keeps=False) as inner:
        reply = _reply_to(inner, step)
    reply.took_s = thread_time() - began_s
    return msgspec.json.encode(reply)


def _reply_to(transaction: Transaction, step: RepairStep) -> StepReply:
    match step:
        case DescribeTable():
            return StepReply(table=previews.describe(transaction, step.table))
        case PreviewRows():
            return previews.preview(transaction, step)
        case FindReferrers():
            return previews.find_referrers(transaction, step)
        case ListRepairs():
            return StepReply(records=journal.read_records(transaction.store, step.before))
        case ApplyStep():
            return _apply(transaction, step)
        case UndoStep():
            return _undo(transaction, step)


def _apply(transaction: Transaction, step: ApplyStep) -> StepReply:
    """Write a step's groups. A step without any ends the repair."""
    store = transaction.store
    record = journal.read_record(store, step.id) or _begin(transaction, step)
    if record.is_undone:
        raise Refuse("ended", f"Repair {step.id} was undone, so it can't go on.")
    if record.steps == step.number + 1:
        detail = "It was skipped just before an interruption."
        return StepReply(records=[record], skipped=[SkippedRow(*each, detail) for each in record.last_skipped])
    if record.steps != step.number or record.expires_ns <= transaction.time_ns:
        cause = "it is too old, or the app's data was restored. Undo it, or start a new one with --again"
        raise Refuse("ended", f"Repair {step.id} can't go on: {cause}.")
    reply = StepReply(records=[record])
    if step.groups:
        entry = _write_groups(transaction, step, reply)
        journal.write_entry(store, step.id, step.number, entry)
        # The undo must fit one command too, and it writes the values of index entries that this step deletes.
        size = sum(map(len, store.writes)) + sum(map(len, store.writes.values()))
        if size > RESULT_BYTES_MAX // 2 and sum(map(len, step.groups)) > 1:
            raise Refuse("too_large", f"These rows have {size} bytes, which is too much for one step.", 413)
        rows = list(chain.from_iterable(entry.groups))
        record.changed = _plus(record.changed, (each for each in rows if each.etag))
        record.deleted = _plus(record.deleted, (each for each in rows if not each.etag))
        record.steps, record.position = step.number + 1, step.groups[-1][-1].position
    record.is_finished, record.last_skipped = not step.groups, [(each.position, each.code) for each in reply.skipped]
    journal.write_record(store, record)
    return reply


def _begin(transaction: Transaction, step: ApplyStep) -> RepairRecord:
    who, time_ns = cast(Caller, transaction.caller).name, transaction.time_ns
    journal.set_timer(transaction, expires_ns := time_ns + nanoseconds(timedelta(days=REPAIR_UNDO_DAYS)))
    return RepairRecord(step.id, step.table, step.source, who, transaction.reason, time_ns, expires_ns)


def _write_groups(transaction: Transaction, step: ApplyStep, reply: StepReply) -> UndoEntry:
    names = {step.table, *(row.table for group in step.groups for row in group)}
    tables = {name: table_named(transaction, name) for name in sorted(names)}
    changer, before = FieldChanger(tables[step.table], step.rules), dict[int, tuple[bytes, bytes]]()
    if keys := [group[-1].key for group in step.groups if group[-1].table == step.table]:
        read_ahead(transaction, tables[step.table], min(keys), max(keys), len(keys))

    def write(inner: Transaction, group: Sequence[PlannedRow]) -> Refuse | None:
        root, refusal = step.root or group[-1], None
        # All rows are read before any refusal, so that one run finds all the locks.
        for row in [*group, root] if step.root else group:
            json, etag = before[row.position] = read_row(inner, tables[row.table], row.key)
            if etag != row.etag and (etag or row is root):
                subject = "It" if row is root else f"Its {title_of(tables[row.table], json)}"
                refusal = Refuse(
                    "row_changed", f"{subject} was {'changed' if etag else 'deleted'} after the preview."
                )
        for row in () if refusal else group:
            table, (json, etag) = tables[row.table], before[row.position]
            if (fields := msgspec.json.decode(row.fields)) is not None:
                if is_hidden(inner, table, row.key):
                    raise Refuse("row_changed", "It has expired since the preview.")
                changer.assign(inner, inner.track(table, row.key), fields)
                continue
            if etag and not json:
                inner.discard(table, row.key)
            inner.track(table, row.key).row = None
        return refusal

    groups, writes = [], transaction.store.writes
    for group, refusal in zip(step.groups, write_each(transaction, step.groups, write), strict=True):
        if refusal is not None:
            root = step.root or group[-1]
            title = title_of(tables[root.table], before.get(root.position, (b"",))[0])
            reply.skipped.append(skipped(root.position, refusal, title))
            continue
        written = []
        for row in group:
            if (after := writes.get(tables[row.table].prefix + row.key)) is not None:
                json = after[GENERATION_BYTES:]
                kept = json if tables[row.table].codec.encoding else b""
                written.append(EarlierRow(row.table, row.key, before[row.position][0], json and checksum(json), kept))
        if written:
            groups.append(written)
    return UndoEntry(groups, {name: _layout_of(table) for name, table in tables.items()}, step.root is not None)


def _undo(transaction: Transaction, step: UndoStep) -> StepReply:
    """Restore a step's groups. Those that are refused stay in its entry, for another try."""
    store = transaction.store
    if (record := journal.read_record(store, step.id)) is None or step.number < record.erased_steps:
        cause = f"a purge, or after {REPAIR_UNDO_DAYS} days"
        raise Refuse("erased", f"The earlier values of repair {step.id} were erased: by {cause}.")
    reply, entry = StepReply(records=[record]), journal.read_entry(store, step.id, step.number)
    # The next step has reported why the parents of these rows are not back.
    if entry and (step.is_dry_run or not (entry.is_part and journal.read_entry(store, step.id, step.number + 1))):
        left, rows = _restore_groups(transaction, entry, reply, is_dry_run=step.is_dry_run)
        journal.write_entry(store, step.id, step.number, msgspec.structs.replace(entry, groups=left))
        reply.restorable = _plus({}, rows)
        if step.is_rollback:
            record.deleted = dict(Counter(record.deleted) - Counter(reply.restorable))
        elif not step.is_dry_run:
            record.restored = _plus(record.restored, rows)
    record.is_undone |= not (step.is_rollback or step.is_dry_run)
    journal.write_record(store, record)
    return reply


def _restore_groups(
    transaction: Transaction, entry: UndoEntry, reply: StepReply, *, is_dry_run: bool
) -> tuple[list[list[EarlierRow]], list[EarlierRow]]:
    """Return the groups that can't be restored, and the rows of the others."""
    tables = {name: table_named(transaction, name) for name in entry.layouts}
    for name, table in tables.items():
        if _layout_of(table) != entry.layouts[name]:
            raise Refuse(
                "migrated", f"{name} has had an upgrade or a rename since the repair, so it can't be undone."
            )

    def write(inner: Transaction, group: Sequence[EarlierRow]) -> Refuse | None:
        if not group[-1].json:
            return Refuse("unreadable", "The code couldn't migrate it when it was deleted.")
        states = [(row, _earlier_json(inner, tables[row.table], row)) for row in group if row.json]
        for row, json in states:
            if json is None:
                subject = "It" if row is group[-1] else f"Its {title_of(tables[row.table], row.json)}"
                return Refuse("row_changed", f"{subject} has changed since the repair.")
        # A dry run lacks the parents that later steps would have restored, so it can't check constraints.
        for row, json in () if is_dry_run else states:
            tracked = inner.track(table := tables[row.table], row.key)
            tracked.row, tracked.is_expired = table.codec.load(table.known_fields(cast(bytes, json))), False
            tracked.restore_unknown(table.unknown_fields(table.generation + cast(bytes, json)))
            remember(tracked.row, inner.origins, is_valid=True)
        return None

    left, restored, groups = [], list[EarlierRow](), entry.groups[::-1]
    for group, refusal in zip(groups, write_each(transaction, groups, write), strict=True):
        if refusal is None:
            restored += [row for row in group if row.json]
        else:
            left.append(group)
            reply.skipped.append(skipped(0, refusal, title_of(tables[group[-1].table], group[-1].json)))
    return left[::-1], restored


def _earlier_json(transaction: Transaction, table: StoredTable, row: EarlierRow) -> bytes | None:
    """Return the JSON that undoes a row's repair, or None if it has changed since. New fields keep their values."""
    (json, etag), clear = read_row(transaction, table, row.key), table.codec.clear_json
    if etag == row.etag or json == row.json or (json and row.after and clear(json) == clear(row.after)):
        return row.json
    earlier, current = _FIELDS.decode(row.json), _FIELDS.decode(json or b"{}")
    if checksum(msgspec.json.encode({name: current.get(name) for name in earlier}) + MARK) != row.etag:
        return None
    return msgspec.json.encode(current | earlier) + MARK


def _layout_of(table: StoredTable) -> bytes:
    schema = table.schema
    described = schema.key, schema.upgrades, schema.former_names, schema.positions
    return checksum(msgspec.json.encode(described, order="sorted"))


def _plus(counts: dict[str, int], rows: Iterable[EarlierRow]) -> dict[str, int]:
    return dict(Counter(counts) + Counter(row.table for row in rows))
