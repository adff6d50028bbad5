"""The places machine: which device is in which geofence, as a pure function of the GPS fixes from tracks.

    gdepot         the shape of the geofence `depot`
    *              the names of all geofences, and a checksum of their change history
    dvan           where the device `van` is now
    lvan           the visits that the late fixes of `van` have begun
    n…, o…         lists of visits: see `places.visits`
    x              the next step of their expiry: see `places.expiry`

A device enters a geofence with a fix inside. It leaves with one that is further outside than the border's width and
than its own accuracy. Suspect fixes are skipped.

Late fixes change no known visit, but reveal those that were missed. Such a visit is recorded and published whole:
when a late fix outside follows, or when no more late fixes come.

Pure:       no I/O, clock or randomness.
Promise:    a device's visits to a geofence don't overlap. Apart from late visits, entering and leaving alternate.
Checked by: tests/systems/logistics/places/test_machine.py
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import lru_cache
from itertools import count
from typing import Final, cast

import msgspec
import numpy as np

from ropewalk import Applied, At, Entry, Publish, Send
from ropewalk.core import Paged, Refused, checksum, encode_value, items_with_prefix, partition_of, pinned
from ropewalk.events import ReceivedEvent
from ropewalk.systems.logistics.places.expiry import ExpireVisits, expire, is_scheduled, schedule
from ropewalk.systems.logistics.places.limits import BORDER_M, GEOFENCES_MAX, LATE_WAIT_S, SAME_VISIT_MS, VISITS_KEPT
from ropewalk.systems.logistics.places.shapes import Shape, Shapes, fault_of
from ropewalk.systems.logistics.places.visits import (
    Visit,
    Visits,
    changed,
    ended_visits,
    keys_with,
    listed,
    newest,
    removed,
)
from ropewalk.systems.logistics.timestamps import time_of
from ropewalk.systems.logistics.tracks.messages import ALARM, DEVICE_DELETED, FIXES, LATE_FIXES, Told

ENTERED: Final = "geofence.entered"
LEFT: Final = "geofence.left"

VERSION: Final = 4
"""The version of the rules. Version 3 lets visits expire."""

_PASSES_ALARMS: Final = 4
"""From this version, alarms are republished for `notices`, which would otherwise have to read every fix."""

_HAS_BORDERS: Final = 2
"""Before this version, borders had no width, and every fix counted unless it was late."""


class Settings(msgspec.Struct, frozen=True):
    """The settings of places: how far outside a geofence a GPS fix must be to end a visit, and its retention."""

    border_m: int = BORDER_M
    retention_days: int = 0
    partitions: int = 1


class PutGeofence(msgspec.Struct, frozen=True, tag=True):
    """Set the shape of a geofence. It takes effect with each device's next GPS fix."""

    id: str
    shape: Shape


class DeleteGeofence(msgspec.Struct, frozen=True, tag=True):
    """Delete a geofence with its visits. The reply is its shape, or None if it did not exist."""

    id: str


class EndLateVisits(msgspec.Struct, frozen=True, tag=True):
    """A timer that ends the visits which a device's late GPS fixes have begun, if no more have come."""

    device: str


class ForgetVisits(msgspec.Struct, frozen=True, tag=True):
    """Delete another partition's device from the lists that a split has copied here."""

    device: str


class GetGeofence(msgspec.Struct, frozen=True, tag=True):
    """Get the shape of a geofence."""

    id: str


class ListGeofences(Paged, frozen=True, tag=True):
    """List geofences by name."""


class ListVisits(msgspec.Struct, frozen=True, tag=True):
    """List the newest visits, optionally filtered by device or geofence."""

    device: str | None = None
    geofence: str | None = None
    limit: int = VISITS_KEPT


class NamedShape(msgspec.Struct, frozen=True):
    """A geofence with its name."""

    id: str
    shape: Shape


class Fence(msgspec.Struct, frozen=True, tag="g"):
    """The stored shape of a geofence."""

    shape: Shape


class Fences(msgspec.Struct, frozen=True, tag="f"):
    """The names of all geofences. `made_by` is a checksum of every change, so equal checksums mean equal shapes."""

    ids: tuple[str, ...] = ()
    made_by: bytes = b""


class Whereabouts(msgspec.Struct, frozen=True, tag="d"):
    """The geofences that a device is in, each with its time of entry."""

    inside: dict[str, int]


class LateStays(msgspec.Struct, frozen=True, tag="l"):
    """A device's open geofence visits from late GPS fixes: their first and last times, and when to close them."""

    spans: dict[str, tuple[int, int]]
    due_ns: int


