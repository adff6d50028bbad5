"""Field descriptions for message layouts: each field's XML path, format and attribute in the view.

A layout lists a message's fields in schema order. Reading and writing both walk the same layout, so they always
support the same fields.

Checked by: tests/systems/payments/iso20022/test_writer.py
"""

import re
from collections.abc import Sequence
from typing import Final, NamedTuple

from ropewalk.systems.payments.iso20022.limits import REPEATS_MAX


class Kind(NamedTuple):
    """A text format: its pattern, and the advice to give if a text does not match."""

    pattern: re.Pattern[str]
    advice: str


class Text(NamedTuple):
    """A text element at the slash-separated `path`. `field` names the view's attribute, dotted if nested.

    If it is absent, the first of `other_paths` that is present is read.
    """

    path: str
    field: str
    kind: Kind
    is_needed: bool = False
    other_paths: Sequence[str] = ()


class Fixed(NamedTuple):
    """An XML element whose text must be a fixed value."""

    path: str
    value: str
    advice: str


class Money(NamedTuple):
    """An amount with its currency as an attribute. It is also read from `other_paths`, which must agree."""

    path: str
    field: str
    is_needed: bool = False
    other_paths: Sequence[str] = ()


class Texts(NamedTuple):
    """A repeatable element that holds one text."""

    path: str
    field: str
    kind: Kind


class Several(NamedTuple):
    """An element that repeats up to `most` times, each read as a `made` struct with its own layout."""

    path: str
    field: str
    made: type
    layout: Layout
    most: int = REPEATS_MAX


class Bank(NamedTuple):
    """A layout rule that a bank must be identified by routing number, BIC or name, since the response needs it.

    If `of` is set, this applies only when that element is present. It doesn't apply if the element `unless` is.
    """

    path: str
    field: str
    of: str = ""
    unless: str = ""


class DefaultUetr(NamedTuple):
    """A layout rule that assigns the UETR at `path` if it is absent. It follows the fields that it uses.

    `bank` is the field with the debtor's bank. With `of`, the UETR and the message id are those of that field.
    """

    path: str
    bank: str
    of: str = ""


Field = Text | Fixed | Money | Texts | Several | Bank | DefaultUetr
Layout = Sequence[Field]


def field_name(field: Field) -> str:
    """Return the name of the view's attribute that a field fills, or an empty string."""
    return "" if isinstance(field, (Fixed, Bank, DefaultUetr)) else field.field


def _up_to(length: int) -> Kind:
    return Kind(
        re.compile(rf"(?=.*\S).{{1,{length}}}", re.DOTALL), f"give 1 to {length} characters that are not all blank"
    )


TEXT_35: Final = _up_to(35)
TEXT_34: Final = _up_to(34)
TEXT_105: Final = _up_to(105)
TEXT_140: Final = _up_to(140)
TEXT_350: Final = _up_to(350)

CODE: Final = Kind(re.compile("[A-Z0-9]{1,4}"), "give a code of up to four capital letters and digits")
CODE_5: Final = Kind(re.compile("[A-Z0-9]{1,5}"), "give a code of up to five capital letters and digits")

UETR: Final = Kind(
    re.compile("[a-f0-9]{8}-[a-f0-9]{4}-4[a-f0-9]{3}-[89ab][a-f0-9]{3}-[a-f0-9]{12}"),
    "give a UETR: a version 4 UUID in small letters, as `uuidgen --random` makes one",
)
MEMBER: Final = Kind(
    re.compile("[A-Za-z0-9]{1,28}"), "give the bank's number in its clearing system: nine digits for USABA"
)
BIC: Final = Kind(
    re.compile("[A-Z0-9]{4}[A-Z]{2}[A-Z0-9]{2}([A-Z0-9]{3})?"), "give a BIC of eight or eleven characters"
)
IBAN: Final = Kind(re.compile("[A-Z]{2}[0-9]{2}[a-zA-Z0-9]{1,30}"), "give an IBAN without blanks")

_DAY: Final = "[0-9]{4}-(?:0[1-9]|1[0-2])-(?:0[1-9]|[12][0-9]|3[01])"
_ZONE: Final = r"(?:Z|[+-](?:0[0-9]|1[0-4]):[0-5][0-9])?"
DATE: Final = Kind(re.compile(_DAY + _ZONE), "give a date like 2026-11-25")
DATE_TIME: Final = Kind(
    re.compile(_DAY + r"T(?:[01][0-9]|2[0-3]):[0-5][0-9]:[0-5][0-9](?:\.[0-9]{1,9})?" + _ZONE),
    "give a time like 2026-11-25T10:15:00-05:00",
)
