"""A release starts unchanged after later ones have only added to it, and going forward again finds all they added."""

import json
from base64 import b64decode, b64encode
from dataclasses import field, make_dataclass
from datetime import UTC, datetime, timedelta
from enum import Enum
from pathlib import Path
from random import Random
from types import SimpleNamespace
from typing import Annotated, Any, Literal, NamedTuple
from uuid import UUID, uuid4

import msgspec
import pydantic
import pytest

from ropewalk import App, Flow
from ropewalk.app import AppUsageError, Encoded
from ropewalk.app.data_tools.exports.copies import AppCopy
from ropewalk.app.data_tools.exports.export import tables_of
from ropewalk.app.data_tools.exports.rehearsal import rehearse
from ropewalk.app.data_tools.sql.layout import layout_of
from ropewalk.app.database.store.keys import encode_key
from ropewalk.app.node.admin.table_views import row_history
from ropewalk.app.node.preflight.replays import replay_findings
from ropewalk.app.state_machine.deploys import migrations
from ropewalk.console.discovery import Sources
from ropewalk.errors import Rejected
from ropewalk.runtime.backups.backup import open_backup
from ropewalk.runtime.backups.restore import read_backup, restore
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.testing.virtual_time import run_virtual, virtual_loop
from tests.app.node.background.test_attention import listed
from tests.app.state_machine.repairs.store import administer
from tests.app.state_machine.spanning_commands import test_deploys as rolling
from tests.app.state_machine.spanning_commands.test_deploys import warnings
from tests.runtime.partition.test_leader import seconds_pass

NOW = datetime(2027, 1, 1, tzinfo=UTC)
SAMPLE = Path(__file__).parents[2] / "stored" / "rolled-back.backup"
NOTE = ("note", str, "")
SECRET = ("note", Annotated[str, Encoded(b64encode, b64decode)], "")
PLACE = make_dataclass("Place", [("town", str, "")])
FLOORED = make_dataclass("Place", [("town", str, ""), ("floor", int, 0)])
STATE, MORE_STATES = (Enum("State", names) for names in ("NEW PAID", "NEW PAID HELD"))


class Lenient(Enum):
    NEW, PAID = 1, 2

    @classmethod
    def _missing_(cls, _):
        return cls.NEW


def model(extra):
    return lambda name, fields: pydantic.create_model(
        name, __config__={"extra": extra}, **{each[0]: each[1:] for each in fields}
    )


def shop(*fields, kind=make_dataclass, index=(), unique=(), options=None, **changes):
    app, row = App("shop", **options or {}), kind("Order", [("id", int, 0), ("cents", int, 0), *fields])
    orders = app.table(row, **{"history": timedelta(days=1)} | changes)
    indexes = [orders.index(each, name=each) for each in ("cents", *index)]
    indexes += [orders.unique(each, name=each) for each in unique]

    @app.command
    def put(order: row) -> None:
        orders.put(order)

    @app.command
    def charge(ids: list[int]) -> None:
        for each in ids:
            orders[each].cents += 1

    @app.command
    def charge_later(id: int) -> None:
        charge.using(after=timedelta(hours=1)).enqueue([id])

    @app.command
    def recreate(id: int) -> None:
        del orders[id]
        orders.add(row(id=id))

    @app.query
    def find(value: str) -> list[int]:
        return [each.id for each in indexes[-1].find(value)]

    @app.query
    def versions(id: int) -> list[row | None]:
        return [each.row for each in orders.history(id)]

    return SimpleNamespace(**locals())


def with_coupons(code):
    """Add an expiring table, a command, a job and a workflow to a release."""
    app, row, done = code.app, make_dataclass("Coupon", [("id", int), ("ends", datetime)]), []
    coupons = app.table(row, expires="ends", history=timedelta(minutes=5))

    @app.job(tries=1, reuse="same")
    async def mail(id: int) -> None:
        done.append(f"mail {id}")

    @app.command
    def remind(id: int) -> None:
        done.append(f"remind {id}")

    @app.workflow(reuse="same")
    async def follow_up(flow: Flow, id: int) -> None:
        await flow.sleep(60)
        await flow.do(mail, -id)

    @app.command
    def issue(id: int, days: int) -> None:
        coupons.put(row(id, app.now() + timedelta(days=days, minutes=1)))
        follow_up.enqueue(id)
        mail.using(after=timedelta(minutes=1), key=str(id)).enqueue(id)
        remind.using(after=timedelta(minutes=1), key=str(id), replace=False).enqueue(id)

    @app.command
    def issued() -> list[int]:
        return [each.id for each in coupons.all()]

    return SimpleNamespace(**vars(code), coupons=coupons, issue=issue, issued=issued, done=done)


