"""Containment of errors in traces and metrics, which must not stop the work that they observe.

A program's own span processors and samplers run inside these calls, and OpenTelemetry passes their errors on.

Checked by: tests/observability/test_containment.py
"""

import logging
from time import monotonic
from typing import Final

LOG = logging.getLogger("ropewalk")

_QUIET_S: Final = 60.0


class _Containment:
    _quiet_until_s = 0.0

    def __enter__(self) -> None:
        pass

    def __exit__(self, _: object, error: BaseException | None, __: object) -> bool:
        if not isinstance(error, Exception):
            return False
        self.report(error)
        return True

    def report(self, error: Exception) -> None:
        """Log an error, at most once a minute."""
        if monotonic() >= self._quiet_until_s:
            self._quiet_until_s = monotonic() + _QUIET_S
            LOG.error("Traces or metrics have failed, and may be incomplete. The service goes on.", exc_info=error)


CONTAINED: Final = _Containment()
"""A context manager that logs an exception instead of raising it."""
