"""A new field with a constant default, or a new enum member, rewrites no row. Old rows keep the first default."""

from dataclasses import field, make_dataclass
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from pathlib import Path
from typing import Annotated, Literal
from uuid import UUID, uuid4

import msgspec
import pydantic
import pytest
from hypothesis import given
from hypothesis import strategies as st

from ropewalk.app import Migration
from ropewalk.app.data_tools.exports.copies import AppCopy
from ropewalk.app.data_tools.exports.export import tables_of
from ropewalk.app.database.key_placement.placement import owner_of
from ropewalk.app.database.rows.tables.missing_values import completer
from ropewalk.app.database.store.keys import END, encode_key
from ropewalk.app.database.store.schema import prefix_of
from ropewalk.app.state_machine.deploys import migrations
from ropewalk.core.machine import IncompatibleCode
from ropewalk.errors import Rejected
from ropewalk.runtime.backups.restore import read_backup, restore
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.testing.virtual_time import run_virtual
from tests.app.state_machine.deploys.test_rollbacks import (
    FLOORED,
    MORE_STATES,
    PLACE,
    SECRET,
    STATE,
    model,
    opened,
    shop,
    verdict,
)
from tests.app.state_machine.repairs.store import administer
from tests.app.state_machine.spanning_commands import test_deploys as rolling
from tests.app.state_machine.spanning_commands.test_deploys import warnings

SAMPLE = Path(__file__).parents[2] / "stored" / "missing-values.backup"
EUR, USD = (("currency", str, each) for each in ("EUR", "USD"))
NOT_TEXT = ("note", str, None)


def fill(code, count=6, **fields):
    for id_ in range(count):
        code.put.call_sync(code.row(id=id_, **fields))


def stored_rows(test):
    """Return the bytes of all rows and versions."""
    tables = [(machine, table) for machine in test._machines for table in machine.schema.tables.values()]
    return [
        list(machine.store.items(prefix_of(each.number), prefix_of(each.number) + END))
        for machine, table in tables
        for each in (table, table.history)
    ]


def currencies(test, code):
    return [each.currency for each in test.rows(code.orders)]


def exported(test):
    [table] = tables_of(AppCopy("shop", 0, test._machines), None)
    return sorted(table.rows())


def owners_in(test):
    """Return the partitions of the rows that `rolling.fill` adds."""
    return [owner_of(encode_key(each), test._machines[0].place.partitioning) for each in range(12)]


def hooked(hook):
    return lambda name, fields: make_dataclass(name, fields, namespace={"__post_init__": hook})


@pytest.mark.parametrize(("kind", "partitions"), [(make_dataclass, 1), (msgspec.defstruct, 4), (model("forbid"), 2)])
def test_old_rows_keep_the_first_default_in_indexes_histories_splits_and_exports(kind, partitions):
    old, new, later = shop(kind=kind), shop(EUR, kind=kind), shop(USD, kind=kind, index=["currency"])
    with old.app.test(partitions=partitions) as test:
        fill(old)
        old.charge.call_sync([0])
        before = stored_rows(test)
        assert verdict(test, new).changes == ["Order gains the field `currency`. No row is rewritten."]
        for code in new, later:
            test.restart(code.app)
            assert stored_rows(test) == before
        later.put.call_sync(later.row(id=1, currency="EUR"))
        assert stored_rows(test) == before
        test.split(partitions=partitions + 1)
        later.charge.call_sync([0, 1, 2, 3])
        later.recreate.call_sync(5)
        assert currencies(test, later) == ["EUR"] * 5 + ["USD"]
        assert later.find.call_sync("EUR") == [0, 1, 2, 3, 4]
        assert [each.currency for each in later.versions.call_sync(0)] == ["EUR"] * 3
        assert exported(test)[4] == b'{"id":4,"cents":0,"currency":"EUR"}'


