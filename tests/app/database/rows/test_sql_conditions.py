"""A condition has the value that SQLite gives it, or is not accepted."""

import random
import sqlite3
from contextlib import closing
from types import SimpleNamespace

import pytest

from ropewalk.app.database.rows.validators.sql_conditions import SqlExpression, UnsupportedSql, parse_condition

KINDS = {"a": "number", "length": "number", "rate": "float", "name": "text", "paid": "boolean"}
COLUMNS = {name: SqlExpression("field", (name,), kind) for name, kind in KINDS.items()}
VALUES = {"number": [-1, 0, 1, 2], "float": [0.1, 2.0], "text": ["", "a", "A", "é's"], "boolean": [True, False]}
GRAMMAR = {
    "C": "paid|paid = TRUE|C AND C|C or C|NOT C|( C )|N O N|rate O N|rate O 0.1|name = T|name <> T|name IN ( T , T )|"
    "N NOT IN ( N , N )|N BETWEEN N AND N|N not between N and N|N IS NULL|name IS NOT NULL|( C ) O ( C )",
    "N": 'a|"a"|length|1|2|0.5|- N|N + N|N - N|N * N|( N )|LENGTH(name)',
    "O": "=|<>|!=|<|<=|>|>=",
    "T": "''|'a'|'é''s'",
}


def generated(chance, word, depth=5):
    if word not in GRAMMAR:
        return word
    rule = chance.choice(GRAMMAR[word].split("|")[: None if depth > 0 else 2])
    return " ".join(generated(chance, each, depth - 1) for each in rule.split())


def test_generated_conditions_agree_with_sqlite():
    chance, source = random.Random(1), ", ".join(f":{name} AS {name}" for name in KINDS)
    with closing(sqlite3.connect(":memory:")) as database:
        for _ in range(500):
            condition = parse_condition(text := generated(chance, "C"), COLUMNS)
            for _ in range(5):
                row = {name: chance.choice([None, *VALUES[kind]]) for name, kind in KINDS.items()}
                [(expected,)] = database.execute(f"SELECT {text} FROM (SELECT {source})", row)
                assert condition.value_in(SimpleNamespace(**row)) == expected, (text, row)


@pytest.mark.parametrize(
    "text",
    [
        *("", "a", "a >", "a / 2 > 0", "a > 1 --1", "a = '1'", "paid = 1", "0 < a < 2", "rate + 1 > 0", "b > 0"),
        *("name < 'b'", "name LIKE 'a'", "name = 'a' COLLATE NOCASE", "name = '", "paid NOT", "a IN (1, NULL)"),
    ],
)
def test_other_conditions_are_not_accepted(text):
    with pytest.raises(UnsupportedSql):
        parse_condition(text, COLUMNS)
