"""Several encoders for one live playlist: it follows one until that falls silent, and then another.

Encoders use the same file names for different bytes. The first upload of a name gets it, and another encoder's is
stored in a folder of its own. So a spare's files, such as its initialization section, are there when it takes over.

Pure:       no I/O, clock or randomness.
Not given:  keeping apart the files of twins: encoders with the same key, address and User-Agent. If they number their
            segments alike, each segment plays once, from either.
Checked by: tests/systems/media/test_encoders.py
"""

from itertools import takewhile

from msgspec.structs import replace

from ropewalk.systems.media.messages import File, MediaList, PutFile, PutList, Segment
from ropewalk.systems.media.recordings import State, playlists_of


def stored_path(state: State, command: PutFile | PutList, path: str) -> str:
    """Return the path at which an encoder's file is stored."""
    if not command.encoder:
        return path
    own = _own_path(command.encoder, path)
    file = state.get(f"{command.title}/{own}")
    return own if isinstance(file, File) and file.versions[-1].until_ns is None else path


def upload_path(state: State, command: PutFile) -> str:
    """Return the path at which to store an upload, so that it replaces no file of another encoder."""
    path = stored_path(state, command, command.path)
    file = state.get(f"{command.title}/{path}")
    if not (command.encoder and isinstance(file, File) and file.encoder not in ("", command.encoder)):
        return path
    playlists = [each for _, each in playlists_of(state, command.title) if isinstance(each, MediaList)]
    followed = {each.feed.encoder for each in playlists if each.feed and (each.was_live or not each.is_ended)}
    is_contested = file.versions[-1].blob != command.blob and (
        file.encoder in followed or command.encoder in followed
    )
    return _own_path(command.encoder, path) if is_contested else path


def is_rival(known: MediaList, given: MediaList, encoder: str) -> bool:
    """Return True if a playlist is another encoder's. One that continues the stored playlist is the same stream."""
    if not (encoder and known.segments and given.segments) or known.feed is None or known.feed.encoder == encoder:
        return False
    return not _lists(given, known.segments[-1])


def has_twin(state: State, command: PutList, known: MediaList, given: MediaList) -> bool:
    """Return True if the followed encoder's playlist neither continues the stored one, nor comes from a restart.

    A restarted encoder lists only files that it has uploaded since the stored playlist last grew.
    """
    if command.uploaded or command.skipped or len(given.segments) < 2 or not known.segments:
        return False
    if known.feed is None or known.feed.encoder != command.encoder or given.number == known.segments[-1].source + 1:
        return False
    if _lists(given, known.segments[-1]):
        return False
    files = (state.get(f"{command.title}/{each.file.path}") for each in given.segments)
    return any(isinstance(each, File) and each.versions[-1].put_ns < _fed_ns(known) for each in files)


def as_played(known: MediaList, given: MediaList) -> MediaList:
    """Give a playlist's segments the stored versions of their files, which a twin has since replaced."""
    played = {(it.source, it.file.path): it for it in known.segments if it.source <= known.segments[-1].source}
    pairs = [(each, played.get((each.source, each.file.path), each)) for each in given.segments]
    return replace(given, segments=tuple(replace(old, is_discontinuous=new.is_discontinuous) for new, old in pairs))


def is_silent(playlist: MediaList, time_ns: int) -> bool:
    """Return True if a playlist's encoder has ended it, or has sent no segment for a target duration."""
    return playlist.is_ended or time_ns - _fed_ns(playlist) > playlist.target_s * 10**9


def unplayed(state: State, title: str, known: MediaList, given: MediaList) -> MediaList:
    """Cut a spare's playlist to the segments that came after the stored playlist's last, behind a discontinuity."""

    def is_new(segment: Segment) -> bool:
        file = state.get(f"{title}/{segment.file.path}")
        return not isinstance(file, File) or file.versions[-1].put_ns > _fed_ns(known)

    segments = [*takewhile(is_new, reversed(given.segments))][::-1]
    segments[:1] = [replace(each, is_discontinuous=True) for each in segments[:1]]
    return replace(given, segments=tuple(segments), number=given.number + len(given.segments) - len(segments))


def _lists(playlist: MediaList, segment: Segment) -> bool:
    return any((each.source, each.file) == (segment.source, segment.file) for each in reversed(playlist.segments))


def _fed_ns(playlist: MediaList) -> int:
    return playlist.feed.time_ns if playlist.feed else 0


def _own_path(encoder: str, path: str) -> str:
    return f"encoder-{encoder}/{path}"
