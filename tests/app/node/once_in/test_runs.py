"""Which attempts share a record of `once_in`."""

import re
from copy import deepcopy
from dataclasses import make_dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path

import psycopg
import pytest

from ropewalk import App, Flow, Refuse, this_step
from ropewalk.app import Migration
from ropewalk.app.database.rows.arguments.codecs import to_json
from ropewalk.app.errors import AppUsageError
from ropewalk.app.node.once_in.attempt import _TEST_SALTS
from ropewalk.app.node.once_in.identities import row_id
from ropewalk.app.node.once_in.table import TABLE_SQL
from ropewalk.coordination.jobs.messages import FinalFailure
from ropewalk.coordination.workflows.flow import StepIdentity
from ropewalk.coordination.workflows.state import State, What
from ropewalk.errors import Failed
from tests.app.node.effects.journals import operate, view
from tests.app.node.once_in.conftest import COMMITS, sales, sell, sell_once

NOW = datetime(2027, 1, 1, tzinfo=UTC)
STEPS = ["plain", "job", "child", "job", "plain"]
"""The writes of an order: three steps, and two undos."""


def shop(url):
    """Return an app in which each new write is followed by a failure."""
    app = App("shop")
    app.results = []

    async def plain(note: str) -> None:
        app.results.append(result := sell_once(url, note))
        if app.results.count(result) == 1:
            raise ConnectionError

    app.sell = app.job(name="sell", reuse="same")(plain)

    @app.workflow
    async def child(flow: Flow) -> None:
        await flow.do(plain, "child")

    @app.workflow(reuse="same")
    async def order(flow: Flow) -> None:
        await flow.do(plain, "plain", undo=plain)
        await flow.do(app.sell, "job", undo=app.sell)
        await flow.do(child)
        raise Refuse("sold_out")

    @app.schedule("0 2 1 1 *")
    @app.job
    async def yearly() -> None:
        await plain("scheduled")

    @app.command
    def renew() -> None:
        app.sell.enqueue("unnamed")
        app.sell.using(key="k").enqueue("named")
        order.using(key="k").enqueue()

    @app.command
    def renew_soon() -> None:
        renew.using(after=timedelta(hours=1)).enqueue()

    @app.command
    def replace() -> None:
        app.cancel(key="k")
        app.sell.using(key="k").enqueue("named")
        order.using(key="k").enqueue()

    vars(app).update(app.code.functions)
    return app


@pytest.mark.parametrize("command", ["renew", "renew_soon"])
def test_a_later_run_with_the_same_key_writes_again(sql, command):
    with (app := shop(sql.url)).test(now=NOW + timedelta(days=1)) as test:
        for _ in range(2):
            getattr(app, command).call_sync()
            test.restart()
            test.advance(days=2)
    assert sorted(sales(sql)) == sorted(["unnamed", "named", *STEPS] * 2)
    assert len(app.results) == 2 * len(sales(sql))


def test_the_replacement_of_a_cancelled_run_writes_again_in_the_same_instant(sql):
    with (app := shop(sql.url)).test(now=NOW) as test:
        app.replace.call_sync()
        app.replace.call_sync()
        test.advance(minutes=5)
    assert sorted(sales(sql)) == sorted(["named", "plain", "plain", "named", *STEPS])


def test_two_tests_with_one_clock_and_key_share_no_record(sql):
    for _ in range(2):
        with (app := shop(sql.url)).test(now=NOW):
            app.sell.using(key="k").call_sync("a")
    assert sales(sql) == ["a", "a"]


def test_work_that_a_restore_of_the_app_repeats_writes_nothing_but_a_resent_start_does(sql):
    with (app := shop(sql.url)).test(now=NOW) as test:
        app.renew_soon.call_sync()
        app.order.using(key="begun").start_sync()
        backup = deepcopy(test._logs)
        app.sell.using(key="resent").start_sync("resent")
        test.advance(hours=3)
        before = sales(sql)
        assert sorted(before) == sorted(["unnamed", "named", "scheduled", "resent", *STEPS * 2])
        app.results[:] = range(1, len(before) + 1)
        test._logs = backup
        test.restart()
        app.sell.using(key="resent").start_sync("resent")
        test.advance(hours=1)
    assert sales(sql) == [*before, "resent"]
    assert len(app.results) == 2 * len(before) + 1


def test_a_due_time_that_a_restore_repeats_writes_nothing_though_it_has_gained_its_zone(sql, monkeypatch):
    app, results = App("shop"), []

    @app.schedule("0 2 1 1 *", tz="Europe/Berlin")
    @app.job
    def yearly(due: datetime) -> None:
        results.append((sell_once(sql.url, "scheduled"), str(due.tzinfo)))

    with app.test(now=NOW) as test:
        backup = deepcopy(test._logs)
        with monkeypatch.context() as earlier:
            earlier.setattr(yearly.arguments, "encode", lambda given, **_: (to_json(given), given))
            test.advance(hours=3)
        test._logs = backup
        test.restart()
        test.advance(hours=1)
    assert (results, sales(sql)) == ([(1, "UTC+01:00"), (1, "Europe/Berlin")], ["scheduled"])


