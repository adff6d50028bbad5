"""Enqueued commands that would stop an app, or hold up the others."""

from dataclasses import dataclass
from datetime import timedelta

import pytest

from ropewalk import App, Flow
from ropewalk.app.database.store.schema import ISOLATION
from ropewalk.app.errors import AppUsageError
from ropewalk.errors import Bug
from ropewalk.runtime.partition.local import lead
from ropewalk.runtime.partition.writer import Identity
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.testing.virtual_time import run_virtual, virtual_loop
from tests.runtime.partition.test_leader import seconds_pass


@dataclass
class Row:
    id: int
    group: int = 0


def restarted(count, fatal, *, idle_starts=0, sets_limit=False):
    """Enqueue commands, and restart the partition until it stays up. Return its crashes, rows and dead letters."""
    app, engine, crashes = App("shop"), MemoryEngine(), []
    rows = app.table(Row)

    @app.job(per="id")
    def remind(id: int) -> None: ...

    @app.command
    def work(id: int) -> None:
        if sets_limit and id in fatal:
            remind.limit(id, at_once=1)
        if id in fatal or len(crashes) < idle_starts:
            crashes.append(id)
            raise Bug("This stops the partition before its record is written, as a crash would.")
        rows.add(Row(id))

    @app.command
    def order() -> None:
        for id_ in range(count):
            work.using(after=timedelta(seconds=5)).enqueue(id_)

    async def main():
        service, now_ns = app.service(), virtual_loop().now_ns
        async with app.open(engine, clock_ns=now_ns):
            await order.call()
        for _ in range(20):
            storage = await engine.open("shop", 0)
            machine = service.machine(storage.shelf, service.places[0])
            async with lead(machine, storage, Identity("shop", 0, bytes(16)), now_ns=now_ns) as leader:
                await seconds_pass(10)
                if leader.leads:
                    assert machine.store.get(ISOLATION) is None
                    stored = machine.queries.reading("rows", "", lambda: {each.id for each in rows.all()})
                    return crashes, stored, [each.error for each in leader.dead_letters()]
        raise AssertionError("It never stays up.")

    return run_virtual(main())


@pytest.mark.parametrize(("count", "fatal"), [(1, {0}), (20, {7, 8}), (300, {255}), (300, {290})])
def test_only_the_commands_that_end_their_process_become_dead_letters(count, fatal):
    crashes, stored, letters = restarted(count, fatal)
    assert stored == set(range(count)) - fatal
    assert len(crashes) == 2 + 3 * len(fatal)
    assert ["work has ended or hung its process" in each for each in letters] == [True] * len(fatal)


def test_so_does_one_that_sets_a_limit_first():
    _, stored, [letter] = restarted(3, {1}, sets_limit=True)
    assert stored == {0, 2}
    assert "work has ended or hung its process" in letter


def test_sound_commands_survive_crashes_with_another_cause():
    assert restarted(5, set(), idle_starts=4)[1:] == (set(range(5)), [])


def test_commands_that_wait_for_an_index_hold_up_no_others():
    def version(is_indexed):
        app = App("shop")
        rows = app.table(Row)
        index = rows.unique("group") if is_indexed else None

        @app.command
        def put(id: int, group: int, needs_index: bool = False) -> None:
            if needs_index:
                index.get(0)
            rows.put(Row(id, group))

        @app.command
        def order() -> None:
            for id_ in range(10, 611):
                put.enqueue(id_, id_, id_ < 610)

        return app, rows, put, order

    (old, _, put_old, _), (new, rows, put, order) = version(False), version(True)
    with old.test() as test:
        put_old.call_sync(1, 0), put_old.call_sync(2, 0)
        test.restart(new)
        order.call_sync()
        assert [each.id for each in test.rows(rows)] == [1, 2, 610]
        put.call_sync(2, 2)
        test.advance(seconds=6)
        assert len(test.rows(rows)) == 603


@pytest.mark.parametrize("kind", ["command", "job", "workflow", "answer"])
def test_another_app_s_function_is_not_enqueued(kind):
    shop, other = App("shop"), App("other")

    def cancel() -> None: ...

    async def run(flow: Flow) -> None: ...

    shop.command(cancel)
    foreign = getattr(other, kind)(cancel) if kind in ("command", "job") else other.workflow(run)

    @shop.command
    def pay() -> None:
        foreign.answer("run:1", "paid", True) if kind == "answer" else foreign.enqueue()

    with shop.test(), pytest.raises(AppUsageError, match="belongs to the app other"):
        pay.call_sync()
