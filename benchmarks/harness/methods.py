"""How the rows are measured, by subject. The manual shows these texts, and so does a run of single rows."""

from typing import Final, NamedTuple


class Subject(NamedTuple):
    """The names of some rows of `benchmarks.rows`, and how they are measured."""

    title: str
    rows: str
    method: str


SUBJECTS: Final = (
    Subject(
        "Apps",
        "app app-reads app-served app-connect app-calls app-pages app-live",
        "wrk sends commands over 64 connections, each with an `Idempotency-Key`, to servers that are loaded in turn. "
        "The app moves credits between Pydantic rows and holds seats. Its peer is the same application on FastAPI, "
        "asyncpg and PostgreSQL, with the faster of one and two workers. It is tuned: a command is one call of a "
        "stored function. A second peer has the commands in SQLAlchemy's ORM, on two workers. Inside FastAPI the app "
        "has the faster of one and two workers too. Behind `Depends`, both sides check a header in a dependency. "
        "A read fetches one customer by GET, which "
        "the peer does with one prepared statement that returns JSON.",
    ),
    Subject(
        "Signed-in browsers",
        "signed-in signed-in-entrances signed-in-follower signed-in-systems",
        "2,000 users take turns on 64 connections, as behind a proxy. Each has an RS256 token of their own, and may "
        "read and spend only their own credits. A request has Chrome's headers from an allowed origin, and an "
        "unsampled `traceparent`. The peer is the tuned FastAPI program with CORS. Its middleware verifies each "
        "token once, and it has the better of one and two workers. Processor time includes PostgreSQL's. Rates are "
        "on cores that the servers share with wrk. A *backend* sends bare requests with one token for all users.",
    ),
    Subject(
        "Features of apps and services",
        "counters workers access archive-cost archive-lag archive-memory repair mirror-lag mirror-memory "
        "mirror-refresh link link-migrations link-memory subscriber-backlog events-between-apps no-subscribers kafka "
        "messages webhooks locks overload",
        "Rows that name no protocol run in one process. Under overload, calls arrive on a timetable at three times "
        "the rate that a partition can hold.",
    ),
    Subject(
        "Search and streams",
        "search job-streams",
        "One caller searches the open tickets of a support desk, over loopback. PostgreSQL has the words of a "
        "ticket's messages in one stored `tsvector` with a GIN index, and must return the same tickets. Each stream "
        "has a writer of 50 tokens a second, and a reader in the same process. DBOS runs on PostgreSQL, whose "
        "processor time counts too.",
    ),
    Subject("Erasure", "erasure", "During the erasure, one caller goes on writing and reading for another customer."),
    Subject(
        "Ranked search",
        "ranking stems",
        "One caller asks for the ten best of a tenant's articles, which have made-up words and vectors. Figures are "
        "the servers' processor time in the cheapest round, except for the command's wait. The peers are PostgreSQL "
        "18's `ts_rank` with GIN indexes, and pgvector 0.8.1. Its exact scan must return the same articles. Its HNSW "
        "index is approximate, and has the default settings. The row installs both with `micromamba`. Claims are "
        "searched by English stems, against `websearch_to_tsquery` of PostgreSQL 15.",
    ),
    Subject(
        "Custom state machines",
        "keyed",
        "A bank's transfers arrive in calls of 1,000 from the same process, each with a request id. The time covers "
        "encoding, the durable write, applying the commands, and decoding the replies.",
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
        "app-lone app-few",
        "One blocking caller, as a Django view is, makes one call at a time. The figures are median latencies. "
        "`app.connect` calls `ropewalk serve` over HTTP. psycopg calls PostgreSQL directly, with prepared statements "
        "over a Unix socket, unless the row says TCP. A read returns one customer as a Pydantic row. A command moves "
        "credits under an idempotency key, and is synced. The HTTP requests come from `http.client` on one open "
        "connection, and their peer is the tuned FastAPI program with PostgreSQL.",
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
        "row-conversion migrations migrations-million migrations-partitions conversion index-comparison reports "
        "report-sql",
        "An order has one to four nested lines, a unique index and a plain one. Four releases are deployed in turn, "
        "once each, and the conversion starts with `--check-rows sample`. Meanwhile callers read by key, look up by "
        "the unique index and insert, 100 times a second each, without retries. A latency counts from the time at "
        "which its call was due. PostgreSQL keeps the lines as `jsonb`, updates 500 rows at a time, and is called "
        "directly, without HTTP. The five reports by `app.sql` are compared by the "
        "sum of their times. Commands beside them change random orders, over 64 connections. "
        "Rewritten rows are counted among 1,000, by their "
        "stored bytes. The p99 without a deploy covers the first three seconds after a start, so it is higher than "
        "that of a warm process. A single partition's rows were written straight into its store.",
    ),
    Subject(
        "A loop over rows",
        "report-loop",
        "A query adds up a field of all orders in a Python loop, on an idle server. Its peer fetches the same rows "
        "with psycopg in one statement, and makes the same dataclasses of them.",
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
        "app-partitions app-local",
        "One process runs all four partitions, for 64 callers. Transfers are between 10,000 random customers. The "
        "peer is FastAPI and asyncpg on two PostgreSQL servers: one prepares, and the other's commit decides.",
    ),
    Subject(
        "Large and contended transactions on several partitions",
        "tpcc-partitions rush rush-postgresql",
        "One process runs all four partitions. In the "
        "TPC-C mix the items are replicated, and two of the four warehouses hash to the same partition. In a rush, "
        "all buyers call at once from the same process, and the figures include their processor time. PostgreSQL's "
        "buyers share 16 connections, and `FOR UPDATE SKIP LOCKED` need not give the first free seat.",
    ),
    Subject(
        "More workers and nodes",
        "scale-out scale-out-queries scale-out-steps scale-out-nodes one-partition one-partition-six "
        "one-partition-nine one-partition-tenants one-partition-postgresql",
        "Capacity ends where the busiest process has used its core. An *upper bound* is an independent server's "
        "processor time for a call, divided by that of the busiest of several processes, routers included. Both get "
        "the same load in the same seconds, and all their clocks are slowed by as much as the shared cores slow "
        "their code. All threads count, and each replica writes a checkpoint in the one measured round. A bound is "
        "no rate: it leaves out the network, clients and the engine's servers. Each worker or node has one partition "
        "and 128 callers, or 256 if all share one partition. Keys are random. Jobs are empty, and a workflow has a "
        "command and an empty step. Their load first runs until it has opened a shard for each process. "
        "Eight independent servers check the method, and should give 8. "
        "Real rates are on the real clock.",
    ),
    Subject(
        "Other deployments of several processes",
        "scale-out-connect scale-out-router scale-out-callers scale-out-small scale-out-postgresql scale-out-gains "
        "scale-out-gains-nodes",
        "Bounds are as in the row `scale-out`, and a *share* is a bound divided by the number of workers or nodes. "
        "With `app.connect`, the independent server has such a client too. TLS comes with an API key.",
    ),
    Subject(
        "One server under overload",
        "crowds crowds-systems",
        "Each caller has a connection, and repeats a refused call after 20 ms. A cost is the server's processor time "
        "for each successful command. The rate is back with the first quarter of a second that has nine tenths of "
        "it, after all but 256 of 4,096 callers have disconnected.",
    ),
    Subject(
        "One partition under overload and faults",
        "one-partition-overload one-partition-kept one-partition-faults",
        "Overload is measured as in the row `one-partition`, and a refused call is repeated after 20 ms. The other "
        "rows are on the real clock, and load this release and 0.10.0 in turn. During a fault, each of three nodes "
        "has 16 callers, whose commands call `app.now()`. A follower's figure is the worst of all its faults.",
    ),
    Subject(
        "Optimistic workers",
        "optimistic optimistic-kept optimistic-clock optimistic-new-order",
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
        "jobs workflows-short",
        "Jobs and steps are empty, and each system has one worker process. Producers enqueue one job at a time. "
        "Celery runs on Redis with `appendfsync always`. *Three processes* are producers, server and worker; in *one "
        "process* the queue is a library. A ratio is against the best peer in either arrangement. DBOS runs "
        "workflows as plain functions in threads, which is faster, on the better of SQLite and PostgreSQL. Each side "
        "has the best of 1, 4, 16 and 64 callers. Ropewalk runs on its callers' event loop, except in the figure "
        "with a blocking `app.open`.",
    ),
    Subject(
        "Backlogs of jobs, and long workflows",
        "jobs-backlog workflows workflows-start agent",
        "Jobs and steps are empty. The long workflows are async on both sides. The agent is "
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
        "An app on three nodes",
        "app-cluster app-costs",
        "Three nodes and three NATS servers run on this one machine, and share its cores and disk. The app and its "
        "load are those of the row `app`. Forwarded commands have their own rounds, with other batch sizes.",
    ),
    Subject(
        "Clusters",
        "cluster-postgresql cluster-etcd cluster machines streams scaling idle-cluster resizing nine-nodes",
        "All nodes and NATS servers run on this one machine, and share its cores and disk. The peers also sync each "
        "write on a second server. When a node or a machine (a node with its NATS server) is killed or stopped with "
        "SIGSTOP, clients ask the next node with the same ids.",
    ),
    Subject(
        "Relayed calls",
        "relay",
        "Two instances with `ephemeral=on` run one partition, and wrk calls the one that doesn't lead. It forwards "
        "each command or strong query directly, or through PostgreSQL. The database is on this machine, "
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
        "The home has fast failover. For cards the regions are 30, 60 and "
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
        "ledger-sizes ledger-callers ledger-growth http http-batches cards cards-latency shards-postgresql shards",
        "The ledger is compiled with Numba. Batches come from four callers in the process, who each wait for their "
        "answer. PostgreSQL has its durable defaults, with more shared memory and a longer write-ahead log. It "
        "checks the same limits and indexes each account's history: single transfers by a function over prepared "
        "statements, batches by COPY and one statement. Its 16 clients are pgbench, without HTTP. Card "
        "purchases at a fixed rate arrive at random times, and a latency counts from the time at which its purchase "
        "was due.",
    ),
    Subject(
        "ACH, and transfers behind FastAPI",
        "ach ach-delivery ach-cards ach-cards-median ach-banks http-postgresql",
        "Beside ACH work, one terminal pauses 10 ms between purchases. Its median wait is the event loop's processor "
        "time, averaged over the upload, settlement and returns of 130,000 entries. The row `http-postgresql` has "
        "PostgreSQL's function for transfers behind FastAPI, with the faster of one and two workers.",
    ),
    Subject(
        "Stock and catalogue",
        "reservations-elsewhere reservations reservations-http spike-carts catalogue edges edges-redis",
        "All callers want the same SKU. PostgreSQL and Redis get 64 clients in their own protocols. Reads at an edge "
        "node are counted per second of its processor time.",
    ),
    Subject(
        "Commerce",
        "checkouts checkouts-workers",
        "All callers want the same SKU. A checkout is "
        "begun, paid and sold. A payment worker in another process authorises and captures at once, and a simulated "
        "payment is a transfer in the node's ledger. The *upper bound* is one process's time for a checkout, divided "
        "by that of the busiest worker, with 256 buyers.",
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
        "process's private memory, two seconds after that start.",
    ),
    Subject(
        "Age",
        "age-payments age-commerce age-clinical age-logistics age-media",
        "Each system runs at a steady load under a moved clock, with a limit of 256 descriptors, and is compared "
        "with itself at a tenth of that age. Each figure is from one run on a busy machine, so only counts, bytes "
        "and processor time are given. Bounded buffers that are not full at a tenth count as growth: a partition's "
        "recent events (16 MiB, which a start loads), a store's memtable (32 MiB), a log's WAL (16 MiB), and mapped "
        "files (32 of tracks, and 1,024 of a ledger shard).",
    ),
    Subject(
        "Advisor and console",
        "advice console console-share",
        "A prediction's error is the largest among the rate and the median latency of 1, 16 and 256 callers. Pages "
        "are timed in Chromium. Their share of a core is the difference to no open page, at ten locks a second.",
    ),
    Subject("The disk", "disk", "Appends to one file, each followed by `fdatasync`. No log on this disk is faster."),
)
