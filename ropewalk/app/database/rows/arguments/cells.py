"""A CSV cell as the JSON value of a parameter, by the parameter's JSON Schema.

    "1.234,50"  "1,234.50"  "1 234.5"       1234.5
    "1,234"  "01/02/2026"                   ambiguous: refused, unless an option or the rest of the column decides
    "$1,234.50"  "(12.50)"                  1234.5 and -12.5, if the column has one currency
    "'00123"                                the text 00123, if the file comes from an export

The app validates the value. This module only undoes what spreadsheets and locales do to it.

Checked by: tests/app/data_tools/test_import.py
"""

import re
from collections.abc import Mapping
from contextlib import suppress
from datetime import datetime, timedelta, tzinfo
from decimal import Decimal
from enum import Enum, auto
from functools import cached_property
from typing import Any, Final, Literal, NamedTuple

import msgspec

from ropewalk.app.database.rows.arguments.postgres_cells import iso_duration, parse_array
from ropewalk.errors import abridged
from ropewalk.text.amounts import split_amount
from ropewalk.text.dates import date_orders, iso_moment
from ropewalk.text.numbers import AmbiguousNumber, decimal_marks, parse_number
from ropewalk.text.spreadsheet_cells import ERRORS, FALSE, SHORTENED, TRUE, unmarked

Dialect = Literal["spreadsheet", "postgresql", "export"]

EXACT: Final = "$exact"
"""An export's column or member with the stored form of the values whose type their cell leaves open."""

EXPORT_LINE_END: Final = "\t\n"
"""The white space by which an exported line of JSON is recognized."""

ABSENT: Final = "$absent"
"""The member of `EXACT` that lists the fields that a row doesn't have."""

_ROUNDED: Final = re.compile(r"-?[1-9][.,][0-9]{4,5}E\+[1-9][0-9]")
"""A spreadsheet's general format keeps six digits of a long number. A decimal with fewer is probably exact."""

_CLOSING_QUOTE: Final = re.compile(r"'(?!\w)")
_DIFFER_IN_SQL: Final = frozenset(("boolean", "duration", "array", "object", "decimal"))
_PLAIN_DATE: Final = re.compile(r"[0-9]{4}-[0-9]{2}-[0-9]{2}")
_SECONDS: Final = re.compile(r"-?[0-9]{1,14}(?:\.[0-9]+)?")


class Clue(Enum):
    """Evidence in a cell about the notation of its column or file."""

    AMBIGUOUS = auto()
    AMBIGUOUS_POINT = auto()
    WHOLE = auto()
    LAST_ZERO = auto()
    DOTTED_DATE = auto()
    POSTGRESQL = auto()
    NOT_POSTGRESQL = auto()
    NOT_JSON = auto()
    QUOTED_EMPTY = auto()
    PADDED = auto()
    MARKED = auto()
    BARE_EMPTY = auto()
    DECIMAL_POINT = "."
    DECIMAL_COMMA = ","
    DAY_FIRST = "dmy"
    MONTH_FIRST = "mdy"


class Notation(NamedTuple):
    """How a column writes its values, as far as the user's options and `csv_survey` have decided it.

    `marks` says what to do with an apostrophe that an export may have put before a text. `currency` is that of the
    column's amounts. With `has_fractions`, a number like 1.200 is one even without a `decimal_mark`.
    """

    decimal_mark: str | None = None
    date_order: str | None = None
    delimiter: str = ","
    dialect: Dialect | None = None
    years_from: int | None = None
    currency: str = ""
    has_fractions: bool = False
    has_months_first: bool = False
    is_json: bool = False
    zone: tzinfo | None = None
    marks: Literal["keep", "remove", "refuse"] = "keep"


