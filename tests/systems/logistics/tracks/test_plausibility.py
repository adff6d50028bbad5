"""Vague fixes, jumps and wrong clocks stay in the track, and are marked for the other stages."""

import random

import pytest

from ropewalk.core.chain import Position
from ropewalk.core.codec import decode_value, encode_message
from ropewalk.core.machine import NO_ID, Batch, Outcome, Request
from ropewalk.storage.local.memory import MemorySegmentStore
from ropewalk.systems.logistics.tracks import messages
from ropewalk.systems.logistics.tracks.machine import TracksMachine
from ropewalk.systems.logistics.tracks.messages import Added, Fix, fixes_in
from ropewalk.systems.logistics.tracks.oracle import Oracle
from ropewalk.systems.logistics.tracks.plausibility import THRESHOLDS, Thresholds
from tests.systems.logistics.tracks.test_machine import DEVICES, NOW_MS, requests_of, small, track_of

STORED_SCREEN = (
    "929192a376616e9593cf0000018bcfe56800cb4047000000000000cb4020000000000000cf0000018bcfe56be893cf0000018bcfe56be8"
    "cb4026000000000000cb402000000000000001009192a376616e93cf0000018bcfe544d8cb4047000000000000cb4020000000000000"
)
"""The snapshot part `screen` after a jump and a late fix."""


def applied(machine: TracksMachine, *requests: Request) -> Outcome:
    return machine.apply(Batch(Position(1), NOW_MS * 10**6, requests, version=2, settings=machine.settings))


def at(second: int, lat: float = 46, accuracy: float | None = None) -> Fix:
    return Fix("van", NOW_MS + second * 1_000, lat, 8, accuracy=accuracy)


def suspects(machine: TracksMachine, *fixes: Fix) -> list[int]:
    """The indexes of the fixes that are suspect, if they are sent one by one."""
    replies = [decode_value(applied(machine, *requests_of([fix])).replies[0], Added) for fix in fixes]
    return [index for index, each in enumerate(replies) if each.suspect]


def position_of(machine: TracksMachine) -> Fix:
    return decode_value(machine.read(encode_message(messages.GetPosition("van"))), Fix)


def test_a_jump_and_a_vague_fix_stay_in_the_track_and_are_listed_with_their_cause() -> None:
    machine, fixes = small(), [at(0), at(6, 11), at(12), at(18, accuracy=3_500), at(24)]
    assert (suspects(machine, *fixes), track_of(machine, "van")) == ([1, 3], fixes)
    listed = decode_value(machine.read(encode_message(messages.ListSuspect(9))), list[messages.SetAside])
    assert [each.reason[:16] for each in listed] == ["accurate to 3,50", "a jump of 3,831,"]


def test_the_thresholds_can_be_set() -> None:
    machine = TracksMachine(MemorySegmentStore(), thresholds=Thresholds(5_000, 100))
    assert suspects(machine, at(0, accuracy=3_500), at(60, 46.05)) == [1]


def test_a_wrong_first_fix_does_not_make_all_others_suspect() -> None:
    assert suspects(small(), at(0, 11), at(1), at(2), at(3), at(4)) == [1, 2]


def test_a_fix_hours_ahead_does_not_freeze_the_position() -> None:
    machine = small()
    assert (suspects(machine, at(-60), at(8 * 3_600), at(-30)), position_of(machine)) == ([1], at(-30))
    assert decode_value(applied(machine, *requests_of([at(8 * 3_600)])).replies[0], Added) == Added(repeated=1)


def test_a_clock_that_stays_wrong_is_believed_until_it_is_corrected() -> None:
    machine = small()
    assert suspects(machine, *[at(7_200 + each) for each in range(4)], at(0)) == [0, 1]
    assert position_of(machine) == at(0)


def test_a_stored_history_is_read() -> None:
    machine, loaded = small(), small()
    suspects(machine, at(0), at(-9), at(1, 11))
    loaded.load({**machine.save().parts, "screen": bytes.fromhex(STORED_SCREEN)})
    assert suspects(loaded, at(2, 11), at(3, 11)) == [0]


def test_a_deleted_device_begins_a_new_track() -> None:
    machine, delete = small(), Request(NO_ID, encode_message(messages.DeleteDevice("van")))
    suspects(machine, at(0), at(1, 11))
    outcome = applied(machine, delete, delete, *requests_of([at(0, 50)]))
    assert [decode_value(each, object) for each in outcome.replies[:2]] == [True, False]
    assert [each.kind for each in outcome.events] == [messages.DEVICE_DELETED, messages.FIXES]
    loaded = small()
    loaded.load(machine.save().parts)
    loaded.check()
    assert track_of(loaded, "van") == [at(0, 50)]


@pytest.mark.parametrize("seed", range(10))
def test_replies_and_events_are_those_of_the_oracle_also_after_a_snapshot(seed: int) -> None:
    draw, shelf, oracle = random.Random(seed), MemorySegmentStore(), Oracle(THRESHOLDS)
    machine = small(shelf)

    def a_fix(step: int) -> Fix:
        second = 3 * step + draw.choice([0, 1, 2, 2, -20, 4_000 - step % 3 * 3]) - 1_000
        lat = 46 + draw.random() / 500 + (draw.random() < 0.2)
        return Fix(draw.choice(DEVICES), NOW_MS + second * 1_000, lat, 8, accuracy=draw.choice([None] * 9 + [500]))

    for step in range(80):
        uploads = [[a_fix(step) for _ in range(draw.choice([1, 1, 4]))] for _ in range(draw.choice([1, 3]))]
        outcome = applied(machine, *[request for each in uploads for request in requests_of(each)])
        oracle.told, oracle.late, oracle.suspect = [], [], []
        expected = [oracle.add(each, now_ms=NOW_MS) for each in uploads]
        assert [decode_value(each, Added) for each in outcome.replies] == expected
        data = {each.kind: decode_value(each.data, dict) for each in outcome.events}
        live, late = (fixes_in(data[kind]) if kind in data else [] for kind in (messages.FIXES, messages.LATE_FIXES))
        assert (set(live), set(late)) == (set(oracle.told), set(oracle.late))
        assert {live[each] for each in data.get("fixes", {}).get("suspect", ())} == {*oracle.suspect} & {*live}
        if step % 20 == 0:
            saved, machine = machine.save(), small(shelf)
            machine.load(saved.parts)
    for device, track in oracle.tracks.items():
        assert track_of(machine, device) == [track[each] for each in sorted(track)]
