"""Logs the exceptions of a user's code with their tracebacks, within a rate limit, and passes them to Sentry.

Promise:    a flood of one error doesn't hide another.
Checked by: tests/app/callables/test_exceptions.py
"""

import logging
import sys
from collections import Counter
from typing import Final

from ropewalk.observability.containment import CONTAINED

LOG = logging.getLogger("ropewalk")

PER_GROUP_MAX: Final = 10
"""The tracebacks of one error group in a minute."""

_GROUPS_MAX: Final = 100
_MINUTE_NS: Final = 60 * 10**9
_REPORTED: Final = "_ropewalk_reported"


class ExceptionLog:
    """The rate limit of one app or worker."""

    def __init__(self) -> None:
        self._began_ns = 0
        self._counts = Counter[str]()

    def admits(self, group: str, error: BaseException, now_ns: int) -> bool:
        """Count an exception, and return True if it is within the limit."""
        vars(error)[_REPORTED] = True
        if not 0 <= now_ns - self._began_ns < _MINUTE_NS:
            self._began_ns, self._counts = now_ns, Counter()
        if group not in self._counts and len(self._counts) >= _GROUPS_MAX:
            return False
        self._counts[group] += 1
        return self._counts[group] <= PER_GROUP_MAX

    def write(self, group: str, error: BaseException, message: str, *arguments: object) -> None:
        """Log an admitted exception."""
        if self._counts[group] == PER_GROUP_MAX:
            message += " (its tracebacks now pause for up to a minute)"
        # Sentry's SDK makes events of log records by default only before version 3.
        sentry = sys.modules.get("sentry_sdk")
        if sentry is None or str(getattr(sentry, "VERSION", "0.")).startswith(("0.", "1.", "2.")):
            LOG.error(message, *arguments, exc_info=error)
            return
        with CONTAINED:
            last_event = sentry.last_event_id()
            LOG.error(message, *arguments, exc_info=error)
            if sentry.last_event_id() == last_event:
                sentry.capture_exception(error)


def is_reported(error: BaseException) -> bool:
    """Return True if an `ExceptionLog` has seen this exception, so that outer layers need not log it."""
    return _REPORTED in vars(error)
