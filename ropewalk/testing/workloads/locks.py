"""A coordination workload: few names, a few sessions of milliseconds, and clock jumps of seconds.

The oracle reimplements the service's rules, with one queue per lock, semaphore or election, holders first.

Checked by: tests/testing/simulation/test_single_partition.py, tests/testing/canaries/test_coordination.py
"""

from collections.abc import Sequence
from random import Random
from typing import Final, cast

from ropewalk.coordination.locks.limits import NUMBERS_PER_RECORD, Bounds
from ropewalk.coordination.locks.machine import machine
from ropewalk.coordination.locks.messages import (
    Acquire,
    Add,
    Command,
    DeleteKey,
    EndSession,
    GetClaims,
    GetCounter,
    GetKey,
    GetSession,
    KeepAlive,
    ListKeys,
    OpenSession,
    Release,
    SetCounter,
    SetKey,
    SetLimit,
)
from ropewalk.core.codec import encode_value
from ropewalk.core.machine import Machine, Request
from ropewalk.core.partitioning import PartitionId
from ropewalk.storage.ports.segment_store import SegmentStore
from ropewalk.testing.checkers.history import Acknowledged
from ropewalk.testing.workloads.locks_history import COUNTER, LOCKS, SHARED_KEY, check_clients
from ropewalk.testing.workloads.locks_oracle import CoordinationJudge

SESSIONS: Final = ("ada", "ben", "cleo", "dan")
POOL: Final = "s/pool"
ELECTION: Final = "s/lead"
OWN_KEY: Final = "s/own"
TIGHT: Final = Bounds(keys_max=10, queue_max=2, claims_max=3, ttl_min_ms=2, expired_kept_ns=40_000_000)

_TTLS_MS: Final = (1, 5, 20, 60, 200)
_VERSIONS_MAX: Final = 40


class Coordination:
    """The coordination workload."""

    name = "coordination"

    def machine(self, _: SegmentStore, place: PartitionId) -> Machine:
        return machine(place, bounds=TIGHT)

    def opening(self) -> Sequence[Request]:
        return [Request(b"opening session ", encode_value(OpenSession("s", SESSIONS[0], _TTLS_MS[-1])))]

    def request(self, random: Random) -> Request:
        return Request(random.randbytes(16), encode_value(_command(random)))

    def query(self, random: Random) -> bytes:
        queries = (
            GetClaims(random.choice(LOCKS)),
            GetClaims(POOL, "semaphore"),
            GetSession("s", random.choice(SESSIONS)),
            GetCounter(COUNTER),
            GetKey(OWN_KEY),
            ListKeys("s/"),
        )
        return encode_value(random.choice(queries))

    def judge(self) -> CoordinationJudge:
        return CoordinationJudge(TIGHT)

    def check_clients(self, acknowledged: Sequence[Acknowledged], written: Sequence[Request]) -> None:
        check_clients(acknowledged, written)


def _command(random: Random) -> Command:
    """Return a random command, usually an acquire, for a session that may be new, live or expired."""
    session = random.choice(SESSIONS)
    ttl_ms = random.choice((0, *_TTLS_MS))
    waits = random.random() < 0.7
    lock = random.choice(LOCKS)
    version = random.choice((None, 0, random.choice((2, 3)) * NUMBERS_PER_RECORD + random.randrange(_VERSIONS_MAX)))
    takes = random.randint(1, 4)
    permits = 3 if random.random() < 0.8 else 4
    limit = random.choice((None, 2, 3, 4))
    kinds: list[tuple[int, Command]] = [
        (24, Acquire(lock, session, ttl_ms=ttl_ms, waits=waits)),
        (10, Release(lock, session)),
        (12, Acquire(POOL, session, "semaphore", ttl_ms, waits, takes, permits)),
        (6, Release(POOL, session, "semaphore")),
        (2, SetLimit(POOL, limit, "ada", "a machine came or went")),
        (8, Acquire(ELECTION, session, "election", ttl_ms, waits, value=random.choice(("x", "y")))),
        (4, Release(ELECTION, session, "election")),
        (8, KeepAlive("s", session)),
        (4, OpenSession("s", session, ttl_ms)),
        (3, EndSession("s", session)),
        (6, Add(COUNTER, random.randint(-2, 2))),
        (4, SetCounter(COUNTER, random.randint(0, 2), random.choice((None, 0, 1, 2)))),
        (6, SetKey(SHARED_KEY, random.choice(("x", "y")), version)),
        (3, DeleteKey(SHARED_KEY, version)),
        (6, SetKey(OWN_KEY, session, version, session, ttl_ms)),
    ]
    weights, commands = zip(*kinds, strict=True)
    return cast(Command, random.choices(commands, weights)[0])
