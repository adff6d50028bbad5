"""A deploy reads only the rows and the waiting work that it must, and its pass takes short steps."""

import asyncio
import re
from contextlib import closing
from enum import Enum
from itertools import count
from typing import Annotated

import msgspec
import pytest

from ropewalk import App, Flow
from ropewalk.app import Migration
from ropewalk.app.callables.calls.contracts import NewerCaller
from ropewalk.app.data_tools.exports.copies import AppCopy
from ropewalk.app.data_tools.exports.rehearsal import rehearse
from ropewalk.app.data_tools.sql.mirror import SqlMirror
from ropewalk.app.data_tools.sql.sqlite import open_sqlite
from ropewalk.app.database.store.cursors import with_cursor
from ropewalk.app.database.store.schema import CURSOR, Backfill, HistorySchema, IndexSchema, Schema, TableSchema
from ropewalk.app.node.preflight import jobs
from ropewalk.app.state_machine.deploys import deploy_checks, migrations, progress
from ropewalk.app.state_machine.deploys.throttle import PassThrottle
from ropewalk.errors import Rejected
from ropewalk.observability.function_meters import FunctionMeters
from ropewalk.storage.local.memory import MemoryEngine
from tests.app.database.evolution.test_convert import converting
from tests.app.database.evolution.test_matrix import data
from tests.app.database.evolution.test_migrations import migrating
from tests.app.state_machine.spanning_commands.test_copies import reader_of
from tests.support.waiting import pause_thread

ROWS = 300
STATE = Enum("State", ["OPEN"])
LINE = data("Line", units=int)
SMALL = Annotated[int, msgspec.Meta(lt=ROWS)]


def shop(*entries, **changed):
    fields = {"x": int, "n": int, "state": STATE, "lines": list[LINE]} | changed
    return migrating(*fields.items(), *entries, index=lambda table: (table.unique("n"), table.unique("x")))


def filling(code):
    return lambda: [code.table.add(code.row(each, each, each, STATE.OPEN, [LINE(1)])) for each in range(ROWS)]


def negating(function=lambda x: {"x": -x}, changes=("x",)):
    return shop(converting(int, function, changes=changes))


def counted(monkeypatch, module, name):
    calls, function = [], getattr(module, name)
    monkeypatch.setattr(module, name, lambda *given, **named: calls.append(given) or function(*given, **named))
    return calls


def index_numbers(test):
    return [{name: each.number for name, each in at.schema.tables["Row"].indexes.items()} for at in test._machines]


@pytest.mark.parametrize(
    ("new", "reads_all"),
    [
        (lambda: shop(state=Enum("State", ["OPEN", "PAID"])), False),
        (lambda: shop(Migration(1, "Line", renamed={"units": "n"}), lines=list[data("Line", n=int)]), False),
        (lambda: shop(Migration(1, "Line", dropped=["units"]), lines=list[data("Line")]), False),
        (lambda: shop(Migration(1, "Line", renamed={"units": "n"}), lines=list[data("Line", n=SMALL)]), True),
        (negating, True),
    ],
)
def test_a_start_reads_all_rows_only_if_the_change_can_fail(new, reads_all, monkeypatch):
    checked = counted(monkeypatch, deploy_checks, "checked_row")
    with (first := shop()).app.test() as test:
        first.do(filling(first))
        test.restart(new().app)
    assert (len({key for _, key, *_ in checked}) == ROWS) == reads_all


@pytest.mark.parametrize("partitions", [1, 4])
def test_only_the_index_on_a_changed_field_is_rebuilt(partitions):
    with (first := shop()).app.test(partitions=partitions) as test:
        first.do(filling(first))
        before = index_numbers(test)
        test.restart((new := negating()).app)
        for old, now in zip(before, index_numbers(test), strict=True):
            assert [name for name in old if old[name] == now[name]] == ["by_n"]
        assert new.do(lambda: (new.index[0].get(7).x, new.index[1].get(-7).n)) == (-7, 7)


