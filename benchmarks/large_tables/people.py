"""Bulk work on a table with rows of 200 bytes, in an embedded app or in SQLite. Release 0.4.0 can run it too.

    python -m benchmarks.large_tables.people load|read|index|sqlite FOLDER ROWS PARTITIONS

It checks the answers, and prints the microseconds for each row as JSON. Both sides sync each thousand rows, and make
the same Python objects.
"""

import asyncio
import json
import logging
import sqlite3
import sys
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from random import Random
from typing import Any

from ropewalk import App

BATCH_ROWS = 1_000
READS_PER_QUERY = 100
_QUERIES = 400
_CITIES = 50_021
_DEADLINE_S = 600

app = App("people")
_took_us: dict[str, float] = {}


@dataclass
class Person:
    """A row."""

    id: int
    email: str
    city: str
    balance: int
    note: str


people = app.table(Person)


def batch(first: int) -> list[Person]:
    """Return consecutive rows. Their cities are scattered, and their balances are their ids."""
    ids = range(first, first + BATCH_ROWS)
    return [Person(each, f"p{each}@example.org", f"city {each * 7_919 % _CITIES}", each, "n" * 100) for each in ids]


@app.command
def add_batch(first: int) -> None:
    """Insert a batch."""
    for person in batch(first):
        people.add(person)


@app.command
def annotate(ids: list[int]) -> None:
    """Change some rows."""
    for each in ids:
        people[each].note = "m" * 100


@app.query
def balance_of(ids: list[int]) -> int:
    """Add up some rows."""
    return sum(people[each].balance for each in ids)


@app.query
def total() -> int:
    """Add up all rows."""
    return sum(person.balance for person in people)


def check(answer: int, expected: int) -> None:
    """Raise AssertionError for a wrong answer."""
    if answer != expected:
        raise AssertionError(f"The answer is {answer}, not {expected}.")


@contextmanager
def _timed(name: str, rows: int) -> Iterator[None]:
    began_s = time.perf_counter()
    yield
    _took_us[name] = (time.perf_counter() - began_s) / rows * 1e6


def _random_ids(rows: int) -> list[list[int]]:
    return [Random(seed).sample(range(rows), READS_PER_QUERY) for seed in range(_QUERIES)]


async def _load(folder: str, rows: int, partitions: int) -> None:
    async with app.open(f"sqlite:{folder}", partitions=partitions):
        with _timed("import", rows):
            for first in range(0, rows, BATCH_ROWS):
                await add_batch.using(deadline_s=_DEADLINE_S).call(first)


async def _read(folder: str, rows: int, partitions: int) -> None:
    queries = _random_ids(rows)
    async with app.open(f"sqlite:{folder}", partitions=partitions):
        with _timed("point read", _QUERIES * READS_PER_QUERY):
            for ids in queries:
                check(await balance_of.call(ids), sum(ids))
        with _timed("scan", rows):
            check(await total.using(deadline_s=_DEADLINE_S).call(), rows * (rows - 1) // 2)


async def _index(folder: str, rows: int, partitions: int) -> None:
    by_city = people.index("city")

    @app.query
    def indexed_rows() -> int:
        return by_city.find().count()

    def tables() -> list[Any]:
        return [schema.tables["Person"] for schema in app.code.stored_schemas.values()]

    def ready_partitions() -> int:
        return sum(index.is_ready for table in tables() for index in table.indexes.values())

    async with app.open(f"sqlite:{folder}", partitions=partitions):
        # The first steps may run while the app opens.
        done = sum(table.backfill.done for table in tables() if table.backfill)
        with _timed("index build", max(1, rows - done - rows * ready_partitions() // partitions)):
            while ready_partitions() < partitions:  # A lookup would wait too, but with growing pauses.
                await asyncio.sleep(0.005)
        check(await indexed_rows.using(deadline_s=_DEADLINE_S).call(), rows)


def _in_sqlite(folder: str, rows: int) -> None:
    queries = _random_ids(rows)
    with closing(sqlite3.connect(f"{folder}/people.db")) as database:
        database.executescript(
            "PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL; PRAGMA cache_size = -262144;"
            "CREATE TABLE people (id INTEGER PRIMARY KEY, email TEXT, city TEXT, balance INTEGER, note TEXT)"
        )
        with _timed("import", rows):
            for first in range(0, rows, BATCH_ROWS):
                values = [(each.id, each.email, each.city, each.balance, each.note) for each in batch(first)]
                database.executemany("INSERT INTO people VALUES (?, ?, ?, ?, ?)", values)
                database.commit()
        with _timed("point read", _QUERIES * READS_PER_QUERY):
            for ids in queries:
                cursors = (database.execute("SELECT * FROM people WHERE id = ?", [each]) for each in ids)
                check(sum(Person(*each.fetchone()).balance for each in cursors), sum(ids))
        with _timed("scan", rows):
            cursor = database.execute("SELECT * FROM people")
            check(sum(Person(*each).balance for each in cursor), rows * (rows - 1) // 2)
        with _timed("index build", rows):
            database.execute("CREATE INDEX by_city ON people (city)")


def main(work: str, folder: str, rows: str, partitions: str) -> None:
    """Do one kind of work, and print its times."""
    logging.disable(logging.WARNING)
    if work == "sqlite":
        _in_sqlite(folder, int(rows))
    else:
        asyncio.run({"load": _load, "read": _read, "index": _index}[work](folder, int(rows), int(partitions)))
    json.dump(_took_us, sys.stdout)


if __name__ == "__main__":
    main(*sys.argv[1:])
