"""The ten best of a tenant's articles in `benchmarks.search.articles`, against PostgreSQL's `ts_rank` and pgvector.

Figures are the servers' processor time for one search, in the cheapest round. PostgreSQL has stored `tsvector`s with
GIN indexes, and no parallel workers. Its `ts_rank` ignores how rare a word is, so only the numbers of hits must be
equal. Each side is called over one open connection. pgvector's exact scan must return the same articles. Its HNSW
index has the default settings.
"""

import asyncio
import shutil
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from statistics import median
from typing import Any, NamedTuple

import msgspec
import psycopg

from benchmarks.large_tables.order_callers import AppCaller
from benchmarks.loads.filling import fill_app
from benchmarks.measures import Measure, Result, Setting
from benchmarks.rows import postgresql
from benchmarks.search import articles
from benchmarks.search.desk import LARGEST_TENANT, VOCABULARY
from benchmarks.servers.processes import processor_s
from benchmarks.servers.serving import Served, served
from ropewalk.advice.measurement.postgresql import address

_PACKAGES = ("postgresql=18", "pgvector=0.8.1")
"""From conda-forge, since Debian 12 lacks pgvector."""

_SEARCHES = 10
_INSERTS, _INSERTS_AT_ONCE = 2_000, 50
_INSERT_MUST_MS, _INSERT_AIM_MS = 2.5, 1.2
_WAIT_MUST_MS = 20


class _Kind(NamedTuple):
    """A kind of search. `must` and `aim` are multiples of the peer's time."""

    query: str
    inputs: Sequence[Any]
    must: float
    aim: float


def _texts(*first_ranks: int, step: int = 1) -> list[str]:
    return [" ".join(VOCABULARY[rank + step * at] for rank in first_ranks) for at in range(_SEARCHES)]


_QUESTION, _VECTOR = "a question of six words", f"a vector of {articles.SIZE}"
_KINDS = {
    "a rare word": _Kind("search", _texts(5_000, step=100), 5, 2),
    "two middling words": _Kind(
        "search", [f"{VOCABULARY[40 + at]} {VOCABULARY[100 + 5 * at]}" for at in range(_SEARCHES)], 1, 0.5
    ),
    _QUESTION: _Kind("search", _texts(0, 10, 20, 100, 500, 2_000), 0.6, 0.25),
    "two letters in titles": _Kind("suggest", [each[:2] for each in _texts(1_000)], 3, 1),
    _VECTOR: _Kind("similar", [articles.embedding(10**9 + at) for at in range(_SEARCHES)], 2.5, 1.3),
}

_TABLES = f"""
SET max_parallel_workers_per_gather = 0; SET max_parallel_maintenance_workers = 0; SET jit = off;
SET maintenance_work_mem = '1GB';
CREATE EXTENSION btree_gin; CREATE EXTENSION vector;
CREATE TABLE texts (
    tenant text, id int, title text, body text,
    title_words tsvector GENERATED ALWAYS AS (to_tsvector('simple', title)) STORED,
    words tsvector GENERATED ALWAYS AS (
        setweight(to_tsvector('simple', title), 'A') || to_tsvector('simple', body)
    ) STORED,
    PRIMARY KEY (tenant, id)
);
CREATE TABLE vectors (tenant text, id int, embedding vector({articles.SIZE}), PRIMARY KEY (tenant, id))"""
_INDEXES = "CREATE INDEX ON texts USING gin (tenant, words); CREATE INDEX ON texts USING gin (tenant, title_words)"
_HNSW = "CREATE INDEX ON vectors USING hnsw (embedding vector_cosine_ops)"
_RANKED = """
SELECT id FROM texts WHERE tenant = %(tenant)s AND {0} @@ to_tsquery('simple', %(input)s)
ORDER BY ts_rank({0}, to_tsquery('simple', %(input)s)) DESC LIMIT 10"""
_NEAREST = "SELECT id FROM vectors WHERE tenant = %(tenant)s ORDER BY embedding <=> %(input)s::vector LIMIT 10"


def run(setting: Setting, *, rows: int) -> Result:
    """Measure each kind of search on both sides, and then commands during searches, and inserts."""
    rows = setting.scale.count(rows)
    programs = _install(setting.folder / "pgvector")
    fill_app(articles.app, setting.folder / "app", articles.generated(range(rows)), setting.tell)
    words = ["ropewalk", "serve", "benchmarks.search.articles:app", "--engine", f"sqlite:{setting.folder / 'app'}"]
    measures, subject = [], f"{rows // 2:,} of {rows:,} articles"
    with served(words) as server, _filled_postgresql(setting, programs, rows) as database:
        cost_ms = partial(cheapest_ms, setting.scale.rounds)
        for name, kind in _KINDS.items():
            setting.tell(name)
            # A new connection, since the node closes one that is idle while the peer is measured.
            caller = AppCaller(server.url)
            ours, theirs = partial(_ours, caller, kind.query), partial(_theirs, database, kind.query)
            expected = [*map(theirs, kind.inputs)]
            compared: Callable[[list[int]], object] = list if name == _VECTOR else len
            if [compared(ours(each)) for each in kind.inputs] != [*map(compared, expected)]:
                raise AssertionError(f"The hits for {name} differ.")
            ours_ms = cost_ms(server.process.pid, ours, kind.inputs)
            caller.connection.close()
            peer_ms = cost_ms(database.info.backend_pid, theirs, kind.inputs)
            title, peer = f"{subject}, the best for {name}", "pgvector, exact" if name == _VECTOR else "PostgreSQL"
            measures.append(Measure(title, "ms", ours_ms, False, kind.must * peer_ms, kind.aim * peer_ms))
            measures.append(Measure(f"{peer}, {title}", "ms", peer_ms, False))
        setting.tell("commands during searches")
        measures += [_longest_wait(server, subject), _inserts(server, rows)]
        setting.tell("HNSW")
        measures.append(_approximate(setting, database, subject))
    return Result(measures)


