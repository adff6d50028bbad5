"""FHIR R4 validation of a resource: its elements, their cardinality, types, formats and required codes.

We validate resources ourselves, because the only library that was fast enough misses invalid ids, invalid codes,
control characters and invalid narrative HTML. The data in `tables` drives the checks. On first use, a type builds
a check function for each of its elements. These return None for a valid value, so a valid resource costs only their
calls.

Not given:  profiles, invariants, terminologies beyond required codes, and the targets of references. Some of HL7's
            own examples refer to types that their elements exclude.
Checked by: tests/systems/clinical/fhir/test_validation.py, tests/systems/clinical/fhir/test_narrative.py
"""

from collections.abc import Callable
from typing import Any, Final
from xml.parsers import expat

from ropewalk.systems.clinical.fhir.codec import Resource, write
from ropewalk.systems.clinical.fhir.definitions import RESOURCES, elements_of
from ropewalk.systems.clinical.fhir.limits import PROBLEMS_MAX
from ropewalk.systems.clinical.fhir.outcomes import Problem
from ropewalk.systems.clinical.fhir.primitives import FORMATS

SHOWN_CHARS: Final = 60
"""How many characters of an invalid value an error message shows."""

CODES_SHOWN: Final = 12
"""How many valid codes an error message lists."""

_ANY: Final = {"resourceType": "Basic", "code": {"text": "any"}}

_Faults = list[tuple[str, str, str]]
"""A value's faults, each as a relative path, an issue code and a message."""

_Check = Callable[[Any], _Faults | None]


def check(resource: Resource, type_: str | None = None) -> list[Problem]:
    """Validate a resource, and return its problems. If `type_` is given, it must be of that type."""
    found = _resource_type(resource)
    if found is not None and type_ not in (None, found):
        return [Problem(f"{found}.resourceType", "invalid", f"This is a resource of type {found}, not {type_}.")]
    root = found or type_ or "Resource"
    faults = _check_resource(resource) or []
    return [Problem(root + path, code, text) for path, code, text in faults[:PROBLEMS_MAX]]


def fault_of_element(type_: str, value: Any) -> str:
    """Return the first fault of a value of a complex type, such as Narrative, or an empty string."""
    return next((text for _, _, text in _type(type_).check(value) or ()), "")


def without_resources(bundle: Resource) -> Resource:
    """Return a bundle with a valid stand-in for each resource, so that `check` looks only at the rest."""
    entries = bundle.get("entry")
    if type(entries) is not list or not all(type(entry) is dict for entry in entries):
        return bundle
    return {**bundle, "entry": [{**entry, "resource": _ANY} if "resource" in entry else entry for entry in entries]}


def _resource_type(value: Any) -> str | None:
    found = value.get("resourceType") if type(value) is dict else None
    return found if type(found) is str and found in RESOURCES else None


def _check_resource(value: Any) -> _Faults | None:
    """Validate a resource against its declared `resourceType`."""
    type_ = _resource_type(value)
    if type_ is not None:
        return _type(type_).check(value)
    given = value.get("resourceType") if type(value) is dict else value
    text = "A resource needs its resourceType." if given is None else f"FHIR R4 has no resource {_shown(given)}."
    return [(".resourceType", "structure", text)]


_TYPES: Final[dict[str, _Type]] = {}


def _type(name: str) -> _Type:
    """Return a type's validator, cached because types can be recursive."""
    found = _TYPES.get(name)
    if found is None:
        found = _TYPES[name] = _Type(name)
        found.learn()
    return found


