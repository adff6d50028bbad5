"""Sums, products and comparisons of decimals are exact, or the statement is refused with a remedy."""

from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal as D
from enum import StrEnum

import duckdb
import pytest

from ropewalk import Refuse
from tests.app.reports.conftest import sql_on

State = StrEnum("State", "OPEN PAID")


@dataclass
class Line:
    price: D
    units: int


@dataclass
class Order:
    id: int
    state: State
    amount: D
    rate: D
    lines: list[Line]
    made: datetime
    text: str = "0.125"


LARGE = D("12345678901234567.89")
MADE = datetime.fromisoformat("2027-01-05 07:00")


@pytest.fixture(scope="module")
def sql():
    with sql_on(
        Order(1, State.OPEN, D("0.13"), D("0.0000000001"), [Line(D(9), 2), Line(D("0.1"), 3)], MADE),
        Order(2, State.PAID, LARGE, D("0.125"), [Line(D(100), 1)], MADE),
    ) as run:
        yield run


@pytest.mark.parametrize(
    ("statement", "parameters", "expected"),
    [
        ("sum(amount) FROM $T", [], LARGE + D("0.13")),
        ("max(amount * 1.19) FROM $T", [], LARGE * D("1.19")),
        ("max(amount * rate) FROM $T", [], LARGE * D("0.125")),
        ("max(abs(-amount) * ?) FROM $T", [D("1.5")], LARGE * D("1.5")),
        ("min(CASE WHEN id = 1 THEN amount * 1.19 ELSE amount END) FROM $T", [], D("0.1547")),
        ("min(coalesce(rate, amount)) FROM $T", [], D("1e-10")),
        ("coalesce(sum(amount), 0.000) FROM $T WHERE id = 1", [], D("0.13")),
        ("count(*) FROM $T WHERE amount = 0.125", [], 0),
        ("count(*) FROM $T WHERE amount IN (0.125, ?)", [D("0.134")], 0),
        ("count(*) FROM $T WHERE amount = '0.130'", [], 1),
        ("count(*) FROM $T WHERE amount BETWEEN ? AND ?", [D("0.131"), LARGE - D("0.001")], 0),
        ("count(*) FROM $T WHERE coalesce(lines[1].price, 0) > 50", [], 1),
        ("sum(line.price * line.units) FROM $T, unnest(lines) AS each(line)", [], D("118.3")),
        ("min(list_sum([l.price * l.units FOR l IN lines])) FROM $T", [], D("18.3")),
        ("max(total) FROM (SELECT sum(amount) OVER (ORDER BY id) AS total FROM $T)", [], LARGE + D("0.13")),
        ("max(CAST(rate AS DECIMAL(10, 2))) FROM $T", [], D("0.13")),
        ("max(round(rate, 1)) FROM $T", [], D("0.1")),
        ("max(rate / 2) FROM $T", [], 0.0625),
        ("avg(amount) FROM $T WHERE id = 1", [], 0.13),
        ("count(*) FROM $T WHERE amount > (SELECT avg(amount) FROM $T)", [], 1),
        ("coalesce(sum(rate), sum(amount)) FROM $T", [], D("0.1250000001")),
        ("min(coalesce(rate::DECIMAL(38, 10), amount::DECIMAL(38, 2))) FROM $T", [], D("1e-10")),
        ("coalesce(sum(amount), ?) FROM $T WHERE 'é' = ?", [D("0.125"), "e"], D("0.125")),
        ("min(CASE WHEN id = ? THEN (amount + 1) * id * rate ELSE amount * id END) FROM $T", [1], D("1.13e-10")),
        ("CASE WHEN count(*) = 1 THEN sum(amount) WHEN true THEN -sum(rate) END FROM $T", [], D("-0.1250000001")),
        ("least(sum(amount), coalesce(sum(rate) * 0.5, sum(rate)), 1) FROM $T", [], D("0.06250000005")),
        ("lag(amount, 1, rate) OVER (ORDER BY id) FROM $T ORDER BY id LIMIT 1", [], D("1e-10")),
        ("sum(amount) AS a FROM $T UNION ALL SELECT sum(rate) FROM $T ORDER BY a LIMIT 1", [], D("0.1250000001")),
        (
            "min(a) FROM (SELECT a FROM (SELECT sum(amount) AS a FROM $T) UNION SELECT 1 UNION SELECT 0.125)",
            [],
            D("0.125"),
        ),
        ("sum(amount)::DECIMAL(38, 3) % 0.007::DECIMAL(38, 3) FROM $T WHERE id = 1", [], D("0.004")),
        ("list_product([rate, 2]::DOUBLE[]) FROM $T WHERE id = 2", [], 0.25),
        ("list_stddev_pop([rate, rate]) FROM $T WHERE id = 2", [], 0.0),
        ("7 / 2", [], 3),
        ("max(amount / 0) FROM $T", [], None),
        ("count(*) FROM $T WHERE 'é' != ? AND state = ?", ["'; --", State.PAID], 1),
        ("min(state) FROM $T WHERE state > 'a' AND state LIKE 'p%' AND made >= '2027-01-05'", [], "paid"),
    ],
)
def test_a_result_is_exact_or_a_float(sql, statement, parameters, expected):
    [(value,)] = sql("SELECT " + statement.replace("$T", '"Order"'), *parameters)
    assert (value, type(value)) == (expected, type(expected))


