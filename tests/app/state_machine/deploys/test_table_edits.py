"""Everyday edits of a table need no declaration unless they would lose a value: reverts, hotfixes, unused fields."""

from contextlib import nullcontext
from dataclasses import field, make_dataclass
from datetime import timedelta
from pathlib import Path
from random import Random
from typing import Annotated

import msgspec
import pytest

from ropewalk import Refuse
from ropewalk.app import Migration
from ropewalk.app.database.store.schema import decode_schema
from ropewalk.app.state_machine.deploys import migrations
from ropewalk.core.codec import Kind, decode_record
from ropewalk.core.machine import KERNEL_RULES
from ropewalk.core.mailbox import Opening
from ropewalk.errors import NotAccepted, Rejected
from tests.app.state_machine.deploys.test_rollbacks import (
    FLOORED,
    MORE_STATES,
    NOTE,
    PLACE,
    STATE,
    model,
    shop,
    verdict,
)
from tests.app.state_machine.spanning_commands import test_deploys as rolling
from tests.app.state_machine.spanning_commands.test_deploys import warnings

TYPO, ADDRESS = ("adress", str, ""), ("address", str, "")


def fixed(code):
    """Return a release with one more function, so that it has never run."""

    @code.app.query
    def ping() -> None: ...

    return code


def bounded(length):
    return "note", Annotated[str, msgspec.Meta(max_length=length)], ""


def stored_bytes(test):
    return b"".join(value for each in test._machines for _, value in each.store.items(b"t", b"u"))


def begin_deploy(test, code):
    """Let a release lead the only partition for two records, so that its backfill has begun."""
    rolling.restart_one(test, 0, code)
    test._write(0)
    assert test._machines[0].schema.tables["Order"].backfill.start


@pytest.mark.parametrize("partitions", [1, 3])
@pytest.mark.parametrize("is_rolled_back_first", [False, True])
def test_new_code_removes_a_unique_index_that_it_lacks(partitions, is_rolled_back_first):
    first, back = shop(NOTE), fixed(shop(NOTE))
    with first.app.test(partitions=partitions) as test:
        first.put.call_sync(first.row(0, note="gift"))
        test.restart(shop(NOTE, unique=["note"]).app)
        if is_rolled_back_first:
            test.restart(first.app)
            with pytest.raises(Refuse, match=r"doesn't declare that index\. A higher `schema_version`"):
                first.put.call_sync(first.row(1, note="gift"))
        test.restart(back.app)
        back.put.call_sync(back.row(1, note="gift"))
        assert (len(test.rows(back.orders)), warnings(test)) == (2, "")


@pytest.mark.parametrize("note", [NOTE, bounded(20)])
@pytest.mark.parametrize("added", [[], [ADDRESS]])
@pytest.mark.parametrize("edit", [fixed, lambda code: code])
def test_a_reverted_bound_goes_and_its_return_checks_the_rows(note, added, edit):
    first, strict, back = shop(note), shop(bounded(4), *added), edit(shop(note))
    with first.app.test() as test:
        first.put.call_sync(first.row(0, note="gift"))
        assert verdict(test, strict).can_roll_back
        test.restart(strict.app)
        test.restart(back.app)
        back.put.call_sync(back.row(1, note="a large gift"))
        with pytest.raises(Rejected, match="doesn't fit the new code"):
            test.restart(strict.app)


@pytest.mark.parametrize("added", [[], [ADDRESS]])
def test_a_rollback_to_a_tighter_bound_checks_the_rows(added):
    first, loose = shop(bounded(4), history=timedelta(0)), shop(bounded(20), *added, history=timedelta(0))
    with first.app.test() as test:
        assert "loosened a bound of `note`" in verdict(test, loose).rollback_obstacles[0]
        test.restart(loose.app)
        loose.put.call_sync(loose.row(0, note="a large gift"))
        with pytest.raises(Rejected, match="doesn't fit the new code"):
            test.restart(first.app)
        loose.put.call_sync(loose.row(0, note="gift"))
        test.restart(first.app)
        assert test.rows(first.orders) == [first.row(0, note="gift")]


