"""A split changes none of an app's answers, whatever is stored, deployed or restored meanwhile."""

import zlib
from collections import Counter
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path
from types import SimpleNamespace

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from ropewalk import App, Refuse
from ropewalk.app.state_machine.machine import AppMachine
from ropewalk.app.state_machine.splits.protocol import SplitStage
from ropewalk.app.state_machine.splits.resharder import Resharder
from ropewalk.app.testing import AppTest
from ropewalk.core.lsm.ordered_store import OrderedStore
from ropewalk.core.mailbox import Retry
from ropewalk.core.partition import Partition
from ropewalk.core.partitioning import hash_of, map_of, partition_of
from tests.app.state_machine.spanning_commands import club
from tests.app.state_machine.spanning_commands.club import NAMES

NOW = datetime(2027, 1, 1, tzinfo=UTC)
GROWTH = [{}, {"partitions": 2}, {"key": NAMES[1]}, {"partitions": 6}]


@pytest.fixture(autouse=True)
def small_steps(monkeypatch):
    monkeypatch.setattr(Resharder, "keys_per_step", 7)


@given(st.integers(1, 5), st.lists(st.integers(1, 6) | st.text(), max_size=4, unique=True))
def test_keys_move_only_from_a_parent_to_its_children(created, splits):
    after = map_of(created)
    for each in splits:
        before = after
        after = before.grown(before.partitions + each) if isinstance(each, int) else before.with_pinned(each)
        for hashed in (*range(200), *(hash_of(str(key)) for key in splits)):
            old = before.owner_of(hashed)
            assert after.owner_of(hashed) in (old, *after.children_of(old, before))
        assert isinstance(each, int) or partition_of(each, after) == before.partitions


def test_a_multiple_divides_the_keys_equally_and_another_number_divides_the_largest_shares():
    assert [map_of(2).grown(6).owner_of(each) for each in range(60)] == [each % 6 for each in range(60)]
    assert Counter(map(map_of(2).grown(3).grown(4).owner_of, range(40))) == dict.fromkeys(range(4), 10)


def club_answers(growth):
    results, timers = [], {}
    with club.app.test(now=NOW) as test:
        for turn, target in enumerate(growth):
            if target:
                test.split(**target)
            results += [club.join.using(key=name).call_sync(name) for name in NAMES]
            for number, name in enumerate(NAMES[:4]):
                club.swap_emails.call_sync(name, NAMES[number - turn - 1], 0)
                club.set_fee.call_sync(name, name, turn)
                for earlier in range(turn + 1):
                    id_ = club.pay_later.call_sync("", name, NAMES[earlier], 1 + number)
                    assert timers.setdefault((name, earlier), id_) == id_
            with pytest.raises(Refuse):
                club.pay_later.call_sync("", NAMES[turn], "absent", 0)
            results.append(club.welcome.run_with_id(club.invite.call_sync(NAMES[turn])[1]).result_sync())
            results += [club.report.call_sync(name) for name in NAMES]
        club.cancel.call_sync(timers[NAMES[1], 0])
        club.join.call_sync("absent")
        for number in range(len(test._machines)):
            test._write(number, note=Retry([1, 2, 3, 4]))
        for days in 1, 10:
            test.advance(days=days)
            results += [club.report.call_sync(name) for name in NAMES]
        assert not [key for each in test._machines for key, _ in each.store.items() if key[:1] in b"klqwy"]
    return results


def test_replies_timers_histories_and_dead_letters_carry_on_as_on_one_partition():
    assert club_answers(GROWTH) == club_answers([{}] * len(GROWTH))


@pytest.mark.parametrize("is_mixed", [False, True])
def test_a_program_that_names_its_partitions_keeps_its_idempotency_keys(is_mixed):
    app = App("reminders", partitions=2)

    @app.command(partition_by="id")
    def ring(id: str) -> None: ...

    @app.command(partition_by="id")
    def remind(id: str) -> str:
        return ring.using(after=timedelta(days=1), key=id, replace=False).enqueue(id)

    if is_mixed:

        @app.command
        def unhinted() -> None: ...

    with app.test() as test:
        ids = [remind.call_sync(str(each)) for each in range(20)]
        for count in 4, 7:
            test.split(partitions=count)
            assert [remind.call_sync(str(each)) for each in range(20)] == ids
        test.advance(days=2)
        assert not [key for each in test._machines for key, _ in each.store.items(b"k", b"l")]


def release(change=""):
    app = App("seats")

    @dataclass
    class Seat:
        id: int
        row: (int | None) if change == "type" else int  # noqa: UP037
        if change == "field":
            price: int = 5

    seats = app.table(Seat, replicated=change == "replicated", history=timedelta(1) if change == "history" else None)
    by_row = seats.unique("row") if change == "unique" else seats.index("row")

    @app.command
    def put(id: int, row: int) -> int:
        seats.put(Seat(id, row))
        return len(seats)

    @app.query
    def plan() -> tuple[int, list[int]]:
        return len(seats), [each.id for each in by_row.between(None, None)]

    return SimpleNamespace(app=app, put=put, plan=plan)


