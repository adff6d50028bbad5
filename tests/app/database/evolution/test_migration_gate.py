"""A node whose migration may yet be withdrawn runs no work, since the old release might not read its values."""

from contextlib import asynccontextmanager, suppress
from types import SimpleNamespace
from typing import Any

import pytest

from ropewalk import App, Flow
from ropewalk.app import Migration
from ropewalk.http.builtin_routes.health import health_of
from ropewalk.storage.local.shared_memory import SharedMemory
from ropewalk.testing.virtual_time import run_virtual, virtual_loop
from tests.app.database.evolution.test_matrix import data
from tests.runtime.partition.test_leader import seconds_pass

RENAME = Migration(1, "Fee", renamed={"x": "y"})


def shop(*migrations):
    app, ran = App("shop", migrations=migrations), []
    fee, code = data(id=int, **{"y" if RENAME in migrations else "x": int}), data("Code", digits=int)
    fees = app.table(fee)

    @app.command
    def save(value: fee) -> None:
        fees.put(value)

    @app.job(tries=1)
    async def send_code() -> code:
        ran.append("send_code")
        return code(7)

    @app.job(tries=1)
    async def quote(like: fee | None = None) -> fee:
        ran.append("quote")
        return fee(1, 5)

    @app.job(tries=1)
    async def untyped() -> Any:
        ran.append("untyped")

    async def greet() -> int:
        ran.append("greet")
        return 2

    async def price() -> fee:
        ran.append("price")
        return fee(1, 5)

    @app.workflow
    async def order(flow: Flow) -> int:
        count = await flow.do(greet, tries=1)
        with suppress(Exception):
            count += (await flow.do(price, tries=1)).id
        return count

    return SimpleNamespace(**locals())


def opened(code, engine, **options):
    return code.app.open(engine, clock_ns=virtual_loop().now_ns, **{"lead_on_traffic": False} | options)


@asynccontextmanager
async def overlap(old, new, shared):
    """Start some work, and yield the new node, which has the only worker."""
    async with opened(old, shared.engine(), work=False):
        old.runs = [await each.start() for each in (old.send_code, old.quote, old.untyped, old.order)]
        async with opened(new, shared.engine()) as node:
            await seconds_pass(4)
            yield node


def test_held_work_is_listed_and_runs_once_the_release_leads():
    old, new = shop(), shop(RENAME)

    async def main():
        async with overlap(old, new, SharedMemory()) as node:
            assert new.ran == []
            [notice] = health_of(node).notices
            assert notice.problem.endswith(": send_code, quote, untyped, order.")
            await node.cluster.move("shop/0", "member-2")
            await seconds_pass(5)
            assert sorted(new.ran) == ["greet", "price", "quote", "send_code", "untyped"]
            assert not health_of(node).notices

    run_virtual(main())


def test_another_apps_job_waits_for_the_new_leader_with_its_call_or_start_and_uses_no_try():
    old, new, caller, ran = shop(), shop(RENAME), App("caller"), []

    @caller.job(tries=1)
    async def calling(name: str) -> None:
        ran.append("calling")
        await (new.save.call if name == "save" else new.quote.start)(new.fee(1, 5))
        ran.append("called")

    async def main():
        async with (
            overlap(old, new, SharedMemory()) as node,
            caller.open("memory:", clock_ns=virtual_loop().now_ns),
        ):
            runs = [await calling.start(name) for name in ("save", "quote")]
            await seconds_pass(33)
            assert "called" not in ran
            await node.cluster.move("shop/0", "member-2")
            assert [await each.result() for each in runs] == [None, None]
            assert ran.count("calling") == 2

    run_virtual(main())


def doubled(digits: int) -> dict:
    return {"digits": 2 * digits}


@pytest.mark.parametrize("migrations", [[], [Migration(1, "Code", convert=doubled)]])
def test_after_a_withdrawal_all_results_are_read_right_even_if_the_number_is_used_again(migrations):
    old, new, last = shop(), shop(RENAME), shop(*migrations)

    async def main():
        async with overlap(old, new, shared := SharedMemory()):
            pass
        async with opened(last, shared.engine()):
            functions = last.send_code, last.quote, last.untyped, last.order
            return [await each.run_with_id(run.id).result() for each, run in zip(functions, old.runs, strict=True)]

    assert run_virtual(main()) == [last.code(7), last.fee(1, 5), None, 3]
    assert sorted(last.ran) == ["greet", "price", "quote", "send_code", "untyped"]
