"""Tables against SQLite's, and the order of keys against Python's."""

import sqlite3
from datetime import UTC, timedelta, timezone
from random import Random
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from ropewalk import App, Refuse
from ropewalk.app.database.store.keys import descending, encode_key
from tests.app.bank import KINDS, row_type

FIELDS = ("shelf", "slot", "code", "size")
ZONES = st.sampled_from([UTC, timezone(timedelta(hours=14)), timezone(-timedelta(hours=3, minutes=30))])
TEXTS = st.text("\0\1aé\U0001f600", max_size=3)
ORDERED = {
    "numbers": st.integers() | st.decimals(allow_nan=False, allow_infinity=False) | st.booleans(),
    "floats": st.floats(allow_nan=False, allow_infinity=False),
    "text": TEXTS,
    "bytes": st.binary(max_size=3),
    "dates": st.dates(),
    "times": st.times(),
    "naive": st.datetimes(),
    "aware": st.datetimes(timezones=ZONES),
    "durations": st.timedeltas(),
    "uuids": st.uuids(),
    "sequences": st.lists(st.tuples(TEXTS, st.integers(-2, 2)), max_size=2),
}


@pytest.mark.parametrize("kind", ORDERED)
@settings(max_examples=20, deadline=None)
@given(data=st.data())
def test_keys_sort_as_python_sorts_their_values(kind, data):
    values = data.draw(st.lists(ORDERED[kind], min_size=2, max_size=8))
    for a in values:
        for b in values:
            first, second = encode_key(a), encode_key(b)
            assert (first < second, first == second) == (a < b, a == b)
            # Whatever follows in a key, it doesn't change the order.
            assert a >= b or (first + b"\xff" < second and descending(second) + b"\xff" < descending(first))


def shelves(kind):
    """Return an app, a command and a query that return the results of a list of operations, and the table."""
    app = App("shelves")
    item = row_type(kind, "Item", shelf=str, slot=int, code=int | None, size=int)
    items = app.table(item, key=("shelf", "slot"))
    by_code = items.unique("code")
    by_size = items.index("size", where=lambda row: row.slot % 3 != 0)
    largest = items.index("shelf", order="-size")
    computed = items.index(name="computed", key=lambda row: row.slot % 2, order="-size")

    def rows_in(of, shelf, low, high):
        ranges = {
            "all": lambda: items.all(),
            "shelf": lambda: items.find(shelf),
            "sizes": lambda: by_size.between(low, high),
            "from": lambda: by_size.between(low, None),
            "largest": lambda: largest.between((shelf, low), (shelf, high)),
            "odd": lambda: computed.between((1, low), (1, high)),
            "even": lambda: computed.find(0, low),
        }
        return ranges[of]()

    def plain(rows):
        return [[getattr(row, name) for name in FIELDS] for row in rows if row is not None]

    def operate(name, shelf, slot, code, size, of, high, is_reversed, limit):
        rows = rows_in(of, shelf, size, high)
        rows = rows.reversed() if is_reversed else rows
        match name:
            case "add" | "put":
                getattr(items, name)(item(shelf=shelf, slot=slot, code=code, size=size))
            case "delete":
                del items[shelf, slot]
            case "resize":
                items[shelf, slot].size = size
            case "grow":
                for row in rows:
                    row.size += 1
            case "copy":
                for row in rows:
                    if row.slot < 100 and (row.shelf, row.slot + 20) not in items:
                        items.add(item(shelf=row.shelf, slot=row.slot + 20, code=None, size=row.size))
            case "clear":
                for row in rows:
                    if row.slot % 4 == slot % 4:
                        del items[row.shelf, row.slot]
            case "fail":
                raise Refuse("failed")
            case "get":
                return [len(items), *plain([items.get((shelf, slot)), by_code.get(code)])]
            case "list":
                return [rows.count(), plain([rows.first()]), plain(rows)]
            case "pages":
                pages = [rows.page(limit=limit)]
                while pages[-1].next:
                    pages.append(rows.page(after=pages[-1].next, limit=limit))
                return [plain(each.items) for each in pages]
        return None

    @app.command
    def run(operations: list[list[Any]]) -> list[Any]:
        found = []
        for each in operations:
            try:
                found.append(operate(*each))
            except Refuse as refusal:
                if refusal.code == "failed":
                    raise
                found.append(refusal.code)
        return found

    @app.query
    def read(operations: list[list[Any]]) -> list[Any]:
        return [operate(*each) for each in operations]

    return app, run, read, lambda test: plain(test.rows(items))


