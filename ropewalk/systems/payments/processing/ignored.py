"""The fields of an ACH file that would change an amount, a party or a meaning, but that settlement doesn't act on.

Each kind gets one warning, at its first line, so that a large file's other warnings remain visible. Currencies and
OFAC indicators are reported only in records of rules 12. Later rules act on them (`screening`).

Checked by: tests/systems/payments/processing/test_ignored.py
"""

from collections.abc import Iterator
from functools import partial
from typing import Final

import numpy as np
from numpy.typing import NDArray

from ropewalk.systems.payments.ach.codes import CLASS_CODES
from ropewalk.systems.payments.ach.layouts import BATCH_HEADER, IAT_BATCH_HEADER, IAT_ENTRY, Layout
from ropewalk.systems.payments.ach.model import File, forward_batches
from ropewalk.systems.payments.processing.messages import FileError
from ropewalk.systems.payments.processing.screening import OFAC_INDICATORS, field_values
from ropewalk.systems.payments.rule_versions import ACH_FILES_ARE_SCREENED

IGNORED: Final = "ignored"
"""The code of these warnings."""

_ENTRY_CLASS: Final = "standard_entry_class_code"
_CURRENCIES: Final = ("iso_originating_currency_code", "iso_destination_currency_code")

EFFECTS: Final = {
    _ENTRY_CLASS: "no account is changed: DNE restricts none, and ENR enrolls none",
    **dict.fromkeys(_CURRENCIES, "the entries' amounts settle in US dollars, and nothing is converted"),
    **dict.fromkeys(OFAC_INDICATORS, "an entry that is marked as suspect settles like any other"),
}
"""What happens instead of each field that may be reported."""

_Lines = NDArray[np.int64]


def ignored_fields(contents: File, *, rules: int) -> list[FileError]:
    """Return the warnings about a valid file's ignored fields."""
    return [
        FileError(
            int(lines[0]),
            layout.name,
            field,
            IGNORED,
            f"{field} is ignored in {lines.size:,} of the records, from this one on: {EFFECTS[field]}",
        )
        for layout, field, lines in _candidates(contents, rules)
        if lines.size
    ]


def _candidates(contents: File, rules: int) -> Iterator[tuple[Layout, str, _Lines]]:
    """Yield each field with the lines in which it matters."""
    values = partial(field_values, contents)
    batches, is_forward = contents.batch_columns, forward_batches(contents)
    headers = batches["header_line"].astype(np.int64)
    changes_accounts = np.isin(batches["entry_class"], [CLASS_CODES.index("DNE"), CLASS_CODES.index("ENR")])
    yield BATCH_HEADER, _ENTRY_CLASS, headers[is_forward & changes_accounts]
    is_iat = is_forward & batches["is_iat"]
    if rules >= ACH_FILES_ARE_SCREENED or not is_iat.any():
        return
    for field in _CURRENCIES:
        yield IAT_BATCH_HEADER, field, headers[is_iat][values(IAT_BATCH_HEADER, field, headers[is_iat]) != b"USD"]
    entries = contents.entries["line"][np.repeat(is_iat, batches["entry_count"])].astype(np.int64)
    for field in OFAC_INDICATORS:
        yield IAT_ENTRY, field, entries[values(IAT_ENTRY, field, entries) == b"1"]
