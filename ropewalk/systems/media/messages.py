"""The state, commands and queries of media: files, playlists and titles.

The state has one value for each path of a title, by `TITLE/PATH`. Long recordings have more: see `recordings`.

Checked by: tests/systems/media/test_machine.py
"""

from collections.abc import Iterator, Sequence
from typing import Final

import msgspec

from ropewalk.core import Paged
from ropewalk.storage import BlobRef


class ByteRange(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A part of a file."""

    length: int
    offset: int


GAP: Final = "gap"
"""The version of a segment that has no file: EXT-X-GAP, RFC 8216bis, section 4.4.4.7."""


class Named(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A playlist's reference to a file: by its path in the video title and its version, or by an external URL.

    A gap has the version `GAP`, and a URL that players don't load.
    """

    path: str = ""
    version: str = ""
    url: str = ""


class Key(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """How segments are encrypted: the attributes of EXT-X-KEY."""

    method: str
    file: Named | None = None
    iv: str = ""
    format: str = ""
    versions: str = ""


class Section(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The initialization section, which a player reads before the first segment: the attributes of EXT-X-MAP.

    `key` says how it is encrypted, with the method NONE if it is not. Without one it is encrypted as its segment is.
    """

    file: Named
    range: ByteRange | None = None
    key: Key | None = None


class Segment(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One segment of a playlist. `source` is the encoder's own media sequence number for it.

    `title` has the title of its EXTINF, and then a line for each tag that is passed on, such as an advertising cue.
    Release 0.9.0 stores and serves that text unchanged, so its replicas and edge nodes need no other format.
    """

    file: Named
    duration_us: int
    source: int = 0
    range: ByteRange | None = None
    key: Key | None = None
    section: Section | None = None
    is_discontinuous: bool = False
    time: str = ""
    title: str = ""


def files_in(segments: Sequence[Segment]) -> Iterator[Named]:
    """Yield the files that segments need: their media, their keys and their initialization sections."""
    for segment in segments:
        yield segment.file
        if segment.key is not None and segment.key.file is not None:
            yield segment.key.file
        if segment.section is not None:
            yield segment.section.file
            if segment.section.key is not None and segment.section.key.file is not None:
                yield segment.section.key.file


class Chunk(msgspec.Struct, frozen=True, tag=True):
    """Older segments of a long playlist. `digest` covers them and the digest of the `previous` chunk."""

    segments: tuple[Segment, ...]
    previous: bytes
    digest: bytes


class Earlier(msgspec.Struct, frozen=True):
    """The totals of a playlist's chunks.

    `time` is their first date and time, and `digest` that of the last chunk. `listed_from` is the first sequence
    number in the encoder's latest playlist.
    """

    chunks: int = 0
    segments: int = 0
    discontinuities: int = 0
    duration_us: int = 0
    time: str = ""
    digest: bytes = b""
    listed_from: int = 0


class Recorded(msgspec.Struct, frozen=True, tag=True):
    """The paths of the playlists whose chunks name one version of a file."""

    lists: tuple[str, ...]


class Removal(msgspec.Struct, frozen=True):
    """A title's unfinished removal: until when its files stay for viewers, and the last path that is done."""

    until_ns: int
    after: str = ""


class TitleIndex(msgspec.Struct, frozen=True, tag=True):
    """A long title's playlists and totals. `unrecorded` counts the kept file versions that no chunk names."""

    lists: tuple[str, ...] = ()
    files: int = 0
    bytes: int = 0
    unrecorded: int = 0
    removal: Removal | msgspec.UnsetType = msgspec.UNSET


class Feed(msgspec.Struct, frozen=True, array_like=True):
    """The encoder that a live playlist follows, and when it sent its last segment."""

    encoder: str
    time_ns: int


class MediaList(msgspec.Struct, frozen=True, tag=True, omit_defaults=True):
    """A media playlist. `number` is the media sequence number of its first segment.

    `playlist_type` is EXT-X-PLAYLIST-TYPE: EVENT, VOD or empty. `longest_us` is the longest duration that the
    playlist has had. `tags` apply to the whole playlist or follow its end, and are passed on. `files` are the paths
    that those tags may name. `was_live` marks a playlist that its encoder has ended, and may continue.
    With `earlier`, it has only its newest segments, and the others are in chunks.
    """

    target_s: int
    segments: tuple[Segment, ...]
    number: int = 0
    discontinuities: int = 0
    is_ended: bool = False
    playlist_type: str = ""
    has_only_i_frames: bool = False
    is_independent: bool = False
    longest_us: int = 0
    tags: tuple[str, ...] = ()
    files: tuple[str, ...] = ()
    was_live: bool = False
    earlier: Earlier | None = None
    # With one more field, msgspec would write a longer header, and replays would store other bytes.
    feed: Feed | None = None

    @property
    def length(self) -> int:
        """The number of segments, including those in chunks."""
        return len(self.segments) + (self.earlier.segments if self.earlier else 0)

    @property
    def duration_us(self) -> int:
        """The duration of all segments, including those in chunks."""
        return sum(each.duration_us for each in self.segments) + (self.earlier.duration_us if self.earlier else 0)


class Variants(msgspec.Struct, frozen=True, tag=True):
    """A multivariant playlist: its text, and the paths of the lists and other files that it names."""

    text: str
    lists: tuple[str, ...]
    files: tuple[str, ...] = ()


class Version(msgspec.Struct, frozen=True, array_like=True):
    """One version of a file's content. Once no playlist names it, it is retained until `until_ns`.

    `put_ns` is when it was last uploaded.
    """

    blob: BlobRef
    until_ns: int | None = None
    put_ns: int = 0


class File(msgspec.Struct, frozen=True, tag=True, omit_defaults=True):
    """A media file's versions, newest last. Old ones are retained while viewers may still play them."""

    versions: tuple[Version, ...]
    encoder: str = ""


Value = MediaList | Variants | File | Chunk | Recorded | TitleIndex


class PutFile(msgspec.Struct, frozen=True, tag=True, omit_defaults=True):
    """Set the content of a file. `encoder` identifies the sender: see `encoders`."""

    title: str
    path: str
    blob: BlobRef
    encoder: str = ""


UPLOADED: Final = "uploaded"
"""The URL query parameter that sets `PutList.uploaded`."""


class PutList(msgspec.Struct, frozen=True, tag=True, omit_defaults=True):
    """Publish a media playlist, or extend a live one. Its file references have no versions yet.

    `uploaded`, if set, is the `digest_of` the files that the sender uploaded. The playlist is refused if they have
    been replaced since. `skipped` counts the leading segments that are left out, because they are stored already.
    """

    title: str
    path: str
    list: MediaList
    uploaded: str = ""
    skipped: int = 0
    encoder: str = ""


class PutVariants(msgspec.Struct, frozen=True, tag=True):
    """Publish a multivariant playlist."""

    title: str
    path: str
    variants: Variants


class RemoveTitle(msgspec.Struct, frozen=True, tag=True, omit_defaults=True):
    """Remove a video title. Its segments stay available for as long as a viewer may still be playing it.

    With `in_steps`, only the playlists of a long broadcast are removed, and `ContinueRemoval` does the rest.
    """

    title: str
    in_steps: bool = False


class ContinueRemoval(msgspec.Struct, frozen=True, tag=True):
    """Remove the next files of a title whose removal is unfinished. Until the last, it accepts no upload."""

    title: str


class RemoveRecording(msgspec.Struct, frozen=True, tag=True, omit_defaults=True):
    """Remove a title if it was broadcast live, and its last segment was uploaded before `before_ns`."""

    title: str
    before_ns: int
    in_steps: bool = False


class ForgetUnnamed(msgspec.Struct, frozen=True, tag=True):
    """Delete a video title's files that were uploaded more than a day ago, and that no playlist names."""

    title: str


class ForgetOld(msgspec.Struct, frozen=True, tag=True):
    """A timer that deletes the versions of a file that no playlist names and no viewer can still be playing."""

    title: str
    path: str


class GetTitle(msgspec.Struct, frozen=True, tag=True):
    """Get one video title."""

    title: str


class ListTitles(Paged, frozen=True, tag=True):
    """List the video titles by name."""


class GetValues(msgspec.Struct, frozen=True, tag=True):
    """Get a page of the state's keys and values, in order, starting after the key `behind`."""

    behind: str = ""


class GetLeftovers(msgspec.Struct, frozen=True, tag=True):
    """Get the `Leftovers` of the title after `title`, or None. Only files uploaded before `before_ns` count."""

    title: str
    before_ns: int


class Leftovers(msgspec.Struct, frozen=True):
    """Whether a title has files that no playlist names, and when it got its last live segment, or 0."""

    title: str
    has_unnamed: bool
    recorded_ns: int
    is_being_removed: bool = False


class GetBlobs(msgspec.Struct, frozen=True, tag=True):
    """Get the blobs of one video title, or of all titles."""

    title: str = ""


class Put(msgspec.Struct, frozen=True, tag=True, omit_defaults=True):
    """The result of publishing a file or playlist. `is_new` is false if it was already there.

    `too_long` lists the segments of a live playlist that players don't get, because they exceed its target duration.
    `new_target_s` is the target duration, if this playlist has raised it.
    """

    path: str
    is_new: bool
    too_long: tuple[str, ...] = ()
    new_target_s: int = 0


TOO_LONG: Final = (
    "it lasts longer than the target duration, which is raised only if another segment does too. "
    "Have the encoder set keyframes at fixed times."
)
"""The error message for a segment that exceeds the target duration."""


class Removed(msgspec.Struct, frozen=True, tag=True, omit_defaults=True):
    """The result of removing a video title. `files` is 0 if the title did not exist."""

    title: str
    files: int
    has_more: bool = False


class Title(msgspec.Struct, frozen=True):
    """A title. It is live if one of its playlists may still get segments.

    `bytes` is the total size of its stored files. `bytes_per_s` is the highest average rate among its playlists.
    `multivariant` has those of the `lists` that name other playlists.
    """

    title: str
    lists: Sequence[str]
    is_live: bool
    files: int
    bytes: int
    duration_ms: int
    bytes_per_s: int = 0
    multivariant: Sequence[str] = ()


class Holders(msgspec.Struct, frozen=True):
    """The URLs of all nodes that store media files: publishers first, then edge nodes."""

    nodes: Sequence[str]
