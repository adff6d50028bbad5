"""Limits of apps, each with its reason."""

from typing import Final

from ropewalk.core.limits import COMMAND_BYTES_MAX
from ropewalk.errors import invariant

ROW_BYTES_MAX: Final = 512 * 1_024
"""Size of one row as JSON. Each change writes the whole row to the log. Larger content belongs in a blob store."""

NESTING_MAX: Final = 64  # Pydantic reads 200, and a reply adds some of its own.
"""Levels of lists, dicts and rows in a row or an argument."""

DECIMAL_EXPONENT_MAX: Final = 1_000  # Converting 1e100000 to an integer would stall all calls.
"""Size of a Decimal's exponent, positive or negative."""

KEY_BYTES_MAX: Final = 2_048  # Every snapshot has each file's first and last key.
"""Size of a row's encoded key, and of its values in one index."""

ELEMENT_ENTRIES_BYTES_MAX: Final = 256 * 1_024
"""Size of one row's entries in an index with `each`. An entry has its values, and the row's key twice."""

WORD_ENTRIES_BYTES_MAX: Final = 768 * 1_024
"""The same for an index with `words`: 15,000 distinct words if its key is a number. One command must write them."""

RANKED_ENTRIES_BYTES_MAX: Final = 384 * 1_024
"""The same for words with weights: 6,000 distinct ones. Each entry has the row's length, so an edit replaces all."""

STEMMED_WORDS_MAX: Final = 15_000
"""Distinct words of a row in an index with `language`. More are refused before their stems are computed."""

WORD_WEIGHT_MAX: Final = 100  # Entries hold weighted counts as 32-bit integers.
"""Weight of a field in an index with `words`."""

WORD_CHARS_MAX: Final = 64
"""Characters of a word that an index stores and a search compares, so that encoded data in a text fits a key."""

SEARCH_WORDS_MAX: Final = 256  # Each is a range of the index.
"""Distinct words in one search."""

SEARCH_CHARS_MAX: Final = 4_096  # Nothing else runs while it is split, and one character may fold into 18.
"""Length of a search's text."""

VECTOR_SIZE_MAX: Final = 4_096  # Its entry has a byte for each, and a search reads all entries.
"""Numbers in a vector of an index."""

HITS_MAX: Final = 1_000
"""Rows that `ranked` or `nearest` returns. A search keeps them in memory, and has no pages."""

TOTALS_FIELDS_MAX: Final = 64  # Each of its entries has their amounts. Stored totals depend on this number.
"""Fields in the `totals` of one index."""

AMOUNT_DIGITS_MAX: Final = 200
"""Digits before the point of an amount in an index's `totals`, and also after it. A sum may have more."""

RESULT_BYTES_MAX: Final = 1_048_576
"""Total size of one command's reply, changed rows, index entries, timers and events: one record holds them."""

STAMPS_BYTES_MAX: Final = 15 * 1_048_576  # Four such commands fill an outbox.
"""Further room for the stamps and keys beside one command's work."""

HISTORY_BYTES_MAX: Final = 1_048_576
"""Size of the versions that one command adds to histories: each row's earlier value, and about 150 bytes."""

HISTORY_DAYS_MAX: Final = 36_500  # Times of expiry are 64-bit nanoseconds.
"""Longest period of a table's `history`."""

HISTORY_REMOVAL_BYTES: Final = 32_768
"""Size of the keys of versions that one record expires or purges, beyond what it adds: some milliseconds."""

RECORD_RESULT_BYTES: Final = 1_048_576
"""Size of results at which a record takes no further call. One call with many commands may reach four times this."""

ANSWER_BYTES_MAX: Final = 16 * 1_048_576
"""Size of a query's answer as JSON. Nothing else runs while it is built: use pages."""

PAGE_ROWS_MAX: Final = 10_000
"""Rows in one page."""

ENQUEUED_AT_ONCE: Final = 256
"""Enqueued commands that run in one record, so that callers are served in between."""