Command = PutGeofence | DeleteGeofence
Message = ReceivedEvent | EndLateVisits | ExpireVisits | ForgetVisits
Value = Fence | Fences | Whereabouts | LateStays | Visits | ExpireVisits
State = Mapping[str, Value]

_FENCES: Final = "*"
"""The state key of the geofence list. It can't collide with a geofence's or a device's key."""

_PREPARED_MAX: Final = 16
_prepared: Final[dict[bytes, Shapes]] = {}
"""A cache of prepared shapes by `Fences.made_by`, since preparing them is slow."""


def apply(state: State, entry: Entry[Command | Message]) -> Applied[Value]:
    """Apply a geofence change, or track devices entering and leaving geofences by their new GPS fixes."""
    days = _settings(entry.settings).retention_days
    if isinstance(entry.command, ExpireVisits):
        return cast("Applied[Value]", expire(state, entry.command, entry.time_ns, days))
    applied = _apply(state, entry)
    if not days or is_scheduled(state, entry.time_ns):
        return applied
    first = schedule(ExpireVisits(entry.time_ns))
    return Applied(applied.reply, {**applied.writes, **first.writes}, (*applied.effects, *first.effects))


def _apply(state: State, entry: Entry[Command | Message]) -> Applied[Value]:
    match entry.command:
        case PutGeofence(id_, shape):
            return _put(state, id_, shape)
        case DeleteGeofence(id_):
            return _delete_geofence(state, id_)
        case EndLateVisits(device):
            return _end_late_visits(state, device, entry.time_ns)
        case ReceivedEvent(kind=kind, data=data) if kind == FIXES:
            border_m = _settings(entry.settings).border_m if entry.version >= _HAS_BORDERS else None
            return _follow(state, msgspec.convert(data, Told), border_m)
        case ReceivedEvent(kind=kind, data=data) if kind == LATE_FIXES and entry.version >= _HAS_BORDERS:
            return _follow_late(state, msgspec.convert(data, Told), _settings(entry.settings).border_m, entry.time_ns)
        case ReceivedEvent(kind=kind, subject=device) if kind == DEVICE_DELETED and entry.version >= _HAS_BORDERS:
            others = _other_partitions(device, _settings(entry.settings).partitions)
            return Applied(
                None, _delete_device(state, device).writes, [Send(key, ForgetVisits(device)) for key in others]
            )
        case ReceivedEvent(kind=kind, subject=device, data=data) if kind == ALARM and entry.version >= _PASSES_ALARMS:
            return Applied(None, effects=[Publish(ALARM, device, data)])
        case ForgetVisits(device):
            return _delete_device(state, device)
        case _:
            return Applied(None)


def answer(state: State, query: GetGeofence | ListGeofences | ListVisits) -> object:
    """Answer a query."""
    if isinstance(query, GetGeofence):
        fence = cast(Fence | None, state.get(f"g{query.id}"))
        return None if fence is None else fence.shape
    if isinstance(query, ListGeofences):
        ids = sorted(each for each in cast(Fences, state.get(_FENCES, Fences())).ids if each > (query.after or ""))
        return [NamedShape(each, cast(Fence, state[f"g{each}"]).shape) for each in ids[: query.limit]]
    found = {*listed(state, device=query.device, geofence=query.geofence)}
    if query.device is not None:
        # However long ago it entered.
        inside = _inside(state, query.device)
        found |= {Visit(query.device, id_, time_ms, None) for id_, time_ms in inside.items()}
    return newest((each for each in found if query.geofence in (None, each.geofence)), query.limit)


def all_visits(state: State) -> Iterator[Visit]:
    """Yield each retained visit of this partition's devices once."""
    yield from ended_visits(state)
    for key, whereabouts in items_with_prefix(state, "d"):
        for id_, time_ms in cast(Whereabouts, whereabouts).inside.items():
            yield Visit(key.removeprefix("d"), id_, time_ms, None)


def _inside(state: State, device: str) -> Mapping[str, int]:
    """Return the geofences that a device is in, each with its time of entry."""
    whereabouts = cast("Whereabouts | None", state.get(f"d{device}"))
    return {} if whereabouts is None else whereabouts.inside


def device_of(key: str) -> str | None:
    """Return the device that a state key belongs to, or None if the key is not specific to one device."""
    for prefix in ("d", "l", "nd", "od"):
        if key.startswith(prefix):
            return key.removeprefix(prefix)
    return None