def verdict(test, code):
    machines = [test._recovered_app(test._code, number).machine for number in range(len(test._machines))]
    return rehearse(AppCopy("shop", 0, machines), code.app.code, partitions=1)


def opened(code, engine, after_s=0):
    clock = virtual_loop().now_ns
    return code.app.open(engine, clock_ns=lambda: clock() + after_s * 10**9)


@pytest.mark.parametrize(
    ("kind", "partitions", "changes"),
    [
        (make_dataclass, 1, {}),
        (msgspec.defstruct, 4, {}),
        (model("forbid"), 2, {"replicated": True}),
        (model("allow"), 1, {}),
    ],
)
def test_an_unknown_field_survives_updates_puts_and_a_split_but_not_a_deletion(kind, partitions, changes):
    old, new = shop(kind=kind, **changes), shop(NOTE, kind=kind, index=["note"], **changes)
    with old.app.test(partitions=partitions) as test:
        assert verdict(test, new).can_roll_back
        test.restart(new.app)
        for id_ in range(4):
            new.put.call_sync(new.row(id=id_, note="gift"))
        test.restart(old.app)
        assert "keeps the field `note` of Order" in warnings(test)
        old.charge.call_sync([0, 1])
        test.split(partitions=partitions + 1)
        for id_ in 2, 4:
            old.put.call_sync(old.row(id=id_, cents=7))
        old.recreate.call_sync(3)
        assert "gift" not in repr((test.rows(old.orders), old.versions.call_sync(0)))
        test.restart(new.app)
        rows = [(each.cents, each.note) for each in test.rows(new.orders)]
        assert rows == [(1, "gift"), (1, "gift"), (7, "gift"), (0, ""), (7, "")]
        assert (new.find.call_sync("gift"), new.find.call_sync(""), warnings(test)) == ([0, 1, 2], [3, 4], "")
        assert [each.note for each in new.versions.call_sync(0)] == ["gift"] * 2


def test_a_nested_field_lasts_as_long_as_its_object():
    old, new = (shop(("place", each | None, None)) for each in (PLACE, FLOORED))
    with old.app.test() as test:
        test.restart(new.app)
        for id_ in range(2):
            new.put.call_sync(new.row(id_, 0, FLOORED("Oslo", 3)))
        test.restart(old.app)
        old.put.call_sync(old.row(0, 0, PLACE("Bergen")))
        old.put.call_sync(old.row(1))
        test.restart(new.app)
        assert [each.place for each in test.rows(new.orders)] == [FLOORED("Bergen", 3), None]


def test_a_release_in_between_gives_its_random_default_once_and_keeps_the_rest():
    token = ("token", UUID, field(default_factory=uuid4))
    first, second, third = shop(), shop(token), shop(token, NOTE)
    with first.app.test() as test:
        test.restart(second.app)
        test.restart(third.app)
        third.put.call_sync(kept := third.row(0, note="gift"))
        test.restart(first.app)
        first.put.call_sync(first.row(1))
        test.restart(second.app)
        given = test.rows(second.orders)[1].token
        test.restart(third.app)
        assert test.rows(third.orders) == [kept, third.row(1, 0, given)]


@pytest.mark.parametrize(
    ("before", "after", "known", "added"),
    [
        (STATE, MORE_STATES, MORE_STATES.PAID, MORE_STATES.HELD),
        (Lenient, MORE_STATES, MORE_STATES.PAID, MORE_STATES.HELD),
        (list[Literal["a"]], list[Literal["a", "b"]], ["a"], ["a", "b"]),
    ],
)
def test_an_unknown_member_fails_a_caller_and_makes_a_timer_wait(before, after, known, added):
    old, new = (shop(("state", each | None, None)) for each in (before, after))
    with old.app.test(partitions=2) as test:
        test.restart(new.app)
        for id_, state in enumerate([known, added]):
            new.put.call_sync(new.row(id_, 0, state))
            new.charge_later.call_sync(id_)
        test.restart(old.app)
        test.advance(days=3)
        assert [each.cents for each in old.versions.call_sync(0)] == [1]
        with pytest.raises(AppUsageError, match="`state` that only a later release knows"):
            old.charge.call_sync([1])
        test.restart(new.app)
        assert test.rows(new.orders) == [new.row(0, 1, known), new.row(1, 1, added)]


