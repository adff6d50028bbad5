"""The rules of titles: what their lists say when encoders go on, start again, repeat themselves or end."""

from collections.abc import Sequence
from pathlib import Path

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from ropewalk.core.chain import Position
from ropewalk.core.codec import decode_value, encode_value
from ropewalk.core.effects import At
from ropewalk.core.keyed import Applied, Entry
from ropewalk.core.refusals import Refused
from ropewalk.storage.blobs.port import BlobHasher, BlobRef
from ropewalk.storage.local.memory import MemorySegmentStore
from ropewalk.systems.media.limits import RECORDED_MAX, UNNAMED_S
from ropewalk.systems.media.machine import RULES, answer, apply, version_of
from ropewalk.systems.media.messages import (
    GAP,
    ByteRange,
    File,
    ForgetUnnamed,
    GetBlobs,
    GetTitle,
    Key,
    ListTitles,
    MediaList,
    Named,
    Put,
    PutFile,
    PutList,
    PutVariants,
    Removed,
    RemoveTitle,
    Segment,
    Title,
    Value,
    Variants,
)
from ropewalk.systems.media.service import titles_with
from tests.support.stored import replay

SECOND_NS = 1_000_000_000


def blob(content: str) -> BlobRef:
    hashing = BlobHasher()
    hashing.add(content.encode())
    return hashing.ref()


class Node:
    """A node with a clock: it keeps the state, and timers fire in their order."""

    def __init__(self, version: int = RULES) -> None:
        self.version = version
        self.state: dict[str, Value] = {}
        self.timers: list[At] = []
        self.now_s = 0

    def do(self, command: object) -> object:
        entry = Entry(command, self.now_s * SECOND_NS, Position(1), version=self.version)
        applied: Applied[Value] = apply(self.state, entry)
        for key, value in applied.writes.items():
            if value is None:
                self.state.pop(key, None)
            else:
                self.state[key] = value
        self.timers += [effect for effect in applied.effects if isinstance(effect, At)]
        return applied.reply

    def wait(self, seconds: int) -> None:
        self.now_s += seconds
        due = [timer for timer in self.timers if timer.time_ns <= self.now_s * SECOND_NS]
        self.timers = [timer for timer in self.timers if timer not in due]
        for timer in sorted(due, key=lambda timer: timer.time_ns):
            self.do(timer.command)

    def encode(self, run: str, first: int, last: int, *, is_ended: bool = False, target_s: int = 2) -> object:
        """Send what an encoder sends that has come to segment `last`, and lists the segments since `first`.

        It has sent a list without segments first, and so chosen the target duration.
        """
        if not is_ended and "match/index.m3u8" not in self.state:
            self.do(PutList("match", "index.m3u8", MediaList(target_s, ())))
        self.do(PutFile("match", f"{last}.ts", blob(f"{run}{last}")))
        segments = tuple(Segment(Named(f"{number}.ts"), 2_000_000) for number in range(first, last + 1))
        given = MediaList(target_s, segments, number=first, is_ended=is_ended)
        return self.do(PutList("match", "index.m3u8", given))

    @property
    def match(self) -> MediaList:
        found = self.state["match/index.m3u8"]
        assert isinstance(found, MediaList)
        return found

    def content(self) -> list[str]:
        """The content of each segment, behind a / after a discontinuity."""
        known = {version_of(blob(f"{run}{number}")): f"{run}{number}" for run in "abc" for number in range(99)}
        return ["/" * each.is_discontinuous + known[each.file.version] for each in self.match.segments]


@pytest.fixture
def node() -> Node:
    return Node()


def test_a_live_list_goes_on_where_its_encoder_does(node: Node) -> None:
    for last in range(6):
        node.encode("a", max(0, last - 3), last)
    assert node.content() == ["a2", "a3", "a4", "a5"]
    assert node.match.number == 2


def test_an_encoder_that_starts_again_continues_behind_a_discontinuity(node: Node) -> None:
    for last in range(6):
        node.encode("a", max(0, last - 3), last)
    node.encode("b", 0, 0)
    node.encode("b", 0, 1)
    assert node.content() == ["a2", "a3", "a4", "a5", "/b0", "b1"]
    for last in range(2, 9):
        node.encode("b", max(0, last - 3), last)
    assert node.content() == ["b5", "b6", "b7", "b8"]
    assert (node.match.number, node.match.discontinuities) == (11, 1)


