"""FHIR search: parsing a query into conditions on a resource's index entries.

`index` returns a resource's entries, each a name and a key. Keys are strings that sort in the order of the values, so
a store with sorted entries finds every match of a condition in a few ranges:

    parse("Observation", [("date", "ge2020-01-01"), ("patient", "17")]).conditions
        date      Span("effective", "0003a01…", …)    keys from that day on
        patient   Span("subject", "17␟Patient", …)    one key

`index_entries` describes the keys. A condition holds if one of its spans contains an entry or, if it is `outside`, if
none does.

A chained parameter, such as `patient.identifier=17`, depends on other resources. It is parsed into a `Chain`, which
must be replaced by a condition before the search is run.

Promise:    `search.matches(resource)` decides whether a resource matches from its entries alone.
Not given:  sorting and paging of many resources, which the store does; `rank` gives their sort keys.
Checked by: tests/systems/clinical/fhir/test_search.py, test_tables.py
"""

import re
import sys
from collections.abc import Callable, Iterable, Sequence
from itertools import groupby
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from ropewalk.systems.clinical.fhir import index_entries
from ropewalk.systems.clinical.fhir.codec import Resource
from ropewalk.systems.clinical.fhir.definitions import RESOURCES
from ropewalk.systems.clinical.fhir.index_entries import (
    LAST,
    LOGICAL,
    QUALIFIED,
    SEPARATOR,
    Moment,
    Parameter,
    Place,
    time_key,
)
from ropewalk.systems.clinical.fhir.limits import COUNT_MAX, VALUES_MAX
from ropewalk.systems.clinical.fhir.outcomes import Problem
from ropewalk.systems.clinical.fhir.quantities import comparison_of
from ropewalk.systems.clinical.fhir.subsets import SHORT_FORMS, WHOLE, Part, names_in
from ropewalk.systems.clinical.fhir.tables import COMPARTMENT, SYSTEMS, TARGETS, rows_of

Pairs = Iterable[tuple[str, str]]
"""A query's decoded (name, value) pairs, in order."""


class Unsearchable(ValueError):
    """A query that is invalid or can't be executed as intended. `problems` names each parameter at fault."""

    def __init__(self, problems: Sequence[Problem]) -> None:
        super().__init__(" ".join(each.text for each in problems))
        self.problems = problems


SIBLING: Final = ("$sibling", "")
"""The index entry that precedes the entries of each of a record's conflicting versions."""


class Span(NamedTuple):
    """A range of one name's index entries, with low <= key < high, filtered further by `admits`."""

    name: str
    low: str
    high: str
    admits: Callable[[str], bool]


class Condition(NamedTuple):
    """One search parameter as a condition: a resource must have an index entry in one of `spans`.

    With `outside`, it must have none. `test` decides the same as `holds`, faster, for a condition with many spans.
    """

    parameter: str
    spans: tuple[Span, ...]
    outside: bool = False
    test: Callable[[Iterable[index_entries.Entry]], bool] | None = None

    def holds(self, entries: Iterable[index_entries.Entry]) -> bool:
        if self.test is not None:
            return self.test(entries)
        for name, key in entries:
            for wanted, low, high, admits in self.spans:
                if name == wanted and low <= key < high and admits(key):
                    return not self.outside
        return self.outside


class Sort(NamedTuple):
    """One sort key of a search."""

    parameter: Parameter
    descending: bool


