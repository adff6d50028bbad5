"""Plausibility checks for GPS fixes. A suspect fix stays in the track, but causes no visit and no arrival.

    vague      its accuracy is worse than `accuracy_m`
    doubted    its device says that it is simulated, approximate, or the last known position
    a jump     the device would have been faster than `speed_kmh` since its last trusted fix
    ahead      its time is ahead of the server's clock. It does not become the position, which it would freeze

The last trusted fix may itself be wrong, and a clock may be wrong for good. So the third consecutive fix at the new
place, or ahead of the clock, is trusted. A late fix must be in reach of the last trusted fix, and of the last trusted
late one.

Nearly all fixes are plainly fine, which `Screen.doubtful` shows with a few array operations. Only the other devices
are judged fix by fix.

Pure:       no I/O, clock or randomness.
Checked by: tests/systems/logistics/tracks/test_plausibility.py
"""

from collections.abc import Callable, Iterable
from typing import Final, NamedTuple

import msgspec
import numpy as np

from ropewalk.core import encode_value
from ropewalk.storage import Entries
from ropewalk.systems.logistics.distance import chord_metres, may_be_faster
from ropewalk.systems.logistics.tracks.device_table import Numbers
from ropewalk.systems.logistics.tracks.limits import AGREEING_FIXES, CLOCK_SLACK_MS, JUMP_SLACK_M, TIME_BITS
from ropewalk.systems.logistics.tracks.messages import Sample
from ropewalk.systems.logistics.tracks.store import FIRST_MS

_TIME: Final = np.uint64(2**TIME_BITS - 1)
_KMH_IN_METRE_PER_MS: Final = 3_600


class Thresholds(msgspec.Struct, frozen=True):
    """The limits beyond which a fix is suspect. The defaults pass GPS and Wi-Fi fixes, and airliners."""

    accuracy_m: int = 100
    speed_kmh: int = 1_000


THRESHOLDS: Final = Thresholds()


class Verdict(NamedTuple):
    """Whether a new GPS fix becomes its device's position, and why it is suspect: empty if it is trusted."""

    is_next: bool
    reason: str


class _Doubts(msgspec.Struct, array_like=True):
    """The plausibility state of a device whose newest GPS fix is not its last trusted one."""

    trusted: Sample | None
    latest_ms: int
    """The latest timestamp of any fix in the device's track."""
    jump: Sample | None = None
    agreeing: int = 0
    """How many consecutive fixes, up to `jump`, were plausibly near each other but too far from `trusted`."""
    ahead: int = 0
    """How many consecutive fixes were dated ahead of the server's clock."""


