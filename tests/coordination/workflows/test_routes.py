"""Workflows over HTTP: started, shown, answered and operated, with errors that say what to do."""

import asyncio
from typing import Any

import msgspec

from ropewalk import Flow, open_node, with_workflows
from ropewalk.coordination.workflows.client import wait_workflow
from ropewalk.coordination.workflows.routes import LIST, SHOW, ById, Choice
from ropewalk.coordination.workflows.state import State
from ropewalk.http.application import document_of
from ropewalk.http.clients.client import connect
from ropewalk.http.server import serving
from ropewalk.storage.local.memory import MemoryEngine
from tests.coordination.workflows.moments import SHOP
from tests.runtime.served import problem
from tests.support import patient_httpx as httpx


class Order(msgspec.Struct, frozen=True):
    cents: int
    note: str = ""


async def order(flow: Flow, order: Order) -> list[object]:
    return [order.note, await flow.wait("approve", timeout_s=600)]


SERVICE = with_workflows(SHOP, order)
RUN = {"id": "o1", "workflow": "order", "input": {"cents": 1}}
REFUSED: list[tuple[str, str, Any, int, str]] = [
    ("POST", "/workflows", RUN | {"workflow": "ordre"}, 422, "rejected"),
    ("POST", "/workflows", RUN | {"id": ".."}, 422, "bad_id"),
    ("POST", "/workflows", RUN | {"input": {"cents": "1"}}, 422, "bad_input"),
    ("POST", "/workflows", RUN | {"input": {"cents": 1, "nota": ""}}, 422, "bad_input"),
    ("POST", "/workflows", RUN | {"input": {"cents": 2}}, 409, "id_used"),
    ("GET", "/workflows/o9", None, 404, "unknown"),
    ("GET", "/workflows/o9/journal", None, 404, "unknown"),
    ("GET", "/workflows/o1/journal?before=garbage", None, 422, "bad_input"),
    ("GET", "/workflows?limit=0", None, 400, "bad_request"),
    ("GET", "/workflows?state=lost", None, 400, "bad_request"),
    ("POST", "/workflows/o1/pause", {"who": "ada"}, 409, "ended"),
    ("POST", "/workflows/o1/answer", {"name": "approve", "value": 2}, 409, "answered"),
    ("POST", "/workflows/o9/cancel", {"who": "ada"}, 404, "unknown"),
    ("POST", "/workflows/o1/abandon", {"who": "ada"}, 409, "ended"),
]


def test_a_run_is_started_answered_and_shown_and_refusals_say_why() -> None:
    async def main() -> None:
        async with (
            open_node(SERVICE, MemoryEngine()) as node,
            serving(node, port=0) as url,
            httpx.AsyncClient(base_url=url, timeout=60) as client,
        ):
            # The same input, written in another way.
            for given in (RUN, RUN | {"input": {"cents": 1, "note": ""}}):
                assert (await client.post("/workflows", json=given)).json()["state"] == "running"
            paused = await client.post("/workflows/o1/pause", json={"who": "ada"})
            assert paused.json()["state"] == "paused"
            await client.post("/workflows/o1/resume", json={"who": "ada"})
            answered = await client.post("/workflows/o1/answer", json={"name": "approve", "value": 1, "who": "ben"})
            assert answered.status_code == 200
            assert (await wait_workflow(node, "o1")).result == ["", 1]
            view = (await client.get("/workflows/o1")).json()
            assert (view["summary"]["state"], view["input"]) == ("completed", {"cents": 1, "note": ""})
            for method, path, body, status, name in REFUSED:
                response = await client.request(method, path, json=body)
                assert (response.status_code, problem(response)["type"]) == (status, f"urn:ropewalk:problem:{name}")
            for at in (node, url):
                async with connect(at) as asked:
                    assert (await asked.ask(SHOW, ById("o1"))).summary.state is State.COMPLETED
                    assert [each.id for each in (await asked.ask(LIST, Choice(limit=5))).items] == ["o1"]

    asyncio.run(main())


def test_what_can_be_asked_is_documented() -> None:
    document: dict[str, Any] = document_of(SERVICE)
    assert {"/workflows", "/workflows/{id}", "/workflows/{id}/answer"} <= {*document["paths"]}
    new = document["components"]["schemas"]["NewRun_order"]["properties"]
    assert new["workflow"] == {"enum": ["order"]}
    assert new["input"] == {"$ref": "#/components/schemas/Order"}