def _put(state: State, id_: str, shape: Shape) -> Applied[Value]:
    fences = cast(Fences, state.get(_FENCES, Fences()))
    if fault := fault_of(shape):
        return Applied(Refused("invalid_geofence", fault))
    ids = fences.ids if id_ in fences.ids else (*fences.ids, id_)
    if len(ids) > GEOFENCES_MAX:
        return Applied(Refused("too_many_geofences", f"There are {GEOFENCES_MAX} geofences, which is the most."))
    made_by = checksum(fences.made_by, id_.encode(), encode_value(shape))
    if made_by not in _prepared and (shapes := _prepared.get(fences.made_by)) is not None:
        _keep(made_by, shapes.changed(ids.index(id_), shape))
    return Applied(shape, {f"g{id_}": Fence(shape), _FENCES: Fences(ids, made_by)})


def _delete_geofence(state: State, id_: str) -> Applied[Value]:
    """Remove a geofence from every list and device. Devices that are inside cause no event."""
    fence = cast(Fence | None, state.get(f"g{id_}"))
    if fence is None:
        return Applied(None)
    fences, keys = cast(Fences, state[_FENCES]), sorted(state)
    ids = tuple([each for each in fences.ids if each != id_])
    writes: dict[str, Value | None] = {f"g{id_}": None, _FENCES: Fences(ids, checksum(fences.made_by, id_.encode()))}
    writes.update(removed(state, keys, lambda visit: visit.geofence == id_))
    for key in keys:
        match state[key]:
            case Whereabouts(inside) if id_ in inside:
                others = {name: since for name, since in inside.items() if name != id_}
                writes[key] = Whereabouts(others) if others else None
            case LateStays(spans, due_ns) if id_ in spans:
                writes[key] = LateStays({name: span for name, span in spans.items() if name != id_}, due_ns)
    return Applied(fence.shape, writes)


def _delete_device(state: State, device: str) -> Applied[Value]:
    keys = keys_with(device, cast(Fences, state.get(_FENCES, Fences())).ids)
    writes: dict[str, Value | None] = {key: None for key in (f"d{device}", f"l{device}") if key in state}
    writes.update(removed(state, keys, lambda visit: visit.device == device))
    return Applied(None, writes)


def _other_partitions(device: str, partitions: int) -> list[str]:
    """Return one key of each partition except the device's."""
    keys, candidates = {partition_of(device, partitions): device}, map(str, count())
    while len(keys) < partitions:
        key = next(candidates)
        keys.setdefault(partition_of(key, partitions), key)
    return list(keys.values())[1:]


@lru_cache(8)
def _settings(settings: bytes) -> Settings:
    return msgspec.msgpack.decode(settings, type=Settings) if settings else Settings()


def _locate(state: State, fences: Fences, told: Told) -> dict[int, set[str]]:
    """Return the geofences that contain each GPS fix, by its index. Fixes that are in none are omitted."""
    within: dict[int, set[str]] = {}
    for fix, shape in _shapes_of(state, fences).containing(np.array(told.lat), np.array(told.lon)):
        within.setdefault(fix, set()).add(fences.ids[shape])
    return within


def _at_border(state: State, fences: Fences, told: Told, border_m: int) -> Callable[[int, str], bool]:
    """Return a test of whether a GPS fix outside a geofence is too near to end a visit."""
    shapes = _shapes_of(state, fences)

    def is_at_border(fix: int, id_: str) -> bool:
        # `max` keeps its first argument if the accuracy is NaN.
        metres = max(border_m, told.accuracy[fix] or 0)
        return border_m > 0 and shapes.is_near(fences.ids.index(id_), told.lat[fix], told.lon[fix], metres)

    return is_at_border


def _follow(state: State, told: Told, border_m: int | None) -> Applied[Value]:
    """Apply new GPS fixes. `border_m` is None under the rules of version 1."""
    fences = cast(Fences | None, state.get(_FENCES))
    if fences is None:
        return Applied(None)
    within = _locate(state, fences, told)
    whereabouts = pinned(state, "d")
    inside = [_inside(whereabouts, name) for name in told.devices]
    concerned = {told.device[fix] for fix in within} | {number for number, each in enumerate(inside) if each}
    if not concerned:
        return Applied(None)

    writes: dict[str, Value | None] = {}
    visits: list[Visit] = []
    events: list[Publish] = []
    suspect = set() if border_m is None else set(told.suspect)
    is_at_border = _at_border(state, fences, told, border_m or 0)
    for fix, number in enumerate(told.device):
        if number in concerned and fix not in suspect:
            name, now, before = told.devices[number], within.get(fix, set()), inside[number]
            if now != before.keys():
                now |= {id_ for id_ in before.keys() - now if is_at_border(fix, id_)}
            if now != before.keys():
                inside[number] = _moved(name, before, now, told.time_ms[fix], visits, events)
                writes[f"d{name}"] = Whereabouts(dict(sorted(inside[number].items()))) if now else None
    return Applied(None, {**writes, **dict(changed(state, visits))}, events)


