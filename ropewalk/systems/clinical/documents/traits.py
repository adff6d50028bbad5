"""The elements that tell two people apart although they share an identifier, as twins share their family's insurance.

A family name or an address is no such element, since a person changes those. A missing value is no difference.

Checked by: tests/systems/clinical/test_unpack_patients.py
"""

import re
from collections.abc import Mapping, Sequence
from itertools import pairwise, product
from typing import Final, NamedTuple

from ropewalk.systems.clinical.fhir.codec import Resource
from ropewalk.systems.clinical.fhir.index_entries import normal

PEOPLE: Final = frozenset(("Patient", "Practitioner", "RelatedPerson"))

_WORD: Final = re.compile(r"[^\s,.\u2010-\u2015-]+")
_UNSPACED: Final = re.compile("[\u0e00-\u11ff\u1780-\u17ff\u3040-\u9fff\uf900-\ufaff\U00020000-\U0003ffff]")
"""The scripts that write a name without spaces, such as Thai, Chinese, Japanese and decomposed Hangul."""

_TITLES: Final = frozenset((
    "mr", "mrs", "ms", "miss", "mx", "dr", "prof", "herr", "frau", "mme", "mlle", "sr", "sra", "dhr", "mevr",
))  # fmt: skip
_NAMES_MAX: Final = 16
"""The most names of one resource that count. All pairs of them are compared."""


class _Name(NamedTuple):
    """The normalized words of a name: those that are `given`, or else those of its `text` that may be."""

    given: tuple[str, ...]
    text: tuple[str, ...]

    def fits(self, other: _Name) -> bool:
        """Return True if the two may be one person's. One may lack middle names, or have only their initials."""
        if self.given and other.given:
            middle_names = zip(self.given[1:], other.given[1:], strict=False)
            is_shortened = self.given[0] == other.given[0] and all(
                a in (b, b[0]) or a[0] == b for a, b in middle_names
            )
            return is_shortened or "".join(self.given) == "".join(other.given)
        if self.given or other.given:
            given, text = self.given or other.given, self.text or other.text
            if _UNSPACED.search(given[0]):
                return given[0] in "".join(text)
            return given[0] in (*text, *map("".join, pairwise(text))) or "".join(given) in text
        own, others = {*self.text}, {*other.text}
        return own <= others or others <= own or "".join(self.text) == "".join(other.text)


class Traits(NamedTuple):
    """A person's traits, each empty if it is unknown. `identifiers` has the values of each system."""

    birth_date: str
    names: frozenset[_Name]
    sex: str
    birth_order: int
    identifiers: Mapping[str, frozenset[str]]

    @classmethod
    def of(cls, person: Resource) -> Traits:
        """Read a valid resource of one of the types in `PEOPLE`."""
        identifiers: dict[str, frozenset[str]] = {}
        for each in person.get("identifier", ()):
            if "system" in each and "value" in each:
                identifiers[each["system"]] = identifiers.get(each["system"], frozenset()) | {each["value"]}
        names = person.get("name", [])[:_NAMES_MAX]
        # Twins may both have been "Baby Girl".
        lasting = [each for each in names if each.get("use") not in ("temp", "anonymous")]
        sex = person.get("gender", "")
        return cls(
            person.get("birthDate", ""),
            _names(lasting or names),
            "" if sex == "unknown" else sex,
            person.get("multipleBirthInteger", 0),
            identifiers,
        )

    def completed(self, earlier: Traits) -> Traits:
        """Return these traits, with the unknown ones taken from an earlier version."""
        return Traits(
            earlier.birth_date if earlier.birth_date.startswith(self.birth_date) else self.birth_date,
            self.names or earlier.names,
            self.sex or earlier.sex,
            self.birth_order or earlier.birth_order,
            {**earlier.identifiers, **self.identifiers},
        )

    def merged(self, replaced: Traits) -> Traits:
        """Return these traits, with the names and identifiers of a registration that was merged into this one."""
        identifiers = dict(self.identifiers)
        for system, values in replaced.identifiers.items():
            identifiers[system] = identifiers.get(system, frozenset()) | values
        return self._replace(names=self.names | replaced.names, identifiers=identifiers)

    def shares_identifier(self, other: Traits) -> bool:
        """Return True if the two have an equal value in some system."""
        return any(not values.isdisjoint(other.identifiers.get(it, ())) for it, values in self.identifiers.items())

    def differences(self, other: Traits) -> list[str]:
        """Return the names of the elements in which the two contradict each other."""
        shorter, longer = sorted((self.birth_date, other.birth_date), key=len)
        names = [*product(self.names, other.names)]
        values = [(own, other.identifiers.get(system, own)) for system, own in self.identifiers.items()]
        differs = {
            "birthDate": not longer.startswith(shorter),
            "name.given": names and not any(a.fits(b) for a, b in names),
            "gender": self.sex and other.sex and self.sex != other.sex,
            "multipleBirthInteger": self.birth_order and other.birth_order and self.birth_order != other.birth_order,
            "identifier": any(a - b and b - a for a, b in values),
        }
        return [name for name, holds in differs.items() if holds]


def _names(elements: Sequence[Resource]) -> frozenset[_Name]:
    given = {_Name(_words(" ".join(filter(None, each.get("given", ())))), ()) for each in elements}
    unknown = {_Name((), ())}
    return frozenset(given - unknown or {*map(_name_in_text, elements)} - unknown)


def _name_in_text(name: Resource) -> _Name:
    """Return the `text` of a name without its titles and its family name."""
    text, family = name.get("text", ""), name.get("family", "")
    if family and _UNSPACED.search(normal(family)):
        return _Name(_words(text.replace(family, " ", 1)), ())
    others = _TITLES.union(_words(" ".join(filter(None, (family, *name.get("prefix", ()), *name.get("suffix", ()))))))
    return _Name((), tuple([each for each in _words(text) if each not in others]))


def _words(text: str) -> tuple[str, ...]:
    return tuple(filter(None, map(normal, _WORD.findall(text))))
