"""A page of search results among the open tickets of `benchmarks.search.desk`, against PostgreSQL's GIN index.

PostgreSQL has all words of a ticket's messages in one stored `tsvector` on the ticket, which spares it a join. It
plans each search for its words. Both answer one caller over loopback, and must return the same tickets.
"""

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from statistics import median
from typing import Any

import psycopg

from benchmarks.large_tables.order_servers import PATIENT
from benchmarks.large_tables.people import check
from benchmarks.loads.filling import fill_app
from benchmarks.measures import Measure, Result, Setting
from benchmarks.rows import postgresql
from benchmarks.search import desk
from benchmarks.search.desk import LARGEST_TENANT, PAGE_ROWS, VOCABULARY
from benchmarks.servers.debian import program
from benchmarks.servers.serving import served
from ropewalk.advice.measurement.postgresql import address

_SEARCHES = 20
_TEXTS: dict[str, Callable[[int], str]] = {
    "a rare word": lambda at: VOCABULARY[5_000 + 100 * at],
    "a rare and a common word": lambda at: f"{VOCABULARY[2_000 + 50 * at]} {VOCABULARY[at]}",
    "two words that are neither": lambda at: f"{VOCABULARY[40 + at]} {VOCABULARY[100 + 5 * at]}",
    "three common words": lambda at: " ".join(VOCABULARY[at : at + 3]),
    "a prefix of two letters": lambda at: VOCABULARY[1_000 + at][:2],
}
_SLOWER_MAX, _ENOUGH_MS = 4, 40

_TABLE = """
CREATE EXTENSION btree_gin;
CREATE TABLE tickets (
    tenant text, id bigint, state text, due bigint, bodies text,
    words tsvector GENERATED ALWAYS AS (to_tsvector('simple', bodies)) STORED, PRIMARY KEY (tenant, id)
)"""
_INDEXES = "CREATE INDEX ON tickets (tenant, state, due, id); CREATE INDEX ON tickets USING gin (tenant, words)"
_SEARCH = f"""
SELECT id, state, due FROM tickets WHERE tenant = %s AND state = 'open' AND words @@ to_tsquery('simple', %s)
ORDER BY due, id LIMIT {PAGE_ROWS + 1}"""


def run(setting: Setting, *, tickets: int) -> Result:
    """Time each kind of search with several texts, and report the medians."""
    tickets = setting.scale.count(tickets)
    rows = (row for ticket, messages in desk.generated(tickets) for row in (ticket, *messages))
    fill_app(desk.app, setting.folder / "app", rows, setting.tell)
    words = ["ropewalk", "serve", "benchmarks.search.desk:app", "--engine", f"sqlite:{setting.folder / 'app'}"]
    measures = []
    with served(words) as server, _filled_postgresql(setting, tickets) as database:

        def ours(text: str) -> list[int]:
            page = server.post("/queries/search", {"tenant": LARGEST_TENANT, "text": text}, PATIENT)["answer"]
            return [each["id"] for each in page["items"]]

        def theirs(text: str) -> list[int]:
            prefixes = " & ".join(f"{word}:*" for word in text.split())
            rows = database.execute(_SEARCH, [LARGEST_TENANT, prefixes], prepare=False).fetchall()
            return [id_ for id_, _, _ in rows[:PAGE_ROWS]]

        for kind, text_at in _TEXTS.items():
            setting.tell(kind)
            texts = [*map(text_at, range(_SEARCHES))]
            check([*map(ours, texts)], [*map(theirs, texts)])
            ours_ms, theirs_ms = ([_took_ms(partial(side, text)) for text in texts] for side in (ours, theirs))
            subject, peer_ms = f"{tickets:,} tickets, a page for {kind}", median(theirs_ms)
            must, details = max(_SLOWER_MAX * peer_ms, _ENOUGH_MS), {"slowest_ms": max(ours_ms)}
            measures.append(Measure(subject, "ms", median(ours_ms), False, must, peer_ms, details=details))
            details = {"slowest_ms": max(theirs_ms)}
            measures.append(Measure(f"PostgreSQL, {subject}", "ms", peer_ms, False, details=details))
    return Result(measures)


@contextmanager
def _filled_postgresql(setting: Setting, count: int) -> Iterator[psycopg.Connection[Any]]:
    setting.tell("PostgreSQL")
    programs = program("pgbench", package="postgresql-15", folder=postgresql.PROGRAMS).parent
    with (
        postgresql.server(setting.folder, programs),
        psycopg.connect(address(setting.folder), autocommit=True) as database,
    ):
        database.execute(_TABLE)
        with database.cursor().copy("COPY tickets (tenant, id, state, due, bodies) FROM STDIN") as copy:
            for ticket, messages in desk.generated(count):
                copy.write_row([*vars(ticket).values(), " ".join(each.body for each in messages)])
        database.execute(_INDEXES)
        database.execute("VACUUM ANALYZE")
        yield database


def _took_ms(work: Callable[[], object]) -> float:
    began_s = time.perf_counter()
    work()
    return (time.perf_counter() - began_s) * 1e3
