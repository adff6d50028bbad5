"""Tracks do what their rules say in plain Python, whatever is repeated, late or shuffled."""

import asyncio
import random
from collections.abc import Sequence
from functools import partial

import pytest

from ropewalk.core.chain import Position
from ropewalk.core.codec import decode_value, encode_message
from ropewalk.core.limits import COMMAND_BYTES_MAX
from ropewalk.core.machine import NO_ID, Batch, Outcome, Request
from ropewalk.errors import Rejected
from ropewalk.storage.local.memory import MemorySegmentStore
from ropewalk.systems.logistics.tracks import device_table
from ropewalk.systems.logistics.tracks.ingest import commands_of
from ropewalk.systems.logistics.tracks.machine import TracksMachine
from ropewalk.systems.logistics.tracks.messages import (
    Added,
    AddFixes,
    Fix,
    GetNearby,
    GetPosition,
    GetTrack,
    ListSetAside,
    Near,
    SetAside,
    fixes_in,
)
from ropewalk.systems.logistics.tracks.oracle import Oracle
from ropewalk.testing.machine_checks import check_machine

NOW_MS = 1_700_000_000_000
DEVICES = "van", "lorry", "bicycle"


def a_fix(draw: random.Random) -> Fix:
    """A fix that is likely to be late, repeated, or wrong."""
    time_ms = NOW_MS + draw.choice([-10_000, 0, 0, 0]) + draw.randrange(40) * 1_000
    time_ms = draw.choice([0, NOW_MS + 10**9]) if draw.random() < 0.05 else time_ms
    lat, lon = (0, 0) if draw.random() < 0.05 else (draw.uniform(-90, 90), draw.uniform(-180, 180))
    return Fix(draw.choice(DEVICES), time_ms, lat, lon, speed=draw.choice([None, 13.5]))


def uploads_of(seed: int) -> list[list[Fix]]:
    draw = random.Random(seed)
    return [[a_fix(draw) for _ in range(draw.choice([1, 1, 2, 30]))] for _ in range(60)]


def requests_of(upload: Sequence[Fix]) -> list[Request]:
    return [Request(NO_ID, command) for command in commands_of(upload)]


def applied(machine: TracksMachine, *uploads: Sequence[Fix]) -> Outcome:
    requests = [request for upload in uploads for request in requests_of(upload)]
    return machine.apply(Batch(Position(1), NOW_MS * 1_000_000, requests))


def small(shelf: MemorySegmentStore | None = None) -> TracksMachine:
    """A machine that goes to the shelf after some fixes."""
    return TracksMachine(shelf or MemorySegmentStore(), in_memory=50, piece_fixes=16)


def track_of(machine: TracksMachine, device: str) -> list[Fix]:
    return decode_value(machine.read(encode_message(GetTrack(device, 0, 2**62, 10_000))), list[Fix])


@pytest.mark.parametrize("seed", range(12))
def test_tracks_positions_replies_and_events_are_those_of_the_rules(seed: int) -> None:
    draw, machine, oracle = random.Random(seed), small(), Oracle()
    uploads = uploads_of(seed)
    told: list[Fix] = []
    while uploads:
        some = [uploads.pop() for _ in range(min(len(uploads), draw.choice([1, 5])))]
        outcome = applied(machine, *some)
        assert [decode_value(each, Added) for each in outcome.replies] == [
            oracle.add(upload, now_ms=NOW_MS) for upload in some
        ]
        told += [fix for event in outcome.events for fix in fixes_in(decode_value(event.data, object))]
        machine.check()
    for device in DEVICES:
        track = [oracle.tracks[device][time_ms] for time_ms in sorted(oracle.tracks[device])]
        assert track_of(machine, device) == track
        assert decode_value(machine.read(encode_message(GetPosition(device))), Fix) == track[-1]
        assert [each for each in told if each.device == device] == [
            each for each in oracle.told if each.device == device
        ]


def test_it_keeps_the_promises_of_machines() -> None:
    batches = [requests_of(upload) for upload in uploads_of(99)]
    asyncio.run(check_machine(partial(small, MemorySegmentStore()), batches))


