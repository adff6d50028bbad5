"""The page of measured figures, and the README's table, from the saved results of the benchmarks.

Checked by: tests/test_docs.py
"""

import re
from collections.abc import Sequence
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from tools.reference.markdown import number, table
from tools.reference.public_api import PACKAGE

RESULTS: Final = PACKAGE.parent / "benchmarks" / "results.json"

_AGAINST_OWN_RELEASE: Final = re.compile(r"against (release )?\d+\.\d+\.\d+")
"""The end of a measure's name if it compares Ropewalk with an earlier release. Those stay off the page."""


class Subject(NamedTuple):
    """A section of the page: the names of its rows in `benchmarks.rows`, and how they are measured."""

    title: str
    rows: str
    method: str


SUBJECTS: Final = (
    Subject(
        "Apps and services",
        "app app-reads app-served app-connect app-calls app-pages app-live counters workers access "
        "archive-cost archive-lag archive-memory "
        "repair mirror-lag mirror-memory mirror-refresh link link-migrations link-memory "
        "subscriber-backlog no-subscribers kafka keyed messages webhooks locks overload",
        "wrk sends commands over 64 connections, each with an `Idempotency-Key`, to servers that are loaded in turn. "
        "The app moves credits between Pydantic rows and holds seats. Its peer is the same application on FastAPI, "
        "asyncpg and PostgreSQL, with the faster of one and two workers. It is tuned: a command is one call of a "
        "stored function. A second peer has the commands in SQLAlchemy's ORM, on two workers. Inside FastAPI the app "
        "has the faster of one and two workers too. Behind `Depends`, both sides check a header in a dependency. "
        "A read fetches one customer by GET, which "
        "the peer does with one prepared statement that returns JSON. Rows that name no protocol run in one "
        "process. Under overload, calls arrive on a timetable at three times the rate that a partition can hold.",
    ),
    Subject(
        "Inside FastAPI",
        "app-inside app-inside-workers",
        "The same app and load, under uvicorn. A route of its own awaits the query's `call`, and lets FastAPI encode "
        "the row. With two workers, one leads and the other forwards its calls.",
    ),
    Subject(
        "Latency at a fixed rate",
        "app-latency",
        "`ropewalk serve` and the tuned peer get the same commands at the same random times, over 256 open "
        "connections. A latency counts from the time at which its command was due, so a pause counts for every "
        "command that it delays. The percentiles are of all rounds together, and a ratio above 1 is slower. Few "
        "pauses decide a p99.9, so it varies much between runs. A command is during a checkpoint if one ran at any "
        "time between its due time and its reply.",
    ),
    Subject(
        "Lone calls",
        "app-lone",
        "One blocking caller, as a Django view is, makes one call at a time. The figures are median latencies. "
        "`app.connect` calls `ropewalk serve` over HTTP. psycopg calls PostgreSQL directly, with prepared statements "
        "over a Unix socket. A read returns one customer as a Pydantic row. A command moves credits under an "
        "idempotency key, and is synced.",
    ),
    Subject(
        "Derived from TPC-C",
        "tpcc",
        "`examples/wholesale` has the five transactions and their mix. Its peer runs each as one PostgreSQL "
        "function. Both begin with two warehouses (1.1 million rows), and the consistency conditions are checked at "
        "the end. The 64 callers have no think times, so rows are more contended than the specification intends, "
        "which costs only the peer. The figures can't be compared with published TPC-C results. Each server "
        "has a warmed cache of 1 GiB unless its line says otherwise. A rate is the mean of all rounds.",
    ),
    Subject(
        "Bulk work",
        "bulk app-memory",
        "An embedded app and Python's `sqlite3` have the same rows of 200 bytes, and make the same Python objects. "
        "An import commits 1,000 rows at a time, and a query makes 100 random point reads. These are single runs. "
        "The app reads after a restart. Memory is that of `ropewalk serve` "
        "after lookups of two million rows, of which a tenth are changed.",
    ),
    Subject(
        "Migrations and reports under load",
        "row-conversion migrations migrations-million migrations-partitions conversion reports report-sql",
        "An order has one to four nested lines, a unique index and a plain one. Four releases are deployed in turn, "
        "once each, and the conversion starts with `--check-rows sample`. Meanwhile callers read by key, look up by "
        "the unique index and insert, 100 times a second each, without retries. A latency counts from the time at "
        "which its call was due. PostgreSQL keeps the lines as `jsonb`, updates 500 rows at a time, and is called "
        "directly, without HTTP. The report adds up all orders: in a loop over rows, by `values`, or by the whole "
        "command `ropewalk sql`, whose first run copies the rows. The five reports by `app.sql` are compared by the "
        "sum of their times. Commands beside them change random orders, over 64 connections. "
        "Rewritten rows are counted among 1,000, by their "
        "stored bytes. The p99 without a deploy covers the first three seconds after a start, so it is higher than "
        "that of a warm process. A single partition's rows were written straight into its store.",
    ),
    Subject(
        "Totals",
        "totals totals-commands",
        "The same orders and callers, with an index on the state that keeps the sum of a decimal. The app answers "
        "over HTTP from those totals. PostgreSQL is called directly, and its `GROUP BY` scans the table: a summary "
        "table that triggers maintain would not. Commands are compared by the processor time of an embedded app "
        "with 64 callers.",
    ),
    Subject(
        "The start of an ephemeral instance",
        "empty-start empty-start-million",
        "`ropewalk serve` starts with `ephemeral=on`, an empty folder and no other instance, and the time ends with "
        "its first command's reply. The orders are those of the migrations, on one partition. PostgreSQL is on the "
        "same machine, so a network adds the checkpoint's download. The kill comes right after the last insert, and "
        "is a single run.",
    ),
    Subject(
        "An app on several partitions",
        "app-partitions app-local tpcc-partitions rush rush-postgresql",
        "One process runs all four partitions, for 64 callers. Transfers are between 10,000 random customers. The "
        "peer is FastAPI and asyncpg on two PostgreSQL servers: one prepares, and the other's commit decides. In the "
        "TPC-C mix the items are replicated, and two of the four warehouses hash to the same partition. In a rush, "
        "all buyers call at once from the same process, and the figures include their processor time. PostgreSQL's "
        "buyers share 16 connections, and `FOR UPDATE SKIP LOCKED` need not give the first free seat.",
    ),
    Subject(
        "More workers and nodes",
        "scale-out scale-out-queries scale-out-connect scale-out-router scale-out-steps "
        "scale-out-callers scale-out-nodes one-partition",
        "Capacity ends where the busiest process has used its core. An *upper bound* is one worker's processor time "
        "for a call, divided by that of the busiest of several processes, routers included. It is no rate: it leaves "
        "out disks, waits, clients and NATS, and processes that share two cores form larger batches. "
        "Each worker or node has one partition and "
        "64 connections of wrk, and keys are random. Jobs are empty, and a workflow has a command and an empty step. "
        "Independent servers are the control: they show what the method gives for perfect scaling. With "
        "`app.connect`, the same number of processes share the callers on both sides. A router's own cost is for "
        "open connections, and TLS comes with an API key. In the row `one-partition`, three nodes share as many "
        "callers as the single worker has.",
    ),
    Subject(
        "Optimistic workers",
        "optimistic optimistic-clock optimistic-new-order",
        "An app with one partition on SQLite, served with `--optimistic`, against one process. Each worker has 64 "
        "connections of wrk. A *bound* is one process's processor time for a command, divided by that of the busiest "
        "of eight workers. It is no rate. Only the row `optimistic-clock` compares rates, with the best of two "
        "to four workers.",
    ),
    Subject(
        "Splitting a running app",
        "split split-memory split-memory-idle",
        "Eight callers send HTTP requests without pause and without retries, and check every reply. One call in ten "
        "changes two random rows. The drain is the median of three, under the same load. Memory is that of one "
        "process with `sqlite:`, whose rows were written straight into its store.",
    ),
    Subject(
        "Jobs and workflows",
        "jobs jobs-backlog workflows workflows-short workflows-start agent",
        "Jobs and steps are empty, and each system has one worker process. Producers enqueue one job at a time. "
        "Celery runs on Redis with `appendfsync always`. *Three processes* are producers, server and worker; in *one "
        "process* the queue is a library. A ratio is against the best peer in either arrangement. The long workflows "
        "are async on both sides. For those of three steps, DBOS runs plain functions in threads, which is faster, "
        "on the better of SQLite and PostgreSQL. Each side has the best of 1, 4, 16 and 64 callers. The agent is "
        "`examples/agent.py`: each turn calls a mock provider and continues as new, and every tenth runs two tools. "
        "Its memory is the whole process's, with the node's recent events, finished jobs, replies and caches.",
    ),
    Subject(
        "Large state",
        "large-state",
        "A service has ten million values of 200 bytes on disk, each overwritten once at random. "
        "wrk changes random keys over HTTP, in turn with a service that has a small state.",
    ),
    Subject(
        "Clusters",
        "cluster-postgresql cluster-etcd cluster machines streams app-cluster app-costs "
        "scaling idle-cluster resizing",
        "All nodes and NATS servers run on this one machine, and share its cores and disk. The peers also sync each "
        "write on a second server. When a node or a machine (a node with its NATS server) is killed or stopped with "
        "SIGSTOP, clients ask the next node with the same ids.",
    ),
    Subject(
        "Relayed calls",
        "relay",
        "Two instances with `ephemeral=on` run one partition, and wrk calls the one that doesn't lead. It forwards "
        "each command or strong query directly, or [through PostgreSQL](relay.md). The database is on this machine, "
        "behind a socket file. Over a network, a relayed call makes two round trips where a direct one makes one.",
    ),
    Subject(
        "Three regions",
        "regions-app regions-cards",
        "Each region is a network namespace with a node and a NATS server, all on this machine. The home "
        "region is 30 and 60 ms from the others, which are 80 ms apart. One region at a time has 16 callers, who "
        "use its node. A value is the median write against the network's minimum: the round trip to the home, plus "
        "30 ms to a quorum.",
    ),
    Subject(
        "Across partitions in three regions",
        "regions-spanning regions-instant",
        "The same cluster, with 80 ms between any two regions. A value is the median request, with an "
        "`Idempotency-Key`. The app's command needs three commits in a row, and the payment four, until both shards "
        "have posted. With several callers, a message between partitions also waits for the previous delivery. "
        "Without a home region, each round calls from another region.",
    ),
    Subject(
        "Fast failover",
        "fast-failover fast-failover-instant",
        "The home has [fast failover](../guides/clusters.md#fast-failover). For cards the regions are 30, 60 and "
        "80 ms apart, and for instant payments 80 ms. A latency is the median request. A region's node and NATS "
        "server get `SIGKILL` or `SIGSTOP` together, while a terminal in the furthest region sends one purchase "
        "after another. A pause is the longest time between two approvals, so it includes one ordinary response. "
        "The region returns after five approvals.",
    ),
    Subject(
        "Several sites",
        "sites-seen sites-catching-up sites-writes",
        "Three sites run on this machine. A change is readable when a read with its token returns at another site.",
    ),
    Subject(
        "Payments",
        "postgresql ledger ledger-million ledger-two-phase ledger-two-phase-million ledger-random-ids ledger-plain "
        "ledger-sizes ledger-callers ledger-growth http http-batches cards cards-latency shards-postgresql shards "
        "ach ach-delivery ach-cards ach-cards-median ach-banks http-postgresql",
        "The ledger is compiled with Numba. Batches come from four callers in the process, who each wait for their "
        "answer. PostgreSQL has its durable defaults, with more shared memory and a longer write-ahead log. It "
        "checks the same limits and indexes each account's history: single transfers by a function over prepared "
        "statements, batches by COPY and one statement. Its 16 clients are pgbench, without HTTP. The row "
        "`http-postgresql` has the same function behind FastAPI, with the faster of one and two workers.\n\n"
        "Card purchases at a fixed rate arrive at random times, and a latency counts from the time at which its "
        "purchase was due. Beside ACH work, one terminal pauses 10 ms between purchases. Its median wait is the "
        "event loop's processor time, averaged over the upload, settlement and returns of 130,000 entries.\n\n"
        "![Throughput and latency by batch size](../images/throughput.png)",
    ),
    Subject(
        "Commerce",
        "reservations-elsewhere reservations reservations-http checkouts checkouts-workers spike-carts catalogue "
        "edges edges-redis",
        "All callers want the same SKU. PostgreSQL and Redis get 64 clients in their own protocols. A checkout is "
        "begun, paid and sold. A payment worker in another process authorises and captures at once, and a simulated "
        "payment is a transfer in the node's ledger. The *upper bound* is one process's time for a checkout, divided "
        "by that of the busiest worker, with 256 buyers. "
        "Reads at an edge node are counted per second of its processor time.",
    ),
    Subject(
        "Clinical exchange",
        "records-created records-read records-loaded records-searched records-exported records-file records-chained "
        "records-catching-up records-calls match-febrl match-scaling",
        "Records are FHIR Observations of seven elements, and each request is in the audit trail before its answer.",
    ),
    Subject(
        "Logistics",
        "fixes fixes-single fixes-mqtt fixes-catching-up fixes-notices fixes-rounds fixes-devices "
        "spike-devices spike-connections fixes-postgresql",
        "A fix is one position of a device. All stages run, with a hundred geofences, unless a row says otherwise.",
    ),
    Subject(
        "Media",
        "segments viewers spike-viewers",
        "A node and nginx serve the same file to a client on the same machine, so the rate is also given per second "
        "of the server's processor time.",
    ),
    Subject(
        "Backlogs",
        "backlogs",
        "An app with `cache_mb=32` piles up items of 200 bytes, stops, and starts again. The figure is the whole "
        "process's private memory, two seconds after that start. [A list](memory.md) says what stays in memory.",
    ),
    Subject(
        "Age",
        "age-payments age-commerce age-clinical age-logistics age-media",
        "Each system runs at a steady load under a moved clock, with a limit of 256 descriptors, and is compared "
        "with itself at a tenth of that age. Each figure is from one run on a busy machine, so only counts, bytes "
        "and processor time are given. Bounded buffers that are not full at a tenth count as growth: a partition's "
        "recent events (16 MiB, which a start loads), a store's memtable (32 MiB), a log's WAL (16 MiB), and mapped "
        "files (32 of tracks, and 1,024 of a ledger shard). The systems' guides name what grows.",
    ),
    Subject(
        "Advisor and console",
        "advice console console-share",
        "A prediction's error is the largest among the rate and the median latency of 1, 16 and 256 callers. Pages "
        "are timed in Chromium. Their share of a core is the difference to no open page, at ten locks a second.",
    ),
    Subject("The disk", "disk", "Appends to one file, each followed by `fdatasync`. No log on this disk is faster."),
)