class _Type:
    """The validator for a complex type."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.elements: dict[str, _Check] = {}
        """The check for each JSON member name. A choice element's name includes its type."""
        self.labels: dict[str, str] = {}
        """The FHIRPath name of each JSON member."""
        self.primitive: set[str] = set()
        self.required: frozenset[str] = frozenset()
        self.choices: list[tuple[str, frozenset[str], bool]] = []
        """Each choice element's name, its JSON members, and whether it is required."""

    def learn(self) -> None:
        """Build the checks from the element tables."""
        for element in elements_of(self.name):
            for member, kind in element.members.items():
                one = _check_of(kind, element.codes)
                self.elements[member] = _many(one) if element.repeats else one
                self.labels[member] = element.name
                if kind in FORMATS:
                    self.primitive.add(f"_{member}")
                    self.labels[f"_{member}"] = element.name
            if element.is_choice:
                self.choices.append((element.name, frozenset(element.members), element.required))
            elif element.required:
                self.required |= element.members.keys()
        if self.name in RESOURCES:
            self.elements["resourceType"] = lambda _value: None

    def check(self, value: Any) -> _Faults | None:
        if type(value) is not dict or not value:
            return [("", "structure", f"Invalid {self.name} {_shown(value)}. Use an object that is not empty.")]
        faults: _Faults = []
        for member, inner in value.items():
            check_element = self.elements.get(member)
            found = check_element(inner) if check_element else self._unusual(member, inner, value)
            if found and f"_{member}" in value:
                found = _without_padding(found, inner, value[f"_{member}"])
            if found:
                label = self.labels.get(member, member)
                faults += [(f".{label}{path}", code, text) for path, code, text in found]
        if not self.required <= value.keys():
            faults += self._missing(value)
        for label, members, is_required in self.choices:
            given = len(members.intersection(value))
            if given != 1 and (given or is_required):
                faults += self._chosen(label, members, value)
        return faults or None

    def _unusual(self, member: str, inner: Any, value: Resource) -> _Faults | None:
        """Check a member that is not an element. Only `_name`, a primitive's id and extensions, is valid."""
        if member not in self.primitive:
            return [("", "structure", f"{self.name} has no element {_shown(member)}.")]
        if type(inner) is not list:
            return _type("Element").check(inner)
        return _without_padding(_many(_type("Element").check)(inner), inner, value.get(member[1:]))

    def _missing(self, value: Resource) -> _Faults:
        missing = (label for label in sorted(self.required) if label not in value and f"_{label}" not in value)
        return [(f".{label}", "required", f"{self.name} needs {label}.") for label in missing]

    def _chosen(self, label: str, members: frozenset[str], value: Resource) -> _Faults:
        given = [member for member in value if member in members]
        if given:
            return [(f".{label}", "structure", f"{self.name} can't have both {' and '.join(given)}. Use one.")]
        if any(f"_{member}" in value for member in members):
            return []
        return [(f".{label}", "required", f"{self.name} needs {label}[x], as in {min(members)}.")]


def _check_of(kind: str, codes: tuple[str, ...]) -> _Check:
    """Return the check for one value of a type, restricted to `codes` if there are any."""
    if codes:
        return _check_code(codes) if kind == "code" else _check_concept(codes)
    if kind == "Resource":
        return _check_resource
    if kind == "xhtml":
        return _check_narrative
    if kind not in FORMATS:
        return _type(kind).check
    is_valid, use = FORMATS[kind]
    return lambda value: None if is_valid(value) else [("", "value", f"Invalid {kind} {_shown(value)}. Use {use}.")]


def _check_narrative(value: Any) -> _Faults | None:
    fault = fault_of_narrative(value)
    return [("", "invalid", f"Invalid narrative: {fault}.")] if fault else None


def _check_code(codes: tuple[str, ...]) -> _Check:
    known = frozenset(codes)

    def check_code(value: Any) -> _Faults | None:
        if type(value) is str and value in known:
            return None
        return [("", "code-invalid", f"Unknown code {_shown(value)}. Use {_listed(codes)}.")]

    return check_code


def _check_concept(codes: tuple[str, ...]) -> _Check:
    """Return the check that a CodeableConcept has a coding from `codes`, unless it has only text."""
    check_all = _type("CodeableConcept").check

    def check_concept(value: Any) -> _Faults | None:
        faults = check_all(value)
        if faults or "coding" not in value or any(each.get("code") in codes for each in value["coding"]):
            return faults
        return [(".coding", "code-invalid", f"No coding has a code that this element needs. Use {_listed(codes)}.")]

    return check_concept


def _many(check_one: _Check) -> _Check:
    """Return a check for an array, given the check for one item."""

    def check_many(value: Any) -> _Faults | None:
        if type(value) is not list or not value:
            return [("", "structure", f"Invalid value {_shown(value)}. Use an array, since this element can repeat.")]
        faults: _Faults = []
        for place, each in enumerate(value):
            found = check_one(each)
            if found:
                faults += [(f"[{place}]{path}", code, text) for path, code, text in found]
        return faults or None

    return check_many


