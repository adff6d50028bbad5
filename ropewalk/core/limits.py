"""Ropewalk's limits, each with its reason. The relations between them are checked on import.

Reaching a limit is never silent: it gives a `NotAccepted` with the number in it, or a reply that names it.

Checked by: tests/core/test_limits.py
"""

from typing import Final

from ropewalk.errors import invariant

COMMAND_BYTES_MAX: Final = 1_048_576 + 4_096  # The largest common one is 8,190 transfers of 128 bytes.
"""Maximum size of one command."""

COMMAND_NESTING_MAX: Final = 900  # Python's own recursion ends at 1,000.
"""Levels of lists, maps and structs in a service's command."""

VALUE_NESTING_MAX: Final = 10_000  # With a stack of 8 MB, msgspec decodes about 18,000.
"""Levels in a service's value or timer."""

BATCH_BYTES_MAX: Final = 2 * COMMAND_BYTES_MAX  # Disks reach their full rate at about 1 MiB.
"""Maximum total size of the commands in one record."""

BATCH_REQUESTS_MAX: Final = 8_192
"""Maximum number of requests in one record, so that it is applied within a few milliseconds."""

BATCH_APPLY_S: Final = 0.004
"""Target time to apply one record, estimated from earlier records. A record holds at least one call.

No replies or refusals are sent while a record is applied.
"""

BATCH_APPLY_MAX_S: Final = 0.05
"""Longest target time to apply one record.

When appends are slow, the target grows to match them, up to this. Without this cap, the record after a disk stall of
several seconds would block the whole process.
"""

SLOW_APPEND_S: Final = 0.01
"""The shortest append time from which a leader keeps several records in flight, on NATS and PostgreSQL."""

IN_FLIGHT_RECORDS_MAX: Final = 16
"""Maximum number of unacknowledged records of one partition. Further calls wait for the next record."""

IN_FLIGHT_BYTES_MAX: Final = 524_288
"""The size of a partition's unacknowledged records from which no further one is sent."""

QUEUE_REQUESTS_MAX: Final = 65_536
"""Maximum number of pending requests in one partition. Further ones get `NotAccepted` at once."""

QUEUE_BYTES_MAX: Final = 64 * 1_048_576
"""Maximum total size of one partition's pending requests."""

REQUEST_IDS_KEPT_S: Final = 86_400
"""How long a partition remembers a request id and its reply, in the log's time, unless it is set otherwise."""

SESSION_REQUESTS: Final = 100_000
"""Request ids that are remembered while release 0.2.0 or older leads, and when its records are replayed."""

SESSION_BYTES: Final = 64 * 1_048_576
"""Total size of the replies to those requests."""

READ_RECORDS_MAX: Final = 64
"""Maximum number of records read from the log at a time, so that a replay needs at most 128 MiB."""

SNAPSHOT_LOG_BYTES: Final = 64 * 1_048_576
"""Bytes of records between snapshots, or the size of the last snapshot if that is larger.

This limits how much a restart has to replay.
"""

SNAPSHOT_LOG_RECORDS: Final = 5_000
"""Records between snapshots, since many small records are slow to replay.

A node reads about 6,000 a second from NATS, and applies 1,000 a second of the slowest kind, while the log keeps
growing.
"""

SNAPSHOT_BYTES_A_RECORD: Final = 200
"""For a large state, snapshots are spaced one record apart per 200 bytes of the last snapshot.

This keeps their share of the time small.
"""

SNAPSHOT_INTERVAL_S: Final = 20.0
"""Seconds after which a busy partition writes a snapshot, or 2 seconds per MB of the last one if that is longer.

Records that were applied within this time can be replayed within it, whatever each costs.
"""

SNAPSHOT_INTERVAL_RECORDS: Final = 1_000
"""The fewest records for such a snapshot in a cluster, or one per 10 kB of the last snapshot if that is more.

A single node waits for `SNAPSHOT_LOG_RECORDS`, since its logs don't grow while it starts.
"""

SNAPSHOTS_KEPT: Final = 2
"""Number of snapshots retained: the newest, and one in case it is damaged.

The log is deleted up to the older one.
"""

TIMERS_FIRED_MAX: Final = 1_024
"""Maximum number of timers that fire with one record. The rest fire with the next."""

TRACED_AHEAD_S: Final = 3_600
"""Timers set this far ahead or further are not traced."""

DELIVERY_LETTERS_MAX: Final = 8_192
"""Maximum number of messages in one delivery to another partition."""

DELIVERY_BYTES_MAX: Final = COMMAND_BYTES_MAX
"""Maximum total size of one delivery to another partition. One message may be as large as a command."""

