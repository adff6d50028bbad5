"""Delivery of settled ACH entries to the banks that they are addressed to.

A window records which rows of which files it has posted for each bank, in pieces, on the shard that has the file. The
lines are copied from the file on request, and `routes.deliveries` joins the pieces of all shards into a NACHA file.

An entry and its addenda are unchanged. Its batch gets the settlement date, a new number and a new control.

Promise:    every posted entry is in exactly one delivery, that of its window and its receiving bank; a piece never
            changes.
Checked by: tests/systems/payments/processing/test_own_books.py, tests/systems/payments/routes/test_deliveries.py
"""

from typing import Final

import msgspec
import numpy as np
from numpy.typing import NDArray

from ropewalk.core import encode_value
from ropewalk.errors import Rejected
from ropewalk.systems.payments.ach.balance import put_field
from ropewalk.systems.payments.ach.batches import TOTALS
from ropewalk.systems.payments.ach.codes import SIDES, Side
from ropewalk.systems.payments.ach.layouts import BATCH_CONTROL, BATCH_HEADER, RECORD_LENGTH
from ropewalk.systems.payments.banks.accounts import Places
from ropewalk.systems.payments.banks.directory import is_routing_number
from ropewalk.systems.payments.processing.archive import PRESENT, Expiring, Table, end_of, last_numbers, packed
from ropewalk.systems.payments.processing.calendar import day_of
from ropewalk.systems.payments.processing.files import File
from ropewalk.systems.payments.processing.limits import DELIVERY_READ_LINES, PAGE_MAX
from ropewalk.systems.payments.processing.messages import GetPieces, ListPieces
from ropewalk.systems.payments.processing.state import State
from ropewalk.systems.payments.processing.windows import Window
from ropewalk.systems.payments.rule_versions import ENTRIES_ARE_DELIVERED