def test_an_encoder_may_start_again_with_the_same_content(node: Node) -> None:
    for last in range(3):
        node.encode("a", 0, last)
    for last in range(3):
        node.encode("a", 0, last)
    assert node.content() == ["a0", "a1", "a2", "/a0", "a1", "a2"]


def test_segments_that_were_lost_leave_a_discontinuity(node: Node) -> None:
    node.encode("a", 0, 0)
    for last in (1, 2):
        node.do(PutFile("match", f"{last}.ts", blob(f"a{last}")))
    node.encode("a", 3, 3)
    assert node.content() == ["a0", "/a3"]


def test_what_is_sent_again_changes_nothing(node: Node) -> None:
    node.encode("a", 0, 3)
    for last in range(4):
        node.do(PutFile("match", f"{last}.ts", blob(f"a{last}")))
    assert node.encode("a", 0, 3) == Put("index.m3u8", is_new=True)
    before = dict(node.state)
    assert node.encode("a", 0, 3) == Put("index.m3u8", is_new=False)
    assert node.state == before


def test_an_older_list_that_comes_late_changes_nothing(node: Node) -> None:
    for last in range(6):
        node.encode("a", 0, last)
    segments = tuple(Segment(Named(f"{number}.ts"), 2_000_000) for number in range(5))
    assert node.do(PutList("match", "index.m3u8", MediaList(2, segments))) == Put("index.m3u8", is_new=False)
    node.encode("a", 0, 6)
    assert node.content() == ["a0", "a1", "a2", "a3", "a4", "a5", "a6"]


def test_three_target_durations_stay_listed(node: Node) -> None:
    for last in range(9):
        node.encode("a", last, last)
    assert node.content() == ["a6", "a7", "a8"]


def test_a_list_keeps_its_dates_and_the_newest_date_ranges(node: Node) -> None:
    node.do(PutList("match", "index.m3u8", MediaList(2, ())))
    for last in range(8):
        node.do(PutFile("match", f"{last}.ts", blob(f"a{last}")))
        first = max(0, last - 3)
        segments = [Segment(Named(f"{number}.ts"), 2_000_000) for number in range(first, last + 1)]
        segments[0] = msgspec.structs.replace(segments[0], time=f"2026-01-01T00:00:{2 * first:02}+00:00")
        given = MediaList(2, tuple(segments), number=first, tags=(f"#EXT-X-DATERANGE:ID={last}",))
        node.do(PutList("match", "index.m3u8", given))
    assert (node.match.number, node.match.segments[0].time) == (4, "2026-01-01T00:00:08+00:00")
    assert node.match.tags == ("#EXT-X-DATERANGE:ID=7",)


def put_live(node: Node, first: int, *durations_us: int, is_ended: bool = False) -> object:
    """Send a list whose segments have these durations."""
    segments = []
    for number, duration_us in enumerate(durations_us, first):
        node.do(PutFile("match", f"{number}.ts", blob(f"a{number}")))
        segments.append(Segment(Named(f"{number}.ts"), duration_us))
    target_s = max(round(each / 1_000_000) for each in durations_us)
    given = MediaList(target_s, tuple(segments), number=first, is_ended=is_ended)
    return node.do(PutList("match", "index.m3u8", given))


def test_a_single_segment_that_is_too_long_is_left_out(node: Node) -> None:
    put_live(node, 0, 2_002_000)
    assert put_live(node, 0, 2_002_000, 4_600_000) == Put("index.m3u8", is_new=False, too_long=("1.ts",))
    put_live(node, 0, 2_002_000, 4_600_000, 4_500_000)
    put_live(node, 1, 4_600_000, 4_500_000, 2_000_000)
    assert (node.match.target_s, node.content()) == (4, ["a0", "/a2", "a3"])


