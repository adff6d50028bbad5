"""Constraints that are added to, and removed from, tables with rows."""

from pathlib import Path
from random import Random

import msgspec
import pytest

from ropewalk import Refuse
from ropewalk.app.data_tools.exports.copies import AppCopy
from ropewalk.app.data_tools.exports.rehearsal import rehearse
from ropewalk.app.database.store.schema import QUEUE, QUEUE_END
from ropewalk.app.state_machine.deploys import migrations
from ropewalk.errors import Rejected
from tests.app.database.constraints.forum import NOW, release
from tests.app.state_machine.spanning_commands.test_deploys import begin, deliver_one, restart_one, warnings

HOUR_MS = 3_600_000
layouts = pytest.mark.parametrize(("partitions", "replicated"), [(1, ()), (3, ()), (3, ["User"]), (3, ["Post"])])


@pytest.fixture(autouse=True)
def _small_steps(monkeypatch):
    monkeypatch.setattr(migrations, "BACKFILL_ROWS", 2)
    monkeypatch.setattr(migrations, "INDEX_BUILD_ROWS", 2)


def fill(code):
    code.join.call_sync("ann")
    for id_, ms in enumerate([-5, HOUR_MS, HOUR_MS, HOUR_MS, None, None]):
        code.write.call_sync(0, id_, "ann", ["a", "b"], ms)


def timers(test):
    return sum(len(list(each.store.items(QUEUE, QUEUE_END))) for each in test._machines)


def postponed(row):
    return row | {"until": row["until"] and "2027-01-01T02:00:00Z"}


def naive(row):
    return row | {"until": "2027-01-01T00:00:00"} if row["id"] == 4 else row


@layouts
def test_new_constraints_cover_the_stored_rows(partitions, replicated):
    old, new = release(constrained=False, replicated=replicated), release(replicated=replicated)
    with old.app.test(partitions=partitions, now=NOW) as test:
        fill(old)
        test.restart(new.app)
        test.advance(minutes=1)
        assert (new.tagged.call_sync("b"), timers(test), warnings(test)) == ([1, 2, 3, 4, 5], 3, "")
        new.delete.call_sync(0, 1)
        assert timers(test) == 2
        test.advance(hours=1)
        assert new.tagged.call_sync("b") == [4, 5]
        new.leave.call_sync(0, "ann")
        assert not test.rows(new.posts)


@layouts
def test_dangling_rows_are_named_until_they_are_mended_and_hold_up_nothing(partitions, replicated):
    old, new = release(constrained=False, replicated=replicated), release(replicated=replicated)
    with old.app.test(partitions=partitions, now=NOW) as test:
        fill(old)
        for id_, author in (3, "bob"), (4, "bob"), (5, "cy"):
            old.write.call_sync(0, id_, author, ["a"])
        test.restart(new.app)
        test.advance(seconds=10)
        test.split(partitions=partitions + 2)
        test.advance(seconds=20)
        assert not any(each.topology.is_splitting for each in test._machines)
        named = [id_ for id_ in range(6) if f"row {id_} refers to a missing User in `author`" in warnings(test)]
        assert named == [3, 4, 5]
        with pytest.raises(Refuse, match="missing User"):
            new.write.call_sync(0, 0, "bob", [])
        new.leave.call_sync(0, "ann")
        new.join.call_sync("bob")
        new.delete.call_sync(0, 5)
        test.advance(minutes=1)
        assert (new.tagged.call_sync("a"), warnings(test)) == ([3, 4], "")


@layouts
def test_a_schema_check_names_only_the_dangling_rows(partitions, replicated):
    old, new = release(constrained=False, replicated=replicated), release(replicated=replicated)
    with old.app.test(partitions=partitions, now=NOW) as test:
        fill(old)
        old.write.call_sync(0, 4, "bob", [])
        report = rehearse(AppCopy("forum", 0, test._machines), new.app.code, partitions=1)
    assert [id_ for id_ in range(6) if f"row {id_} refers" in str(report.problems)] == [4]
    assert "The rows of Post whose `until` has passed are deleted." in report.changes