def billing(url, *, fails=lambda: False, fee=0):
    app = App("shop")

    def write(cents: int) -> None:
        sell_once(url, str(cents))
        if fails():
            raise FinalFailure("The mail server is down.")

    job = app.job(name="job", reuse="new")(write)

    @app.workflow(reuse="new")
    async def plain(flow: Flow, cents: int) -> None:
        await flow.do(write, cents + fee)

    @app.workflow(reuse="new")
    async def queued(flow: Flow, cents: int) -> None:
        await flow.do(job, cents)

    return app


@pytest.mark.parametrize("function", ["job", "plain", "queued"])
@pytest.mark.parametrize(("choice", "written"), [(0, ["100"]), (1, ["100", "700"])])
def test_a_run_does_not_get_the_result_of_a_lost_run_with_other_arguments_unasked(
    sql, caplog, function, choice, written
):
    bill = (app := billing(sql.url)).code.functions[function].using(key="ada")
    with app.test(now=NOW) as test:
        backup = deepcopy(test._logs)

        def bill_after_a_restore(cents):
            test._logs = deepcopy(backup)
            test.restart()
            bill.call_sync(cents)

        bill_after_a_restore(100)
        bill_after_a_restore(100)
        with pytest.raises((FinalFailure, Failed)) as failure:
            bill_after_a_restore(700)
        assert sales(sql) == ["100"]
        error = f"{failure.value} {caplog.text}"
        ids = re.findall(r"'\\x\w+'", error.partition(f"a run {function}:ada with other arguments")[2])
        sql(f"DELETE FROM {COMMITS} WHERE id = {ids[choice]}")
        bill_after_a_restore(700)
    assert sales(sql) == written


@pytest.mark.parametrize("function", ["job", "plain", "queued"])
def test_both_rows_that_release_0_11_has_stored_still_count(sql, caplog, function):
    """The sample has the rows of each function's run for 100 cents."""
    sql(TABLE_SQL.format(schema=COMMITS.partition(".")[0]))
    copy_in = f"COPY {COMMITS} (id, run, incarnation, is_workflow, result) FROM STDIN (FORMAT csv, HEADER)"
    with psycopg.connect(sql.url) as connection, connection.cursor().copy(copy_in) as copy:
        copy.write((Path(__file__).parent / "stored" / "commits-0.11.csv").read_text())

    def bill(cents):
        with (app := billing(sql.url)).test(now=NOW) as test:
            _TEST_SALTS[test] = b""  # As on a real node.
            app.code.functions[function].using(key="ada").call_sync(cents)

    bill(100)
    with pytest.raises((FinalFailure, Failed)) as failure:
        bill(700)
    assert f"a run {function}:ada with other arguments" in f"{failure.value} {caplog.text}"
    assert sales(sql) == []


def test_a_step_whose_arguments_are_mended_is_of_the_same_run(sql):
    with (app := billing(sql.url, fails=lambda: True)).test(now=NOW) as test:
        with pytest.raises((FinalFailure, Failed)):
            app.code.functions["plain"].using(key="ada").call_sync(100)
        test.restart(billing(sql.url, fee=5))
        operate(test, "plain:ada", What.RETRIED)
        assert view(test, "plain:ada").summary.state is State.COMPLETED
    assert sales(sql) == ["100"]


def test_a_result_outlives_a_deploy_and_an_unreadable_one_repeats_nothing(sql):
    def version(field, *migrations):
        app, row = App("shop", migrations=migrations), make_dataclass("Receipt", [("id", int), (field, int)])
        app.table(row)

        def take(connection):
            return row(sell(connection, "a"), 7)

        take.__annotations__["return"] = row

        @app.job
        def work() -> int:
            with psycopg.connect(sql.url) as connection:
                receipt = this_step().once_in(connection, take, connection)
            return receipt.cents

        return app, work, take

    def to_cents(amount: int):
        return {"cents": 100 * amount}

    old, work, take = version("amount")
    with old.test() as test:
        id_ = work.start_sync().id
        take.__annotations__["return"] = list[str]
        with pytest.raises(AppUsageError, match="Deploy code that reads it"):
            test.advance(minutes=1)
        new, work, _ = version("cents", Migration(1, "Receipt", convert=to_cents, dropped=["amount"]))
        test.restart(new)
        assert (work.run_with_id(id_).result_sync(), sales(sql)) == (700, ["a"])


def test_the_ids_of_stored_rows_never_change():
    identities = StepIdentity("a:k", 5), StepIdentity("a@2027-01-01T02:00:00Z", 5, "pack/1", is_undo=True)
    assert [row_id(each, "key").hex() for each in identities] == [
        "c9a9aebdeb92881f87149b76e9e117a1",
        "333b40b93bf5e26b7936087bac16d11f",
    ]