def test_an_older_list_with_a_segment_that_was_too_long_changes_nothing(node: Node) -> None:
    durations_us = (2_000_000, 9_000_000, 1_500_000, 2_000_000)
    for count in (1, 2, 3, 4, 3):
        put_live(node, 0, *durations_us[:count])
    assert node.content() == ["a0", "/a2", "a3"]


def test_a_list_without_a_segment_that_was_too_long_can_end_and_be_sent_again(node: Node) -> None:
    put_live(node, 0, 2_000_000)
    put_live(node, 0, 2_000_000, 9_000_000, 1_500_000, is_ended=True)
    assert put_live(node, 0, 2_000_000, 9_000_000, 1_500_000, is_ended=True) == Put("index.m3u8", is_new=False)
    assert node.content() == ["a0", "/a2"]


def test_an_encoder_can_choose_the_target_duration_before_its_first_segment(node: Node) -> None:
    node.do(PutList("match", "index.m3u8", MediaList(3, ())))
    node.do(PutFile("match", "0.ts", blob("a0")))
    first = MediaList(2, (Segment(Named("0.ts"), 2_000_000),), has_only_i_frames=True, is_independent=True)
    node.do(PutList("match", "index.m3u8", first))
    assert (node.match.target_s, node.content()) == (3, ["a0"])
    assert (node.match.has_only_i_frames, node.match.is_independent) == (True, True)


def test_an_encoder_that_nobody_told_where_to_set_keyframes_gets_room_for_them(node: Node) -> None:
    put_live(node, 0, 3_840_000)
    put_live(node, 0, 3_840_000, 12_400_000, 2_000_000)
    assert (node.match.target_s, node.content()) == (14, ["a0", "a1", "a2"])


def test_the_live_lists_of_a_title_have_the_same_target_duration(node: Node) -> None:
    put_live(node, 0, 6_000_000)
    node.do(PutList("match", "sound.m3u8", MediaList(2, (Segment(Named("0.ts"), 2_005_000),))))
    sound = node.state["match/sound.m3u8"]
    assert isinstance(sound, MediaList)
    assert sound.target_s == node.match.target_s == 12


def test_records_of_an_earlier_release_are_applied_by_its_rules() -> None:
    node = Node(version=1)
    node.encode("a", 0, 0, target_s=3)
    node.encode("a", 0, 1, target_s=6)
    assert node.match.target_s == 6


def test_a_stored_log_of_version_2_is_applied_by_its_rules() -> None:
    """Its encoder has raised the target duration from 3 to 6 without need."""
    service = titles_with()
    machine = service.machine(MemorySegmentStore(), service.places[0])
    replay(Path(__file__).parent / "stored" / "live.txt", machine)
    found = decode_value(machine.read(encode_value("match/index.m3u8")), Value)
    assert (found.target_s, [each.file.path for each in found.segments]) == (3, ["0.ts", "1.ts"])


def test_a_date_range_stays_for_as_long_as_its_segments(node: Node) -> None:
    """An encoder that starts again has forgotten it."""
    tag = '#EXT-X-DATERANGE:ID="ad",START-DATE="2026-01-01T00:00:02Z",DURATION=3,X-ASSET-URI="my%20ad.mp4"'

    def put(last: int, time: str, tags: tuple[str, ...] = (), files: tuple[str, ...] = ()) -> None:
        node.do(PutFile("match", f"{last}.ts", blob(f"{time}{last}")))
        segment = Segment(Named(f"{last}.ts"), 2_000_000, time=time)
        node.do(PutList("match", "index.m3u8", MediaList(2, (segment,), last, tags=tags, files=files)))

    node.do(PutList("match", "index.m3u8", MediaList(2, ())))
    for last in range(3):
        put(last, f"2026-01-01T00:00:{2 * last:02}+00:00", (tag,), ("my ad.mp4",))
    kept = []
    for last in range(4):
        put(last, f"2026-01-01T00:01:{2 * last:02}+00:00")
        kept.append((len(node.match.segments), node.match.tags, node.match.files))
    assert kept == [(4, (tag,), ("my ad.mp4",)), (3, (tag,), ("my ad.mp4",)), (3, (), ()), (3, (), ())]


