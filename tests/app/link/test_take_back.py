"""Leaving: a take-back with unfinished work, and a start after it."""

from datetime import timedelta
from functools import partial
from itertools import count

import psycopg
import pytest

from ropewalk import Flow
from ropewalk.app.link.administration import remove
from ropewalk.errors import Rejected
from tests.app.link.rentals import rentals
from tests.app.link.test_starts import catch_up
from tests.waiting import until_sync

pytestmark = pytest.mark.slow

DAY = timedelta(days=1)


def test_a_take_back_names_unfinished_work_and_ends_linked_starts(team, app, tmp_path, caplog):
    catch_up(team, app, engine := f"sqlite:{tmp_path}")
    moved = rentals(follows=None)

    @moved.job(tries=1)
    def mail() -> None:
        raise ConnectionError

    @moved.schedule("* * * * *")
    @moved.job(tries=1)
    def sweep(limit: int = 0) -> None:
        raise ConnectionError

    @moved.workflow
    async def dun(flow: Flow) -> None:
        await flow.sleep(DAY)

    @moved.command
    def sell() -> None:
        moved.rent.using(after=DAY).enqueue("a")
        moved.remind.using(after=DAY).enqueue("a")
        for each in mail, sweep, dun:
            each.enqueue()

    def refusal(timeout_s):
        with pytest.raises(psycopg.Error) as raised:
            team(f"SELECT mirror._ropewalk_assert_complete('mirror.customer', '{timeout_s} s')")
        return str(raised.value)

    team("CREATE SCHEMA mirror")
    with moved.open(engine, link=team.url, mirror=f"{team.url}?options=-csearch_path%3Dmirror"):
        sell.call_sync()
        work = "(failed jobs of mail: 1, jobs of remind: 1, runs of dun: 1, timers of rent: 1)"
        attempts = count(1)
        until_sync(lambda: work in refusal(next(attempts) / 20), every_s=0.1)
        team(
            "SET LOCAL ropewalk.unfinished_work = 'ignore';"
            "SELECT mirror._ropewalk_assert_complete('mirror.customer', '60 s');"
            "DROP FUNCTION ropewalk_link_rentals.frozen_customer CASCADE"
        )
    assert "link of rentals is stopped" in refusal(0)
    team.link(moved, partial(remove, force=False))
    with pytest.raises(Rejected, match=r"taken back.*--link off"), moved.open(engine, link=team.url):
        pass
    with moved.open(engine, link="off"):
        moved.rent.call_sync("kept")
    team("DROP SCHEMA mirror CASCADE")
    with moved.open(engine, link=team.url):
        until_sync(lambda: "If you have taken a table back" in caplog.text)