def _without_padding(faults: _Faults | None, values: Any, others: Any) -> _Faults | None:
    """Drop faults for null padding, which is valid in a primitive array or its `_name` twin, not both."""
    if not faults or type(values) is not list or type(others) is not list:
        return faults
    pairs = enumerate(zip(values, others, strict=False))
    padding = {f"[{place}]" for place, (value, other) in pairs if value is None and other is not None}
    return [fault for fault in faults if fault[0] not in padding]


def _listed(codes: tuple[str, ...]) -> str:
    if len(codes) > CODES_SHOWN:
        return f"{', '.join(codes[:CODES_SHOWN])} or one of {len(codes) - CODES_SHOWN} others"
    return " or ".join(", ".join(codes).rsplit(", ", 1))


def _shown(value: Any) -> str:
    """Return a value as JSON, cut if it is long."""
    text = write(value).decode()
    return text if len(text) <= SHOWN_CHARS else text[:SHOWN_CHARS] + "…"


# Validation of a resource's narrative, its human-readable XHTML.
#
# It has only the elements and attributes that FHIR allows (constraint txt-1), text or an image (txt-2), and no
# scripts.

_NAMESPACE: Final = "http://www.w3.org/1999/xhtml"


def _words(text: str) -> frozenset[str]:
    return frozenset(text.split())


_ELEMENTS: Final = _words("""
a abbr acronym address area b bdo big blockquote br caption cite code col colgroup dd dfn div dl dt em h1 h2 h3 h4
h5 h6 hr i img kbd li map ol p pre q samp small span strong sub sup table tbody td tfoot th thead tr tt ul var
""")
"""The HTML elements that constraint txt-1 and HL7's validator allow."""

_ATTRIBUTES: Final = _words("""
abbr accesskey align alt axis bgcolor border cellhalign cellpadding cellspacing cellvalign char charoff charset cite
class colspan compact coords dir frame headers height href hreflang hspace id ismap lang longdesc name nohref nowrap
rel rev rowspan rules scope shape space span src start style summary tabindex title type usemap valign value vspace
width xml:lang xml:space
""")


class _Forbidden(Exception):
    """Raised for markup that a FHIR narrative may not contain."""


def fault_of_narrative(value: Any) -> str:
    """Return why a narrative is invalid, or an empty string if it is valid."""
    if not isinstance(value, str):
        return "it must be text"
    depth = 0
    has_content = False

    def begin(name: str, attributes: dict[str, str]) -> None:
        nonlocal depth, has_content
        if depth == 0 and (name != "div" or attributes.get("xmlns") != _NAMESPACE):
            raise _Forbidden(f'it must begin with <div xmlns="{_NAMESPACE}">')
        if name not in _ELEMENTS:
            raise _Forbidden(f"<{name}> is not allowed")
        for attribute, given in attributes.items():
            if (attribute not in _ATTRIBUTES and not attribute.startswith("xmlns")) or _is_script(given):
                raise _Forbidden(f"{attribute} of <{name}> is not allowed")
        depth += 1
        has_content = has_content or (name == "img" and "src" in attributes)

    def text(found: str) -> None:
        nonlocal has_content
        has_content = has_content or not found.isspace()

    def forbid(*_given: object) -> None:
        raise _Forbidden("a document type is not allowed")

    parser = expat.ParserCreate()
    parser.StartElementHandler = begin
    parser.CharacterDataHandler = text
    parser.StartDoctypeDeclHandler = forbid
    try:
        parser.Parse(value, True)
    except _Forbidden as forbidden:
        return str(forbidden)
    except expat.ExpatError as error:
        return f"it is not valid XML ({error})"
    return "" if has_content else "it has neither text nor an image"


def _is_script(attribute: str) -> bool:
    """Return True if a browser would run a URL as a script, ignoring spaces and controls in the scheme."""
    scheme = "".join(each for each in attribute.partition(":")[0] if each > " ").lower()
    return scheme in ("javascript", "vbscript") and ":" in attribute
