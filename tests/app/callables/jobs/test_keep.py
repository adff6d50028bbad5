"""`keep=` sets how long an ended job or run can be read and retried."""

from collections.abc import AsyncIterator
from datetime import timedelta
from types import SimpleNamespace

import pytest

from ropewalk import App, Flow, Refuse
from ropewalk.app import AppUsageError
from ropewalk.coordination.jobs.messages import Changed, RetryJobs
from ropewalk.coordination.workflows.messages import Rerun

MONTH = timedelta(days=30)


def office(job_keep=MONTH, workflow_keep=MONTH):
    app, calls = App("office"), []

    @app.job(keep=job_keep, reuse="same")
    async def draft(text: str) -> AsyncIterator[str]:
        calls.append(text)
        if text == "refused" and len(calls) == 1:
            raise Refuse("not_yet", "Try later.")
        yield text

    @app.workflow(keep=timedelta(days=365))
    async def review(flow: Flow, text: str) -> str:
        return (await flow.do(draft, text))[0]

    @app.workflow(keep=workflow_keep, reuse="same")
    async def triage(flow: Flow, text: str, turns: int = 1) -> str:
        if turns > 1:
            flow.continue_as_new(text, turns - 1)
        return await flow.do(review, text)

    def look_up(text: str) -> str:
        calls.append(text)
        return text

    @app.workflow(keep=workflow_keep)
    async def search(flow: Flow, text: str) -> str:
        return await flow.do(look_up, text)

    @app.command
    def erase() -> None:
        triage.forget("7")
        draft.forget("7")

    return SimpleNamespace(**locals())


def stores_text(test, text: bytes) -> bool:
    queue, journal = (test._partitions[at].machine for at in (test._queue_at, test._journal_at))
    return any(text in row for _, row in queue.store.items(b"", b"\xff")) or text.decode() in repr(
        dict(journal._state.items())
    )


@pytest.mark.parametrize(("keep", "days"), [(None, 1), (MONTH, 30)])
def test_a_run_answers_for_its_key_until_its_retention_ends(keep, days):
    o = office(keep, keep)
    with o.app.test() as test:
        starts = o.draft.using(key="7").start_sync, o.triage.using(key="7").start_sync
        runs = [start("private") for start in starts]
        test.advance(days=days, seconds=-1)
        test.restart()
        assert [start("private").result_sync() for start in starts] == [["private"], "private"]
        assert len(o.calls) == 2
        test.advance(seconds=2)
        for run in runs:
            with pytest.raises(Refuse, match="not_found"):
                run.result_sync()
        assert not stores_text(test, b"private")


def test_no_step_or_child_outlives_the_run_through_which_it_can_be_forgotten():
    o = office(workflow_keep=None)
    with o.app.test() as test:
        o.triage.call_sync("private")
        assert stores_text(test, b"private")
        test.advance(days=1, seconds=1)
        assert not stores_text(test, b"private")


def test_a_kept_run_can_be_forgotten_with_its_children_and_earlier_runs():
    o = office()
    with o.app.test() as test:
        o.draft.using(key="7").call_sync("private")
        o.triage.using(key="7").call_sync("private", 3)
        test.advance(days=20)
        o.erase.call_sync()
        test.advance(days=1, seconds=1)
        assert not stores_text(test, b"private")
        assert o.draft.using(key="7").call_sync("again") == ["again"]


def test_a_kept_run_can_be_retried():
    o = office()
    with o.app.test() as test:
        job, run = o.draft.start_sync("refused"), o.search.start_sync("rope")
        test.advance(days=20)
        assert test._worker.submit(RetryJobs([job.id])) == Changed(1)
        test._worker._write_journal(Rerun(run.id, "look_up", "ada"))
        test.advance(days=20)
        assert (job.result_sync(), run.result_sync()) == (["refused"], "rope")
        assert sorted(o.calls) == ["refused", "refused", "rope", "rope"]


@pytest.mark.parametrize("keep", [30, timedelta(hours=23), timedelta(days=4_000)])
def test_an_invalid_retention_is_refused(keep):
    for options in {"job_keep": keep}, {"workflow_keep": keep}:
        with pytest.raises(AppUsageError, match="from a day to ten years"):
            office(**options)
