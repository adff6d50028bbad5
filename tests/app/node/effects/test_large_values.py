"""One limit holds for every stored value, and large values harm no other work."""

import asyncio
from datetime import timedelta
from types import SimpleNamespace

import msgspec
import pytest

from ropewalk import App, Flow, Refuse, this_step
from ropewalk.app.node.background.job_service import kinds_of
from ropewalk.coordination.jobs import client as jobs
from ropewalk.coordination.jobs.limits import VALUE_BYTES_MAX
from ropewalk.coordination.jobs.messages import Poll
from ropewalk.coordination.jobs.worker import running_jobs
from ropewalk.coordination.workflows import machine
from ropewalk.coordination.workflows.limits import JOURNAL_PAGE_BYTES
from ropewalk.coordination.workflows.messages import GetJournal, GetJournals
from ropewalk.coordination.workflows.routes import INCIDENTS
from ropewalk.coordination.workflows.state import QueuedRun, RunTerms, State, Value, What
from ropewalk.core.pagination import Paged
from ropewalk.errors import Failed, Rejected
from ropewalk.http import serving
from ropewalk.http.clients.client import connect
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.testing.virtual_time import run_virtual, virtual_loop
from tests.app.node.effects.journals import operate, settle, state_of, view, virtual_node
from tests.effects.machines import pause

FITS = VALUE_BYTES_MAX - 20
"""The length of a text that fits, with its quotes and its parameter's name."""

TOO_LARGE = rf"has 1000\d+ bytes, over the limit of {VALUE_BYTES_MAX}\."


def library(**options):
    """Return an app with a function of each kind that makes a text, and one that measures it."""
    app, undone = App("library"), []

    async def plain_text(size: int) -> str:
        return "x" * size

    @app.job
    async def job_text(size: int) -> str:
        return "x" * size

    @app.command
    def command_text(size: int) -> str:
        return "x" * size

    @app.command(internal=True)
    def internal_text(size: int) -> str:
        return "x" * size

    @app.query
    def query_text(size: int) -> str:
        return "x" * size

    @app.workflow
    async def child_text(flow: Flow, size: int) -> str:
        return "x" * size

    async def plain_size(text: str) -> int:
        return len(text)

    @app.job
    async def job_size(text: str) -> int:
        return len(text)

    @app.command(internal=True)
    def internal_size(text: str) -> int:
        return len(text)

    @app.workflow
    async def child_size(flow: Flow, text: str) -> int:
        return len(text)

    @app.job
    async def echo(text: str) -> str:
        return text

    @app.job
    async def retract(text: str) -> None:
        undone.append((len(text), len(this_step().result)))

    @app.workflow
    async def fetch(flow: Flow, kind: str, size: int, count: int = 1) -> int:
        await flow.sleep(1)
        texts = [await flow.do(getattr(parts, f"{kind}_text"), size) for _ in range(count)]
        await flow.sleep(60)
        return sum(map(len, texts))

    @app.workflow(**options)
    async def measure(flow: Flow, kind: str, size: int) -> int:
        measured = await flow.do(getattr(parts, f"{kind}_size"), "x" * size)
        await flow.sleep(60)
        return measured

    @app.workflow
    async def abridge(flow: Flow, size: int) -> int:
        await flow.sleep(1)
        try:
            measured = await flow.do(job_size, "x" * size)
        except Refuse:
            measured = await flow.do(job_size, "x")
        await flow.sleep(3_600)
        return measured

    @app.workflow
    async def regret(flow: Flow) -> None:
        await flow.do(echo, "x" * FITS, undo=retract)
        raise Refuse("regretted")

    @app.workflow(queued=["page"], reuse="same")
    async def listen(flow: Flow, count: int) -> int:
        await flow.sleep(60)
        return sum([len(await flow.wait("page", type=str, timeout_s=600)) for _ in range(count)])

    @app.command
    def send(kind: str, size: int) -> str | None:
        if kind == "signal":
            return listen.answer("reader", "page", "x" * size)
        return getattr(parts, f"{kind}_size").enqueue("x" * size)

    parts = SimpleNamespace(**locals())
    return parts


