"""The fixed rules by which two Patient resources are graded as one person, and the blocking keys that find them.

    certain     names and birth date are equal, and so is an identifier, address or contact. Nothing contradicts
    probable    9 points, with a similar given name and birth date, and no sign of a relative
    possible    6 points, or an equal identifier

Promise:    people who differ in a given name, suffix, birth date, birth order or gender are never certain, whatever
            they share. Neither is a patient with a placeholder for a name, such as Baby Girl or John Doe.
Checked by: tests/systems/clinical/test_matching.py
"""

import re
from collections.abc import Collection, Iterable
from enum import IntEnum
from itertools import product
from typing import Final, NamedTuple

from ropewalk.systems.clinical.fhir.codec import Resource
from ropewalk.systems.clinical.fhir.index_entries import SEPARATOR, normal
from ropewalk.systems.clinical.search.addresses import standard_postal_code, standard_street

_VALUES_MAX: Final = 8
"""The most names, addresses and contacts of a patient that count. Their combinations are indexed."""

_IDENTIFIERS_MAX: Final = 64
_PROBABLE, _POSSIBLE, _ALL_POINTS = 9, 6, 16
_DATE_CHARS: Final = len("1961-04-12")
_PHONE_DIGITS: Final = 9
"""How many final digits of a telephone number count, so that it is equal with and without its country code."""

_NO_NAME: Final = re.compile(
    r"(baby|infant|newborn|twin|triplet|unknown|unnamed).*|.*(girl|boy).?|(fe)?male|b[bg]|.?"
)
_PLACEHOLDER: Final = re.compile(
    r"(unknown|unidentified|unnamed|anonymous|trauma|babygirl|babyboy).*"
    r"|(unk|anon|noname|notknown|patient|test|[fl]nu|x{2,})\d*|\d+"
)
"""Given or family names that registrars enter for a patient whose name they don't know."""

_JOHN_DOE: Final = re.compile(
    r"(john|jon|jane) doe|doe (john|jon|jane)|(john|jane|richard) roe|no name|not (known|given|stated)"
    r"|(alpha|alfa|bravo|charlie|delta|echo|foxtrot|golf|hotel|india|juliett?|kilo|lima|mike|november|oscar|papa"
    r"|quebec|romeo|sierra|tango|uniform|victor|whiske?y|xray|yankee|zulu) doe"
)
_NUMBER: Final = re.compile(r"\d+")
_NO_VALUE: Final = re.compile(r"(.)\1{3,}|0?1234567890?|unknown|none|na|homeless|nofixed.*|")


class Grade(IntEnum):
    """The grades of FHIR's `match-grade` that a candidate can have."""

    POSSIBLE = 0
    PROBABLE = 1
    CERTAIN = 2


class Match(NamedTuple):
    """A candidate's grade and points. Better ones sort last."""

    grade: Grade
    points: int

    @property
    def score(self) -> float:
        """A number from 0 to 1 in the same order. It is no probability."""
        return round((self.grade + self.points / _ALL_POINTS) / len(Grade), 3)


class _Name(NamedTuple):
    first: str
    family: str
    whole: str

    @property
    def is_placeholder(self) -> bool:
        return bool(
            not self.family
            or _NO_NAME.fullmatch(self.first)
            or any(map(_PLACEHOLDER.fullmatch, (self.first, self.family)))
            or _JOHN_DOE.fullmatch(re.sub(r"\d", "", f"{self.first} {self.family}"))
        )


class _Address(NamedTuple):
    written: str
    standard: str
    postal_code: str


class Demographics(NamedTuple):
    """The normalized elements of a Patient that matching compares."""

    identifiers: set[tuple[str, str]]
    names: list[_Name]
    birth: str
    addresses: list[_Address]
    contacts: set[str]
    gender: str
    birth_order: int
    is_multiple: bool

    @classmethod
    def of(cls, patient: Resource) -> Demographics:
        """Read a valid Patient. Placeholders, such as the identifier 000-00-0000, count as absent."""
        names, addresses, contacts = (patient.get(each, [])[:_VALUES_MAX] for each in ("name", "address", "telecom"))
        identifiers = [each for each in patient.get("identifier", [])[:_IDENTIFIERS_MAX] if "system" in each]
        order = patient.get("multipleBirthInteger", 0)
        return cls(
            {(each["system"], value) for each in identifiers if (value := _known([each.get("value")]))},
            [_name(each) for each in names if each.get("use") not in ("temp", "anonymous")],
            birth if len(birth := patient.get("birthDate", "")) == _DATE_CHARS else "",
            [_address(each) for each in addresses],
            {_contact(each.get("value", "")) for each in contacts} - {""},
            gender if (gender := patient.get("gender", "")) != "unknown" else "",
            order,
            bool(order or patient.get("multipleBirthBoolean")),
        )

    def blocking_keys(self) -> list[str]:
        """Return the index keys, of which a candidate shares one. Few people have each, however many there are."""
        parts = [part for each in self.names for part in (each.first, each.family)]
        names = [" ".join(sorted((each.first, each.family))) for each in self.names if each.first and each.family]
        places = [*(part for each in self.addresses for part in each), *self.contacts]
        pairs = (*self.identifiers, *product([self.birth], (*parts, *places)), *product(names, places))
        return sorted({SEPARATOR.join(each) for each in pairs if all(each)})


