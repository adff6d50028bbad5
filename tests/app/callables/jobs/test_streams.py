"""Jobs and steps that yield, and the readers of their streams."""

import asyncio
import json
import subprocess
import sys
import threading
from collections.abc import AsyncIterator, Iterator
from contextlib import suppress
from dataclasses import dataclass
from datetime import date

import pytest
from fastapi import Depends, FastAPI, Request

from ropewalk import App, Flow, Refuse, RetryAfter
from ropewalk.access import Caller
from ropewalk.app import AppUsageError
from ropewalk.coordination.jobs import client, streams
from ropewalk.coordination.jobs.messages import AppendItems, CancelJobs, SplitQueue
from ropewalk.coordination.jobs.state import STREAMS
from ropewalk.errors import Failed, Rejected
from tests.app.callables.jobs.test_jobs import served
from tests.app.embedding.test_web import TestClient
from tests.cli.running import ROOT
from tests.support import patient_httpx as httpx
from tests.support.waiting import Wait


@dataclass
class Line:
    day: date
    words: list[str]


async def text_of(run, after: int = 0) -> str:
    text = ""
    async for item in run.watch(after=after):
        text = "" if item.is_reset else text + item.value
    return text


def items_of(run, after: int = 0) -> list[tuple]:
    async def read() -> list[tuple]:
        return [(each.number, each.value, each.is_reset) async for each in run.watch(after=after)]

    return asyncio.run(read())


def stream_rows(test) -> list:
    return list(test._partitions[test._queue_at].machine.store.items(STREAMS, STREAMS + b"\xff"))


def test_a_job_that_yields_has_numbered_items_of_its_type_and_their_list_as_its_result():
    app = App("desk")

    @app.job
    def lines() -> Iterator[Line]:
        line = Line(date(2027, 1, 1), [])
        for word in "ab":
            line.words.append(word)
            yield line

    with app.test() as test:
        run = lines.start_sync()
        first, second = Line(date(2027, 1, 1), ["a"]), Line(date(2027, 1, 1), ["a", "b"])
        test.restart()
        assert items_of(run) == [(1, first, False), (2, second, False)]
        assert items_of(run, after=1) == [(2, second, False)]
        assert run.result_sync() == [first, second]
        test.advance(days=1, seconds=1)
        assert stream_rows(test) == []
        with pytest.raises(Refuse, match="No run"):
            items_of(run)


def test_a_long_stream_arrives_whole():
    app = App("desk")

    @app.job
    async def count() -> AsyncIterator[int]:
        for number in range(1, 3_501):
            yield number

    with app.test():
        assert items_of(count.start_sync(), after=7) == [(number, number, False) for number in range(8, 3_501)]


def test_a_reader_sees_items_while_the_job_runs_and_a_retry_withdraws_them():
    app, is_seen, attempts = App("desk"), asyncio.Event(), []

    @app.job
    async def draft() -> AsyncIterator[str]:
        attempts.append(1)
        yield f"try {len(attempts)}"
        if len(attempts) == 1:
            await is_seen.wait()
            raise RetryAfter(0)
        yield " ends"

    async def main() -> list[tuple]:
        seen = []
        async with asyncio.timeout(120), app.open("memory:"):
            async for item in (await draft.start()).watch():
                seen.append((item.number, item.value, item.is_reset))
                is_seen.set()
        return seen

    assert asyncio.run(main()) == [(1, "try 1", False), (2, None, True), (3, "try 2", False), (4, " ends", False)]


@pytest.mark.parametrize(
    ("words", "expected"),
    [("abc", [(3, "c", False)]), ("a", [(0, None, True), (1, "a", False)]), ("", [(0, None, True)])],
)
def test_a_reader_that_comes_before_the_first_items_gets_what_a_later_one_gets(words, expected, monkeypatch):
    app, has_asked, page = App("desk"), asyncio.Event(), streams.page
    monkeypatch.setattr(streams, "page", lambda *args: has_asked.set() or page(*args))

    @app.job
    async def draft() -> AsyncIterator[str]:
        await has_asked.wait()
        for word in words:
            yield word

    async def read(run) -> list[tuple]:
        return [(each.number, each.value, each.is_reset) async for each in run.watch(after=2)]

    async def main() -> list[list[tuple]]:
        async with asyncio.timeout(120), app.open("memory:"):
            run = await draft.start()
            return [await read(run), await read(run)]

    assert asyncio.run(main()) == [expected, expected]