MAIL_LETTERS_MAX: Final = 16_384
"""Maximum number of messages from other partitions in one record, in addition to its requests."""

MAIL_BYTES_MAX: Final = BATCH_BYTES_MAX
"""Maximum total size of the messages from other partitions in one record."""

OUTBOX_MESSAGES_MAX: Final = 262_144
"""Maximum number of undelivered messages in a partition's outbox. Then callers get `NotAccepted`."""

OUTBOX_BYTES_MAX: Final = 64 * 1_048_576
"""Maximum total size of the undelivered messages in a partition's outbox."""

EVENTS_KEPT: Final = 65_536
"""Number of recent events that a partition retains in memory."""

EVENTS_BYTES_KEPT: Final = 16 * 1_048_576
"""Total size of the events that a partition retains. They are in memory and in every snapshot."""

EVENTS_BACKLOG_BYTES_MAX: Final = 1_024 * 1_048_576
"""Maximum size of the older events that a partition keeps on disk, unless `events_kept` is set."""

EVENTS_PERIOD_S: Final = 7 * 86_400
"""How long a partition keeps events that no reader needs, unless `events_kept` is set."""

READER_ABSENT_S: Final = 10
"""Time without progress after which a subscriber no longer slows its source."""

READERS_MAX: Final = 256
"""Maximum number of subscribers for which a partition retains events. One caller may have half of them."""

READS_BYTES_MAX: Final = 65_536
"""Maximum size of the JSON with which a reader registers the kinds and fields of events that it uses."""

READS_KEPT_S: Final = 90 * 86_400
"""How long an app keeps a reader's registration of kinds and fields. A running subscriber renews it daily."""

EVENTS_READ_MAX: Final = 1_024
"""Maximum number of events in one response."""

ASIDE_LISTED_MAX: Final = 1_000
"""Maximum number of dead letters (failed messages and timers) in one page of a list."""

EVENTS_READ_BYTES: Final = 1_048_576
"""Maximum total size of the events in one response, since encoding them blocks other requests.

A single event may be larger.
"""

KEYS_PAGE_DEFAULT: Final = 1_000
"""Default number of keys in one page of a list."""

KEYS_PAGE_MAX: Final = 10_000  # Each page of an in-memory state scans all keys, so larger pages are more efficient.
"""Maximum number of keys in one page of a list."""

PARTITIONS_MAX: Final = 1_024
"""Maximum number of partitions of one service."""

APPEND_RETRY_DELAYS_S: Final = (0.001, 0.01, 0.05, 0.2, 1.0)
"""Pauses between attempts to write the same record. The last one repeats until the partition stops."""

TERM_ATTEMPTS_MAX: Final = 8
"""Attempts to become the leader before a process concludes that another one leads."""

DELIVERY_RETRY_DELAYS_S: Final = (0.005, 0.02, 0.1, 0.5, 2.0)
"""Pauses between attempts to deliver the same messages. The last one repeats until they are accepted."""

RECEIPT_DELAY_S: Final = 0.05
"""How long a sender waits to piggyback delivery receipts on another record, before it writes one for them."""

LEADER_BUSY_MAX_S: Final = 30.0
"""How long followers wait for a leader whose event loop is blocked. A running function's `timeout_s` is added."""

DEADLINE_DEFAULT_S: Final = 30.0
"""Default deadline of a call."""

DEADLINE_MAX_S: Final = 300.0
"""Maximum deadline of a call over HTTP. It also limits how long a shutdown takes."""

invariant(COMMAND_BYTES_MAX <= BATCH_BYTES_MAX, "a batch holds the largest command")
invariant(BATCH_BYTES_MAX <= QUEUE_BYTES_MAX, "a queue holds a batch")
invariant(DELIVERY_BYTES_MAX <= MAIL_BYTES_MAX, "a record takes in the largest delivery")
invariant(DELIVERY_LETTERS_MAX <= MAIL_LETTERS_MAX, "a record takes in a delivery of the most letters")
invariant(DELIVERY_LETTERS_MAX <= OUTBOX_MESSAGES_MAX, "an outbox fills a delivery")
invariant(EVENTS_READ_MAX <= EVENTS_KEPT, "what is answered at once is kept")
invariant(BATCH_REQUESTS_MAX <= QUEUE_REQUESTS_MAX, "a queue holds a batch of requests")
invariant(BATCH_REQUESTS_MAX <= SESSION_REQUESTS, "a request repeated in the next batch is remembered")
invariant(DEADLINE_DEFAULT_S <= DEADLINE_MAX_S, "the usual wait is allowed")
invariant(SNAPSHOTS_KEPT >= 2, "there is a snapshot to fall back to")
