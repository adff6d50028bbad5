"""Assembly of ACH files, with all counts and totals of the control records filled in.

Building, merging and splitting all use `balance`, so they cannot disagree with the reader about a control record.

Promise:    the controls of a balanced file are those that reading it computes.
Checked by: tests/systems/payments/ach/test_builder.py, test_properties.py
"""

from collections.abc import Sequence
from typing import Final

import numpy as np

from ropewalk.systems.payments.ach import columns
from ropewalk.systems.payments.ach.batches import REPEATED_FIELDS, TOTALS, file_totals
from ropewalk.systems.payments.ach.codes import UNKNOWN_CLASS
from ropewalk.systems.payments.ach.columns import Cells
from ropewalk.systems.payments.ach.layouts import BATCH_HEADER, PADDING, RECORD_LENGTH, Field
from ropewalk.systems.payments.ach.lines import PLAIN
from ropewalk.systems.payments.ach.model import File
from ropewalk.systems.payments.ach.reader import file_of
from ropewalk.systems.payments.ach.records import ADV_CLASS, batch_control_layout, file_control_layout

EMPTY_BATCH_CONTROL: Final = b"8" + b"0" * 43 + b" " * 35 + b"0" * 15
EMPTY_ADV_BATCH_CONTROL: Final = b"8" + b"0" * 59 + b" " * 19 + b"0" * 15


def assemble(header: bytes, batches: Sequence[Cells], *, is_adv: bool) -> File:
    """Assemble a file from a header and batches, which are numbered from 1.

    Each batch is its records from its header to its empty control.
    """
    control = file_control_layout(is_adv=is_adv).write({})
    count = 2 + sum(len(batch) for batch in batches)
    pieces = [_rows(header), *batches, _rows(control), _rows(PADDING * (-count % 10))]
    return balance(np.concatenate(pieces))


def balance(rows: Cells) -> File:
    """Number the batches from 1 and fill in all controls, in place. Return the resulting file."""
    headers = np.flatnonzero(rows[:, 0] == ord("5"))
    numbers = columns.cells(rows, BATCH_HEADER["batch_number"])
    put_field(rows, headers, BATCH_HEADER["batch_number"], values=np.arange(1, len(headers) + 1, dtype=np.uint64))
    file = file_of(rows, form=PLAIN)
    batches = file.batch_columns
    batches["number"] = columns.numbers(numbers[headers])
    is_adv = batches["entry_class"] == ADV_CLASS
    for chosen, entry_class in ((~is_adv, UNKNOWN_CLASS), (is_adv, ADV_CLASS)):
        layout = batch_control_layout(entry_class)
        controls = batches["control_line"][chosen].astype(np.int64) - 1
        for name, column, _code in TOTALS:
            put_field(rows, controls, layout[name], values=batches[column][chosen])
        for name in REPEATED_FIELDS:
            if name in layout:
                source, target = BATCH_HEADER[name], layout[name]
                rows[controls, target.start : target.stop] = rows[headers[chosen], source.start : source.stop]
    layout, control = file_control_layout(is_adv=file.is_adv), np.array([file.control_line - 1])
    for name, (value, _code, _what) in file_totals(file).items():
        put_field(rows, control, layout[name], values=np.array([value], np.uint64))
    return file


def put_field(rows: Cells, places: columns.Lines, field: Field, *, values: columns.Numbers) -> None:
    """Write a number into a field of each of these records."""
    digits = rows[places, field.start : field.stop]
    columns.put_numbers(digits, values)
    rows[places, field.start : field.stop] = digits


def _rows(records: bytes) -> Cells:
    return np.frombuffer(records, np.uint8).reshape(-1, RECORD_LENGTH)