def test_a_cancelled_job_keeps_its_items_and_can_write_no_more():
    app, may_go_on, has_stopped = App("desk"), threading.Event(), threading.Event()

    @app.job
    def draft() -> Iterator[str]:
        try:
            yield "kept"
            may_go_on.wait(120)
            while True:
                yield "late"
        finally:
            has_stopped.set()

    async def main() -> None:
        async with asyncio.timeout(120), app.open("memory:") as node:
            run = await draft.start()
            items = run.watch()
            assert (await anext(items)).value == "kept"
            await client.submit(node, CancelJobs([run.id]))
            with pytest.raises(Refuse, match="cancelled"):
                await anext(items)
            may_go_on.set()
            assert await asyncio.to_thread(has_stopped.wait, 120)
            late = await client.submit(node, AppendItems("draft", run.id, run.id, 1, serial=2**60, items=[b'"late"']))
            assert late.reason == "superseded"
            items = run.watch()
            assert (await anext(items)).value == "kept"
            with pytest.raises(Refuse, match="cancelled"):
                await anext(items)

    asyncio.run(main())


def steps_app() -> tuple:
    app, attempts = App("desk"), []

    async def greet() -> AsyncIterator[str]:
        yield "Dear "

    def refuse() -> Iterator[str]:
        yield "never "
        raise Refuse("busy")

    @app.job
    async def body(name: str) -> AsyncIterator[str]:
        attempts.append(name)
        yield name if len(attempts) > 1 else "nobody"
        if len(attempts) == 1:
            raise RetryAfter(0)

    @app.workflow
    async def letter(flow: Flow, name: str) -> list[str]:
        words = await flow.do(greet)
        with suppress(Rejected):
            await flow.do(refuse)
        return words + await flow.do(body, name)

    return app, letter


def test_a_runs_stream_has_the_items_of_the_steps_that_succeeded_and_is_deleted_with_it():
    app, letter = steps_app()
    with app.test() as test:
        run = letter.start_sync("Ada")
        assert asyncio.run(text_of(run)) == "Dear Ada"
        assert run.result_sync() == ["Dear ", "Ada"]
        test.advance(hours=23)
        test.restart()
        assert asyncio.run(text_of(run)) == "Dear Ada"
        test.advance(hours=2)
        assert stream_rows(test) == []


@pytest.mark.parametrize("queue", ["body", "workflow/letter"])
def test_a_stream_is_whole_when_a_queue_gets_its_own_partition(queue):
    app, letter = steps_app()

    async def main() -> None:
        async with asyncio.timeout(120), app.open("memory:") as node:
            before = await letter.start("Ada")
            assert await text_of(before) == "Dear Ada"
            await client.submit(node, SplitQueue(queue))
            wait = Wait()
            while queue not in (await client.router_of(node).split_state()).moved:
                await wait.pause()
            assert await text_of(await letter.start("Ben")) == "Dear Ben"
            assert await text_of(before) == "Dear Ada"

    asyncio.run(main())


def test_a_run_that_continues_as_new_begins_its_stream_anew():
    app = App("desk")

    async def say(turn: int) -> AsyncIterator[str]:
        yield f"turn {turn}"

    @app.workflow
    async def chat(flow: Flow, turn: int) -> None:
        await flow.do(say, turn)
        if turn < 2:
            flow.continue_as_new(turn + 1)

    with app.test() as test:
        assert items_of(chat.start_sync(1), after=1) == [(2, None, True), (3, "turn 2", False)]
        test.advance(days=2)
        assert stream_rows(test) == []


def events_in(response) -> list[tuple]:
    blocks = [dict(line.split(": ", 1) for line in each.splitlines()) for each in response.text.split("\n\n")]
    return [(each.get("event"), json.loads(each["data"]), each["id"]) for each in blocks if "data" in each]


WORKERS_APP, LETTER = steps_app()


def test_a_separate_worker_writes_a_stream_that_a_connected_app_and_a_browser_read():
    with served(steps_app()[0], work=False) as url, WORKERS_APP.connect(url):
        words = [sys.executable, "-m", "ropewalk", "work", f"{__name__}:WORKERS_APP", "--url", url]
        with subprocess.Popen(words, cwd=ROOT) as worker:
            try:
                run = LETTER.start_sync("Ada")
                assert asyncio.run(asyncio.wait_for(text_of(run), 120)) == "Dear Ada"
            finally:
                worker.kill()
        events = events_in(httpx.get(f"{url}/workflow-runs/letter/watch", params={"id": run.id}))
        assert [each[1]["value"] for each in events[-3:-1]] == ["Dear ", "Ada"]


