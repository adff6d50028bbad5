"""Rendering of a media playlist for players.

Each file is named with its version, so a URL's content never changes: `seg1.ts?v=0a1b2c3d4e5f6071`.

Checked by: tests/systems/media/playlists/test_writer.py
"""

from collections.abc import Iterator, Sequence
from datetime import datetime
from functools import lru_cache
from typing import Final, NamedTuple

import openm3u8
from openm3u8.model import InitializationSection

from ropewalk.systems.media.limits import LISTS_WRITTEN
from ropewalk.systems.media.messages import GAP, ByteRange, Earlier, Key, MediaList, Named, Segment
from ropewalk.systems.media.playlists.references import reference_to

VERSION: Final = "v"
"""The URL query parameter that names a file's version."""

OF_PLAYLIST: Final = frozenset({"EXT-X-DATERANGE", "EXT-X-START"})
"""Those of a playlist's `tags` that are written before its segments. The others follow the last segment."""


class SegmentsText(NamedTuple):
    """Rendered segments: their lines, the HLS version that they need, whether any has a date, and the last one."""

    content: bytes
    version: int
    has_time: bool
    last: Segment | None


NO_SEGMENTS: Final = SegmentsText(b"", 0, has_time=False, last=None)


def write(playlist: MediaList, path: str) -> str:
    """Render a media playlist without chunks that is at `path` in its title."""
    return write_after(NO_SEGMENTS, playlist, path).decode()


def write_after(chunks: SegmentsText, playlist: MediaList, path: str) -> bytes:
    """Render a media playlist whose chunks are rendered already."""
    header, newest = _around_chunks(chunks._replace(content=b""), playlist, path)
    return b"".join([header, chunks.content, newest])


def write_segments(
    segments: Sequence[Segment], path: str, previous: Segment | None, has_only_i_frames: bool
) -> SegmentsText:
    """Render the segments that follow the segment `previous`."""
    lines = [
        _segment(segment, path, before).dumps(None, infspec="microseconds")
        for segment, before in zip(segments, _read_before(segments, path, previous), strict=True)
    ]
    return SegmentsText(
        "\n".join([*lines, ""]).encode(),
        _version_of(segments, has_only_i_frames),
        any(segment.time for segment in segments),
        segments[-1] if segments else previous,
    )


def joined_text(texts: Sequence[SegmentsText]) -> SegmentsText:
    """Join consecutive rendered segments."""
    contents, versions, have_time, lasts = zip(*texts, strict=True)
    return SegmentsText(b"".join(contents), max(versions), any(have_time), lasts[-1])


@lru_cache(LISTS_WRITTEN)
def _around_chunks(chunks: SegmentsText, playlist: MediaList, path: str) -> tuple[bytes, bytes]:
    """Return the text before a playlist's chunks, and the text after them."""
    newest = joined_text([chunks, write_segments(playlist.segments, path, chunks.last, playlist.has_only_i_frames)])
    written, earlier = openm3u8.M3U8(), playlist.earlier or Earlier()
    # As text they are written though they are 0: without the tags nothing may ever be removed.
    written.media_sequence = str(playlist.number - earlier.segments)
    written.discontinuity_sequence = str(playlist.discontinuities - earlier.discontinuities)
    written.version = newest.version
    # Without a target duration a list is invalid, and the writer leaves out a 0.
    written.target_duration = max(1, playlist.target_s)
    written.playlist_type = playlist.playlist_type or None
    written.is_i_frames_only = playlist.has_only_i_frames
    written.is_independent_segments = playlist.is_independent
    head, rest = str(written.dumps()).split("\n", 1)
    # Date ranges mean nothing to players that can't tell the date of any segment.
    tags = [tag for tag in playlist.tags if newest.has_time or not tag.startswith("#EXT-X-DATERANGE")]
    leading = [tag for tag in tags if _is_leading(tag)]
    trailing = [f"{tag}\n" for tag in (*tags, "#EXT-X-ENDLIST") if playlist.is_ended and not _is_leading(tag)]
    return "\n".join([head, *leading, rest]).encode(), newest.content + "".join(trailing).encode()


def _is_leading(tag: str) -> bool:
    return tag[1:].partition(":")[0] in OF_PLAYLIST


def _read_before(segments: Sequence[Segment], path: str, previous: Segment | None) -> Iterator[str]:
    """Yield each segment's EXT-X-KEY and EXT-X-MAP lines, where they differ from the previous segment's.

    A key also applies to the initialization sections after it, which may need another key or none.
    """
    key, section = (None, None) if previous is None else (previous.key, previous.section)
    for segment in segments:
        lines = []
        if segment.section is not None and segment.section != section:
            section = segment.section
            of_section = section.key or segment.key
            of_section = None if of_section is None or of_section.method == "NONE" else of_section
            lines += [_key(of_section, path)] if of_section != key else []
            lines.append(InitializationSection(None, _uri(section.file, path), _range(section.range)))
            key = of_section
        lines += [_key(segment.key, path)] if segment.key != key else []
        key = segment.key
        yield "\n".join(map(str, lines))


def _segment(segment: Segment, path: str, before: str) -> openm3u8.Segment:
    title, *tags = segment.title.split("\n")
    written = openm3u8.Segment(
        uri=_uri(segment.file, path),
        duration=segment.duration_us / 1_000_000,
        title=title,
        byterange=_range(segment.range),
        program_date_time=datetime.fromisoformat(segment.time) if segment.time else None,
        discontinuity=segment.is_discontinuous,
        gap_tag=segment.file.version == GAP,
    )
    # With the keys: openm3u8 itself writes that of the segment first, and the section would seem to have it too.
    written.init_section = "\n".join(filter(None, (before, *tags)))
    return written


def _key(key: Key | None, path: str) -> openm3u8.Key:
    if key is None:
        return openm3u8.Key("NONE", None)
    uri = _uri(key.file, path) if key.file else None
    return openm3u8.Key(key.method, None, uri, key.iv or None, key.format or None, key.versions or None)


def _uri(file: Named, path: str) -> str:
    return file.url or f"{reference_to(file.path, path)}?{VERSION}={file.version}"


def _range(range_: ByteRange | None) -> str | None:
    return None if range_ is None else f"{range_.length}@{range_.offset}"


def _version_of(segments: Sequence[Segment], has_only_i_frames: bool) -> int:
    """Return the lowest HLS version that supports everything in a playlist: RFC 8216, section 7."""
    if any(segment.section for segment in segments):
        return 5 if has_only_i_frames else 6
    if any(segment.key and (segment.key.format or segment.key.versions) for segment in segments):
        return 5
    if has_only_i_frames or any(segment.range for segment in segments):
        return 4
    return 3
