"""The fields of an ACH file that forbid settling it as usual: its destination, currencies and OFAC indicators.

    addressed to another operator, or amounts that are not dollars ─► the file is refused
    an IAT entry that is marked as suspect ─► held in its window ─► DecideHeldEntry ─► settled, or returned as R16

A bank with its own books screens the entries that it receives, so its suspect entries are delivered. Only its own
shard knows that it is such a bank.

Checked by: tests/systems/payments/processing/test_screening.py
"""

from typing import Final

import numpy as np
from numpy.typing import NDArray

from ropewalk.systems.payments.ach.columns import texts
from ropewalk.systems.payments.ach.layouts import FILE_HEADER, IAT_BATCH_HEADER, IAT_ENTRY, Layout
from ropewalk.systems.payments.ach.model import File as Contents
from ropewalk.systems.payments.ach.model import forward_batches
from ropewalk.systems.payments.banks.accounts import Places
from ropewalk.systems.payments.processing.files import File
from ropewalk.systems.payments.processing.held_entries import candidate_view
from ropewalk.systems.payments.processing.messages import FileError
from ropewalk.systems.payments.processing.refusals import FROZEN, Codes
from ropewalk.systems.payments.processing.state import State
from ropewalk.systems.payments.rule_versions import ACH_FILES_ARE_SCREENED

OFAC_INDICATORS: Final = ("gateway_ofac_indicator", "secondary_ofac_indicator")

_FEDERAL_RESERVE_BANKS: Final = frozenset(
    {
        "011000015", "021001208", "031000040", "041000014", "051000033", "061000146",
        "071000301", "081000045", "091000080", "101000048", "111000038", "121000374",
    }
)  # fmt: skip
"""The destinations of files for FedACH. Any other may be the bank to which a company has sent its file."""


def field_values(contents: Contents, layout: Layout, field: str, lines: NDArray[np.integer]) -> NDArray[np.bytes_]:
    """Return a field's text in each of some lines."""
    return texts(contents.rows[lines.astype(np.int64) - 1, layout[field].start : layout[field].stop])


def unsupported_fields(contents: Contents) -> list[FileError]:
    """Return the errors for which a valid file can't be settled here."""
    errors = []
    batches = contents.batch_columns
    destination = field_values(contents, FILE_HEADER, "immediate_destination", np.array([1]))[0].decode("latin-1")
    destination = destination.strip()[-9:]
    if destination in _FEDERAL_RESERVE_BANKS and int(destination[:8]) not in batches["odfi"]:
        message = (
            f"the file is addressed to the Federal Reserve Bank {destination}, which is another ACH operator. To "
            "settle it here instead, address it to this operator"
        )
        errors.append(FileError(1, FILE_HEADER.name, "immediate_destination", "other_operator", message))
    lines = batches["header_line"][batches["is_iat"] & forward_batches(contents)]
    if not lines.size:
        return errors
    field = "iso_destination_currency_code"
    exchange, source, target = (
        field_values(contents, IAT_BATCH_HEADER, name, lines)
        for name in ("foreign_exchange_indicator", "iso_originating_currency_code", field)
    )
    # A gateway has converted an inbound amount to dollars, and will convert an outbound amount of fixed dollars.
    is_in_dollars = (target == b"USD") | ((source == b"USD") & (exchange == b"FV"))
    message = f"{field} is not USD, and amounts are not converted. Send a fixed amount of USD, with the indicator FV"
    foreign = lines[~is_in_dollars].tolist()
    return errors + [FileError(line, IAT_BATCH_HEADER.name, field, "foreign_amount", message) for line in foreign]


def screen_entries(state: State, file: File, rows: Places, *, day: int) -> Codes:
    """Hold the undecided suspects among some due entries. Return R16 for each that an operator has rejected."""
    codes = np.zeros(rows.size, "u1")
    if state.rules < ACH_FILES_ARE_SCREENED or not file.contents.batch_columns["is_iat"].any():
        return codes
    for place in _suspects(state, file, rows).tolist():
        row = int(rows[place])
        held = state.held_entries.of_entry(file.record.number, row)
        if held is None:
            state.held_entries.hold(file, row, [candidate_view(state, file, row)], day=day)
        elif held.original is None:
            codes[place] = FROZEN
    return codes


def _suspects(state: State, file: File, rows: Places) -> Places:
    """Return the places in `rows` of the marked entries that would move money, except reversals."""
    entries = file.entries.take(rows)
    is_marked = np.zeros(rows.size, "?")
    for field in OFAC_INDICATORS:
        is_marked |= field_values(file.contents, IAT_ENTRY, field, entries["line"]) == b"1"
    is_iat = file.contents.batch_columns["is_iat"][entries["batch"]]
    pays = (entries["amount_cents"] > 0) & ~file.batches["is_reversal"][entries["batch"]]
    has_own_books = np.isin(state.directory.find_institutions(entries["rdfi"]), list(state.directory.omnibus))
    return np.flatnonzero(is_iat & is_marked & pays & ~has_own_books)
