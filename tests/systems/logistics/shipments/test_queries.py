"""Finding events over HTTP: each parameter chooses, pages miss nothing, and what is unknown is refused."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from ropewalk.errors import Rejected
from ropewalk.systems.logistics.shipments import queries
from ropewalk.systems.logistics.shipments.epcis.documents import events_of
from ropewalk.systems.logistics.shipments.epcis.patterns import EpcFilter
from ropewalk.systems.logistics.shipments.service import SHIPMENTS
from ropewalk.systems.logistics.stages import joined
from tests.runtime.served import client_of, problem
from tests.support import patient_httpx as httpx
from tests.systems.logistics.shipments.events import PALLET, document, event

BOX = "https://id.gs1.org/01/09521141012345/21/7"
PACKED = {
    "type": "AggregationEvent",
    "eventTime": "2026-03-02T09:07:00+01:00",
    "eventTimeZoneOffset": "+01:00",
    "action": "ADD",
    "parentID": PALLET,
    "childEPCs": [BOX],
    "bizStep": "https://ref.gs1.org/cbv/BizStep-packing",
    "example:by": "robot 3",
}
EVENTS = [*[event("shipping", minute=minute) for minute in range(5)], PACKED, event("receiving", minute=9)]


def with_events(check: Callable[[httpx.AsyncClient], Awaitable[None]]) -> None:
    async def main() -> None:
        async with client_of(joined([SHIPMENTS])) as (client, _):
            given = document(*EVENTS, context={"example": "https://example.com/"})
            assert (await client.post("/epcis/capture", json=given)).json()["success"]
            await check(client)

    asyncio.run(main())


def minutes_of(response: httpx.Response) -> list[int]:
    """The minutes at which the events in an answer were."""
    found = response.json()["epcisBody"]["queryResults"]["resultsBody"]["eventList"]
    return [int(each["eventTime"][14:16]) for each in found]


@pytest.mark.parametrize(
    ("query", "minutes"),
    [
        ({}, [0, 1, 2, 3, 4, 7, 9]),
        ({"MATCH_epc": BOX}, [7]),
        ({"MATCH_epc": f"{BOX}|urn:x:1"}, [7]),
        ({"MATCH_epc": PALLET, "EQ_bizStep": "receiving"}, [9]),
        ({"EQ_bizStep": "packing"}, [7]),
        ({"EQ_bizStep": "https://ref.gs1.org/cbv/BizStep-receiving|packing"}, [7, 9]),
        ({"eventType": "AggregationEvent|TransactionEvent"}, [7]),
        ({"GE_eventTime": "2026-03-02T08:03:00Z", "LT_eventTime": "2026-03-02T09:07:00+01:00"}, [3, 4]),
        ({"EQ_eventID": "urn:x:1"}, []),
        ({"EQ_bizStep": "urn:epcglobal:cbv:bizstep:receiving|cbv:BizStep-packing"}, [7, 9]),
        ({"MATCH_epc": "urn:epc:idpat:sscc:4012345.*"}, [0, 1, 2, 3, 4, 9]),
        ({"MATCH_epc": f"urn:epc:idpat:sscc:401234.*|{BOX}"}, [7]),
    ],
)
def test_events_are_found_by_what_is_asked(query: dict[str, str], minutes: list[int]) -> None:
    async def check(client: httpx.AsyncClient) -> None:
        assert minutes_of(await client.get("/epcis/events", params=query)) == minutes

    with_events(check)


@pytest.mark.parametrize(
    ("pattern", "matches"),
    [
        ("sgtin:*.*.*", True),
        ("sgtin:4012345.*.*", True),
        ("sgtin:4012345.012345.*", True),
        ("sgtin:4012345.012345.A.7", True),
        ("sgtin:4012345.012345.A", False),
        ("sgtin:4012345.01234.*", False),
        ("grai:4012345.*.*", False),
    ],
)
def test_a_pattern_matches_whole_components(pattern: str, matches: bool) -> None:
    assert EpcFilter([f"urn:epc:idpat:{pattern}"]).matches("urn:epc:id:sgtin:4012345.012345.A.7") is matches


@pytest.mark.parametrize("pattern", ["sgtin:*.012345.*", "sgtin:40*.*.*", "sgtin:..*", "sscc:*.*.*", "box:1.*", ""])
def test_an_invalid_pattern_is_rejected(pattern: str) -> None:
    with pytest.raises(Rejected):
        EpcFilter([f"urn:epc:idpat:{pattern}"])


@pytest.mark.parametrize("looked_at", [1, 2_000])
def test_pages_have_each_event_once_and_the_last_has_no_link(looked_at: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(queries, "LOOKED_AT_MAX", looked_at)

    async def check(client: httpx.AsyncClient) -> None:
        pages, url = [], "/epcis/events?perPage=2&EQ_bizStep=shipping|receiving"
        while url:
            response = await client.get(url)
            pages.append(minutes_of(response))
            url = response.links.get("next", {}).get("url", "")
        assert pages == [[0, 1], [2, 3], [4, 9]]

    with_events(check)


def test_an_answer_is_a_valid_document_that_can_be_captured_again() -> None:
    async def check(client: httpx.AsyncClient) -> None:
        answer: dict[str, Any] = (await client.get("/epcis/events")).json()
        found = {each["eventTime"]: each for each in events_of(answer)}[PACKED["eventTime"]]
        assert found["@context"] == [{"example": "https://example.com/"}]
        assert {**found, **PACKED} == found
        job = (await client.post("/epcis/capture", json=answer)).json()
        assert job["success"], job
        assert len(events_of((await client.get("/epcis/events")).json())) == len(EVENTS)

    with_events(check)


@pytest.mark.parametrize(
    ("query", "why"),
    [
        ("GE_eventDate=2026-03-02T08:03:00Z", "Unknown query parameter 'GE_eventDate'."),
        ("EQ_colour=red", "Unknown query parameter 'EQ_colour'. Use EQ_eventID,"),
        ("GE_eventTime=yesterday", "Invalid GE_eventTime: 'yesterday' is no time with a date and an offset."),
        ("eventType=WeighingEvent", "Invalid eventType 'WeighingEvent'. Use ObjectEvent,"),
        ("EQ_bizStep=urn:epcglobal:cbv:bizstep:sending", "Invalid EQ_bizStep 'sending'. Use a business step"),
        ("MATCH_epc=urn:epc:idpat:sgtin:4012345.*", "Invalid MATCH_epc: 'urn:epc:idpat:sgtin:4012345.*' is not a"),
        ("perPage=0", "Invalid perPage 0. Use 1 to 1000."),
        ("perPage=many", "Invalid perPage 'many'."),
        ("perPage=1&perPage=2", "The query has perPage 2 times. Use it once."),
        ("nextPageToken=x", "Invalid nextPageToken 'x'."),
    ],
)
def test_an_invalid_query_is_refused(query: str, why: str) -> None:
    async def check(client: httpx.AsyncClient) -> None:
        refused = problem(await client.get(f"/epcis/events?{query}"))
        assert refused["status"] == 400
        assert refused["detail"].startswith(why)

    with_events(check)
