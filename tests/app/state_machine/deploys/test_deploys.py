"""Deploys keep the meaning of rows, of constraints and of waiting work."""

from collections import Counter
from contextlib import nullcontext
from dataclasses import field, make_dataclass
from datetime import UTC, datetime, timedelta
from enum import Enum
from operator import attrgetter
from pathlib import Path
from types import SimpleNamespace
from typing import Annotated, Literal, NamedTuple
from uuid import UUID, uuid4

import msgspec
import pytest
from pydantic import Field

from ropewalk import App, Flow, Refuse, this_step
from ropewalk.app.callables.calls.functions import Options
from ropewalk.app.callables.jobs import step_result
from ropewalk.app.database.messages import Call
from ropewalk.app.database.rows.models.forms import contents
from ropewalk.app.database.rows.tables.fingerprints import field_order
from ropewalk.app.database.store.schema import decode_schema
from ropewalk.app.errors import AppUsageError
from ropewalk.app.state_machine.deploys import migrations
from ropewalk.cli.background.workflows import misfit
from ropewalk.coordination.workflows.client import journal_page
from ropewalk.errors import NotAccepted, Rejected
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.testing.virtual_time import run_virtual
from tests.runtime.partition.test_leader import seconds_pass


def version(*fields, index=lambda _: None, unit=1, options=None, **changes):
    app, row = App("shop", **options or {}), make_dataclass("Row", [("id", int), *fields])
    table, work, seen = app.table(row, **changes), [], []
    index = index(table)

    @app.command
    def run() -> int:
        seen.append(work[-1]())
        return unit

    def note(value: row) -> None:
        seen.append(value)

    @app.job
    async def job(value: row) -> None:
        seen.append(value)

    command = app.command(note)

    @app.query
    def load(id: int) -> row:
        return table[id]

    async def fetch(id: int) -> row:
        return await load.call(id)

    async def untyped(id):
        return vars(await load.call(id))

    @app.command(internal=True)
    def internal(id: int) -> row:
        return table[id]

    @app.workflow
    async def child(flow: Flow, id: int) -> row:
        return await flow.do(load, id)

    sources = {"query": load, "plain": fetch, "job_result": app.job(fetch), "child": child}
    sources |= {"internal": internal, "untyped": untyped}

    @app.workflow
    async def workflow(flow: Flow, given: row | None = None, source: str = "") -> None:
        value = given or await flow.do(sources[source], 1)
        await flow.do(job, value)
        await flow.wait("go", timeout_s=3_600)
        await flow.do(command, value)

    def do(function):
        work.append(function)
        run.call_sync()
        return seen.pop(0)

    return SimpleNamespace(**locals())


def times_100(row):
    return {**row, "x": row["x"] * 100}


def machine_of(test):
    return test._partitions[0].machine


OLD_STATE, NEW_STATE = Enum("State", "NEW PAID"), Enum("State", "NEW VOID PAID")
AB, BA = (msgspec.defstruct("Pair", [(name, int) for name in each], array_like=True) for each in ("ab", "ba"))
XY, YX = (NamedTuple(each, [(name, int) for name in each]) for each in ("xy", "yx"))


@pytest.mark.parametrize(
    ("old", "value", "new", "message"),
    [
        (OLD_STATE, OLD_STATE.PAID, [("x", NEW_STATE)], "PAID in `x` of Row is stored as 2, but is now 3"),
        (list[OLD_STATE], [OLD_STATE.PAID], [("x", list[NEW_STATE])], "is now 3"),
        (bytes, b"a", [("x", bytes), ("n", Annotated[int, Field(ge=0)], 0)], "another encoding"),
        (AB, AB(1, 2), [("x", BA)], "its field `a` has moved"),
        (list[XY] | None, [XY(1, 2)], [("x", list[YX] | None)], "its field `x` has moved"),
        (str, "abcd", [("x", bytes)], "another encoding"),
        (str, "soon", [("x", datetime)], "Its key is 1"),
        (dict[str, int], {"a": 1, "b": 2}, [("x", make_dataclass("A", [("a", int)]))], "`x.b` would be lost"),
    ],
)
def test_a_change_of_meaning_is_refused(old, value, new, message):
    first = version(("x", old))
    with first.app.test() as test:
        first.do(lambda: first.table.add(first.row(1, value)))
        with pytest.raises(Rejected, match=message):
            test.restart(version(*new).app)