@pytest.mark.parametrize("partitions", [1, 4])
def test_a_misfit_beyond_the_sample_is_an_obstacle_and_wider_changes_then_rebuild_its_index(partitions, monkeypatch):
    def convert(x):
        return {"n": -1} if x == 150 else {}

    monkeypatch.setattr(deploy_checks, "_SAMPLED_CHECK_ROWS", 3)
    with (first := shop()).app.test(partitions=partitions) as test:
        first.do(filling(first))
        with pytest.raises(Rejected, match="not in its `changes`"):
            test.restart((wrong := negating(convert)).app)
        wrong.app.code.checks_all_rows = False
        test.restart(wrong.app)
        assert "the row 150 can't be migrated" in str([each.warnings for each in test._machines])
        test.restart((new := negating(convert, ["n"])).app)
        test.advance(minutes=1)
        assert new.do(lambda: (new.index[0].get(150), new.index[0].get(-1).id)) == (None, 150)
        assert not any(each.warnings for each in test._machines)


def test_the_start_s_check_logs_its_progress_and_counts_as_alive(monkeypatch, caplog):
    monkeypatch.setattr(progress, "monotonic", count().__next__)
    signs = counted(monkeypatch, progress, "note_progress")
    with (first := shop()).app.test() as test:
        first.do(filling(first))
        test.restart(negating().app)
    assert "Checking the rows of Row: 60 of 300 are done, with about 4 minutes left." in caplog.text
    assert len(signs) >= ROWS


def test_schema_check_converts_each_row_once_and_names_the_calls_that_would_be_refused():
    converted = []
    with (first := shop()).app.test() as test:
        first.do(filling(first))
        code = negating(lambda x: converted.append(x) or {"x": x}).app.code
        rehearsal = rehearse(
            AppCopy("shop", 0, [test._recovered_app(test._code, 0).machine]), code, partitions=1, with_samples=True
        )
    start, background, _ = rehearsal.impact
    assert converted == [*range(ROWS)]
    assert start.startswith("The start first checks all rows of Row, for about ")
    assert background.endswith("lookups in the index by_x; inserts and other new values in the unique index by_x.")


def with_commands(code):
    """Add commands that return a row, and that use only its id."""

    @code.app.command
    def get_row(id: int) -> code.row:
        return code.table[id]

    @code.app.command
    def get_number(id: int) -> int:
        return code.table[id].n

    return code


@pytest.mark.parametrize(
    ("new", "expected"),
    [
        (lambda: shop(state=Enum("State", ["OPEN", "PAID"])), ""),
        (
            lambda: shop(Migration(1, "Line", renamed={"units": "n"}), lines=list[data("Line", n=int)]),
            "get_row, note",
        ),
        (negating, "get_row, note"),
    ],
)
def test_schema_check_names_the_commands_that_the_old_release_would_refuse_in_an_overlap(new, expected):
    old, new = with_commands(shop()), with_commands(new())
    refused = []
    with old.app.test() as test:
        old.do(filling(old))
        row = msgspec.json.encode({"value": {"id": 1, "x": 1, "n": 1, "state": 1, "lines": []}})
        for name, arguments in {"get_number": b'{"id":1}', "get_row": b'{"id":1}', "note": row}.items():
            contracts = old.app.code.commands[name].contracts
            try:
                if caller := contracts.caller_of(new.app.code.commands[name].contracts.for_leader()):
                    contracts.check_result(caller)
                    contracts.converted(arguments, caller)
            except NewerCaller:
                refused.append(name)
        impact = rehearse(
            AppCopy("shop", 0, [test._recovered_app(test._code, 0).machine]), new.app.code, partitions=1
        ).impact
    assert ", ".join(refused) == expected
    assert "".join(re.findall(r"until the old ones stop: (.*?)\.", "\n".join(impact))) == expected


