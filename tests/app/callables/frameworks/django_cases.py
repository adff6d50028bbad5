"""Cases for Django's own test runner, which test_django.py starts in the example's project."""

import gc
import threading

import pytest
from asgiref.sync import sync_to_async
from django.db import connection
from django.test import TestCase, TransactionTestCase
from shop.models import Order

from ropewalk import App
from ropewalk.app.callables.frameworks.django_connections import ORM_THREADS_MAX
from ropewalk.errors import RopewalkError
from tests.support.waiting import until, until_sync

app = App("cases")
RELEASED, ARRIVED = threading.Event(), []


def ask(statement):
    with connection.cursor() as cursor:
        return cursor.execute(statement).fetchone()[0]


def others():
    if connection.pool:
        sizes = connection.pool.get_stats()
        return sizes["pool_size"] - sizes["pool_available"] - (connection.connection is not None)
    own = "datname = current_database() AND backend_type = 'client backend'"
    return ask(f"SELECT count(*) - 1 FROM pg_stat_activity WHERE {own}")


def add(ending):
    Order.objects.create()
    if ending == "error":
        ask("SELECT 1 / 0")
    if ending == "disconnect":
        ask("SELECT pg_terminate_backend(pg_backend_pid())")
    if ending == "hang":
        RELEASED.wait()
    return Order.objects.count()


@app.job(tries=1)
def plain(ending: str = "") -> int:
    return add(ending)


async def add_async(ending: str = "") -> int:
    await sync_to_async(add)(ending)
    return await Order.objects.acount()


asynchronous = app.job(tries=1)(add_async)
IMPATIENT = [
    app.job(tries=1, timeout_s=0.1, name=f"hasty_{at}")(each) for at, each in enumerate([plain.function, add_async])
]


@app.job(tries=1)
async def nested() -> int:
    return await plain.call()


@app.workflow
async def steps(flow) -> int:
    return await flow.do(add_async)


@app.job(tries=1, at_once=12)
async def waiting() -> int:
    ARRIVED.append(await Order.objects.acount())
    await until(RELEASED.is_set)
    return await Order.objects.acount()


class InTransaction(TestCase):
    def test_jobs_and_steps_share_the_transaction(self):
        Order.objects.create()
        with app.test():
            assert [each.call_sync() for each in (plain, asynchronous, steps, nested)] == [2, 3, 4, 5]
        assert Order.objects.count() == 5

    async def test_those_of_an_async_test_do_too(self):
        await Order.objects.acreate()
        with app.test():
            assert [await each.call() for each in (plain, asynchronous, steps, nested)] == [2, 3, 4, 5]
        assert await Order.objects.acount() == 5


class OnANode(TransactionTestCase):
    def setUp(self):
        # The collector would close what a job has leaked.
        gc.disable()
        RELEASED.clear()
        connection.settings_dict["CONN_MAX_AGE"] = 0 if connection.pool else None
        self.enterContext(app.open("memory:"))
        self.addCleanup(RELEASED.set)

    def test_no_ending_leaves_a_connection(self):
        failing = [(each, ending) for each in (plain, asynchronous) for ending in ("error", "disconnect")]
        for job, ending in [*failing, *((each, "hang") for each in IMPATIENT)]:
            with pytest.raises(RopewalkError):
                job.call_sync(ending)
        assert all(each.call_sync() for each in (plain, asynchronous, steps))
        RELEASED.set()
        until_sync(lambda: others() == 0)

    def test_async_jobs_share_a_few_connections_and_replace_broken_ones(self):
        runs = [waiting.start_sync() for _ in range(12)]
        until_sync(lambda: len(ARRIVED) == 12)
        assert 1 < others() <= ORM_THREADS_MAX
        with pytest.raises(RopewalkError):
            asynchronous.call_sync("disconnect")
        RELEASED.set()
        assert [each.result_sync() for each in runs] == [1] * 12
        until_sync(lambda: others() == 0)