class Piece(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Some entries of one file for one bank, by its eight digits. `records` counts entries and addenda."""

    bank: int
    file: int
    first_row: int
    batches: int
    entries: int
    records: int
    debit_cents: int
    credit_cents: int

    @property
    def key(self) -> bytes:
        return packed(self.bank, self.file, self.first_row)

    @property
    def lines(self) -> int:
        return self.records + 2 * self.batches


_decode_piece: Final = msgspec.msgpack.Decoder(Piece).decode


def begin_deliveries(state: State, window: Window) -> None:
    """Mark a new window as having deliveries. One that an earlier release began would have only some."""
    if state.rules >= ENTRIES_ARE_DELIVERED:
        state.archive.put(Table.DELIVERIES.key(window.number), PRESENT)
        state.archive.put(Table.EXPIRY.key(window.day, Expiring.ANSWERS, window.number), PRESENT)


def deliver(state: State, window: Window, file: File, rows: Places) -> None:
    """Add posted entries of a file, in ascending order, to their banks' deliveries."""
    if not rows.size or not _has_deliveries(state, window):
        return
    entries = file.entries
    rows = rows[np.argsort(entries["rdfi"][rows], kind="stable")]
    banks, records = entries["rdfi"][rows], entries["addenda_count"][rows].astype("i8") + 1
    is_first = _changes(banks) | _changes(np.cumsum(records) // DELIVERY_READ_LINES)
    starts = np.flatnonzero(is_first)
    counted = (is_first | _changes(entries["batch"][rows]), np.ones_like(records), records, *_amounts(file, rows))
    totals = [np.add.reduceat(column, starts, dtype="i8").tolist() for column in counted]
    stored = rows.astype("<u4")
    of_pieces, of_rows = Table.DELIVERIES.key(window.number), Table.DELIVERED_ROWS.key(window.number)
    for start, *sums in zip(starts.tolist(), *totals, strict=True):
        piece = Piece(int(banks[start]), file.record.number, int(rows[start]), *sums)
        key = piece.key
        state.archive.put(of_pieces + key, encode_value(piece))
        state.archive.put(of_rows + key, stored[start : start + piece.entries].tobytes())


def recipients_of(state: State, window: Window) -> list[int]:
    """Return the eight digits of each bank for which this shard has pieces."""
    prefix = Table.DELIVERIES.key(window.number)
    banks = [-1]
    while rows := state.archive.page(packed(prefix, banks[-1] + 1), end_of(prefix), limit=1):
        banks.append(_decode_piece(rows[0][1]).bank)
    return banks[1:]


def list_pieces(state: State, window: Window, query: ListPieces) -> list[Piece]:
    """Return a page of pieces. Raises Rejected if the window has no deliveries, or the routing number is invalid."""
    if not _has_deliveries(state, window):
        raise _gone(window)
    if query.routing and not is_routing_number(query.routing):
        raise Rejected(f"Invalid routing number {query.routing!r}.")
    prefix = Table.DELIVERIES.key(window.number, *([int(query.routing[:8])] if query.routing else []))
    first = max(prefix, Table.DELIVERIES.key(window.number, query.after, b"\0"))
    return [_decode_piece(stored) for _, stored in state.archive.page(first, end_of(prefix), limit=PAGE_MAX)]


def write_pieces(state: State, window: Window, query: GetPieces) -> bytes:
    """Return the lines of some pieces. Raises Rejected if one has been deleted."""
    texts, number = [], query.first_batch
    for key in query.keys:
        if (rows := state.archive.get(Table.DELIVERED_ROWS.key(window.number, key))) is None:
            raise _gone(window)
        file = state.files[last_numbers(key, 2)[0]]
        text, batches = _write(file, np.frombuffer(rows, "<u4").astype("i8"), day=window.day, first_batch=number)
        texts.append(text)
        number += batches
    return b"".join(texts)


def _write(file: File, rows: Places, *, day: int, first_batch: int) -> tuple[bytes, int]:
    """Return the lines of some entries with their batches' headers and controls, and the number of batches."""
    entries = file.entries
    of_entry, records = entries["batch"][rows], entries["addenda_count"][rows].astype("i8") + 1
    starts = np.flatnonzero(_changes(of_entry))
    batches = file.contents.batch_columns[of_entry[starts]]
    # Each entry's line, followed by those of its addenda.
    own = np.repeat(entries["line"][rows] - (np.cumsum(records) - records), records) + np.arange(records.sum())
    lines = np.sort(np.concatenate([own, batches["header_line"], batches["control_line"]]), kind="stable")
    text = np.full((lines.size, RECORD_LENGTH + 1), ord("\n"), "u1")
    text[:, :RECORD_LENGTH] = file.contents.rows[lines - 1]
    headers, controls = (np.searchsorted(lines, batches[name]) for name in ("header_line", "control_line"))
    numbers = np.arange(first_batch, first_batch + starts.size, dtype="u8")
    julian_day = np.full(starts.size, day_of(day).timetuple().tm_yday)
    put_field(text, headers, BATCH_HEADER["settlement_date"], values=julian_day)
    put_field(text, headers, BATCH_HEADER["batch_number"], values=numbers)
    put_field(text, controls, BATCH_CONTROL["batch_number"], values=numbers)
    for (name, _, _), column in zip(TOTALS, (records, entries["rdfi"][rows], *_amounts(file, rows)), strict=True):
        put_field(text, controls, BATCH_CONTROL[name], values=np.add.reduceat(column.astype("u8"), starts))
    return text.tobytes(), starts.size


def _amounts(file: File, rows: Places) -> tuple[Places, Places]:
    """Return each entry's debit and credit in cents."""
    cents = file.entries["amount_cents"][rows].astype("i8")
    credits = cents * (SIDES[file.entries["transaction_code"][rows]] == Side.CREDIT)
    return cents - credits, credits


def _changes(values: Places) -> NDArray[np.bool_]:
    """Return a mask of the values that differ from the one before."""
    return np.concatenate(([True], values[1:] != values[:-1]))


def _has_deliveries(state: State, window: Window) -> bool:
    return state.archive.get(Table.DELIVERIES.key(window.number)) is not None


def _gone(window: Window) -> Rejected:
    return Rejected(f"Window {window.number} has no deliveries: they have expired, or an earlier release settled it.")
