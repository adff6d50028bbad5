"""`Patient/$match` grades candidates by fixed rules, and is never certain of a relative."""

import pytest

from ropewalk.systems.clinical.fhir.validation import check
from ropewalk.systems.clinical.limits import MATCH_CANDIDATES_MAX
from ropewalk.systems.clinical.search.match_rules import Demographics, Grade, compare
from tests.systems.clinical.sites import Json, Site, consent, open_site, patient
from tests.systems.clinical.test_access import bundle


def named(*given: str, family: str = "Núñez", **more: object) -> Json:
    return {"name": [{"family": family, "given": [*given], **more}]}


def numbered(value: str) -> Json:
    return {"identifier": [{"system": "urn:policy", "value": value}]}


HOME = {"address": [{"line": ["4 Mill Lane"], "postalCode": "18042"}], "telecom": [{"value": "610 555 0142"}]}
MARIA = patient(birthDate="1961-04-12", gender="female", **named("Maria"), **HOME)
MOVED = {"address": [], "telecom": []}


def grade(one: Json, other: Json) -> Grade | None:
    pair = Demographics.of(MARIA | one), Demographics.of(MARIA | other)
    match = compare(*pair)
    assert not match or {*pair[0].blocking_keys()} & {*pair[1].blocking_keys()}
    return match and match.grade


@pytest.mark.parametrize(
    ("one", "other", "expected"),
    [
        ({}, named("MARÍA", family="nunez"), Grade.CERTAIN),
        ({}, MOVED | {"telecom": [{"value": "+1 (610) 555-0142"}]}, Grade.CERTAIN),
        (numbered("12-34"), MOVED | numbered("1234"), Grade.CERTAIN),
        (numbered("1234"), numbered("1235"), Grade.PROBABLE),
        ({}, named("Maira"), Grade.PROBABLE),
        ({}, named("Maria", family="Holt"), Grade.PROBABLE),
        ({}, {"birthDate": "1961-12-04"}, Grade.PROBABLE),
        ({"multipleBirthBoolean": True}, {}, Grade.PROBABLE),
        (numbered("000-00-0000"), MOVED | numbered("000-00-0000"), Grade.POSSIBLE),
        ({}, MOVED | named("Omar"), None),
    ],
)
def test_grades(one: Json, other: Json, expected: Grade | None) -> None:
    assert grade(one, other) == grade(other, one) == expected


@pytest.mark.parametrize(
    ("one", "other"),
    [
        ({}, named("Marta")),
        ({}, {"gender": "male"}),
        (named("Maria", "Elena"), named("Maria", "Luisa")),
        (named("Maria Elena"), {}),
        (named("Baby Girl"), named("Baby Girl")),
        (named("M."), named("M.")),
        ({"multipleBirthInteger": 1}, {"multipleBirthInteger": 2}),
        ({}, {"birthDate": "1991-04-12"}),
        ({}, {"birthDate": ""}),
        ({"birthDate": ""}, {"birthDate": ""}),
        ({}, named("Maria", suffix=["Jr"])),
    ],
)
def test_twins_and_a_parent_and_child_are_never_certain(one: Json, other: Json) -> None:
    for shared in ({}, numbered("1234")):
        assert grade(one | shared, other | shared) in (Grade.POSSIBLE, Grade.PROBABLE)


