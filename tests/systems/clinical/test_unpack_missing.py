"""A later summary leaves no drug, allergy or problem of an earlier one current in silence."""

import json
from pathlib import Path

import pytest

from ropewalk.systems.clinical.documents import missing_records
from tests.systems.clinical.sites import Json, observation, open_site
from tests.systems.clinical.summaries import (
    FULL,
    SUBJECT,
    allergy,
    clinic,
    drug,
    identifiers,
    imported,
    person,
    summary,
    texts,
    unpack,
)
from tests.systems.clinical.test_access import open_clinic

pytestmark = pytest.mark.anyio

RETIRE = "retireMissing=true"
ACTIVE = "MedicationStatement?status=active"
ASTHMA = {"resourceType": "Condition", "subject": SUBJECT, "code": {"text": "asthma"}}


def coded(code: str) -> Json:
    return {"coding": [{"code": code}]}


async def test_missing_records_are_named_and_a_second_import_can_retire_them(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with open_site() as site:
        unchanged = drug("metformin")
        await unpack(
            site, summary(1, drug("warfarin"), allergy("latex"), ASTHMA, unchanged, drug("old", "completed"))
        )
        later = summary(2, unchanged, drug("warfarin", "stopped"), drug("apixaban"))
        report = json.loads((await imported(site, tmp_path, later, "--json")).stdout)
        names = [each.partition("(")[2].partition(")")[0] for each in report["warnings"]]
        assert (names, len(report["missing"])) == (["warfarin", "latex", "asthma"], 3)
        assert await texts(site, ACTIVE) == ["apixaban", "metformin", "metformin", "warfarin"]
        assert ("Still current: 3." in caplog.text, "warfarin" in caplog.text, "document-" in caplog.text) == (
            True,
            False,
            False,
        )

        assert "4 retired" in (await imported(site, tmp_path, later, "--retire-missing")).stdout
        assert await texts(site, ACTIVE) == ["apixaban", "metformin"]
        assert await texts(site, "AllergyIntolerance?clinical-status=inactive&_tag=retired") == ["latex"]
        assert await texts(site, "Condition?clinical-status=inactive") == ["asthma"]
        history = (await site.get(f"{report['missing'][0]}/_history"))["entry"]
        assert [each["resource"]["status"] for each in history] == ["unknown", "active"]
        assert "Loaded 0 resources; 0 refused." in (await imported(site, tmp_path, later, "--retire-missing")).stdout


@pytest.mark.parametrize(
    ("query", "expected"),
    [("", "apixaban metformin"), ("retireMissing=false", "apixaban metformin metformin warfarin")],
)
async def test_a_full_summary_retires_what_it_has_dropped_by_default(query: str, expected: str) -> None:
    async with open_site() as site:
        await unpack(site, summary(1, drug("warfarin"), drug("metformin"), **FULL))
        await unpack(
            site, summary(2, drug("warfarin", "stopped"), drug("metformin"), drug("apixaban"), **FULL), query
        )
        assert await texts(site, ACTIVE) == expected.split()


async def test_a_repeat_retires_only_the_subject_s_records_if_the_document_has_other_patients() -> None:
    def family(day: int, *resources: Json) -> Json:
        mother = person(id="2", identifier=identifiers(mrn="2"))
        return summary(day, mother, person(), drug("lost", subject={"reference": "Patient/3"}), *resources)

    async with open_site() as site:
        await unpack(site, family(1, drug("warfarin"), drug("the mother's", subject={"reference": "Patient/2"})))
        for query in ("", RETIRE):
            await unpack(site, family(2), query)
        assert await texts(site, ACTIVE) == ["lost", "lost", "the mother's"]


async def test_records_that_are_local_edited_or_from_elsewhere_stay() -> None:
    async with open_site() as site:
        await site.put(person())
        await site.put(drug("local", id="local"))
        shared = drug("shared", identifier=identifiers(rx="1"))
        await unpack(site, summary(1, drug("of Hill"), shared, author=[clinic("hill")]))
        await unpack(site, summary(1, drug("of a letter"), type={"text": "discharge letter"}))
        await unpack(site, summary(2, drug("edited"), drug("warfarin"), shared))
        [edited] = [it["resource"] for it in (await site.get(ACTIVE))["entry"] if "edited" in str(it)]
        await site.put(edited | {"note": [{"text": "confirmed"}], "meta": {"source": "urn:ward"}})
        answer = await unpack(site, summary(3), RETIRE)
        assert await texts(site, ACTIVE) == ["edited", "local", "of Hill", "of a letter", "shared"]
        assert (len(answer["missing"]), len(answer["retired"]), "edited here" in str(answer)) == (2, 1, True)


DOCTOR = {"type": "Practitioner", "display": "Dr Vale"}
EXCHANGE = {"custodian": clinic("exchange")}
DRUGS = {"code": coded("10160-0")}


@pytest.mark.parametrize(
    ("earlier", "later", "expected"),
    [
        ({"author": [{"display": "Bay"}]}, {"author": [{"display": "BAY"}]}, "retired"),
        ({"author": [{"display": "Bay"}]}, {"author": [{"display": "Hill"}]}, ""),
        ({"author": [DOCTOR], "custodian": clinic("bay")}, {}, "retired"),
        (EXCHANGE, EXCHANGE | {"author": [DOCTOR]}, "retired"),
        (EXCHANGE, EXCHANGE | {"author": [clinic("hill")]}, ""),
        ({"author": [DOCTOR]}, {"author": [DOCTOR]}, "missing"),
        ({}, {"date": "2026-03-01"}, "missing"),
        ({}, {"status": "preliminary"}, "missing"),
        ({}, {"status": "entered-in-error"}, ""),
        ({}, {"section": [DRUGS | {"emptyReason": coded("unavailable")}]}, "missing"),
        ({}, {"section": [DRUGS | {"emptyReason": coded("nilknown")}]}, "retired"),
        ({}, {"section": [{"code": coded("48765-2"), "emptyReason": coded("nilknown")}]}, "missing"),
        ({}, {"section": [DRUGS | {"entry": [{"reference": "MedicationStatement/elsewhere"}]}]}, "missing"),
    ],
)
async def test_only_a_final_list_of_the_same_source_retires(earlier: Json, later: Json, expected: str) -> None:
    async with open_site() as site:
        await unpack(site, summary(1, drug("warfarin"), **earlier))
        answer = await unpack(site, summary(2, **later), RETIRE)
        assert [name for name in ("missing", "retired") if answer[name]] == expected.split()
        assert await texts(site, ACTIVE) == ([] if expected == "retired" else ["warfarin"])


@pytest.mark.parametrize(
    ("code", "expected"), [("no-allergy-info", "missing"), ("1287211007", "missing"), ("716186003", "retired")]
)
async def test_no_information_retires_no_allergy_but_no_known_allergy_does(code: str, expected: str) -> None:
    async with open_site() as site:
        await unpack(site, summary(1, allergy("latex")))
        answer = await unpack(site, summary(2, allergy("", code=coded(code))), RETIRE)
        assert [name for name in ("missing", "retired") if answer[name]] == [expected]


async def test_a_late_summary_brings_no_stopped_drug_back_and_a_newer_one_does() -> None:
    async with open_site() as site:
        warfarin = drug("warfarin", identifier=identifiers(rx="1"))
        await unpack(site, summary(3, drug("apixaban")))
        [warning] = (await unpack(site, summary(1, warfarin), RETIRE))["warning"]
        assert "(warfarin) is in an earlier summary, but not in the newer Bundle/" in warning
        await unpack(site, summary(2, warfarin), RETIRE)
        assert await texts(site, ACTIVE) == ["apixaban"]
        await unpack(site, summary(4, warfarin), RETIRE)
        assert (await texts(site, ACTIVE), await texts(site, "MedicationStatement?_tag=retired")) == (
            ["warfarin"],
            ["apixaban"],
        )


async def test_entries_with_equal_links_to_different_drugs_are_not_equal() -> None:
    def listing(day: int, text: str) -> Json:
        medication = {"resourceType": "Medication", "id": "m", "code": {"text": text}}
        return summary(day, medication, drug("", medicationReference={"reference": "Medication/m"}))

    async with open_site() as site:
        await unpack(site, listing(1, "warfarin"))
        assert (await unpack(site, listing(2, "warfarin")))["warning"] == []
        assert ["(warfarin)" in each for each in (await unpack(site, listing(3, "apixaban")))["warning"]] == [
            True
        ] * 2


async def test_records_beyond_the_limit_are_counted_and_retired_by_a_repeat(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(missing_records, "MISSING_MAX", 2)
    async with open_site() as site:
        await unpack(site, summary(1, *map(drug, "abc")))
        assert "1 further records" in (await unpack(site, summary(2), RETIRE))["warning"][-1]
        await unpack(site, summary(2), RETIRE)
        assert await texts(site, ACTIVE) == []


async def test_a_caller_learns_of_and_retires_only_what_it_may_read(tmp_path: Path) -> None:
    async with open_clinic(tmp_path) as secured:
        await unpack(secured.site, summary(1, drug("warfarin"), allergy("latex")), **secured.clerk)
        writer = secured.token("user/*.cus user/AllergyIntolerance.r")
        answer = await unpack(secured.site, summary(2), RETIRE, **writer)
        assert ("latex" in str(answer), "Medication" in str(answer)) == (True, False)
        assert len(await secured.site.keys(ACTIVE, **secured.clerk)) == 1


async def test_a_result_replaces_only_that_of_the_same_test() -> None:
    def result(code: str, value: int, **more: str) -> Json:
        return observation("o", code=code, identifier=identifiers(order="7"), valueInteger=value, **more)

    async with open_site() as site:
        await unpack(site, summary(1, result("sodium", 140)))
        assert "is a new record" in (await unpack(site, summary(2, result("potassium", 4))))["warning"][0]
        assert (await unpack(site, summary(3, result("potassium", 5))))["warning"] == []
        assert [each["resource"]["valueInteger"] for each in (await site.get("Observation"))["entry"]] == [140, 5]
        [warning] = (await unpack(site, summary(4, result("sodium", 139, date="2026-02-02"))))["warning"]
        assert "differs in effectiveDateTime" in warning


async def test_an_allergy_that_another_replaces_by_its_identifier_gets_a_warning() -> None:
    async with open_site() as site:
        await unpack(site, summary(1, allergy("latex", identifier=identifiers(row="1"))))
        [warning] = (await unpack(site, summary(2, allergy("peanut", identifier=identifiers(row="1")))))["warning"]
        assert "differs in code" in warning


def care_until(end: str) -> Json:
    return {"event": [{"period": {"start": "2020-01-01", "end": end}}], **FULL}


@pytest.mark.parametrize("step", [1, -1])
async def test_a_new_summary_of_an_old_visit_is_the_earlier_one(step: int) -> None:
    prescription = identifiers(rx="1")
    current = summary(1, drug("warfarin"), drug("5 mg", identifier=prescription), **care_until("2026-03-01"))
    old_visit = summary(9, drug("ibuprofen"), drug("2 mg", identifier=prescription), **care_until("2024-04-02"))
    async with open_site() as site:
        for document in (current, old_visit)[::step]:
            await unpack(site, document)
        assert await texts(site, ACTIVE) == ["5 mg", "warfarin"]


@pytest.mark.parametrize("step", [1, -1])
@pytest.mark.parametrize("end", ["2026-02-20", "2026-02-21", "2027-01-01"])
async def test_a_summary_of_the_same_or_later_care_is_the_later_one(end: str, step: int) -> None:
    prescription = identifiers(rx="1")
    first = summary(1, drug("warfarin"), drug("2 mg", identifier=prescription), **care_until("2026-02-20"))
    second = summary(2, drug("5 mg", identifier=prescription), **care_until(end))
    async with open_site() as site:
        for document in (first, second)[::step]:
            await unpack(site, document)
        assert await texts(site, ACTIVE) == ["5 mg"]


async def test_only_its_own_section_states_a_list() -> None:
    def section(code: str) -> Json:
        return {"code": coded(code), "entry": [{"reference": "Condition/sprain"}]}

    sprain = ASTHMA | {"id": "sprain", "code": {"text": "sprain"}}
    async with open_site() as site:
        await unpack(site, summary(1, ASTHMA, **FULL))
        answer = await unpack(site, summary(2, sprain, section=[section("46240-8")], **FULL))
        assert (len(answer["missing"]), answer["retired"]) == (1, [])
        nested = {"code": coded("46240-8"), "section": [section("11450-4")]}
        await unpack(site, summary(3, sprain, section=[nested], **FULL))
        assert await texts(site, "Condition?_tag:not=retired") == ["sprain"]
