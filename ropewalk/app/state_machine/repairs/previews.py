"""The steps that only read: a trial of changes, and the search for the rows that a deletion takes along.

Checked by: tests/app/state_machine/repairs/test_repairs.py
"""

from collections.abc import Iterator
from contextlib import suppress
from itertools import islice
from typing import Any

import msgspec

from ropewalk.app.database.limits import REPAIR_STEP_BYTES, REPAIR_STEP_ROWS
from ropewalk.app.database.rows.arguments.field_schemas import row_schema
from ropewalk.app.database.rows.definitions import StoredTable
from ropewalk.app.database.store.keys import END
from ropewalk.app.database.store.overlay import scan
from ropewalk.app.database.store.schema import GENERATION_BYTES
from ropewalk.app.database.transactions.expired_rows import is_hidden
from ropewalk.app.database.transactions.transaction import Transaction, ready_index
from ropewalk.app.errors import Refuse
from ropewalk.app.state_machine.repairs.field_changes import FieldChanger, aware_fields
from ropewalk.app.state_machine.repairs.messages import (
    FindReferrers,
    FoundRow,
    PreviewRows,
    SampleChange,
    StepReply,
    TableDescription,
)
from ropewalk.app.state_machine.repairs.savepoints import refusal_for, write_each
from ropewalk.app.state_machine.repairs.stored_rows import (
    read_ahead,
    read_row,
    shown_fields,
    skipped,
    table_named,
    title_of,
)


def describe(transaction: Transaction, name: str) -> TableDescription:
    """Describe a table."""
    table, place = table_named(transaction, name), transaction.place
    schema, components = table.codec.json_schema
    return TableDescription(
        place.service,
        name,
        [table.schema.stored_names[field] for field in table.definition.key],
        row_schema(table.definition.row_type, schema, components),
        components,
        aware_fields(transaction, table),
        bool(table.definition.referrers),
        place.partitions,
    )


def preview(transaction: Transaction, step: PreviewRows) -> StepReply:
    """Make changes in a transaction that the caller drops. Rows that are found but `unchanged` count as skipped."""
    table, reply = table_named(transaction, step.table), StepReply()
    changer, before = FieldChanger(table, step.rules), dict[int, tuple[bytes, bytes, bytes]]()
    ends = []
    for row in step.rows[:1] + step.rows[-1:]:
        # `write` reports an invalid key.
        with suppress(Exception):
            ends.append(changer.key_of(msgspec.json.decode(row)))
    if ends:
        read_ahead(transaction, table, min(ends), max(ends), len(step.rows))

    def write(inner: Transaction, position: int) -> Refuse | None:
        try:
            fields = msgspec.json.decode(step.rows[position])
            key = bytes.fromhex(fields) if type(fields) is str else changer.key_of(fields)
            json, etag = read_row(inner, table, key)
            if not etag or (is_hidden(inner, table, key) and not step.deletes):
                title = title_of(table, b"" if type(fields) is str else bytes(step.rows[position]))
                return Refuse("not_found", f"{title} doesn't exist.")
            before[position] = key, json, etag
            if not step.deletes:
                if not json:
                    return Refuse("unreadable", "The code can't migrate this row. Edit it in the console.")
                changer.assign(inner, inner.track(table, key), fields)
        except Exception as error:  # noqa: BLE001 - whatever the app's validators raise
            return refusal_for(error)
        return None

    for position, refusal in enumerate(write_each(transaction, range(len(step.rows)), write)):
        key, json, etag = before.get(position, (b"", b"", b""))
        after = transaction.store.writes.get(table.prefix + key, b"")[GENERATION_BYTES:]
        if etag:
            reply.found.append(FoundRow(position, "", key, etag, len(key) + max(len(json), len(after)), bool(json)))
        if refusal is not None:
            reply.skipped.append(skipped(position, refusal, title_of(table, json) if json else ""))
        elif not step.deletes and after in (b"", json):
            reply.skipped.append(skipped(position, Refuse("unchanged")))
        elif len(reply.samples) < step.samples_max:
            reply.samples.append(_sample(position, table, json, b"" if step.deletes else after))
    return reply


def _sample(position: int, table: StoredTable, before: bytes, after: bytes) -> SampleChange:
    if not after:
        return SampleChange(position, title_of(table, before), shown_fields(table, before), None)
    old, new = (
        msgspec.json.decode(table.codec.clear_json(table.known_fields(each)), type=dict[str, msgspec.Raw])
        for each in (before, after)
    )

    def changed(json: bytes) -> dict[str, Any]:
        return {name: value for name, value in shown_fields(table, json).items() if old.get(name) != new.get(name)}

    return SampleChange(position, title_of(table, before), changed(before), changed(after))


def find_referrers(transaction: Transaction, step: FindReferrers) -> StepReply:
    """Return a page of referring rows."""
    reply, size = StepReply(done=len(step.rows)), 0
    for row, cursor in _referrers(transaction, step):
        if len(reply.found) >= REPAIR_STEP_ROWS or size >= REPAIR_STEP_BYTES:
            reply.done, reply.cursor = row.position, cursor
            break
        reply.found.append(row)
        size += row.size
    return reply


def _referrers(transaction: Transaction, step: FindReferrers) -> Iterator[tuple[FoundRow, tuple[int, bytes]]]:
    first_index, first_key = step.cursor
    for position, (name, key) in enumerate(step.rows):
        referrers = table_named(transaction, name).definition.referrers
        for number, (definition, index) in islice(enumerate(referrers), first_index, None):
            child = transaction.table(definition)
            start = ready_index(child, index).prefix + key
            for _, child_key in scan(transaction.store, start + first_key, start + END):
                json, etag = read_row(transaction, child, child_key)
                goes = index.cascades or is_hidden(transaction, child, child_key)
                size = len(child_key) + len(json)
                row = FoundRow(position, definition.name, child_key, etag, size, bool(json), not goes)
                yield row, (number, child_key)
            first_key = b""
        first_index = 0
