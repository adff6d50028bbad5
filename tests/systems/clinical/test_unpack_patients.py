"""Two people who share an identifier are never merged in silence."""

import asyncio
import json
from pathlib import Path

import pytest
from click.testing import CliRunner

from ropewalk.systems.clinical.cli.suspected_merges import suspected_merges
from ropewalk.systems.clinical.documents.traits import Traits
from tests.systems.clinical.sites import Json, consent, open_site
from tests.systems.clinical.summaries import allergy, identifiers, imported, person, summary, texts, unpack

UNPACK = "Bundle/$unpack"
MIA = person("Mia", gender="female", identifier=identifiers(policy="F-77", mrn="1"))
LEO = person("Leo", gender="male", identifier=identifiers(policy="F-77", mrn="2"))


def named(*names: Json) -> Json:
    return person(name=list(names))


@pytest.mark.parametrize(
    ("one", "other", "expected"),
    [
        (MIA, LEO, "name.given gender identifier"),
        (MIA, person(gender="unknown", birthDate="2019", multipleBirthInteger=2), ""),
        (person(birthDate="2019-05"), person(birthDate="2019-05-02"), ""),
        (person(birthDate="2019-05"), person(birthDate="2019-06-02"), "birthDate"),
        (person(multipleBirthInteger=1), person(multipleBirthInteger=2), "multipleBirthInteger"),
        (person("Zoë Ann"), named({"family": "Marsh", "given": ["ZOE"]}), ""),
        (person("Mary-Ann R."), person("Mary Ann Rose"), ""),
        (person("Maria Luisa"), person("Maria Elena"), "name.given"),
        (person("Mia Rose"), person("Ada Rose"), "name.given"),
        (person("Bob"), named({"given": ["Robert"]}, {"use": "nickname", "given": ["Bob"]}), ""),
        (*(named({"use": "temp", "given": ["Baby"]}, {"given": [each]}) for each in ("Mia", "Ada")), "name.given"),
        (named({"text": "Mia Holt"}), named({"text": "Ada Holt"}), "name.given"),
        (named({"text": "Holt, Mia"}), person("Mia"), ""),
        (named({"family": "Holt", "text": "Ms Holt"}), person("Mia"), ""),
        (*(named({"family": "Holt", "text": f"{each} Holt"}) for each in ("Mia", "Zoe")), "name.given"),
        (named({"family": "Holt", "text": "Dr. Mia Holt"}), named({"family": "Vale", "text": "Mia Vale"}), ""),
        (named({"family": "Holt", "text": "Zoe Holt"}), person("Mia"), "name.given"),
        (named({"text": "Johanna Holt"}), person("Anna"), "name.given"),
        (named({"text": "Mary Ann Holt"}), person("Maryann"), ""),
        (named({"text": "山田太郎"}), person("太郎"), ""),
        (named({"text": "김민수"}), person("민수"), ""),
        (*(named({"family": "张", "text": each}) for each in ("张明", "张明明")), "name.given"),
        (person(identifier=identifiers(mrn="1") + identifiers(mrn="9")), MIA, ""),
        (*(person(identifier=identifiers(policy="F") + identifiers(policy=each)) for each in "12"), "identifier"),
    ],
)
def test_only_contradicting_values_are_differences(one: Json, other: Json, expected: str) -> None:
    assert Traits.of(one).differences(Traits.of(other)) == expected.split()
    assert Traits.of(other).differences(Traits.of(one)) == expected.split()


@pytest.mark.anyio
async def test_a_twin_is_refused_until_the_sender_asks_for_a_new_patient_and_is_then_found(tmp_path: Path) -> None:
    async with open_site() as site:
        [mia] = (await unpack(site, summary(1, MIA, allergy("penicillin"))))["patient"]
        # A summary that says less makes the record forget nothing.
        await unpack(site, summary(2, person()))
        before, of_leo = await site.keys("_history"), summary(3, LEO, allergy("peanut"))
        assert "differs in name.given, gender, identifier." in await site.refused(409, "POST", UNPACK, of_leo)
        assert await site.keys("_history") == before
        for _ in range(2):
            assert (await imported(site, tmp_path, of_leo, "--new-patient")).exit_code == 0
        [leo] = (await unpack(site, summary(4, LEO, allergy("latex"), author=[{"display": "Hill"}])))["patient"]
        assert await texts(site, f"AllergyIntolerance?patient={mia}") == ["penicillin"]
        assert await texts(site, f"AllergyIntolerance?patient={leo}") == ["latex", "peanut"]
        assert "Several patients" in await site.refused(409, "POST", UNPACK, summary(5, person()))
        assert "already unpacked" in await site.refused(409, "POST", f"{UNPACK}?patient={mia}", of_leo)


@pytest.mark.anyio
@pytest.mark.parametrize("is_local", [True, False])
async def test_a_twin_is_refused_although_the_first_one_s_summary_did_not_replace_the_patient(is_local: bool) -> None:
    async with open_site() as site:
        await (site.put(person()) if is_local else unpack(site, summary(9, person())))
        await unpack(site, summary(1, MIA, allergy("penicillin")))
        refusal = await site.refused(409, "POST", UNPACK, summary(2, LEO, allergy("peanut")))
        assert "differs in name.given, gender, identifier." in refusal
        await unpack(site, summary(3, MIA))
        assert await texts(site, "AllergyIntolerance") == ["penicillin"]


