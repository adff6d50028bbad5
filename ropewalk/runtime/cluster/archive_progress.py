"""How far the archive can restore each log, as one process knows it. Work with `after_archive` waits for that.

This is the output commit rule of rollback recovery: no effect leaves the system before its cause is recoverable.

Checked by: tests/effects/test_after_archive.py
"""

import asyncio
import logging
from collections.abc import Callable, Iterator, Mapping
from typing import Final

from ropewalk.core.attention import Finding

LOG = logging.getLogger("ropewalk")

_RETRY_MIN_S: Final = 2.0
_RETRY_MAX_S: Final = 30.0


class ArchiveProgress:
    """The `restorable` position of each log. The archiver keeps it current, if the process `has_archive`."""

    def __init__(self) -> None:
        self.has_archive = False
        self.restorable: Mapping[str, int] = {}
        self.outage_s: Callable[[], float] = float
        """A function that returns how long the archive has been failing or stalled, or 0 if it works."""
        self._steps_wait_until_s: float | None = None

    @property
    def is_stopped(self) -> bool:
        """True if the archive is missing, failing or stalled."""
        return not self.has_archive or self.outage_s() > 0

    def defer_steps(self) -> float:
        """Take note that steps of workflows wait for the stopped archive, and return when they should ask again."""
        if self._steps_wait_until_s is None:
            LOG.warning("%s", self.finding("workflows", "Steps of workflows").text)
        self._steps_wait_until_s = asyncio.get_running_loop().time() + 2 * _RETRY_MAX_S
        return min(max(self.outage_s() / 4, _RETRY_MIN_S), _RETRY_MAX_S) if self.has_archive else _RETRY_MAX_S

    def findings(self) -> Iterator[Finding]:
        """Yield a finding while steps are deferred."""
        if (until_s := self._steps_wait_until_s) and self.is_stopped and asyncio.get_running_loop().time() < until_s:
            yield self.finding("workflows", "Steps of workflows")

    def finding(self, subject: str, work: str) -> Finding:
        """Return the finding that some work waits for the stopped archive."""
        if self.has_archive:
            cause, action = "the archive is behind", "They start once it has caught up."
        else:
            cause, action = "this node has no archive", "Start all nodes with --archive, or remove the option."
        reason = f"They have after_archive=True, and {cause}."
        return Finding("after_archive", subject, f"{work} wait for the archive.", reason, action)
