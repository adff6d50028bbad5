"""A leader gathers forwarded calls only while it is busy, and their senders have many callers."""

from functools import partial

import pytest

from ropewalk.runtime.calls.gathering import Gathering
from ropewalk.testing.virtual_time import run_virtual, virtual_loop
from tests.runtime.replicas.test_replicas import passed


@pytest.mark.parametrize(("load", "callers", "waits"), [(0, 100, False), (1, 2, False), (1, 100, True)])
def test_work_waits_only_under_load_and_not_for_long(load, callers, waits):
    async def main():
        virtual_loop().simulated_load, gathering, done = load, Gathering(), []
        for number in range(3):
            gathering.add(partial(done.append, number), calls=1, callers=callers)
        assert done == ([] if waits else [0, 1, 2])
        await passed(0.07)
        assert done == [0, 1, 2]

    run_virtual(main())


@pytest.mark.parametrize(("calls", "callers"), [(70, 100), (1, 1)], ids=["enough calls", "a lone caller"])
def test_a_wait_ends_early(calls, callers):
    async def main():
        virtual_loop().simulated_load, gathering, done = 1, Gathering(), []
        gathering.add(partial(done.append, 0), calls=10, callers=100)
        gathering.add(partial(done.append, 1), calls=calls, callers=callers)
        assert done == [0, 1]

    run_virtual(main())
