"""With two encoders, viewers get one of them until it falls silent."""

import pytest

from ropewalk import Entry
from ropewalk.core import Refused, checksum
from ropewalk.storage import BlobRef
from ropewalk.systems.media import machine
from ropewalk.systems.media.messages import MediaList, Named, PutFile, PutList, Section, Segment


class Broadcast:
    """A title, and what a viewer has played of it. Encoders list `window` segments of two seconds."""

    def __init__(self, window: int) -> None:
        self.window, self.state, self.contents, self.played = window, {}, {}, {}

    def apply(self, command: object, number: float) -> object:
        applied = machine.apply(self.state, Entry(command, int(1 + 2 * number) * 10**9, 1, version=machine.RULES))
        for key, value in applied.writes.items():
            self.state[key] = value
        machine.check(self.state)
        return applied.reply

    def upload(self, encoder: str, path: str, number: int) -> None:
        blob = BlobRef(checksum(f"{encoder}{path}".encode()).hex() * 2, 1, bytes(32))
        self.contents[machine.version_of(blob)] = encoder
        self.apply(PutFile("match", path, blob, encoder), number)

    def send(self, encoder: str, number: int) -> object:
        for path in [*(["init"] if number == 0 else []), f"{number}"]:
            self.upload(encoder, path, number)
        listed = range(max(0, number + 1 - self.window), number + 1)
        segments = tuple(Segment(Named(f"{each}"), 2_000_000, section=Section(Named("init"))) for each in listed)
        reply = self.apply(PutList("match", "i", MediaList(2, segments, listed[0]), encoder=encoder), number)
        playlist = self.state["match/i"]
        for place, each in enumerate(playlist.segments, playlist.number):
            sender = self.contents[each.file.version]
            assert self.contents[each.section.file.version] == sender
            self.played[place] = f"{'|' * each.is_discontinuous}{sender}{each.source}"
        return reply


@pytest.mark.parametrize("window", [5, 100])
@pytest.mark.parametrize("order", ["ms", "sm"])
def test_a_spare_takes_over_where_the_main_encoder_fell_silent(window: int, order: str) -> None:
    broadcast = Broadcast(window)
    for number in range(12):
        for encoder in "ms" if number == 0 else order if number < 7 else "s":
            reply = broadcast.send(encoder, number)
            assert isinstance(reply, Refused) == (encoder == "s" and number < 9)
    assert " ".join(broadcast.played.values()) == "m0 m1 m2 m3 m4 m5 m6 |s7 s8 s9 s10 s11"
    assert (broadcast.state["match/i"].number == 0) == (window == 100)


@pytest.mark.parametrize("lag", range(7))
@pytest.mark.parametrize("name", ["{number}", "{encoder}{number}"])
def test_encoders_that_look_alike_do_not_loop(name: str, lag: int) -> None:
    broadcast = Broadcast(5)
    for tick in range(20):
        for encoder, number, delay in [("m", tick, 0), ("s", tick - lag, 0.5)][: 1 + (tick >= lag)]:
            listed = range(max(0, number - 4), number + 1)
            paths = [name.format(encoder=encoder, number=each) for each in listed]
            blob = BlobRef(checksum(f"{encoder}{number}".encode()).hex() * 2, 1, bytes(32))
            broadcast.apply(PutFile("match", paths[-1], blob, "same"), tick + delay)
            playlist = MediaList(2, tuple(Segment(Named(each), 2_000_000) for each in paths), listed[0])
            broadcast.apply(PutList("match", "i", playlist, encoder="same"), tick + delay)
    stored = broadcast.state["match/i"]
    assert 20 <= stored.number + stored.length <= 22 + min(lag, 4)