@pytest.mark.parametrize("kind", [make_dataclass, model("forbid")])
def test_the_values_are_those_that_a_pass_would_store(kind):
    fields = [("rate", float, 1), ("price", Decimal, Decimal("0.10")), ("state", STATE, STATE.NEW)]
    fields += [("at", datetime | None, datetime(2027, 1, 1, tzinfo=UTC)), ("either", Decimal | str, "5")]
    fields += [("tags", tuple[str, ...], ("}",)), ("raw", bytes, b"a"), ("town", str, "Oslo")]
    place, exports = ("place", PLACE | None, None), []
    for replicated in False, True:
        old, new = (shop(*each, place, kind=kind, replicated=replicated) for each in ([], fields))
        with old.app.test() as test:
            fill(old, 2, place=PLACE("Bergen"))
            before = stored_rows(test)
            test.restart(new.app)
            assert (stored_rows(test) != before) == replicated
            exports.append((exported(test), repr(test.rows(new.orders))))
    assert exports[0] == exports[1]


@given(st.data())
def test_a_completed_row_has_all_fields_in_their_order(data):
    names = st.sampled_from(["a", "b", 'x"a', "é"])
    values = st.recursive(
        st.sampled_from([1, '"a":', "}"]), lambda inner: st.dictionaries(names, inner), max_leaves=4
    )
    order = data.draw(st.permutations(["id", "a", "b", "é"]))
    missing = data.draw(st.dictionaries(st.sampled_from(["a", "b", "é"]), values, min_size=1))
    row = {name: data.draw(values) for name in order if name not in missing or data.draw(st.booleans())}
    complete = completer({name: msgspec.json.encode(each).decode() for name, each in missing.items()}, order)
    whole = {name: (missing | row)[name] for name in order}
    assert complete(b"\0}%b " % msgspec.json.encode(row)) == b"\0}%b " % msgspec.json.encode(whole)


@pytest.mark.parametrize("changes", [{}, {"kind": hooked(lambda _: None), "derived": []}, {"replicated": True}])
@pytest.mark.parametrize(("before", "after"), [(STATE, MORE_STATES), (Literal[1], Literal[1, 2])])
def test_a_new_member_rewrites_no_row(before, after, changes):
    old, new = (shop(("state", each | None, None), SECRET, **changes) for each in (before, after))
    with old.app.test(partitions=2) as test:
        fill(old)
        rows = stored_rows(test)
        assert verdict(test, new).changes == ["Order gains members in `state`. No row is rewritten."]
        for code in new, old, new:
            test.restart(code.app)
            assert stored_rows(test) == rows


@pytest.mark.parametrize(
    ("before", "after", "changes", "reason"),
    [
        (
            [("place", PLACE | None, None)],
            [("place", FLOORED | None, None)],
            {},
            "`place.floor` is in a nested class",
        ),
        ([], [("token", UUID, field(default_factory=uuid4))], {}, "the default of `token` comes from a function"),
        ([], [EUR], {"kind": hooked(lambda _: None), "derived": []}, "a hook or validator may set `currency`"),
        ([], [EUR], {"kind": model("allow")}, "a row may have `currency` as an extra field"),
        ([], [SECRET], {}, "it has encoded fields"),
        ([], [EUR], {"replicated": True}, "it is replicated"),
    ],
)
def test_the_check_says_why_an_addition_needs_a_pass(before, after, changes, reason):
    with (old := shop(*before, **changes)).app.test() as test:
        fill(old, 1)
        assert verdict(test, shop(*after, **changes)).changes == [
            "The rows of Order are migrated.",
            f"The additions to Order need a pass, because {reason}.",
        ]


@pytest.mark.parametrize("history", [None, timedelta(days=1)])
def test_the_next_migration_stores_the_values_and_forgets_them(history):
    def to_cents(currency: str) -> dict:
        return {"cents": {"EUR": 100, "USD": 200}[currency]}

    entries = [Migration(1, "Order", convert=to_cents, renamed={"currency": "unit"}, changes=["cents"])]
    old, migrated = (
        shop(history=history),
        shop(("unit", str, "GBP"), options={"migrations": entries}, history=history),
    )
    with old.app.test(partitions=2) as test:
        fill(old)
        old.charge.call_sync([0])
        for code in shop(EUR, history=history), shop(USD, history=history), migrated:
            test.restart(code.app)
        rows = [*test.rows(migrated.orders), *(migrated.versions.call_sync(0) if history else ())]
        assert {(each.cents, each.unit) for each in rows} == {(100, "EUR")}
        assert not any(each.schema.tables["Order"].missing for each in test._machines)


