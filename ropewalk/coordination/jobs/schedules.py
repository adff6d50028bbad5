"""Schedules: cron lines in a time zone, and the decision which due times run.

Due times are computed here, outside the machine, since time zone data differs between hosts. The machine only makes
sure that each fires once (`messages.Fire`).

When clocks go forward, a skipped time runs at the first moment after it. When they go back, a repeated time runs
once. As in Debian's cron, a line whose minute or hour begins with `*` follows elapsed time instead.

Checked by: tests/coordination/jobs/test_schedules.py
"""

from collections.abc import Awaitable, Callable, Iterator, Sequence
from datetime import UTC, datetime, timedelta
from itertools import islice, takewhile
from typing import Final
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

import msgspec
from cronsim import CronSim, CronSimError

from ropewalk.coordination.jobs.messages import Enqueue, Fire, ScheduleSettings, ScheduleView
from ropewalk.errors import Rejected, invalid
from ropewalk.runtime.service.extensions import ExtensionKey
from ropewalk.runtime.service.handles import ServiceHandle

MISSED_AFTER_S: Final = 60
"""How late a due time counts as missed. A failover or a restart takes less."""

_FIRED_AT_ONCE: Final = 100
_COUNTED_MAX: Final = 1_000
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_S: Final = 10**9


class Schedule(msgspec.Struct, frozen=True):
    """A schedule of a program. Raises Rejected if its settings are invalid.

    `job(id, due)` returns the job for a due time. If that job only starts the work, `is_running(node, id)` says
    whether the work of the job with this id still goes on.
    """

    settings: ScheduleSettings
    job: Callable[[str, datetime], Enqueue]
    is_running: Callable[[ServiceHandle, str], Awaitable[bool]] | None = None

    def __post_init__(self) -> None:
        check_schedule(self.settings)

    def job_at(self, due_ns: int) -> Enqueue:
        """Return the job for a due time, which it gets in the schedule's zone. Its id is made of both."""
        due = _datetime(due_ns)
        return self.job(f"{self.settings.name}@{due:%Y-%m-%dT%H:%M:%S}Z", due.astimezone(ZoneInfo(self.settings.tz)))


SCHEDULES: Final = ExtensionKey[Sequence[Schedule]]("ropewalk.schedules", default=())
"""The schedules that a service defines."""


def check_schedule(settings: ScheduleSettings) -> None:
    """Raise Rejected for an invalid cron line, zone or policy."""
    if settings.missed not in ("latest", "all", "none"):
        raise invalid("missed", settings.missed, '"latest", "all" or "none"')
    if settings.overlap not in ("skip", "wait", "allow"):
        raise invalid("overlap", settings.overlap, '"skip", "wait" or "allow"')
    try:
        ZoneInfo(settings.tz)
    except ZoneInfoNotFoundError, ValueError, TypeError, OSError:
        raise invalid("time zone", settings.tz, 'a name of the tz database, such as "Europe/Berlin"') from None
    advice = 'Use minute, hour, day of month, month and day of week, as in "0 2 * * *".'
    if not isinstance(settings.cron, str) or len(settings.cron.split()) != 5:
        raise Rejected(f"Invalid cron line {settings.cron!r}: it doesn't have five fields. {advice}")
    try:
        if next_due_ns(settings, after_ns=0) is None:
            raise Rejected(f"Invalid cron line {settings.cron!r}: it is never due.")
    except CronSimError as error:
        raise Rejected(f"Invalid cron line {settings.cron!r}: {error}. {advice}") from None


def is_at_most_hourly(cron: str) -> bool:
    """Return True if a valid cron line is due at most 24 times a day."""
    times = CronSim(cron, _EPOCH)
    return len(times.minutes) * len(times.hours) <= 24


def next_due_ns(settings: ScheduleSettings, *, after_ns: int) -> int | None:
    """Return the first due time after `after_ns`, or None if the schedule is never due again."""
    return next(_due_times(settings, after_ns), None)


def plan(schedule: Schedule, view: ScheduleView, *, now_ns: int, delay_ns: int = 0) -> Fire | None:
    """Return the command for the times that are due by `now_ns`, or None if there is nothing to do yet.

    With `missed="all"` and `overlap="skip"`, missed times run one after another. If the last run was fired
    `delay_ns` late, a due time is skipped only once that run would have overlapped it without the delay.
    """
    settings, after_ns = view.settings, view.through_ns
    due = list(islice(_due_until(settings, after_ns, now_ns), _COUNTED_MAX))
    if view.is_paused or not due:
        return None
    may_overlap = settings.overlap == "allow"
    is_blocked = view.is_running and not may_overlap
    if is_blocked and settings.overlap == "wait":
        return None
    if settings.missed == "all":
        if is_blocked and (_is_missed(due[0], now_ns) or now_ns - delay_ns < due[0]):
            return None
        due = due[: _FIRED_AT_ONCE if may_overlap else 1]
        fired = [] if is_blocked else due
    else:
        if len(due) == _COUNTED_MAX:
            due.append(_latest(settings, due[-1], now_ns))
        is_dropped = is_blocked or (settings.missed == "none" and _is_missed(due[-1], now_ns))
        fired = [] if is_dropped else due[-1:]
    return Fire(
        settings, after_ns, due[-1], [schedule.job_at(each) for each in fired], due[-1], len(due) - len(fired)
    )


def _is_missed(due_ns: int, now_ns: int) -> bool:
    return now_ns - due_ns >= MISSED_AFTER_S * _S


def _latest(settings: ScheduleSettings, known_ns: int, now_ns: int) -> int:
    """Return the last due time by `now_ns`, which is `known_ns` or later, without visiting all before it."""
    span_ns = 60 * _S
    while not (due := list(_due_until(settings, max(known_ns - 1, now_ns - span_ns), now_ns))):
        span_ns *= 2
    return due[-1]


def _due_until(settings: ScheduleSettings, after_ns: int, now_ns: int) -> Iterator[int]:
    return takewhile(lambda due_ns: due_ns <= now_ns, _due_times(settings, after_ns))


def _due_times(settings: ScheduleSettings, after_ns: int) -> Iterator[int]:
    for due in CronSim(settings.cron, _datetime(after_ns).astimezone(ZoneInfo(settings.tz))):
        due_ns = (due.astimezone(UTC) - _EPOCH) // timedelta(seconds=1) * _S
        # From within a repeated hour, cronsim begins with times of its first pass.
        if due_ns > after_ns:
            after_ns = due_ns
            yield due_ns


def _datetime(time_ns: int) -> datetime:
    return _EPOCH + timedelta(seconds=time_ns // _S)