def test_the_fixes_of_one_device_can_be_read_from_an_event() -> None:
    [event] = applied(small(), [Fix(name, NOW_MS + n, 50, 8, speed=2) for n in range(3) for name in DEVICES]).events
    told = decode_value(event.data, object)
    assert fixes_in(told, "van") == [each for each in fixes_in(told) if each.device == "van"]
    assert len(fixes_in(told, "van")) == 3
    assert fixes_in(told, "tram") == []


def test_any_order_with_any_repeats_ends_in_the_same_tracks() -> None:
    fixes = [Fix("van", NOW_MS + number, 50 + number / 1_000, 8) for number in range(200)]
    ends = []
    for seed in range(4):
        machine, shuffled = small(), [*fixes, *fixes[:50]]
        random.Random(seed).shuffle(shuffled)
        for start in range(0, len(shuffled), 7):
            applied(machine, shuffled[start : start + 7])
        ends.append((track_of(machine, "van"), machine.read(encode_message(GetPosition("van")))))
    assert ends == ends[:1] * 4
    assert ends[0][0] == fixes


def test_what_cannot_be_right_is_listed_once_and_in_no_track() -> None:
    machine = small()
    wrong = [Fix("van", 1, 50, 8), Fix("van", NOW_MS + 10**8, 50, 8), Fix("van", NOW_MS, 0, 0)]
    for _ in range(2):
        assert decode_value(applied(machine, wrong).replies[0], Added) == Added(set_aside=3)
    listed = decode_value(machine.read(encode_message(ListSetAside(10))), list[SetAside])
    assert sorted(each.time_ms for each in listed) == [1, NOW_MS, NOW_MS + 10**8]
    with pytest.raises(Rejected, match="No fix of a device 'van'"):
        machine.read(encode_message(GetPosition("van")))


def test_fixes_of_a_device_without_room_are_set_aside(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(device_table, "DEVICES_MAX", 2)
    machine = small()
    # A device whose fixes are all wrong takes no room.
    applied(machine, [Fix("wrong", NOW_MS, 0, 0)])
    outcome = applied(machine, [Fix(device, NOW_MS, 50, 8) for device in DEVICES], [Fix("van", NOW_MS + 1, 50, 8)])
    assert [decode_value(each, Added) for each in outcome.replies] == [Added(new=2, set_aside=1), Added(new=1)]
    listed = decode_value(machine.read(encode_message(ListSetAside(10))), list[SetAside])
    assert [each.device for each in listed] == ["bicycle", "wrong"]


def test_devices_nearby_are_listed_by_distance() -> None:
    machine = small()
    applied(
        machine, [Fix("far", NOW_MS, 52.6, 13.4), Fix("near", NOW_MS, 52.501, 13.4), Fix("gone", NOW_MS, -52, 13)]
    )
    applied(machine, [Fix("left", NOW_MS, 52.5, 13.4), Fix("left", NOW_MS + 1, 10, 13.4)])
    found = decode_value(machine.read(encode_message(GetNearby(52.5, 13.4, 20_000, 10))), list[Near])
    assert [each.device for each in found] == ["near", "far"]
    assert found[0].metres == pytest.approx(111.19, abs=0.1)


@pytest.mark.parametrize(
    "command",
    [
        b"",
        encode_message(AddFixes(("van",), b"")),
        encode_message(AddFixes(("van",), bytes(63))),
        encode_message(AddFixes((), bytes(64))),
        encode_message(AddFixes(("",), bytes(64))),
        next(commands_of([Fix("van", NOW_MS, 91, 0)])),
        next(commands_of([Fix("van", NOW_MS, float("nan"), 0)])),
        next(commands_of([Fix("van", NOW_MS, 0, 181), Fix("van", NOW_MS, 0, 0)])),
    ],
)
def test_a_command_that_makes_no_sense_is_refused(command: bytes) -> None:
    with pytest.raises(Rejected):
        small().vet(command)


def test_an_upload_from_many_devices_with_long_names_fits_its_commands() -> None:
    fixes = [Fix(f"{number:06}" + "ü" * 250, NOW_MS, 50, 8) for number in range(3_000)]
    commands = list(commands_of(fixes))
    assert max(map(len, commands)) <= COMMAND_BYTES_MAX
    outcome = small().apply(Batch(Position(1), NOW_MS * 1_000_000, [Request(NO_ID, each) for each in commands]))
    assert sum(decode_value(each, Added).new for each in outcome.replies) == 3_000
