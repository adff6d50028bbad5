"""`forget` deletes a run with all that it has stored, and one purge then leaves its text in no file."""

import asyncio
from collections.abc import AsyncIterator
from dataclasses import dataclass
from datetime import timedelta
from types import SimpleNamespace

import pytest

from ropewalk import App, Flow, Refuse
from ropewalk.app.database.transactions import expired_rows, references
from ropewalk.coordination.workflows.messages import Rerun
from ropewalk.core.codec import encode_message
from ropewalk.http.application import Edge
from ropewalk.http.server import serving_application
from tests.access.test_purge import MARKER, files_with_marker
from tests.support import patient_httpx as httpx
from tests.support.waiting import Wait


@dataclass
class Customer:
    id: int


@dataclass
class Message:
    id: int
    customer: int
    body: str


def desk():
    app, undone = App("desk"), []
    customers = app.table(Customer)
    messages = app.table(Message, references={"customer": customers}, on_delete={"customer": "cascade"})

    @app.job(reuse="same")
    async def draft(text: str, hangs: bool = False) -> AsyncIterator[str]:
        yield text
        if hangs:
            await asyncio.Future()

    @app.workflow
    async def review(flow: Flow, text: str) -> str:
        return (await flow.do(draft, text))[0]

    def release(text: str) -> None:
        undone.append(text)

    @app.workflow(reuse="same")
    async def triage(flow: Flow, text: str, waits: bool, turns: int = 2) -> None:
        await flow.do(draft, text, undo=release)
        await flow.do(review, text)
        if turns > 1:
            flow.continue_as_new(text, waits, turns - 1)
        if waits:
            await flow.wait("reply", timeout_s=timedelta(days=9))

    @app.command
    def write(text: str) -> None:
        customers.add(Customer(1))
        for number in range(50):
            messages.add(Message(number, 1, text))

    @app.command(internal=True)
    def remind() -> None: ...

    @app.command
    def remind_later() -> None:
        remind.using(after=timedelta(days=1)).enqueue()

    @app.command
    def erase() -> None:
        if 1 in customers:
            del customers[1]
        triage.forget("7")
        draft.forget("7")

    return SimpleNamespace(**locals())


def private_jobs(test) -> list[bytes]:
    rows = test._partitions[test._queue_at].machine.store.items(b"", b"\xff")
    return [row for _, row in rows if b"private" in row]


@pytest.mark.parametrize("waits", [False, True])
def test_a_forgotten_run_is_gone_with_its_jobs_and_children_and_its_key_stays_used(waits):
    d = desk()
    with d.app.test() as test:
        starts = [
            lambda: d.triage.using(key="7").start_sync("private", waits),
            lambda: d.draft.using(key="7").start_sync("private"),
        ]
        runs, other = [start() for start in starts], d.draft.start_sync("other")
        d.erase.call_sync()
        test.restart()
        assert d.undone == ["private"] * waits
        assert other.result_sync() == ["other"]
        assert private_jobs(test) == []
        for run, start in zip(runs, starts, strict=True):
            with pytest.raises(Refuse, match="not_found"):
                run.result_sync()
            with pytest.raises(Refuse, match="key_reused"):
                start()
        test.advance(days=1, seconds=1)
        assert [start().id for start in starts] == [run.id for run in runs]


def test_the_job_and_the_child_of_a_discarded_step_are_forgotten_too():
    d = desk()
    with d.app.test() as test:
        run = d.triage.using(key="7").start_sync("private", False, turns=1)
        test._worker._journal.write(encode_message(Rerun(run.id, "draft", "ada", accepts=True)))
        run.result_sync()
        assert sum(b"workflow/" in row for row in private_jobs(test)) == 4
        d.erase.call_sync()
        assert private_jobs(test) == []


def test_a_purge_lists_unfinished_work_and_leaves_no_text_of_an_erased_customer(tmp_path, monkeypatch):
    monkeypatch.setattr(references, "CASCADE_BYTES", 0)
    monkeypatch.setattr(expired_rows, "EXPIRY_STEP_ROWS", 2)
    d = desk()

    async def main() -> None:
        async with (
            asyncio.timeout(240),
            d.app.open(f"sqlite:{tmp_path}") as node,
            serving_application(Edge(node), port=0) as url,
            httpx.AsyncClient(base_url=url) as http,
        ):

            async def kept() -> dict:
                purged = await http.post("/access/purge", json={"before": "now"})
                return {each["kind"]: each["count"] for log in purged.json()["partitions"] for each in log["kept"]}

            assert (await http.post("/access/purge", json={"before": "now"}, auth=None)).status_code == 403
            await d.write.call(MARKER)
            await d.remind_later.call()
            await d.triage.using(key="7").start(MARKER, True)
            await anext((await d.draft.using(key="7").start(MARKER, hangs=True)).watch())
            wait = Wait()
            expected = {"finished jobs": 4, "finished workflow runs": 3, "timers and enqueued commands": 1}
            expected |= {"unfinished jobs": 1, "unfinished workflow runs": 1}
            while await kept() != expected:
                await wait.pause()
            assert files_with_marker(tmp_path)
            await d.erase.call()
            while await kept() != {"timers and enqueued commands": 1}:
                await wait.pause()
            assert files_with_marker(tmp_path) == []

    asyncio.run(main())