class Screen:
    """The plausibility checks of one partition, with what they remember about devices."""

    def __init__(self) -> None:
        self._doubts: dict[str, _Doubts] = {}
        self._last_late: dict[str, Sample] = {}

    def in_doubt(self, names: Iterable[str]) -> Iterable[str]:
        """Return the devices among `names` with recent suspect fixes, whose new fixes all need a full check."""
        return self._doubts.keys() & names if self._doubts else ()

    @staticmethod
    def doubtful(fixes: Entries, device: Numbers, newest: Entries, limits: Thresholds, now_ms: int) -> list[int]:
        """Return the devices that may have an implausible GPS fix in a batch sorted by device and time.

        `newest` has the position of each fix's device before this batch, and is overwritten.
        """
        before = newest[:3]
        if device.size > 1:
            np.copyto(before[:, 1:], fixes[:3, :-1], where=device[1:] == device[:-1])
        numbers = fixes.view("f8")
        is_doubtful = may_be_faster(numbers[1:3], before[1:].view("f8"), fixes[0] - before[0], limits.speed_kmh)
        is_doubtful |= numbers[6] > limits.accuracy_m
        is_doubtful |= (fixes[0] & _TIME) > max(0, now_ms + CLOCK_SLACK_MS - FIRST_MS)
        found: list[int] = device[is_doubtful].tolist()
        return found

    def judge(
        self,
        name: str,
        newest: Sample | None,
        fixes: Iterable[tuple[Sample, int, str]],
        limits: Thresholds,
        now_ms: int,
    ) -> list[Verdict]:
        """Return a verdict for each new fix of a device, whose position is `newest`.

        Each fix comes with its accuracy or 0, and with its device's own doubt, if any.
        """
        doubts = self._doubts.pop(name, None) or _Doubts(newest, newest.time_ms if newest else 0)
        horizon_ms = now_ms + CLOCK_SLACK_MS
        verdicts = []
        for fix, accuracy, doubt in fixes:
            doubts.latest_ms = max(doubts.latest_ms, fix.time_ms)
            is_next = newest is None or fix.time_ms > newest.time_ms
            reason = ""
            if fix.time_ms > horizon_ms:
                doubts.ahead = min(doubts.ahead + 1, AGREEING_FIXES)
                if doubts.ahead < AGREEING_FIXES:
                    reason = f"{(fix.time_ms - now_ms) // 60_000:,} minutes ahead of the server's clock"
                    is_next = newest is None
            elif is_next or (newest is not None and newest.time_ms > horizon_ms):
                # If the position is ahead of the clock, the device has corrected its time.
                is_next, doubts.ahead = True, 0
            reason = reason or doubt
            if not reason and accuracy > limits.accuracy_m:
                reason = f"accurate to {accuracy:,} m, and the limit is {limits.accuracy_m:,} m"
            if not reason:
                reason = _advance(doubts, fix, limits) if is_next else self._late(name, doubts, fix, limits)
            newest = fix if is_next else newest
            verdicts.append(Verdict(is_next, reason))
        if newest is not None and (doubts.trusted != newest or doubts.ahead or doubts.latest_ms > newest.time_ms):
            self._doubts[name] = doubts
        return verdicts

    def forget(self, name: str) -> None:
        """Drop the history of a device."""
        self._doubts.pop(name, None)
        self._last_late.pop(name, None)

    def take_share(self, whole: Screen, belongs: Callable[[str], bool]) -> None:
        """Take over the history of the devices that belong to this partition."""
        self._doubts = {name: each for name, each in whole._doubts.items() if belongs(name)}
        self._last_late = {name: each for name, each in whole._last_late.items() if belongs(name)}

    def save(self) -> bytes:
        """Return a snapshot, which is empty if there is nothing to remember."""
        if not self._doubts and not self._last_late:
            return b""
        return encode_value((sorted(self._doubts.items()), sorted(self._last_late.items())))

    def load(self, saved: bytes | memoryview) -> None:
        """Restore from a snapshot."""
        kind = tuple[list[tuple[str, _Doubts]], list[tuple[str, Sample]]]
        doubts, last_late = msgspec.msgpack.decode(saved, type=kind) if saved else ([], [])
        self._doubts, self._last_late = dict(doubts), dict(last_late)

    def _late(self, name: str, doubts: _Doubts, fix: Sample, limits: Thresholds) -> str:
        reason = _jump(doubts.trusted, fix, limits) or _jump(self._last_late.get(name), fix, limits)
        if not reason:
            self._last_late[name] = fix
        return reason


def _advance(doubts: _Doubts, fix: Sample, limits: Thresholds) -> str:
    """Accept a fix as the last trusted one, or return why it is an implausible jump."""
    if reason := _jump(doubts.trusted, fix, limits):
        doubts.agreeing = 1 if _jump(doubts.jump, fix, limits) else doubts.agreeing + 1
        doubts.jump = fix
        if doubts.agreeing < AGREEING_FIXES:
            return reason
    doubts.trusted, doubts.jump, doubts.agreeing = fix, None, 0
    return ""


def _jump(origin: Sample | None, fix: Sample, limits: Thresholds) -> str:
    """Describe an implausibly fast move from `origin` to a fix, or return an empty string."""
    if origin is None:
        return ""
    metres, ms = int(chord_metres(origin.lat, origin.lon, fix.lat, fix.lon)), abs(fix.time_ms - origin.time_ms)
    if metres <= ms * limits.speed_kmh // _KMH_IN_METRE_PER_MS + JUMP_SLACK_M:
        return ""
    return f"a jump of {metres:,} m in {ms // 1_000:,} s, and the limit is {limits.speed_kmh:,} km/h"