def compare(one: Demographics, other: Demographics) -> Match | None:
    """Grade two patients, or return None if they have too little in common."""
    names, addresses = [*product(one.names, other.names)], [*product(one.addresses, other.addresses)]
    given, family = max((_name_points(*each) for each in names), key=sum, default=(0, 0))
    year, *month_and_day = one.birth.split("-")
    is_swapped = bool(year) and other.birth == "-".join((year, *reversed(month_and_day)))
    birth = (0, 1, 3)[_similarity(one.birth, other.birth) or is_swapped]
    address = max((_address_points(*each) for each in addresses), default=0)
    identifiers, has_contact = one.identifiers & other.identifiers, bool(one.contacts & other.contacts)
    points = 4 * bool(identifiers) + given + family + birth + address + 2 * has_contact
    is_relative = (
        _differ(one.gender, other.gender) or _differ(one.birth_order, other.birth_order) or year != other.birth[:4]
    )
    if points < _PROBABLE or is_relative or not (given and birth):
        return Match(Grade.POSSIBLE, points) if points >= _POSSIBLE or identifiers else None
    is_confirmed = identifiers or ((address == 3 or has_contact) and not (one.is_multiple or other.is_multiple))
    is_certain = (
        is_confirmed
        and one.birth == other.birth
        and any(a == b and not a.is_placeholder for a, b in names)
        and _systems(one.identifiers) & _systems(other.identifiers) == _systems(identifiers)
    )
    return Match(Grade.CERTAIN if is_certain else Grade.PROBABLE, points)


def _name_points(one: _Name, other: _Name) -> tuple[int, int]:
    straight = _similarity(one.first, other.first), _similarity(one.family, other.family)
    swapped = min(_similarity(one.first, other.family), 1), _similarity(one.family, other.first)
    return max(straight, swapped, key=sum)


def _address_points(one: _Address, other: _Address) -> int:
    # A typing error is judged as written: abbreviated, Street and Court would differ in one letter.
    street = 2 if "" != one.standard == other.standard else _similarity(one.written, other.written)
    if street == 2 and _NUMBER.findall(one.standard) != _NUMBER.findall(other.standard):
        # Without spaces and punctuation, 12 1/2 would equal 1212.
        street = 1
    return street + ("" != one.postal_code == other.postal_code)


def _similarity(one: str, other: str) -> int:
    """Return 2 for equal texts, 1 if one character is wrong, missing or transposed, and else 0."""
    if not (one and other):
        return 0
    start = next((at for at, letter in enumerate(one) if other[at : at + 1] != letter), len(one))
    a, b = one[start:], other[start:]
    return 2 if a == b else int(a[1:] in (b, b[1:]) or b[1:] == a or a[1::-1] + a[2:] == b)


def _name(name: Resource) -> _Name:
    given = " ".join(filter(None, name.get("given", ()))).split()
    return _Name(_known(given[:1]), _known([name.get("family")]), _known([*given, *name.get("suffix", ())]))


def _address(address: Resource) -> _Address:
    lines = " ".join(filter(None, address.get("line", ())))
    written = _known([lines])
    return _Address(written, written and standard_street(lines), standard_postal_code(address.get("postalCode", "")))


def _contact(value: str) -> str:
    return value.strip().casefold() if "@" in value else _known([re.sub(r"\D", "", value)[-_PHONE_DIGITS:]])


def _known(parts: Iterable[str | None]) -> str:
    text = normal(" ".join(filter(None, parts)))
    return "" if _NO_VALUE.fullmatch(text) else text


def _systems(identifiers: Collection[tuple[str, str]]) -> set[str]:
    return {system for system, _ in identifiers}


def _differ(one: object, other: object) -> bool:
    return bool(one and other) and one != other