@pytest.mark.parametrize(
    ("kind", "partitions", "changes"),
    [
        (make_dataclass, 1, {}),
        (msgspec.defstruct, 3, {}),
        (model("forbid"), 2, {"replicated": True}),
        (model("allow"), 1, {}),
    ],
)
def test_an_unused_field_is_renamed_and_leaves_no_trace(kind, partitions, changes):
    first, typo, right = (shop(*fields, kind=kind, **changes) for fields in ([], [TYPO], [ADDRESS]))
    with first.app.test(partitions=partitions) as test:
        first.put.call_sync(first.row(id=0))
        test.restart(typo.app)
        for id_ in 1, 2, 1:
            typo.put.call_sync(typo.row(id=id_, cents=len(test.rows(typo.orders))))
        checked = verdict(test, right)
        assert checked.can_roll_back
        assert "The field `adress` of Order is removed if it has no values." in checked.changes
        test.restart(right.app)
        test.advance(minutes=1)
        assert b"adress" not in stored_bytes(test)
        assert ([each.schema.tables["Order"].unknown for each in test._machines], warnings(test)) == (
            [None] * partitions,
            "",
        )
        right.put.call_sync(right.row(id=0, address="Quay 1"))
        test.restart(typo.app)
        typo.charge.call_sync([0, 1])
        test.restart(right.app)
        assert [(each.cents, each.address) for each in test.rows(right.orders)] == [(1, "Quay 1"), (4, ""), (2, "")]


def test_an_unused_field_of_a_nested_class_or_with_a_list_is_removed():
    old, new = (
        shop(("place", FLOORED | None, None), ("tags", list[str], field(default_factory=list))),
        shop(("place", PLACE | None, None)),
    )
    with old.app.test() as test:
        old.put.call_sync(old.row(0, 0, FLOORED("Oslo")))
        old.put.call_sync(old.row(1, 0, FLOORED("Bergen", 2)))
        test.restart(plain := shop(("place", FLOORED | None, None)).app)
        with pytest.raises(Rejected, match=r"`place\.floor` of Order is gone"):
            test.restart(new.app)
        test.restart(old.app)
        old.recreate.call_sync(1)
        test.restart(plain)
        # The history still has the floor.
        with pytest.raises(Rejected, match=r"`place\.floor` of Order is gone"):
            test.restart(new.app)
        test.advance(days=2)
        test.restart(new.app)
        assert test.rows(new.orders) == [new.row(0, 0, PLACE("Oslo")), new.row(1)]
        assert b"floor" not in stored_bytes(test)


def test_a_value_that_an_old_node_writes_after_the_check_is_kept():
    typo, right = shop(TYPO), shop(ADDRESS)
    mended = shop(ADDRESS, options={"migrations": [Migration(1, "Order", dropped=["address"])]})
    with typo.app.test() as test:
        typo.put.call_sync(typo.row(0))
        follower, seen = test._recovered_app(right.app.code, 0), len(test._logs[0])
        typo.put.call_sync(typo.row(1, 0, "Quay 1"))
        for position, payload in [*enumerate(test._logs[0], 1)][seen:]:
            follower.admit(record := decode_record(position, payload, machine_version_max=follower.machine.version))
            follower.apply(record)
        test._partitions[0] = follower
        test._append(0, Kind.TERM, [], [Opening(1, rules=KERNEL_RULES)])
        test._write(0)
        test.restart(right.app)
        assert "keeps the field `adress` of Order" in warnings(test)
        right.charge.call_sync([0, 1])
        with pytest.raises(Rejected, match="`adress` of Order would be lost"):
            test.restart(mended.app)
        entries = [Migration(1, "Order", dropped=["address"]), Migration(2, "Order", renamed={"adress": "address"})]
        test.restart((mended := shop(ADDRESS, options={"migrations": entries})).app)
        assert test.rows(mended.orders) == [mended.row(0, 1), mended.row(1, 1, "Quay 1")]


@pytest.mark.parametrize("partitions", [1, 3])
def test_a_hotfix_keeps_the_values_that_a_rollback_has_hidden(partitions):
    old, new, hotfix = shop(), shop(NOTE, TYPO), fixed(shop())
    with old.app.test(partitions=partitions) as test:
        test.restart(new.app)
        new.put.call_sync(new.row(0, note="gift"))
        with pytest.raises(Rejected, match="`note` of Order is gone"):
            test.restart(hotfix.app)
        test.restart(old.app)
        test.restart(hotfix.app)
        hotfix.put.call_sync(hotfix.row(0, 5))
        test.restart(shop(index=["id"]).app)
        assert ("`note`" in warnings(test), "`adress`" in warnings(test)) == (True, True)
        with pytest.raises(Rejected, match="`note` of Order is gone"):
            test.restart(shop(("memo", str, "")).app)
        test.restart(new.app)
        assert test.rows(new.orders) == [new.row(0, 5, "gift")]


