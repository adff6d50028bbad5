"""`Migration(convert=…)` gets and returns typed values, and `changes=` is enforced."""

from dataclasses import make_dataclass
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from functools import partial
from typing import Annotated, Any, TypedDict

import pytest
from pydantic import AfterValidator

from ropewalk.app import AppUsageError, Migration
from ropewalk.app.database.rows.models.forms import same
from ropewalk.errors import Rejected
from tests.app.database.evolution.test_matrix import AB, BA, INSERTED, MONEY, STATE, data, model, times_100
from tests.app.database.evolution.test_migrations import after, migrating, store

NOON = datetime(2027, 1, 1, 12, tzinfo=UTC)
TOKEN = data("Token", x=int)
COIN = make_dataclass("Coin", [("year", int)], bases=(TOKEN,))


class Span(TypedDict):
    since: date


def converting(hint, function=lambda x: {"x": x}, target="Row", **options):
    def convert(x: hint):
        return function(x)

    return Migration(1, target, convert=convert, **options)


@pytest.mark.parametrize("partitions", [1, 4])
def test_old_fields_are_read_then_renamed_and_dropped_and_then_the_result_is_set(partitions):
    def to_cents(net: Decimal, tax: "Decimal", state: INSERTED, tip: int = 1, *, unit) -> dict:  # noqa: UP037
        return {"cents": round((net + tax) * unit) + tip, "is_due": state is INSERTED.NEW}

    options = {"renamed": {"net": "cents"}, "dropped": ["tax"], "changes": ["cents", "is_due"]}
    entry = Migration(1, "Row", convert=partial(to_cents, unit=100), **options)
    new = migrating(("cents", int), ("is_due", bool), ("state", INSERTED), entry)
    first = migrating(("net", Decimal), ("tax", Decimal), ("state", STATE))
    row = after(first, [Decimal(25), Decimal("4.75"), STATE.NEW], new, partitions=partitions)
    assert row == new.row(1, 2976, True, INSERTED.NEW)


@pytest.mark.parametrize(
    ("stored", "value", "hint", "expected"),
    [
        (STATE, STATE.PAID, int, STATE.PAID.value),
        (dict[STATE, set[date]], {STATE.NEW: {date.max}}, dict[INSERTED, set[date]], {INSERTED.NEW: {date.max}}),
        (list[AB], [AB(1, 2)], list[BA], [BA(a=1, b=2)]),
        (MONEY, MONEY(5), dict, {"x": 5}),
        (datetime | None, None, datetime | None, None),
        (Span, {"since": date.max}, Span, {"since": date.max}),
    ],
)
def test_a_parameter_has_its_annotated_type(stored, value, hint, expected):
    entry = converting(hint, lambda x: {"x": x, "is_same": same(x, expected)})
    row = after(migrating(("x", stored)), [value], migrating(("x", hint), ("is_same", bool), entry))
    assert (row.x, row.is_same) == (expected, True)


@pytest.mark.parametrize(
    ("hint", "value"),
    [
        (Any, {1: (Decimal(5), NOON, {STATE.NEW}), "a": MONEY(5)}),
        (list[str | Decimal], ["5", Decimal(5)]),
        (list[MONEY | TOKEN], [TOKEN(1), MONEY(1)]),
        (TOKEN, COIN(5, 1999)),
    ],
)
def test_a_value_keeps_the_types_that_its_annotation_leaves_open(hint, value):
    new = migrating(("y", hint), converting(hint, lambda x: {"y": x}, dropped=["x"]))
    with (first := migrating(("x", hint))).app.test() as test:
        first.do(lambda: first.table.add(first.row(1, value)))
        test.restart(new.app)
        assert same(test.rows(new.table)[0].y, value)


def test_a_model_s_bytes_arrive_as_bytes_and_a_returned_hash_is_not_hashed_again():
    def double(x: bytes, salted: str) -> dict:
        return {"x": x * 2, "salted": salted}

    fee = model(x=bytes, salted=Annotated[str, AfterValidator(lambda text: f"{text}!")])
    new = migrating(("fee", fee), Migration(1, "Fee", convert=double, changes=["x"]))
    assert vars(after(migrating(("fee", fee)), [fee(x=b"ab", salted="a")], new).fee) == {"x": b"abab", "salted": "a!"}


def test_later_entries_reach_a_returned_instance_and_never_miss_a_dict():
    def deployed(make):
        chain = converting(int, lambda x: {"x": [make(x=x)] * 2}), Migration(2, "Money", convert=times_100)
        return after(migrating(("x", int)), [5], migrating(("x", list[MONEY]), *chain)).x

    assert deployed(MONEY) == deployed(lambda x: {"$ropewalk": "Money", "x": x}) == [MONEY(500)] * 2
    with pytest.raises(Rejected, match="Return an instance"):
        deployed(dict)


@pytest.mark.parametrize("drops_later", [False, True])
def test_the_history_keeps_a_field_that_was_read_until_it_is_dropped(drops_later):
    if drops_later:
        entry = converting(int, lambda x: {"y": x * 100, "x": 0}, dropped=["fax"])
        releases = {(entry,): {"migration 1": {"x": 5}}, (entry, Migration(2, "Row", dropped=["x"])): {}}
    else:
        releases = {(converting(int, lambda x: {"y": x * 100}, dropped=["x", "fax"]),): {}}
    with (first := migrating(("x", int), ("fax", str), history=timedelta(1))).app.test() as test:
        store(first, 5, "555")
        for chain, kept in releases.items():
            fields = [("x", int), ("y", int)] if kept else [("y", int)]
            test.restart((new := migrating(*fields, *chain, history=timedelta(1))).app)
            assert new.do(lambda: [each.before_upgrade for each in new.table.history(1)]) == [kept]


@pytest.mark.parametrize(
    ("entry", "reason"),
    [
        (converting(list), "Decimal in it would arrive as text"),
        (converting(int), "can't read `x`"),
        (converting(list[Decimal], lambda x: x), "returned a list"),
        (converting(list[Decimal], lambda x: x[1]), "Migration 1 fails.*IndexError"),
        (converting(list[Decimal], lambda x: {"z": x}), "`z` of Row would be lost"),
        (converting(list[Decimal], lambda _: {"x": 1}), "doesn't fit"),
        (converting(list[Decimal], lambda _: {"x": []}, changes=[]), "`x`, which is not in its `changes`"),
    ],
)
def test_a_wrong_conversion_refuses_the_deploy(entry, reason):
    with pytest.raises(Rejected, match=reason):
        after(migrating(("x", list[Decimal])), [[Decimal(5)]], migrating(("x", list[Decimal]), entry))


def test_a_missing_field_refuses_the_deploy():
    with pytest.raises(Rejected, match="takes `x`, but this Row has id, y"):
        after(migrating(("y", int)), [5], migrating(("y", int), converting(int)))


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        ({"convert": lambda x: {"x": x}}, "`x` needs an annotation"),
        ({"convert": lambda **fields: fields}, "ordinary parameter"),
        ({"convert": times_100, "changes": "x"}, "list of fields"),
        ({"changes": ["x"]}, "no `convert`"),
    ],
)
def test_an_invalid_declaration_is_refused_even_without_data(options, reason):
    with pytest.raises(AppUsageError, match=reason), migrating(("x", int), Migration(1, "Row", **options)).app.test():
        pass