@pytest.mark.usefixtures("table_options")
def test_an_upgrade_explains_only_the_fields_that_it_uses():
    def moved(row):
        return {**row, "mobile": row["phone"]}

    first = version(("x", int), ("phone", str))
    with first.app.test() as test:
        first.do(lambda: first.table.add(first.row(1, 2, "555")))
        with pytest.raises(Rejected, match=r"`phone` of Row is gone.*times_100 doesn't use it"):
            test.restart(version(("x", int), ("mobile", str, ""), upgrade=times_100).app)
        test.restart((new := version(("x", int), ("mobile", str), upgrade=moved)).app)
        assert new.load.call_sync(1).mobile == "555"


def test_only_the_indexes_that_a_change_affects_are_rebuilt():
    def indexes(plans, name):
        def is_listed(row):
            return row.plan in plans

        return lambda table: [
            table.index("at"),
            table.unique("plan"),
            table.index("id", where=lambda row: is_listed(row)),
            table.index(name="computed", key=attrgetter(name)),
        ]

    def rebuilt(new):
        before = machine_of(test).schema.tables["Row"].indexes
        test.restart(new.app)
        after = machine_of(test).schema.tables["Row"].indexes
        return {name for name, each in after.items() if each.number != before[name].number}

    first, plan = (
        version(("at", str), ("plan", Literal["a"]), index=indexes({"b"}, "id")),
        ("plan", Literal["a", "b"]),
    )
    with first.app.test() as test:
        first.do(lambda: first.table.add(first.row(1, "2027-01-05T00:00:00Z", "a")))
        assert rebuilt(version(("at", str), plan, index=indexes({"b"}, "id"))) == set()
        assert rebuilt(version(("at", str), plan, index=indexes({"a"}, "plan"))) == {"by_id", "computed"}
        assert rebuilt(new := version(("at", datetime), plan, index=indexes({"a"}, "plan"))) == {"by_at"}
        assert new.do(lambda: new.index[0].find(datetime(2027, 1, 5, tzinfo=UTC)).count()) == 1


def test_earlier_code_keeps_a_unique_index_until_it_is_removed_on_purpose():
    first, back = version(("x", int)), version(("x", int), options={"schema_version": 2})
    with first.app.test() as test:
        test.restart(version(("x", int), index=lambda table: table.unique("x")).app)
        test.restart(first.app)
        first.do(lambda: first.table.add(first.row(1, 6)))
        first.do(lambda: setattr(first.table[1], "x", 7))
        with pytest.raises(Refuse, match="by_x"):
            first.do(lambda: first.table.add(first.row(2, 7)))
        assert "schema_version=2" in machine_of(test).warnings[0]
        test.restart(back.app)
        back.do(lambda: back.table.add(back.row(2, 7)))


@pytest.mark.usefixtures("table_options")
def test_code_from_before_an_upgrade_is_refused_but_not_code_that_only_omits_it():
    first = version(("x", int))
    with first.app.test() as test:
        first.do(lambda: first.table.add(first.row(1, 25)))
        for newer in version(("x", int), unit=100, upgrade=times_100), version(("x", int), unit=100):
            test.restart(newer.app)
            with pytest.raises(Rejected, match=r"Newer code has upgraded .* write a Migration"):
                test.restart(first.app)
            assert newer.load.call_sync(1).x == 2_500


@pytest.mark.usefixtures("table_options")
def test_a_hotfix_of_the_code_from_before_an_upgrade_is_refused():
    with version(("x", int)).app.test() as test:
        test.restart(version(("x", int), unit=100, upgrade=times_100).app)
        with pytest.raises(Rejected, match="Newer code has upgraded"):
            test.restart(version(("x", int), index=lambda table: table.index("x")).app)


@pytest.mark.parametrize(
    "kind",
    [
        "command",
        "job",
        "workflow",
        "start job",
        "start workflow",
        "query",
        "plain",
        "job_result",
        "child",
        "internal",
    ],
)
@pytest.mark.parametrize("is_upgrade", [False, True])
@pytest.mark.usefixtures("table_options")
def test_a_migration_reaches_waiting_work(kind, is_upgrade):
    first, changes = version(("w", int, 0)), {"renamed": {"w": "x"}, "upgrade": times_100 if is_upgrade else None}
    new, cleaned = version(("x", int, 0), **changes), version(("x", int, 0))
    with first.app.test() as test:
        first.do(lambda: first.table.add(first.row(1, 30)))
        if kind in first.sources:
            first.workflow.start_sync(source=kind)
        else:
            function = getattr(first, kind.removeprefix("start "))
            function = function if function is first.workflow else function.using(after=timedelta(hours=1))
            if kind.startswith("start"):
                function.start_sync(first.row(1, 30))
            else:
                first.do(lambda: function.enqueue(first.table[1]))
        test.restart(new.app)
        new.do(lambda: new.job.using(after=timedelta(hours=1)).enqueue(new.table[1]))
        new.workflow.start_sync(new.load.call_sync(1))
        new.workflow.start_sync(source="child")
        with pytest.raises(Rejected, match=r"Keep it.* until"):
            test.restart(cleaned.app)
        test.advance(hours=2)
        assert new.seen == [new.row(1, 3_000 if is_upgrade else 30)] * 6
        test.restart(cleaned.app)


