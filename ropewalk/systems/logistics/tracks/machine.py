"""The tracks machine, which stores each device's GPS fixes once, despite duplicates, delays and reordering.

    batch ──► one table of all its fixes ──► reject implausible ones ──► sort by device, request and time
          ──► a fix that is its device's newest so far is new
          ──► any other is looked up: it is late, or a duplicate ──► check the plausibility of the new fixes
          ──► one event with the new fixes that aren't late, and one with the late ones

Pure:       no I/O, clock or randomness.
Promise:    each pair of device and time is in the tracks once, as it first arrived. The order of uploads, and how
            they are spread over records, changes no track. Nor does it change the newest fix, unless some are ahead
            of the clock.
Checked by: tests/systems/logistics/tracks/test_machine.py, ropewalk.testing.machine_checks
"""

import struct
from collections.abc import Iterator, Mapping, Sequence
from functools import lru_cache
from itertools import chain, groupby, islice, takewhile
from typing import Any, Final

import msgspec
import numpy as np
from numpy.typing import NDArray

from ropewalk.core import (
    Batch,
    Event,
    Finding,
    Outcome,
    ReportingMachine,
    Saved,
    checksum,
    encode_message,
    encode_value,
    utc,
)
from ropewalk.errors import NotAccepted, Rejected, invariant
from ropewalk.storage import Entries, SegmentStore
from ropewalk.systems.logistics.tracks import messages
from ropewalk.systems.logistics.tracks.device_table import Roster
from ropewalk.systems.logistics.tracks.limits import (
    AHEAD_MS_MAX,
    BUFFERED_MS_MIN,
    DEVICE_CHARACTERS_MAX,
    FIX_BYTES,
    FIXES_IN_MEMORY,
    FIXES_MAX,
    PIECE_FIXES,
    SET_ASIDE_KEPT,
    TIME_BITS,
    UNREADABLE_LISTED_MS,
)
from ropewalk.systems.logistics.tracks.plausibility import THRESHOLDS, Screen, Thresholds
from ropewalk.systems.logistics.tracks.store import FIRST_MS, LAST_MS, Store, key_of, times_in
from ropewalk.systems.logistics.tracks.sweeper import Sweeper

Reported = NDArray[np.void]
Mask = NDArray[np.bool_]
Listed = dict[tuple[str, int], messages.SetAside]
"""Rejected or suspect GPS fixes by device and time, oldest first."""

_SCREENED: Final = 2
"""The first version that checks the plausibility of fixes, and publishes late ones."""

_SWEPT: Final = 3
"""The first version that lets fixes expire, and erases those of deleted devices: see `tracks.sweeper`."""

_HEEDS_DEVICES: Final = 5
"""The first version that heeds a device's own doubt about a fix, and publishes alarms."""

_MARKS_BUFFERS: Final = 6
"""The first version whose events say which fixes come from a device's buffer."""

_PLACED: Final = struct.Struct("<Qqdd")
"""The beginning of a row of REPORTED: device, time, latitude and longitude."""

_COMMAND: Final = msgspec.msgpack.Decoder(messages.Command)
_QUERY: Final = msgspec.msgpack.Decoder(messages.Query)


class _Settings(Thresholds, frozen=True):
    keep_ms: int = 0