RANGES = {
    "all": ("1", "shelf, slot"),
    "shelf": ("shelf = :shelf", "slot"),
    "sizes": ("slot % 3 AND size BETWEEN :size AND :high", "size, shelf, slot"),
    "from": ("slot % 3 AND size >= :size", "size, shelf, slot"),
    "largest": ("shelf = :shelf AND size BETWEEN :size AND :high", "size DESC, slot"),
    "odd": ("slot % 2 AND size BETWEEN :size AND :high", "size DESC, shelf, slot"),
    "even": ("NOT slot % 2 AND size = :size", "shelf, slot"),
}
KEY = "shelf = :shelf AND slot = :slot"
INSERT = "INSERT INTO items VALUES (:shelf, :slot, :code, :size)"
CHANGES = {
    "add": INSERT,
    "put": f"{INSERT} ON CONFLICT (shelf, slot) DO UPDATE SET code = :code, size = :size",
    "delete": f"DELETE FROM items WHERE {KEY}",
    "resize": f"UPDATE items SET size = :size WHERE {KEY}",
    "grow": "UPDATE items SET size = size + 1 WHERE {}",
    "copy": "INSERT OR IGNORE INTO items SELECT shelf, slot + 20, NULL, size FROM items WHERE slot < 100 AND {}",
    "clear": "DELETE FROM items WHERE slot % 4 = :slot % 4 AND {}",
}


def in_sqlite(database, name, shelf, slot, code, size, of, high, is_reversed, limit):
    values, (where, order) = {"shelf": shelf, "slot": slot, "code": code, "size": size, "high": high}, RANGES[of]

    def select(rest):
        return [list(row) for row in database.execute(f"SELECT * FROM items WHERE {rest}", values)]

    if name in CHANGES:
        try:
            changed = database.execute(CHANGES[name].format(where), values).rowcount
        except sqlite3.IntegrityError:
            return "exists"
        return "not_found" if name in ("delete", "resize") and not changed else None
    rows = select(f"{where} ORDER BY {order}")[:: -1 if is_reversed else 1]
    return {
        "get": [len(select("1")), *select(KEY), *select("code = :code")],
        "list": [len(rows), rows[:1], rows],
        "pages": [rows[at : at + limit] for at in range(0, len(rows) or 1, limit)],
    }.get(name)


def operation(random):
    name = random.choice([*CHANGES, "add", "add", "put", "get", "list", "list", "pages", "pages"])
    row = random.choice(["a", "ab", "é"]), random.randrange(20), random.choice([None, *range(15)])
    sizes = random.randint(-3, 3), random.choice(list(RANGES)), random.randint(-1, 12)
    return [name, *row, *sizes, random.random() < 0.4, random.choice([1, 3, 17])]


@pytest.mark.parametrize(
    ("seed", "kind", "partitions"),
    [
        *[(seed, kind, 1) for seed, kind in enumerate(KINDS)],
        (1, "dataclass", 2),
        (2, "struct", 8),
    ],
)
def test_random_commands_and_queries_do_what_they_do_in_sqlite(seed, kind, partitions):
    random, (app, run, read, rows_of) = Random(seed), shelves(kind)
    database = sqlite3.connect(":memory:")
    database.execute(
        "CREATE TABLE items (shelf TEXT, slot INT, code INT UNIQUE, size INT, PRIMARY KEY (shelf, slot))"
    )
    with app.test(partitions=partitions) as test:
        for _ in range(60):
            operations = [operation(random) for _ in range(random.randint(1, 10))]
            expected = [in_sqlite(database, *each) for each in operations]
            if random.random() < 0.15:
                database.rollback()
                with pytest.raises(Refuse, match="failed"):
                    run.call_sync([*operations, ["fail", *operations[0][1:]]])
            else:
                database.commit()
                assert run.call_sync(operations) == expected, operations
            reads = [each for each in operations if each[0] not in CHANGES]
            assert read.call_sync(reads) == [in_sqlite(database, *each) for each in reads], reads
            stored = [list(row) for row in database.execute("SELECT * FROM items ORDER BY shelf, slot")]
            assert rows_of(test) == stored, operations
        test.restart()
        assert rows_of(test) == stored
    database.close()
    assert len(stored) > 32