EXPIRY_STEP_ROWS: Final = 1_024
"""Rows of a large cascade that one write deletes. Divided by the partitions, which each row may read."""

EXPIRY_STEP_BYTES: Final = 256 * 1_024
"""Size of the rows and index entries of such a cascade that one write deletes, unless it is one row."""

CASCADE_BYTES: Final = 512 * 1_024
"""Size of the rows and index entries that a command's cascades delete at once. The rest follow in steps."""

DELETIONS_MAX: Final = 256
"""Cascades that may go on in steps at one time. Every partition has their list, and a further one waits."""

REPAIR_UNDO_DAYS: Final = 7
"""How long a repair can be undone or resumed. Partition 0 keeps its rows' earlier values meanwhile."""

REPAIR_STEP_ROWS: Final = 1_000
"""Rows in one step of a repair. For a cascade it is divided by the partitions, which each row may read."""

REPAIR_STEP_BYTES: Final = 128 * 1_024
"""Size of the rows in one step of a repair, unless it is one row. It also writes their earlier values."""

REPAIR_STEP_S: Final = 0.04
"""Running time that a step of a repair aims at. Other callers of partition 0 wait for it."""

CONSOLE_REPAIR_ROWS_MAX: Final = 10_000
"""Rows of a deletion or an undo in the console, which runs within one request. `ropewalk repair` has no limit."""

IMPORT_RECORD_DAYS: Final = 30
"""How long an app recognizes an edited version of an imported file. It always recognizes an equal one."""

STEP_THREADS_MAX: Final = 16
"""Threads in which a worker runs the steps of one plain `def`. Each may hold a database connection."""

LINK_STEP_ENTRIES: Final = 500
"""Calls and changed rows that one write takes from a link. Other callers of partition 0 wait for it."""

LINK_STEP_BYTES: Final = 256 * 1_024
"""Size of the entries that one write takes from a link, unless it is one entry."""

LINK_ENTRY_BYTES_MAX: Final = 1_000_000
"""Size of a linked call or row as JSON. One command must hold it."""

LINK_PENDING_COMMANDS: Final = 2_000
"""Commands that a link enqueues before it waits for them to run. The others stay in the outbox."""

LINK_WHOLE_CHANGES: Final = 20_000
"""Changed rows of a linked transaction that readers wait for. A larger one is whole only in `atomic` tables."""

KAFKA_MESSAGE_BYTES_MAX: Final = 1_000_000
"""Size of a Kafka message as a handler's arguments in JSON, where bytes are base64. One command must hold it."""

LINK_KEY_KEPT_S: Final = 86_400
"""How long the key of a linked command without a delay deduplicates its retries."""

LINK_LATE_CHANGES: Final = 10_000
"""Changes of a moved table that become dead letters. Those are in memory, so later changes are only counted."""

BACKFILL_ROWS: Final = 500
"""Rows that one record migrates, indexes or removes after a change of the schema, unless its time ends first."""

INDEX_BUILD_ROWS: Final = 4_000
"""Rows that one record adds to a new index, if that needs no migration, validator, constraint or lock."""

CONFLICTS_MAX: Final = 20
"""Rows that are named when they break a new unique index."""

BACKFILL_RETRY_S: Final = 5
"""Pause before rows that have kept a new index or a migration from finishing are looked at again."""

SLOW_COMMAND_S: Final = 0.1
"""Duration from which a command or query is named in the log. All other calls of its process wait for it."""

COMMAND_TIMEOUT_S: Final = 10.0
"""Default `timeout_s` of a command in a cluster. On a lone node, it begins at a read of another partition."""

RECORD_RUN_S: Final = 0.5
"""Running time of commands at which a record takes no further call, so that its callers get their replies."""

CRASHES_MAX: Final = 3
"""How often an enqueued command may end or hang its process while it runs alone. Then it is a dead letter."""

REMOTE_READS_MAX: Final = 50_000
"""Rows that one command reads by key from other partitions, and also its lookups or pages there. Each is locked."""