def test_a_stored_sample_of_a_schema_is_read_whole():
    schema = decode_schema((Path(__file__).parents[2] / "stored/schema.msgpack").read_bytes())
    table, types = schema.tables["Row"], schema.parameters["job:job"]
    assert (table.backfill.has_passed, table.backfill.renamed) == (True, {"x": "y"})
    assert [each.upgrade for each in table.backfill.earlier] == ["times_100"]
    assert table.positions["pair"] == types.positions["value.pair"] == {"Pair": ["a", "b"]}
    assert (types.enums, types.classes["value.y"]) == ({"value.state": {"NEW": "1", "PAID": "2"}}, ["int"])


@pytest.mark.usefixtures("table_options")
def test_an_upgrade_reorders_an_array():
    first, cleaned = version(("x", AB)), version(("x", BA))

    def reverse(row):
        return {**row, "x": row["x"][::-1]}

    with first.app.test() as test:
        first.do(lambda: first.table.add(first.row(1, AB(a=1, b=2))))
        test.restart(version(("x", BA), upgrade=reverse).app)
        with pytest.raises(Rejected, match="has moved"):
            test.restart(first.app)
        test.restart(cleaned.app)
        assert cleaned.load.call_sync(1).x == BA(a=1, b=2)


@pytest.mark.usefixtures("table_options")
def test_a_step_s_result_is_upgraded_once_despite_an_old_reply_or_a_lagging_replica():
    first, new = version(("x", int)), version(("x", int), upgrade=times_100)
    old_command, command = (each.app.command(name="take")(each.load.function) for each in (first, new))

    def step(function, key):
        reply = function._backend().call_sync(function, Call(function.name, b'{"id":1}'), Options(key))
        result = step_result(function, reply)
        return function.results.read_recorded(result.value, result.stamp)[0].x

    with first.app.test() as test:
        first.do(lambda: first.table.add(first.row(1, 3)))
        assert old_command.using(key="plain").call_sync(1).x == step(old_command, "plain") == 3
        assert step(old_command, "retried") == 3
        test.restart(new.app)
        command.code.stored_schemas.update(old_command.code.stored_schemas)
        assert [step(command, "retried"), step(command, "new"), step(new.load, None)] == [300] * 3


@pytest.mark.usefixtures("table_options")
def test_an_upgrade_is_refused_while_a_row_of_unknown_age_waits():
    first = version(("x", int))
    with first.app.test() as test:
        first.do(lambda: first.table.add(first.row(1, 30)))
        first.workflow.start_sync(source="untyped")
        with pytest.raises(Rejected, match="times_100 can't reach"):
            test.restart(version(("x", int), upgrade=times_100).app)


@pytest.mark.usefixtures("table_options")
def test_an_upgrade_is_refused_while_a_stuck_run_has_a_row_of_unknown_age():
    first, second = version(("x", int)), version(("x", int), upgrade=times_100, unit=100)

    async def mistaken(flow: Flow) -> None:
        await flow.do(first.untyped, 1)
        await first.load.call(1)

    second.app.workflow(mistaken)
    stuck = first.app.workflow(mistaken)
    with first.app.test() as test:
        first.do(lambda: first.table.add(first.row(1, 25)))
        with pytest.raises(AppUsageError, match="each replay"):
            stuck.call_sync()
        with pytest.raises(Rejected, match="has recorded a row"):
            test.restart(second.app)


def test_the_check_of_workflows_names_the_steps_whose_arguments_an_upgrade_changes():
    first, new, changed = version(("x", int)), version(("x", int), upgrade=times_100), Counter()

    async def main():
        async with first.app.open(MemoryEngine()) as node:
            run = await first.workflow.start(first.row(1, 3))
            await seconds_pass(10)
            return run.id, (await journal_page(node, run.id)).entries[::-1]

    id_, journal = run_virtual(main())
    assert (misfit(first.app.service(), id_, "workflow", journal, changed), changed) == ("", {})
    assert (misfit(new.app.service(), id_, "workflow", journal, changed), changed) == ("", {"job of workflow": 1})


