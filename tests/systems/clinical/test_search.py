"""A search of an index finds what its definition says, page by page, whichever way it looks."""

import asyncio
from collections.abc import Sequence
from pathlib import Path
from random import Random
from typing import Any

import pytest

from ropewalk.storage.indexes.inverted_index import IndexDocument, IndexProgress, IndexRange, InvertedIndex
from ropewalk.systems.clinical.fhir.index_entries import index
from ropewalk.systems.clinical.fhir.search import parse
from ropewalk.systems.clinical.search import search as matching
from ropewalk.systems.clinical.search.search import matches_of

QUERIES = [
    "patient=1",
    "code=a,b&patient=2",
    "_sort=date",
    "_sort=-date",
    "_sort=-date&code=a",
    "_sort=date,-code&patient=1",
    "date=ge2020-06&_sort=-date&status:not=final",
    "date:missing=true",
    "code=a&patient=1&_sort=date",
    "code=a&patient=1&_sort=-date",
    "code=a&_sort=status",
]


def observations(random: Random) -> list[dict[str, Any]]:
    made = []
    for number in range(300):
        resource: dict[str, Any] = {
            "resourceType": "Observation",
            "id": f"{number}",
            "status": random.choice(["final", "amended"]),
            "code": {"coding": [{"code": random.choice("abc")} for _ in range(random.randint(1, 2))]},
            "subject": {"reference": f"Patient/{random.randint(1, 3)}"},
        }
        match random.randrange(4):
            case 0:
                resource["effectiveDateTime"] = f"2020-{random.randint(1, 12):02}"
            case 1:
                resource["effectivePeriod"] = {"start": f"2020-{random.randint(1, 9):02}-01"}
            case 2:
                resource["effectiveDateTime"] = f"2020-{random.randint(1, 12):02}-{random.randint(1, 3):02}"
        made.append(resource)
    return made


def document(resource: dict[str, Any]) -> IndexDocument:
    entries = [(f"Observation.{name}", key) for name, key in index(resource)]
    return IndexDocument(f"Observation/{resource['id']}", "1", [("Observation", ""), *entries])


@pytest.mark.parametrize(
    ("listed", "few", "sorted_max"), [(0, 0, 1), (0, 0, 1_000), (0, 1_000, 1_000), (1_000, 0, 1)]
)
@pytest.mark.parametrize("query", QUERIES)
def test_pages_have_all_matches_once_and_in_order(
    query: str, listed: int, few: int, sorted_max: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(matching, "_LISTED_MAX", listed)
    monkeypatch.setattr(matching, "_FEW", few)
    monkeypatch.setattr(matching, "_SORTED_MAX", sorted_max)
    monkeypatch.setattr(matching, "_READ", 16)
    resources = observations(Random(query))
    store = InvertedIndex(None, form="1")
    store.write(map(document, resources), IndexProgress(1))
    search = parse("Observation", [tuple(each.split("=", 1)) for each in query.split("&")])  # type: ignore[misc]

    async def pages() -> list[str]:
        found: list[str] = []
        after: str | None = ""
        while after is not None:
            page = await matches_of(store, search, after=after, count=7)
            found += [each.key for each in page.found]
            after = page.next
        return found

    numbered = [(search.rank(index(each)), number, each) for number, each in enumerate(resources)]
    expected = [
        f"Observation/{each['id']}" for _, _, each in sorted(numbered, key=lambda it: it[:2]) if search.matches(each)
    ]
    assert asyncio.run(pages()) == expected
    assert len(expected) > 10
    store.close()


def test_a_match_that_changes_from_one_wanted_value_to_another_is_found(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    [resource, *_] = observations(Random(1))
    store = InvertedIndex(tmp_path / "index.db", form="1")
    store.write([document(resource | {"status": "final"})], IndexProgress(1))
    keys_in = store.keys_in

    def then_changed(span: IndexRange, *, limit: int) -> Sequence[str]:
        """A thread writes the index between two looks at it."""
        found = keys_in(span, limit=limit)
        store.write([document(resource | {"status": "amended"})], IndexProgress(2))
        return found

    monkeypatch.setattr(store, "keys_in", then_changed)
    page = asyncio.run(matches_of(store, parse("Observation", [("status", "amended,final")]), after="", count=7))
    assert [each.key for each in page.found] == [f"Observation/{resource['id']}"]
    store.close()