_HANDOVERS: Final = (
    "## Handovers in a deploy\n\n"
    "In six handovers of `python -m tests.hosting --lead-on-traffic`, a caller's longest wait was 0.33 to 0.80 s. "
    "That is one run on PostgreSQL, on an idle Xeon with two cores at 2 GHz. With other work on that machine, it was "
    "up to 1.72 s. `make bench` doesn't measure this.\n"
)
"""The last section, whose figures are not among the saved results."""


class Figure(NamedTuple):
    """A number in the saved results: a measure's value, or one of its details."""

    measure: str
    detail: str = ""


class Headline(NamedTuple):
    """A row of the README's table."""

    workload: str
    unit: str
    peer: str
    ours: Figure
    theirs: Figure
    is_required: bool = True
    """False if the README may lack it, until its row has been measured."""


def _rates(workload: str, unit: str, peer: str, measure: str) -> Headline:
    """Return the row for a measure that has both sides' rates among its details."""
    return Headline(workload, unit, peer, Figure(measure, unit), Figure(measure, f"peer's {unit}"))


_FASTAPI: Final = "FastAPI, asyncpg and PostgreSQL 15"
_JOB_RATE: Final = "jobs: from enqueue to recorded result, three processes, against the faster of Celery and DBOS"
_JOB_START: Final = "jobs: from enqueue to start when idle, three processes, against the faster of Celery and DBOS"

