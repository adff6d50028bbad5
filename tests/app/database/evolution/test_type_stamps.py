"""Work that no deploy check has seen is never read under other enum numbers or field positions."""

import asyncio
from contextlib import nullcontext, suppress
from dataclasses import make_dataclass
from datetime import timedelta
from enum import Enum, Flag
from types import SimpleNamespace
from typing import Annotated
from urllib.parse import quote

import msgspec
import pytest
from pydantic import PlainSerializer, create_model

from ropewalk import App, Flow, Refuse
from ropewalk.app.node.preflight import jobs
from ropewalk.app.state_machine.deploys import deploy_checks
from ropewalk.errors import Failed, Rejected
from ropewalk.host.ports import claim_ports
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.testing.virtual_time import run_virtual
from tests.app.state_machine.deploys.test_deploys import AB, BA, by_name, taking, times_100, version
from tests.runtime.partition.test_leader import seconds_pass
from tests.support import patient_httpx as httpx

pytestmark = pytest.mark.usefixtures("table_options")

STATE, SWAPPED, GROWN = (Enum("State", each) for each in ("NEW PAID SENT", "PAID NEW SENT", "NEW PAID SENT LOST"))
RIGHTS, MORE_RIGHTS = (Flag("Rights", each) for each in ("READ WRITE", "ADMIN READ WRITE"))
ORDER, SWAPPED_ORDER = (create_model("Order", state=(each, ...)) for each in (STATE, SWAPPED))
FEE, RENAMED_FEE = (make_dataclass("Fee", [("id", int), (each, int, 0)]) for each in "xy")

CHANGES = pytest.mark.parametrize(
    ("old", "value", "new", "message"),
    [
        (STATE, STATE.PAID, Enum("State", "NEW SENT"), "PAID in .* would be read as SENT"),
        (ORDER, ORDER(state=STATE.PAID), SWAPPED_ORDER, ""),
        (RIGHTS, RIGHTS.READ | RIGHTS.WRITE, MORE_RIGHTS, ""),
        (list[AB], [AB(1, 2)], list[BA], ""),
        (STATE, STATE.SENT, SWAPPED, ""),
        (dict[str, STATE], {"z": STATE.NEW, "a": STATE.PAID}, dict[str, GROWN], ""),
    ],
)