class Include(NamedTuple):
    """An `_include` or `_revinclude`: the references from `type`, by `parameter`, to a `target` type.

    An empty `target` means any type. Absolute references count if they are to `server`.
    """

    type: str
    parameter: Parameter
    target: str
    server: str = ""

    def references(self, entries: Iterable[index_entries.Entry], *, versions: bool = False) -> list[str]:
        """Return the references of a resource of this type as `Type/id`, without those to other servers.

        With `versions`, a reference to a version is returned as `Type/id/_history/version`.
        """
        found = []
        for name, key in entries:
            for place in self.parameter.places:
                if name.removesuffix(QUALIFIED) == place.name and place.admits(key):
                    id_, *qualifiers, type_ = key.split(SEPARATOR)
                    server, version = qualifiers or ("", "")
                    is_local = server in ("", self.server) and ":" not in id_
                    if is_local and type_ in RESOURCES and self.target in ("", type_):
                        found.append(
                            f"{type_}/{id_}/_history/{version}" if versions and version else f"{type_}/{id_}"
                        )
        return found

    def condition(self, references: Iterable[str]) -> Condition:
        """Return the condition that a resource of this type refers to one of `references`, given as `Type/id`."""
        wanted = dict.fromkeys(references)
        spans = [
            span
            for place in self.parameter.places
            for type_, _, id_ in (each.partition("/") for each in wanted)
            for span in _find_local(place, id_, type_, self.server)
        ]
        return Condition(
            self.parameter.name,
            tuple(spans),
            test=lambda entries: any(each in wanted for each in self.references(entries)),
        )


class Chain(NamedTuple):
    """A chained parameter, or a `_has` if it `is_reverse`: a match must be linked to a match of one of `searches`.

    `link` is the reference between the two. `identifies` means that the parameter names the other resource by its id
    or an identifier.
    """

    parameter: str
    link: Include
    searches: tuple[Search, ...]
    is_reverse: bool = False
    identifies: bool = False


class Search(msgspec.Struct, frozen=True):
    """A query for resources of one type."""

    type: str
    conditions: tuple[Condition, ...] = ()
    sort: tuple[Sort, ...] = ()
    count: int | None = None
    includes: tuple[Include, ...] = ()
    revincludes: tuple[Include, ...] = ()
    summary: str = ""
    """The `_summary` value: `count` if only the number of matches is wanted, else empty."""
    total: str = ""
    """The `_total` value: `none`, `estimate` or `accurate`."""
    part: Part = WHOLE
    """The elements to return for each match."""
    ignored: tuple[str, ...] = ()
    """The query parameters that were ignored, to be reported to the caller."""
    chains: tuple[Chain, ...] = ()
    """The chained parameters, which `matches` and `holds` don't evaluate."""

    def matches(self, resource: Resource) -> bool:
        return resource.get("resourceType") == self.type and self.holds(index_entries.index(resource))

    def holds(self, entries: Sequence[index_entries.Entry]) -> bool:
        """Return whether a resource of this type with these index entries matches, or one of its siblings does."""
        if entries and entries[0] == SIBLING:
            return any(self.holds([*own]) for is_mark, own in groupby(entries, SIBLING.__eq__) if not is_mark)
        return all(condition.holds(entries) for condition in self.conditions)

    def rank(self, entries: Sequence[index_entries.Entry]) -> tuple[str, ...]:
        """Return a resource's sort key for the requested order. Resources without a value sort last."""
        return tuple(_rank(sort, entries) for sort in self.sort)


def parse(type_: str, pairs: Pairs, *, base: str = "", lenient: bool = False, chained: bool = False) -> Search:
    """Parse a query. Raises Unsearchable for unsupported or invalid parameters, modifiers and values.

    With `lenient`, unsupported parameters and modifiers are listed in `ignored` instead. `base` is this server's URL,
    so that a local reference is found in its relative and its absolute form. Chained parameters are supported only
    with `chained`.
    """
    pairs = list(pairs)
    values = sum(value.count(",") + 1 for _, value in pairs)
    if values > VALUES_MAX:
        raise Unsearchable(
            [Problem("", "too-costly", f"This search has {values:,} values; the limit is {VALUES_MAX:,}.")]
        )
    server = index_entries.server_of(base)
    search = Search(type_)
    problems: list[Problem] = []
    for given, value in pairs:
        try:
            if "." not in given and given.partition(":")[0] != "_has":
                search = _with(search, given, value, server)
            elif chained:
                search = replace(search, chains=(*search.chains, _chain(type_, given, value, server)))
            else:
                advice = "Search the other type first, and then by its ids."
                raise _Wrong(f"Chained search is not supported here: {given}. {advice}", "not-supported")
        except _Wrong as wrong:
            if lenient and wrong.code == "not-supported":
                search = replace(search, ignored=(*search.ignored, f"{given}={value}"))
            else:
                problems.append(Problem(given, wrong.code, str(wrong)))
    if problems:
        raise Unsearchable(problems)
    return search