HEADLINES: Final = (
    _rates(
        "Small transactions over HTTP, 64 callers", "commands/s", _FASTAPI, f"app: ropewalk serve, against {_FASTAPI}"
    ),
    _rates("The same commands inside FastAPI", "commands/s", _FASTAPI, f"app: inside FastAPI, against {_FASTAPI}"),
    _rates(
        "Large transactions, derived from TPC-C",
        "transactions/s",
        _FASTAPI,
        f"app derived from TPC-C, with the default cache, against {_FASTAPI}",
    ),
    Headline(
        "Empty background jobs, one worker",
        "jobs/s",
        "DBOS",
        Figure(_JOB_RATE, "jobs/s"),
        Figure(_JOB_RATE, "DBOS on PostgreSQL, three processes, jobs/s"),
    ),
    _rates(
        "Workflows of three steps, many at once", "runs/s", "DBOS", "workflows: three steps, against DBOS at its best"
    ),
    Headline(
        "Five reports in SQL on a million orders, under load",
        "ms",
        "PostgreSQL 15",
        Figure("1,000,000 orders, five reports by app.sql, against PostgreSQL", "ours_ms"),
        Figure("1,000,000 orders, five reports by app.sql, against PostgreSQL", "theirs_ms"),
        is_required=False,
    ),
    Headline(
        "The payments ledger, in batches of 8,190",
        "transfers/s",
        "PostgreSQL 15",
        Figure("ledger: batches of 8,190, plain transfers, 10,000 accounts"),
        Figure("PostgreSQL 15: batches of 8,190 as one set"),
    ),
    _rates(
        "Reads of one row inside FastAPI, 64 callers",
        "calls/s",
        _FASTAPI,
        f"app: reads of one row inside FastAPI, against {_FASTAPI}",
    ),
    _rates(
        "The same reads behind `Depends`",
        "calls/s",
        _FASTAPI,
        f"app: reads of one row inside FastAPI, behind Depends, against {_FASTAPI}",
    )._replace(is_required=False),
    Headline(
        "Time until an idle worker starts a job",
        "ms",
        "Celery on Redis",
        Figure(_JOB_START, "ms"),
        Figure(_JOB_START, "Celery on Redis, ms"),
    ),
    Headline(
        "One read from another process, such as Django",
        "ms",
        "psycopg and PostgreSQL 15",
        Figure("a lone read through app.connect"),
        Figure("a lone read with psycopg"),
    ),
    Headline(
        "Converting a million orders in the background, under load",
        "s",
        "PostgreSQL 15",
        Figure("1,000,000 orders, a conversion: duration"),
        Figure("PostgreSQL, 1,000,000 orders, a conversion: duration"),
    ),
    Headline(
        "A Python loop over a million orders instead of SQL, under load",
        "s",
        "PostgreSQL 15",
        Figure("1,000,000 orders, a report: duration"),
        Figure("PostgreSQL, 1,000,000 orders, a report: duration"),
    ),
    Headline(
        "The same loop, for two fields with `values`",
        "s",
        "PostgreSQL 15",
        Figure("1,000,000 orders, a report by values: duration"),
        Figure("PostgreSQL, 1,000,000 orders, a report: duration"),
        is_required=False,
    ),
)
"""The README's figures: common workloads, and then the worst losses."""


