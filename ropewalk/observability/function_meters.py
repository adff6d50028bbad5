"""Counts the calls, refusals, exceptions and run times of a user's functions in this process.

    meter = meters.of("job", "send")
    meter.returned += 1                      or `meter.refused += 1`, or `meter.report(error, …)`
    meter.time(took_s)

Checked by: tests/app/callables/test_exceptions.py, tests/console/test_app_pages.py
"""

from bisect import bisect
from collections import Counter, deque
from collections.abc import Callable, Iterator
from typing import Annotated, Final, Self

import msgspec

from ropewalk.core.attention import Finding
from ropewalk.core.codec import checksum
from ropewalk.host.system import now_ns
from ropewalk.observability.containment import CONTAINED
from ropewalk.observability.error_groups import Count, ErrorGroup, FunctionKey, FunctionKind, add_group
from ropewalk.observability.exception_log import ExceptionLog
from ropewalk.observability.sentry_scopes import report_scope
from ropewalk.observability.tracebacks import StackFrame, capture, frame_of, origin_of, short_text

BOUNDS_S: Final = tuple(1e-5 * 2 ** (step / 2) for step in range(80))
"""The bounds between the buckets of run times, from 10 µs to 90 days. An estimate is off by at most 19 %."""

FUNCTIONS_MAX: Final = 2_000
"""Further functions share one meter for each kind. A program may generate the names of steps."""

FAILING_ERRORS: Final = 5
FAILING_S: Final = 300
"""A function keeps raising if it has raised `FAILING_ERRORS` times within this time."""

_RECOVERED_S: Final = 60
"""It has recovered if it has returned since its last exception, and that is this old.

It has recovered at once if each job or run that has raised one of the latest exceptions has since succeeded.
"""


class CallCounts(msgspec.Struct, frozen=True):
    """A function's calls by outcome, and its runs by their bucket of `BOUNDS_S`."""

    returned: Count = 0
    refused: Count = 0
    raised: Count = 0
    buckets: dict[Annotated[int, msgspec.Meta(ge=0, le=len(BOUNDS_S))], Count] = {}

    @property
    def calls(self) -> int:
        """The number of all calls."""
        return self.returned + self.refused + self.raised

    def plus(self, other: Self, sign: int = 1) -> CallCounts:
        """Return the sum, or with a `sign` of -1 the difference."""
        buckets = Counter(self.buckets)
        (buckets.update if sign > 0 else buckets.subtract)(other.buckets)
        return CallCounts(
            self.returned + sign * other.returned,
            self.refused + sign * other.refused,
            self.raised + sign * other.raised,
            dict(+buckets),
        )

    def quantile_s(self, share: float) -> float | None:
        """Estimate the time within which this share of the runs ended. Return None if there were none."""
        left = share * sum(self.buckets.values())
        for bucket, count in sorted(self.buckets.items()):
            if (left := left - count) <= 0:
                return float(BOUNDS_S[0] * 2 ** (bucket / 2 - 0.25))
        return None


