"""A step that has taken effect is undone, and only after that effect."""

import asyncio
import threading

import pytest

from ropewalk import App, Flow, Refuse
from ropewalk.coordination.jobs.worker import Worker
from ropewalk.errors import Rejected
from tests.support.waiting import until


def payments(charge):
    app, effects = App("payments"), []

    @app.job
    def pay() -> str:
        result = charge()
        effects.append("charge")
        return result

    async def refund() -> None:
        effects.append("refund")

    @app.workflow(on_failure="compensate")
    async def order(flow: Flow) -> None:
        await flow.do(pay, undo=refund)

    @app.command
    def cancel(run: str) -> None:
        app.cancel(run)

    return app, order, cancel, effects


@pytest.mark.parametrize("is_test", [True, False])
@pytest.mark.parametrize("result", [None, "x" * 1_000_000], ids=["misfit", "large"])
def test_a_job_whose_result_cannot_be_stored_is_undone(result, is_test):
    app, order, _, effects = payments(lambda: result)
    with app.test() if is_test else app.open("memory:"), pytest.raises(Rejected):
        order.call_sync()
    assert effects == ["charge", "refund"]


@pytest.mark.anyio
async def test_a_cancelled_run_waits_for_a_thread_before_it_undoes_the_step(monkeypatch):
    def charge():
        has_begun.set()
        may_end.wait(60)
        return "paid"

    async def noted_poll(worker, **options):
        workers.add(worker)
        await poll(worker, **options)

    has_begun, may_end, workers, poll = threading.Event(), threading.Event(), set(), Worker._poll
    monkeypatch.setattr(Worker, "_poll", noted_poll)
    app, order, cancel, effects = payments(charge)
    async with app.open("memory:"):
        run = await order.start()
        await until(has_begun.is_set)
        await cancel.call(run.id)
        await until(lambda: effects or any(each._cancelled for each in workers))
        may_end.set()
        with pytest.raises(Refuse, match="cancelled"):
            await run.result(timeout_s=60)
    assert effects == ["charge", "refund"]


@pytest.mark.anyio
async def test_a_cancelled_run_stops_an_async_job_behind_a_plain_function():
    async def hang():
        has_begun.set()
        await asyncio.Event().wait()

    has_begun = asyncio.Event()
    app, order, cancel, _ = payments(hang)
    async with app.open("memory:"):
        run = await order.start()
        await has_begun.wait()
        await cancel.call(run.id)
        with pytest.raises(Refuse, match="cancelled"):
            await run.result(timeout_s=60)


def test_a_refusal_after_a_failed_attempt_is_logged(caplog):
    app, errors = App("payments"), [Refuse("declined"), TimeoutError()]

    async def pay() -> None:
        raise errors.pop()

    async def refund() -> None: ...

    @app.workflow
    async def order(flow: Flow) -> None:
        await flow.do(pay, undo=refund)

    with app.test(), pytest.raises(Refuse, match="declined"):
        order.call_sync()
    assert "refused after a failed attempt" in caplog.text
