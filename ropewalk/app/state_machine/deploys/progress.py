"""The progress and the remaining time of a deploy's long loops over rows and waiting work.

Checked by: tests/app/state_machine/deploys/test_large_deploys.py
"""

import logging
from collections.abc import Callable, Iterable, Iterator
from contextvars import ContextVar
from time import monotonic
from typing import Final

from ropewalk.host.liveness import note_progress

LOG = logging.getLogger("ropewalk")


PROGRESS_BAR: Final[ContextVar[Callable[[str, int, int | None], None] | None]] = ContextVar(
    "ropewalk_progress_bar", default=None
)
"""A function that shows a loop's title, count and total, in place of the log."""

_STEP_S: Final = 0.02
_LOG_EVERY_S: Final = 5.0


class LoopProgress:
    """One loop over `total` items, if their number is known. While it advances, the process counts as alive."""

    def __init__(self, title: str, total: int | None) -> None:
        self._title = title
        self._total = total
        self._began_s = self._noted_s = self._logged_s = monotonic()

    def note(self, done: int) -> None:
        """Take note that so many items are done."""
        now_s = monotonic()
        if now_s < self._noted_s + _STEP_S:
            return
        self._noted_s = now_s
        note_progress()
        if show := PROGRESS_BAR.get():
            show(self._title, done, self._total)
        elif now_s >= self._logged_s + _LOG_EVERY_S:
            self._logged_s = now_s
            if self._total is None:
                LOG.warning("%s: %s are done.", self._title, f"{done:,}")
            else:
                left = time_left(done, self._total - done, now_s - self._began_s)
                LOG.warning("%s: %s are done%s.", self._title, f"{done:,} of {max(done, self._total):,}", left)


def with_progress[T](items: Iterable[T], title: str, total: int | None = None) -> Iterator[T]:
    """Yield items, and report the progress of the loop that takes them."""
    progress = LoopProgress(title, total)
    for done, item in enumerate(items, 1):
        yield item
        progress.note(done)


def time_left(done: int, remaining: int, took_s: float) -> str:
    """Return a clause such as ", with about 3 minutes left", or an empty text if the rate is unknown."""
    if min(done, remaining, took_s) <= 0:
        return ""
    return f", with {about(took_s * remaining / done)} left"


def about(seconds: float) -> str:
    """Return an estimated duration in words."""
    for unit, length_s in ("hours", 3_600), ("minutes", 60), ("seconds", 1):
        if seconds >= 2 * length_s:
            return f"about {seconds / length_s:.0f} {unit}"
    return "about a second"
