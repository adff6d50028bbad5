"""One trace from an HTTP request through a saga over two services, a worker and a webhook, also past a crash."""

import asyncio
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from pathlib import Path

import msgspec
import pytest
from opentelemetry.sdk.trace import ReadableSpan

from ropewalk import Applied, Entry, Publish, Service
from ropewalk.coordination.sagas.client import take, wait_saga
from ropewalk.coordination.sagas.definition import Saga, Step, Task
from ropewalk.coordination.sagas.messages import TaskView
from ropewalk.coordination.sagas.service import with_sagas
from ropewalk.coordination.sagas.worker import working
from ropewalk.core.companions import Call
from ropewalk.events.webhooks.service import with_webhooks
from ropewalk.http.server import serving
from ropewalk.runtime.node.node import Node, open_node
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.storage.local.sqlite import SqliteEngine
from ropewalk.storage.ports.engine import Engine
from tests.events.webhooks.receiver import Receiver, receiving
from tests.support import patient_httpx as httpx
from tests.support.spans import collected

TRACE_ID = "0af7651916cd43dd8448eb211c80319c"
CALLER = {"traceparent": f"00-{TRACE_ID}-b7ad6b7169203331-01"}


class Reserve(msgspec.Struct, frozen=True, tag=True):
    thing: str


def apply(_: Mapping[str, int], entry: Entry[Reserve]) -> Applied[int]:
    thing = entry.command.thing
    return Applied("done", {thing: 1}, [Publish("reserved", thing)])


def things(name: str) -> Service:
    return Service.keyed(name, commands=Reserve, value=int, reply=str, apply=apply, key=lambda each: each.thing)


DINNER = Saga(
    "dinner",
    steps=[
        Step("meal", do=lambda _, __: Call("meals", "soup", Reserve("soup"))),
        Step("card", do=lambda _, __: Task("charge")),
        Step("table", do=lambda _, __: Call("tables", "window", Reserve("window"))),
    ],
)


def tables() -> Service:
    return with_webhooks(with_sagas(things("tables"), DINNER, others=[things("meals")]))


class Killed(Exception):
    pass


@asynccontextmanager
async def opened(engine: Engine) -> AsyncIterator[tuple[Node, str]]:
    async with open_node(tables(), engine, check=False) as node, serving(node, port=0) as url:
        yield node, url


async def begin(url: str, receiver: Receiver) -> None:
    async with httpx.AsyncClient(base_url=url) as client:
        await client.post("/webhooks", json={"url": receiver.url, "endpoint": "a"})
        started = await client.post("/sagas", json={"id": "d1", "saga": "dinner", "input": None}, headers=CALLER)
        assert started.status_code == 200, started.text


async def charge(task: TaskView) -> str:
    assert TRACE_ID in task.trace["traceparent"]
    return "done"


def ways() -> set[tuple[str, ...]]:
    """For each span of the caller's trace that has no child, the names from the request to it."""
    spans = {span.context.span_id: span for span in collected().get_finished_spans()}
    parents = {span.parent.span_id for span in spans.values() if span.parent is not None}

    def way(span: ReadableSpan) -> tuple[str, ...]:
        above = spans.get(span.parent.span_id) if span.parent is not None else None
        return (*(way(above) if above else ()), span.name)

    return {
        way(span)
        for id_, span in spans.items()
        if id_ not in parents and f"{span.context.trace_id:032x}" == TRACE_ID and span.name not in ("append", "apply")
    }


TO_THE_TASK = ("POST /sagas", "message Reserve", "reply", "task charge")


def test_a_trace_leads_from_a_request_through_two_services_and_a_worker_to_a_webhook() -> None:
    async def main() -> None:
        async with receiving() as receiver, opened(MemoryEngine()) as (node, url), working(url, {"charge": charge}):
            await begin(url, receiver)
            await wait_saga(node, "d1")
            await receiver.wait_until(lambda: "window" in receiver.subjects)
            assert TRACE_ID in receiver.got[0].headers["traceparent"]

    collected().clear()
    asyncio.run(main())
    answered = (*TO_THE_TASK, "POST", "POST /sagas/{id}/answer", "message Reserve")
    assert ways() == {(*answered, "reply"), (*answered, "POST")}


def test_a_trace_goes_on_when_the_node_was_killed_between_two_steps(tmp_path: Path) -> None:
    async def until_killed(receiver: Receiver) -> None:
        async with opened(SqliteEngine(tmp_path)) as (node, url):
            await begin(url, receiver)
            await take(node, ["charge"], lease_s=0.001, wait_s=20)
            raise Killed

    async def main() -> None:
        async with receiving() as receiver:
            with pytest.raises(Killed):
                await until_killed(receiver)
            async with opened(SqliteEngine(tmp_path)) as (node, _), working(node, {"charge": charge}):
                await wait_saga(node, "d1")
                await receiver.wait_until(lambda: "window" in receiver.subjects)
                assert TRACE_ID in receiver.got[0].headers["traceparent"]

    collected().clear()
    asyncio.run(main())
    answered = (*TO_THE_TASK, "message Reserve")
    assert ways() == {(*answered, "reply"), (*answered, "POST")}
