"""Repartitioning of tracks: each new partition takes the GPS fixes of its own devices.

Devices are numbered anew in each partition, and the number of a device is in the keys of its fixes.

Checked by: tests/systems/logistics/test_repartition.py
"""

from typing import Final, cast

import numpy as np

from ropewalk.core import Growing, PartitionId, partition_of
from ropewalk.storage import Keys, SegmentStore
from ropewalk.systems.logistics.tracks.device_table import Numbers
from ropewalk.systems.logistics.tracks.limits import FIXES_RECORD_MAX, TIME_BITS
from ropewalk.systems.logistics.tracks.machine import TracksMachine
from ropewalk.systems.logistics.tracks.plausibility import THRESHOLDS, Thresholds

_TIME: Final = np.uint64(2**TIME_BITS - 1)


class DivisibleTracks(TracksMachine):
    """A tracks machine that knows its partition id, and so which devices belong to it."""

    homes = 0

    def __init__(
        self,
        shelf: SegmentStore,
        place: PartitionId,
        *,
        thresholds: Thresholds = THRESHOLDS,
        retention_days: int | None = None,
    ) -> None:
        super().__init__(shelf, thresholds=thresholds, retention_days=retention_days)
        self._place = place

    def count_things(self) -> int:
        """Return the number of stored GPS fixes, including rejected ones, but not those of deleted devices."""
        exists = np.array([bool(name) for name in self._roster.names])
        count = sum(int(exists[_devices_of(fixes[0])].sum()) for fixes in self._store.each())
        return count + len(self._aside)

    def take_share(self, whole: Growing) -> int:
        """Load this partition's share of the tracks being split, and return its number of GPS fixes."""
        divided = cast(DivisibleTracks, whole)
        names = divided._roster.names
        belong = [bool(name) and self._belongs(name) for name in names]
        numbers = np.array(self._roster.numbers_of(names, belong))
        own = np.flatnonzero(numbers)
        newest = divided._roster.newest_of(own)
        newest[0] = _renumbered(newest[0], numbers)
        self._roster.move(numbers[own], newest)
        for fixes in divided._store.each():
            kept = fixes[:, numbers[_devices_of(fixes[0])] > 0]
            kept[0] = _renumbered(kept[0], numbers)
            for start in range(0, kept.shape[1], FIXES_RECORD_MAX):
                self._store.add(kept[:, start : start + FIXES_RECORD_MAX])
        self._aside = {key: each for key, each in divided._aside.items() if self._belongs(each.device)}
        self._suspect = {key: each for key, each in divided._suspect.items() if self._belongs(each.device)}
        self._alarms = {key: None for key in divided._alarms if self._belongs(key[0])}
        self._screen.take_share(divided._screen, self._belongs)
        return self.count_things()

    def _belongs(self, device: str) -> bool:
        return partition_of(device, self._place.partitions) == self._place.partition


def _renumbered(keys: Keys, numbers: Numbers) -> Keys:
    """Return the store keys of GPS fixes, with their devices renumbered according to `numbers`."""
    renumbered: Keys = numbers[_devices_of(keys)].astype("u8") << np.uint64(TIME_BITS) | keys & _TIME
    return renumbered


def _devices_of(keys: Keys) -> Numbers:
    return (keys >> np.uint64(TIME_BITS)).astype("i8")
