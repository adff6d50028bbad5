"""Capturing events over HTTP: a document is taken whole or not at all, and says why not."""

import asyncio
import json
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from ropewalk.systems.logistics.shipments.limits import DOCUMENT_BYTES_MAX
from ropewalk.systems.logistics.shipments.service import SHIPMENTS
from ropewalk.systems.logistics.stages import joined
from tests.runtime.served import client_of, problem
from tests.support import patient_httpx as httpx
from tests.support.attention import ignored_notices
from tests.systems.logistics.shipments.events import PALLET, document, event, withdrawn


def with_shipments(check: Callable[[httpx.AsyncClient], Awaitable[None]]) -> None:
    async def main() -> None:
        async with client_of(joined([SHIPMENTS])) as (client, _):
            await check(client)

    asyncio.run(main())


async def captured(client: httpx.AsyncClient, *events: object, **fields: Any) -> dict[str, Any]:
    """The job of a capture, as its Location shows it."""
    response = await client.post("/epcis/capture", json=document(*events, **fields))
    assert response.status_code == 202, response.text
    job = await client.get(response.headers["location"])
    assert job.json() == response.json()
    told: dict[str, Any] = job.json()
    return told


def test_a_document_is_captured_and_its_items_have_a_status() -> None:
    async def check(client: httpx.AsyncClient) -> None:
        job = await captured(client, event("packing"), event("shipping", minute=5, eventID="urn:x:1"))
        assert (job["running"], job["success"], job["errors"]) == (False, True, [])
        status = await client.get("/status", params={"epc": PALLET})
        assert status.json() == {"status": "in_transit", "since": "2026-03-02T08:05:00Z", "event": "urn:x:1"}

    with_shipments(check)


def test_the_same_event_again_adds_nothing() -> None:
    async def check(client: httpx.AsyncClient) -> None:
        named = event(eventID="urn:x:1")
        again = {**named, "eventTime": "2026-03-02T08:00:00.000Z", "recordTime": "2026-03-02T11:00:00Z"}
        for given in (event("packing"), event("packing"), named, again):
            assert (await captured(client, given))["success"]
        found = (await client.get("/epcis/events")).json()["epcisBody"]["queryResults"]["resultsBody"]["eventList"]
        assert [each["bizStep"] for each in found] == ["packing", "shipping"]

    with_shipments(check)


def test_an_event_with_the_id_of_another_refuses_the_whole_document() -> None:
    async def check(client: httpx.AsyncClient) -> None:
        await captured(client, event("packing", eventID="urn:x:1"))
        job = await captured(client, event("receiving", minute=9), event("shipping", eventID="urn:x:1"))
        assert not job["success"]
        assert job["errors"][0]["detail"] == "The id urn:x:1 belongs to an event with other content."
        assert (await client.get("/status", params={"epc": PALLET})).json()["status"] == "packed"

    with_shipments(check)


def test_an_invalid_document_is_refused_with_the_place_of_the_fault() -> None:
    async def check(client: httpx.AsyncClient) -> None:
        refused = problem(await client.post("/epcis/capture", json=document(event(), event("weighing"))))
        assert refused["status"] == 400
        assert "epcisBody.eventList[1].bizStep: 'weighing' is no business step" in refused["detail"]
        assert problem(await client.get("/status", params={"epc": PALLET}))["status"] == 404

    with_shipments(check)


@pytest.mark.parametrize(
    ("body", "status"),
    [
        (b"", 400),
        (b"{", 400),
        (b"[1]", 400),
        (b'"text"', 400),
        (b"{}", 400),
        (b"[" * 100_000, 400),
        (json.dumps(document({**event(), "example:text": "x" * DOCUMENT_BYTES_MAX})).encode(), 413),
        (
            json.dumps(document({**event(), "example:list": 1}))
            .encode()
            .replace(b"1}", b"[" * 700 + b"]" * 700 + b"}"),
            400,
        ),
    ],
)
def test_what_is_no_document_is_refused(body: bytes, status: int) -> None:
    async def check(client: httpx.AsyncClient) -> None:
        assert problem(await client.post("/epcis/capture", content=body))["status"] == status

    with_shipments(check)


def test_a_withdrawn_event_is_found_with_its_declaration() -> None:
    async def check(client: httpx.AsyncClient) -> None:
        wrong = event("receiving", minute=9, eventID="urn:x:1")
        await captured(client, event("shipping"), wrong)
        await captured(client, withdrawn(wrong))
        assert (await client.get("/status", params={"epc": PALLET})).json()["status"] == "in_transit"
        found = (await client.get("/epcis/events", params={"EQ_eventID": "urn:x:1"})).json()
        events = found["epcisBody"]["queryResults"]["resultsBody"]["eventList"]
        assert ["errorDeclaration" in each for each in events] == [False, True]

    with_shipments(check)


