"""Conversion of a validated playlist into the form that the log stores.

For a media playlist, the log stores what players need: files, durations, ranges, keys, discontinuities, gaps and
dates, and the text of date ranges. For a multivariant playlist it stores the text.

Other tags, such as advertising cues, stay with the segment that they precede. Those of low-latency HLS are dropped:
players then play whole segments. A playlist that is meaningless without an unsupported tag is refused.

Checked by: tests/systems/media/playlists/test_writer.py
"""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from decimal import Decimal
from functools import partial
from typing import Any, Final

import openm3u8

from ropewalk.errors import Rejected
from ropewalk.systems.media.messages import GAP, ByteRange, Key, MediaList, Named, Section, Segment, Variants
from ropewalk.systems.media.playlists.lines import Line, attributes_of, unquoted
from ropewalk.systems.media.playlists.references import is_elsewhere, path_in, reference_to
from ropewalk.systems.media.playlists.validation import Checked, Kind
from ropewalk.systems.media.playlists.writer import OF_PLAYLIST, VERSION

_READ: Final = frozenset(
    {
        "", "EXTINF", "EXT-X-TARGETDURATION", "EXT-X-MEDIA-SEQUENCE", "EXT-X-DISCONTINUITY-SEQUENCE", "EXT-X-ENDLIST",
        "EXT-X-PLAYLIST-TYPE", "EXT-X-I-FRAMES-ONLY", "EXT-X-BYTERANGE", "EXT-X-DISCONTINUITY",
        "EXT-X-PROGRAM-DATE-TIME", "EXT-X-INDEPENDENT-SEGMENTS",
    }
)  # fmt: skip
_LOW_LATENCY: Final = frozenset(
    {"EXT-X-PART", "EXT-X-PART-INF", "EXT-X-PRELOAD-HINT", "EXT-X-RENDITION-REPORT", "EXT-X-SERVER-CONTROL"}
)
"""The tags that are dropped, because they promise players what the service does not do."""

_KNOWN: Final = (
    _READ
    | OF_PLAYLIST
    | _LOW_LATENCY
    | {"EXTM3U", "EXT-X-KEY", "EXT-X-MAP", "EXT-X-GAP", "EXT-X-VERSION", "EXT-X-ALLOW-CACHE"}
)
"""The tags that don't stay with a segment as they are. The service sets the version and the cache lifetime itself."""

_REFUSED: Final = {
    "EXT-X-SKIP": "This playlist leaves out segments that were sent before. Send all of them.",
    "EXT-X-DEFINE": "Variables in playlists are not supported. Write their values.",
}
_CLIENT_TEXT: Final = re.compile(r'(?:^|,)X-[A-Z0-9-]+="([^"]+)"')
_URI: Final = re.compile(r'"[^"]*"|(?<![A-Z0-9-])URI\s*=\s*(?:"([^"]*)"|([^",\s]+))')
"""A URI attribute, or any quoted string, so that text inside quotes is not mistaken for an attribute."""

_IDENTITY: Final = "identity"
"""The format of keys that all players can read."""

_NOT_ENCRYPTED: Final = Key("NONE")

_COUNTED_MAX: Final = 2**63 - 1
"""The largest number allowed in a playlist, which leaves room to keep counting."""

_LASTS_US_MAX: Final = 10**15
"""The maximum playlist duration: 31.7 years."""

_NAMES_LISTS: Final = frozenset({"EXT-X-MEDIA", "EXT-X-I-FRAME-STREAM-INF"})


def read(title: str, path: str, checked: Checked) -> MediaList | Variants:
    """Convert a validated playlist at `path` in a title. Raises Rejected if it names files outside the title."""
    return _Reader(title, path).read(checked)


def left_out_of(checked: Checked) -> Sequence[str]:
    """Return the tags of a media playlist that are dropped, in order of appearance, and then its dropped keys."""
    tags = [line.tag for line in checked.lines if line.tag in _LOW_LATENCY]
    return tuple(dict.fromkeys([*tags, *_dropped_keys(checked.lines)]))