def in_compartment(search: Search, patient: str, *, base: str = "") -> Search:
    """Limit a search to the compartment of the patient with this id. Raises Unsearchable if its type is in none."""
    if search.type not in _COMPARTMENT:
        text = f"FHIR R4 puts no {search.type} into a patient's compartment. Search /fhir/{search.type} instead."
        raise Unsearchable([Problem("", "not-supported", text)])
    known, server = index_entries.parameters_of(search.type), index_entries.server_of(base)
    places = dict.fromkeys(place for name in _COMPARTMENT[search.type].split() for place in known[name].places)
    spans = [span for place in places for span in _find_local(place, patient, "Patient", server)]
    if search.type == "Patient":
        spans += with_ids("Patient", [patient]).spans
    return replace(search, conditions=(*search.conditions, Condition("compartment", tuple(spans))))


def patients_named(type_: str, pairs: Pairs, *, base: str = "") -> list[str]:
    """Return the local patients, as `Patient/id`, that a query names by a reference or by `_id`."""
    known, server = index_entries.parameters_of(type_), index_entries.server_of(base)
    patients: list[str] = []
    for given, values in pairs:
        name, _, modifier = given.partition(":")
        if (type_, given) == ("Patient", "_id"):
            patients += [f"Patient/{each}" for each in _split(values, ",")]
        elif name in known and known[name].kind == "reference" and modifier in ("", "Patient"):
            is_patient = modifier or name in _SUBJECTS or _targets_of(type_, known[name]) == ["Patient"]
            for each in _split(values, ","):
                target = index_entries.target_of(f"Patient/{each}" if is_patient and "/" not in each else each)
                if target is not None and target.type == "Patient" and target.server in ("", server):
                    patients.append(f"Patient/{target.id}")
    return patients


def with_ids(type_: str, ids: Iterable[str]) -> Condition:
    """Return the condition that a resource has one of these ids."""
    [place] = index_entries.parameters_of(type_)["_id"].places
    keys = dict.fromkeys(each + SEPARATOR for each in ids)
    return Condition(
        "_id",
        tuple([span for key in keys for span in _only(place, key)]),
        test=lambda entries: any(name == place.name and key in keys for name, key in entries),
    )


def patients_in(condition: Condition) -> dict[str, list[str]]:
    """Return the local patients whose references a condition asks for, by element."""
    patients: dict[str, list[str]] = {}
    for name, low, _, admits in () if condition.outside else condition.spans:
        # `_find_local` makes one such span for each resource.
        if name.endswith(QUALIFIED) and low.count(SEPARATOR) == 1 and admits(f"{low}{SEPARATOR}{SEPARATOR}Patient"):
            patients.setdefault(name.removesuffix(QUALIFIED), []).append(f"Patient/{low.removesuffix(SEPARATOR)}")
    return patients


def referring(type_: str, element: str, targets: Iterable[str], server: str) -> Condition:
    """Return the condition that an element refers to one of these local resources."""
    return Include(type_, Parameter(element, "reference", (Place(element, "", ""),)), "", server).condition(targets)


def either(conditions: Sequence[Condition]) -> Condition:
    """Return the condition that one of these holds. Of several, none may be `outside`."""
    if len(conditions) == 1:
        return conditions[0]
    spans = tuple([span for each in conditions for span in each.spans])
    return Condition(conditions[0].parameter, spans, test=lambda entries: any(it.holds(entries) for it in conditions))