def test_the_documents_of_strangers_are_captured_unless_they_are_invalid() -> None:
    from tests.systems.logistics.shared import LOGISTICS

    async def check(client: httpx.AsyncClient) -> None:
        for path in sorted(LOGISTICS.glob("epcis-[go]*/**/*.json*")):
            if json.loads(path.read_text()).get("type") == "EPCISDocument":
                response = await client.post("/epcis/capture", content=path.read_bytes())
                assert response.status_code == (400 if path.parent.name == "Invalid" else 202), path

    with_shipments(check)


def test_what_is_dropped_or_missing_from_a_status_is_reported_and_the_document_captured() -> None:
    hub, shop = "urn:epc:id:sgln:4012345.00001.0", "urn:epc:id:sgln:4012345.00002.0"
    bound = {"destinationList": [{"type": "location", "destination": shop}]}
    transaction = {"type": "TransactionEvent", "bizTransactionList": [{"bizTransaction": "urn:x:po"}]}
    association = event("installing", type="AssociationEvent", parentID=shop, childEPCs=[PALLET])
    del association["epcList"]
    transformation = event(
        "assembling", type="TransformationEvent", inputEPCList=[PALLET], outputEPCList=["urn:x:kit"]
    )
    del transformation["epcList"], transformation["action"]
    master_data = {"epcisMasterData": {"vocabularyList": [{"type": "urn:epcglobal:epcis:vtype:ReadPoint"}]}}
    documents = [
        (document(event("receiving", disposition="returned", bizLocation={"id": shop}, **bound)), []),
        (document(withdrawn(event("destroying"))), []),
        (document(event(quantityList=[{"epcClass": "urn:epc:class:lgtin:4012345.012345.9"}])), ["quantityList"]),
        (document(event("other", action="DELETE")), []),
        (document(transformation), ["inputEPCList"]),
        (document(event(action="DELETE", **transaction)), ["DELETE of a transaction"]),
        (document(association), ["AssociationEvent"]),
        (document(event(type="https://example.com/Weighing")), ["A custom event type"]),
        (document() | {"epcisHeader": master_data, "sender": hub}, ["vocabularyList", "sender or receiver"]),
    ]

    async def check(client: httpx.AsyncClient) -> None:
        for given, names in documents:
            response = (await client.post("/epcis/capture", json=given)).raise_for_status()
            assert (response.status_code, response.json()["success"]) == (202, True)
            assert [each[7:].partition(" is ignored")[0] for each in response.headers.get_list("warning")] == names
        assert len(ignored_notices((await client.get("/health")).json())) == 7

    with_shipments(check)


def test_goods_that_are_lost_damaged_or_received_at_another_site_are_an_exception() -> None:
    hub, shop = "urn:epc:id:sgln:4012345.00001.0", "urn:epc:id:sgln:4012345.00002.0"
    door = "https://id.gs1.org/414/4012345000023/254/7"
    bound = {"destinationList": [{"type": "location", "destination": shop}]}
    steps = [
        ("shipping", {"disposition": "returned"}, "in_transit", None),
        ("inspecting", {"disposition": "stolen"}, "exception", "stolen"),
        ("holding", {"persistentDisposition": {"set": ["recalled"]}}, "exception", "recalled"),
        ("receiving", {"bizLocation": {"id": hub}, **bound}, "exception", "received_elsewhere"),
        ("receiving", {"readPoint": {"id": door}, **bound}, "delivered", None),
        ("receiving", {"disposition": "damaged"}, "exception", "damaged"),
        ("destroying", {"action": "DELETE"}, "exception", "destroyed"),
    ]

    async def check(client: httpx.AsyncClient) -> None:
        for minute, (step, fields, *expected) in enumerate(steps):
            response = await client.post("/epcis/capture", json=document(event(step, minute=minute, **fields)))
            assert "warning" not in response.raise_for_status().headers
            status = (await client.get("/status", params={"epc": PALLET})).json()
            assert [status["status"], status.get("disposition")] == expected

    with_shipments(check)


def test_a_stolen_case_is_not_delivered_with_its_pallet() -> None:
    case = "urn:epc:id:sgtin:4012345.011111.1"
    packed = event("packing", type="AggregationEvent", action="ADD", parentID=PALLET, childEPCs=[case])
    del packed["epcList"]

    async def check(client: httpx.AsyncClient) -> None:
        stolen = event("inspecting", minute=1, disposition="stolen", epcList=[case])
        await captured(client, packed, stolen, event("receiving", minute=2))
        statuses = [(await client.get("/status", params={"epc": each})).json()["status"] for each in (PALLET, case)]
        assert statuses == ["delivered", "exception"]

    with_shipments(check)