def _dropped_keys(lines: Sequence[Line]) -> Iterator[str]:
    """Yield the format of each key that a segment has besides the one that is stored."""
    keys: dict[str, Key] = {}
    for line in lines:
        if line.tag == "EXT-X-KEY":
            given = _values_of(line)
            format_ = given.get("KEYFORMAT") or _IDENTITY
            keys = {} if given["METHOD"] == "NONE" else {**keys, format_: Key(given["METHOD"], format=format_)}
        elif not line.tag and len(keys) > 1:
            yield from (f'EXT-X-KEY:KEYFORMAT="{key.format}"' for key in keys.values() if key != _usual(keys))


class _Reader:
    """The converter for one playlist."""

    def __init__(self, title: str, path: str) -> None:
        self._title = title
        self._path = path

    def read(self, checked: Checked) -> MediaList | Variants:
        return self._variants(checked.lines) if checked.kind is Kind.MULTIVARIANT else self._media(checked.lines)

    def _media(self, lines: Sequence[Line]) -> MediaList:
        for line in lines:
            if line.tag in _REFUSED:
                raise Rejected(f"Line {line.number}, #{line.tag}: {_REFUSED[line.tag]}")
        text = "\n".join(_plain(line) for line in lines if line.tag in _READ)
        try:
            found: Mapping[str, Any] = openm3u8.parse(f"#EXTM3U\n{text}\n")
        except OverflowError as error:
            raise Rejected("A segment of this playlist has a date beyond the year 9999.") from error
        type_ = (found["playlist_type"] or "").upper()
        is_ended = found["is_endlist"] or type_ == "VOD"
        *of_segments, trailing = _other_tags(lines)
        # While a playlist is live, its trailing tags come again with their segment.
        tags = [_written(line) for line in lines if line.tag in OF_PLAYLIST] + (trailing if is_ended else [])
        playlist = MediaList(
            target_s=found["targetduration"],
            segments=tuple(self._segments(found["segments"], lines, of_segments)),
            number=found["media_sequence"],
            discontinuities=found.get("discontinuity_sequence", 0),
            is_ended=is_ended,
            playlist_type=type_ if type_ in ("EVENT", "VOD") else "",
            has_only_i_frames=found["is_i_frames_only"],
            is_independent=found["is_independent_segments"],
            tags=tuple(tags),
            files=tuple(self._maybe_named(line.value for line in lines if line.tag == "EXT-X-DATERANGE")),
        )
        _check_bounds(playlist)
        return playlist

    def _maybe_named(self, date_ranges: Iterable[str]) -> Iterator[str]:
        """Yield the file paths that date ranges' custom attributes may refer to. These are guesses."""
        for text in (text for each in date_ranges for text in _CLIENT_TEXT.findall(each)):
            if not is_elsewhere(text):
                with suppress(Rejected):
                    yield path_in(self._title, self._path, text)

    def _segments(
        self, segments: Sequence[Mapping[str, Any]], lines: Sequence[Line], other_tags: Sequence[Sequence[str]]
    ) -> list[Segment]:
        read: list[Segment] = []
        end = 0
        # A tag behind the last segment belongs to none, and the parser takes it for one.
        segments = [each for each in segments if "uri" in each]
        for each, (key, section, is_gap), tags in zip(segments, self._read_before(lines), other_tags, strict=True):
            range_ = _range(each.get("byterange"), end)
            end = 0 if range_ is None else range_.offset + range_.length
            time = each.get("program_date_time")
            read.append(
                Segment(
                    self._gap(each["uri"]) if is_gap else self._named(each["uri"]),
                    duration_us=round(Decimal(repr(each["duration"])) * 1_000_000),
                    range=range_,
                    key=key,
                    section=section,
                    is_discontinuous=bool(each["discontinuity"]),
                    time="" if time is None else time.isoformat(),
                    title="\n".join([each["title"].strip(), *tags]),
                )
            )
        return read

    def _read_before(self, lines: Sequence[Line]) -> Iterator[tuple[Key | None, Section | None, bool]]:
        """Yield for each segment its key, its initialization section, and whether it is a gap."""
        keys: dict[str, Key] = {}
        section: Section | None = None
        is_gap = False
        is_encrypted = any(line.tag == "EXT-X-KEY" for line in lines)
        for line in lines:
            match line.tag:
                case "":
                    yield _usual(keys), section, is_gap
                    is_gap = False
                case "EXT-X-GAP":
                    is_gap = True
                case "EXT-X-KEY":
                    key = self._key(_values_of(line))
                    keys = {} if key is None else {**keys, key.format or _IDENTITY: key}
                case "EXT-X-MAP":
                    given = _values_of(line)
                    of_section = (_usual(keys) or _NOT_ENCRYPTED) if is_encrypted else None
                    section = Section(self._named(given["URI"]), _range(given.get("BYTERANGE"), 0), of_section)

    def _key(self, given: Mapping[str, str]) -> Key | None:
        if given["METHOD"] == "NONE":
            return None
        rest = [given.get(name, "") for name in ("IV", "KEYFORMAT", "KEYFORMATVERSIONS")]
        return Key(given["METHOD"], self._named(given["URI"]), *rest)

    def _named(self, uri: str) -> Named:
        return Named(url=uri) if is_elsewhere(uri) else Named(path_in(self._title, self._path, uri))

    def _gap(self, uri: str) -> Named:
        """Return the file reference for an EXT-X-GAP segment.

        A player that ignores the tag gets 404 for it, not an older file of that name.
        """
        file = self._named(uri)
        return Named(version=GAP, url=file.url or f"{reference_to(file.path, self._path)}?{VERSION}={GAP}")

    def _variants(self, lines: Sequence[Line]) -> Variants:
        lists: dict[str, None] = {}
        files: dict[str, None] = {}
        text = ["#EXTM3U"]
        for line in lines:
            known = lists if line.tag in _NAMES_LISTS else files
            if line.tag:
                text.append(_URI.sub(partial(self._uri, known), _written(line)))
            else:
                text.append(self._rewritten(line.value, lists))
        return Variants("\n".join([*text, ""]), tuple(lists), tuple(files))

    def _uri(self, known: dict[str, None], found: re.Match[str]) -> str:
        uri = found[1] or found[2]
        return f'URI="{self._rewritten(uri, known)}"' if uri else found[0]

    def _rewritten(self, uri: str, known: dict[str, None]) -> str:
        """Return a URI in the form that players request, and add its path to `known`."""
        if is_elsewhere(uri):
            return uri
        path = path_in(self._title, self._path, uri)
        known[path] = None
        return reference_to(path, self._path)