REMOTE_BYTES_MAX: Final = 32 * 1_048_576  # They pass through both logs.
"""Size of the rows that one command reads from other partitions."""

REMOTE_WRITE_BYTES_MAX: Final = 4 * 1_048_576
"""Size of one command's writes to other partitions, with their locks. A replicated row counts once for each."""

RUNS_MAX: Final = 1_000
"""Runs of one command that spans partitions. It needs another for each remote row that names the next."""

WAITING_COMMANDS_MAX: Final = 4_096
"""Calls, and also enqueued commands, that wait for locks in one partition. Further ones are retried later."""

TURN_COMMANDS_MAX: Final = 256
"""Further commands that a partition commits under its locks on a hot row or range, before others get their turn."""

READ_SNAPSHOT_BYTES_MAX: Final = 32 * 1_048_576
"""Memory of one replica for the replaced rows that long queries, or those over partitions, may still read."""

SHORT_QUERY_S: Final = 0.005
"""A query that reads rows for longer starts again on a snapshot, and gives way to other calls."""

LONG_QUERIES_MAX: Final = 8
"""Queries of one partition that give way at once. Each has a thread, and its rows in memory. Further ones wait."""

REMOTE_QUERIES_MAX: Final = 64
"""Queries of one partition that read from other processes at once. Each has a thread. Further ones wait."""

QUERY_CACHE_BYTES: Final = 2 * 1_048_576
"""Memory of one query for single rows of one partition in another process. It is emptied when it is full."""

QUERY_BARRIER_S: Final = 0.25
"""How long a leader waits at most for the others of a query to take their snapshots. It doubles after a failure."""

QUERY_BARRIER_S_MAX: Final = 2.0
"""The longest wait for the other leaders of a query to take their snapshots, as on a slow network."""

REPORTS_MAX: Final = 128
"""Queries of one partition that use SQL or wait for it. Each has a thread. Further ones get status 503."""

SQL_TIMEOUT_S: Final = 60.0
"""Running time of a SQL statement whose query has no time limit. Other statements of its node wait for it."""

SQL_STATEMENT_CHARS_MAX: Final = 100_000  # Its syntax tree and its plan are checked in Python.
"""Length of a SQL statement."""

SQL_RESULT_BYTES_MAX: Final = 32 * 1_048_576
"""Size of the result of `app.sql` on its way to the node. As Python's objects it takes about ten times as much."""

SQL_MEMORY_SHARE: Final = 0.25
"""Share of the machine's or the container's memory for the tables and the statement of one SQL process."""

CHANGED_KEYS_BYTES_MAX: Final = 16 * 1_048_576
"""Memory of one replica for the keys written in a table since the last statement. Beyond it, the next copies all."""

LIVE_QUERIES_MAX: Final = 10_000
"""Live queries with different arguments or callers, for one partition in one process. Each keeps its last result."""

LIVE_PAUSE_S: Final = 0.025
"""Shortest pause between two runs of a live query. Changes within it arrive as one result."""

LIVE_CLOCK_S: Final = 1.0
"""How often a live query that reads `app.now()` runs again."""

LIVE_KEEP_ALIVE_S: Final = 10.0
"""How often a live query's stream has a comment, so that proxies keep it open and clients notice a silent node."""

LIVE_ROUTER_STREAM_S: Final = 60.0
"""Lifetime of a stream through `app.router`. Its client then reconnects, and so passes the dependencies again."""

LIVE_ARGUMENTS_BYTES_MAX: Final = 16_384  # It is half of a request's head.
"""Size of a connected app's arguments to `watch`, encoded for a URL."""

READ_SET_MAX: Final = 2_048
"""Keys and ranges that a live query remembers. Beyond it, they are widened to one range for each table and index."""

WRITE_LOG_BYTES: Final = 524_288
"""Size of the recently written keys that a replica keeps for live queries. If they fall behind it, all run again."""

invariant(ROW_BYTES_MAX < RESULT_BYTES_MAX <= COMMAND_BYTES_MAX, "a command can write the largest row, and send it")
