"""What a valid resource is: HL7's examples, its validator's test cases, and what people send."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from ropewalk.systems.clinical.fhir.codec import Unreadable, read, write
from ropewalk.systems.clinical.fhir.index_entries import index
from ropewalk.systems.clinical.fhir.limits import PROBLEMS_MAX
from ropewalk.systems.clinical.fhir.validation import check
from tests.systems.clinical.shared import CLINICAL

VALID = [
    path for folder in ("r4-examples", "r4-bundles", "synthea-r4") for path in (CLINICAL / folder).glob("*.json")
]

REFUSED = {
    "Observation-ex-pain.json": {"Observation.value.value", "Observation.code"},
    "ai3.json": {"Patient.unknownElement"},
    "ai8.json": {"StructureDefinition.abstract", "StructureDefinition.name", "StructureDefinition.status"},
    "attachment-with-invalid-binary.json": {"Media.content.data"},
    "contained-resource.json": {"Condition.contained[0].id"},
    "hakan-se.json": {"MedicationRequest.authoredOn", "MedicationRequest.medication"},
    "observation_invalid_multiple_choicex_provided.json": {
        "Observation.value",
        "Observation.code",
        "Observation.status",
    },
    "pat-security-bad-xhtml.json": {"Patient.text.div"},
    "patient-id-bad-1.json": {"Patient.id"},
    "resource-invalid-id-3.json": {"Location.contained[0].id"},
    "xml-bad-entities.json": {"Encounter.text.div"},
}
"""The elements at which each of the files with an error of structure, type or id is refused."""

ACCEPTED = {
    "bad-markdown.json": "The markdown is odd but valid.",
    "bundle-document-versioned-references-bad.json": "Which entry a reference means is not checked.",
    "bundle-id-search-3.json": "What belongs into a search's answer is not checked, nor are displays of codes.",
    "bundle-profiles.json": "It is valid.",
    "bundle-with-contained.json": "Links inside narrative, displays of codes and URLs of entries are not checked.",
    "capstmt.json": "A search parameter is not compared with its definition.",
    "mni-patientOverview-bundle-example1b.json": "Displays of codes and the rules of documents are not checked.",
    "observation_invalid_unicode.json": "Its text has line breaks and a tab, which FHIR R4 allows.",
    "parameters-reference-bad.json": "Whether references lead anywhere is not checked.",
    "params-reference-transaction-bundle.json": "It is valid.",
    "params-resource.json": "It is valid.",
    "pat-security-good1.json": "It is valid.",
    "patient-example-ra4.json": "It is valid.",
    "resource-invalid-id-0.json": "It is valid.",
    "sp-diff-type.json": "A search parameter is not compared with the one that it derives from.",
    "target-ref-profile-empty.json": "Definitions of extensions and displays of codes are not checked.",
    "toplevel-maxvalueduration-fail.json": "It breaks a profile, and those are not checked.",
    "toplevel-minvalueduration-pass.json": "It is valid.",
}
"""The other files, and why."""


def test_valid_resources_are_accepted_and_come_back_equal() -> None:
    assert len(VALID) == 261
    for path in VALID:
        body = path.read_bytes()
        resource = read(body)
        assert check(resource) == [], path.name
        assert digits(write(resource)) == digits(body), path.name


def digits(body: bytes) -> Any:
    """JSON with its numbers as they are written."""
    return json.loads(body, parse_float=str, parse_int=str)


def test_invalid_resources_are_refused_at_the_wrong_element() -> None:
    files = {path.name: path for folder in ("validator", "primitive-types") for path in (CLINICAL / folder).iterdir()}
    assert files.keys() == REFUSED.keys() | ACCEPTED.keys() | {"bad-json-close-3.json"}
    found = {name: refused_at(path) for name, path in files.items() if name != "bad-json-close-3.json"}
    assert {name: elements for name, elements in found.items() if elements} == REFUSED
    with pytest.raises(Unreadable) as refused:
        read(files["bad-json-close-3.json"].read_bytes())
    assert refused.value.line == 16


def refused_at(path: Path) -> set[str]:
    return {each.expression for each in check(read(path.read_bytes()))}


PATIENT: dict[str, Any] = {"resourceType": "Patient", "id": "p1"}
SINCE = {"extension": [{"url": "http://example.org/since", "valueDate": "2020"}]}


@pytest.mark.parametrize(
    "members",
    [
        {"birthDate": "1970-02"},
        {"_birthDate": SINCE},
        {"birthDate": "1970", "_birthDate": {"id": "a"}},
        {"name": [{"given": ["A", None], "_given": [None, SINCE]}]},
        {"name": [{"given": ["A"], "_given": [SINCE]}]},
        {"name": [{"_given": [SINCE]}]},
        {"deceasedDateTime": "2020-02-29T23:59:60.5-05:00"},
        {"_deceasedBoolean": SINCE},
        {"contained": [{"resourceType": "Organization", "id": "o"}], "managingOrganization": {"reference": "#o"}},
        {"text": {"status": "empty", "div": '<div xmlns="http://www.w3.org/1999/xhtml"><p>é &amp; &#160;</p></div>'}},
        {"extension": [{"url": "a", "extension": [{"url": "b", "valueDecimal": 1}]}]},
        {"multipleBirthInteger": 2, "active": False, "gender": "unknown"},
    ],
)
def test_what_people_send_is_valid(members: dict[str, Any]) -> None:
    assert check(PATIENT | members, "Patient") == []


@pytest.mark.parametrize(
    ("members", "expression", "code"),
    [
        ({"gender": "x"}, "Patient.gender", "code-invalid"),
        ({"gender": ["male"]}, "Patient.gender", "code-invalid"),
        ({"birthDate": "2021-02-29"}, "Patient.birthDate", "value"),
        ({"birthDate": "2021-2-1"}, "Patient.birthDate", "value"),
        ({"birthDate": None}, "Patient.birthDate", "value"),
        ({"deceasedDateTime": "2020-01-01T10:00:00"}, "Patient.deceased", "value"),
        ({"deceasedDateTime": "2020", "deceasedBoolean": True}, "Patient.deceased", "structure"),
        ({"name": {"family": "A"}}, "Patient.name", "structure"),
        ({"name": []}, "Patient.name", "structure"),
        ({"name": [{"family": "A"}, {}]}, "Patient.name[1]", "structure"),
        ({"name": [{"family": "A"}, {"given": ["", "B"]}]}, "Patient.name[1].given[0]", "value"),
        ({"name": [{"given": [None, "B"]}]}, "Patient.name[0].given[0]", "value"),
        ({"name": [{"given": [None], "_given": [None]}]}, "Patient.name[0].given[0]", "value"),
        ({"name": [{"family": "A\u0000"}]}, "Patient.name[0].family", "value"),
        ({"active": "true"}, "Patient.active", "value"),
        ({"multipleBirthInteger": True}, "Patient.multipleBirth", "value"),
        ({"multipleBirthInteger": 2**31}, "Patient.multipleBirth", "value"),
        ({"link": [{"type": "refer"}]}, "Patient.link[0].other", "required"),
        ({"extension": [{"valueString": "a"}]}, "Patient.extension[0].url", "required"),
        ({"_name": [SINCE]}, "Patient._name", "structure"),
        ({"_birthDate": {"value": 1}}, "Patient.birthDate.value", "structure"),
        ({"contained": [{"resourceType": "Nothing"}]}, "Patient.contained[0].resourceType", "structure"),
        ({"contained": [{"resourceType": ["Patient"]}]}, "Patient.contained[0].resourceType", "structure"),
        ({"contained": ["Patient"]}, "Patient.contained[0].resourceType", "structure"),
        ({"id": "a b"}, "Patient.id", "value"),
        ({"meta": {"tag": [{"code": " a"}]}}, "Patient.meta.tag[0].code", "value"),
    ],
)
def test_what_is_wrong_is_named(members: dict[str, Any], expression: str, code: str) -> None:
    found = check(PATIENT | members)
    assert {each.expression for each in found} == {expression}
    assert found[0].code == code


ODD: list[Any] = [
    None,
    True,
    -1,
    0.5,
    "",
    " ",
    "a b",
    "Patient",
    [],
    [None],
    [[]],
    {},
    {"a": 1},
    {"": None},
    ["a", {}],
]


def test_nothing_odd_is_more_than_a_problem() -> None:
    for name in ("Patient-example.json", "Observation-blood-pressure.json", "Consent-consent-example-basic.json"):
        resource = read((CLINICAL / "r4-examples" / name).read_bytes())
        for place, member in list(places(resource)):
            kept = place[member]
            for odd in ODD:
                place[member] = odd
                assert all(each.expression and each.text for each in check(resource))
                if not check(resource):
                    index(resource)
            place[member] = kept
        assert check(resource) == []


def places(value: Any) -> Iterator[tuple[Any, Any]]:
    """Every object and array inside a value, with each of its members."""
    members = value.items() if isinstance(value, dict) else enumerate(value) if isinstance(value, list) else ()
    for member, inner in members:
        yield value, member
        yield from places(inner)


def test_a_resource_has_a_bounded_number_of_problems() -> None:
    found = check(
        PATIENT | {"name": [{"given": [None] * 100_000, "_given": [None, *[SINCE] * 99_999]}, *[{}] * 1_000]}
    )
    assert len(found) == PROBLEMS_MAX
    assert found[0].expression == "Patient.name[0].given[0]"


def test_a_status_needs_one_of_its_codes() -> None:
    allergy = {"resourceType": "AllergyIntolerance", "patient": {"reference": "Patient/p1"}}
    for code, expected in (("active", []), ("ongoing", ["AllergyIntolerance.clinicalStatus.coding"])):
        found = check(allergy | {"clinicalStatus": {"coding": [{"system": "s", "code": code}]}})
        assert [each.expression for each in found] == expected


def test_a_resource_has_the_type_that_was_asked_for() -> None:
    assert [each.expression for each in check(PATIENT, "Person")] == ["Patient.resourceType"]
    assert [each.expression for each in check({"id": "1"})] == ["Resource.resourceType"]
    assert [each.expression for each in check({"id": "1"}, "Patient")] == ["Patient.resourceType"]
