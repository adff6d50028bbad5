"""An app whose indexes keep every kind of totals, and whose functions compare them with loops over the same rows."""

from collections import defaultdict
from dataclasses import dataclass
from datetime import datetime, timedelta
from decimal import Decimal, localcontext
from types import SimpleNamespace

from ropewalk import App, Refuse
from ropewalk.app import Migration

STATES, DAYS, CUSTOMERS = "abc", range(4), range(4)


@dataclass
class Customer:
    id: int
    until: datetime | None = None


@dataclass
class Order:
    id: int
    customer: int
    state: str
    day: int | None
    euros: Decimal | None
    units: int
    tags: list[int]
    until: datetime | None = None


def doubled(units: int) -> dict:
    return {"units": 2 * units}


def region(order):
    return (order.state, order.units) if order.units % 2 else (order.state,)


def summed(rows, field):
    with localcontext(prec=1_000):
        return sum((getattr(each, field) or 0 for each in rows), Decimal(0) if field == "euros" else 0)


def sales(*, migrations=0, has_totals=True, is_replicated=False, version=1):
    steps = [Migration(1 + each, "Order", convert=doubled, changes=["units"]) for each in range(migrations)]
    app = App("sales", migrations=steps, schema_version=version)
    customers = app.table(Customer, expires="until")
    orders = app.table(
        Order,
        references={"customer": customers},
        on_delete={"customer": "cascade"},
        expires="until",
        replicated=is_replicated,
    )
    by_day = orders.index("state", "day", totals=["euros", "units"] if has_totals else None)
    newest = orders.index("state", order="-day", name="newest", totals=["euros"])
    by_tag = orders.index(each="tags", totals=["units"])
    by_region = orders.index(name="by_region", key=region, where=lambda order: order.day != 0, totals=["euros"])

    def ranges():
        """Yield ranges, each with the function that gives its rows' groups."""
        for rows in by_day.find(), by_day.find("a", 1), by_day.between(("a", 2), ("c", 1)):
            yield rows, (lambda order: (order.state, order.day)) if has_totals else None
        for rows in newest.find("b"), newest.between(("a", 1), ("a", 2)), newest.between(("a", 2), ("c", None)):
            yield rows, lambda order: (order.state,)
        yield by_tag.find(1), lambda _: (1,)
        yield by_tag.between(1, 2), None
        yield by_region.find(), region

    def compare():
        """Return the number of rows in all ranges."""
        count = 0
        for rows, key_of in ranges():
            listed = list(rows)
            count += len(listed)
            expected = len(listed), summed(listed, "euros"), summed(listed, "units")
            answers = rows.count(), rows.sum("euros"), rows.sum("units")
            assert repr(answers) == repr(expected), (answers, expected)
            if key_of is not None:
                groups = defaultdict(list)
                for each in listed:
                    groups[key_of(each)].append(each)
                stored = list(rows.groups())
                assert sorted((each.key for each in stored), key=repr) == sorted(groups, key=repr)
                for each in stored:
                    sums = {field: summed(groups[each.key], field) for field in each.sums}
                    assert repr((each.count, each.sums)) == repr((len(groups[each.key]), sums))
        return count

    def store(order):
        if order.customer not in customers:
            customers.add(Customer(order.customer))
        orders.put(order)

    @app.command
    def load(order: Order) -> None:
        store(order)

    @app.command(timeout_s=60)
    def change(steps: list[tuple[str, Order]]) -> None:
        for action, order in steps:
            if action == "compare":
                compare()
            elif action == "refuse":
                raise Refuse("unwanted")
            elif action == "put" or (row := orders.get(order.id)) is None:
                store(order)
            elif action == "price":
                row.euros = order.euros
            elif action == "move":
                row.state, row.tags = order.state, order.tags
            elif action == "delete":
                del orders[order.id]
            elif action == "cascade":
                del customers[row.customer]
            else:
                expiring = row if action == "expire" else customers[row.customer]
                expiring.until = app.now() + timedelta(milliseconds=order.id)

    @app.command
    def clear() -> None:
        for each in customers:
            del customers[each.id]

    @app.query
    def audit() -> int:
        return compare()

    @app.query
    def revenue() -> Decimal:
        return newest.find().sum("euros")

    @app.query
    def all_orders() -> list[Order]:
        return list(orders)

    return SimpleNamespace(**locals())
