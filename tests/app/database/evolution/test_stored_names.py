"""Migrations reach fields that have another name in JSON."""

from datetime import timedelta
from types import SimpleNamespace

import msgspec
import pytest
from pydantic import Field, create_model

from ropewalk import App
from ropewalk.app.errors import AppUsageError
from ropewalk.errors import Rejected

pytestmark = pytest.mark.usefixtures("table_options")


def struct(field, rename="camel", key="id"):
    return msgspec.defstruct("Fee", [(key, int), (field, int, 0)], rename=rename)


def storing(row, **changes):
    app, seen = App("shop"), []
    table = app.table(row, **changes)

    @app.command
    def note(fee: row) -> None:
        seen.append(fee)

    @app.command
    def add(fee: row, keep: bool = True) -> None:
        note.using(after=timedelta(hours=1)).enqueue(table.add(fee) if keep else fee)

    return SimpleNamespace(**locals())


def copies_after(first, value, second, *, keep=True):
    with first.app.test() as test:
        first.add.call_sync(value, keep)
        test.restart(second.app)
        test.advance(hours=2)
        return second.seen + test.rows(second.table)


OLD, NEW = struct("net_fee"), struct("net_price")


@pytest.mark.parametrize("keep", [True, False])
@pytest.mark.parametrize(
    ("old", "new", "changes"),
    [
        (OLD, NEW, {"renamed": {"netFee": "net_price"}}),
        (OLD, NEW, {"renamed": {"netFee": "netPrice"}}),
        (struct("net_fee", None), OLD, {"renamed": {"net_fee": "netFee"}}),
        (struct("x"), struct("y", {"y": "x"}), {"renamed": {"x": "y"}}),
        (OLD, struct("net_fee", key="fee_id"), {"renamed": {"id": "fee_id"}, "key": "fee_id"}),
    ],
)
def test_a_rename_reaches_rows_and_their_copies(old, new, changes, keep):
    assert copies_after(storing(old), old(1, 5), storing(new, **changes), keep=keep) == [new(1, 5)] * (1 + keep)


@pytest.mark.parametrize("changes", [{"renamed": {"net_fee": "net_price"}}, {"dropped": ["net_fee"]}])
def test_an_old_name_must_be_the_stored_one(changes):
    with pytest.raises(Rejected, match="is stored as `netFee`"):
        copies_after(storing(OLD, history=timedelta(1)), OLD(1, 5), storing(NEW, **changes), keep=False)


def test_a_field_that_is_still_stored_cannot_be_dropped():
    with pytest.raises(AppUsageError, match="still has the field `netFee`"):
        storing(OLD, dropped=["netFee"])


def test_a_private_field_is_private_under_its_former_name():
    code = storing(NEW, renamed={"netFee": "net_price"}, private=["net_price"]).app.code
    assert "netFee" in code.tables["Fee"].private_names


@pytest.mark.parametrize(
    ("row", "stored", "other"),
    [
        (OLD, "netFee", "net_fee"),
        (create_model("Fee", id=(int, ...), net_fee=(int, Field(0, alias="netFee"))), "net_fee", "netFee"),
    ],
)
def test_an_upgrade_may_set_a_field_by_its_other_name(row, stored, other):
    def cents(fields):
        return {**fields, other: fields[stored] * 100}

    copies = copies_after(storing(row), row(id=1, **{other: 5}), storing(row, upgrade=cents))
    assert [each.net_fee for each in copies] == [500, 500]