@pytest.mark.usefixtures("table_options")
def test_on_a_node_a_second_upgrade_reaches_rows_from_after_the_first():
    def plus_1(row):
        return {**row, "x": row["x"] + 1}

    cents, engine = version(("x", int), unit=100), MemoryEngine()
    first, new = version(("x", int), unit=100, upgrade=times_100), version(("x", int), upgrade=plus_1)

    async def main():
        first.work.append(lambda: first.table.add(first.row(1, 300)))
        async with first.app.open(engine):
            await first.run.call()
        async with cents.app.open(engine):
            runs = [await cents.workflow.start(source=each) for each in ("child", "internal", "job_result")]
            runs.append(await cents.workflow.start(cents.row(1, 300)))
            await seconds_pass(10)
        async with new.app.open(engine):
            for run in runs:
                await new.workflow.run_with_id(run.id).answer("go", True)
                await new.workflow.run_with_id(run.id).result()
        assert new.seen == [new.row(1, 301)] * 4

    run_virtual(main())


@pytest.mark.usefixtures("table_options")
def test_old_code_is_refused_after_an_upgrade_whose_deploy_changed_nothing_else():
    first = version(("x", int))
    with first.app.test() as test:
        test.restart(version(("x", int), upgrade=times_100).app)
        for old in first, version(("x", int), index=lambda table: table.index("x")):
            with pytest.raises(Rejected, match=r"Newer code has upgraded .*schema_version=2"):
                test.restart(old.app)
        test.restart(version(("x", int), options={"schema_version": 2}).app)
        with pytest.raises(Rejected, match="Newer code has upgraded"):
            test.restart(first.app)


DEPOSIT, WITHDRAWAL = (make_dataclass(name, [("amount", int)]) for name in ("Deposit", "Withdrawal"))


def by_name(value):
    """Return a value without the numbers of its enums and the order of its fields."""
    if isinstance(value, Enum):
        return value.name
    if order := field_order(type(value)):
        return {name: getattr(value, name) for name in order}
    if isinstance(value, dict):
        return {key: by_name(each) for key, each in value.items()}
    return value if (inner := contents(value)) is None else (type(value).__name__, *map(by_name, inner))


def taking(hint, kind, value):
    app, seen = App("shop"), []

    def note(value: hint) -> None:
        seen.append(value)

    async def noting(flow: Flow, value: hint) -> None:
        seen.append(value)

    options = {} if kind == "command" else {"reuse": "same"}
    function = getattr(app, kind)(**options)(noting if kind == "workflow" else note)

    @app.command
    def later() -> None:
        function.using(after=timedelta(hours=1)).enqueue(value)

    return SimpleNamespace(**locals())


@pytest.mark.parametrize("kind", ["command", "job", "workflow"])
@pytest.mark.parametrize(
    ("old", "value", "new", "message"),
    [
        (OLD_STATE, OLD_STATE.PAID, Enum("State", "PAID NEW"), ""),
        (dict[str, OLD_STATE], {"a": OLD_STATE.PAID}, dict[str, NEW_STATE], ""),
        (list[WITHDRAWAL], [WITHDRAWAL(5)], list[DEPOSIT | WITHDRAWAL], ""),
        (list[AB], [AB(1, 2)], list[BA], ""),
        (XY, XY(1, 2), YX, ""),
        (UUID, UUID(int=1), str | UUID, "would be read as another member"),
        (OLD_STATE, OLD_STATE.NEW, NEW_STATE, ""),
        (int, 5, str | int | None, ""),
    ],
)
def test_a_deploy_is_refused_only_if_a_waiting_argument_would_change_its_meaning(kind, old, value, new, message):
    first, second = taking(old, kind, value), taking(new, kind, None)
    with first.app.test() as test:
        first.later.call_sync()
        with pytest.raises(Rejected, match=message) if message else nullcontext():
            test.restart(second.app)
        test.advance(hours=2)
        assert by_name(first.seen + second.seen) == by_name([value])
        test.restart(second.app)


def reminders():
    app, seen, keys = App("shop"), [], set()

    @app.command
    def charge() -> None:
        seen.append("charge")

    async def hold(text: str) -> None:
        keys.add(this_step().key)
        seen.append(f"hold {text}")

    async def release(text: str) -> None:
        seen.append(f"release {text}")

    @app.workflow(reuse="same")
    async def remind(flow: Flow, text: str) -> list[dict[str, str]]:
        await flow.do(hold, text, undo=release)
        await flow.do(charge)
        return [{"z": text, "a": await flow.wait("go", timeout_s=60)}]

    @app.command
    def change(actions: str) -> None:
        for action in actions.split():
            if action == "cancel":
                app.cancel("remind:k")
            elif action == "answer":
                remind.answer("remind:k", "go", "yes")
            else:
                remind.using(key="k").enqueue(action)

    return SimpleNamespace(**locals())


