"""The stamps of a command's values have room of their own, up to a hard limit."""

import asyncio
from datetime import timedelta
from enum import StrEnum
from random import Random
from types import SimpleNamespace

import pytest

from ropewalk import App, Flow, Refuse
from ropewalk.app.database.limits import RESULT_BYTES_MAX, STAMPS_BYTES_MAX
from tests.storage.nats.conftest import one_server  # noqa: F401 - a fixture
from tests.storage.postgresql.conftest import database  # noqa: F401 - a fixture

Airport = StrEnum("Airport", [f"a{each:x}" for each in Random(1).sample(range(2**40), 1_000)])
FIRST = next(iter(Airport))


def airline():
    app = App("airline")

    @app.command(partition_by="number")
    def timer(number: int, airport: Airport, note: str) -> None:
        pass

    @app.job
    async def job(number: int, airport: Airport, note: str) -> None:
        pass

    @app.workflow
    async def workflow(flow: Flow, number: int, airport: Airport, note: str) -> None:
        pass

    @app.command
    def enqueue_all(name: str, count: int, note: str = "") -> list[str]:
        function = app.code.functions[name].using(after=timedelta(hours=1))
        return [function.enqueue(number, FIRST, note) for number in range(count)]

    def fitting():
        return STAMPS_BYTES_MAX // len(job.arguments.declared.encode())

    return SimpleNamespace(**locals())


@pytest.mark.parametrize(("name", "partitions"), [("job", 1), ("workflow", 1), ("timer", 4)])
def test_stamps_leave_a_command_its_own_room_and_no_more(name, partitions):
    a = airline()
    with a.app.test(work=False, partitions=partitions):
        assert len(a.enqueue_all.call_sync(name, a.fitting())) > 500
        with pytest.raises(Refuse, match=r"too_large.* large enum"):
            a.enqueue_all.call_sync(name, a.fitting() * 11 // 10)
        with pytest.raises(Refuse, match=rf"too_large.* limit of {RESULT_BYTES_MAX}\."):
            a.enqueue_all.call_sync(name, 100, "x" * (RESULT_BYTES_MAX // 100))


async def store_the_largest_record(engine):
    a = airline()
    async with a.app.open(engine, work=False):
        ids = await a.enqueue_all.using(key="k", deadline_s=120).call("job", a.fitting())
    async with a.app.open(engine, work=False):
        assert await a.enqueue_all.using(key="k", deadline_s=120).call("job", a.fitting()) == ids


@pytest.mark.parametrize("engine", ["sqlite", "nats", "postgresql"])
def test_every_engine_stores_the_largest_record(engine, tmp_path, request):
    url = f"sqlite:{tmp_path}"
    if engine == "nats":
        url = f"nats://{request.getfixturevalue('one_server').addresses[0]}?monitor=off&folder={tmp_path}&replicas=1&name=a"
    elif engine == "postgresql":
        url = request.getfixturevalue("database").url(tmp_path)
    asyncio.run(store_the_largest_record(url))
