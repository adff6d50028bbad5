"""The benchmark suite that produces a profile, within two minutes and a gigabyte of disk.

Checked by: tests/advice/test_measurement.py
"""

import asyncio
import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime
from importlib.util import find_spec
from pathlib import Path
from statistics import mean, median
from typing import Final

import msgspec

from ropewalk import open_engine
from ropewalk.advice.capacity_model import majority_ms
from ropewalk.advice.measurement.host import load, loopback_ms, parse_peer, round_trip_ms
from ropewalk.advice.measurement.load_generator import Served, percentiles, serve
from ropewalk.advice.measurement.postgresql import CLIENTS, Database, installed, own_parameters, parameters_of, server
from ropewalk.advice.profile import TYPICAL, Ceiling, Profile
from ropewalk.advice.profile_store import this_machine
from ropewalk.errors import NotAccepted, Rejected, RopewalkError
from ropewalk.extras import NATS, install_command
from ropewalk.host.folders import sync_descriptor
from ropewalk.host.ports import claim_ports
from ropewalk.host.system import end_with_parent

COPIES: Final = (3, 5)

PLANNED: Final = 0.7
"""The fraction of peak throughput to plan for. Above it, callers queue."""

STEPS: Final = 8

Tell = Callable[[str], None]

CALLERS: Final = (1, 16, 256)

ENDS: Final = (CALLERS[0], CALLERS[-1])
"""The smallest and largest numbers of callers, which are measured. Speeds in between are predicted."""


class Wanted(msgspec.Struct, frozen=True):
    """Benchmark options: the disk, peers and database to measure, and the duration of each step."""

    folder: Path
    name: str
    peers: Sequence[str] = ()
    postgresql: str | None = None
    seconds: float = 2.0
    copies: tuple[int, ...] = COPIES


def measure(wanted: Wanted, tell: Tell) -> Profile:
    """Benchmark this machine and return its profile. `tell` is called with each step's name as it starts.

    Raises Rejected or NotAccepted, before any long step, if a given peer or database can't be reached.
    """
    with _place(wanted.folder) as place:
        tell("other machines")
        trips = {peer: round_trip_ms(parse_peer(peer)) for peer in wanted.peers}
        database = _named_database(wanted, _inside(place, "named"))
        loopback = loopback_ms()
        tell("how busy the machine is")
        busy = load(min(wanted.seconds, 1.0))
        tell("the disk")
        syncs = {
            count: sync_ms(_inside(place, f"disk-{count}"), processes=count, seconds=wanted.seconds / 2)
            for count in (1, *wanted.copies)
        }
        large = sync_ms(_inside(place, "disk-large"), processes=1, seconds=wanted.seconds / 2, size=LARGE_BYTES)
        tell("the processor")
        core_per_s = 1e3 / on_memory(seconds=wanted.seconds).processor_ms
        tell("Ropewalk on SQLite")
        served = on_sqlite(_inside(place, "sqlite"), seconds=wanted.seconds)
        ceilings = [_ceiling("Ropewalk on SQLite", each) for each in served]
        tell("PostgreSQL")
        left_out: dict[str, str] = {}
        if database is not None:
            ceilings += _inserted(database, wanted)
        else:
            try:
                ceilings += _on_own_postgresql(wanted, _inside(place, "postgresql"))
            except NotAccepted as error:
                left_out["PostgreSQL"] = str(error)
        appends, commands = {1: served[0].took_ms}, {1: command_ms_of(served[0], served[-1])}
        for count in wanted.copies:
            tell(f"{count} copies on this machine")
            try:
                alone, many = _copied(_inside(place, f"copies-{count}"), count, wanted)
                appends[count], commands[count] = alone.took_ms, command_ms_of(alone, many)
            except RopewalkError as error:
                left_out[f"{count} copies"] = f"{error} Their speed was worked out from the disk's."
                appends[count] = percentiles(majority_ms(syncs[count], copies=count, apart_ms=0.0))
    apart_ms = median(trips.values()) if trips else 0.0
    return Profile(
        name=wanted.name,
        machine=this_machine(),
        measured_at=f"{datetime.now(UTC):%Y-%m-%dT%H:%M:%SZ}",
        is_busy=busy.is_busy,
        writes_per_s_max=PLANNED * max(each.writes_per_s for each in ceilings),
        core_per_s=core_per_s,
        command_ms=commands,
        append_ms=appends,
        apart_ms=apart_ms,
        zone_ms=apart_ms or TYPICAL.zone_ms,
        region_ms=TYPICAL.region_ms,
        round_trips_ms={"this machine": loopback, **trips},
        ceilings=tuple(ceilings),
        disk={
            **{f"sync_ms_{count}_at_once": median(took) for count, took in syncs.items()},
            "mb_per_s": LARGE_BYTES / 1e3 / mean(large),
        },
        left_out=left_out,
    )


def command_ms_of(alone: Served, many: Served) -> float:
    """Return the latency that each additional caller adds, from results for one caller and for many."""
    # A disturbed disk may answer many sooner than one.
    return max((many.p50_ms - alone.p50_ms) / (many.callers - alone.callers), 1e-4)


def on_memory(*, seconds: float) -> Served:
    """Benchmark many callers on the memory engine, which isolates the CPU cost."""
    [served] = asyncio.run(serve(open_engine("memory:"), callers=CALLERS[-1:], seconds=seconds))
    return served


