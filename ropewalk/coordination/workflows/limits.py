"""Limits of workflows, each with its reason.

Pure:       no I/O, clock or randomness.
Checked by: tests/coordination/workflows/test_machine.py
"""

from typing import Final

from ropewalk.errors import invariant

UNENDED_MAX: Final = 10_000
"""Maximum number of unfinished runs in one partition in release 0.2.0. It applies only when its logs are replayed."""

REMEMBERED_MAX: Final = 100_000
"""Maximum number of all runs in one partition in release 0.2.0. It applies only when its logs are replayed."""

ACTIVATION_TRIES: Final = 6
"""How often a run may lose its worker without making progress. Then it is stuck: its code may be what kills them."""

FAILURES_MAX: Final = 5_000
"""Maximum number of failed attempts in one run's journal. Further ones are counted only in the worker's memory."""

STEPS_MAX: Final = 10_000
"""Maximum number of steps, waits and sleeps in one run. All are replayed when it wakes."""

ENTRIES_MAX: Final = 4 * STEPS_MAX
"""Maximum number of entries in a run's journal. A step uses up to three.

A run at the limit can't be paused or retried.
"""

EARLY_MAX: Final = 100
"""Maximum number of answers that a run can receive before it waits for them."""

CARRIED_MAX: Final = 1_000  # One write deletes them all.
"""Maximum number of such answers, with those that earlier runs have left unread."""

CARRIED_REPORTED: Final = 100
"""Number of those from earlier runs at which a notice is shown. Most have missed their wait, and never leave."""

SIGNALS_MAX: Final = 1_000  # A replay may hold them in memory.
"""Maximum number of unread signals of one run whose names are in `queued=`."""

QUEUED_NAMES_MAX: Final = 32  # Each write of a run has them.
"""Maximum number of names in a workflow's `queued=`."""

QUEUED_NAME_CHARS_MAX: Final = 64
"""Maximum length of such a name."""

ANSWER_KEPT_S: Final = 3_600
"""How long a command's answer waits for its run to start: an hour. Then it becomes a dead letter."""

COMPARISON_KEPT_S: Final = 3_600
"""How long a repeated `enqueue` waits for a leader whose code can read it: an hour. Then it is a dead letter."""

DISCARDS_MAX: Final = 100
"""Maximum number of incidents that one request to discard them can name. It may also ask for all of a run's."""

INCIDENTS_KEPT_S: Final = 7 * 86_400
"""How long an incident is kept in the replay of old logs. New ones stay until they are discarded."""

INCIDENTS_REPORTED_S: Final = 3_600
"""How long after an incident the log counts the next one together with it: an hour."""

DATA_BYTES_MAX: Final = 65_536
"""Maximum size of an input, result or answer in a run that began before `VALUE_BYTES_MAX` applied."""

LARGE_VALUES_BYTES_MAX: Final = 128 * 1_048_576
"""Total size of one run's values of over 128 KiB, from which it begins no step. Each replay holds them in memory."""

WAITING_ANSWERS_BYTES_MAX: Final = 10_000_000  # Each of them writes them all.
"""Maximum size of the answers that wait for one run's start."""

WORKFLOWS_KEPT_S: Final = 86_400
"""Default retention of an ended run: one day. Until then its id can't start another run."""

HISTORY_KEPT_S: Final = 90 * 86_400
"""How long a key's history is kept after its last run has ended: 90 days, which outlasts providers' keys."""

UNDONE_STEPS_MAX: Final = 1_000
"""Maximum number of undone steps in a key's history. With more, all steps of its next run get new keys."""

RUN_ID_CHARS_MAX: Final = 128
"""Maximum length of a run id: enough for a UUID in any format, or a prefixed order number."""

STEP_CHARS_MAX: Final = 512
"""Maximum length of a step's name, including its key."""

WORDS_CHARS_MAX: Final = 512
"""Maximum length of an operator's name, a reason or an error message."""

RUNS_PAGE_MAX: Final = 1_000
"""Maximum number of runs in one page of a list."""

JOURNAL_PAGE_BYTES: Final = 1_048_576
"""Size at which a journal page ends. Encoding a page blocks other requests."""

JOURNAL_PAGE_MAX: Final = 1_000
"""Maximum number of entries in one page of a journal."""

WAIT_MAX_S: Final = 10 * 366 * 86_400
"""The longest sleep, and the longest wait for an answer: ten years."""

JOBS_PER_RUN: Final = 5
"""A run counts as so many jobs for `shards_from`, the rate from which an app's journal gets shards."""

SHARDS_MAX: Final = 256
"""Maximum number of a journal's shards. The runs of an app's further partitions are in the journal's first."""

invariant(UNENDED_MAX <= REMEMBERED_MAX, "runs that have not ended are remembered")
invariant(3 * STEPS_MAX + FAILURES_MAX < ENTRIES_MAX, "a journal has room for every step that a run may have")

LISTED_KEY_CHARS_MAX: Final = 255
"""Characters of a run's key that lists keep, and so the longest prefix that finds it."""