_COMPARTMENT: Final = rows_of(COMPARTMENT)
_SYSTEMS: Final = rows_of(SYSTEMS)
_TARGETS: Final = rows_of(TARGETS)

_UNLISTED_SYSTEMS: Final = ("urn:ietf:bcp:13", "urn:ietf:bcp:47")
"""The systems of the codes that FHIR does not list: media types and languages."""

_UNCHAINED: Final = "AuditEvent"
"""The type that no chain leads to. Its index has too few entries, and none for the patients whose consents count."""

_WITHOUT_MODIFIERS: Final = ("_count", "_total", "_summary", "_elements")

_SUBJECTS: Final = ("patient", "subject")
"""The parameters whose bare id is taken for a patient's, although they may lead to other types too."""


class _Wrong(ValueError):
    def __init__(self, text: str, code: str = "invalid") -> None:
        super().__init__(text)
        self.code = code


def _with(search: Search, given: str, value: str, server: str) -> Search:
    """Return the search with one more query parameter applied."""
    name, _, modifier = given.partition(":")
    known = index_entries.parameters_of(search.type)
    match name:
        case "_sort":
            sort = [_sort(search.type, known, each.strip(), modifier) for each in value.split(",") if each]
            return replace(search, sort=(*search.sort, *sort))
        case _ if modifier and name in _WITHOUT_MODIFIERS:
            raise _Wrong(f"{name} has no modifier :{modifier}.", "not-supported")
        case "_count":
            if not (value.isascii() and value.isdigit()):
                raise _Wrong(f"Invalid _count {value!r}. Use the number of resources of a page.")
            count = min(int(value[:9]), COUNT_MAX)
            return replace(search, count=count, summary=search.summary if count else "count")
        case "_total" if value in ("none", "estimate", "accurate"):
            return replace(search, total=value)
        case "_totalMethod" if value == "count":
            # How the client fhirpy asks for `_total=accurate`.
            return replace(search, total="accurate")
        case "_summary" if value in ("count", "false"):
            return replace(search, summary=value.removesuffix("false"))
        case "_summary" if value in SHORT_FORMS:
            return replace(search, part=search.part._replace(summary=value))
        case "_total" | "_summary":
            raise _Wrong(f"{name} can't be {value!r}. Leave it out.", "not-supported")
        case "_elements":
            return replace(search, part=search.part._replace(elements=(*search.part.elements, *names_in(value))))
        case "_include" | "_revinclude" if modifier:
            raise _Wrong(f"{given} is not supported: includes follow one link. Search in steps.", "not-supported")
        case "_include":
            includes = _includes(f"{search.type}:*" if value == "*" else value, server)
            if includes[0].type != search.type:
                raise _Wrong(f"_include={value} adds nothing here. Begin it with {search.type}.", "not-supported")
            return replace(search, includes=search.includes + includes)
        case "_revinclude":
            return replace(search, revincludes=search.revincludes + _includes(value, server))
        case "_format" | "_pretty":
            return search
        case _ if name in known:
            condition = _condition(known[name], modifier, value, server)
            return replace(search, conditions=(*search.conditions, condition))
    raise _Wrong(_unknown(search.type, name, known), "not-supported")


def _unknown(type_: str, name: str, known: Iterable[str]) -> str:
    return f"{type_} has no search parameter {name!r}. It has {', '.join(sorted(known))}."