class Column:
    """A parameter that is read from cells."""

    def __init__(self, schema: Mapping[str, Any], components: Mapping[str, Any], *, is_required: bool) -> None:
        choices = choices_of(schema, components)
        self.is_required = is_required
        self._words = [word for each in choices for word in each.get("enum", [each.get("const")]) if word is not None]
        kinds = {_kind(each) for each in choices}
        self._choices, self._components = choices, components
        self._is_nullable = "null" in kinds
        self._defaults_to_none = schema.get("default", ...) is None
        self.empty_default = b"null" if self._defaults_to_none else b'""' if schema.get("default") == "" else None
        """The default as JSON, if a spreadsheet shows it as an empty cell."""
        self._is_any = any(each.keys().isdisjoint(("type", "enum", "const")) for each in choices)
        kinds = {_kind(schema)} if "format" in schema else kinds - {"null"}
        # Pydantic describes a Decimal as a number or a string.
        kinds = {"decimal"} if kinds == {"number", "string"} else kinds
        self._kind = (
            "number" if kinds == {"number", "integer"} else "string" if "string" in kinds else min(kinds or [""])
        )
        self.is_text = self._kind in ("string", "base64", "binary")
        self.is_whole = self._kind == "integer"
        self.is_number = self._kind in ("integer", "number", "decimal")
        self.is_moment = self._kind == "date-time"
        self._is_open = self._is_any or (len(kinds) > 1 and kinds != {"number", "integer"})
        self._is_open |= len(set(map(type, self._words))) > 1

    @cached_property
    def _item(self) -> Column:
        items: Mapping[str, Any] = next((each["items"] for each in self._choices if each.get("items")), {})
        return Column(items, self._components, is_required=True)

    def clue_in(self, cell: str) -> Clue | None:
        """Return a cell's evidence about the notation, if it has any."""
        if self._is_any:
            return None if json_in(cell) else Clue.NOT_JSON
        match self._kind:
            case "integer" | "number" | "decimal":
                return _clue_in_number(cell)
            case "date" | "date-time" if orders := date_orders(unmarked(cell)):
                return Clue(orders[0]) if len(orders) == 1 else Clue.AMBIGUOUS
            case "string" if _may_be_marked(cell):
                return Clue.MARKED
            case "boolean":
                return Clue.POSTGRESQL if cell in ("t", "f") else Clue.NOT_POSTGRESQL
            case "array" | "base64" | "binary" if cell.startswith("{" if self._kind == "array" else "\\x"):
                return Clue.POSTGRESQL
        return None

    def depends_on_dialect(self, cell: str) -> bool:
        """Return True if a cell has another value in PostgreSQL's CSV than in a spreadsheet's."""
        if self._is_any and (json_in(cell) if cell else not self._defaults_to_none):
            return True
        return not cell and self._is_nullable and not self.is_required and not self._defaults_to_none

    def json_of(self, cell: str, notation: Notation, *, is_quoted: bool = False) -> bytes | None:
        """Return a cell as JSON, or None to leave the argument out. Raises ValueError with what to do."""
        if notation.dialect in ("postgresql", "export"):
            if cell or is_quoted:
                return self._verbatim(cell, notation)
            return b"null" if self._is_nullable or self._is_any else None
        cell = cell.strip()
        text = unmarked(cell)
        if text != cell and self.is_text:
            if notation.marks == "keep" or not _may_be_marked(cell):
                text = cell
            elif notation.marks == "refuse":
                raise ValueError(
                    f"an export may have added the apostrophe of {abridged(cell)}. Use --dialect spreadsheet to "
                    "remove it, or --dialect postgresql to keep it"
                )
        if not text:
            if not self.is_required:
                return None
            return b"null" if self._is_nullable else b'""' if self.is_text else None
        if cell in ERRORS:
            raise ValueError(f"the spreadsheet has the error {cell} here. Enter the value again")
        is_shortened = self._kind in ("string", "integer") and SHORTENED.fullmatch(cell)
        if is_shortened or (self._kind == "decimal" and _ROUNDED.fullmatch(cell)):
            raise ValueError(
                f"a spreadsheet has shortened it to {cell}. Format the column as text, and enter it again"
            )
        return self._converted(text, notation)

    @property
    def is_exact(self) -> bool:
        """True for decimals and integers."""
        return self._kind in ("decimal", "integer")

    def from_sql(self, value: Any) -> Any:
        """Return a value that SQL has selected as JSON data. The app refuses one that fits no type."""
        if type(value) is str and self._is_any:
            return msgspec.Raw(json) if (json := json_in(value)) else value
        match self._kind, value:
            case "decimal", float():
                # Arithmetic in floating point leaves noise after 15 digits.
                return float(f"{value:.15g}")
            case "integer", float() | Decimal() | str():
                whole = re.fullmatch(r"(-?[0-9]{1,4000})(?:\.0*)?", str(value))
                return int(whole[1]) if whole else value
            case "number", Decimal():
                return float(value)
            case "binary", bytes():
                return value.decode()
            case "boolean", 0 | 1 if not self._is_open:
                return bool(value)
            case "duration", int() | float() | Decimal() | str() if type(value) is not str or _SECONDS.fullmatch(
                value
            ):
                return timedelta(microseconds=round(Decimal(str(value)).scaleb(6)))
            case "array" | "object", str() if json := json_in(value):
                return msgspec.Raw(json)
        return value

    def from_json(self, json: bytes) -> bytes:
        """Return a JSON value, with the forms that `ropewalk sql --json` prints converted."""
        if self._kind == "integer" and not (self._is_open or json.isdigit()):
            whole = re.fullmatch(rb'"?(-?(?:0|[1-9][0-9]*))(?:\.0+)?"?', json)
            return whole[1] if whole else json
        if self._is_any or self._kind not in _DIFFER_IN_SQL or json.startswith((b"[", b"{")):
            return json
        with suppress(ValueError, ArithmeticError):
            value = msgspec.json.decode(json)
            if self._kind == "decimal":
                is_rounded = type(value) is float and Decimal(repr(value)) != Decimal(json.decode())
                return b'"%b"' % json if is_rounded else json
            return msgspec.json.encode(self.from_sql(value))
        return json

    def canonical(self, json: bytes) -> bytes:
        """Return a value without the trailing zeros of a number, which a spreadsheet adds or drops when it saves."""
        if self._kind not in ("decimal", "number"):
            return json
        number = json.strip(b'"')
        return number.rstrip(b"0").rstrip(b".") if re.fullmatch(rb"-?[0-9]+\.[0-9]+", number) else number

    def _verbatim(self, cell: str, notation: Notation) -> bytes:
        """Return a cell that a program has written, so that every character counts."""
        if notation.dialect == "export":
            cell = unmarked(cell)
            if self._is_open or self._kind == "number":
                return json_in(cell) or msgspec.json.encode(cell)
            if self._kind == "decimal":
                return msgspec.json.encode(cell)
        elif self._is_any and notation.is_json and (json := json_in(cell)):
            return json
        return self._converted(cell, notation) if cell else b'""'

    def _array(self, items: list[Any], notation: Notation) -> bytes:
        item, notation = self._item, notation._replace(dialect="postgresql", decimal_mark=".", is_json=False)
        return b"[%b]" % b",".join(
            b"null"
            if each is None
            else item._array(each, notation)
            if type(each) is list
            else item._verbatim(each, notation)
            for each in items
        )

    def _converted(self, text: str, notation: Notation) -> bytes:
        if self._words and text not in self._words:
            alike = [word for word in self._words if str(word).casefold() == text.casefold()]
            if len(alike) == 1:
                return msgspec.json.encode(alike[0])
        match self._kind:
            case "integer":
                number = _number(text, notation, is_whole=True)
                if number != int(number):
                    raise ValueError(f"{abridged(text)} is not a whole number")
                return b"%d" % int(number)
            case "number":
                return f"{_number(text, notation):f}".encode()
            case "decimal":
                return f'"{_number(text, notation):f}"'.encode()
            case "boolean":
                if text.casefold() not in (*TRUE, *FALSE, "t", "f"):
                    raise ValueError(f"{abridged(text)} is neither true nor false")
                return b"true" if text.casefold() in (*TRUE, "t") else b"false"
            case "date" | "date-time":
                return msgspec.json.encode(_moment(text, notation, has_time=self._kind == "date-time"))
            case "duration" if seconds := _SECONDS.fullmatch(text):
                # A spreadsheet counts durations in days.
                if notation.dialect == "spreadsheet":
                    raise ValueError(
                        f"{text!r} has no unit. Write it like 01:30:00, or use --dialect postgresql for seconds"
                    )
                return msgspec.json.encode(timedelta(microseconds=round(Decimal(seconds[0]) * 10**6)))
            case "duration":
                return msgspec.json.encode(iso_duration(text))
            case "time":
                return msgspec.json.encode(re.sub(r"[+-][0-9]{2}$", r"\g<0>:00", text))
            case "base64" | "binary" if notation.dialect == "postgresql" and text.startswith("\\x"):
                content = bytes.fromhex(text[2:])
                return msgspec.json.encode(content if self._kind == "base64" else content.decode())
            case "array" if text.startswith("{") and not self._is_open:
                return self._array(parse_array(text), notation)
            case "array" | "object":
                try:
                    return msgspec.json.format(text.encode(), indent=-1)
                except ValueError, RecursionError:
                    example = '["a", "b"]' if self._kind == "array" else '{"a": 1}'
                    raise ValueError(f"{abridged(text)} is not JSON. Write it like {example}") from None
            case _:
                return msgspec.json.encode(text)


