"""What the log keeps of a playlist says the same to players as the playlist did."""

import re

import msgspec
import pytest

from ropewalk.errors import Rejected
from ropewalk.systems.media.messages import ByteRange, MediaList, Named, Variants
from ropewalk.systems.media.playlists.parser import left_out_of, read
from ropewalk.systems.media.playlists.validation import check
from ropewalk.systems.media.playlists.writer import write
from tests.systems.media.playlists.test_validation import PLAYED
from tests.systems.media.shared import MEDIA

FULL = """\
#EXTM3U
#EXT-X-VERSION:7
#EXT-X-TARGETDURATION:6
#EXT-X-MEDIA-SEQUENCE:7
#EXT-X-INDEPENDENT-SEGMENTS
#EXT-X-START:TIME-OFFSET=2.5
#EXT-X-DATERANGE:ID="ad",START-DATE="2026-01-01T00:00:06Z",DURATION=6,SCTE35-OUT=0xFC30,X-ASSET-URI="my%20ad.mp4"
#EXT-X-KEY:METHOD=AES-128,URI="key.bin",IV=0x01
#EXT-X-MAP:URI="init.mp4",BYTERANGE="700@0"
#EXT-X-PROGRAM-DATE-TIME:2026-01-01T00:00:00.000+00:00
#EXTINF:5.9,News, weather
#EXT-X-BYTERANGE:100@700
all.mp4
#EXTINF:6,
#EXT-X-BYTERANGE:50
all.mp4
#EXT-X-KEY:METHOD=NONE
#EXT-X-DISCONTINUITY
#EXTINF:6,
https://example.com/ad.mp4
#EXT-X-ENDLIST
"""

STORED = (
    "86a474797065a94d656469614c697374a87461726765745f7306a87365676d656e7473929993aa68642f616c6c2e6d7034a0a0ce005a06e0"
    "009264cd02bc95a74145532d31323893aa68642f6b65792e62696ea0a0a430783031a0a09293ab68642f696e69742e6d7034a0a092cd02bc"
    "00c2b9323032362d30312d30315430303a30303a30302b30303a3030ad4e6577732c20776561746865729993aa68642f616c6c2e6d7034a0"
    "a0ce005b8d80009232cd032095a74145532d31323893aa68642f6b65792e62696ea0a0a430783031a0a09293ab68642f696e69742e6d7034"
    "a0a092cd02bc00c2a0a0a66e756d62657207a869735f656e646564c3ae69735f696e646570656e64656e74c3"
)
"""What release f1ce190 stored of the first two segments of that."""


def parsed(text: str) -> MediaList | Variants:
    checked = check(text.encode())
    assert checked.faults == []
    return read("holiday", "hd/index.m3u8", checked)


def test_a_list_is_read_with_all_that_players_need() -> None:
    found = parsed(FULL)
    assert isinstance(found, MediaList)
    first, second, third = found.segments
    assert (first.file, first.title, first.duration_us) == (Named("hd/all.mp4"), "News, weather", 5_900_000)
    assert (first.range, second.range) == (ByteRange(100, 700), ByteRange(50, 800))
    assert first.key is not None
    assert first.section is not None
    assert (first.key.file, first.key.iv, first.section.range) == (Named("hd/key.bin"), "0x01", ByteRange(700, 0))
    assert (third.key, third.is_discontinuous) == (None, True)
    assert third.file == Named(url="https://example.com/ad.mp4")


def test_a_list_that_is_written_and_read_is_the_same() -> None:
    found = parsed(FULL)
    assert isinstance(found, MediaList)
    assert parsed(write(found, "hd/index.m3u8")) == found


def test_date_ranges_and_the_start_are_passed_on_as_they_are() -> None:
    found = parsed(FULL)
    assert isinstance(found, MediaList)
    assert found.files == ("hd/my ad.mp4",)
    lines = write(found, "hd/index.m3u8").splitlines()
    assert [line for line in FULL.splitlines() if "DATERANGE" in line or "START:" in line] == [
        line for line in lines if "DATERANGE" in line or "START:" in line
    ]


@pytest.mark.parametrize("tag", ["SKIP:SKIPPED-SEGMENTS=3", 'DEFINE:NAME="host",VALUE="a"'])
def test_a_list_that_is_incomplete_without_an_unknown_tag_is_refused(tag: str) -> None:
    with pytest.raises(Rejected, match=f"Line 2, #EXT-X-{tag.partition(':')[0]}: "):
        parsed(f"#EXTM3U\n#EXT-X-{tag}\n{FULL.removeprefix('#EXTM3U')}")


def test_a_multivariant_playlist_keeps_its_text_and_names_its_lists() -> None:
    text = '#EXTM3U\n#EXT-X-MEDIA:TYPE=AUDIO,GROUP-ID="a",NAME="a",URI="my song/a.m3u8",NEW=1\n'
    found = parsed(text + '#EXT-X-STREAM-INF:BANDWIDTH=1,AUDIO="a"\n../sd.m3u8\n')
    assert isinstance(found, Variants)
    assert found.lists == ("hd/my song/a.m3u8", "sd.m3u8")
    assert 'URI="my%20song/a.m3u8",NEW=1' in found.text
    assert parsed(found.text) == found


def test_a_section_may_stand_before_the_key_of_its_segments() -> None:
    """It is not encrypted then."""
    text = FULL.replace('#EXT-X-KEY:METHOD=AES-128,URI="key.bin",IV=0x01\n#EXT-X-MAP', "#EXT-X-MAP")
    found = parsed(text.replace("#EXTINF:5.9", '#EXT-X-KEY:METHOD=AES-128,URI="key.bin"\n#EXTINF:5.9'))
    assert isinstance(found, MediaList)
    lines = [line.partition(":")[0] for line in write(found, "hd/index.m3u8").splitlines()]
    assert lines.index("#EXT-X-MAP") < lines.index("#EXT-X-KEY")