def test_steps_end_with_their_time_reconcile_no_schema_and_go_on_after_a_restart(monkeypatch):
    monkeypatch.setattr(migrations, "_STEP_S", 0)
    steps = counted(monkeypatch, migrations, "backfilled")
    reconciliations = counted(monkeypatch, migrations, "reconciled")
    checked = counted(monkeypatch, deploy_checks, "checked_row")
    first, new, engine = shop(), negating(), MemoryEngine()

    async def main():
        first.work.append(filling(first))
        new.work.append(lambda: new.index[0].get(ROWS - 1).x)
        async with first.app.open(engine):
            await first.run.call()
        async with new.app.open(engine, check_rows="sample") as node:
            machine = node.replicas[0].partition.machine
            while len(steps) < 30:
                await new.run.call()
            assert "of 300 rows are done, with about " in machine.warnings[0]
        async with new.app.open(engine) as node:
            machine = node.replicas[0].partition.machine
            while machine.warnings:
                await new.run.call()
            assert machine.store.get(CURSOR) is None
            machine.check()

    asyncio.run(main())
    assert {*new.seen} == {1 - ROWS}
    # The last eight rows of a new unique index share a step.
    assert ROWS - 7 <= len(steps) < ROWS + 10
    assert len(checked) == 200
    assert len(reconciliations) < 20


@pytest.mark.parametrize(("generation", "last_number", "start"), [(1, 3, b"k"), (2, 3, b""), (1, 4, b"")])
def test_a_stored_cursor_moves_only_its_own_pass(generation, last_number, start):
    schema = Schema({"Row": TableSchema(1, [], {}, generation, backfill=Backfill())}, last_number=last_number)
    assert with_cursor(schema, b"\x95\xa3Row\x92\x01\x03\xc4\x01k\x07\xc4\x00").tables["Row"].backfill.start == start


@pytest.mark.parametrize("noun", ["job", "workflow"])
@pytest.mark.usefixtures("table_options")
def test_waiting_runs_are_checked_once_for_a_stamp_or_else_to_the_last(noun, monkeypatch):
    def release(line, *entries):
        async def job(given: line) -> None:
            pass

        async def workflow(flow: Flow, given: line) -> None:
            pass

        app = App("shop", migrations=entries)
        return app, app.job(reuse="same")(job) if noun == "job" else app.workflow(reuse="same")(workflow)

    rename = Migration(1, "Line", renamed={"units": "n"})
    app, function = release(LINE)
    with app.test(work=False) as test:
        for units in range(ROWS - 20, ROWS + 1):
            function.using(key=str(units)).start_sync(LINE(units))
        with pytest.raises(Rejected, match="may no longer fit"):
            test.restart(release(data("Line", n=SMALL), rename)[0])
        checked = counted(monkeypatch, jobs, "call_problem")
        test.restart(release(data("Line", n=int), rename)[0])
    assert len(checked) == 1


def passing_table(*, is_ready=True, history=None, **backfill):
    indexes = {"n": IndexSchema(2, "n", is_ready=is_ready)}
    return TableSchema(1, [], {}, indexes=indexes, history=history, backfill=Backfill(**backfill))


@pytest.mark.parametrize(
    ("calls", "is_ready", "partitions", "step_ms", "pause_ms"),
    [(1, True, 1, 8, 2), (1, True, 64, 2, 2), (1, True, 1, 900, 6.25), (0, True, 1, 8, 0), (1, False, 1, 8, 0)],
)
def test_a_pass_pauses_only_for_callers_who_do_not_wait_for_it(calls, is_ready, partitions, step_ms, pause_ms):
    now_s, meters = 100.0, FunctionMeters()
    throttle = PassThrottle(meters, lambda: now_s)
    meters.of("query", "read").returned = calls
    throttle.begin_step()
    now_s += step_ms / 1e3
    throttle.end_step(Schema({"Row": passing_table(is_ready=is_ready)}), "Row", partitions)
    assert throttle.pause_ns == pause_ms * 10**6
    now_s += pause_ms / 1e3
    assert throttle.pause_ns == 0


