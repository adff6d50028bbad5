"""An app with limits for one value gets more partitions while it is stopped."""

import asyncio
from dataclasses import dataclass
from datetime import timedelta

import pytest

from ropewalk import App
from ropewalk.host.system import now_ns
from tests.app.state_machine.spanning_commands.test_split import succeed
from tests.support.waiting import until

app = App("gym")


@dataclass
class Member:
    id: str
    visits: int = 0


members = app.table(Member)


@app.job(per="id")
def mail(id: str) -> None: ...


@app.command(partition_by="id")
def join(id: str) -> None:
    mail.limit(id, rate="5/h")
    members.add(Member(id))


@app.command(partition_by="id")
def visit(id: str) -> None:
    members[id].visits += 1


@app.command(partition_by="id")
def book(id: str) -> None:
    join.using(after=timedelta(hours=1)).enqueue(id)
    visit.using(after=timedelta(hours=2)).enqueue(id)


@app.query
def visits() -> list[int]:
    return [each.visits for each in members.all()]


@pytest.mark.parametrize("way", ["split", "restore"])
def test_overdue_commands_that_set_limits_run_in_order_on_the_new_partitions(tmp_path, way):
    old, new, program = tmp_path / "old", tmp_path / "new", f"{__name__}:app"
    with app.open(f"sqlite:{old}"):
        for id_ in "abcdefgh":
            book.call_sync(id_)
    if way == "split":
        succeed("split", program, "--folder", str(new := old), "--partitions", "4")
    else:
        succeed("backup", backup := str(tmp_path / "gym.backup"), "--engine", f"sqlite:{old}")
        succeed("restore", backup, program, "--engine", f"sqlite:{new}", "--partitions", "4")

    async def has_all_visits():
        return await visits.call() == [1] * 8

    async def main():
        async with app.open(f"sqlite:{new}", clock_ns=lambda: now_ns() + 3 * 3_600 * 10**9) as node:
            assert len(node.partitions) == 4
            if way == "restore":
                await node.cluster.hold.resume()
            await until(has_all_visits)

    asyncio.run(main())