def deploy_unchecked(test, app):
    """Deploy as a node does that has no replica of the waiting work."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(jobs, "job_problems", lambda *_, **__: [])
        patch.setattr(deploy_checks, "QUEUE_END", deploy_checks.QUEUE)  # The check sees an empty queue.
        test.restart(app)


def returning(hint, kind, value):
    app, seen = App("shop"), []

    def make() -> hint:
        return value

    async def plain() -> hint:
        return value

    async def child(flow: Flow) -> hint:
        return value

    decorators = {"job": lambda _: app.job(plain), "query": app.query, "internal": app.command(internal=True)}
    step = plain if kind == "plain" else app.workflow(child) if kind == "child" else decorators[kind](make)

    @app.workflow
    async def main(flow: Flow) -> None:
        result = await flow.do(step)
        await flow.wait("go", timeout_s=60)
        seen.append(result)

    return SimpleNamespace(**locals())


@CHANGES
@pytest.mark.parametrize("kind", ["command", "job", "workflow"])
def test_a_call_fails_only_if_it_would_be_misread(kind, old, value, new, message):
    first, second = taking(old, kind, value), taking(new, kind, None)
    with first.app.test() as test:
        first.later.call_sync()
        deploy_unchecked(test, second.app)
        with pytest.raises((Refuse, ValueError), match=message) if message else nullcontext():
            test.advance(days=1)
        assert by_name(second.seen) == by_name([] if message else [value])


@pytest.mark.parametrize("kind", ["command", "job", "workflow"])
def test_a_call_from_a_link_is_stamped(kind):
    first = taking(STATE, kind, None)
    with first.app.test() as test:
        call = {"name": first.function.name, "arguments": {"value": 2}, "at": test.now + timedelta(hours=1)}
        test.deliver_json(msgspec.json.encode(call))
        deploy_unchecked(test, (second := taking(SWAPPED, kind, None)).app)
        test.advance(days=1)
        assert second.seen == [SWAPPED.PAID]


@CHANGES
@pytest.mark.parametrize("kind", ["plain", "job", "query", "internal", "child"])
def test_a_run_is_stuck_only_if_it_would_misread_a_result(kind, old, value, new, message):
    first, second = returning(old, kind, value), returning(new, kind, None)
    with first.app.test() as test:
        first.main.start_sync()
        test.advance(seconds=1)
        with pytest.raises(Failed, match=message) if message else nullcontext():
            deploy_unchecked(test, second.app)
            test.advance(minutes=1)
        assert by_name(second.seen) == by_name([] if message else [value])


def answering(hint, value=None, row=None, **changes):
    app, seen = App("shop"), []
    if row:
        app.table(row, **changes)

    @app.workflow(reuse="same")
    async def main(flow: Flow) -> None:
        with suppress(Exception):
            answer = await flow.wait("state", timeout_s=60, type=hint)
            await flow.wait("go", timeout_s=60)
            seen.append(answer)

    @app.command
    def decide() -> None:
        main.answer("k", "state", value)

    return SimpleNamespace(**locals())


@CHANGES
@pytest.mark.parametrize("sender", ["command", "early command", "caller"])
def test_a_run_is_stuck_only_if_it_would_misread_an_answer(sender, old, value, new, message):
    first, second = answering(old, value), answering(new)
    with first.app.test() as test:
        if sender == "early command":
            first.decide.call_sync()
        run = first.main.using(key="k").start_sync()
        if sender != "early command":
            first.decide.call_sync() if sender == "command" else run.answer_sync("state", value)
        test.advance(seconds=1)
        with pytest.raises(Failed, match=message) if message else nullcontext():
            test.restart(second.app)
            test.advance(minutes=2)
        assert by_name(second.seen) == by_name([] if message else [value])


def answer_after(first, *deploys):
    with first.app.test() as test:
        first.main.using(key="k").start_sync()
        first.decide.call_sync()
        for each in deploys:
            test.advance(seconds=1)
            test.restart(each.app)
        test.advance(minutes=2)
    return deploys[-1].seen


@pytest.mark.parametrize("row", [FEE, create_model("Fee", id=(int, ...), x=(int, 0), note=(str, ""))])
@pytest.mark.parametrize(("before", "x"), [(None, 500), (times_100, 5)])
def test_the_rows_in_an_answer_are_upgraded_once(row, before, x):
    first = answering(list[row | None], [row(id=1, x=5), None], row, upgrade=before)
    assert answer_after(first, answering(first.hint, None, row, upgrade=times_100)) == [[row(id=1, x=x), None]]


def test_an_upgrade_may_renumber_the_enum_in_an_answer():
    def swap(row):
        return {**row, "x": 3 - row["x"]}

    old, new = (make_dataclass("Fee", [("id", int), ("x", each)]) for each in (STATE, SWAPPED))
    first, second = answering(old, old(1, STATE.PAID), old), answering(new, None, new, upgrade=swap)
    assert answer_after(first, second) == [new(1, SWAPPED.PAID)]


@pytest.mark.parametrize(("value", "error"), [(FEE(1, 5), Rejected), ({"id": 1, "x": 5}, Failed)])
def test_an_answer_is_renamed_and_needs_its_rename(value, error):
    def deploys():
        return answering(FEE, value, FEE), answering(RENAMED_FEE, None, RENAMED_FEE, renamed={"x": "y"})

    assert answer_after(*deploys()) == [RENAMED_FEE(1, 5)]
    with pytest.raises(error, match="field `x`"):
        answer_after(*deploys(), answering(RENAMED_FEE, None, RENAMED_FEE))


def test_an_upgrade_stays_while_an_answer_needs_it():
    def plus_1(row):
        return {**row, "x": row["x"] + 1}

    with pytest.raises(Rejected, match="still needs upgrade=times_100"):
        answer_after(*(answering(FEE, FEE(1, 5), FEE, upgrade=each) for each in (None, times_100, plus_1)))


def test_an_upgrade_waits_for_an_answer_with_a_serializer():
    row = create_model("Fee", id=(int, ...), x=(Annotated[int, PlainSerializer(lambda x: f"{x}")], 0))
    with pytest.raises(Rejected, match="times_100 can't reach"):
        answer_after(*(answering(row, row(id=1, x=5), row, upgrade=each) for each in (None, times_100)))


@pytest.mark.parametrize(("row", "changes"), [(FEE, {"upgrade": times_100}), (RENAMED_FEE, {"renamed": {"x": "y"}})])
def test_a_row_in_a_union_is_migrated(row, changes):
    assert answer_after(answering(FEE | str, "no", FEE), answering(row | str, None, row, **changes)) == ["no"]
    seen = answer_after(answering(FEE | str, FEE(1, 5), FEE), answering(row | str, None, row, **changes))
    assert seen == [row(1, 500 if row is FEE else 5)]


def test_new_code_may_answer_an_older_wait_with_its_own_numbers():
    first, second = answering(STATE), answering(SWAPPED, SWAPPED.PAID)
    with first.app.test() as test:
        first.main.using(key="k").start_sync()
        test.advance(seconds=1)
        test.restart(second.app)
        second.decide.call_sync()
        test.advance(minutes=2)
    assert second.seen == [SWAPPED.PAID]


def test_an_answer_may_have_two_enums_of_one_name():
    code = answering(tuple[STATE, SWAPPED], value := (STATE.PAID, SWAPPED.PAID))
    with code.app.test() as test:
        code.main.using(key="k").start_sync().answer_sync("state", value)
        test.advance(minutes=2)
    assert code.seen == [value]


def test_an_answer_keeps_its_stamp_on_a_node():
    first, second, engine = answering(STATE), answering(SWAPPED), MemoryEngine()

    async def main():
        async with first.app.open(engine):
            await (run := await first.main.start()).answer("state", STATE.PAID)
            await seconds_pass(10)
        async with second.app.open(engine):
            await (run := second.main.run_with_id(run.id)).answer("go", True)
            await run.result()
            assert second.seen == [SWAPPED.PAID]

    run_virtual(main())


@pytest.mark.parametrize("kind", ["command", "job", "workflow"])
def test_the_code_that_wrote_a_call_can_be_deployed_again(kind):
    first = taking(STATE, kind, STATE.PAID)
    with first.app.test() as test:
        first.later.call_sync()
        deploy_unchecked(test, taking(SWAPPED, kind, None).app)
        test.restart(first.app)
        test.advance(hours=1)
        assert first.seen == [STATE.PAID]


@pytest.mark.parametrize("kind", ["plain", "job", "internal", "child"])
def test_a_result_keeps_its_stamp_on_a_node(kind):
    first, second, engine = returning(STATE, kind, STATE.PAID), returning(SWAPPED, kind, None), MemoryEngine()

    async def main():
        async with first.app.open(engine):
            run = await first.main.start()
            await seconds_pass(10)
        async with second.app.open(engine):
            await (run := second.main.run_with_id(run.id)).answer("go", True)
            await run.result()
            assert second.seen == [SWAPPED.PAID]

    run_virtual(main())


def test_no_view_shows_a_stamp():
    app = App("shop")

    @app.job
    async def pack(state: STATE) -> STATE:
        return state

    failures = [OSError("Only a retry is a job.")]

    @app.command(internal=True)
    def note(state: STATE) -> STATE:
        if failures:
            raise failures.pop()
        return state

    @app.workflow
    async def child(flow: Flow, state: STATE) -> STATE:
        return await flow.do(note, await flow.do(pack, state))

    @app.workflow
    async def ship(flow: Flow, state: STATE) -> STATE:
        return await flow.do(child, state)

    async def main():
        async with (
            app.open("memory:", port=(port := claim_ports(1)[0])),
            httpx.AsyncClient(base_url=f"http://127.0.0.1:{port}") as http,
        ):
            await (await ship.start(STATE.PAID)).result()
            for route, kind in ("jobs", "id"), ("workflows", "run"):
                items = (await http.get(f"/{route}")).raise_for_status().json()["items"]
                items = [each for each in items if route == "workflows" or "/step/" in each["id"]]
                assert len(items) == 2
                for each in items:
                    id_ = quote(each["id"], safe="")
                    own = f"/job-details?id={id_}" if route == "jobs" else f"/workflows/{id_}"
                    for path in own, f"/console/jobs?service=shop&{kind}={id_}":
                        assert "$" not in (await http.get(path)).raise_for_status().text

    asyncio.run(main())


def test_an_upgrade_may_renumber_the_enum_of_a_waiting_row():
    def swap(row):
        return {**row, "x": 3 - row["x"]}

    first, new = version(("x", STATE)), version(("x", SWAPPED), upgrade=swap)
    with first.app.test() as test:
        first.do(lambda: first.table.add(first.row(1, STATE.PAID)))
        first.do(lambda: first.job.using(after=timedelta(hours=1)).enqueue(first.table[1]))
        first.workflow.start_sync(source="query")
        test.restart(new.app)
        test.advance(hours=2)
        assert new.seen == [new.row(1, SWAPPED.PAID)] * 2


@pytest.mark.parametrize("kind", ["job", "workflow"])
@pytest.mark.parametrize("old", [int, STATE])
def test_a_keyed_call_with_another_stamp_is_a_repeat(kind, old, caplog):
    def keyed(hint):
        code = taking(hint, kind, None)

        @code.app.command
        def again() -> None:
            code.function.using(key="k").enqueue(hint(2))

        return code, again

    (first, start), (second, repeat) = keyed(old), keyed(GROWN)
    with first.app.test() as test:
        start.call_sync()
        test.restart(second.app)
        repeat.call_sync()
        test.advance(seconds=1)
    assert (len(first.seen + second.seen), caplog.text) == (1, "")
