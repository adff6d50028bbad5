"""One SKU that many want, where stock is usually kept: PostgreSQL in two ways, and a script in Redis.

All sync each reservation to the disk before they answer, and 64 clients ask them through a socket, in their own
protocol. PostgreSQL's settings are those of the row `postgresql`.
"""

import csv
import re
import subprocess
from collections.abc import Callable
from pathlib import Path
from statistics import median
from typing import Final

import psycopg

from benchmarks.measures import Measure, Result, Setting
from benchmarks.rows.postgresql import PROGRAMS, address, server
from benchmarks.servers.debian import program
from benchmarks.servers.peers import synced_redis

COUNT: Final = "PostgreSQL 15: reservations of one SKU, UPDATE of its count"
UNITS: Final = "PostgreSQL 15: reservations of one SKU, a row a unit, SKIP LOCKED"
REDIS: Final = "Redis 7: reservations of one SKU, a script, appendfsync always"

_CLIENTS: Final = 64
_SCHEMA: Final = Path(__file__).parents[1] / "commerce/stock.sql"

_TAKE_FROM_COUNT: Final = """
WITH taken AS (
    UPDATE stock SET available = available - 1 WHERE sku = 'ROSES' AND available > 0 RETURNING sku
)
INSERT INTO reservations SELECT gen_random_uuid(), sku, 1, now() + interval '10 minutes' FROM taken;
"""
_TAKE_UNIT: Final = """
UPDATE units SET reservation = gen_random_uuid(), expires = now() + interval '10 minutes' WHERE id = (
    SELECT id FROM units WHERE sku = 'ROSES' AND reservation IS NULL ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED
);
"""
_SCRIPT: Final = """
if redis.call('DECR', KEYS[1]) < 0 then
    redis.call('INCR', KEYS[1])
    return 0
end
redis.call('SET', KEYS[2], 1, 'EX', 600)
return 1
"""


def run(setting: Setting) -> Result:
    """Measure all three; raises FileNotFoundError where one can't be had."""
    programs = program("pgbench", package="postgresql-15", folder=PROGRAMS).parent
    redis = program("redis-server", package="redis-server")
    with server(setting.folder, programs):
        with psycopg.connect(address(setting.folder), autocommit=True) as connection:
            connection.execute(_SCHEMA.read_text())
            connection.execute("VACUUM ANALYZE")
        ways = {COUNT: _TAKE_FROM_COUNT, UNITS: _TAKE_UNIT}
        rates = {name: _postgresql(setting, programs, script) for name, script in ways.items()}
    with synced_redis(redis, setting.folder) as socket:
        subprocess.run(["redis-cli", "-s", socket, "SET", "ROSES", "100000000"], check=True, capture_output=True)
        rates[REDIS] = _rounds(setting, lambda: _redis_rate(setting, socket))
    return Result([Measure(name, "reservations/s", rate) for name, rate in rates.items()])


def _rounds(setting: Setting, measure: Callable[[], float]) -> float:
    """The median of the rounds behind a first one that warms up."""
    return median([measure() for _ in range(setting.scale.rounds + 1)][1:])


def _postgresql(setting: Setting, programs: Path, statement: str) -> float:
    script = setting.folder / "reserve.sql"
    script.write_text(statement)
    seconds = max(1, round(setting.scale.seconds))
    command: list[str | Path] = [programs / "pgbench", "-n", "-M", "prepared", "-f", script, "-T", str(seconds)]
    command += ["-c", str(_CLIENTS), "-j", "2", "-h", setting.folder, "-U", "postgres", "postgres"]

    def rate() -> float:
        said = subprocess.run(command, capture_output=True, text=True, check=True).stdout
        found = re.search(r"^tps = ([\d.]+)", said, re.MULTILINE)
        if found is None:
            raise RuntimeError(f"pgbench said no rate: {said}")
        setting.tell(f"PostgreSQL: {float(found[1]):,.0f}/s")
        return float(found[1])

    return _rounds(setting, rate)


def _redis_rate(setting: Setting, socket: Path) -> float:
    requests = str(setting.scale.count(60_000))
    command: list[str | Path] = ["redis-benchmark", "-s", socket, "-c", str(_CLIENTS), "-n", requests, "--csv"]
    command += ["-r", "1000000000", "EVAL", _SCRIPT, "2", "ROSES", "held:__rand_int__"]
    said = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    rate = float(list(csv.reader(said.splitlines()))[-1][1])
    setting.tell(f"Redis: {rate:,.0f}/s")
    return rate
