"""Searches by quantity compare as FHIR says, and convert no units."""

from pathlib import Path

import pytest

from ropewalk.storage.local.sqlite import SqliteEngine
from ropewalk.systems.clinical.fhir import index_entries
from ropewalk.systems.clinical.fhir.codec import read, read_roughly
from ropewalk.systems.clinical.fhir.search import Unsearchable, parse
from ropewalk.systems.clinical.search import search_index
from tests.events.webhooks.receiver import receiving
from tests.systems.clinical.sites import Json, keys_in, link_in, observation, open_site
from tests.systems.clinical.subscriptions.hooks import ids_until, subscription

UCUM = "http://unitsofmeasure.org"
HIGH = f"value-quantity=gt6|{UCUM}|mmol/L"


def result(id_: str, value: float, code: str = "mmol/L", **more: str) -> Json:
    return observation(id_, valueQuantity={"value": value, "system": UCUM, "code": code, **more})


@pytest.mark.parametrize(
    ("stored", "matching", "others"),
    [
        ('"value":6', "6 6.0 ge6 le6 gt5.999 lt6.001 ne6.1 ap6.6 sa5 eb7 60e-1", "gt6 lt6 ne6 6.1 ap6.7 sa6 eb6 -6"),
        ('"value":5.35', "5.4 5 5.350", "5.3 ne5.4"),
        ('"value":5.45', "5.5 ne5.4", "5.4"),
        ('"value":-0.0', "0 ge0 le0 gt-1", "lt0 gt0"),
        ('"value":-2.5', "lt-2 gt-10 -2.5", "gt-2 2.5"),
        ('"value":1e400', "gt1e300", "lt1e300"),
        ('"value":1' + "0" * 400, "gt1e300", "lt1e300"),
        ('"value":5,"comparator":"<"', "lt5 lt1 gt4 eb5 ne5", "5 ge5 gt5 sa4 eb4"),
        ('"value":6,"comparator":">"', "gt6 gt100 sa6", "6 le6 sa7"),
        ('"value":6,"comparator":">="', "le6 ge6", "lt6 sa6"),
        ('"value":7,"system":"u:s","code":"g","unit":"gram"', "7|u:s|g 7||g 7||gram 7|u:s| 7||", "7|u:t|g 7||G"),
        ('"value":7,"system":"u:s","code":"g","unit":"gram"', "1,7||g", "7|u:s|gram 7000||mg 8||g"),
        ('"unit":"g"', "", "ge0 lt0 ne0"),
    ],
)
def test_a_quantity_matches_by_its_number_comparator_and_unit(stored: str, matching: str, others: str) -> None:
    content = f'{{"resourceType":"Observation","valueQuantity":{{{stored}}}}}'.encode()
    # The index reads floats, and a subscription decimals.
    for resource in (read(content), read_roughly(content)):
        queries = f"{matching} {others}".split()
        assert [it for it in queries if parse("Observation", [("value-quantity", it)]).matches(resource)] == (
            matching.split()
        )


@pytest.mark.parametrize(
    ("type_", "name", "element", "matching", "other"),
    [
        ("Condition", "onset-age", {"onsetRange": {"low": {"value": 30}, "high": {"value": 40}}}, "gt39", "gt40"),
        ("Condition", "onset-age", {"onsetRange": {"high": {"value": 40, "code": "a"}}}, "lt2||a", "lt2||d"),
        (
            "Invoice",
            "totalnet",
            {"totalNet": {"value": 9, "currency": "EUR"}},
            "9|urn:iso:std:iso:4217|EUR",
            "9||USD",
        ),
        ("Observation", "combo-value-quantity", {"component": [{"valueQuantity": {"value": 140}}]}, "ge140", "gt140"),
        (
            "Observation",
            "value-quantity",
            {"valueSampledData": {"origin": {"value": 10}, "factor": -0.1, "data": "1 E 3"}},
            "le9.7",
            "gt9.9",
        ),
    ],
)
def test_ranges_money_components_and_samples_are_quantities(
    type_: str, name: str, element: Json, matching: str, other: str
) -> None:
    resource = {"resourceType": type_, **element}
    assert [parse(type_, [(name, each)]).matches(resource) for each in (matching, other)] == [True, False]


@pytest.mark.parametrize("value", ["high", "6|mg", "gt", "NaN", "1e9999", "6|a|b|c", ">6", "6 mg"])
def test_an_invalid_quantity_is_refused_even_if_lenient(value: str) -> None:
    with pytest.raises(Unsearchable, match="Invalid quantity"):
        parse("Observation", [("value-quantity", value)], lenient=True)


@pytest.mark.anyio
async def test_a_search_and_a_subscription_find_the_same_results() -> None:
    async with receiving() as hook, open_site(subscriptions=True) as site:
        await site.put(subscription(hook.url, criteria=f"Observation?{HIGH}"))
        normal = result("six", 6), result("other-unit", 110, "mg/dL"), observation("none")
        for each in (*normal, result("ten", 10), result("over", 8, comparator=">"), result("last", 6.1)):
            await site.put(each)
        assert await ids_until(hook, "last") == ["ten", "over", "last"]
        page = await site.get(f"Observation?{HIGH}&_sort=-value-quantity&_count=2")
        rest = (await site.ask("GET", link_in(page, "next") or "")).json()
        assert keys_in(page) + keys_in(rest) == ["Observation/ten", "Observation/over", "Observation/last"]
        assert await site.keys("Observation?value-quantity:missing=true") == ["Observation/none"]


@pytest.mark.anyio
async def test_an_index_without_quantities_is_rebuilt(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as release:
        release.setattr(search_index, "_FORM", "5")
        release.setattr(index_entries, "measurement_of", lambda _: None)
        async with open_site(engine=SqliteEngine(tmp_path / "log"), index=tmp_path / "search.db") as site:
            await site.put(result("old", 7))
            assert await site.keys(f"Observation?{HIGH}") == []
    async with open_site(engine=SqliteEngine(tmp_path / "log"), index=tmp_path / "search.db") as site:
        assert await site.keys(f"Observation?{HIGH}") == ["Observation/old"]