@pytest.mark.parametrize("partitions", [1, 3])
def test_a_release_that_has_returned_can_be_rolled_back_to_the_hotfix(partitions):
    old, new, hotfix = shop(), shop(NOTE), fixed(shop())
    with old.app.test(partitions=partitions) as test:
        for code in new, old, hotfix, new:
            test.restart(code.app)
        new.put.call_sync(new.row(0, note="gift"))
        for cents in 5, 6:
            test.restart(hotfix.app)
            hotfix.put.call_sync(hotfix.row(0, cents))
        test.restart(new.app)
        assert test.rows(new.orders) == [new.row(0, 6, "gift")]


@pytest.mark.parametrize("values", [["EUR"], ["EUR", "JPY"]])
@pytest.mark.parametrize("story", ["old hotfix", "old hotfix new hotfix", "old hotfix new old"])
def test_a_hotfix_keeps_the_defaults_that_a_rollback_has_hidden(values, story):
    new, fix = (shop(("currency", str, each)) for each in ("EUR", "USD"))
    code = {"old": shop(), "hotfix": fixed(shop()), "new": new}
    with code["old"].app.test() as test:
        test.restart(new.app)
        for id_, each in enumerate(values):
            new.put.call_sync(new.row(id_, currency=each))
        for name in story.split():
            test.restart(code[name].app)
        test.restart(fix.app)
        assert [each.currency for each in test.rows(fix.orders)] == values


def test_a_fix_may_rename_an_unused_field_that_a_rollback_has_hidden():
    old, typo, right = shop(), shop(TYPO), shop(ADDRESS)
    with old.app.test() as test:
        test.restart(typo.app)
        typo.put.call_sync(typo.row(0))
        for code in old, fixed(shop()), right:
            test.restart(code.app)
        assert (test.rows(right.orders), warnings(test)) == ([right.row(0)], "")


def test_a_release_with_a_new_member_starts_again_after_a_hotfix():
    old, new, hotfix = (shop(("state", each, each.NEW)) for each in (STATE, MORE_STATES, STATE))
    with old.app.test() as test:
        old.put.call_sync(old.row(0))
        for code in new, old, fixed(hotfix), new:
            test.restart(code.app)
        new.put.call_sync(new.row(1, state=MORE_STATES.HELD))
        assert [each.state.name for each in test.rows(new.orders)] == ["NEW", "HELD"]


@pytest.mark.parametrize("floor", [0, 3])
def test_earlier_versions_stay_readable_when_a_hotfix_hides_a_nested_field(floor):
    old, new, hotfix = (shop(("place", each, field(default_factory=each))) for each in (PLACE, FLOORED, PLACE))
    rows = [new.row(0, cents, FLOORED("Oslo", floor)) for cents in (1, 2)]
    with old.app.test() as test:
        test.restart(new.app)
        for each in rows:
            new.put.call_sync(each)
        for code in old, fixed(hotfix), new:
            test.restart(code.app)
        assert new.versions.call_sync(0) == rows[::-1]


@pytest.mark.parametrize("value", ["", "Quay 1"])
def test_a_row_that_waits_may_lose_only_an_unused_field(value):
    def release(*fields):
        code = shop(*fields)

        @code.app.command
        def put_later(orders: list[code.row]) -> None:
            for each in orders:
                code.put.using(after=timedelta(hours=1)).enqueue(each)

        return code, put_later

    (old, put_later), (new, _) = release(TYPO), release(("is_gift", bool, False))
    with old.app.test() as test:
        old.put.call_sync(old.row(0))
        put_later.call_sync([old.row(1, 5, value), old.row(2)])
        with pytest.raises(Rejected, match="`adress` would be ignored") if value else nullcontext():
            test.restart(new.app)
        test.advance(hours=2)
        assert [each.cents for each in test.rows((old if value else new).orders)] == [0, 5, 0]