def _chain(type_: str, given: str, value: str, server: str) -> Chain:
    """Parse `reference.parameter`, `reference:Type.parameter` or `_has:Type:reference:parameter`."""
    is_reverse = given.partition(":")[0] == "_has"
    if given.count(".") + given.split(":").count("_has") + given.count("._has") > 1:
        raise _Wrong(f"{given} has several links, and a chain may have one. Search in steps.", "not-supported")
    if is_reverse:
        _, other, name, inner = (*given.split(":", 3), "", "", "")[:4]
        if other not in RESOURCES or not inner:
            raise _Wrong(f"Invalid {given}. Use a type, its reference and a parameter: _has:Condition:patient:code.")
        link, others = _link(other, name, type_, server), [other]
    else:
        first, _, inner = given.partition(".")
        name, _, target = first.partition(":")
        link = _link(type_, name, target, server)
        others = [target] if target else _targets_of(type_, link.parameter)
    if others == [_UNCHAINED]:
        raise _Wrong(f"A chain can't lead to {_UNCHAINED}. Search /fhir/{_UNCHAINED} first.", "not-supported")
    name, _, modifier = inner.partition(":")
    searches = list[Search]()
    wrong = _Wrong(f"{given} is not supported: no type that it leads to has the parameter {name!r}.", "not-supported")
    for other in others:
        if other != _UNCHAINED and (parameter := index_entries.parameters_of(other).get(name)):
            try:
                searches.append(Search(other, (_condition(parameter, modifier, value, server),)))
            except _Wrong as error:
                # A parameter of the same name may be of another kind in the next type.
                wrong = error
    if not searches:
        raise wrong
    return Chain(given, link, tuple(searches), is_reverse, not is_reverse and inner in ("_id", "identifier"))


def _link(type_: str, name: str, target: str, server: str) -> Include:
    """Return the reference parameter `name` of `type_` for a chained search.

    Raises _Wrong if there is none that leads to `target`.
    """
    references = _references_of(type_)
    if name not in references:
        known = ", ".join(sorted(references)) or "none"
        raise _Wrong(f"{type_} has no reference {name!r} to follow. It has {known}.", "not-supported")
    if target and target not in _targets_of(type_, references[name]):
        raise _Wrong(f"The parameter {name} of {type_} does not refer to a {target}.")
    return Include(type_, references[name], target, server)


def _references_of(type_: str) -> dict[str, Parameter]:
    return {name: each for name, each in index_entries.parameters_of(type_).items() if each.kind == "reference"}


def _targets_of(type_: str, parameter: Parameter) -> list[str]:
    """Return the types that a reference parameter can lead to."""
    if all(place.narrowed for place in parameter.places):
        return sorted({place.narrowed for place in parameter.places})
    listed = dict(each.split("=") for each in _TARGETS.get(type_, "").split())
    return listed[parameter.name].split(",") if parameter.name in listed else sorted(RESOURCES)


def _sort(type_: str, known: dict[str, Parameter], given: str, modifier: str) -> Sort:
    """Parse one key of `_sort`. Clients of earlier FHIR versions send `_sort:desc` and `_sort:asc`."""
    if modifier not in ("", "asc", "desc"):
        raise _Wrong(f"_sort has no modifier :{modifier}. Use _sort=-date for the latest first.", "not-supported")
    name = given if modifier else given.removeprefix("-")
    if name not in known:
        raise _Wrong(_unknown(type_, name, known), "not-supported")
    return Sort(known[name], modifier == "desc" or name != given)


def _includes(given: str, server: str) -> tuple[Include, ...]:
    """Parse `Type:parameter` or `Type:parameter:Target`. The parameter `*` stands for all references."""
    type_, _, rest = given.partition(":")
    name, _, target = rest.partition(":")
    references = _references_of(type_)
    if target and target not in RESOURCES:
        raise _Wrong(f"The _include or _revinclude {given!r} ends in no resource type of FHIR R4.", "not-supported")
    if name == "*" and references:
        return tuple(Include(type_, each, target, server) for each in references.values())
    if name not in references:
        raise _Wrong(f"Invalid include {given!r}. Use a type and a reference of it, as in Provenance:target.")
    return (Include(type_, references[name], target, server),)