@pytest.mark.anyio
async def test_a_trait_that_an_edit_has_removed_is_no_difference() -> None:
    async with open_site() as site:
        [key] = (await unpack(site, summary(1, MIA)))["patient"]
        await site.put(person("Mia", id=key.partition("/")[2]))
        renumbered = person("Mia", identifier=identifiers(policy="F-77", mrn="5"))
        assert (await unpack(site, summary(2, renumbered)))["patient"] == [key]


@pytest.mark.anyio
async def test_one_difference_is_refused_until_the_sender_names_the_patient(tmp_path: Path) -> None:
    async with open_site() as site:
        await site.put(person("Robert"))
        document = summary(1, person("Bob"), allergy("latex"))
        refused = await imported(site, tmp_path, document)
        assert (refused.exit_code, "differs in name.given" in refused.stderr) == (1, True)
        joined = await imported(site, tmp_path, document, "--patient", "1")
        assert (joined.exit_code, "taken for Patient/1, but differs in name.given" in joined.stderr) == (0, True)
        assert await texts(site, "AllergyIntolerance?patient=1") == ["latex"]


@pytest.mark.anyio
async def test_a_named_patient_gets_the_records_under_their_consents_and_keeps_their_identifiers(
    tmp_path: Path,
) -> None:
    async with open_site() as site:
        [mia] = (await unpack(site, summary(1, MIA)))["patient"]
        await site.put(consent(about=mia.partition("/")[2], denies="Practitioner/17"))
        document = summary(2, person("Maya", identifier=identifiers(hill="5")), allergy("latex"))
        await site.refused(403, "POST", f"{UNPACK}?patient={mia}", document, Ropewalk_Who="Practitioner/17")
        for status, query in ((422, "patient=nobody"), (400, "patient="), (400, "patient=1&newPatient=true")):
            await site.refused(status, "POST", f"{UNPACK}?{query}", document)
        assert (
            await imported(site, tmp_path, document, "--patient", mia, str(tmp_path / "summary.json"))
        ).exit_code == 2
        result = await imported(site, tmp_path, document, "--patient", mia, "--who", "Practitioner/1")
        assert (result.exit_code, "differs in name.given" in result.stderr) == (0, True)
        assert await texts(site, "AllergyIntolerance?patient.identifier=urn:mrn|1") == ["latex"]


@pytest.mark.anyio
async def test_a_merged_registration_s_number_is_no_difference() -> None:
    async with open_site() as site:
        await site.put(person("Mia", identifier=identifiers(mrn="9")) | {"id": "kept"})
        await site.put(MIA | {"link": [{"type": "replaced-by", "other": {"reference": "Patient/kept"}}]})
        assert (await unpack(site, summary(1, MIA)))["patient"] == ["Patient/kept"]


@pytest.mark.anyio
async def test_nameless_twins_in_one_document_and_two_doctors_with_one_number_stay_apart() -> None:
    async with open_site() as site:
        for day, each in enumerate((MIA, LEO), 1):
            await unpack(
                site, summary(day, person(identifier=identifiers(a="1")), each | {"resourceType": "Practitioner"})
            )
        await unpack(site, summary(3, person(gender="male"), person(gender="female", id="2")))
        assert (len(await site.keys("Practitioner")), len(await site.keys("Patient"))) == (2, 3)


@pytest.mark.anyio
async def test_earlier_merges_are_listed_from_histories_and_originals() -> None:
    async with open_site() as site:
        [replaced] = (await unpack(site, summary(1, MIA)))["patient"]
        [twin] = (await unpack(site, summary(2, LEO), f"patient={replaced}"))["document"]
        await unpack(site, summary(3, LEO))
        await site.put(person("Ada", id="local", identifier=identifiers(a="1")))
        await unpack(site, summary(1, person("Eva", identifier=identifiers(a="1"))), "patient=local")
        [corrected] = (await unpack(site, summary(1, person("Kin", identifier=identifiers(a="2")))))["patient"]
        await site.put(await site.get(corrected) | {"name": [{"given": ["Kim"]}]})
        result = await asyncio.to_thread(CliRunner().invoke, suspected_merges, ["--url", site.url, "--json"])
        rows = [json.loads(each) for each in result.stdout.splitlines()]
        assert [(each["patient"], each["grade"], each["differences"]) for each in rows] == [
            (replaced, "probable", ["name.given", "gender", "identifier"]),
            ("Patient/local", "possible", ["name.given"]),
        ]
        assert (rows[0]["document"], (await site.get(rows[0]["earlier"]))["gender"]) == (twin, "female")


@pytest.mark.anyio
async def test_records_that_miss_their_patient_s_chart_get_a_warning() -> None:
    async with open_site() as site:
        for entries, expected in (
            ((person(identifier=[{"value": "1"}]), allergy("latex")), "so it is a new patient"),
            ((allergy("latex", patient={"display": "Mia"}),), "in no chart"),
            ((allergy("latex", patient={"reference": "urn:oid:1.2"}),), "in no chart"),
        ):
            [warning] = (await unpack(site, summary(1, *entries)))["warning"]
            assert expected in warning