def test_a_section_keeps_its_key_when_that_of_the_segments_has_changed() -> None:
    second = "#EXTINF:6,\n#EXT-X-BYTERANGE"
    found = parsed(FULL.replace(second, f'#EXT-X-KEY:METHOD=AES-128,URI="new.bin"\n{second}'))
    assert isinstance(found, MediaList)
    shorter = msgspec.structs.replace(found, segments=found.segments[1:2])
    lines = [line for line in write(shorter, "hd/index.m3u8").splitlines() if "KEY" in line or "MAP" in line]
    assert [re.findall(r'URI="(\w+)', line) for line in lines] == [["key"], ["init"], ["new"]]


def test_what_an_earlier_release_stored_is_written_as_before() -> None:
    found = msgspec.msgpack.decode(bytes.fromhex(STORED), type=MediaList)
    lines = [line.partition(":")[0] for line in write(found, "hd/index.m3u8").splitlines()]
    assert [line for line in lines if line in ("#EXT-X-KEY", "#EXT-X-MAP")] == ["#EXT-X-KEY", "#EXT-X-MAP"]
    assert parsed(write(found, "hd/index.m3u8")).segments == parsed(FULL).segments[:2]


def test_of_several_keys_players_get_the_one_that_all_can_read() -> None:
    key = '#EXT-X-KEY:METHOD=AES-128,URI="key.bin",IV=0x01\n'
    other = key.replace("key.bin", "skd://key").replace("\n", ',KEYFORMAT="com.apple.streamingkeydelivery"\n')
    assert parsed(FULL.replace(key, key + other)) == parsed(FULL)
    dropped = left_out_of(check(FULL.replace(key, other + key).encode()))
    assert dropped == ('EXT-X-KEY:KEYFORMAT="com.apple.streamingkeydelivery"',)


@pytest.mark.parametrize("gap", ["#EXT-X-GAP\n#EXTINF:2,", "#EXTINF:2,\n#EXT-X-GAP"])
def test_a_gap_needs_no_file_and_is_passed_on(gap: str) -> None:
    found = parsed(f"#EXTM3U\n#EXT-X-TARGETDURATION:2\n{gap}\n0.ts\n#EXTINF:2,\n1.ts\n")
    assert isinstance(found, MediaList)
    assert [each.file.path for each in found.segments] == ["", "hd/1.ts"]
    assert parsed(write(found, "hd/index.m3u8")) == found


@pytest.mark.parametrize("text", PLAYED.values(), ids=PLAYED)
def test_what_is_valid_can_be_published(text: str) -> None:
    checked, found = check(text.encode()), parsed(text)
    again = check((write(found, "hd/index.m3u8") if isinstance(found, MediaList) else found.text).encode())
    assert again.faults == []
    assert (again.segments, again.variants, again.duration_s) == (
        checked.segments, checked.variants, checked.duration_s,
    )  # fmt: skip


@pytest.mark.parametrize(
    "text",
    [
        FULL.replace("SEQUENCE:7", f"SEQUENCE:{2**64 - 1}"),
        FULL.replace(":100@700", f":100@{2**64 - 1}"),
        FULL.replace("TIME:2026-01-01T00:00:00.000+00:00", "TIME:9999-12-31T23:59:59Z"),
    ],
)
def test_numbers_that_nobody_can_count_on_from_are_refused(text: str) -> None:
    with pytest.raises(Rejected):
        parsed(text)


def test_a_uri_is_found_however_it_is_written() -> None:
    text = '#EXTM3U\n#EXT-X-MEDIA:TYPE=AUDIO,GROUP-ID="a",NAME="x, URI=b",URI = a.m3u8\n'
    found = parsed(text + '#EXT-X-STREAM-INF:BANDWIDTH=1,AUDIO="a"\nhd.m3u8\n')
    assert isinstance(found, Variants)
    assert found.lists == ("hd/a.m3u8", "hd/hd.m3u8")
    assert 'NAME="x, URI=b",URI="a.m3u8"' in found.text


@pytest.mark.parametrize("path", sorted((MEDIA / "m3u8").glob("*.m3u8")), ids=lambda path: path.stem)
def test_playlists_of_strangers_say_the_same_afterwards(path) -> None:
    # Those of a whole site name files from its root.
    text = re.sub(r"\n/(?!/)", "\n", path.read_text())
    checked = check(text.encode())
    if checked.faults:
        return
    found = read("holiday", "index.m3u8", checked)
    again = check((write(found, "index.m3u8") if isinstance(found, MediaList) else found.text).encode())
    assert again.faults == []
    assert (again.segments, again.variants, again.duration_s) == (
        checked.segments, checked.variants, checked.duration_s,
    )  # fmt: skip


def test_cues_and_unknown_tags_stay_with_their_segment() -> None:
    body = [
        *("#EXT-X-CUE-OUT:4", "#EXT-X-ASSET:CAID=0x1", "#EXTINF:4.000000,advert", "http://a.example/0.ts"),
        *("#EXT-X-CUE-IN", "#EXTINF:4.000000,", "http://a.example/1.ts", "#EXT-X-CUE-OUT:0", "#EXT-X-ENDLIST"),
    ]
    checked = check("\n".join(["#EXTM3U", "#EXT-X-TARGETDURATION:4", *body]).encode())
    assert left_out_of(checked) == ()
    assert write(read("t", "index.m3u8", checked), "index.m3u8").splitlines()[-len(body) :] == body