class _Measure(msgspec.Struct):
    """One figure of the benchmarks' results, with the fields that the docs show."""

    name: str
    unit: str
    value: float
    ratios: dict[str, float]
    row: str
    details: dict[str, float] = {}
    processor: str = ""
    python: str = ""
    commit: str = ""


class _Machine(msgspec.Struct):
    """The machine that the benchmarks ran on."""

    processor: str
    cores: int
    memory_gib: float
    filesystem: str
    python: str


class _Results(msgspec.Struct):
    """The content of `benchmarks/results.json`, as far as it is shown."""

    environment: _Machine
    measures: list[_Measure]


def figures_in(results: Path) -> dict[Figure, float]:
    """Return the value and the details of each saved measure."""
    figures: dict[Figure, float] = {}
    for measure in _read(results).measures:
        figures[Figure(measure.name)] = measure.value
        figures |= {Figure(measure.name, detail): value for detail, value in measure.details.items()}
    return figures


def headlines(results: Path) -> str:
    """Return the README's table, with the headlines whose measures are saved."""
    figures = figures_in(results)
    saved = [each for each in HEADLINES if Figure(each.ours.measure) in figures]
    rows = [_headline(each, figures[each.ours], figures[each.theirs]) for each in saved]
    return table(("workload", "Ropewalk", "peer", "peer's figure", "Ropewalk is"), rows)


