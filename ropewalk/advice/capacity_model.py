"""A capacity model that predicts a design's throughput and latency from measured appends.

`N` callers wait for one record at a time. A record takes `T` with a single caller, and each additional caller adds
`c`. So latency is `T + (N - 1) c`, and throughput is `N / (T + (N - 1) c)` writes a second.

`c` is measured with many callers on the same engine, not from CPU time alone. A record with many commands also takes
longer to write, and meanwhile some callers may get their replies and call again.

Checked by: tests/advice/test_capacity_model.py, and `make bench`, which measures what was predicted
"""

from collections.abc import Iterator, Sequence
from typing import Final

import msgspec
import numpy as np

from ropewalk.advice.profile import Profile

CALLERS: Final = (1, 16, 256)

_DRAWN: Final = 4_000


class Prediction(msgspec.Struct, frozen=True):
    """One partition's predicted throughput and latency, for a number of copies and concurrent callers."""

    copies: int
    callers: int
    writes_per_s: float
    p50_ms: float
    p99_ms: float
    round_trip_ms: float


def predicted(profile: Profile, *, copies: int, request_ms: float = 0.0) -> Sequence[Prediction]:
    """Return predictions for 1, 16 and 256 callers: first for `copies` copies, then for 1, 3 and 5.

    `request_ms` is the processor time that each call takes outside the partition, such as for HTTP.
    """
    return [each for count in dict.fromkeys((copies, 1, 3, 5)) for each in _of_copies(profile, count, request_ms)]


def _of_copies(profile: Profile, copies: int, request_ms: float) -> Iterator[Prediction]:
    apart_ms = profile.apart_ms if copies > 1 else 0.0
    if copies in profile.append_ms:
        appends = np.array(profile.append_ms[copies]) + apart_ms
    else:
        appends = np.array(majority_ms(profile.append_ms[1], copies=copies, apart_ms=apart_ms))
    median, slow = np.percentile(appends, [50, 99])
    command_ms = profile.command_ms.get(copies, profile.command_ms[1])
    for callers in CALLERS:
        busy_ms = (callers - 1) * command_ms + callers * request_ms
        yield Prediction(
            copies,
            callers,
            writes_per_s=_short(callers / (float(appends.mean()) + busy_ms) * 1e3),
            p50_ms=_short(median + busy_ms),
            p99_ms=_short(slow + busy_ms),
            round_trip_ms=apart_ms,
        )


def majority_ms(syncs: Sequence[float], *, copies: int, apart_ms: float) -> list[float]:
    """Estimate the latencies of replicated appends from samples of a single fsync.

    An append completes when a majority of copies, including the leader's, have synced. The followers are one round
    trip away.
    """
    # This generator gives the same numbers in every version of NumPy, and so the same advice.
    drawn = np.random.RandomState(copies).choice(syncs, (_DRAWN, copies))
    others = np.sort(drawn[:, 1:] + apart_ms, axis=1)
    # With two copies both must have it.
    took: list[float] = np.maximum(drawn[:, 0], others[:, max(copies // 2 - 1, 0)]).tolist()
    return took


def _short(number: float) -> float:
    return float(f"{number:.3g}")