def test_a_new_row_stays_unset_after_that_has_become_the_default():
    old, new, later = (
        shop(*[("note", str | msgspec.UnsetType, each) for each in defaults], kind=msgspec.defstruct)
        for defaults in ([], ["first"], [msgspec.UNSET])
    )
    with old.app.test(partitions=2) as test:
        fill(old, 2)
        for code in new, later:
            test.restart(code.app)
        later.recreate.call_sync(1)
        assert [each.note for each in test.rows(later.orders)] == ["first", msgspec.UNSET]


def test_rows_that_are_added_during_a_rollback_get_the_default_of_its_fix():
    old, new, fixed = shop(), shop(EUR), shop(USD, ("gift", bool, False))
    with old.app.test(partitions=2) as test:
        fill(old, 3)
        test.restart(new.app)
        new.put.call_sync(new.row(1, 0, "CHF"))
        test.restart(old.app)
        old.charge.call_sync([0, 1])
        old.put.call_sync(old.row(3))
        before = stored_rows(test)
        test.restart(fixed.app)
        assert (stored_rows(test), warnings(test)) == (before, "")
        assert currencies(test, fixed) == ["EUR", "CHF", "EUR", "USD"]


@pytest.mark.parametrize("then", [{}, {"replicated": True}])
def test_partitions_that_got_different_defaults_agree_on_each_row(then):
    old, first, second = rolling.release(), rolling.release(EUR), rolling.release(USD)
    with old.app.test(partitions=3) as test:
        for first_seat in 0, 20:
            for id_ in range(12):
                old.put.call_sync(0, id_, first_seat + id_)
        rolling.restart_one(test, 1, first)
        test.restart(second.app)
        expected = ["EUR" if each == 1 else "USD" for each in owners_in(test)]
        assert {*expected} == {"EUR", "USD"}
        test.restart((code := rolling.release(USD, **then)).app)
        for id_ in range(12):
            code.put.call_sync(id_ // 2, id_, 40 + id_)
        rolling.assert_settled(test, code)
        assert [[each.currency for each in row] for row in code.versions.call_sync(0)] == [
            ["USD", each, each] for each in expected
        ]


@pytest.mark.parametrize("differ", [False, True])
def test_scans_for_values_and_totals_read_each_partitions_missing_values(differ):
    def release(default):
        code = rolling.release(("fee", int, default), ("either", int | str, 0))
        fees = code.table.index("either", totals=["fee"])

        @code.app.query(partition_by="home")
        def sums(home: int) -> list[int]:
            scans = code.table.all().values("fee", "id"), code.ordered.find().values("fee", "either")
            return [fees.find(0).sum("fee"), *(sum(fee for fee, _ in each) for each in scans)]

        return code.app, sums

    with (old := rolling.release()).app.test(partitions=3) as test:
        rolling.fill(old)
        for number in [1] if differ else range(3):
            rolling.restart_one(test, number, rolling.release(("fee", int, 5), ("either", int | str, 0)))
        app, sums = release(7)
        test.restart(app)
        expected = sum(5 if each == 1 or not differ else 7 for each in owners_in(test))
        assert [sums.call_sync(home) for home in rolling.HOMES] == [[expected] * 3] * len(rolling.HOMES)


def test_a_node_with_the_old_code_notices_the_new_field():
    with (old := rolling.release()).app.test(partitions=3) as test:
        rolling.fill(old)
        replica = test._recovered_app(old.app.code, 0).machine
        replica.check_code(is_starting=True)
        rolling.restart_one(test, 0, rolling.release(EUR))
        replica.schema = test._machines[0].schema
        with pytest.raises(IncompatibleCode, match="Newer code has changed the table Row"):
            replica.check_code(is_starting=False)


@pytest.mark.parametrize(
    ("added", "kind"),
    [
        (NOT_TEXT, make_dataclass),
        (NOT_TEXT, model("forbid")),
        (("note", Annotated[int, msgspec.Meta(gt=0)], 0), msgspec.defstruct),
        (("note", Annotated[int, pydantic.Field(gt=0)], 0), model("forbid")),
    ],
)
def test_a_default_that_would_make_rows_unreadable_is_refused(added, kind):
    old, new = shop(kind=kind), shop(added, kind=kind)
    with old.app.test() as test:
        fill(old, 1)
        assert not verdict(test, new).would_start
        with pytest.raises(Rejected, match=r"doesn't fit the new code: .*note"):
            test.restart(new.app)


def test_such_a_default_is_refused_only_if_a_row_gets_it():
    def noted(cents: int) -> dict:
        return {"note": str(cents)}

    noted_place = make_dataclass("Place", [("town", str, ""), NOT_TEXT])
    old, nested = (shop(("place", each | None, None)) for each in (PLACE, noted_place))
    entries = [Migration(1, "Order", convert=noted, changes=["note"])]
    converted = shop(("place", PLACE | None, None), NOT_TEXT, options={"migrations": entries})
    with old.app.test() as test:
        assert verdict(test, shop(("place", PLACE | None, None), NOT_TEXT)).would_start
        fill(old, 40)
        assert verdict(test, nested).would_start
        old.put.call_sync(old.row(40, 0, PLACE("Oslo")))
        assert "Its key is 40." in verdict(test, nested).problems[0]
        test.restart(converted.app)
        assert {each.note for each in test.rows(converted.orders)} == {"0"}


def test_an_index_build_goes_on_through_an_addition(monkeypatch):
    monkeypatch.setattr(migrations, "INDEX_BUILD_ROWS", 1)
    monkeypatch.setattr(migrations, "BACKFILL_ROWS", 1)
    with (old := rolling.release(unique=False)).app.test(partitions=3) as test:
        rolling.fill(old)
        rolling.restart_one(test, 0, rolling.release())
        assert test._machines[0].schema.tables["Row"].backfill
        test.restart((new := rolling.release(EUR)).app)
        rolling.assert_settled(test, new)
        assert new.holder.call_sync(0, 7) == 7


async def add_a_field(engine):
    """Store three rows and a version without `currency`, and deploy it. The sample is a backup of the result."""
    async with opened(old := shop(), engine):
        for id_ in range(3):
            await old.put.call(old.row(id_))
        await old.charge.call([0])
    async with opened(new := shop(EUR), engine):
        await new.put.call(new.row(3, 0, "CHF"))


def test_a_repair_and_its_undo_keep_the_first_default():
    def repair(admin):
        for row, deletes in ({"id": 1, "cents": 9}, False), ({"id": 2}, True):
            assert admin.undo(admin.apply(admin.plan("Order", [row], deletes=deletes)).id) == []
        assert admin.plan("Order", [{"id": 0, "currency": "EUR"}]).preview().unchanged == 1

    async def main():
        await add_a_field(engine := MemoryEngine())
        async with opened(code := shop(USD), engine) as node:
            await administer(node, code, repair)
            return [(await code.versions.call(each))[0] for each in (1, 2)]

    assert [(each.cents, each.currency) for each in run_virtual(main())] == [(0, "EUR")] * 2


def test_stored_missing_values_are_read():
    async def main():
        await restore(read_backup(SAMPLE), engine := MemoryEngine(), on_part=len)
        async with opened(code := shop(USD), engine):
            return [[each.currency for each in await code.versions.call(id_)] for id_ in range(4)]

    assert run_virtual(main()) == [["EUR", "EUR"], ["EUR"], ["EUR"], ["CHF"]]