def _headline(headline: Headline, ours: float, theirs: float) -> Sequence[str]:
    is_rate = headline.unit.endswith("/s")
    speedup = ours / theirs if is_rate else theirs / ours
    if speedup >= 1.1:
        verdict = f"{rounded(speedup, digits=2)} times as fast"
    elif 1 / speedup >= 1.1:
        verdict = f"**{rounded(1 / speedup, digits=2)} times slower**"
    else:
        verdict = "about as fast"
    our_cell, their_cell = (f"{rounded(each, digits=3)} {headline.unit}" for each in (ours, theirs))
    return headline.workload, our_cell, headline.peer, their_cell, verdict


def rounded(value: float, *, digits: int) -> str:
    """Format a number with so many significant digits."""
    return number(float(f"{value:.{digits}g}"))


def measured_page() -> str:
    """Return the page with all figures, by subject. Raises LookupError if a measure's row has no subject."""
    results = _read(RESULTS)
    on, others = results.environment, sorted({each.processor for each in results.measures} - {""})
    if unknown := {each.row for each in results.measures} - {row for each in SUBJECTS for row in each.rows.split()}:
        raise LookupError(f"Add {', '.join(sorted(unknown))} to SUBJECTS in {__file__}.")
    begin = (
        '# Benchmarks\n\n`make bench` measures all of this, and `make bench BENCH="--only ROW"` one row. A figure is '
        "the median of several rounds, and the two sides of a ratio are from one run. Every write was synced to disk "
        "before it was answered, by the peers too.\n\n"
        f"Machine: {on.processor}, {on.cores} cores, {on.memory_gib:.0f} GiB, {on.filesystem}, Python {on.python}."
        " It is virtual, and its speed has varied more than twofold between days. So don't compare the rates of rows "
        "from different commits."
        + (f" Figures with a † are from another processor: {', '.join(others)}." if others else "")
    )
    return "\n".join([f"{begin}\n", *(_section(each, results.measures) for each in SUBJECTS), _HANDOVERS])