def share_of_pass(loads, other_table, cores=1, steps=2_000, **options):
    """Return a pass's share of a modelled loop, whose callers have wanted each of these shares in turn."""
    now_s, cpu_s, meters, step_s = 0.0, 0.0, FunctionMeters(), 0.008
    throttle = PassThrottle(meters, lambda: now_s, lambda: cpu_s)
    schema = Schema({"Row": passing_table(), "Other": other_table})
    for load in loads:
        first_s = now_s
        for _ in range(steps):
            began_s = now_s
            meters.of("query", "read").returned += 1
            throttle.begin_step()
            now_s += step_s
            cpu_s += step_s * cores
            throttle.end_step(schema, "Row", 1, **options)
            while pause_ns := throttle.pause_ns:
                assert pause_ns <= 16 * 10**6
                now_s += pause_ns / 1e9
            took_s = now_s - began_s
            cpu_s += min(took_s - step_s, load * took_s) * cores
    return steps * step_s / (now_s - first_s)


@pytest.mark.parametrize(
    ("loads", "share"),
    [([0.01], 0.8), ([0.3], 0.55), ([0.7], 0.15), ([1], 1 / 17), ([1, 0.3], 0.55), ([0.01, 1], 1 / 17)],
)
def test_a_pass_takes_the_time_that_callers_leave_and_never_starves(loads, share):
    assert share_of_pass(loads, passing_table()) == pytest.approx(share, rel=0.1)


def test_a_pass_is_fast_from_its_start_unless_callers_fill_its_pauses():
    assert share_of_pass([0.01], passing_table(), steps=50) == pytest.approx(0.8)
    assert share_of_pass([1], passing_table(), steps=50) < 0.4


@pytest.mark.parametrize(
    "awaited", [{"is_ready": False}, {"varies": True}, {"migrates": True, "history": HistorySchema(3, 1)}]
)
def test_a_pass_does_not_back_off_while_calls_wait_for_another_table(awaited):
    assert share_of_pass([1], passing_table(**awaited)) == pytest.approx(1 / 3, rel=0.02)


@pytest.mark.parametrize(("load", "share"), [(0.3, 0.55), (1, 1 / 3)])
def test_a_pass_does_not_take_a_cpu_quota_for_idle_time(load, share):
    assert share_of_pass([load], passing_table(), cores=0.5) == pytest.approx(share, rel=0.1)


def test_an_awaited_pass_does_not_back_off():
    assert share_of_pass([1], passing_table(), is_awaited=True) == pytest.approx(1 / 3, rel=0.02)


def test_an_index_that_is_stuck_on_duplicates_does_not_prevent_backoff():
    assert share_of_pass([1], passing_table(is_ready=False, retry_ns=1)) < 0.1


def test_a_mirror_that_waits_for_a_pass_shows_its_progress(tmp_path, monkeypatch):
    monkeypatch.setattr(deploy_checks, "_SAMPLED_CHECK_ROWS", 1)
    counts = set()

    def convert(x):
        if len(counts) < 3:
            pause_thread()
        return {"x": -x}

    def note(activity, done, _):
        if activity == "The app is migrating Row":
            counts.add(done)

    def copy(reader):
        with closing(reader), open_sqlite(tmp_path / "mirror") as target:
            mirror = SqlMirror(reader, target, on_progress=note)
            while not mirror.advance():
                pass
            return target.execute("SELECT sum(x) FROM Row")

    async def main():
        engine, first = MemoryEngine(), shop()

        @first.app.command(timeout_s=120)
        def fill() -> None:
            for each in range(3_000):
                first.table.add(first.row(each, each, each, STATE.OPEN, []))

        async with first.app.open(engine):
            await fill.call()
        async with negating(convert).app.open(engine, check_rows="sample") as node:
            return await asyncio.to_thread(copy, reader_of(node))

    assert asyncio.run(main()) == [(-sum(range(3_000)),)]
    assert len(counts) >= 3