@layouts
@pytest.mark.usefixtures("table_options")
def test_timers_follow_an_upgrade_and_go_with_the_option(partitions, replicated):
    first, upgraded = release(replicated=replicated), release(replicated=replicated, upgrade=postponed)
    with first.app.test(partitions=partitions, now=NOW) as test:
        fill(first)
        test.restart(upgraded.app)
        for minutes in 1, 90:
            test.advance(minutes=minutes)
            assert (len(test.rows(upgraded.posts)), timers(test)) == (5, 3)
        test.restart((last := release(replicated=replicated, upgrade=postponed, expires=None)).app)
        for minutes in 1, 90:
            test.advance(minutes=minutes)
            assert (len(test.rows(last.posts)), timers(test)) == (5, 0)
        with pytest.raises(Rejected, match="removed `expires`"):
            test.restart(upgraded.app)


@pytest.mark.parametrize("tables", [["User"], ["Post"], ["User", "Post"]])
def test_constraints_survive_changes_of_replicated(tables):
    with (code := release()).app.test(partitions=3, now=NOW) as test:
        fill(code)
        for code in release(replicated=tables), release(version=2):
            test.restart(code.app)
            test.advance(minutes=1)
            assert (timers(test), warnings(test)) == (3, "")
        test.advance(hours=1)
        assert code.tagged.call_sync("a") == [4, 5]


@pytest.mark.usefixtures("table_options")
def test_a_stored_time_without_a_zone_is_named_and_its_row_is_kept():
    old, new = release(constrained=False), release(upgrade=naive)
    with old.app.test(now=NOW) as test:
        fill(old)
        test.restart(new.app)
        assert "the row 4 can't expire" in warnings(test)
        new.move.call_sync(0, 4, 5, 20)
        test.advance(minutes=1)
        assert (new.tagged.call_sync("a"), warnings(test)) == ([1, 2, 3, 5], "")


def test_stored_timers_can_still_be_derived_and_run():
    with (code := release()).app.test(now=NOW) as test:
        test._logs = msgspec.msgpack.decode((Path(__file__).parents[2] / "stored/constraints.msgpack").read_bytes())
        test.restart()
        code.delete.call_sync(0, 1)
        assert timers(test) == 2
        test.advance(hours=1)
        assert code.tagged.call_sync("a") == [4, 5]


def test_earlier_code_removes_a_reference_only_on_purpose():
    with (old := release(constrained=False)).app.test(now=NOW) as test:
        fill(old)
        test.restart(release().app)
        with pytest.raises(Rejected, match=r"added the reference from Post\(author\) to User"):
            test.restart(old.app)
        test.restart((back := release(constrained=False, version=2)).app)
        back.leave.call_sync(0, "ann")
        assert len(test.rows(back.posts)) == 5


@pytest.mark.parametrize("seed", range(9))
def test_a_rolling_deploy_under_writes_leaves_no_dangling_row_unnamed(seed):
    random, replicated = Random(seed), [(), ["User"], ["Post"]][seed % 3]
    old, new = release(constrained=False, replicated=replicated), release(replicated=replicated)
    with old.app.test(partitions=3, now=NOW) as test:
        fill(old)
        old.join.call_sync("bob")
        for number in random.sample(range(3), 3):
            restart_one(test, number, new)
            for _ in range(60):
                (one, other), name, draw = random.sample(range(3), 2), random.choice(["ann", "bob"]), random.random()
                if draw > 0.3 or any(each.age[1] == one for each in test._waiting):
                    deliver_one(test, one, other)
                elif draw > 0.03:
                    begin(test, one, old.write, id=random.randrange(6), author=name, tags=["c"], ms=HOUR_MS)
                else:
                    begin(test, one, old.leave, name=name)
        test.restart(new.app)
        test.advance(seconds=20)
        users, posts = {each.id for each in test.rows(new.users)}, test.rows(new.posts)
        assert all((each.author in users) != (f"row {each.id} refers" in warnings(test)) for each in posts)
        assert timers(test) == sum(each.until is not None for each in posts)
