"""Enqueued commands that end their process only when they run again with other partitions' rows."""

from dataclasses import dataclass
from datetime import timedelta

import pytest

from ropewalk import App
from ropewalk.app.database.store.schema import RERUNS
from ropewalk.app.state_machine.execution.timer_reruns import TimerReruns
from ropewalk.app.state_machine.machine import AppMachine
from ropewalk.errors import Bug
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.testing.virtual_time import run_virtual, virtual_loop
from tests.runtime.partition.test_leader import seconds_pass


@dataclass
class Row:
    id: int
    runs: int = 0


def test_a_stored_announcement_counts_as_a_crash_only_in_a_new_term():
    store = {b"ir": b"\x92\xc4\x02q1\x81\xc4\x02q1\x02"}
    assert [TimerReruns(store, b"", is_new_term=each, time_ns=0).fatal for each in (False, True)] == [set(), {b"q1"}]


@pytest.mark.parametrize("fatal", [{0}, {3, 4}])
def test_only_a_timer_that_ends_its_process_once_it_has_its_rows_is_a_dead_letter(monkeypatch, fatal):
    monkeypatch.setattr(AppMachine, "_replica", lambda *_: None)
    app, engine, crashes = App("shop"), MemoryEngine(), []
    rows = app.table(Row)

    @app.command(partition_by="home")
    def work(home: int, id: int) -> None:
        if len(rows) == 10 and id in fatal:
            crashes.append(id)
            raise Bug("This stops the partition before its record is written, as a crash would.")
        rows[id].runs += 1

    @app.command
    def order() -> None:
        for id_ in range(10):
            work.using(after=timedelta(seconds=3)).enqueue(id_ % 4, rows.add(Row(id_)).id)

    @app.command
    def runs() -> list[int]:
        return [each.runs for each in rows]

    async def main():
        for start in range(15):
            async with app.open(engine, partitions=2, clock_ns=virtual_loop().now_ns) as node:
                if not start:
                    await order.call()
                await seconds_pass(6)
                if all(each.leads for each in node.replicas):
                    assert await runs.call() == [id_ not in fatal for id_ in range(10)]
                    assert not any(each.partition.machine.store.get(RERUNS) for each in node.replicas)
                    return [letter.error for each in node.replicas for letter in each.dead_letters()]
        raise AssertionError("It never stays up.")

    assert ["work has ended or hung its process" in each for each in run_virtual(main())] == [True] * len(fatal)