def naive_moment(json: bytes) -> datetime | None:
    """Return the time in a JSON text, if it has no offset."""
    with suppress(ValueError):
        moment = datetime.fromisoformat(json[1:-1].decode())
        return None if moment.tzinfo or not json.startswith(b'"') else moment
    return None


def json_in(text: str) -> bytes | None:
    """Return a text as compact JSON, or None if it is not JSON."""
    with suppress(ValueError, RecursionError):
        return msgspec.json.format(text.encode(), indent=-1)
    return None


def cell_text(value: object) -> str:
    """Return the text that an export has for a JSON value."""
    return "" if value is None else value if isinstance(value, str) else msgspec.json.encode(value).decode()


def choices_of(schema: Mapping[str, Any], components: Mapping[str, Any], depth: int = 8) -> list[Mapping[str, Any]]:
    """Return the alternatives of a schema, with references resolved."""
    if schema.keys().isdisjoint(("anyOf", "oneOf", "allOf", "$ref")):
        return [schema]
    inner = [*schema.get("anyOf", ()), *schema.get("oneOf", ()), *schema.get("allOf", ())]
    if "$ref" in schema:
        inner.append(components.get(schema["$ref"].rpartition("/")[2], {}))
    if not inner:
        return [schema]
    return [choice for each in inner if depth for choice in choices_of(each, components, depth - 1)]