@pytest.mark.parametrize("text", ["old", "new"])
@pytest.mark.parametrize("commands", ["cancel,{0},answer", "cancel {0} {0} answer", "cancel other cancel {0},answer"])
def test_a_cancelled_workflow_runs_again_under_its_key_and_its_result_keeps_its_order(commands, text):
    async def story(code):
        for actions in "old", *commands.format(text).split(","):
            await code.change.call(actions)
            await seconds_pass(2)
        [result] = await code.remind.run_with_id("remind:k").result()
        assert [*result.items()] == [("z", text), ("a", "yes")]
        assert code.seen == ["hold old", "charge", "release old", f"hold {text}", "charge"]
        assert len(code.keys - {"remind:k/hold"}) == len(code.keys) - 1 == 1

    async def on_a_node(code):
        async with code.app.open(MemoryEngine()):
            await story(code)

    run_virtual(on_a_node(reminders()))
    with (code := reminders()).app.test() as test:
        run_virtual(story(code))
        test.restart()
        test._partitions[-1].machine.check()


@pytest.mark.usefixtures("table_options")
def test_a_row_that_can_t_be_migrated_doesn_t_block_the_next_migration(monkeypatch):
    monkeypatch.setattr("ropewalk.app.state_machine.deploys.deploy_checks.rows_to_check", lambda *_: ())
    failing = {41}

    def times_100(row):
        return {**row, "x": row["x"] * 100 // (row["id"] not in failing)}

    first, options = version(("x", int)), {"renamed": {"x": "y"}}
    third, mended = version(("y", int), **options), version(("y", int), upgrade=times_100, **options)
    with first.app.test() as test:
        first.do(lambda: [first.table.add(first.row(id_, 2)) for id_ in (41, 42)])
        test.restart(version(("x", int), upgrade=times_100).app)
        test.restart(third.app)
        assert third.load.call_sync(42).y == 200
        assert "41 can't be migrated or indexed (it still needs upgrade=times_100)" in machine_of(test).warnings[0]
        with pytest.raises(AppUsageError, match="Its key is 41"):
            third.load.call_sync(41)
        failing.clear()
        test.restart(mended.app)
        test.advance(minutes=5)
        assert ([each.y for each in test.rows(mended.table)], machine_of(test).warnings) == ([200, 200], [])


def test_a_row_that_can_t_be_indexed_is_named_and_replaced_and_blocks_only_its_index():
    first = version(("x", int), index=lambda table: table.index("x"))
    new = version(("x", int), index=lambda t: (t.index("x"), t.index(name="share", key=lambda row: 60 // row.x))[1])
    with first.app.test() as test:
        first.do(lambda: [first.table.add(first.row(id_, x)) for id_, x in ((41, 0), (42, 0), (43, 2))])
        test.restart(new.app)
        assert "the row 41 doesn't fit the index share" in machine_of(test).warnings[0]
        assert new.do(lambda: new.table[43].x) == 2
        with pytest.raises(NotAccepted, match="index share"):
            new.do(lambda: new.index.find(30).first())
        assert new.do(lambda: new.table[41].x) == 0
        new.do(lambda: (new.table.put(new.row(41, 3)), new.table.__delitem__(42)))
        test.advance(minutes=5)
        assert (machine_of(test).warnings, new.do(lambda: [each.id for each in new.index.find()])) == ([], [41, 43])


def test_during_a_migration_a_random_default_has_one_value_and_the_progress_is_shown(monkeypatch):
    monkeypatch.setattr(migrations, "BACKFILL_ROWS", 1)
    monkeypatch.setattr(migrations, "INDEX_BUILD_ROWS", 1)
    first, new, engine = version(), version(("token", UUID, field(default_factory=uuid4))), MemoryEngine()

    async def main():
        first.work.append(lambda: [first.table.add(first.row(each)) for each in range(200)])
        new.work.append(lambda: new.table[199].token)
        async with first.app.open(engine):
            await first.run.call()
        async with new.app.open(engine) as node:
            await new.run.call()
            assert "of 200 rows are done" in " ".join(node.cluster.warnings)
            shown = await new.load.call(198)
            await seconds_pass(5)
            assert (await new.load.call(198), (await new.load.call(199)).token) == (shown, new.seen[0])

    run_virtual(main())


def test_a_restart_in_a_test_refuses_another_number_of_partitions():
    with App("shop").test() as test, pytest.raises(Rejected, match="1 partitions, but the code has 2"):
        test.restart(App("shop", partitions=2))