@pytest.mark.parametrize("kind", ["plain", "job", "command", "internal", "query", "child"])
def test_a_steps_result_has_the_limit(kind):
    lib = library()
    with lib.app.test() as test:
        run = lib.fetch.start_sync(kind, FITS)
        test.restart()
        assert run.result_sync() == FITS
        with pytest.raises((Failed, Rejected), match=rf"{kind}_text.* {TOO_LARGE}"):
            lib.fetch.call_sync(kind, VALUE_BYTES_MAX)


@pytest.mark.parametrize("kind", ["job", "internal", "child"])
def test_a_steps_arguments_have_the_limit_and_their_refusal_is_never_silent(kind, caplog):
    lib = library()
    with lib.app.test():
        assert lib.measure.call_sync(kind, FITS) == FITS
        with pytest.raises(Failed, match="too_large"):
            lib.measure.call_sync(kind, VALUE_BYTES_MAX)
    assert f"too_large: The input of {kind}_size has 1000" in caplog.text


def test_a_plain_steps_arguments_are_not_stored_and_have_no_limit():
    lib = library()
    with lib.app.test():
        assert lib.measure.call_sync("plain", 3 * VALUE_BYTES_MAX) == 3 * VALUE_BYTES_MAX


@pytest.mark.parametrize("kind", ["job", "child"])
def test_a_start_has_the_limit_inside_and_outside_a_command(kind):
    lib = library()
    function = getattr(lib, f"{kind}_size")
    with lib.app.test():
        assert function.call_sync("x" * FITS) == FITS
        assert function.run_with_id(lib.send.call_sync(kind, FITS)).result_sync() == FITS
        with pytest.raises(Refuse, match=f"too_large: The input of {kind}_size {TOO_LARGE}"):
            function.call_sync("x" * VALUE_BYTES_MAX)
        with pytest.raises(Refuse, match=f"too_large: The input of {kind}_size {TOO_LARGE}"):
            lib.send.call_sync(kind, VALUE_BYTES_MAX)


def test_a_signal_has_the_limit_also_before_its_run():
    lib = library()
    with lib.app.test():
        lib.send.call_sync("signal", FITS)
        run = lib.listen.using(key="reader").start_sync(2)
        run.answer_sync("page", "x" * FITS)
        with pytest.raises(Refuse, match=f"too_large: The answer to page {TOO_LARGE}"):
            run.answer_sync("page", "x" * VALUE_BYTES_MAX)
        assert run.result_sync() == 2 * FITS


def test_a_separate_worker_carries_the_largest_values():
    lib = library()

    async def main():
        async with (
            lib.app.open(MemoryEngine(), work=False) as node,
            serving(node) as url,
            running_jobs(url, kinds_of(lib.app.code, ["echo", "retract", "regret"]), lease_s=600),
        ):
            texts = [letter * FITS for letter in "abcdef"] + ["small"] * 20
            runs = [await lib.echo.start(each) for each in texts]
            assert [await each.result() for each in runs] == texts
            with pytest.raises(Refuse, match="regretted"):
                await lib.regret.call()

    asyncio.run(main())
    assert lib.undone == [(FITS, FITS)]


def test_a_journal_is_read_in_pages_of_bounded_size():
    lib = library()
    with lib.app.test() as test:
        queries = [GetJournal(lib.fetch.start_sync("plain", 600_000, 3).id) for _ in range(2)]
        test.advance(seconds=1)
        assert len(machine.answer(state_of(test), GetJournals(queries))) == 1
        query, numbers = queries[0], []
        while query:
            page = machine.answer(state_of(test), query)
            assert sum(len(each.value) for each in page.entries) <= JOURNAL_PAGE_BYTES
            numbers += [each.number for each in page.entries]
            query = page.next and GetJournal(query.id, page.next)
    assert numbers == [7, 6, 5, 4, 3, 2, 1]


def test_no_recent_event_keeps_a_large_value_of_a_waiting_run():
    lib = library()

    async def main():
        async with virtual_node(lib.app) as node:
            await (await lib.listen.start(2)).answer("page", "x" * FITS)
            await lib.child_size.using(after=timedelta(days=1)).start("x" * FITS)
            await lib.fetch.start("job", FITS)
            await pause(5)
            return (await node.companions["library-workflows"].partitions[0].read_events(0)).events

    events = run_virtual(main())
    assert len(events) >= 5
    assert max(len(each.event.data) for each in events) < 2_000


