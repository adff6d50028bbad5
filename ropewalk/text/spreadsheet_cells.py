"""What spreadsheets do to the cells of a CSV file, and how text stays text.

A spreadsheet that opens a CSV file reads `00123` as a number, `MAR1` as a date and `=A1` as a formula. `marked` puts
an apostrophe before such a text, and `unmarked` removes it.

Promise:    `unmarked(marked(text)) == text` for every text.
Checked by: tests/systems/commerce/catalogue/test_cells.py
"""

import re
from typing import Final

SHORTENED: Final = re.compile(r"[+-]?[0-9]+(?:[.,][0-9]+)?[eE]\+[0-9]+")
ERRORS: Final = frozenset({"#NAME?", "#REF!", "#VALUE!", "#N/A", "#DIV/0!", "#NUM!", "#NULL!"})

TRUE: Final = ("true", "yes", "1", "wahr", "vrai", "verdadero", "vero", "waar", "verdadeiro", "sant", "prawda")
FALSE: Final = ("false", "no", "0", "falsch", "faux", "falso", "onwaar", "falskt", "fałsz")
"""The words for false (and above, for true) in localized spreadsheets."""

_CONVERTED_CHARS_MAX: Final = 60

_MONTHS: Final = (
    "jan|feb|mar|apr|may|jun|jul|aug|sep|oct|nov|dec|mär|mai|okt|dez|fév|avr|aoû|déc|ene|abr|ago|dic|gen|mag|giu|lug"
    "|set|ott"
)
_FORMULA: Final = re.compile(r"[=+\-@\t\r\uff1d\uff0b\uff0d\uff20]")
_NUMBER: Final = re.compile(r"[0-9.,][0-9.,:/ \-]*(?:[eE][+\-]?[0-9]+|[%$€£]|[aApP][mM]?)?")
_DATE: Final = re.compile(rf"[0-9]{{0,4}}[ ./\-]*(?:{_MONTHS})[a-zäéû]*[ ./,\-]*[0-9]{{0,4}}[ ,/\-]*[0-9]{{0,4}}")
_TRUTH: Final = ("true", "false")
_HARMLESS: Final = re.compile(r"0|[1-9][0-9]{0,10}|TRUE|FALSE")
"""Values that every spreadsheet shows and saves unchanged."""


def marked(text: str) -> str:
    """Prefix a text with an apostrophe if a spreadsheet might otherwise reinterpret it."""
    return f"'{text}" if text and not _HARMLESS.fullmatch(text) and _may_change(text) else text


def unmarked(cell: str) -> str:
    """Remove the leading apostrophe that marks a cell as text."""
    return cell[1:] if cell.startswith("'") and _may_change(cell[1:]) else cell


def _may_change(text: str) -> bool:
    """Return True if a spreadsheet may take a text for a formula, a number, a date or a truth value."""
    text = text.lstrip("'").casefold()
    has_digit = any(map(str.isdigit, text[:_CONVERTED_CHARS_MAX]))
    return bool(
        _FORMULA.match(text)
        or text in _TRUTH
        or (has_digit and len(text) <= _CONVERTED_CHARS_MAX and (_NUMBER.fullmatch(text) or _DATE.fullmatch(text)))
    )