@pytest.fixture
def web():
    app = App("desk")

    @app.job(owner={"tenant": "tenant"}, reuse="new")
    async def draft(tenant: str, words: list[str]) -> AsyncIterator[str]:
        for word in words:
            if word == "refuse":
                raise Refuse("no_credit", "Top up.", 402)
            yield word

    def sign_in(request: Request) -> None:
        request.state.caller = Caller("ann", ("client",), only={"tenant": request.headers["tenant"]})

    api = FastAPI(lifespan=app.lifespan("memory:"))
    api.include_router(app.router(draft, dependencies=[Depends(sign_in)]))
    with TestClient(api, headers={"tenant": "acme"}) as http:
        yield http


def start(web, *words: str, **headers: str) -> str:
    return web.post("/job-runs/draft", json={"tenant": "acme", "words": words}, headers=headers).json()["answer"]


def watch(web, id_: str, **headers: str):
    return web.get("/job-runs/draft/watch", params={"id": id_}, headers=headers)


def test_a_router_serves_a_stream_from_the_last_event_id(web):
    id_ = start(web, "a\n", "b")
    first, second, end = events_in(watch(web, id_))
    assert [first[:2], second[:2], end] == [
        (None, {"number": 1, "value": "a\n", "is_reset": False}),
        (None, {"number": 2, "value": "b", "is_reset": False}),
        ("end", None, "end"),
    ]
    assert events_in(watch(web, id_, **{"last-event-id": first[2]})) == [second, end]
    assert watch(web, id_, **{"last-event-id": "end"}).status_code == 204
    assert watch(web, id_, **{"last-event-id": "9" * 30}).status_code == 400
    assert web.post("/job-runs/draft/result", json={"id": id_}).json()["answer"]["result"] == ["a\n", "b"]
    assert {"/job-runs/draft", "/job-runs/draft/watch"} < web.get("/openapi.json").json()["paths"].keys()


def test_a_reader_of_an_earlier_run_with_the_same_key_gets_a_reset(web):
    key = {"idempotency-key": "ticket-7"}
    cursor = events_in(watch(web, start(web, "old", **key)))[0][2]
    events = events_in(watch(web, start(web, "new", "text", **key), **{"last-event-id": cursor}))
    assert [each[1] and each[1]["value"] for each in events] == [None, "new", "text", None]
    assert events[0][1]["is_reset"]


def test_only_its_owner_starts_or_watches_a_run(web):
    id_ = start(web, "private")
    watch(web, id_)
    assert watch(web, id_, tenant="other").status_code == 404
    assert (
        web.post(
            "/job-runs/draft/result", json={"id": id_, "cursor": [0, 0]}, headers={"tenant": "other"}
        ).status_code
        == 404
    )
    assert web.post("/job-runs/draft", json={"tenant": "other", "words": []}).status_code == 403


def test_a_stream_ends_with_its_runs_problem(web):
    kind, problem, _ = events_in(watch(web, start(web, "a", "refuse")))[-1]
    assert (kind, problem["code"], problem["status"]) == ("problem", "no_credit", 402)


@pytest.mark.parametrize(
    ("value", "cause"), [(7, "doesn't fit"), ("x" * 300_000, "The limits are")], ids=["type", "size"]
)
def test_an_item_that_cannot_be_stored_fails_the_job_at_once(value, cause):
    app = App("desk")

    @app.job
    async def draft() -> AsyncIterator[str]:
        yield value

    with app.test(), pytest.raises(Failed, match=cause):
        draft.call_sync()


def test_mistakes_name_their_remedy():
    app = App("desk")

    def unannotated() -> str:
        yield "a"

    async def whole(flow: Flow) -> AsyncIterator[str]:
        yield "a"

    @app.job
    def plain() -> None: ...

    with pytest.raises(AppUsageError, match=r"Iterator\[str\]"):
        app.job(unannotated)
    with pytest.raises(AppUsageError, match="Yield in a step"):
        app.workflow(whole)
    with app.test(), pytest.raises(AppUsageError, match="doesn't yield"):
        plain.start_sync().watch()