def test_a_title_needs_what_its_most_demanding_list_has_now(node: Node) -> None:
    for last in range(9):
        node.do(PutFile("match", f"{last}.ts", blob("x" * 2_000 + str(last))))
        segment = Segment(Named(f"{last}.ts"), 2_000_000)
        node.do(PutList("match", "hd.m3u8", MediaList(2, (segment,), number=last)))
    node.do(PutFile("match", "all.ts", blob("x" * 9_000)))
    parts = tuple(Segment(Named("all.ts"), 1_000_000, range=ByteRange(500, 500 * number)) for number in range(3))
    node.do(PutList("match", "sd.m3u8", MediaList(2, parts)))
    title = answer(node.state, GetTitle("match"))
    assert isinstance(title, Title)
    assert (title.bytes_per_s, title.bytes > 6 * 2_000) == (1_000, True)


def test_a_removed_segment_is_kept_for_its_duration_and_that_of_the_longest_list(node: Node) -> None:
    for last in range(5):
        node.encode("a", max(0, last - 3), last)
    assert next(each.file.path for each in node.match.segments) == "1.ts"
    node.wait(2 + 8 - 1)
    assert "match/0.ts" in node.state
    node.wait(1)
    assert "match/0.ts" not in node.state
    assert "match/1.ts" in node.state


def test_a_file_that_no_playlist_has_named_for_a_day_is_forgotten(node: Node) -> None:
    node.encode("a", 0, 0)
    for path in ("late.ts", "data.json", "ad.mp4"):
        node.do(PutFile("match", path, blob(path)))
    tagged = MediaList(2, (Segment(Named("0.ts"), 1),), files=("ad.mp4",))
    node.do(PutList("match", "tagged.m3u8", tagged))
    node.do(PutVariants("match", "all.m3u8", Variants("", ("index.m3u8",), ("data.json",))))
    before = dict(node.state)
    node.wait(UNNAMED_S)
    node.do(ForgetUnnamed("match"))
    assert node.state == before
    node.wait(1)
    node.do(ForgetUnnamed("match"))
    assert before.keys() - node.state.keys() == {"match/late.ts"}


def test_a_file_that_is_uploaded_again_is_kept_for_another_day(node: Node) -> None:
    node.do(PutFile("match", "0.ts", blob("a")))
    node.wait(UNNAMED_S)
    assert node.do(PutFile("match", "0.ts", blob("a"))) == Put("0.ts", is_new=False)
    node.wait(UNNAMED_S)
    node.do(ForgetUnnamed("match"))
    assert "match/0.ts" in node.state


def test_a_list_that_was_published_whole_never_changes(node: Node) -> None:
    node.do(PutFile("match", "0.ts", blob("a0")))
    node.encode("a", 0, 1, is_ended=True)
    before = dict(node.state)
    assert node.encode("a", 1, 1, is_ended=True) == Put("index.m3u8", is_new=False)
    assert isinstance(node.encode("a", 0, 2), Refused)
    assert isinstance(node.do(PutFile("match", "1.ts", blob("other"))), Refused)
    del node.state["match/2.ts"]
    assert node.state == before


def run_of(node: Node, run: str, count: int, *, window: int = 99) -> None:
    """Send a whole run of an encoder that ends its list."""
    for last in range(count):
        node.encode(run, max(0, last - window + 1), last, is_ended=last == count - 1)


def test_an_encoder_that_has_ended_its_list_can_start_again(node: Node) -> None:
    run_of(node, "a", 6, window=3)
    node.encode("b", 0, 0)
    assert (node.match.is_ended, node.content()) == (False, ["a3", "a4", "a5", "/b0"])
    for last in range(1, 5):
        node.encode("b", max(0, last - 2), last)
    assert (node.match.number, node.content()) == (8, ["b2", "b3", "b4"])


def test_by_version_2_an_ended_list_stays_ended_and_a_restart_removes_segments() -> None:
    node = Node(version=2)
    for last in range(6):
        node.encode("a", 0, last)
    run_of(node, "b", 2)
    assert isinstance(node.encode("c", 0, 0), Refused)
    assert node.content() == ["a5", "/b0", "b1"]