def test_unread_large_signals_are_listed_in_short_pages():
    lib = library()

    async def main():
        async with virtual_node(lib.app) as node, connect(node) as caller:
            run = await lib.listen.start(0)
            for _ in range(7):
                await run.answer("page", "x" * FITS)
            await run.result()
            first = await caller.ask(INCIDENTS, Paged())
            return len(first.items), [len(each.value) async for each in caller.each(INCIDENTS, Paged())]

    assert run_virtual(main()) == (3, [FITS] * 7)


def test_a_run_with_too_many_large_values_takes_no_more_and_can_be_cancelled(monkeypatch):
    monkeypatch.setattr("ropewalk.coordination.workflows.large_values.LARGE_VALUES_BYTES_MAX", 400_000)
    lib = library()
    with lib.app.test() as test:
        assert lib.fetch.call_sync("plain", 100_000, 6) == 600_000
        reader = lib.listen.start_sync(3)
        for _ in range(2):
            reader.answer_sync("page", "x" * 200_000)
        with pytest.raises(Refuse, match=r"too_many: The run's large values have 4000\d+ bytes"):
            reader.answer_sync("page", "x" * 200_000)
        reader.answer_sync("page", "small")
        run = lib.fetch.start_sync("plain", 200_000, 3)
        settle(test)
        assert view(test, run.id).summary.stuck.startswith("plain_text#3: The run's large values have 4000")
        operate(test, run.id, What.CANCELLED)
        assert view(test, run.id).summary.state is State.COMPENSATED


def test_the_answers_that_wait_for_a_start_are_limited_by_size(monkeypatch):
    monkeypatch.setattr("ropewalk.coordination.workflows.unclaimed.WAITING_ANSWERS_BYTES_MAX", 400_000)
    lib = library()

    async def main():
        async with virtual_node(lib.app) as node:
            for _ in range(3):
                await lib.send.call("signal", 200_000)
            await pause(1)
            return len(node.companions["library-workflows"].replicas[0].partition.aside)

    assert run_virtual(main()) == 1


# Runs and polls that release 0.7.0 has stored.


def test_a_run_of_an_earlier_release_replays_the_refusal_that_it_has_caught(monkeypatch):
    lib, engine = library(), MemoryEngine()

    async def main():
        with monkeypatch.context() as patch:
            patch.setattr("ropewalk.coordination.workflows.service.VERSION", 10)
            async with virtual_node(lib.app, engine):
                earlier = await lib.abridge.start(200_000)
                await pause(5)
        async with virtual_node(lib.app, engine):
            later = await lib.abridge.start(200_000)
            await pause(5)
            virtual_loop().leap(3_600)
            return await earlier.result(), await later.result()

    assert run_virtual(main()) == (1, 200_000)


@pytest.mark.parametrize(
    ("workflow", "kind", "size", "is_leased"),
    [
        ("fetch", "job", 131_000, True),
        ("fetch", "plain", 140_000, False),
        ("measure", "job", 140_000, False),
        ("measure", "child", 70_000, False),
    ],
)
def test_an_earlier_worker_gets_no_run_with_a_value_that_it_would_refuse(workflow, kind, size, is_leased):
    lib = library()

    async def main():
        async with lib.app.open(MemoryEngine(), work=False, clock_ns=virtual_loop().now_ns) as node:
            async with running_jobs(node, kinds_of(lib.app.code)):
                await getattr(lib, workflow).start(kind, size)
                await pause(5)
            await pause(60)
            poll = Poll("old", [f"workflow/{workflow}"], 1, 1_000, release=lib.app.code.release, reads=10)
            return bool((await jobs.submit(node, poll)).jobs)

    assert run_virtual(main()) is is_leased


def test_the_stored_fields_of_large_values_open():
    stored = bytes.fromhex(
        "92de0006a474797065aa7175657565645f72756ea8776f726b666c6f77a56665746368a8626567616e5f6e7301aa6368616e6765"
        "645f6e7302b06861735f6c617267655f76616c756573c3ab6c617267655f6279746573ce000493e081b274616b65735f6c617267"
        "655f76616c756573c3"
    )
    assert msgspec.msgpack.decode(stored, type=tuple[Value, RunTerms]) == (
        QueuedRun("fetch", 1, 2, has_large_values=True, large_bytes=300_000),
        RunTerms(takes_large_values=True),
    )