class Stopped(Exception):
    pass


def split_until(test, code, has_reached):
    """Fill the app, and stop its split after the first record for which `has_reached` is true."""
    write = AppTest._write

    def checked(*arguments, **options):
        write(*arguments, **options)
        if len(test._places) == 4 and has_reached(test._machines):
            raise Stopped

    for each in range(16):
        code.put.using(key=str(each)).call_sync(each, -each)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(AppTest, "_write", checked)
        with pytest.raises(Stopped):
            test.split(partitions=4)


def assert_whole(test, code):
    test.advance(minutes=1)
    assert [(each.place.partitions, each.topology.is_splitting) for each in test._machines] == [(4, False)] * 4
    assert code.plan.call_sync() == (16, list(range(16))[::-1])
    assert [code.put.using(key=str(each)).call_sync(each, -each) for each in range(16)] == list(range(1, 17))


MOMENTS = {
    "copying": lambda machines: machines[-1].store.page(b"t", b"u", limit=1),
    "pausing": lambda machines: machines[0].resharder.is_paused,
    "drained": lambda machines: machines[0].resharder.is_frozen,
    "switching": lambda machines: machines[0].resharder.state.map,
    "sweeping": lambda machines: machines[0].resharder.progress().stage is SplitStage.CLEAN,
}


@pytest.mark.parametrize("change", ["type", "field", "unique", "replicated", "history"])
@pytest.mark.parametrize("moment", MOMENTS)
@pytest.mark.parametrize("created", [1, 2])
def test_a_deploy_during_a_split_loses_nothing(created, moment, change):
    with (old := release()).app.test(partitions=created, now=NOW) as test:
        split_until(test, old, MOMENTS[moment])
        test.restart((new := release(change)).app)
        assert_whole(test, new)


@pytest.mark.parametrize("moment", MOMENTS)
@pytest.mark.quick
def test_a_split_goes_on_from_snapshots_as_from_the_log(moment):
    with (code := release()).app.test(partitions=2, now=NOW) as test:
        split_until(test, code, MOMENTS[moment])
        for number, place in enumerate(test._places):
            loaded = Partition(AppMachine(code.app.code, OrderedStore(), place, now_ns=lambda: 0))
            loaded.machine.replica_of = test._machines[number].replica_of
            loaded.load(test._partitions[number].save().parts)
            test._partitions[number] = loaded
        assert_whole(test, code)
        replayed = [test._recovered_app(code.app.code, number).digest() for number in range(4)]
        assert replayed == [each.digest() for each in test._partitions]


def test_a_second_split_a_smaller_number_and_a_key_that_is_alone_are_refused():
    with (code := release()).app.test(now=NOW) as test:
        split_until(test, code, MOMENTS["copying"])
        with pytest.raises(Refuse, match="is being split into 4"):
            test.split(partitions=8)
        assert_whole(test, code)
        with pytest.raises(Refuse, match="is 4, and can't become 2"):
            test.split(partitions=2)
        test.split(key=7)
        with pytest.raises(Refuse, match="already has partition 4"):
            test.split(key=7)


def test_stored_logs_and_snapshots_from_the_middle_of_a_switch_open_whole():
    sample = msgspec.msgpack.decode(zlib.decompress((Path(__file__).parents[2] / "stored/split.zlib").read_bytes()))
    with (code := release()).app.test(partitions=2, now=NOW) as test:
        test.split(partitions=4)
        test._logs = sample["logs"]
        for number, parts in enumerate(sample["snapshots"]):
            test._partitions[number].load(parts)
            assert test._partitions[number].digest() == test._recovered_app(code.app.code, number).digest()
        test.restart()
        assert_whole(test, code)


def test_the_commands_of_one_home_keep_their_order_and_their_ids_through_the_first_split():
    app = App("plans")

    @dataclass
    class Customer:
        id: int
        steps: str = ""

    customers = app.table(Customer)

    @app.command
    def run(id: int, step: str) -> None:
        (customers.get(id) or customers.add(Customer(id))).steps += step

    @app.command
    def plan(id: int, step: str) -> str:
        return run.using(at=NOW + timedelta(1)).enqueue(id, step)

    @app.command
    def cancel(id: str) -> None:
        app.cancel(id)

    with app.test(now=NOW) as test:
        ids = [plan.call_sync(each, step) for step in "xa" for each in range(4)]
        test.split(partitions=3)
        for each in range(4):
            plan.call_sync(each, "b")
            cancel.call_sync(ids[each])
        test.advance(days=1)
        assert [each.steps for each in test.rows(customers)] == ["ab"] * 4


def test_the_home_that_enqueued_commands_inherit_does_not_count_toward_the_size_limit():
    app = App("plans")

    @app.command
    def run() -> None: ...

    @app.command
    def plan(home: str, count: int) -> int:
        return len({run.using(after=timedelta(1)).enqueue() for _ in range(count)})

    with app.test():
        assert plan.call_sync("x" * 1_000, 600) == 600
        with pytest.raises(Refuse, match="over the limit"):
            plan.call_sync("x" * 1_000, 10_000)
