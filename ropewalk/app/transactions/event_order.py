"""A warning that one subject's events are in the logs of several partitions, and so have no order.

Not given:  that it notices homes in other processes, or subjects that it has forgotten.
Checked by: tests/app/test_ignored.py
"""

from typing import Final

from ropewalk.app.rows.ignored import warn_once
from ropewalk.core.partitioning import PartitionId, Partitioning

_SUBJECTS_MAX: Final = 4_096
"""How many subjects are remembered: under a megabyte."""


class EventOrderCheck:
    """The partition and kind of the first event of each recent subject."""

    def __init__(self) -> None:
        self._partitioning: Partitioning = 1
        self._first: dict[int, tuple[int, str]] = {}

    def __call__(self, place: PartitionId, kind: str, subject: str) -> None:
        """Note an event, and warn if another partition has published its subject."""
        # A split moves keys, and keeps the order of their events.
        if place.partitioning != self._partitioning or len(self._first) >= _SUBJECTS_MAX:
            self._partitioning, self._first = place.partitioning, {}
        partition, earlier = self._first.setdefault(hash(subject), (place.partition, kind))
        if partition != place.partition:
            warn_once(
                f"{place.service} publishes {earlier!r} and {kind!r} for one subject in different partitions, so "
                "subscribers may get them in either order. Give their commands the same `partition_by`, or put a "
                "version into the events."
            )
