"""The cost of a streamed token: ours on SQLite, and DBOS's on PostgreSQL, whose processes count too.

Each stream has a writer of 50 tokens a second, and a reader in the same process. Both systems sync every write.
"""

import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from statistics import median
from typing import IO, Final, cast

from benchmarks.measures import Measure, Result, Setting
from benchmarks.rows import postgresql
from benchmarks.servers.debian import program
from benchmarks.servers.peers import DBOS, install
from benchmarks.servers.processes import children_of, processor_s
from benchmarks.servers.serving import ROOT
from ropewalk.advice.measurement.postgresql import USER

_STREAMS: Final = 20
_TOKENS: Final = 300
_WARM_UP_TOKENS: Final = 20

Cost = Callable[[int, Callable[[int], float]], float]
"""A function that runs so many streams, and returns the growth of a figure of each process, for one token."""


def run(setting: Setting) -> Result:
    """Measure the processor time in concurrent streams, and the writes of a lone one."""
    with _program(setting, sys.executable, "streams_ropewalk", f"sqlite:{setting.folder / 'app'}", list) as cost:
        ours_ms, lone_kb = cost(_STREAMS, processor_s) * 1e3, cost(1, _written_bytes) / 1e3
    setting.tell("DBOS")
    python = install(setting.folder / "peers", DBOS)
    programs = program("pgbench", package="postgresql-15", folder=postgresql.PROGRAMS).parent
    url = f"postgresql://{USER}@/postgres?host={setting.folder}"
    with postgresql.server(setting.folder, programs):
        server = int(next(setting.folder.rglob("postmaster.pid")).read_text().split()[0])
        with _program(setting, python, "streams_dbos", url, lambda: [server, *children_of(server)]) as cost:
            theirs_ms = cost(_STREAMS, processor_s) * 1e3
    name = f"streams: processor time for a token in {_STREAMS} streams, against DBOS"
    details = {"ms": ours_ms, "DBOS and PostgreSQL, ms": theirs_ms}
    return Result(
        [
            Measure(name, "%", 100 * ours_ms / theirs_ms, False, must=33, aim=10, details=details),
            Measure("streams: written to disk for a token of a lone stream", "kB", lone_kb, False, aim=5),
        ]
    )


@contextmanager
def _program(
    setting: Setting, python: Path | str, module: str, url: str, servers: Callable[[], list[int]]
) -> Iterator[Cost]:
    tokens = max(_WARM_UP_TOKENS, setting.scale.count(_TOKENS))
    words = [python, "-m", f"benchmarks.workflows.{module}", url]
    with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, cwd=ROOT) as process:

        def stream(streams: int, count: int) -> None:
            print(streams, count, file=process.stdin, flush=True)
            if not cast(IO[str], process.stdout).readline():
                raise RuntimeError(f"{module} has ended.")

        def figures(figure: Callable[[int], float]) -> dict[int, float]:
            by_process = {}
            for pid in process.pid, *servers():
                with suppress(OSError):
                    by_process[pid] = figure(pid)
            return by_process

        def one_round(streams: int, figure: Callable[[int], float]) -> float:
            before = figures(figure)
            stream(streams, tokens)
            return sum(each - before.get(pid, 0) for pid, each in figures(figure).items()) / (streams * tokens)

        try:
            stream(_STREAMS, _WARM_UP_TOKENS)
            yield lambda streams, figure: median(one_round(streams, figure) for _ in range(setting.scale.rounds))
        finally:
            process.kill()


def _written_bytes(pid: int) -> float:
    fields = dict(line.split(": ") for line in Path(f"/proc/{pid}/io").read_text().splitlines())
    return int(fields["write_bytes"])