@pytest.mark.parametrize("partitions", [1, 4])
def test_unknown_work_and_expiry_wait_at_no_cost_through_a_split(partitions):
    old, new = shop(), with_coupons(shop())
    with old.app.test(partitions=partitions, now=NOW) as test:
        test.restart(new.app)
        for id_, days in (1, 0), (2, 8), (2, 9):
            new.issue.call_sync(id_, days)
        test.restart(old.app)
        old.put.call_sync(old.row(0))
        old.charge_later.call_sync(0)
        records = sum(map(len, test._logs))
        test.advance(days=3)
        assert sum(map(len, test._logs)) < records + 100
        test.split(partitions=partitions + 2)
        test.restart()
        assert (new.done, test.rows(old.orders)) == ([], [old.row(0, 1)])
        test.restart(new.app)
        assert sorted({*new.done}) == ["mail -1", "mail -2", "mail 1", "mail 2", "remind 1", "remind 2"]
        assert [each.count for each in tables_of(AppCopy("shop", 0, test._machines), None)] == [1, 1]


def approving(has_audit):
    app, done = App("shop"), []

    @app.command(internal=True)
    def ship() -> None:
        done.append("shipped")

    if has_audit:

        @app.command(internal=True)
        def audit() -> None:
            done.append("audited")

    @app.workflow
    async def fulfil(flow: Flow) -> None:
        await flow.sleep(10, key="first")
        if has_audit:
            await flow.do(audit)
        await flow.sleep(10, key="second")
        await flow.do(ship)

    return SimpleNamespace(app=app, fulfil=fulfil, done=done)


def test_a_run_that_has_taken_a_new_step_waits_and_is_not_stuck():
    old, new = approving(False), approving(True)
    with old.app.test() as test:
        old.fulfil.start_sync()
        test.restart(new.app)
        new.fulfil.start_sync()
        test.advance(seconds=15)
        assert not list(replay_findings(old.app.code, [test._partitions[-1].machine], test._machines[0].schema))
        test.restart(old.app)
        test.advance(seconds=15)
        test.restart(new.app)
        test.advance(minutes=1)
        assert (old.done, new.done) == ([], ["audited"] * 2 + ["shipped"] * 2)


def test_a_step_with_an_unknown_command_is_left_to_newer_code():
    old, new = approving(False), approving(True)
    with old.app.test() as test:
        test.restart(new.app)
        test._worker._queues.remove("workflow-commands")
        new.fulfil.start_sync()
        test.advance(seconds=15)
        test.restart(old.app)
        assert new.done == []
        test.restart(new.app)
        test.advance(minutes=1)
        assert new.done == ["audited", "shipped"]


@pytest.mark.usefixtures("table_options")
def test_new_code_must_still_explain_what_it_lacks():
    old, new, fixed = shop(), with_coupons(shop(NOTE)), shop()
    dropping = shop(dropped=["note"], options={"dropped": ["Coupon", "remind", "mail", "follow_up"]})

    @fixed.app.query
    def ping() -> None: ...

    with old.app.test() as test:
        test.restart(new.app)
        new.put.call_sync(new.row(0, note="gift"))
        new.issue.call_sync(1, 9)
        for code in new, old:
            test.restart(code.app)
            problems = " ".join(verdict(test, fixed).problems)
            assert all(each in problems for each in ("Coupon has rows", "remind wait"))
            assert ("`note` of Order is gone" in problems) == (code is new)
        with pytest.raises(Rejected, match="Runs of the job mail wait"):
            test.restart(shop(NOTE, options={"dropped": ["Coupon", "remind"]}).app)
        test.advance(hours=1)
        test.restart(dropping.app)
        assert not list(test._machines[0].findings(0))
        assert b"gift" not in b"".join(value for _, value in test._machines[0].store.items(b"t", b"u"))


def with_hook(name, fields):
    return make_dataclass(name, fields, namespace={"__post_init__": lambda row: setattr(row, "note", str(row.cents))})


def with_reference(code):
    code.app.table(make_dataclass("Line", [("id", int), ("order", int)]), references={"order": code.orders})
    return code


def of(hint, **changes):
    return shop(("part", hint | None, None), **changes)