def _condition(parameter: Parameter, modifier: str, given: str, server: str) -> Condition:
    if modifier == "missing" or parameter.kind == "true":
        if given not in ("true", "false") or modifier not in ("missing", ""):
            raise _Wrong(f"Invalid value {given!r}. Use true or false.")
        return Condition(parameter.name, _everything(parameter), outside=(given == "true") == (modifier == "missing"))
    if modifier and not _may_have(parameter, modifier):
        raise _Wrong(f"{parameter.name} can't be searched with :{modifier}.", "not-supported")
    values = [each for each in _split(given, ",") if each.strip()]
    if not values:
        raise _Wrong(f"{parameter.name} needs a value.")
    spans = (
        span
        for place in parameter.places
        for each in values
        for span in _spans(parameter, place, each, modifier, server)
    )
    return Condition(parameter.name, tuple(spans), outside=modifier == "not")


def _spans(parameter: Parameter, place: Place, value: str, modifier: str, server: str) -> list[Span]:
    """Return the index ranges that match one value of a parameter."""
    match parameter.kind:
        case "reference" if modifier == "identifier":
            return _find_logical(place, value)
        case "reference":
            return _find_reference(place, value, modifier, server)
        case "string":
            return _find_string(place, value, modifier)
        case "date":
            return _find_date(place, value)
        case "quantity":
            return _find_quantity(place, value)
        case "uri":
            return _find_uri(place, value)
    return _find_token(place, value)


def _may_have(parameter: Parameter, modifier: str) -> bool:
    match parameter.kind:
        case "token":
            return modifier == "not"
        case "string":
            return modifier in ("exact", "contains")
        case "reference":
            return modifier in RESOURCES or modifier == "identifier"
    return False


def _everything(parameter: Parameter) -> tuple[Span, ...]:
    suffixes = {"date": ("", index_entries.LONG), "quantity": ("", index_entries.LONG), "reference": ("", QUALIFIED)}
    return tuple(
        Span(place.name + suffix, "", LAST, place.admits)
        for place in parameter.places
        for suffix in suffixes.get(parameter.kind, ("",))
    )


def _split(value: str, separator: str) -> list[str]:
    """Split a value where the separator isn't escaped with a backslash."""
    if "\\" not in value:
        return value.split(separator)
    parts = re.split(rf"(?<!\\){re.escape(separator)}", value.replace("\\\\", "\0"))
    return [part.replace("\0", "\\\\") for part in parts]


def _plain(value: str) -> str:
    """Return a value without the backslashes that escape commas and the like."""
    return re.sub(r"\\([,|$\\])", r"\1", value) if "\\" in value else value


def _only(place: Place, key: str) -> list[Span]:
    return [Span(place.name, key, key + "\0", place.admits)]


def _beginning(place: Place, key: str) -> list[Span]:
    return [Span(place.name, key, key + LAST, place.admits)]


def _anywhere(place: Place, admits: Callable[[str], bool]) -> list[Span]:
    return [Span(place.name, "", LAST, lambda key: place.admits(key) and admits(key))]


def _find_token(place: Place, value: str) -> list[Span]:
    """Return the index ranges for a token: `code`, `system|code`, `|code` or `system|`.

    `|code` matches a code without a system, and `system|` any code of that system.
    """
    system, *codes = map(_plain, _split(value, "|"))
    code = "|".join(codes) if codes else system
    if place.ignores_case:
        code = index_entries.caseless(code)
    if not codes:
        return _beginning(place, code + SEPARATOR)
    if _is_implied(place, system):
        system = ""
    if not code:
        return _anywhere(place, lambda key: key.endswith(SEPARATOR + system))
    return _only(place, code + SEPARATOR + system)


def _is_implied(place: Place, system: str) -> bool:
    """Return whether `system` is the implicit code system of an element of type `code`."""
    if not place.codes_of:
        return place.datatype == "code" and system in _UNLISTED_SYSTEMS
    return system in _SYSTEMS[place.codes_of].split() or place.codes_of == system.rpartition("/")[2]


