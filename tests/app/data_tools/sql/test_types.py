"""`ropewalk sql` gives the same exact answers at a node and on a SQLite mirror."""

from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal, localcontext
from random import Random

import click
import pytest

from ropewalk import App
from ropewalk.errors import Rejected
from tests.app.data_tools.sql.conftest import Target, selected
from tests.app.data_tools.test_export import run
from tests.cli.running import running
from tests.support import patient_httpx as httpx


@dataclass
class Line:
    price: Decimal
    units: int


@dataclass
class Sale:
    id: int
    amount: Decimal
    count: int
    made: datetime
    lines: list[Line]
    fees: dict[str, Decimal]


app = App("sales")
sales = app.table(Sale)


@app.command
def sell(rows: list[Sale]) -> None:
    for each in rows:
        sales.add(each)


AMOUNTS = [
    *(Decimal(cents) / 3 for cents in range(3, 30)),
    *(Decimal(10**7) + Decimal(n).scaleb(-20) for n in range(9)),
]
"""Many of them are closer to each other than doubles are."""
Random(1).shuffle(AMOUNTS)


@pytest.fixture(scope="module")
def places(tmp_path_factory):
    mirror = Target(tmp_path_factory.mktemp("types") / "mirror.db")
    rows = [
        {
            "id": number,
            "amount": str(amount),
            "count": 2**64 + number,
            "made": f"2027-01-05T09:{number:02}:00+02:00",
            "lines": [{"price": f"{9 + 91 * (number % 2)}.10", "units": 3}],
            "fees": {"tip": "0.1"} if number < 3 else {},
        }
        for number, amount in enumerate(AMOUNTS)
    ]
    with running("serve", f"{__name__}:app", "--engine", "memory:") as server:
        assert httpx.post(f"{server.url}/commands/sell", json={"rows": rows}).is_success
        assert run("mirror", "--once", "--url", server.url, "--to", mirror.url).exit_code == 0
        yield {"node": {"url": server.url}, "mirror": {"mirror": mirror.place}}


@pytest.fixture(params=["node", "mirror"])
def sql(request, places):
    return lambda statement, **options: selected(statement, **places[request.param], **options)


def test_decimals_that_no_double_tells_apart_sort_and_add_exactly(sql):
    assert [each for [each] in sql("SELECT amount FROM Sale ORDER BY coalesce(amount, 0)")] == sorted(AMOUNTS)
    with localcontext(prec=100):
        assert sql("SELECT sum(amount), max(count) FROM Sale") == [[sum(AMOUNTS), 2**64 + len(AMOUNTS) - 1]]


def test_nested_decimals_are_numbers(sql):
    statement = """SELECT count(*) FILTER (coalesce(line.price, 0) > 50), sum(line.price * line.units),
        sum(fees['tip']) FROM Sale, unnest(lines) AS each(line)"""
    assert sql(statement) == [[18, Decimal("109.2") * 3 * 18, Decimal("0.3")]]
    with pytest.raises((Rejected, click.ClickException), match=r"lines\[1\].price"):
        sql("SELECT id FROM Sale WHERE coalesce(lines->>'$[0].price', '0') > '50'")


def test_times_compare_as_instants_and_show_their_zone_to_programs(sql):
    statement = "SELECT max(made) + INTERVAL 1 DAY, true, 1e999 FROM Sale WHERE made <= '2027-01-05T08:01:00+01:00'"
    assert sql(statement) == [["2027-01-06 07:01:00+00:00", 1, float("inf")]]
    assert sql(statement, with_zones=False)[0][0] == "2027-01-06 07:01:00"
