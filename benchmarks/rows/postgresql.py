"""PostgreSQL 15 on the same disk, doing the same transfers: single ones from 16 clients, and a batch as one set.

Settings are the defaults, which are durable (`fsync`, `synchronous_commit`), but for more shared memory and a longer
write-ahead log, both in its favour. Single transfers call one function, over prepared statements. The batch comes by
COPY and is applied by one statement, which is refused as a whole if one account would exceed its limit.
Ids are unique and each account's history is indexed, as in the ledger; there is no two-phase transfer and no chain.
"""

import re
import subprocess
import time
from collections.abc import Mapping
from contextlib import AbstractContextManager
from pathlib import Path
from random import Random
from statistics import median

import psycopg

from benchmarks.measures import Measure, Point, Result, Round, Scale, Setting, latencies, median_round
from benchmarks.servers.debian import program
from ropewalk.advice.measurement.postgresql import USER, address
from ropewalk.advice.measurement.postgresql import server as started

SINGLE = "PostgreSQL 15: single transfers, 16 clients"
BATCH = "PostgreSQL 15: batches of 8,190 as one set"

_CLIENTS = 16
_BATCH = 8_190
_ACCOUNTS = 10_000
SCHEMA = Path(__file__).parents[1] / "payments/postgres.sql"
PROGRAMS = Path("/usr/lib/postgresql/15/bin")
_SETTINGS = {"shared_buffers": "1GB", "max_wal_size": "8GB"}

_SCRIPT = """
\\set debit random(1, {accounts})
\\set other random(1, {accounts} - 1)
\\set credit 1 + (:debit + :other - 1) % {accounts}
\\set amount random(1, 1000)
SELECT transfer(lpad(to_hex(nextval('transfer_ids')), 32, '0')::uuid, :debit, :credit, :amount);
"""

_APPLY = """
WITH created AS (
    INSERT INTO transfers SELECT id, debit, credit, amount, 1, 1 FROM batch ORDER BY id
    ON CONFLICT DO NOTHING RETURNING debit_account_id, credit_account_id, amount
), moved AS (
    SELECT account, sum(debit)::bigint AS debit, sum(credit)::bigint AS credit FROM (
        SELECT debit_account_id AS account, amount AS debit, 0 AS credit FROM created
        UNION ALL SELECT credit_account_id, 0, amount FROM created
    ) AS sides GROUP BY account
)
UPDATE accounts SET debits_posted = debits_posted + moved.debit, credits_posted = credits_posted + moved.credit
FROM moved WHERE id = moved.account
"""


def run(setting: Setting) -> Result:
    """Measure both, on a server of our own; raises FileNotFoundError where PostgreSQL can't be had."""
    programs = program("pgbench", package="postgresql-15", folder=PROGRAMS).parent
    with server(setting.folder, programs):
        fill(setting.folder)
        setting.tell(f"{_CLIENTS} clients")
        single = [send_single(setting, programs) for _ in range(setting.scale.rounds)]
        setting.tell("batches")
        batches = send_batches(setting)
    return Result(
        [
            Measure(SINGLE, "transfers/s", median(each.per_second for each in single), details=latencies(single)),
            Measure(BATCH, "transfers/s", median(each.per_second for each in batches), details=latencies(batches)),
        ],
        [_point(1, single), _point(_BATCH, batches)],
    )


def fill(folder: Path) -> None:
    """Create the tables, and the accounts."""
    with psycopg.connect(address(folder), autocommit=True) as connection:
        connection.execute(SCHEMA.read_text())
        connection.execute(
            "INSERT INTO accounts SELECT id, 0, 0, false, 1, 1 FROM generate_series(1, %s) AS id", (_ACCOUNTS,)
        )
        connection.execute("VACUUM ANALYZE")


def _point(batch: int, rounds: list[Round]) -> Point:
    middle = median_round(rounds)
    return Point("PostgreSQL 15", batch, middle.per_second, middle.percentile_ms(99))


def server(
    folder: Path, programs: Path, settings: Mapping[str, str] = {}, *, copy_of: Path | None = None
) -> AbstractContextManager[Path]:
    """Run a server of our own in `folder`, with settings in its favour."""
    return started(folder, programs, {**_SETTINGS, **settings}, copy_of=copy_of)


def send_single(setting: Setting, programs: Path) -> Round:
    """Have pgbench send single transfers for one round."""
    folder = setting.folder
    script = folder / "transfer.sql"
    script.write_text(_SCRIPT.format(accounts=_ACCOUNTS))
    seconds = max(1, round(setting.scale.seconds))
    command: list[str | Path] = [programs / "pgbench", "-n", "-M", "prepared", "-f", script]
    command += ["-c", str(_CLIENTS), "-j", "2", "-T", str(seconds), "-l", "--log-prefix", folder / "took"]
    command += ["-h", folder, "-U", USER, "postgres"]
    done = subprocess.run(command, capture_output=True, text=True, check=True)
    rate = re.search(r"^tps = ([\d.]+)", done.stdout, re.MULTILINE)
    if rate is None:
        raise RuntimeError(f"pgbench said no rate: {done.stdout}{done.stderr}")
    took = [float(line.split()[2]) / 1e6 for path in folder.glob("took.*") for line in path.open()]
    for path in folder.glob("took.*"):
        path.unlink()
    return Round(len(took), len(took) / float(rate[1]), took)


def send_batches(setting: Setting) -> list[Round]:
    """Send rounds of batches over one connection."""
    with psycopg.connect(address(setting.folder)) as connection:
        connection.execute(
            "CREATE TEMP TABLE batch (id uuid, debit bigint, credit bigint, amount bigint) ON COMMIT DELETE ROWS"
        )
        connection.commit()
        random = Random(15)
        _batch(connection, _rows(random, 0))
        return [
            _batches_for(connection, random, setting.scale, first=number)
            for number in range(1, setting.scale.rounds + 1)
        ]


def _batches_for(
    connection: psycopg.Connection[tuple[object, ...]], random: Random, scale: Scale, *, first: int
) -> Round:
    took: list[float] = []
    while sum(took) < scale.seconds:
        rows = _rows(random, first * 1_000_000 + len(took))
        began = time.perf_counter()
        _batch(connection, rows)
        took.append(time.perf_counter() - began)
    return Round(len(took) * _BATCH, sum(took), took)


def _rows(random: Random, number: int) -> bytes:
    """A batch as COPY reads it. Its ids rise, as the ledger's do."""
    lines = []
    for index in range(_BATCH):
        debit = random.randrange(_ACCOUNTS)
        credit = (debit + random.randrange(1, _ACCOUNTS)) % _ACCOUNTS
        lines.append(
            f"{1 << 64 | number * _BATCH + index:032x}\t{debit + 1}\t{credit + 1}\t{random.randint(1, 1000)}\n"
        )
    return "".join(lines).encode()


def _batch(connection: psycopg.Connection[tuple[object, ...]], rows: bytes) -> None:
    with connection.cursor() as cursor:
        with cursor.copy("COPY batch FROM STDIN") as copy:
            copy.write(rows)
        cursor.execute(_APPLY)
    connection.commit()