def on_sqlite(folder: Path, *, seconds: float, callers: tuple[int, ...] = CALLERS) -> list[Served]:
    """Benchmark a single server on SQLite, with each number of callers."""
    return asyncio.run(serve(open_engine(f"sqlite:{folder / 'node'}"), callers=callers, seconds=seconds))


def on_cluster(folder: Path, *, copies: int, seconds: float, callers: tuple[int, ...]) -> list[Served]:
    """Benchmark a replicated cluster, with one local NATS server for each copy."""
    # Imported here: its client is an extra.
    from ropewalk.storage.nats.local_servers import LocalServers, Ports

    free = iter(claim_ports(3 * copies))
    servers = LocalServers(folder, [Ports(next(free), next(free), next(free)) for _ in range(copies)])
    url = f"nats://{','.join(servers.addresses)}?monitor=off&replicas={copies}&folder={folder / 'node'}&name=node"

    async def served() -> list[Served]:
        await servers.start_all()
        return await serve(open_engine(url), callers=callers, seconds=seconds)

    with ExitStack() as stack:
        stack.callback(servers.stop_all)
        return asyncio.run(served())


def _on_own_postgresql(wanted: Wanted, folder: Path) -> Sequence[Ceiling]:
    """Start a temporary PostgreSQL server and benchmark it. Raises NotAccepted if it can't be started."""
    found = installed()
    with server(folder, found) as sockets:
        return _inserted(Database(folder, found, own_parameters(sockets)), wanted)


def _inserted(database: Database, wanted: Wanted) -> Sequence[Ceiling]:
    seconds = max(1, round(wanted.seconds))
    with database.schema() as schema:
        return [_ceiling("PostgreSQL", database.insert(schema, clients=each, seconds=seconds)) for each in CLIENTS]


def _named_database(wanted: Wanted, folder: Path) -> Database | None:
    """Return the database at the given URL after a test query, or None if no URL was given."""
    if wanted.postgresql is None:
        return None
    database = Database(folder, installed(), parameters_of(wanted.postgresql))
    database.run("SELECT 1")
    return database


def _copied(folder: Path, copies: int, wanted: Wanted) -> list[Served]:
    """Benchmark a NATS cluster with one caller and with many. Raises RopewalkError if NATS can't run."""
    if find_spec("nats") is None:
        raise Rejected(f"NATS is not installed. Install it with: {install_command(*NATS)}")
    return on_cluster(folder, copies=copies, seconds=wanted.seconds, callers=ENDS)


def _ceiling(engine: str, served: Served) -> Ceiling:
    return Ceiling(engine, served.callers, served.writes_per_s, served.p50_ms, served.p99_ms)


@contextmanager
def _place(folder: Path) -> Iterator[Path]:
    """Yield a temporary folder that is removed when the block ends, even on Ctrl-C."""
    # Absolute, because PostgreSQL's programs run in folders of their own.
    with tempfile.TemporaryDirectory(prefix="ropewalk-measure-", dir=folder.resolve()) as made:
        # Readable for others, because PostgreSQL runs as a user of its own if this one is root.
        Path(made).chmod(0o755)
        yield Path(made)


def _inside(place: Path, name: str) -> Path:
    made = place / name
    made.mkdir()
    return made


# A benchmark of fsync latency, with one writer and with concurrent writers.
#
# It runs one process for each planned copy. A single process is misleading: file systems commit several syncs
# together, so each may take a fraction of the time, or several times as long.
#
# Each of those processes runs this module as its main program.

SMALL_BYTES: Final = 4_096
LARGE_BYTES: Final = 1_048_576

_FILE_BYTES_MAX: Final = 64 * LARGE_BYTES
"""The file is truncated at this size, so that a fast disk doesn't fill up."""


def sync_ms(folder: Path, *, processes: int, seconds: float, size: int = SMALL_BYTES) -> list[float]:
    """Return the latencies of synced appends made by `processes` concurrent processes."""
    with ExitStack() as stack:
        running = []
        for number in range(processes):
            command = [sys.executable, "-m", __name__, str(folder / f"appended-{number}"), str(seconds), str(size)]
            process = subprocess.Popen(
                command, stdout=subprocess.PIPE, start_new_session=True, preexec_fn=end_with_parent()
            )
            stack.callback(process.wait)
            stack.callback(process.kill)
            running.append(process)
        said = [process.communicate()[0] for process in running]
    if not all(said):
        raise NotAccepted(f"The disk of {folder} can't be measured. Is there room on it?")
    return [took for each in said for took in json.loads(each)]


def append(path: Path, *, seconds: float, size: int) -> list[float]:
    """Append and sync blocks to a file for `seconds`, and return each append's latency in milliseconds."""
    took: list[float] = []
    content = os.urandom(size)
    # Not all systems have the faster of the two.
    sync = getattr(os, "fdatasync", sync_descriptor)
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
    try:
        written = 0
        ends = time.perf_counter() + seconds
        while not took or time.perf_counter() < ends:
            if written >= _FILE_BYTES_MAX:
                os.ftruncate(descriptor, 0)
                written = os.lseek(descriptor, 0, os.SEEK_SET)
            began = time.perf_counter()
            written += os.write(descriptor, content)
            sync(descriptor)
            took.append((time.perf_counter() - began) * 1e3)
    finally:
        os.close(descriptor)
        path.unlink()
    return took


if __name__ == "__main__":
    sys.stdout.write(json.dumps(append(Path(sys.argv[1]), seconds=float(sys.argv[2]), size=int(sys.argv[3]))))