class TracksMachine(ReportingMachine):
    """The state machine of one partition of tracks."""

    name = "tracks"
    version = 6

    def __init__(
        self,
        shelf: SegmentStore,
        *,
        in_memory: int = FIXES_IN_MEMORY,
        piece_fixes: int = PIECE_FIXES,
        thresholds: Thresholds = THRESHOLDS,
        retention_days: int | None = None,
    ) -> None:
        self.settings = encode_value(
            _Settings(thresholds.accuracy_m, thresholds.speed_kmh, (retention_days or 0) * 86_400_000)
        )
        self._shelf = shelf
        self._roster = Roster()
        self._store = Store(shelf, in_memory=in_memory, piece_fixes=piece_fixes)
        self._sweeper = Sweeper(self._store, self._roster)
        self._screen = Screen()
        self._aside: Listed = {}
        self._suspect: Listed = {}
        self._alarms: dict[tuple[str, int, str], None] = {}
        self._sums: dict[str, bytes] = {}

    def vet(self, command: bytes) -> None:
        """Raise Rejected unless the command has readable GPS fixes with valid coordinates."""
        try:
            added = _COMMAND.decode(command)
        except msgspec.DecodeError as error:
            raise Rejected(f"tracks can't read the command: {error}") from error
        if isinstance(added, messages.RaiseAlarm) and not FIRST_MS < added.time_ms <= LAST_MS:
            raise Rejected("The time of an alarm is out of range.")
        if not isinstance(added, messages.AddFixes):
            return
        count, rest = divmod(len(added.rows), FIX_BYTES)
        if rest or not 1 <= count <= FIXES_MAX:
            raise Rejected(f"The command has {len(added.rows)} bytes of fixes. Send 1 to {FIXES_MAX} fixes.")
        if not all(1 <= len(name) <= DEVICE_CHARACTERS_MAX for name in added.devices):
            raise Rejected(f"A device needs a name of 1 to {DEVICE_CHARACTERS_MAX} characters.")
        # A comparison with NaN is false.
        if count == 1:
            # Most commands are. Without arrays it takes a tenth of the time.
            device, _, lat, lon = _PLACED.unpack_from(added.rows)
            is_valid = abs(lat) <= 90 and abs(lon) <= 180 and device < len(added.devices)
        else:
            rows = np.frombuffer(added.rows, messages.REPORTED)
            are_placed = (np.abs(rows["lat"]) <= 90) & (np.abs(rows["lon"]) <= 180)
            is_valid = bool(are_placed.all()) and rows["device"].max() < len(added.devices)
        if not is_valid:
            raise Rejected("A fix is not on the earth, or of no device.")

    def apply(self, batch: Batch) -> Outcome:
        """Apply all requests. Consecutive uploads are added as one table."""
        keep_ms = _settings(batch.settings).keep_ms
        if batch.version >= _SWEPT and self._sweeper.advance(batch.time_ns // 1_000_000, keep_ms):
            horizon_ms = self._sweeper.horizon_ms
            self._aside = {key: each for key, each in self._aside.items() if each.received_ms >= horizon_ms}
            self._suspect = {key: each for key, each in self._suspect.items() if each.time_ms >= horizon_ms}
            self._alarms = {key: None for key in self._alarms if key[1] >= horizon_ms}
        replies = [b""] * len(batch.messages)
        events: list[Event] = []
        for kind, run in groupby([_COMMAND.decode(request.command) for request in batch.requests], type):
            commands: list[Any] = list(run)
            if kind is messages.AddFixes:
                replies += self._add(commands, batch, events)
            elif kind is messages.DeleteDevice:
                replies += [encode_value(self._delete(each.device, events)) for each in commands]
            elif kind is messages.RaiseAlarm:
                replies += [encode_value(self._raise(each, events)) for each in commands]
            else:
                replies += [self._discard(each, batch.time_ns // 1_000_000) for each in commands]
        due_ms = self._sweeper.due_ms(keep_ms) if batch.version >= _SWEPT else None
        return Outcome(replies, None if due_ms is None else max(batch.time_ns + 1, due_ms * 1_000_000), events=events)

    def forget_before(self, time_ns: int) -> None:  # noqa: ARG002
        """Advance the erasure of deleted devices, for a purge."""
        self._sweeper.hurry()

    def rewrite(self) -> Iterator[object]:
        """Raise NotAccepted if a purge would leave a deleted device's fixes. Only log records may rewrite blobs."""
        if self._sweeper.is_erasing:
            raise NotAccepted("The fixes of deleted devices are still being erased. Purge again in a few minutes.")
        return iter(())

    def findings(self, now_ns: int) -> Iterator[Finding]:
        """Yield a finding after unusable OwnTracks messages, whose senders get no error."""
        since_ms = now_ns // 10**6 - UNREADABLE_LISTED_MS
        recent = takewhile(lambda each: each.received_ms > since_ms, reversed(self._aside.values()))
        if any(each.message for each in recent):
            problem, reason = "OwnTracks messages are set aside.", "Their positions are in no track."
            yield Finding("mqtt", self.name, problem, reason, "GET /set-aside has their devices and reasons.")

    def read(self, query: bytes) -> bytes:
        """Run a query. Raises Rejected if it can't be read, or is about a device that has sent no GPS fix."""
        try:
            asked = _QUERY.decode(query)
        except msgspec.DecodeError as error:
            raise Rejected(f"tracks can't read the query: {error}") from error
        return encode_message(self._answer(asked))

    def save(self) -> Saved:
        """Return a snapshot of the state that later batches don't affect."""
        roster, store = self._roster.save(), self._store.save()
        parts = {f"roster.{name}": part for name, part in roster.parts.items()}
        parts |= {f"store.{name}": part for name, part in store.parts.items()}
        if self._suspect:
            parts["suspect"] = encode_value(list(self._suspect.values()))
        if self._alarms:
            parts["alarms"] = encode_value(list(self._alarms))
        if sweeper := self._sweeper.save():
            parts["sweeper"] = sweeper
        if screen := self._screen.save():
            parts["screen"] = screen
        return Saved({**parts, "aside": encode_value(list(self._aside.values()))}, store.blobs)

    def load(self, parts: Mapping[str, Any]) -> None:
        """Restore from a snapshot. Its blobs must already be stored."""
        for kept, name in ((self._roster, "roster."), (self._store, "store.")):
            kept.load({each.removeprefix(name): part for each, part in parts.items() if each.startswith(name)})
        self._aside = _listed(parts["aside"])
        self._suspect = _listed(parts["suspect"]) if "suspect" in parts else {}
        alarms = msgspec.msgpack.decode(parts["alarms"], type=list[tuple[str, int, str]]) if "alarms" in parts else []
        self._alarms = dict.fromkeys(alarms)
        self._sweeper.load(parts.get("sweeper", b""))
        self._screen.load(parts.get("screen", b""))
        self._sums = {}

    def digest(self) -> bytes:
        """Return a 16-byte digest of the state, including its blobs."""
        saved = self.save()
        self._sums = {
            name: self._sums[name] if name in self._sums else checksum(self._shelf.get(name)) for name in saved.blobs
        }
        sums = [(name, checksum(part)) for name, part in sorted(saved.parts.items())]
        return checksum(encode_value((sums, sorted(self._sums.items()))))

    def check(self) -> None:
        """Raise Bug if a device's newest GPS fix is not in its track."""
        names = self._roster.names
        newest = self._roster.newest_keys(np.arange(1, len(names)))
        with_fix = newest[(newest & np.uint64(2**TIME_BITS - 1)) > 0]
        invariant(bool(self._store.known(with_fix).all()), "the newest fix of each device is in its track")

    def _add(self, added: Sequence[messages.AddFixes], batch: Batch, events: list[Event]) -> list[bytes]:
        """Add the GPS fixes of uploads, append their events to `events`, and return their replies."""
        rows = np.frombuffer(b"".join([each.rows for each in added]), messages.REPORTED)
        sizes = [len(each.rows) // FIX_BYTES for each in added]
        request = np.repeat(np.arange(len(added)), sizes)
        names = list(chain.from_iterable(each.devices for each in added))
        named = rows["device"].astype("i8") + np.cumsum([0, *[len(each.devices) for each in added]])[request]

        now_ms = batch.time_ns // 1_000_000
        reasons = _reasons(rows, now_ms)
        if horizon_ms := self._sweeper.horizon_ms:
            reasons[(reasons == 0) & (rows["time_ms"] < horizon_ms)] = _EXPIRED
        are_needed = np.zeros(len(names), "?")
        are_needed[named[reasons == 0]] = True
        device = np.array(self._roster.numbers_of(names, are_needed.tolist()))[named]
        reasons[(reasons == 0) & (device == 0)] = _NO_ROOM
        is_aside = reasons > 0
        if is_aside.any():
            self._set_aside(
                rows[is_aside], [names[each] for each in named[is_aside].tolist()], reasons[is_aside], now_ms
            )

        good = np.flatnonzero(~is_aside)
        fixes = _words(rows[good], device[good])
        order = np.lexsort((fixes[0], request[good], device[good]))
        fixes, device, asked = np.take(fixes, order, axis=1), device[good][order], request[good][order]
        is_next, is_new = self._sorted_out(fixes, device)
        # Usually each fix is its device's newest so far, and nothing needs to be copied.
        newest, owners = (fixes, device) if is_next.all() else (fixes[:, is_next], device[is_next])
        is_suspect = None
        if batch.version >= _SCREENED:
            limits = _settings(batch.settings)
            doubtful = self._screen.doubtful(newest, owners, self._roster.newest_of(owners), limits, now_ms)
            doubtful += [self._roster.number_of(name) or 0 for name in self._screen.in_doubt(names)]
            if owners.size < device.size:
                doubtful += device[is_new & ~is_next].tolist()
            doubts: dict[int, str] = {}
            if batch.version >= _HEEDS_DEVICES and any(each.doubt for each in added):
                doubts = {row: doubt for row, number in enumerate(asked.tolist()) if (doubt := added[number].doubt)}
                doubtful += device[list(doubts)].tolist()
            if doubtful:
                rows_judged = np.flatnonzero(np.isin(device, doubtful) & is_new)
                is_suspect = self._judge(
                    fixes, device, rows_judged, is_next, is_new, doubts=doubts, limits=limits, now_ms=now_ms
                )
                newest, owners = fixes[:, is_next], device[is_next]
        self._store.add(fixes if owners.size == device.size else fixes[:, is_new])
        self._roster.move(owners, newest)

        is_buffered = np.zeros(device.size, bool)
        if batch.version >= _MARKS_BUFFERS and any(are_from_devices := [each.is_from_device for each in added]):
            is_buffered = np.array(are_from_devices)[asked] & (times_in(fixes[0]) <= now_ms - BUFFERED_MS_MIN)
        if is_suspect is None:
            suspects = [0] * len(added)
            events += self._events(messages.FIXES, newest, owners, is_buffered[is_next])
        else:
            suspects = np.bincount(asked[is_suspect], minlength=len(added)).tolist()
            suspect = np.flatnonzero(is_suspect[is_next]).tolist()
            events += self._events(messages.FIXES, newest, owners, is_buffered[is_next], suspect)
            late = np.flatnonzero(is_new & ~is_next & ~is_suspect)
            late = late[np.argsort(fixes[0, late])]
            events += self._events(messages.LATE_FIXES, fixes[:, late], device[late], is_buffered[late])
        counts = np.bincount(asked, minlength=len(added)), np.bincount(asked[is_new], minlength=len(added))
        return [
            _reply(new, good - new, size - good, suspect)
            for good, new, size, suspect in zip(counts[0].tolist(), counts[1].tolist(), sizes, suspects, strict=True)
        ]

    def _judge(
        self, fixes: Entries, device: NDArray[np.int64], rows: NDArray[np.intp], is_next: Mask, is_new: Mask,
        *, doubts: Mapping[int, str], limits: Thresholds, now_ms: int,
    ) -> Mask:  # fmt: skip
        """Check the plausibility of the fixes in `rows`, and return a mask of the suspect ones.

        `doubts` has the devices' own doubts, by row. Corrects the masks `is_next` and `is_new` in place.
        """
        # A fix that is newer than the position may repeat one that was ahead of the clock.
        unchecked = rows[is_next[rows]]
        repeated = unchecked[self._store.known(fixes[0, unchecked])]
        is_next[repeated] = is_new[repeated] = False
        rows = rows[is_new[rows]]

        is_suspect = np.zeros(device.size, bool)
        judged = zip(device[rows].tolist(), rows.tolist(), _samples(fixes[:, rows]), strict=True)
        # In whole metres. `fmax` turns NaN, which is unknown, into 0.
        accuracies = np.ceil(np.fmax(fixes[6].view("f8"), 0).clip(0, 2**31)).astype("i8").tolist()
        for number, group in groupby(judged, lambda each: each[0]):
            name, own = self._roster.names[number], list(group)
            position = _samples(self._roster.position_of(number))[0] if self._roster.number_of(name) else None
            given = [(fix, accuracies[row], doubts.get(row, "")) for _, row, fix in own]
            verdicts = self._screen.judge(name, position, given, limits, now_ms)
            for (_, row, fix), verdict in zip(own, verdicts, strict=True):
                is_next[row] = verdict.is_next
                if verdict.reason:
                    is_suspect[row] = True
                    self._suspect[name, fix.time_ms] = messages.SetAside(name, *fix, verdict.reason, now_ms)
        _trim(self._suspect)
        return is_suspect

    def _discard(self, command: messages.DiscardFix | messages.SetAsideMessage, now_ms: int) -> bytes:
        match command:
            case messages.DiscardFix(fix):
                rejected = messages.SetAside(fix.device, fix.time_ms, fix.lat, fix.lon, _NOT_VALID, now_ms)
            case messages.SetAsideMessage(device, time_ms, reason, message):
                while (known := self._aside.get((device, time_ms))) and known.message != message:
                    time_ms += 1
                rejected = messages.SetAside(device, time_ms, *messages.NO_POSITION, reason, now_ms, message)
        self._aside.setdefault((rejected.device, rejected.time_ms), rejected)
        _trim(self._aside)
        return _reply(0, 0, 1, 0)

    def _raise(self, alarm: messages.RaiseAlarm, events: list[Event]) -> bool:
        """Publish an alarm and return True, unless it repeats a recent one."""
        key = alarm.device, alarm.time_ms, alarm.alarm
        if key in self._alarms:
            return False
        self._alarms[key] = None
        _trim(self._alarms)
        time = utc(alarm.time_ms * 1_000_000, timespec="auto")
        data = {"device": alarm.device, "alarm": alarm.alarm, "time": time, "lat": alarm.lat, "lon": alarm.lon}
        events.append(Event(messages.ALARM, alarm.device, encode_value(data)))
        return True

    def _delete(self, name: str, events: list[Event]) -> bool:
        """Delete a device with its rejected and suspect GPS fixes, and return whether anything was known about it."""
        rejected = len(self._aside)
        self._aside = {key: each for key, each in self._aside.items() if each.device != name}
        self._suspect = {key: each for key, each in self._suspect.items() if each.device != name}
        self._alarms = {key: None for key in self._alarms if key[0] != name}
        self._screen.forget(name)
        if number := self._roster.number_of(name):
            self._sweeper.erase(number)
        if not self._roster.delete(name):
            return len(self._aside) < rejected
        events.append(Event(messages.DEVICE_DELETED, name, encode_value(None)))
        return True

    def _sorted_out(self, fixes: Entries, device: NDArray[np.int64]) -> tuple[NDArray[np.bool_], NDArray[np.bool_]]:
        """Return two masks of GPS fixes: those newest so far for their device, and the non-duplicates."""
        keys = fixes[0]
        before = self._roster.newest_keys(device)
        # The device is in a key's upper bits, so the largest key so far is one of this device, or of an earlier one.
        np.maximum(before[1:], np.maximum.accumulate(keys)[:-1], out=before[1:])
        is_next: NDArray[np.bool_] = keys > before
        is_new = is_next.copy()
        others = np.flatnonzero(~is_next)
        if others.size:
            unknown, first = np.unique(keys[others], return_index=True)
            is_unknown = ~(self._store.known(unknown) | np.isin(unknown, keys[is_next]))
            is_new[others[first[is_unknown]]] = True
        return is_next, is_new

    def _set_aside(self, rows: Reported, names: Sequence[str], reasons: NDArray[np.int64], now_ms: int) -> None:
        places = zip(rows["time_ms"].tolist(), rows["lat"].tolist(), rows["lon"].tolist(), strict=True)
        for name, reason, (time_ms, lat, lon) in zip(names, reasons.tolist(), places, strict=True):
            self._aside.setdefault(
                (name, time_ms), messages.SetAside(name, time_ms, lat, lon, _REASONS[reason], now_ms)
            )
        _trim(self._aside)

    def _events(
        self, kind: str, fixes: Entries, device: NDArray[np.int64], is_buffered: Mask, suspect: Sequence[int] = ()
    ) -> Sequence[Event]:
        if not device.size:
            return ()
        numbers, places = np.unique(device, return_inverse=True)
        names = [self._roster.names[number] for number in numbers.tolist()]
        columns = [places.tolist(), times_in(fixes[0]).tolist(), *fixes[1:].view("f8").tolist(), suspect or ()]
        columns.append(np.flatnonzero(is_buffered).tolist() or ())
        told = messages.Told(names, *columns)
        return [Event(kind, names[0], encode_value(told))]

    def _answer(self, asked: messages.Query) -> object:
        match asked:
            case messages.GetPosition(device):
                return self._fixes_of(device, self._roster.position_of(self._number_of(device)))[0]
            case messages.ListPositions(limit):
                return self._positions_of(self._roster.latest(limit))
            case messages.ListDevices(after, limit):
                return self._positions_of(self._roster.by_name(after, limit))
            case messages.GetTrack(device, first_ms, last_ms, limit):
                number = self._number_of(device)
                first, last = max(first_ms, FIRST_MS + 1, self._sweeper.horizon_ms), min(last_ms, LAST_MS)
                if first > last:
                    return []
                keys = key_of(number, first), key_of(number, last)
                return self._fixes_of(device, self._store.between(*keys, limit=limit))
            case messages.GetNearby(lat, lon, metres, limit):
                return [messages.Near(*each) for each in self._roster.near(lat, lon, metres, limit=limit)]
            case messages.ListSetAside(limit):
                return list(islice(reversed(self._aside.values()), limit))
            case messages.ListSuspect(limit):
                return list(islice(reversed(self._suspect.values()), limit))
            case messages.GetSilent(before_ms, limit):
                return self._roster.silent(before_ms, limit=limit)

    def _number_of(self, device: str) -> int:
        number = self._roster.number_of(device)
        if number is None:
            raise Rejected(f"No fix of a device {device!r} is known.")
        return number

    def _positions_of(self, numbers: Sequence[int]) -> list[messages.Fix]:
        return [self._fixes_of(self._roster.names[each], self._roster.position_of(each))[0] for each in numbers]

    def _fixes_of(self, device: str, fixes: Entries) -> list[messages.Fix]:
        times = times_in(fixes[0]).tolist()
        return [
            messages.Fix(device, time_ms, lat, lon, *[None if each != each else each for each in others])
            for time_ms, (lat, lon, *others) in zip(times, fixes[1:].view("f8").T.tolist(), strict=True)
        ]


_REASONS: Final = (
    "",
    "before 2000",
    "more than a day ahead",
    "0,0 is what devices send that have no position",
    "the partition has no room for another device",
    "older than the retention period",
)
_NO_ROOM: Final = 4
_EXPIRED: Final = 5
_NOT_VALID: Final = "the device has marked it as not valid"


def _reasons(rows: Reported, now_ms: int) -> NDArray[np.int64]:
    """Return each GPS fix's rejection reason, as an index into `_REASONS`; 0 if it is valid."""
    times = rows["time_ms"]
    reasons = (times <= FIRST_MS).astype("i8")
    reasons[(times > now_ms + AHEAD_MS_MAX) | (times > LAST_MS)] = 2
    reasons[(rows["lat"] == 0) & (rows["lon"] == 0)] = 3
    return reasons


def _words(rows: Reported, device: NDArray[np.int64]) -> Entries:
    """Convert reported GPS fixes to the store's format."""
    words = np.ascontiguousarray(rows.view("u8").reshape(-1, len(messages.REPORTED.names or ())).T[1:])
    words[0] = (device << TIME_BITS).astype("u8") | (rows["time_ms"] - FIRST_MS).astype("u8")
    return words


def _samples(fixes: Entries) -> list[messages.Sample]:
    return list(map(messages.Sample, times_in(fixes[0]).tolist(), *fixes[1:3].view("f8").tolist()))


def _listed(saved: bytes) -> Listed:
    return {(each.device, each.time_ms): each for each in msgspec.msgpack.decode(saved, type=list[messages.SetAside])}


def _trim(listed: dict[Any, Any]) -> None:
    for old in list(islice(listed, max(0, len(listed) - SET_ASIDE_KEPT))):
        del listed[old]


@lru_cache(8)
def _settings(settings: bytes) -> _Settings:
    return msgspec.msgpack.decode(settings, type=_Settings) if settings else _Settings()


@lru_cache(1_024)
def _reply(new: int, repeated: int, set_aside: int, suspect: int) -> bytes:
    return encode_value(messages.Added(new, repeated, set_aside, suspect or msgspec.UNSET))