@pytest.mark.parametrize(
    ("releases", "reason"),
    [
        (lambda: (of(list[PLACE]), of(list[FLOORED])), "`part.floor` is inside a collection"),
        (lambda: (of(dict[str, PLACE]), of(dict[str, FLOORED])), "`part.floor` is inside a collection"),
        (lambda: (of(PLACE | int), of(FLOORED | int)), "`part.floor` is inside"),
        (lambda: [of(NamedTuple("Pair", [(x, int) for x in each])) for each in ("a", "ab")], "`part` has another"),
        (lambda: (of(int), of(float)), "`part` has another type"),
        (lambda: (shop(NOTE), shop(dropped=["note"])), "`note` is gone"),
        (lambda: (shop(), of(str, unique=["part"])), "with the unique index part"),
        (lambda: (shop(), of(datetime, expires="part")), "with `expires`"),
        (lambda: (shop(), shop(NOTE, kind=with_hook, derived=["note"])), "`note` is derived"),
        (lambda: (shop(kind=model("ignore")), shop(NOTE, kind=model("allow"))), "allows extra fields"),
        (lambda: (shop(), with_reference(shop(NOTE))), "reference from Line"),
        (lambda: (shop(), shop(replicated=True)), "changed `replicated`"),
        (lambda: (shop(follows="orders"), shop(NOTE, follows="orders")), "which follows"),
    ],
)
@pytest.mark.usefixtures("table_options")
def test_the_check_foretells_each_refused_rollback(releases, reason):
    old, new = releases()
    with old.app.test(partitions=2) as test:
        checked = verdict(test, new)
        assert checked.can_roll_back is False
        assert reason in checked.rollback_obstacles[0]
        test.restart(new.app)
        with pytest.raises(Rejected, match=reason):
            test.restart(old.app)


@pytest.mark.usefixtures("table_options")
def test_a_field_that_takes_a_former_name_is_not_the_old_one():
    old, memo = shop(NOTE), ("memo", str, "")
    with old.app.test() as test:
        old.put.call_sync(old.row(0, note="gift"))
        test.restart(shop(memo, renamed={"note": "memo"}).app)
        test.restart(shop(memo, NOTE).app)
        with pytest.raises(Rejected, match="older than the data"):
            test.restart(old.app)


def test_a_deploy_that_reached_one_partition_loses_nothing_to_the_others():
    old, new = shop(), shop(NOTE)
    with old.app.test(partitions=3) as test:
        home = test._machines[0].place.partition_of(encode_key(0).hex())
        rolling.restart_one(test, home, new)
        test._write(home, [rolling.Request(rolling.NO_ID, encoded_call(new.put, order={"id": 0, "note": "gift"}))])
        rolling.restart_one(test, home, old)
        test.advance(seconds=1)
        for number in range(3):
            test._write(number, [rolling.Request(rolling.NO_ID, encoded_call(old.charge, ids=[0]))])
            test.advance(seconds=1)
        test.restart(new.app)
        assert test.rows(new.orders) == [new.row(0, 3, "gift")]


def encoded_call(function, **arguments):
    return msgspec.msgpack.encode(function.call_from(msgspec.json.encode(arguments)))


@pytest.mark.parametrize("seed", [0, 3])
def test_partitions_go_back_and_forth_alone_during_migrations_and_commits(seed, monkeypatch):
    monkeypatch.setattr(migrations, "BACKFILL_ROWS", 1)
    random, changes = Random(seed), {"replicated": seed % 4 == 3}
    codes = [rolling.release(*fields, **changes) for fields in ([], [rolling.TOKEN], [rolling.TOKEN, NOTE])]
    with codes[0].app.test(partitions=3, now=NOW) as test:
        for id_ in range(20, 32):
            codes[0].put.call_sync(0, id_, 100 + id_)
        test.restart(codes[1].app)
        tokens = [each.token for each in test.rows(codes[1].table)]
        for step in range(12):
            rolling.restart_one(test, step % 3, codes[2] if step < 3 else random.choice(codes))
            rolling.traffic(test, random, codes[0], random.randrange(30))
        test.restart(codes[0].app)
        for id_ in range(20, 32):
            codes[0].put.call_sync(id_ + 1, id_, 200 + id_)
        test.restart(codes[2].app)
        rolling.assert_settled(test, codes[2])
        assert [each.token for each in test.rows(codes[2].table)[-12:]] == tokens


async def roll_back(engine):
    """Leave an order with a private note, a coupon and waiting work behind a rollback, and return the old code."""
    old, new = shop(), with_coupons(shop(SECRET, private=["note"]))
    async with opened(old, engine):
        await old.put.call(old.row(0))
    async with opened(new, engine):
        await new.put.call(new.row(0, 5, "gift"))
        await new.issue.call(1, 9)
        await seconds_pass(1)
    return old