@pytest.mark.parametrize(
    ("statement", "parameters", "remedy"),
    [
        ("amount = '0.125' FROM $T", [], "as a number, not as text"),
        ("amount IN (?) FROM $T", ["0.125"], "as a number, not as text"),
        ("id = '1.4' FROM $T", [], "as a number, not as text"),
        ("amount = text FROM $T", [], "CAST"),
        ("[sum(rate)] FROM $T UNION ALL SELECT [sum(amount)] FROM $T", [], r"DECIMAL\(38, 10\)"),
        ("* FROM (SELECT sum(amount) FROM $T) UNION SELECT sum(rate) FROM $T", [], r"DECIMAL\(38, 10\)"),
        ("sum(amount) % 0.007 FROM $T", [], r"DECIMAL\(38, 3\)"),
        ("median(lines[1].units::DECIMAL(19, 0)) FROM $T", [], "quantile_disc"),
        ("CAST(amount AS REAL) FROM $T", [], "Use DOUBLE"),
        ("rate::DECIMAL FROM $T", [], "Give its size"),
        ("amount * ? FROM $T", [1.19], "Pass a Decimal"),
        ("amount > 1e2 FROM $T", [], "without an exponent"),
        ("[l.price * 1e0 FOR l IN lines] FROM $T", [], "without an exponent"),
        ("amount + ? FROM $T", [D("1." + "1" * 40)], "Round it"),
        ("product(amount) FROM $T", [], "cast its operand"),
        ("list_product([amount, rate]) FROM $T", [], "cast its operand"),
        ("median(amount) FROM $T", [], "quantile_disc"),
        ("amount * amount * amount FROM $T", [], "too large for its type"),
        ("coalesce(lines->>'$[0].price', '0') > '50' FROM $T", [], r"lines\[1\].price"),
        ("value FROM $T, json_each(lines)", [], "unnest"),
        ("made > '2027-01-05T09:00:00+02:00' FROM $T", [], "TIMESTAMPTZ"),
        ('sum("amuont") FROM $T', [], "amuont.* not found"),
        ("1 FROM $T WHERE state = 'PAID'", [], "never 'PAID'. Its values are 'open', 'paid'"),
        ("1 FROM (SELECT state AS s FROM $T) WHERE s NOT IN (?, 'payed')", ["open"], "never 'payed'"),
        ("1 FROM Orders", [], "no table orders. Use one of Order"),
        ("1 FROM Order", [], 'write "Order" in double quotes'),
        ("?, ?", [1], "got 1 parameters"),
        ("1 FROM $T WHERE made < now()", [], r"app.now\(\)"),
        ("current_date", [], r"app.now\(\)"),
        ("current_timestamp", [], r"app.now\(\)"),
        ("sum(made - made) FROM $T", [], r"sum\(epoch"),
    ],
)
def test_what_would_be_wrong_is_refused(sql, statement, parameters, remedy):
    with pytest.raises(Refuse, match=remedy) as refused:
        sql("SELECT " + statement.replace("$T", '"Order"'), *parameters)
    assert (refused.value.code, refused.value.status) == ("invalid_sql", 422)


def test_a_union_with_more_places_keeps_its_integer_divisions(sql):
    statement = """SELECT 7 AS n, n / 2, 7 / (2 * (1)) UNION ALL SELECT sum(amount), 0, sum(amount) FROM "Order"
        UNION ALL SELECT 0.125, 0, 0.125 ORDER BY 1"""
    total = LARGE + D("0.13")
    assert sql(statement) == [(D("0.125"), 0, D("0.125")), (7, 3, 3), (total, 0, total)]


def test_a_choice_with_more_places_can_be_grouped_and_ordered_by(sql):
    choice = "CASE WHEN id = 1 THEN amount * id * rate ELSE amount * id END"
    statement = f'SELECT {choice} AS net, count(*) FROM "Order" GROUP BY net ORDER BY net'
    assert sql(statement) == [(D("0.13e-10"), 1), (2 * LARGE, 1)]


def test_a_parameter_that_is_no_value_of_an_enum_finds_nothing(sql):
    statement = """SELECT count(*) FROM "Order" WHERE $1 = 'all' OR state = $1"""
    assert [sql(statement, each) for each in ("all", "paid", "payed")] == [[(2,)], [(1,)], [(0,)]]


def test_each_item_of_a_long_list_is_checked(sql):
    statement = 'SELECT count(*) FROM "Order" WHERE amount IN ?'
    assert sql(statement, [D(each) / 100 for each in range(5_000)]) == [(1,)]
    assert sql(statement, [*map(D, range(5_000)), D("0.134"), D(7)]) == [(0,)]
    with pytest.raises(Refuse, match="Round it"):
        sql(statement, [*map(D, range(5_000)), D("1." + "1" * 40), D(7)])


def test_no_macro_reads_the_clock(sql):
    query = r"""SELECT function_name, len(parameters) FROM duckdb_functions()
        WHERE regexp_matches(macro_definition, 'current_(timestamp|date|time|local)|now\(|today\(')"""
    macros = duckdb.connect().execute(query).fetchall()
    assert ("ago", 1) in macros
    for name, count in macros:
        with pytest.raises(Refuse, match="clock"):
            sql(f"SELECT {name}({', '.join(['INTERVAL 1 DAY'] * count)})")


@pytest.mark.parametrize("zone", ["BST", "ist", "CST", "NST"])
def test_an_ambiguous_zone_is_refused(sql, zone):
    statement = "SELECT hour(TIMESTAMPTZ '2026-07-01 20:00:00Z' AT TIME ZONE ?)"
    assert [sql(statement, each) for each in ("europe/london", "JST")] == [[(21,)], [(5,)]]
    with pytest.raises(Refuse, match="several time zones"):
        sql(statement, zone)