def test_an_encoder_that_lists_all_segments_keeps_those_of_its_earlier_runs(node: Node) -> None:
    run_of(node, "a", 4)
    run_of(node, "b", 4)
    assert node.content() == ["a0", "a1", "a2", "a3", "/b0", "b1", "b2", "b3"]


def test_a_restart_with_any_first_number_removes_no_segments(node: Node) -> None:
    run_of(node, "a", 3)
    for last in range(50, 54):
        node.encode("b", 50, last)
    assert node.content() == ["a0", "a1", "a2", "/b50", "b51", "b52", "b53"]


def test_a_late_list_does_not_reopen_an_ended_one(node: Node) -> None:
    run_of(node, "a", 4)
    assert node.encode("a", 0, 2) == Put("index.m3u8", is_new=False)
    assert node.match.is_ended


def test_a_whole_title_is_not_appended_to_an_ended_broadcast(node: Node) -> None:
    run_of(node, "a", 2)
    node.do(PutFile("match", "0.ts", blob("b0")))
    whole = MediaList(2, (Segment(Named("0.ts"), 2_000_000),), is_ended=True, playlist_type="VOD")
    assert isinstance(node.do(PutList("match", "index.m3u8", whole)), Refused)
    assert node.content() == ["a0", "a1"]


def test_a_title_that_is_opened_as_an_event_is_recorded_whole(node: Node) -> None:
    node.do(PutList("match", "index.m3u8", MediaList(2, (), playlist_type="EVENT")))
    run_of(node, "a", 12, window=3)
    assert node.content() == [f"a{number}" for number in range(12)]


def test_a_full_recording_refuses_further_segments(node: Node) -> None:
    outside = Segment(Named(url="https://example.com/0.ts"), 2_000_000)
    node.state["match/index.m3u8"] = MediaList(2, (outside,) * RECORDED_MAX, playlist_type="EVENT")
    refused = node.encode("a", 1, 1)
    assert isinstance(refused, Refused)
    assert refused.reason == "recording_full"


def test_short_first_segments_lose_none_of_the_longer_ones(node: Node) -> None:
    durations_us = [1_000_000] * 2 + [4_000_000] * 3
    node.do(PutList("match", "sound.m3u8", MediaList(2, ())))
    replies = [put_live(node, 0, *durations_us[:count]) for count in range(1, 6)]
    assert replies[3] == Put("index.m3u8", is_new=True, new_target_s=8)
    assert node.content() == ["a0", "a1", "a2", "a3", "a4"]
    assert node.state["match/sound.m3u8"] == MediaList(8, ())


def test_longer_segments_play_if_the_encoder_lists_one_at_a_time(node: Node) -> None:
    for number, duration_us in enumerate([1_000_000, 4_000_000, 4_000_000, 4_000_000]):
        put_live(node, number, duration_us)
    assert node.content() == ["a0", "/a2", "a3"]


def test_a_byte_range_beyond_its_file_is_refused(node: Node) -> None:
    node.do(PutFile("match", "all.ts", blob("12345")))
    given = MediaList(2, (Segment(Named("all.ts"), 2_000_000, range=ByteRange(3, 3)),))
    detail = "match/index.m3u8 needs 6 bytes of all.ts, which has 5. Upload the whole file first."
    assert node.do(PutList("match", "index.m3u8", given)) == Refused("bad_range", detail)


def test_a_stored_playlist_of_version_3_keeps_its_gap_and_can_be_continued(node: Node) -> None:
    stored = (
        "85a474797065a94d656469614c697374a87461726765745f7302a87365676d656e7473919993a0a3676170aa372e74733f76"
        "3d676170ce001e848007c0c0c0c2a0a0a869735f656e646564c3a87761735f6c697665c3"
    )
    node.state["match/index.m3u8"] = decode_value(bytes.fromhex(stored), Value)
    node.encode("b", 0, 0)
    assert [each.file.version for each in node.match.segments] == [GAP, version_of(blob("b0"))]