def test_a_stored_schema_has_its_unused_and_forgotten_fields():
    """The sample is from a backfill that removes `address`, after an earlier one has removed `adress`."""
    table = decode_schema((Path(__file__).parents[2] / "stored/unused-fields.msgpack").read_bytes()).tables["Order"]
    assert (table.unused, table.forgotten) == ({"address": '""'}, ["adress"])
    assert ([*table.fields], [*table.newest.fields]) == (["cents", "id"], ["cents", "id", "address"])


def test_outdated_code_reads_no_rows_whose_field_it_lacks():
    with (old := shop(NOTE)).app.test() as test:
        old.put.call_sync(old.row(0))
        outdated = test._recovered_app(shop(("memo", str, "")).app.code, 0).machine
        with pytest.raises(NotAccepted, match="`note` of Order is gone"):
            outdated.deployment.check_readable()


@pytest.mark.parametrize("seed", [0, 3])
def test_partitions_remove_an_unused_field_and_get_it_back_one_by_one(seed, monkeypatch):
    monkeypatch.setattr(migrations, "BACKFILL_ROWS", 1)
    random = Random(seed)
    codes = [rolling.release(each, replicated=seed == 3) for each in (TYPO, ADDRESS)]
    with codes[0].app.test(partitions=3, now=rolling.NOW) as test:
        rolling.fill(codes[0])
        for step in range(9):
            rolling.restart_one(test, step % 3, codes[1] if step < 3 else random.choice(codes))
            rolling.traffic(test, random, codes[0], random.randrange(30))
        test.restart(codes[1].app)
        rolling.assert_settled(test, codes[1])
        assert b"adress" not in stored_bytes(test)


def to_cents(cents: int) -> dict:
    return {"cents": cents * 100}


def to_note(cents: int) -> dict:
    return {"note": f"{cents} cents"}


CENTS = Migration(1, "Order", convert=to_cents, changes=["cents"])


@pytest.mark.parametrize(
    ("fields", "entries", "notes"),
    [
        ([NOTE], [], ["", "", "", ""]),
        ([("note", str)], [Migration(2, "Order", convert=to_note)], [f"{each}00 cents" for each in (1, 2, 3, 4)]),
    ],
)
def test_a_release_changes_a_table_whose_backfill_is_unfinished(fields, entries, notes, monkeypatch):
    monkeypatch.setattr(migrations, "BACKFILL_ROWS", 1)
    first, second = shop(), shop(options={"migrations": [CENTS]})
    third = shop(
        *fields,
        kind=lambda name, fields: make_dataclass(name, fields, kw_only=True),
        options={"migrations": [CENTS, *entries]},
    )
    with first.app.test() as test:
        for cents in 9, None:
            for id_ in range(4):
                first.put.call_sync(first.row(id_, cents or id_ + 1))
        begin_deploy(test, second)
        test.restart(third.app)
        assert [(each.cents, each.note) for each in test.rows(third.orders)] == [
            *zip([100, 200, 300, 400], notes, strict=True)
        ]
        assert [each.cents for each in third.versions.call_sync(3)] == [400, 900]


def test_a_rollback_hides_no_earlier_field_of_the_same_name_from_an_unfinished_backfill(monkeypatch):
    monkeypatch.setattr(migrations, "BACKFILL_ROWS", 1)
    memo, options = ("memo", str, ""), {"migrations": [Migration(1, "Order", renamed={"note": "memo"})]}
    first, second, third = shop(NOTE), shop(memo, options=options), shop(memo, NOTE, options=options)
    with first.app.test() as test:
        for id_ in range(6):
            first.put.call_sync(first.row(id_, note="gift"))
        begin_deploy(test, second)
        begin_deploy(test, third)
        test.restart(second.app)
        test.restart(third.app)
        assert test.rows(third.orders) == [third.row(id_, memo="gift") for id_ in range(6)]


def test_the_start_checks_the_rows_that_an_unfinished_backfill_has_not_reached(monkeypatch):
    def to_share(cents: int) -> dict:
        return {"cents": 600 // cents}

    monkeypatch.setattr(migrations, "BACKFILL_ROWS", 1)
    with (first := shop(history=timedelta(0))).app.test() as test:
        for id_ in range(4):
            first.put.call_sync(first.row(id_, 3 - id_))
        begin_deploy(test, shop(options={"migrations": [CENTS]}))
        with pytest.raises(Rejected, match="Its key is 3"):
            test.restart(shop(options={"migrations": [CENTS, Migration(2, "Order", convert=to_share)]}).app)