def _follow_late(state: State, told: Told, border_m: int, now_ns: int) -> Applied[Value]:
    """Apply GPS fixes that arrived late, to reconstruct the geofence visits that were missed."""
    fences = cast(Fences | None, state.get(_FENCES))
    if fences is None:
        return Applied(None)
    within, is_at_border = _locate(state, fences, told), _at_border(state, fences, told, border_m)
    before = [cast(LateStays | None, state.get(f"l{name}")) for name in told.devices]
    stays = [{} if each is None else dict(each.spans) for each in before]
    ended: list[Visit] = []
    for fix, number in enumerate(told.device):
        spans, now, time_ms = stays[number], within.get(fix, set()), told.time_ms[fix]
        for id_ in sorted(spans.keys() - now):
            if not is_at_border(fix, id_):
                first, last = spans.pop(id_)
                ended.append(Visit(told.devices[number], id_, first, max(last, time_ms)))
        for id_ in sorted(now):
            first, last = spans.get(id_, (time_ms, time_ms))
            spans[id_] = min(first, time_ms), max(last, time_ms)

    writes, events = _late_visits(state, ended)
    due_ns = now_ns + LATE_WAIT_S * 10**9
    timers = []
    for name, known, spans in zip(told.devices, before, stays, strict=True):
        # A device has one timer for as long as it has the key.
        if spans or known is not None:
            writes[f"l{name}"] = LateStays(dict(sorted(spans.items())), due_ns)
            timers += [At(due_ns, EndLateVisits(name))] if known is None else []
    return Applied(None, writes, (*events, *timers))


def _end_late_visits(state: State, device: str, now_ns: int) -> Applied[Value]:
    stays = cast(LateStays | None, state.get(f"l{device}"))
    if stays is None:
        return Applied(None)
    if now_ns < stays.due_ns:
        return Applied(None, effects=[At(stays.due_ns, EndLateVisits(device))])
    inside = _inside(state, device)
    ended = [Visit(device, id_, *span) for id_, span in sorted(stays.spans.items()) if id_ not in inside]
    writes, events = _late_visits(state, ended, apart_ms=SAME_VISIT_MS)
    return Applied(None, {**writes, f"l{device}": None}, events)


def _late_visits(
    state: State, found: Sequence[Visit], *, apart_ms: int = 0
) -> tuple[dict[str, Value | None], list[Publish]]:
    """Return the writes and events for visits found from late GPS fixes, skipping those that overlap others.

    A visit must also end at least `apart_ms` before the next.
    """
    known: dict[str, list[Visit]] = {}
    visits, events = [], []
    for visit in found:
        device, id_, first, last = visit.device, visit.geofence, visit.entered_ms, cast(int, visit.left_ms)
        if device not in known:
            current = [Visit(device, name, since, None) for name, since in _inside(state, device).items()]
            known[device] = [*listed(state, device=device), *current]
        others = (each for each in known[device] if each.geofence == id_)
        if all(last + apart_ms < each.entered_ms or first > (each.left_ms or first) for each in others):
            known[device].append(visit)
            visits.append(visit)
            for kind, time_ms in ((ENTERED, first), (LEFT, last)):
                data = {"device": device, "geofence": id_, "time": time_of(time_ms), "late": True}
                events.append(Publish(kind, device, data))
    return dict(changed(state, visits)), events


def _moved(
    device: str, before: Mapping[str, int], now: set[str], time_ms: int, visits: list[Visit], events: list[Publish]
) -> Mapping[str, int]:
    """Return a device's geofences after it crossed a border. Append the changes to `visits` and `events`."""
    time = time_of(time_ms)
    left, entered = sorted(before.keys() - now), sorted(now - before.keys())
    # A device that corrects its clock may leave before it has entered.
    visits += [Visit(device, id_, before[id_], max(before[id_], time_ms)) for id_ in left]
    visits += [Visit(device, id_, time_ms, None) for id_ in entered]
    for kind, some in ((LEFT, left), (ENTERED, entered)):
        events += [Publish(kind, device, {"device": device, "geofence": id_, "time": time}) for id_ in some]
    return {id_: since for id_, since in before.items() if id_ in now} | dict.fromkeys(entered, time_ms)


def _shapes_of(state: State, fences: Fences) -> Shapes:
    shapes = _prepared.get(fences.made_by)
    if shapes is None:
        shapes = Shapes([cast(Fence, state[f"g{id_}"]).shape for id_ in fences.ids])
        _keep(fences.made_by, shapes)
    return shapes


def _keep(made_by: bytes, shapes: Shapes) -> None:
    while len(_prepared) >= _PREPARED_MAX:
        del _prepared[next(iter(_prepared))]
    _prepared[made_by] = shapes
