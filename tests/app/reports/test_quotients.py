"""A quotient that is rounded or compared gives what Python's `Decimal` gives."""

from dataclasses import dataclass
from datetime import timedelta
from decimal import ROUND_FLOOR, ROUND_HALF_UP
from decimal import Decimal as D

import pytest

from tests.app.reports.conftest import sql_on


@dataclass
class Bill:
    id: int
    amount: D
    cents: int
    share: float
    worked: timedelta


BILLS = [Bill(n, D(91_000 + n).scaleb(-2), 91_000 + n, 0.5, timedelta(hours=3)) for n in range(300)]


@pytest.fixture(scope="module")
def sql():
    with sql_on(*BILLS) as run:
        yield run


def rounded(number, unit="0.01", rule=ROUND_HALF_UP):
    return float(number.quantize(D(unit), rule))


@pytest.mark.parametrize(
    ("expression", "exact"),
    [
        ("round(amount / 2, 2)", lambda a: rounded(a / 2)),
        ("round(-amount / 2, 2)", lambda a: rounded(-a / 2)),
        ("round(amount * 19 / 100, 2)", lambda a: rounded(a * 19 / 100)),
        ("round(amount / 100 * 15, 2)", lambda a: rounded(a * 15 / 100)),
        ("round(amount / 30 * 15, 2)", lambda a: rounded(a / 2)),
        ("round(5 * (amount / 30) * 3, 2)", lambda a: rounded(a / 2)),
        ("floor(amount / 3 * 300)", lambda a: float(a * 100)),
        ("ceil(amount / 0.03 * (id - id + 3))", lambda a: float(a * 100)),
        ("amount / 3 * 3 = amount", lambda _: True),
        ("round(cents / 7 * 7 + amount / 3 * 0)", lambda a: float(int(a * 100) // 7 * 7)),
        ("round(amount / 4 / 0.5, 2)", lambda a: rounded(a / 2)),
        ("round((amount / 4) * (8.0 / 4), 2)", lambda a: rounded(a / 2)),
        ("round(cents / 200.0, 2)", lambda a: rounded(a / 2)),
        ("round(round(amount / 2, 2) * 1.5, 2)", lambda a: rounded(D(str(rounded(a / 2))) * D("1.5"))),
        ("round(CASE WHEN id >= 0 THEN amount / 2 ELSE amount * id END, 2)", lambda a: rounded(a / 2)),
        ("round(coalesce(amount / 0, amount / 2), 2)", lambda a: rounded(a / 2)),
        ("round((SELECT sum(b.amount) / 2 FROM Bill b WHERE b.id = Bill.id), 2)", lambda a: rounded(a / 2)),
        ("round(avg(amount) OVER (ORDER BY id ROWS 1 PRECEDING), 2)", lambda a: float(a)),
        ("floor(amount / 0.05)", lambda a: rounded(a * 20, "1", ROUND_FLOOR)),
        ("CAST(amount / 2 AS DECIMAL(12, 2))", lambda a: D(str(rounded(a / 2)))),
        ("amount / 10 = amount * 0.1", lambda _: True),
        ("[round(each / 2, 2) FOR each IN [amount]]", lambda a: [rounded(a / 2)]),
        ("round(amount / 2, 2) || ' EUR'", lambda a: f"{rounded(a / 2)} EUR"),
        ("cents / 7", lambda a: int(a * 100) // 7),
        ("amount / 3", lambda a: float(a) / 3),
    ],
)
def test_each_row_gets_the_exact_result_in_its_usual_type(sql, expression, exact):
    values = [value for (value,) in sql(f"SELECT {expression} FROM Bill ORDER BY id")]
    assert [(each, type(each)) for each in values] == [(right := exact(b.amount), type(right)) for b in BILLS]


@pytest.mark.parametrize(
    "statement",
    [
        "SELECT round(half, 2) FROM (SELECT id, amount / ? AS half FROM Bill) ORDER BY id",
        "WITH t(id, half) AS (SELECT id, amount / ? FROM Bill) SELECT round(half, 2) FROM t ORDER BY id",
        "SELECT r FROM (SELECT id, amount / ? AS half, round(half, 2) AS r FROM Bill) ORDER BY id",
        "SELECT round(amount / $1, 2) FROM Bill GROUP BY amount / $1 ORDER BY min(id)",
        "SELECT round(amount / $1 * 1, 2) FROM Bill GROUP BY amount / $1 ORDER BY min(id)",
        "SELECT round(sum(amount) / 6 * (? + 1), 2) AS r FROM Bill GROUP BY id ORDER BY id",
        "SELECT round(sum(amount) / ?, 2) FROM Bill GROUP BY id HAVING avg(amount) > 1 ORDER BY id",
        """SELECT round(h, 2) FROM (SELECT id, amount / $1 AS h FROM Bill WHERE id < 9
           UNION ALL SELECT id, amount * 1.000 / $1 FROM Bill WHERE id >= 9) ORDER BY id""",
    ],
)
def test_a_quotient_is_exact_wherever_it_is_rounded(sql, statement):
    assert sql(statement, 2) == [(rounded(each.amount / 2),) for each in BILLS]


@pytest.mark.parametrize(
    ("statement", "expected"),
    [
        ("median(round(amount / 2, 2)) FROM Bill WHERE id < 2", 455.005),
        ("median(r) FROM (SELECT round(amount / 2, 2) AS r FROM Bill WHERE id < 2)", 455.005),
        ("quantile_cont(floor(amount / 0.01), 0.25) FROM Bill WHERE id < 2", 91_000.25),
        ("percentile_cont(0.5) WITHIN GROUP (ORDER BY round(amount / 1, 2)) FROM Bill WHERE id < 2", 910.005),
        ("round(median(amount / 1), 2) FROM Bill WHERE id < 2", 910.01),
    ],
)
def test_a_median_of_quotients_loses_no_places(sql, statement, expected):
    assert sql(f"SELECT {statement}") == [(pytest.approx(expected, abs=1e-9),)]


def test_parameters_keep_their_places_when_a_factor_moves_before_its_divisor(sql):
    assert sql("SELECT round(amount / ? * ?, 2) FROM Bill WHERE id = ?", 30, 15, 3) == [(455.02,)]


def test_an_average_of_integers_rounds_as_in_postgresql(sql):
    assert sql("SELECT round(avg(CASE WHEN id = 0 THEN 2 ELSE 1 END), 2) FROM Bill WHERE id < 200") == [(1.01,)]


@pytest.mark.parametrize(
    ("expression", "expected"),
    [
        ("round(amount / share, 1)", 1820.0),
        ("round(amount / 2 * share, 1)", 227.5),
        ("amount / 2 > 1e2", True),
        ("amount / 1000000000000000 > 0", True),
        ("round(sum(amount * 100000000000000000000) OVER () / 91)", 1e21),
        ("round(778.05 / 2, 2)", 389.03),
        ("round(100.0 * count(*) / 3200, 4)", 0.0313),
        ("worked / 2", timedelta(minutes=90)),
        ("worked / (7 / 2) / 2", timedelta(minutes=30)),
    ],
)
def test_other_divisions_work(sql, expression, expected):
    assert sql(f"SELECT {expression} FROM Bill WHERE id = 0") == [(expected,)]