class FunctionMeter:
    """The counts of one function since its app was opened."""

    def __init__(self, meters: FunctionMeters, kind: FunctionKind, name: str) -> None:
        self._meters, self.kind, self.name = meters, kind, name
        self.reset()

    @property
    def roots(self) -> tuple[str, ...]:
        """The paths of the app's own code."""
        return self._meters.roots

    def reset(self) -> None:
        """Count from zero."""
        self.returned = self.refused = self.raised = self._returned_at_error = 0
        self.buckets = [0] * (len(BOUNDS_S) + 1)
        self._errors_ns = deque[int](maxlen=FAILING_ERRORS)
        self._unrecovered = deque[str](maxlen=FAILING_ERRORS)
        """The ids of the jobs or runs with the latest exceptions, until they succeed. An unknown id is empty."""

    @property
    def labels(self) -> tuple[str, str, str]:
        """The function's kind, name and release."""
        return self.kind, self.name, self._meters.release

    def time(self, took_s: float) -> None:
        """Count a run time."""
        self.buckets[bisect(BOUNDS_S, took_s)] += 1

    def succeed(self, affected: str) -> None:
        """Count a return in the job or run with this id."""
        self.returned += 1
        while affected in self._unrecovered:
            self._unrecovered.remove(affected)

    def report(self, error: BaseException, message: str, *arguments: object, affected: str = "") -> bool:
        """Count an exception, group it, and log it. Return False if the rate limit has kept it out of the log.

        `affected` is the id of its job or run. Without a `message`, the caller has logged it.
        """
        self.add(CallCounts(raised=1), affected)
        return self.record(error, message, *arguments, affected=affected)

    def record(self, error: BaseException, message: str, *arguments: object, affected: str = "") -> bool:
        """Do as `report` does, but don't count the call as failed, so that no alert follows."""
        meters, is_admitted = self._meters, False
        with CONTAINED:
            time_ns, (origin, entry) = meters.now_ns(), origin_of(error, meters.roots)
            frame = StackFrame("", 0, "") if entry is None else frame_of(entry, is_own=False)
            type_, file = short_text(type(origin).__name__), frame.file.rpartition("/")[2]
            # By the line's text, so that a group outlasts edits above it.
            key = self.kind, self.name, type_, file, frame.function, frame.source.strip() or frame.line
            id_ = checksum(msgspec.json.encode(key))[:8].hex()
            is_admitted = meters.log.admits(id_, error, time_ns)
            traceback = capture(origin, meters.roots) if is_admitted or id_ not in meters.errors else []
            part = ErrorGroup(
                id=id_,
                kind=self.kind,
                function=self.name,
                type=type_,
                location=short_text(frame.location) if file else "",
                count=1,
                first_ns=time_ns,
                last_ns=time_ns,
                first_release=meters.release,
                last_release=meters.release,
                message=traceback[0].message if traceback else "",
                traceback=traceback,
                affected=[affected] if affected else [],
            )
            add_group(meters.errors, part)
            if is_admitted and message:
                with report_scope(self, error):
                    meters.log.write(id_, error, message, *arguments)
        return is_admitted

    def add(self, counts: CallCounts, affected: str = "") -> None:
        """Count calls that have just ended, here or in a worker."""
        self.returned += counts.returned
        self.refused += counts.refused
        self.raised += counts.raised
        for bucket, count in counts.buckets.items():
            self.buckets[bucket] += count
        if counts.raised:
            self._errors_ns.extend([self._meters.now_ns()] * min(counts.raised, FAILING_ERRORS))
            self._unrecovered.extend([affected] * min(counts.raised, FAILING_ERRORS))
            self._returned_at_error = self.returned

    def counts(self) -> CallCounts:
        """Return the counts so far."""
        buckets = {bucket: count for bucket, count in enumerate(self.buckets) if count}
        return CallCounts(self.returned, self.refused, self.raised, buckets)

    @property
    def keeps_raising(self) -> bool:
        """True if the function needs attention."""
        if len(self._errors_ns) < FAILING_ERRORS or not self._unrecovered:
            return False
        first_s, last_s = ((self._meters.now_ns() - self._errors_ns[at]) / 1e9 for at in (0, -1))
        return first_s < FAILING_S and (last_s < _RECOVERED_S or self.returned == self._returned_at_error)


class FunctionMeters:
    """The meters and error groups of one app. `release` names its code, whose files are below `roots`."""

    def __init__(self) -> None:
        self.by_key: dict[FunctionKey, FunctionMeter] = {}
        self.release = ""
        self.roots: tuple[str, ...] = ()
        self.reset(now_ns)

    def reset(self, clock_ns: Callable[[], int]) -> None:
        """Forget all calls, and use this clock from now on."""
        self.now_ns, self.log = clock_ns, ExceptionLog()
        self.errors: dict[str, ErrorGroup] = {}
        self._taken: dict[FunctionKey, CallCounts] = {}
        for meter in self.by_key.values():
            meter.reset()

    def of(self, kind: FunctionKind, name: str) -> FunctionMeter:
        """Return a function's meter."""
        if (kind, name) not in self.by_key:
            name = short_text(name) if len(self.by_key) < FUNCTIONS_MAX else "(others)"
            self.by_key.setdefault((kind, name), FunctionMeter(self, kind, name))
        return self.by_key[kind, name]

    def take_counts(self) -> dict[FunctionKey, CallCounts]:
        """Return the calls that have ended since this was last called."""
        news = {}
        for key, meter in self.by_key.copy().items():
            taken = self._taken.get(key, CallCounts())
            if meter.returned + meter.refused + meter.raised != taken.calls:
                self._taken[key] = meter.counts()
                news[key] = self._taken[key].plus(taken, -1)
        return news

    def forget_data(self) -> None:
        """Drop the errors' messages and ids, which may hold data that is being erased."""
        self.errors = {id_: each.without_data() for id_, each in self.errors.copy().items()}

    def findings(self, app: str) -> Iterator[Finding]:
        """Yield a finding for each function that keeps raising. Anybody who sees `/health` may read it."""
        for kind, name in sorted({(each.kind, each.function) for each in self.errors.copy().values()}):
            # A migration's obstacles are listed for exactly as long as they exist.
            if kind != "migration" and self.of(kind, name).keeps_raising:
                yield Finding(
                    "errors",
                    f"{app}/{kind}/{name}",
                    f"The {kind} {name} of {app} keeps raising exceptions.",
                    action="See the traceback at /console/errors, or in the log.",
                )