def _kind(schema: Mapping[str, Any]) -> str:
    if schema.get("format") in ("decimal", "date", "date-time", "time", "duration", "base64", "binary"):
        return str(schema["format"])
    if schema.get("contentEncoding") == "base64":
        return "base64"
    return str(schema.get("type", "string"))


def _may_be_marked(cell: str) -> bool:
    """Return True if a cell begins with an apostrophe as in an export, and not with a word in quotes."""
    return cell.startswith("'") and unmarked(cell) != cell and not _CLOSING_QUOTE.search(cell.lstrip("'"))


def _clue_in_number(cell: str) -> Clue | None:
    if cell.isdigit():
        return Clue.WHOLE
    number = split_amount(unmarked(cell)).number
    marks = decimal_marks(number)
    if marks != ".,":
        return Clue(marks) if marks else None
    if number[-4:-3] not in (".", ","):
        return Clue.WHOLE
    return Clue.AMBIGUOUS if "," in number else Clue.AMBIGUOUS_POINT


def _number(text: str, notation: Notation, *, is_whole: bool = False) -> Decimal:
    number, currency = split_amount(text)
    if currency and is_whole:
        raise ValueError(f"{abridged(text)} has a currency, but an integer may count cents. Write only the number")
    try:
        return parse_number(number if currency in ("", notation.currency) else text, notation.decimal_mark)
    except AmbiguousNumber as both:
        if is_whole or both.mark != "." or not notation.has_fractions:
            raise ValueError(f"{both}. Use --decimal-mark . or --decimal-mark ,") from None
        return both.fraction
    except ValueError as error:
        raise ValueError(f"{error}. Write one like 1234{notation.decimal_mark or '.'}5") from None


def _moment(text: str, notation: Notation, *, has_time: bool) -> str:
    """Return a date, or a date and a time, in RFC 3339's form."""
    if not has_time and _PLAIN_DATE.fullmatch(text):
        return text
    dotted_order = None if notation.has_months_first else "dmy"
    moment = iso_moment(text, notation.date_order, dotted_order=dotted_order, years_from=notation.years_from)
    if has_time:
        return moment
    date, _, clock = moment.partition("T")
    if re.match(r"[0:.]*[1-9]", clock):
        raise ValueError(f"{text!r} has a time of day, but only a date is wanted. Write it like 2026-01-31")
    return date
