"""A node of a cluster keeps answering while it checks its code against all rows."""

import asyncio
import threading
from dataclasses import dataclass
from types import SimpleNamespace
from typing import Annotated

import pytest
from pydantic import AfterValidator, create_model

from ropewalk import App
from ropewalk.app.state_machine.deploys import deploy_checks
from ropewalk.runtime.cluster import Placement
from ropewalk.runtime.cluster.rollout import RESUME_AFTER_S
from tests.app.state_machine.deploys import test_overlapping_deploys
from tests.app.state_machine.deploys.test_overlapping_deploys import fleet, on_a_fleet  # noqa: F401
from tests.runtime.partition.test_leader import seconds_pass
from tests.support.waiting import until

ROWS = 1_000


@dataclass
class Progress:
    rows: int = 0

    async def wait_for_check(self):
        self.rows = 0
        async with asyncio.timeout(30):
            await until(lambda: self.rows, every_s=0.005)


@pytest.fixture
def progress(monkeypatch):
    """Count the rows that checks have read. Conversions may use objects that are bound to the loop's thread."""
    thread = threading.current_thread()
    progress, with_progress = Progress(), deploy_checks.with_progress

    def counted(*arguments):
        for row in with_progress(*arguments):
            assert threading.current_thread() is thread
            progress.rows += 1
            yield row

    monkeypatch.setattr(deploy_checks, "with_progress", counted)
    return progress


@on_a_fleet
async def test_a_node_answers_calls_while_it_checks_a_new_replica(fleet, progress):  # noqa: F811
    fleet.partitions, fleet.placement = 1, Placement(replicas=2)
    await fleet.start_old(1, rows=ROWS)
    new = await fleet.start("migration")
    await new.node.cluster.drain(new.engine.member, empty=True)
    await until(lambda: not new.node.local_replicas, every_s=0.5)
    fleet.tasks.create_task(new.node.cluster.drain(new.engine.member, drained=False))
    await progress.wait_for_check()
    assert await fleet.call_once(new, new.code.basket) == 2
    assert progress.rows < ROWS
    await until(lambda: new.node.local_replicas, every_s=0.5)
    assert progress.rows == ROWS


def magnitude(number):
    return abs(number)


def program(change):
    """Return a release. The second lacks the key's validator, so the first must try that on all rows to resume."""
    app = App("shop")
    fields = {"id": int, "note": (str, "")} if change else {"id": Annotated[int, AfterValidator(magnitude)]}
    row = create_model("Item", **fields)
    items = app.table(row)

    @app.command
    def basket(size: int = 0) -> int:
        for id_ in range(size):
            items.add(row(id=id_))
        return len(items)

    return SimpleNamespace(app=app, basket=basket)


@pytest.mark.parametrize("returns", [False, True])
@on_a_fleet
async def test_a_node_answers_while_it_checks_whether_it_may_resume(fleet, progress, monkeypatch, returns):  # noqa: F811
    monkeypatch.setattr(test_overlapping_deploys, "program", program)
    fleet.partitions = 1
    [old] = await fleet.start_old(1, rows=5 * ROWS)
    new = await fleet.start("field")
    await new.promote()
    await seconds_pass(2)
    await fleet.stop(new)
    await progress.wait_for_check()
    assert old.serves
    assert len(await old.node.cluster.members()) == 1
    assert progress.rows < 5 * ROWS
    if returns:
        await fleet.start("field", new.engine)
    await seconds_pass(RESUME_AFTER_S)
    assert old.node.local_replicas[0].only_shows == returns
    assert await old.code.basket.call() == 5 * ROWS