async def assert_all_is_found(engine, cents):
    async with opened(new := with_coupons(shop(SECRET, private=["note"])), engine, 200) as node:
        assert not await listed(node, 8)
        assert sorted(new.done) == ["mail -1", "mail 1", "remind 1"]
        assert (await new.issued.call(), (await new.versions.call(0))[0]) == ([1], new.row(0, cents, "gift"))


def test_waiting_work_needs_attention_and_is_in_a_backup_of_code_without_jobs():
    async def main():
        old = await roll_back(engine := MemoryEngine())
        async with opened(old, engine) as node:
            assert "Runs of the job mail of shop wait" in (await listed(node, 1))["jobs"]
            await old.charge.call([0])
            entries = await listed(node, 120)
            assert "runs of remind wait" in entries["timers"]
            assert "follow_up" in entries["jobs"]
            assert "the table Coupon" in entries["migration"]
            async with open_backup(node) as backup:
                await restore(backup.frames(), restored := MemoryEngine(), on_part=len)
        await assert_all_is_found(restored, 6)

    run_virtual(main())


def test_stored_data_from_during_a_rollback_goes_forward():
    """The sample is a backup from the same moment as in the test above."""

    async def main():
        await restore(read_backup(SAMPLE), engine := MemoryEngine(), on_part=len)
        await assert_all_is_found(engine, 6)

    run_virtual(main())


def test_an_unknown_field_stays_private_and_encoded_and_outlasts_repairs():
    def repair(admin):
        for row, deletes in ({"id": 0, "cents": 9}, False), ({"id": 0}, True):
            plan = admin.plan("Order", [row], deletes=deletes)
            assert "note" not in repr(plan.preview())
            assert admin.undo(admin.apply(plan).id) == []

    async def main():
        old = await roll_back(engine := MemoryEngine())
        async with opened(old, engine) as node:
            await administer(node, old, repair)
            machine = node.replicas[0].partition.machine
            assert "note" not in repr(await row_history(node, "Order", encode_key(0), limit=9))
            assert "note" in Sources({"shop": node}).private["shop-jobs"]
            assert layout_of(machine.schema.tables["Order"], (), with_private=False).omitted == ["note"]
            [row] = tables_of(AppCopy("shop", 0, [machine]), None)[1].rows()
            assert ("note" in json.loads(row), b"gift" in row) == (True, False)
        await assert_all_is_found(engine, 5)

    run_virtual(main())


@pytest.mark.parametrize("where", ["subclass", "any", "extras"])
def test_a_rollback_is_refused_while_a_row_has_a_field_that_no_schema_lists(where, monkeypatch):
    def release(*fields):
        base = model("allow" if fields and where == "extras" else "ignore")("Place", [])
        cls = pydantic.create_model("Flat", __base__=base, **dict.fromkeys(fields, (int, 0)))
        code = shop(("place", Any if where == "any" else base | None, None), kind=model("ignore"))
        code.cls = base if where == "extras" else cls

        @code.app.command(name="move" + "d" * len(fields) * (where == "any"))
        def move() -> None:
            code.orders.put(code.row(id=1, place=code.cls(floor=3)))

        return code, move

    def deploy(code):
        monkeypatch.setitem(globals(), "Flat", code.cls)
        test.restart(code.app)

    (old, _), (new, move) = release(), release("floor")
    with old.app.test() as test:
        deploy(new)
        move.call_sync()
        with pytest.raises(Rejected, match=r"The row 1 of Order has the field `place\.floor`"):
            deploy(old)
        deploy(new)
        new.recreate.call_sync(1)
        deploy(old)


@pytest.mark.parametrize("partitions", [1, 4])
def test_the_events_of_a_later_handler_wait_for_it(partitions):
    def release(*kinds):
        app = App("shop")

        def handle(subject: int, *, kind: str) -> None:
            seen.append((kind, subject))

        for each in kinds:
            app.subscribe("sales", each, at="http://127.0.0.1:21400", name=each)(handle)
        return app

    seen, old, new = [], release("sold"), release("sold", "returned")
    with old.test(partitions=partitions) as test:
        test.restart(new)
        test.restart(old)
        for kind in "returned", "sold":
            test.receive("sales", kind, "7")
        assert seen == [("sold", 7)]
        test.restart(new)
        test.advance(minutes=1)
        assert seen == [("sold", 7), ("returned", 7)]
        test.restart(release("sold", "lost"))
        with pytest.raises(AppUsageError, match="subscribes to 'returned'"):
            test.receive("sales", "returned", "7")
