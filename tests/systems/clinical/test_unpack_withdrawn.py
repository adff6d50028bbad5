"""A document that was entered in error or replaced leaves no current record, whichever arrives first."""

from itertools import permutations
from pathlib import Path

import pytest

from ropewalk.systems.clinical.documents import withdrawals
from tests.systems.clinical.sites import Json, observation, open_site
from tests.systems.clinical.summaries import FULL, allergy, clinic, drug, identifiers, person, summary, texts, unpack
from tests.systems.clinical.test_access import open_clinic

pytestmark = pytest.mark.anyio

ACTIVE = "MedicationStatement?status=active"
IN_ERROR = "entered-in-error"


def numbered(number: int, day: int, *resources: Json, **composition: object) -> Json:
    return summary(day, *resources, identifier=identifiers(letters=str(number))[0], **composition)


def replacing(number: int) -> Json:
    return {"relatesTo": [{"code": "replaces", "targetIdentifier": identifiers(letters=str(number))[0]}]}


@pytest.mark.parametrize("order", [1, -1])
async def test_a_document_in_error_adds_nothing_and_withdraws_its_earlier_version(order: int) -> None:
    entries = drug("warfarin"), allergy("latex"), observation("o")
    async with open_site() as site:
        await site.put(person())
        await unpack(site, numbered(2, 1, drug("of another letter")))
        for document in [numbered(1, 2, *entries), numbered(1, 3, *entries, status=IN_ERROR)][::order] * 2:
            answer = await unpack(site, document)
        assert (answer["retired"], answer["patient"]) == ([], ["Patient/1"])
        assert await texts(site, ACTIVE) == ["of another letter"]
        assert await site.keys("Observation?status=final") == []
        expected = ["latex"] if order == 1 else []
        assert await texts(site, f"AllergyIntolerance?verification-status={IN_ERROR}") == expected
        assert await texts(site, "AllergyIntolerance") == expected


async def test_a_document_in_error_about_an_unknown_patient_is_refused() -> None:
    async with open_site() as site:
        assert IN_ERROR in await site.refused(422, "POST", "Bundle/$unpack", summary(1, status=IN_ERROR))
        assert await site.keys("_history") == []


async def test_the_withdrawal_of_a_summary_restores_what_it_has_retired_or_replaced() -> None:
    def dose(text: str) -> Json:
        return drug(text, identifier=identifiers(rx="1"))

    async with open_site() as site:
        await unpack(site, numbered(1, 1, drug("warfarin"), dose("insulin 5"), **FULL))
        await unpack(site, numbered(2, 2, drug("apixaban"), dose("insulin 50"), **FULL))
        assert await texts(site, ACTIVE) == ["apixaban", "insulin 50"]
        await unpack(site, numbered(2, 3, status=IN_ERROR, **FULL))
        assert await texts(site, ACTIVE) == ["insulin 5", "warfarin"]


async def test_a_withdrawal_restores_no_drug_that_a_later_summary_lacks_too() -> None:
    async with open_site() as site:
        for number, text in enumerate(("warfarin", "heparin", "apixaban"), 1):
            await unpack(site, numbered(number, number, drug(text), **FULL))
        await unpack(site, numbered(2, 4, status=IN_ERROR, **FULL))
        assert await texts(site, ACTIVE) == ["apixaban"]


@pytest.mark.parametrize("order", [*permutations(range(3))])
async def test_only_the_last_of_letters_that_replace_each_other_is_current(order: tuple[int, ...]) -> None:
    letters = [
        numbered(1, 1, drug("warfarin"), observation("o", valueInteger=1)),
        numbered(2, 1, drug("heparin"), observation("o", valueInteger=2), **replacing(1)),
        numbered(3, 2, drug("apixaban"), observation("o", valueInteger=3), **replacing(2)),
    ]
    async with open_site() as site:
        for number in order:
            await unpack(site, letters[number])
        [result] = (await site.get("Observation?status=final"))["entry"]
        assert (await texts(site, ACTIVE), result["resource"]["valueInteger"]) == (["apixaban"], 3)


async def test_a_replacement_keeps_edits_other_sources_and_other_patients() -> None:
    shared = drug("of Hill", identifier=identifiers(rx="1"))
    first = summary(2, shared, drug("edited"), drug("warfarin"))
    first["entry"][0]["fullUrl"] = "https://bay.example/Composition/1"
    second = summary(3, relatesTo=[{"code": "replaces", "targetReference": {"reference": "Composition/1"}}])
    second["entry"][0]["fullUrl"] = "https://bay.example/Composition/2"
    stranger = summary(2, person(identifier=identifiers(mrn="2")), drug("a stranger's"))
    stranger["entry"][0]["fullUrl"] = first["entry"][0]["fullUrl"]
    async with open_site() as site:
        for document in (summary(1, shared, author=[clinic("hill")]), first, stranger):
            await unpack(site, document)
        [edited] = [it["resource"] for it in (await site.get(ACTIVE))["entry"] if "edited" in str(it)]
        await site.put(edited | {"note": [{"text": "confirmed"}]})
        assert (await unpack(site, second))["missing"] == [f"MedicationStatement/{edited['id']}"]
        assert await texts(site, ACTIVE) == ["a stranger's", "edited", "of Hill"]


async def test_a_repeat_withdraws_the_records_beyond_the_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(withdrawals, "MISSING_MAX", 2)
    async with open_site() as site:
        await unpack(site, numbered(1, 1, *map(drug, "abc")))
        assert "again" in str((await unpack(site, numbered(1, 2, status=IN_ERROR)))["warning"])
        await unpack(site, numbered(1, 2, status=IN_ERROR))
        assert await texts(site, ACTIVE) == []


async def test_a_caller_who_may_not_read_a_record_can_not_withdraw_its_document(tmp_path: Path) -> None:
    async with open_clinic(tmp_path) as secured:
        await unpack(secured.site, numbered(1, 1, drug("warfarin")), **secured.clerk)
        writer = secured.token("user/*.cus user/Composition.r")
        assert await secured.status(writer, "Bundle/$unpack", "POST", numbered(1, 2, status=IN_ERROR)) == 403