def test_a_list_that_names_a_missing_file_is_refused_whole(node: Node) -> None:
    node.do(PutFile("match", "0.ts", blob("a0")))
    segments = tuple(Segment(Named(f"{number}.ts"), 2_000_000) for number in range(3))
    refused = node.do(PutList("match", "index.m3u8", MediaList(2, segments)))
    assert refused == Refused("missing_file", "match/index.m3u8 names 1.ts and 1 more, which was not uploaded.")
    assert set(node.state) == {"match/0.ts"}
    refused = node.do(PutVariants("match", "all.m3u8", Variants("", ("index.m3u8",))))
    assert isinstance(refused, Refused)


def test_encrypted_segments_keep_their_vector_under_another_number(node: Node) -> None:
    key = Key("AES-128", Named("key.bin"))
    node.do(PutFile("match", "key.bin", blob("key")))
    for run in "ab":
        node.do(PutFile("match", "0.ts", blob(f"{run}0")))
        segment = Segment(Named("0.ts"), 2_000_000, key=key)
        node.do(PutList("match", "index.m3u8", MediaList(2, (segment,), number=5)))
    assert [each.key and each.key.iv for each in node.match.segments] == ["", f"0x{5:032X}"]


def test_a_removed_title_can_be_played_to_its_end_and_published_anew(node: Node) -> None:
    node.encode("a", 0, 0, is_ended=True)
    assert node.do(RemoveTitle("match")) == Removed("match", 2)
    assert (answer(node.state, GetTitle("match")), list(node.state)) == (None, ["match/0.ts"])
    node.encode("b", 0, 0, is_ended=True)
    assert node.content() == ["b0"]
    assert len(answer(node.state, GetBlobs())) == 2
    node.wait(2)
    assert answer(node.state, GetBlobs()) == [blob("b0")]


def test_titles_are_listed_in_order_page_by_page(node: Node) -> None:
    for title in ("b", "a b", "a", "a-b", "c"):
        node.do(PutFile(title, "0.ts", blob(title)))
        if title != "c":
            node.do(PutList(title, "index.m3u8", MediaList(2, (Segment(Named("0.ts"), 2_000_000),))))
    assert _names(answer(node.state, ListTitles(limit=3))) == ["a", "a b", "a-b"]
    assert _names(answer(node.state, ListTitles(after="a-b", limit=3))) == ["b"]


def _names(titles: object) -> Sequence[str]:
    assert isinstance(titles, list)
    return [title.title for title in titles]


@settings(max_examples=200, deadline=None)
@given(st.lists(st.tuples(st.sampled_from(["again", "restart"]), st.integers(1, 4), st.integers(0, 3)), max_size=30))
def test_live_lists_keep_the_rules_whatever_encoders_do(steps: list[tuple[str, int, int]]) -> None:
    node, run, last = Node(), 0, -1
    before: MediaList | None = None
    for what, window, lost in steps:
        if what == "restart":
            run, last = run + 1, -1
        for _ in range(lost + 1):
            last += 1
            node.do(PutFile("match", f"{last}.ts", blob(f"{run}-{last}")))
        first = max(0, last - window + 1)
        # Some encoders date only the first segment that they list.
        date = f"2026-01-01T{run:02}:{2 * first // 60:02}:{2 * first % 60:02}+00:00"
        dates = [date, *[""] * (last - first)]
        segments = tuple(
            Segment(Named(f"{number}.ts"), 2_000_000, time=each) for number, each in enumerate(dates, first)
        )
        node.do(PutList("match", "index.m3u8", MediaList(1 + window, segments, number=first)))
        now = node.match
        for segment in now.segments:
            file = node.state[f"match/{segment.file.path}"]
            assert isinstance(file, File)
            assert segment.file.version in [version_of(each.blob) for each in file.versions]
        if before is not None:
            gone = now.number - before.number
            assert now.target_s == before.target_s
            assert 0 <= gone <= len(before.segments)
            assert now.segments[: len(before.segments) - gone] == before.segments[gone:]
            assert not gone or now.duration_us >= 3 * now.target_s * 1_000_000
            removed = sum(segment.is_discontinuous for segment in before.segments[:gone])
            assert now.discontinuities == before.discontinuities + removed
        before = msgspec.structs.replace(now)
        node.wait(2)
