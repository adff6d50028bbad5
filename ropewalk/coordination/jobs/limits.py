"""Limits of jobs and schedules, each with its reason.

Most of them decide how a stored log replays. To change one of those, give `JobMachine` a new version.

Pure:       no I/O, clock or randomness.
Checked by: tests/coordination/jobs/test_machine.py
"""

from typing import Final

from ropewalk.core.limits import BATCH_BYTES_MAX, COMMAND_BYTES_MAX
from ropewalk.errors import invariant

STAMP_BYTES_MAX: Final = 16_384
"""Size of the compressed types beside a job's or a run's value: some thousand fields. Larger ones aren't recorded."""

DECLINED_PAUSE_MAX_S: Final = 300
"""The longest wait of a job that a worker has left to newer code. It grows by a second with each attempt."""

VALUE_BYTES_MAX: Final = 1_000_000
"""Maximum size of the stored arguments or result of a job, a step or a workflow, and of a signal.

One command holds it. Store larger data elsewhere, and pass a reference.
"""

WRAPPED_VALUE_BYTES: Final = VALUE_BYTES_MAX + 2 * STAMP_BYTES_MAX
"""Room for a value with the name, key and stamp of its step, as the job of a command or an undo has it."""

WORKER_BODY_BYTES: Final = 2 * BATCH_BYTES_MAX
"""Room in a worker's request for an undo's arguments and its step's result, in Base64."""

JOB_DATA_BYTES_MAX: Final = 131_072
"""Maximum size of a job's arguments or result in a run that began before `VALUE_BYTES_MAX` applied."""

RECEIPTS_BYTES_MAX: Final = 262_144
"""Total size of the replies to one job's or step's keyed commands that are kept for its later attempts."""

STREAM_ITEM_BYTES_MAX: Final = 262_144
"""Maximum size of one value that a job or step yields, as JSON. A write or a page of a stream ends at this size."""

STREAM_ITEMS_AT_ONCE_MAX: Final = 1_000
"""Maximum number of items in one write to a stream. A page ends at this number."""

STREAM_ITEMS_MAX: Final = 250_000  # One record deletes them all.
"""Maximum number of items in the stream of one run."""

STREAM_BYTES_MAX: Final = 16 * 1_048_576
"""Total size of the items in the stream of one run."""

JOB_ID_CHARS_MAX: Final = 1_024
"""Maximum length of a job's id: room for the id of a workflow run and the name of its step."""

QUEUE_NAME_CHARS_MAX: Final = 160
"""Maximum length of the name of a queue, a schedule or a worker."""

QUEUES_MAX: Final = 2_000
"""Maximum number of queues, and of schedules, of one service. They are kept in memory."""

QUEUE_PARTITIONS_MAX: Final = 64  # A job's number has six bits for its partition.
"""Maximum number of partitions for a service's queues."""

SHARDS_FROM_A_SECOND: Final = 1_000
"""Default rate of commands' jobs from which an app's processes each get a shard of the queue."""

TRIES_MAX: Final = 100  # The error of each is stored with it.
"""Maximum `tries` of a job."""

LOSSES_SUSPECT: Final = 2
"""Consecutive lost attempts after which a job may be what kills its workers. A worker runs one such job at a time."""

LOSSES_MAX: Final = 6
"""Consecutive lost attempts after which a job that is blamed for the last is a dead letter, even with tries left."""

ERROR_CHARS_MAX: Final = 4_000
"""Maximum stored length of an attempt's error, including its traceback."""

RETRY_PAUSE_MAX_S: Final = 3_600
"""The longest pause between two attempts, before jitter: an hour."""

RETRY_AFTER_MAX_S: Final = 86_400
"""The longest pause that a failed attempt can name: one day, for which providers keep idempotency keys."""

TRIES_DEFAULT: Final = 10
"""Default `tries` of a `Service`'s jobs and steps, and of an app's scheduled work that would hold up later runs."""

OUTAGE_S: Final = 8 * 3_600
"""How long an app's jobs and steps try by default: eight hours, within the day for which providers keep keys."""

OUTAGE_PAUSE_MAX_S: Final = 600
"""The longest pause between attempts with an app's default tries, including jitter: ten minutes."""

RETRYING_REPORTED_S: Final = 300
"""How long an app's jobs or steps may keep failing before `/health` reports them: five minutes."""

JOBS_KEPT_S: Final = 86_400
"""Default retention of an ended job: one day. Until then its key gives the same run. Dead letters stay."""

KEEP_MAX_S: Final = 10 * 366 * 86_400
"""The longest retention of an ended job or workflow run: ten years."""

CANCELLATION_KEPT_S: Final = 86_400
"""How long a command's cancellation waits for the start of a job or run that it may have overtaken: one day."""

JOB_LEASE_S: Final = 15.0
"""Default length of a lease, and so the delay before the jobs of a killed worker run again."""

JOB_LEASE_MAX_S: Final = 86_400
"""The longest lease that a worker can ask for."""

RUNNING_MAX: Final = 100_000
"""Maximum number of jobs that run at once in a cluster. Their leases are kept in memory."""

STANDING_POLL_MAX_S: Final = 5.0
"""How long a node keeps an idle worker's poll, and so how long a frozen worker can still be given a job."""

WORKERS_MAX: Final = 10_000
"""Maximum number of workers that are listed. Further ones get jobs all the same."""

WORKER_LISTED_S: Final = 60
"""How long a silent worker counts as able to run its queues' jobs."""

JOBS_AT_ONCE_MAX: Final = 1_000
"""Maximum number of jobs that one command leases, retries or cancels, and of jobs in one page of a list."""

POLL_BYTES: Final = 524_288
"""The size of arguments, or of results, at which a worker's exchange with the queue is full.

A larger one has an exchange of its own.
"""

JOBS_SCANNED_MAX: Final = 10_000
"""Maximum number of jobs that one page of a filtered list examines. Other calls wait meanwhile."""

JOBS_SCANNED_BYTES: Final = 32 * 1_048_576
"""The size of the examined jobs' arguments and results at which a page of a list ends."""

JOB_TIMERS_FIRED_MAX: Final = 1_024
"""Maximum number of timers, and of leases, that end in one record. The rest follow in the next."""

LANES_VISITED_MAX: Final = 1_024
"""Maximum number of lanes that one record passes over, or compares with changed limits. The rest follow."""

invariant(WRAPPED_VALUE_BYTES + STAMP_BYTES_MAX < COMMAND_BYTES_MAX, "a command holds the largest value")