@pytest.mark.parametrize(
    ("one", "other", "is_same"),
    [
        ("12 Mill Street", "12 MILL ST.", True),
        ("12 North Front Street, Apartment 4-B", "12 N. Front St #4B", True),
        ("12 Fifth Avenue Northwest|Suite #3", "12 5th Av N.W. Ste 3", True),
        ("12 Court Street|Building 2, Floor 3", "12 Court St Bldg 2 Fl 3", True),
        ("Post Office Box 07", "P.O. Box 7", True),
        ("Rural Route 2 Box 9", "RR 2 Box 9", True),
        ("12 County Road 5", "12 CR 5", True),
        ("12 Mill Street Bldg 2 #4", "12 Mill St, Building #2, Apt. #4", True),
        ("12 1/2 North Mill Street", "12-1/2 N Mill St", True),
        ("12½ North Mill Street", "12 1/2 N Mill St", True),
        ("12 1/2 Front", "12½ FRONT", True),
        ("12 1/2 North Street", "12 1/2 N Street", False),
        ("12 1/2 North", "12 1/2 N", False),
        ("12 1/2 Mill Street", "12 Mill St", False),
        ("12 1/2 Mill St", "1212 Mill St", False),
        ("12 Mill St Bldg 2 #4", "12 Mill St Bldg 24", False),
        ("12 Mill St Bldg 2 #4", "12 Mill St Bldg 4 #2", False),
        ("12 North Street", "12 N Street", False),
        ("12 Mill Street", "12 Mill Court", False),
        ("12 Mill Street Apt 4", "12 Mill St Apt 5", False),
        ("12 Mill Street Apt 4", "12 Mill St Floor 4", False),
        ("12 North Mill Street", "12 S Mill St", False),
        ("1 21st Street", "12 First St", False),
        ("unknown", "unknown", False),
    ],
)
def test_two_spellings_of_an_address_are_one_address(one, other, is_same):
    pair = [
        MOVED | {"address": [{"line": lines.split("|"), "postalCode": code}]}
        for lines, code in ((one, "18042"), (other, "18042-1234"))
    ]
    assert (grade(*pair) == Grade.CERTAIN) == is_same
    assert grade(pair[0], pair[1] | named("Rita")) == Grade.POSSIBLE


def test_a_placeholder_name_is_never_certain():
    placeholders = ["John Doe", "JANE DOE2", "Doe John", "Alpha Trauma", "Unidentified Male", "Maria Unk", "No Name"]
    placeholders += ["Smith Babygirl", "Not Known", "Alpha Doe"]
    for name in (*placeholders, "Anu Baby", "Samuel Doe", "John Doerr", "Patience Testa"):
        person = named(name.split()[0], family=name.split()[1]) | numbered("1234")
        assert grade(person, person) == (Grade.PROBABLE if name in placeholders else Grade.CERTAIN), name


async def matched(site: Site, *more: Json, **headers: str) -> list[str]:
    body = {"resourceType": "Parameters", "parameter": [{"name": "resource", "resource": MARIA}, *more]}
    answer = (await site.ask("POST", "/fhir/Patient/$match", body, **headers)).json()
    assert check(answer) == []
    return [
        f"{it['resource']['id']} {it['search']['extension'][0]['valueCode']}" if "fullUrl" in it else "warning"
        for it in answer.get("entry", [])
    ]


@pytest.mark.anyio
async def test_one_person_at_most_is_certain_and_consents_apply() -> None:
    only = {"name": "onlyCertainMatches", "valueBoolean": True}
    async with open_site() as site:
        for each in (MARIA | named("Rita") | {"id": "twin"}, MARIA):
            await site.put(each)
        assert await matched(site) == ["1 certain", "twin possible"]
        assert await matched(site, only) == await matched(site, {"name": "count", "valueInteger": 1}) == ["1 certain"]
        await site.put(MARIA | {"id": "2"})
        assert await matched(site, only) == []
        await site.put(patient("2", link=[{"type": "replaces", "other": {"reference": "Patient/1"}}]))
        assert await matched(site, only) == ["2 certain"]
        await site.put(consent(denies="Organization/lab"))
        assert await matched(site, Ropewalk_Who="Organization/lab") == ["twin possible"]
        assert len(await site.keys("AuditEvent?agent=Organization/lab&patient=twin,2")) == 2
        assert len(await site.keys("Patient/_history")) == 4
        for status, query, body in (
            (400, "", patient(**named("Maria"))),
            (400, "?count=0", MARIA),
            (400, "?unknown=1", MARIA),
            (400, "", {"resourceType": "Parameters"}),
            (422, "", patient(name="Maria")),
        ):
            await site.refused(status, "POST", f"Patient/$match{query}", body)


@pytest.mark.anyio
async def test_nobody_is_certain_if_not_all_candidates_were_compared() -> None:
    crowd = [("POST", "Patient", patient(birthDate="1961-04-12", **named("Omar")))] * MATCH_CANDIDATES_MAX
    async with open_site() as site:
        await site.ask("POST", "/fhir", bundle("transaction", *crowd, ("PUT", "Patient/1", MARIA)))
        assert await matched(site) == ["1 probable", "warning"]
