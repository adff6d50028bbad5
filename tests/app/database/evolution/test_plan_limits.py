"""Changes that a row's types don't show: a plan must not keep their indexes, or skip their check."""

from datetime import date, datetime, timedelta
from decimal import Decimal
from typing import Annotated

import pytest
from msgspec import UNSET, Meta, UnsetType, defstruct
from pydantic import AfterValidator, AwareDatetime, Field, NaiveDatetime

from ropewalk.app import App, Migration
from ropewalk.errors import Rejected
from tests.app.database.evolution.test_convert import NOON, converting
from tests.app.database.evolution.test_matrix import data, model
from tests.app.database.evolution.test_migrations import migrating


@pytest.mark.parametrize(
    ("make", "bounded", "fitting", "misfit"),
    [
        (model, Annotated[Decimal, Field(decimal_places=1)] | None, Decimal(1), Decimal("1.25")),
        (model, Annotated[date, Field(ge=date(1900, 1, 1))], date(1980, 1, 1), date(1800, 1, 1)),
        (model, Annotated[timedelta, Field(lt=timedelta(2))] | None, timedelta(1), timedelta(3)),
        (model, Annotated[Decimal, Field(gt=0)], Decimal(1), Decimal(0)),
        (model, Annotated[bytes, Field(max_length=1)], b"a", b"ab"),
        (model, NaiveDatetime, NOON.replace(tzinfo=None), NOON),
        (model, AwareDatetime, NOON, NOON.replace(tzinfo=None)),
        (data, Annotated[datetime, Meta(tz=False)], NOON.replace(tzinfo=None), NOON),
    ],
)
def test_a_rename_with_a_bound_that_json_schemas_lack_is_checked_on_all_rows(make, bounded, fitting, misfit):
    fee = make(x=type(fitting))
    with (first := migrating(("old", fee))).app.test() as test:
        rows = [first.row(at, fee(x=each)) for at, each in enumerate([fitting] * 99 + [misfit])]
        first.do(lambda: [*map(first.table.add, rows)])
        with pytest.raises(Rejected, match="Its key is 99"):
            test.restart(migrating(("new", make(x=bounded)), Migration(1, "Row", renamed={"old": "new"})).app)


def test_no_validator_changes_a_field_outside_changes():
    def convert(x: Decimal):
        return {"x": x, "n": 2}

    rounded = Annotated[Decimal, AfterValidator(lambda x: round(x, 1))]
    entry = Migration(1, "Row", convert=convert, changes=["n"])
    first, new = App("shop"), App("shop", migrations=[entry])
    row = model("Row", id=int, x=Decimal, n=int)
    before, after = first.table(row), new.table(model("Row", id=int, x=rounded, n=int))

    @first.command
    def add() -> None:
        before.add(row(id=1, x=Decimal("1.25"), n=1))

    with first.test() as test:
        add.call_sync()
        test.restart(new)
        assert [(each.x, each.n) for each in test.rows(after)] == [(Decimal("1.25"), 2)]


def test_an_index_is_rebuilt_if_an_unset_field_gets_a_default():
    def by_note(table):
        return table.index(name="by_note", key=lambda row: row.fee.note or "")

    unset = defstruct("Fee", [("note", str | UnsetType, UNSET)])
    filled = defstruct("Fee", [("note", str, "none")])
    with (first := migrating(("x", int), ("fee", unset), index=by_note)).app.test() as test:
        first.do(lambda: first.table.add(first.row(1, 5, unset())))
        new = migrating(("x", int), ("fee", filled), converting(int, changes=["x"]), index=by_note)
        test.restart(new.app)
        assert new.do(lambda: [each.id for each in new.index.find("none")]) == [1]


@pytest.mark.parametrize(
    ("wide", "narrow", "misfit"),
    [
        (list[int | None] | None, list[int] | None, [None]),
        (dict[str, int | None], dict[str, int] | None, {"a": None}),
    ],
)
def test_a_rename_that_forbids_none_inside_an_optional_container_is_checked_on_all_rows(wide, narrow, misfit):
    with (first := migrating(("old", wide))).app.test() as test:
        rows = [first.row(at, each) for at, each in enumerate([type(misfit)()] * 99 + [misfit])]
        first.do(lambda: [*map(first.table.add, rows)])
        with pytest.raises(Rejected, match="Its key is 99"):
            test.restart(migrating(("new", narrow), Migration(1, "Row", renamed={"old": "new"})).app)