def _find_reference(place: Place, value: str, modifier: str, server: str) -> list[Span]:
    """Return the index ranges for a reference: `id`, `Type/id` or a URL. `modifier` types a bare id."""
    plain = _plain(value)
    if "/" not in plain and ":" not in plain:
        return _find_local(place, plain, modifier or place.narrowed, server)
    target, spans = index_entries.target_of(plain), list[Span]()
    if target is not None and target.server in ("", server):
        spans = _find_local(place, target.id, target.type, server)
        if not target.server:
            return spans
    key = index_entries.reference_key(plain)
    if "|" in plain or not key:
        return spans + _only(place, key)
    # A canonical URL without a version stands for all its versions.
    return spans + _beginning(place, key.partition(SEPARATOR)[0] + SEPARATOR)


def _find_local(place: Place, id_: str, type_: str, server: str) -> list[Span]:
    """Return the index ranges of the references to a resource of this server, whose type may be unknown."""
    key = id_ + SEPARATOR

    def is_local(found: str) -> bool:
        _, at, _, of_type = found.split(SEPARATOR)
        return at in ("", server) and type_ in ("", of_type) and place.admits(found)

    relative = _only(place, key + type_) if type_ else _beginning(place, key)
    return [*relative, Span(place.name + QUALIFIED, key, key + LAST, is_local)]


def _find_logical(place: Place, value: str) -> list[Span]:
    """Return the index range for the identifier inside a reference, given as a token."""
    system, *codes = map(_plain, _split(value, "|"))
    code = "|".join(codes) if codes else system

    def admits(key: str) -> bool:
        _, of_system, type_ = key.split(SEPARATOR)
        return (not codes or of_system == system) and (not place.narrowed or type_ in ("", place.narrowed))

    low = code + SEPARATOR if code else ""
    return [Span(place.name + LOGICAL, low, low + LAST, admits)]


def _find_uri(place: Place, value: str) -> list[Span]:
    url, _, version = _plain(value).partition("|")
    return _only(place, url + SEPARATOR + version) if version else _beginning(place, url + SEPARATOR)


def _find_string(place: Place, value: str, modifier: str) -> list[Span]:
    """Return the index ranges for a string search: by prefix, `contains` or `exact`."""
    plain = _plain(value)
    found = index_entries.normal(plain)
    match modifier:
        case "exact":
            return _only(place, found + SEPARATOR + plain)
        case "contains":
            return _anywhere(place, lambda key: found in key.partition(SEPARATOR)[0])
    later_words = [Span(place.name + index_entries.WORDS, found, found + LAST, place.admits)]
    return _beginning(place, found) + (later_words if place.is_name else [])


def _find_quantity(place: Place, value: str) -> list[Span]:
    """Return the index ranges for `number`, `number|system|code` or `number||unit`. The number may have a prefix."""
    number, *unit = map(_plain, _split(value, "|"))
    comparison = comparison_of(number)
    if comparison is None or len(unit) not in (0, 2):
        raise _Wrong(f"Invalid quantity {value!r}. Use one like 5.4, gt6||mmol/L or le6|http://unitsofmeasure.org|g.")
    system, code = unit or ("", "")

    def admits(key: str) -> bool:
        values, own_system, own_code, text = key.split(SEPARATOR)
        if system:
            return own_system == system and code in ("", own_code) and comparison.holds(values)
        return code in ("", own_code, text) and comparison.holds(values)

    low, high = ("", LAST) if comparison.prefix == "ne" else (comparison.first, comparison.last + LAST)
    return [Span(place.name, low, high, admits), Span(place.name + index_entries.LONG, "", high, admits)]


