"""Limits of retries, breakers, balancing and admission, with reasons.

Their relations are checked on import.

Checked by: tests/net/resilience/test_limits.py
"""

from typing import Final

from ropewalk.errors import invariant

HOP_MARGIN_S: Final = 0.005
"""Time that each hop reserves from a deadline, so that its own response still arrives."""

HOP_LEAST_S: Final = 0.001
"""Minimum time left before the deadline for a request to be sent. With less, no reply could arrive."""

LAST_MOMENT_S: Final = 4 * HOP_MARGIN_S
"""An unknown outcome this close to the deadline is blamed on the deadline, not on the target.

A request may make several hops, and each reserves its margin.
"""

ATTEMPTS_MAX: Final = 4
"""Maximum number of attempts of one request, including the first."""

BACKOFF_BASE_S: Final = 0.02
"""Maximum random backoff before the first retry. It doubles with each further retry."""

BACKOFF_MAX_S: Final = 2.0
"""The longest possible pause between retries."""

PERSISTENT_BACKOFF_MAX_S: Final = 1.0
"""The longest backoff of a call that is retried until its deadline, as an app's is: about one failover."""

RETRY_SHARE: Final = 0.2
"""Retry budget per request.

If all requests fail, targets get a fifth more requests, not four times as many.
"""

RETRIES_PER_SECOND: Final = 1.0
"""Retries per second that are always allowed, for clients that send few requests."""

RETRY_TOKENS_MAX: Final = 20.0
"""Maximum number of unused retry tokens that a client can accumulate."""

HEDGE_SHARE: Final = 0.05
"""Hedging budget per stale read: second reads are for the slowest 5 %."""

HEDGE_TOKENS_MAX: Final = 10.0
"""Maximum number of unused hedging tokens that a client can accumulate."""

HEDGE_PERCENT: Final = 95
"""The latency percentile of recent reads beyond which a read is hedged."""

HEDGE_LATENCIES: Final = 128
"""Number of recent read latencies from which the hedging threshold is computed."""

HEDGE_LATENCIES_LEAST: Final = 20
"""Minimum number of latency samples before any read is hedged."""

BREAKER_WINDOW_S: Final = 10.0
"""Length of the sliding window in which a circuit breaker counts failures."""

BREAKER_BUCKETS: Final = 10
"""Buckets of a circuit breaker's window, which expire one by one."""

BREAKER_CALLS_LEAST: Final = 20
"""Minimum number of calls in the window before a circuit breaker can open."""

BREAKER_FAILURE_SHARE: Final = 0.5
"""A breaker opens if this share of the calls in its window failed."""

BREAKER_OPEN_S: Final = 2.0
"""How long an open breaker stops calls before it tests the target. A restart takes about as long."""

BREAKER_PROBES: Final = 3
"""Number of probe calls that a half-open circuit breaker allows. If all succeed, it closes."""

BULKHEAD_RUNNING_MAX: Final = 256
"""Maximum number of concurrent calls to one target, so that a hanging one can't block the client."""

BULKHEAD_WAITING_MAX: Final = 1_024
"""Maximum number of calls queued for one target. Further ones get `NotAccepted` at once."""

TARGETS_MAX: Final = 256
"""Maximum number of targets of one client."""

LATENCY_MEMORY_S: Final = 10.0
"""Decay time of a target's latency estimate: after it, a slow response has a third of its weight.

Increases take effect at once.
"""

EJECTION_FAILURES: Final = 5
"""Consecutive failures after which a target is ejected, even if it had few calls."""

EJECTION_CALLS_LEAST: Final = 20
"""Minimum number of calls before a target's success rate is compared with the other targets'."""

EJECTION_SUCCESS_RATIO: Final = 0.7
"""A target is ejected if its success rate is below this share of the others' average."""

EJECTION_MEMORY_CALLS: Final = 50
"""Approximate number of recent calls that a success rate covers."""

EJECTION_BASE_S: Final = 1.0
"""How long a target is ejected the first time. Each further ejection lasts longer by this much."""

EJECTION_MAX_S: Final = 30.0
"""The longest time for which a target is ejected."""

EJECTED_SHARE_MAX: Final = 0.5
"""Largest share of the targets that is ejected at a time.

If more seem to fail, the cause is elsewhere.
"""

ADMISSION_TARGET_S: Final = 0.015
"""Target latency of admission control, on top of the time to write two records.

A refusal may have to wait for one of about three records, some 5 ms.
"""

BACKLOG_WAIT_S: Final = 0.7
"""How long a call waits for room in a full partition before it is refused, unless a crowd is before it.

A forwarded call is so answered within its first RPC attempt, which lasts a second.
"""

BACKLOG_WAIT_PER_CALL_S: Final = 0.002
"""The wait in a crowd, for each call ahead. Callers who retry at once then cause about 500 refusals a second.

With more, the server would be too busy refusing to admit anybody in time.
"""

BACKLOG_WAIT_MAX_S: Final = 5.0
"""The longest that a call waits for room in a full partition. Many clients give up after ten seconds."""

ADMISSION_FLOOR: Final = 320
"""Minimum admission limit, in requests: a few hundred single-request connections are never refused."""

ADMISSION_CALLS_LEAST: Final = 16
"""Calls that a partition always accepts, however many requests they contain."""

ADMISSION_STEP: Final = 16
"""Growth of the admission limit after a record that was answered in time while callers were refused."""

ADMISSION_BACKOFF: Final = 0.9
"""The factor by which the admission limit shrinks after a record that took too long."""

ADMISSION_PART_STEP: Final = 0.01
"""The share of the admission limit that a priority regains per record if no higher one was refused."""

SHARE_OF_CRITICAL: Final = 1.0
"""The share of the admission limit that critical calls may use."""

SHARE_OF_INTERACTIVE: Final = 0.9
"""The share of the admission limit that interactive calls may use. The rest is for critical ones."""

SHARE_OF_BULK: Final = 0.6
"""The share of the admission limit that bulk calls may use, so that they are refused first."""

invariant(HOP_LEAST_S <= HOP_MARGIN_S, "a hop keeps more than the least that may be left")
invariant(BACKOFF_BASE_S <= BACKOFF_MAX_S, "the first pause is allowed")
invariant(HEDGE_LATENCIES_LEAST <= HEDGE_LATENCIES, "enough latencies are kept to know what is late")
invariant(BREAKER_PROBES <= BULKHEAD_RUNNING_MAX, "all probes may be under way at once")
invariant(EJECTION_BASE_S <= EJECTION_MAX_S, "the first ejection is allowed")
invariant(SHARE_OF_BULK <= SHARE_OF_INTERACTIVE <= SHARE_OF_CRITICAL <= 1.0, "a higher class may fill more")
invariant(ADMISSION_FLOOR * SHARE_OF_INTERACTIVE >= 256, "256 connections with a request each are never refused")