def _other_tags(lines: Sequence[Line]) -> list[list[str]]:
    """Return the tags that the service doesn't read: those before each segment, and then those after the last."""
    tags: list[list[str]] = [[]]
    for line in lines:
        if not line.tag:
            tags.append([])
        elif line.tag not in _KNOWN:
            tags[-1].append(_written(line))
    return tags


def _check_bounds(playlist: MediaList) -> None:
    """Raise Rejected if a playlist's numbers are too large to store and continue."""
    ranges = [each.range.offset + each.range.length for each in playlist.segments if each.range]
    if max(playlist.target_s, playlist.number, playlist.discontinuities, *ranges) > _COUNTED_MAX:
        raise Rejected(f"A number of this playlist is larger than {_COUNTED_MAX}.")
    if playlist.duration_us > _LASTS_US_MAX:
        raise Rejected(f"This playlist lasts longer than {_LASTS_US_MAX // 1_000_000:,} seconds (31.7 years).")


def _usual(keys: Mapping[str, Key]) -> Key | None:
    """Choose among a segment's keys, which differ only in format, the one that most players can read."""
    return keys.get(_IDENTITY) or next(reversed(list(keys.values())), None)


def _values_of(line: Line) -> Mapping[str, str]:
    """Return the attributes of a tag without quotes."""
    return {name: unquoted(value) for name, value in attributes_of(line, lambda _, __: None).items()}


def _plain(line: Line) -> str:
    """Format a line for openm3u8, which would read a duration with spaces as 0."""
    if line.tag != "EXTINF":
        return _written(line)
    duration, _, title = line.value.partition(",")
    return f"#EXTINF:{duration.strip()},{title}"


def _written(line: Line) -> str:
    if not line.tag:
        return line.value
    return f"#{line.tag}:{line.value}" if line.value else f"#{line.tag}"


def _range(text: str | None, next_offset: int) -> ByteRange | None:
    if not text:
        return None
    length, _, offset = text.partition("@")
    return ByteRange(int(length), int(offset) if offset else next_offset)