def _find_date(place: Place, value: str) -> list[Span]:
    """Return the index ranges for a date comparison.

    A value covers the range of its precision (2020 is a whole year), in queries and in resources alike. If either
    has no zone, local times are compared: 20:30-05:00 is on the day that the record says.
    """
    comparison, text = (value[:2], value[2:]) if value[:2] in _COMPARISONS else ("eq", value)
    span = index_entries.moments_of(text.replace(" ", "+"))
    if span is None:
        raise _Wrong(f"Invalid date {value!r}. Use one like 2020, ge2020-01-31 or lt2020-01-31T09:10:11Z.")
    first, end = span
    if comparison == "ap":
        # FHIR suggests a tenth of the time since then, which grows. This is the value's own length.
        around_ms = end.time_ms - first.time_ms
        first, end = first._replace(time_ms=first.time_ms - around_ms), end._replace(time_ms=end.time_ms + around_ms)
    holds = _COMPARISONS[comparison]

    def admits(key: str) -> bool:
        return holds(*index_entries.moments_in(key), first, end)

    # Keys are in UTC, so a local time may be as far from its key as the zone is.
    slack_ms = (
        _ZONE_MINUTES_MAX if first.zone_minutes is None else abs(first.zone_minutes)
    ) * index_entries.MINUTE_MS
    short_ms, long_ms, high_ms = _starts(comparison, first.time_ms, end.time_ms)
    high = LAST if high_ms is None else time_key(high_ms + slack_ms)
    return [
        Span(place.name, time_key(short_ms - slack_ms), high, admits),
        Span(place.name + index_entries.LONG, time_key(long_ms - slack_ms), high, admits),
    ]


_ZONE_MINUTES_MAX: Final = 14 * 60

_COMPARISONS: Final[dict[str, Callable[[Moment, Moment, Moment, Moment], bool]]] = {
    "eq": lambda first, end, low, high: first.against(low) >= 0 and end.against(high) <= 0,
    "ne": lambda first, end, low, high: first.against(low) < 0 or end.against(high) > 0,
    "gt": lambda _first, end, _low, high: end.against(high) > 0,
    "ge": lambda _first, end, low, _high: end.against(low) > 0,
    "lt": lambda first, _end, low, _high: first.against(low) < 0,
    "le": lambda first, _end, _low, high: first.against(high) < 0,
    "sa": lambda first, _end, _low, high: first.against(high) >= 0,
    "eb": lambda _first, end, low, _high: end.against(low) <= 0,
    "ap": lambda first, end, low, high: end.against(low) > 0 and first.against(high) < 0,
}
"""Whether a resource's range from `first` to `end` matches a query's range from `low` to `high`, by prefix."""


def _starts(comparison: str, low_ms: int, high_ms: int) -> tuple[int, int, int | None]:
    """Return the bounds within which a time range must start to match a FHIR date comparison.

    They are the lower bound for ranges of up to a day, the lower bound for longer ones, and the upper bound for both.
    """
    day_ms = index_entries.DAY_MS
    return {
        "eq": (low_ms, low_ms, high_ms),
        "ne": (0, 0, None),
        "gt": (high_ms - day_ms, 0, None),
        "ge": (low_ms - day_ms, 0, None),
        "lt": (0, 0, low_ms),
        "le": (0, 0, high_ms),
        "sa": (high_ms, high_ms, None),
        "eb": (0, 0, low_ms),
        "ap": (low_ms - day_ms, 0, high_ms),
    }[comparison]


def _rank(sort: Sort, entries: Iterable[index_entries.Entry]) -> str:
    """Return a resource's sort key: its lowest index key or, if descending, its highest one inverted.

    A leading digit puts resources without a value last.
    """
    places = {place.name: place for place in sort.parameter.places}
    found = [
        key
        for name, key in entries
        if (place := places.get(name) or places.get(name.removesuffix(index_entries.LONG))) and place.admits(key)
    ]
    if not found:
        return "1"
    return "0" + (max(found).translate(_REVERSED) + LAST if sort.descending else min(found))


class _Reversed(dict[int, int]):
    """A translation table that mirrors code points, so that translated strings sort in reverse order."""

    def __missing__(self, code: int) -> int:
        return sys.maxunicode - code


_REVERSED: Final = _Reversed({code: sys.maxunicode - code for code in range(128)})
