"""A process that has its predecessor's lock ends that one's leases, and no others."""

import pytest

from ropewalk import App
from ropewalk.coordination.jobs import messages as m
from ropewalk.testing.virtual_time import run_virtual
from tests.coordination.jobs.test_machine import Queue
from tests.effects.machines import Machine, pause


def test_a_killed_nodes_jobs_run_at_once_also_under_another_host_name(tmp_path, monkeypatch):
    app, attempts = App("shop"), []

    @app.job(at_once=1)
    async def charge(id: int) -> None:
        attempts.append(id)
        await pause(1)

    async def story():
        machine = Machine(tmp_path)
        async with machine.running(app, archive=None):
            await charge.start(1)
            await pause(0.5)
            machine.kill()
        monkeypatch.setattr("socket.gethostname", lambda: "another-container")
        async with machine.running(app, archive=None):
            await charge.start(2)
            await pause(2)
            assert attempts == [1, 2, 1]

    run_virtual(story())


@pytest.mark.parametrize(("version", "outcome"), [(5, None), (6, m.AttemptOutcome.LOST)])
def test_other_workers_keep_their_leases_and_a_late_poll_takes_none_away(version, outcome):
    queue = Queue(version)
    queue.add(*"abcd")
    for worker, lock in ("old", "/0"), ("sibling", "/1"), ("external", ""), ("new", "/0"), ("old", "/0"):
        queue.do(m.Poll(worker, ["mail"], 1, 15_000, lock=lock))
    assert [queue.job(each).attempts[0].outcome for each in "abcd"] == [outcome, None, None, None]
