"""The result of a step keeps its types, with or without a return annotation."""

from dataclasses import dataclass, make_dataclass
from datetime import UTC, date, datetime
from decimal import Decimal
from enum import Enum
from typing import Any
from uuid import UUID

import pytest
from pydantic import BaseModel

from ropewalk import App, Flow, Refuse, this_step
from ropewalk.app import Migration
from ropewalk.errors import Failed
from ropewalk.testing.virtual_time import run_virtual
from tests.app.node.effects.journals import virtual_node


class Carrier(Enum):
    POST = 1


@dataclass
class Quote:
    price: Decimal
    extra: Any = None


class Depot(BaseModel):
    id: str


def quoting(value, annotation, seen, *, migrations=()):
    app = App("shop", migrations=migrations)

    async def quote():
        seen.append("called")
        return value

    quote.__annotations__ = {"return": annotation} if annotation else {}

    async def withdraw() -> None:
        seen.append(this_step().result)

    @app.workflow
    async def order(flow: Flow) -> None:
        result = await flow.do(quote, undo=withdraw)
        await flow.sleep(60)
        seen.append(result)
        raise Refuse("late")

    return app, order


@pytest.mark.parametrize(
    ("value", "annotation"),
    [
        (Decimal("12.50"), None),
        ((date(2027, 1, 1), UUID(int=1), b"\xff", {1}, Carrier.POST), None),
        ({1: datetime(2027, 1, 1, tzinfo=UTC)}, dict),
        ({"price": Decimal(1), "$ropewalk": "text"}, dict[str, Any]),
        ([Quote(Decimal(1)), Depot(id="a")], list),
        (Quote(Decimal(1), Decimal(2)), Quote),
        ({"plain": [1, 2.5, None, "12"]}, None),
        (float("inf"), None),
        ({(1, 2): 3}, None),
        ((Decimal(1),), list),
    ],
)
def test_a_steps_result_keeps_its_types_after_a_restart(value, annotation):
    app, order = quoting(value, annotation, seen := [])
    with app.test() as test:
        order.start_sync()
        test.restart(quoting(value, annotation, seen)[0])
        test.advance(minutes=2)
    assert repr(seen) == repr(["called", value, value])


@pytest.mark.parametrize(
    ("value", "extra"), [({"price": "1"}, None), ({"price": Decimal(1)}, None), (Quote(1, date.min), date.min)]
)
def test_a_result_with_an_untyped_field_still_gets_its_annotated_types(value, extra):
    app, order = quoting(value, Quote, seen := [])
    with app.test() as test:
        order.start_sync()
        test.advance(minutes=2)
    assert repr(seen[1]) == repr(Quote(Decimal(1), extra))


def test_a_migration_reaches_an_object_in_an_untyped_result(monkeypatch):
    app, order = quoting([Quote(Decimal(1))], None, seen := [])
    with app.test() as test:
        order.start_sync()
        renamed = make_dataclass("Quote", [("cost", Decimal)], namespace={"__module__": __name__})
        renamed.__module__ = __name__
        monkeypatch.setitem(globals(), "Quote", renamed)
        migration = Migration(1, "Quote", renamed={"price": "cost"}, dropped=["extra"])
        deployed, _ = quoting(None, None, seen, migrations=[migration])
        deployed.table(renamed, key="cost")
        test.restart(deployed)
        test.advance(minutes=2)
    assert seen[1] == [renamed(Decimal(1))]


class Label(str):
    __slots__ = ()

    def __new__(cls, carrier, number):
        return super().__new__(cls, f"{carrier}-{number}")


@pytest.mark.parametrize(
    ("value", "annotation"),
    [(object(), None), (Label("post", 1), None), ("text", int), ({"price": 1, "extra": Decimal(1)}, Quote)],
)
def test_a_result_that_cant_be_restored_stops_the_run_without_a_repeat(value, annotation):
    app, order = quoting(value, annotation, seen := [])

    async def main():
        async with virtual_node(app):
            with pytest.raises(Failed, match="is stuck"):
                await order.call()

    run_virtual(main())
    assert seen == ["called"]


def test_an_undo_may_return_a_value_that_cant_be_restored():
    app = App("shop")
    effects = []

    def ship():
        effects.append("shipped")

    def recall():
        effects.append("recalled")
        return Label("post", 1)

    @app.workflow
    async def order(flow: Flow) -> None:
        await flow.do(ship, undo=recall)
        raise Refuse("unpaid")

    with app.test(), pytest.raises(Refuse, match="unpaid"):
        order.call_sync()
    assert effects == ["shipped", "recalled"]
