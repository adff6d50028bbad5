"""The start of an ephemeral instance, which loads all of `benchmarks.large_tables.orders` from PostgreSQL."""

import time
from collections.abc import Iterator
from contextlib import contextmanager
from statistics import median
from urllib.parse import quote, urlencode

from benchmarks.large_tables.people import check
from benchmarks.measures import Measure, Result, Setting
from benchmarks.rows import postgresql
from benchmarks.servers.debian import program
from benchmarks.servers.serving import Served, served
from ropewalk.advice.measurement.postgresql import USER

_BATCH_ROWS = 500
_PATIENT = {"Ropewalk-Deadline": "60"}


def run(setting: Setting, *, rows: int) -> Result:
    """Fill a table and kill its instance. Then start one instance after the other, and stop each cleanly."""
    rows = setting.scale.count(rows)
    options = {"host": setting.folder, "folder": setting.folder / "instances", "ephemeral": "on"}
    engine = f"postgresql://{USER}@/postgres?{urlencode(options, quote_via=quote)}"
    programs = program("pgbench", package="postgresql-15", folder=postgresql.PROGRAMS).parent
    with postgresql.server(setting.folder, programs):
        with _started(engine) as first:
            for start in range(0, rows, _BATCH_ROWS):
                first.post("/commands/place", {"start": start, "stop": min(rows, start + _BATCH_ROWS)}, _PATIENT)
                if start % 50_000 == 0:
                    setting.tell(f"{start:,} of {rows:,} rows written")
            first.process.kill()
        starts_s = []
        for _ in range(1 + setting.scale.rounds):
            with _started(engine) as instance:
                starts_s.append(instance.start_s)
                for key in 0, rows - 1:
                    check(instance.post("/queries/read", {"key": key})["answer"], key)
    name = f"{rows:,} orders: an empty instance's start"
    details = {"without_data_s": first.start_s}
    return Result(
        [
            Measure(f"{name} after a clean exit", "s", median(starts_s[1:]), False, details=details),
            Measure(f"{name} after a kill", "s", starts_s[0], False),
        ]
    )


@contextmanager
def _started(engine: str) -> Iterator[Served]:
    """Serve the app. Its start ends with the reply to its first command."""
    began_s = time.monotonic()
    with served(["ropewalk", "serve", "benchmarks.large_tables.orders:app", "--engine", engine]) as server:
        server.post("/commands/place", {"start": 0, "stop": 0}, _PATIENT)
        yield server._replace(start_s=time.monotonic() - began_s)