def _install(prefix: Path) -> Path:
    """Install PostgreSQL with pgvector, and return the folder of its programs."""
    if shutil.which("micromamba") is None:
        raise FileNotFoundError("micromamba is missing, with which this row installs PostgreSQL and pgvector")
    options = ["--yes", "--quiet", "--prefix", str(prefix), "--channel", "conda-forge"]
    subprocess.run(["micromamba", "create", *options, *_PACKAGES], check=True, capture_output=True)
    return prefix / "bin"


@contextmanager
def _filled_postgresql(setting: Setting, programs: Path, rows: int) -> Iterator[psycopg.Connection[Any]]:
    setting.tell("PostgreSQL")
    with (
        postgresql.server(setting.folder, programs),
        psycopg.connect(address(setting.folder), autocommit=True, prepare_threshold=None) as database,
    ):
        database.execute(_TABLES)
        with database.cursor().copy("COPY texts (tenant, id, title, body) FROM STDIN") as copy:
            vectors = []
            for each in articles.generated(range(rows)):
                copy.write_row([each.tenant, each.id, each.title, each.body])
                vectors.append([each.tenant, each.id, msgspec.json.encode(each.embedding).decode()])
        with database.cursor().copy("COPY vectors FROM STDIN") as copy:
            for row in vectors:
                copy.write_row(row)
        database.execute(_INDEXES)
        database.execute("VACUUM ANALYZE")
        yield database


def _ours(caller: AppCaller, query: str, wanted: Any) -> list[int]:
    arguments = {"tenant": LARGEST_TENANT, "vector" if query == "similar" else "text": wanted}
    ids: list[int] = caller.post(f"/queries/{query}", **arguments)["answer"]
    return ids


def _theirs(database: psycopg.Connection[Any], query: str, wanted: Any) -> list[int]:
    match query:
        case "search":
            statement, text = _RANKED.format("words"), " | ".join(wanted.split())
        case "suggest":
            statement, text = _RANKED.format("title_words"), f"{wanted}:*"
        case _:
            statement, text = _NEAREST, str(wanted)
    return [id_ for (id_,) in database.execute(statement, {"tenant": LARGEST_TENANT, "input": text})]


def cheapest_ms(rounds: int, pid: int, search: Callable[[Any], object], inputs: Sequence[Any]) -> float:
    """Return a process's time for one call in the cheapest round."""
    costs_s = []
    for _ in range(rounds):
        before_s = processor_s(pid)
        for each in inputs:
            search(each)
        costs_s.append(processor_s(pid) - before_s)
    return min(costs_s) / len(inputs) * 1e3


def _longest_wait(server: Served, subject: str) -> Measure:
    """Send one command after another while a second caller runs the two longest kinds of search."""
    searcher, writer = AppCaller(server.url), AppCaller(server.url)

    def search() -> None:
        for kind in _KINDS[_QUESTION], _KINDS[_VECTOR]:
            for each in kind.inputs:
                _ours(searcher, kind.query, each)

    def visit() -> float:
        began_s = time.perf_counter()
        writer.post("/commands/visit", id=1)
        return (time.perf_counter() - began_s) * 1e3

    visit()
    waits_ms = []
    with ThreadPoolExecutor(1) as pool:
        searching = pool.submit(search)
        while not (waits_ms and searching.done()):
            waits_ms.append(visit())
        searching.result()
    details = {"median, ms": median(waits_ms), "the longest of as many alone, ms": max(visit() for _ in waits_ms)}
    searcher.connection.close()
    writer.connection.close()
    name = f"{subject}, the longest command during searches"
    return Measure(name, "ms", max(waits_ms), False, _WAIT_MUST_MS, details=details)


def _inserts(server: Served, rows: int) -> Measure:
    added = [*articles.generated(range(rows, rows + min(rows, _INSERTS)))]

    async def insert() -> None:
        for at in range(0, len(added), _INSERTS_AT_ONCE):
            await asyncio.gather(*map(articles.save.using(deadline_s=60).call, added[at : at + _INSERTS_AT_ONCE]))

    articles.app.connect(server.url)
    before_s = processor_s(server.process.pid)
    asyncio.run(insert())
    cost_ms = (processor_s(server.process.pid) - before_s) / len(added) * 1e3
    name = f"{rows:,} articles, an insert with two word indexes and a vector index"
    return Measure(name, "ms", cost_ms, False, _INSERT_MUST_MS, _INSERT_AIM_MS)


def _approximate(setting: Setting, database: psycopg.Connection[Any], subject: str) -> Measure:
    search, vectors, pid = partial(_theirs, database, "similar"), _KINDS[_VECTOR].inputs, database.info.backend_pid
    exact, before_s = [*map(search, vectors)], processor_s(pid)
    database.execute(_HNSW)
    build_s = processor_s(pid) - before_s
    found = sum(len({*search(vector)} & {*ids}) for vector, ids in zip(vectors, exact, strict=True))
    details = {"the build, s": build_s, "the best that it found, %": 100 * found / sum(map(len, exact))}
    cost_ms = cheapest_ms(setting.scale.rounds, pid, search, vectors)
    return Measure(f"pgvector, HNSW, {subject}, the best for {_VECTOR}", "ms", cost_ms, False, details=details)
