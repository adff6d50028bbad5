"""The ten best of a tenant's claims in `benchmarks.search.claims`, against PostgreSQL's `websearch_to_tsquery`.

Figures are the servers' processor time for one call, in the cheapest round. PostgreSQL 15 has a stored `tsvector`
with a GIN index, `ts_rank`, and no parallel workers. Both sides must find as many hits. Each is called over one open
connection, one call at a time, and syncs each commit.
"""

from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import asdict, astuple
from functools import partial
from itertools import batched, permutations
from typing import Any

import psycopg

from benchmarks.large_tables.order_callers import AppCaller
from benchmarks.loads.filling import fill_app
from benchmarks.measures import Measure, Result, Setting
from benchmarks.rows import postgresql
from benchmarks.rows.ranking import cheapest_ms
from benchmarks.search import claims
from benchmarks.search.desk import LARGEST_TENANT
from benchmarks.servers.debian import program
from benchmarks.servers.serving import served
from ropewalk.advice.measurement.postgresql import address

_INSERTS = {50: 40, 1: 200}
"""The calls of a round, by their number of rows."""

_KINDS = {
    "a rare code": ([claims.code_of(at) for at in range(1, 200, 2)], 3, 2),
    "a word in 30% of the rows": (claims.COMMON * 10, 1.5, 1),
    "a usual phrase": ([f'"{each}"' for each in claims.PHRASES] * 10, 6, 3),
    "a rare phrase of common words": ([f'"{one} {other}"' for one, other in permutations(claims.COMMON, 2)], 20, 8),
}
"""The searches of each kind, and its must and its aim as multiples of the peer's time."""

_TABLE = """
SET max_parallel_workers_per_gather = 0; SET jit = off;
CREATE EXTENSION btree_gin;
CREATE TABLE claims (
    tenant text, id int, text text, extracted text,
    words tsvector GENERATED ALWAYS AS (
        setweight(to_tsvector('english', text), 'A') || to_tsvector('english', extracted)
    ) STORED,
    PRIMARY KEY (tenant, id)
)"""
_SEARCH = """
SELECT id FROM claims WHERE tenant = %(tenant)s AND words @@ websearch_to_tsquery('english', %(text)s)
ORDER BY ts_rank(words, websearch_to_tsquery('english', %(text)s)) DESC LIMIT 10"""


def run(setting: Setting, *, rows: int) -> Result:
    """Measure each kind of search on both sides, and then inserts."""
    rows, rounds = setting.scale.count(rows), setting.scale.rounds
    fill_app(claims.app, setting.folder / "app", claims.generated(range(rows)), setting.tell)
    words = ["ropewalk", "serve", "benchmarks.search.claims:app", "--engine", f"sqlite:{setting.folder / 'app'}"]
    measures: list[Measure] = []
    with served(words) as server, _filled_postgresql(setting, rows) as database:
        our_ms, their_ms = (
            partial(cheapest_ms, rounds, each) for each in (server.process.pid, database.info.backend_pid)
        )

        def add(title: str, ours_ms: float, peer_ms: float, *targets: float) -> None:
            measures.append(Measure(title, "ms", ours_ms, False, *(each * peer_ms for each in targets)))
            measures.append(Measure(f"PostgreSQL, {title}", "ms", peer_ms, False))

        for name, (texts, must, aim) in _KINDS.items():
            setting.tell(name)
            ours, theirs = partial(_ours, caller := AppCaller(server.url)), partial(_theirs, database)
            with closing(caller.connection):
                if [len(ours(each)) for each in texts] != [len(theirs(each)) for each in texts]:
                    raise AssertionError(f"The hits for {name} differ.")
                ours_ms = our_ms(ours, texts)
            add(f"{rows // 2:,} of {rows:,} claims, the best for {name}", ours_ms, their_ms(theirs, texts), must, aim)

        setting.tell("inserts")
        for at_once, calls in _INSERTS.items():
            calls, caller = min(calls, rows), AppCaller(server.url)
            ids = range(rows * at_once * 10, (rows * 10 + calls * rounds) * at_once)
            batches = [*batched(claims.generated(ids), at_once, strict=True)]
            with closing(caller.connection):
                ours_ms = our_ms(partial(_insert_ours, caller, iter(batches)), range(calls)) / at_once
            peer_ms = their_ms(partial(_insert_theirs, database, iter(batches)), range(calls)) / at_once
            # A lone call's time is mostly that of any durable command.
            targets = (2, 1.5) if at_once > 1 else ()
            add(f"{rows:,} claims, an insert with stems, {at_once} to a commit", ours_ms, peer_ms, *targets)
    return Result(measures)


@contextmanager
def _filled_postgresql(setting: Setting, rows: int) -> Iterator[psycopg.Connection[Any]]:
    setting.tell("PostgreSQL")
    programs = program("pgbench", package="postgresql-15", folder=postgresql.PROGRAMS).parent
    with (
        postgresql.server(setting.folder, programs),
        psycopg.connect(address(setting.folder), autocommit=True, prepare_threshold=None) as database,
    ):
        database.execute(_TABLE)
        with database.cursor().copy("COPY claims (tenant, id, text, extracted) FROM STDIN") as copy:
            for each in claims.generated(range(rows)):
                copy.write_row(astuple(each))
        database.execute("CREATE INDEX ON claims USING gin (tenant, words)")
        database.execute("VACUUM ANALYZE")
        yield database


def _ours(caller: AppCaller, text: str) -> list[int]:
    ids: list[int] = caller.post("/queries/search", tenant=LARGEST_TENANT, text=text)["answer"]
    return ids


def _theirs(database: psycopg.Connection[Any], text: str) -> list[int]:
    return [id_ for (id_,) in database.execute(_SEARCH, {"tenant": LARGEST_TENANT, "text": text})]


def _insert_ours(caller: AppCaller, batches: Iterator[Sequence[claims.Claim]], _: int) -> None:
    caller.post("/commands/save", rows=[*map(asdict, next(batches))])


def _insert_theirs(database: psycopg.Connection[Any], batches: Iterator[Sequence[claims.Claim]], _: int) -> None:
    values = ", ".join(["(%s, %s, %s, %s)"] * len(batch := next(batches)))
    database.execute(f"INSERT INTO claims VALUES {values}", [value for each in batch for value in astuple(each)])