def _section(subject: Subject, measures: Sequence[_Measure]) -> str:
    rows = [row for row in subject.rows.split() if any(each.row == row for each in measures)]
    if not rows:
        return f"## {subject.title}\n\n{subject.method}\n\nNo figures are saved for the rows `{subject.rows}`.\n"
    lines = [_line(each) for row in rows for each in measures if each.row == row]
    figures = table(("what", "measured", "compared with"), lines)
    commits = {each.row: each.commit + (f" on Python {each.python}" if each.python else "") for each in measures}
    groups: dict[str, list[str]] = {}
    for row in rows:
        groups.setdefault(commits[row], []).append(f"`{row}`")
    origins = "; ".join(f"{', '.join(names)} at {commit}" for commit, names in groups.items())
    return f"## {subject.title}\n\n{subject.method}\n\n{figures}\nRows: {origins}.\n"


def _read(results: Path) -> _Results:
    saved = msgspec.json.decode(results.read_bytes(), type=_Results)
    return _Results(
        saved.environment, [each for each in saved.measures if not _AGAINST_OWN_RELEASE.search(each.name)]
    )


def _line(measure: _Measure) -> Sequence[str]:
    return (measure.name + (" †" if measure.processor else ""), _value(measure), _compared(measure))


def _compared(measure: _Measure) -> str:
    """Return a measure's ratios to its peers. The disk is no peer."""
    peers = {name: ratio for name, ratio in measure.ratios.items() if not name.startswith("disk:")}
    return "; ".join(f"{ratio:.2g} times {name}" for name, ratio in peers.items())


def _value(measure: _Measure) -> str:
    return f"{number(measure.value)} {measure.unit}"
