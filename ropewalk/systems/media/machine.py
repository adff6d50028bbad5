"""The media machine: titles, their files and their playlists, as pure functions.

A live playlist obeys RFC 8216, section 6.2. Its encoder repeatedly sends its last segments, with the new ones at the
end. The stored playlist continues after the last segment that both have:

    playlist    … 41 42 43                  its own numbers
    encoder           2  3  4  5            4 and 5 are new: 44 and 45
    encoder, restarted          0  1        both are new: 46, after a discontinuity, and 47

No segment may be longer than the target duration, which should never change. So a live playlist starts with a larger
one than its first segment needs. A single segment that is longer still is omitted, and the next one follows a
discontinuity.

We depart from the RFC twice, where obeying it would lose a broadcast: a second segment that is too long raises the
target duration, and an encoder may continue a live playlist that it has ended.

Pure:       no I/O, clock or randomness.
Promise:    sequence numbers rise by one per segment; segments are removed only from the front, and three target
            durations remain; a target duration never falls; a playlist that was published whole never changes; a
            playlist names only files that exist, and they are retained for as long as a viewer may play them.
Checked by: tests/systems/media/test_machine.py
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import datetime, timedelta
from itertools import islice
from typing import Final

import msgspec

from ropewalk import Applied, At, Entry, Publish
from ropewalk.core import Effect, Refused, checksum, items_with_prefix, keys_after
from ropewalk.errors import Rejected, invariant
from ropewalk.storage import BlobRef
from ropewalk.systems.media import encoders, messages, recordings
from ropewalk.systems.media.limits import KEYS_READ, RECORDED_MAX, UNNAMED_S
from ropewalk.systems.media.messages import File, ForgetOld, MediaList, Named, Put, Removal, Segment, Value, files_in
from ropewalk.systems.media.playlists.date_ranges import date_range_of, may_name
from ropewalk.systems.media.recordings import State, index_of, playlists_of, recorded_in, removal_of, values_of

Command = (
    messages.PutFile
    | messages.PutList
    | messages.PutVariants
    | messages.RemoveTitle
    | messages.RemoveRecording
    | messages.ContinueRemoval
    | messages.ForgetUnnamed
)
Query = messages.GetTitle | messages.ListTitles | messages.GetBlobs | messages.GetValues | messages.GetLeftovers

RULES: Final = 6
"""The version of the machine's rules.

Since version 2, live playlists obey RFC 8216, section 6.2.1: the target duration is fixed, a date is added only with
its segment, and a date range stays while it has segments.

Since version 3, an encoder may continue after its end and lengthen its segments, a restart removes no segments, and
byte ranges must lie within their files.

Since version 4, a long recording is stored in chunks (`recordings`), and may have more segments.

Since version 5, a long broadcast can be removed in steps, so that other titles are served meanwhile.

Since version 6, a live playlist follows one of several `encoders`.
"""

_KEEPS_LINES: Final = 2
_RESUMES: Final = 3
_CHUNKS: Final = 4
_REMOVES_IN_STEPS: Final = 5
_FOLLOWS_ONE_ENCODER: Final = 6

_REMOVED_AT_ONCE: Final = 500
"""The keys that one step of a removal writes, in some tens of milliseconds."""

_UNCHUNKED_MAX: Final = 20_000
"""`RECORDED_MAX` before version 4."""

INCOMPLETE: Final = "incomplete"
"""The refusal reason for a playlist whose skipped segments are needed after all."""

MISSING: Final = "missing_file"
"""The refusal reason for a playlist that names a missing file."""

_VERSION_LETTERS: Final = 16
"""How many leading characters of a blob address identify a file's version."""

_FOR_EVER_NS: Final = 2**63 - 1
"""The largest time that can be stored, which stands for never."""

_LISTED_TARGETS: Final = 3
"""The minimum length of a live playlist, in target durations: RFC 8216, section 6.2.2."""

_FRAME_US: Final = 25_000
"""How far a segment's duration may be from the intended whole seconds: one AAC frame, or the drift of 29.97 frames
per second over 10 seconds.
"""

_KEYFRAMES_S: Final = 10
"""The longest keyframe interval of an unconfigured encoder: x264 inserts one every 250 frames."""


def version_of(blob: BlobRef) -> str:
    """Return the version id of a file's content: a prefix of its blob address."""
    return blob.address[:_VERSION_LETTERS]


def digest_of(addresses: Mapping[str, str]) -> str:
    """Return one digest of a playlist's files, given each path's blob address or version."""
    lines = [f"{address[:_VERSION_LETTERS]} {path}\n" for path, address in sorted(addresses.items())]
    return checksum("".join(lines).encode()).hex()


def vet(command: Command | ForgetOld) -> None:
    """Raise Rejected if a command would write what only the machine may."""
    has_chunks = isinstance(command, messages.PutList) and command.list.earlier is not None
    if has_chunks or recordings.is_internal(f"{command.title}/{getattr(command, 'path', '')}"):
        raise Rejected("Use a path with single slashes, and a playlist without `earlier`.")


def apply(state: State, entry: Entry[Command | ForgetOld]) -> Applied[Value]:
    """Apply a command or a timer, and publish each changed value to followers."""
    applied = _applied(state, entry)
    if not applied.writes:
        return applied
    writes = applied.writes
    if entry.version >= _CHUNKS:
        writes = recordings.with_index(state, entry.command.title, writes)
    told = [Publish("changed", key, value) for key, value in writes.items()]
    return msgspec.structs.replace(applied, writes=writes, effects=[*applied.effects, *told])


def _applied(state: State, entry: Entry[Command | ForgetOld]) -> Applied[Value]:
    asked = entry.command
    if entry.version < _FOLLOWS_ONE_ENCODER and isinstance(asked, messages.PutFile | messages.PutList):
        asked = msgspec.structs.replace(asked, encoder="")
    match asked:
        case messages.PutFile(title) | messages.PutList(title) | messages.PutVariants(title) if removal_of(
            state, title
        ):
            return Applied(
                Refused("being_removed", f"{title} is being removed. Retry, or repeat the removal to finish it.")
            )
        case messages.PutFile() as command:
            return _put_file(
                state, msgspec.structs.replace(command, path=encoders.upload_path(state, command)), entry.time_ns
            )
        case messages.PutList() as command:
            return _put_list(state, command, entry)
        case messages.PutVariants() as command:
            return _put_variants(state, command)
        case messages.RemoveTitle(title, in_steps):
            return _remove(state, title, entry, in_steps=in_steps)
        case messages.ContinueRemoval(title):
            return _continue_removal(state, title, limit=_REMOVED_AT_ONCE)
        case messages.RemoveRecording(title, before_ns, in_steps):
            if 0 < _recorded_ns(state, title) < before_ns:
                return _remove(state, title, entry, in_steps=in_steps)
            return Applied(messages.Removed(title, 0))
        case messages.ForgetUnnamed(title):
            writes = unnamed_in(state, title, before_ns=entry.time_ns - UNNAMED_S * 10**9)
            return Applied(None, writes=writes)
        case ForgetOld(title, path):
            return _forget_old(state, f"{title}/{path}", entry.time_ns)


def answer(state: State, query: Query) -> object:
    """Run a query."""
    match query:
        case messages.GetTitle(name):
            return _title(state, name)
        case messages.ListTitles(after=after, limit=limit):
            return _titles_behind(state, after or "", limit)
        case messages.GetBlobs(title):
            values = [value for _, value in values_of(state, title)] if title else state.values()
            files = (value for value in values if isinstance(value, File))
            return list({version.blob.address: version.blob for file in files for version in file.versions}.values())
        case messages.GetValues(behind):
            return list(islice(items_with_prefix(state, "", after=behind), KEYS_READ))
        case messages.GetLeftovers(after, before_ns):
            if not (title := _name_after(state, after)):
                return None
            has_unnamed = bool(unnamed_in(state, title, before_ns=before_ns))
            return messages.Leftovers(title, has_unnamed, _recorded_ns(state, title), bool(removal_of(state, title)))


def check(state: State) -> None:
    """Raise Bug if a playlist names a file version that is missing or due for deletion."""
    for key, value in state.items():
        if isinstance(value, messages.Chunk) and removal_of(state, key.partition("/")[0]):
            continue
        for named in files_in(value.segments) if isinstance(value, MediaList | messages.Chunk) else ():
            file = state.get(f"{key.partition('/')[0]}/{named.path}")
            versions = file.versions if isinstance(file, File) else ()
            is_there = any(version_of(each.blob) == named.version and each.until_ns is None for each in versions)
            invariant(bool(named.url) or is_there, "a list names only files that stay", list=key, file=named)


# Files.


def _put_file(state: State, command: messages.PutFile, time_ns: int) -> Applied[Value]:
    key = f"{command.title}/{command.path}"
    known = state.get(key)
    if known is not None and not isinstance(known, File):
        return Applied(Refused("not_a_file", f"{key} is a playlist. Remove {command.title} before you replace it."))
    versions = () if known is None else known.versions
    if versions and versions[-1].blob == command.blob and versions[-1].until_ns is None:
        if time_ns - versions[-1].put_ns < UNNAMED_S * 10**9 // 2:
            return Applied(Put(command.path, is_new=False))
        again = File((*versions[:-1], messages.Version(command.blob, None, time_ns)), command.encoder)
        return Applied(Put(command.path, is_new=False), writes={key: again})
    if versions:
        newest = Named(command.path, version_of(versions[-1].blob))
        lists, recording = _lists_of(state, command.title), recorded_in(state, command.title, newest)
        naming = [each for path, each in lists if path in recording or newest in files_in(each.segments)]
        if any(map(_is_final, naming)):
            detail = f"{key} is part of a title that has ended. Remove {command.title} before you replace it."
            return Applied(Refused("ended", detail))
        if not naming and versions[-1].until_ns is None:
            versions = versions[:-1]
    others = tuple(each for each in versions if each.blob != command.blob)
    return Applied(
        Put(command.path, is_new=True),
        writes={key: File((*others, messages.Version(command.blob, None, time_ns)), command.encoder)},
    )


def unnamed_in(state: State, title: str, *, before_ns: int) -> dict[str, Value | None]:
    """Return the writes that delete unused uploads: newest file versions that no playlist references.

    Only those uploaded before `before_ns` are deleted.
    """
    if removal_of(state, title):
        return {}
    playlists = [each for _, each in playlists_of(state, title)]
    listed = dict.fromkeys(
        file for each in playlists if isinstance(each, MediaList) for file in files_in(each.segments)
    )
    index = index_of(state, title)
    if index and index.unrecorded == sum(not recorded_in(state, title, file) for file in listed if file.path):
        return {}
    values = dict(values_of(state, title))
    chunks = [each for each in values.values() if isinstance(each, messages.Chunk)]
    named = {*listed, *(file for each in chunks for file in files_in(each.segments))}
    paths = {path for each in playlists for path in each.files}
    writes: dict[str, Value | None] = {}
    for path, file in values.items():
        if not isinstance(file, File) or path in paths:
            continue
        *older, newest = file.versions
        is_named = Named(path, version_of(newest.blob)) in named
        if newest.until_ns is None and newest.put_ns < before_ns and not is_named:
            writes[f"{title}/{path}"] = File(tuple(older)) if older else None
    return writes


def _forget_old(state: State, key: str, time_ns: int) -> Applied[Value]:
    file = state.get(key)
    if not isinstance(file, File):
        return Applied(None)
    left = tuple(each for each in file.versions if each.until_ns is None or each.until_ns > time_ns)
    return Applied(None, writes={key: File(left, file.encoder) if left else None})


# Lists.


def _put_list(state: State, command: messages.PutList, entry: Entry[Command | ForgetOld]) -> Applied[Value]:
    key = f"{command.title}/{command.path}"
    missing = sorted({each.path for each in files_in(command.list.segments) if _newest(state, command, each) is None})
    if missing:
        more = f" and {len(missing) - 1} more" if len(missing) > 1 else ""
        return Applied(Refused(MISSING, f"{key} names {missing[0]}{more}, which was not uploaded."))
    given = _with_versions(state, command)
    versions = {each.path: each.version for each in files_in(given.segments) if each.path} if command.uploaded else {}
    if command.uploaded and command.uploaded != digest_of(versions):
        detail = f"Files of {key} were replaced while it was being published. Publish one folder at a time."
        return Applied(Refused("replaced", detail))
    known = state.get(key)
    keeps_lines, resumes = entry.version >= _KEEPS_LINES, entry.version >= _RESUMES
    if resumes and (detail := _range_beyond_file(state, command.title, given)):
        return Applied(Refused("bad_range", f"{key} {detail}"))
    if keeps_lines and not (known is None and given.is_ended):
        given = msgspec.structs.replace(given, segments=_dated(given.segments))
    if isinstance(known, MediaList) and not encoders.is_silent(known, entry.time_ns):
        if encoders.has_twin(state, command, known, given):
            given = encoders.as_played(known, given)
        would_repeat = encoders.has_twin(state, command, known, given) and _new_segments(
            known, given, leaves_out=True
        )
        if would_repeat or encoders.is_rival(known, given, command.encoder):
            detail = f"{key} follows another encoder. This one takes over if that is silent for {known.target_s} s."
            return Applied(Refused("other_encoder", detail))
    if not (isinstance(known, MediaList) and _only_appends(known, given, command.skipped)):
        if command.skipped:
            return Applied(Refused(INCOMPLETE, f"{key} does not continue the stored playlist. Send all of it."))
        if isinstance(known, MediaList):
            known = recordings.joined(state, command.title, command.path, known)
    if known is None:
        if keeps_lines and not given.is_ended:
            given = msgspec.structs.replace(given, target_s=_lasting_target(state, command.title, given))
            given = _fed(given, command, entry.time_ns)
        return Applied(Put(command.path, is_new=True), writes={key: _measured(given, given.duration_us)})
    if not isinstance(known, MediaList):
        return Applied(Refused("other_kind", f"{key} is no list of segments. Remove {command.title} first."))
    if known.is_ended:
        if _is_end_of(given, known, leaves_out=keeps_lines):
            return Applied(Put(command.path, is_new=False))
        # A folder or a VOD playlist is a whole title, not the next run of an encoder.
        if _is_final(known) or command.uploaded or given.playlist_type == "VOD":
            detail = f"{key} has ended, so it can't change. Remove {command.title} before you publish it again."
            return Applied(Refused("ended", detail))
    return _put_live(state, command, known, given, entry)


def _only_appends(known: MediaList, given: MediaList, skipped: int) -> bool:
    """Return True if an encoder continues a long recording and removes nothing, so its chunks are not needed."""
    if known.earlier is None or (known.is_ended and not skipped):
        return False
    last = known.segments[-1]
    place = last.source - given.number
    overlaps = 0 <= place < len(given.segments) and _is_alike(last, given.segments[place])
    removes_none = known.playlist_type == "EVENT" or given.number - skipped == known.earlier.listed_from
    return removes_none and (overlaps or (place == -1 and not skipped))


def _put_live(
    state: State, command: messages.PutList, known: MediaList, given: MediaList, entry: Entry[Command | ForgetOld]
) -> Applied[Value]:
    """Continue a stored playlist with the one that its encoder has sent."""
    key = f"{command.title}/{command.path}"
    keeps_lines, resumes = entry.version >= _KEEPS_LINES, entry.version >= _RESUMES
    new_target_s = _raised_target(state, command.title, known, given) if resumes else 0
    roomy = msgspec.structs.replace(known, target_s=new_target_s or known.target_s)
    if known.is_ended and given.segments and known.segments and not _new_segments(roomy, given, leaves_out=True):
        # A playlist that was overtaken by the last one.
        return Applied(Put(command.path, is_new=False))
    takes_over = encoders.is_rival(known, given, command.encoder)
    news = encoders.unplayed(state, command.title, known, given) if takes_over else given
    if takes_over and not news.segments:
        return Applied(Put(command.path, is_new=False))
    longer = _continued(roomy, news, keeps_lines=keeps_lines)
    if longer.length > known.length:
        longer = _fed(longer, command, entry.time_ns)
    recorded_max = RECORDED_MAX if entry.version >= _CHUNKS else _UNCHUNKED_MAX
    if resumes:
        is_event = known.playlist_type == "EVENT"
        if (is_event or known.earlier) and longer.length > max(recorded_max, known.length, given.length):
            detail = f"{key} can't record more than {recorded_max:,} segments. Go on under another title."
            return Applied(Refused("recording_full", detail))
        was_live = longer.is_ended and not command.uploaded and given.playlist_type != "VOD"
        type_ = "EVENT" if is_event else longer.playlist_type
        longer = msgspec.structs.replace(longer, was_live=was_live, playlist_type=type_)
    keeps_all = resumes and _has_removed_none(longer, given) and longer.length <= recorded_max
    shorter = _measured(longer if keeps_all or known.earlier else _shortened(longer, given), known.longest_us)
    if keeps_lines:
        shorter = _with_date_ranges(shorter, known)
    removed = longer.segments[: len(longer.segments) - len(shorter.segments)]
    writes: dict[str, Value | None] = {}
    for path, other in _lists_of(state, command.title) if new_target_s else ():
        if not other.is_ended:
            writes[f"{command.title}/{path}"] = msgspec.structs.replace(other, target_s=new_target_s)
    listed_from = given.number - command.skipped if entry.version >= _CHUNKS and not removed else None
    writes.update(recordings.split(state, command.title, command.path, shorter, listed_from=listed_from))
    effects = _let_go(state, command.title, removed, shorter, entry.time_ns, writes, but=command.path)
    too_long = _too_long(roomy, given) if keeps_lines else ()
    return Applied(Put(command.path, shorter != known, too_long, new_target_s), writes=writes, effects=effects)


def _fed(playlist: MediaList, command: messages.PutList, time_ns: int) -> MediaList:
    """Note which encoder has just extended a playlist. The publisher of a folder is no encoder."""
    encoder = "" if command.uploaded else command.encoder
    return msgspec.structs.replace(playlist, feed=messages.Feed(encoder, time_ns) if encoder else None)


def _is_final(playlist: MediaList) -> bool:
    """Return True if a playlist can never change. Before version 3, that was every ended playlist."""
    return playlist.is_ended and not playlist.was_live


def _range_beyond_file(state: State, title: str, given: MediaList) -> str:
    """Describe the first byte range that ends after its file, or return an empty string."""
    for segment in given.segments:
        for part in (segment, segment.section):
            if part is None or part.range is None or not part.file.path:
                continue
            file, end = state[f"{title}/{part.file.path}"], part.range.offset + part.range.length
            if isinstance(file, File) and end > (size := file.versions[-1].blob.size):
                return f"needs {end:,} bytes of {part.file.path}, which has {size:,}. Upload the whole file first."
    return ""


def _raised_target(state: State, title: str, known: MediaList, given: MediaList) -> int:
    """Return a larger target duration if the encoder has sent a second segment that is too long, else 0."""
    too_long = tuple(each for each in given.segments if _target_of(each) > known.target_s)
    following = known.segments[-1].source + 1 if known.segments else 0
    # An encoder that lists one segment at a time no longer lists the one that was omitted before.
    follows_omitted = len(given.segments) == 1 and given.number not in (0, following)
    # A long recording omits no segment, since its earlier omissions are not at hand.
    if len(too_long) < (1 if follows_omitted or known.earlier else 2):
        return 0
    return _lasting_target(state, title, msgspec.structs.replace(given, segments=too_long))


def _has_removed_none(longer: MediaList, given: MediaList) -> bool:
    """Return True if the encoder's playlist still has the first segment since its last start.

    The segments from before that start are then retained too.
    """
    if not given.number or not given.segments:
        return True
    first = given.segments[0]
    return not first.is_discontinuous and any(
        each.is_discontinuous and (each.source, each.file) == (first.source, first.file) for each in longer.segments
    )


def _newest(state: State, command: messages.PutList, file: Named) -> Named | None:
    """Return a playlist's file reference with the newest uploaded version filled in, or None if there is none."""
    if file.url:
        return file
    path = encoders.stored_path(state, command, file.path)
    known = state.get(f"{command.title}/{path}")
    if not isinstance(known, File) or known.versions[-1].until_ns is not None:
        return None
    return Named(path, version_of(known.versions[-1].blob))


def _with_versions(state: State, command: messages.PutList) -> MediaList:
    """Return the uploaded playlist with file versions and segment numbers filled in."""
    named = {each: _newest(state, command, each) or each for each in files_in(command.list.segments)}
    segments = []
    for source, segment in enumerate(command.list.segments, command.list.number):
        key, section = _with_version(segment.key, named), segment.section
        if section is not None:
            of_section = _with_version(section.key, named)
            section = msgspec.structs.replace(section, file=named[section.file], key=of_section)
        segments.append(
            msgspec.structs.replace(segment, file=named[segment.file], key=key, section=section, source=source)
        )
    return msgspec.structs.replace(command.list, segments=tuple(segments))


def _with_version(key: messages.Key | None, named: Mapping[Named, Named]) -> messages.Key | None:
    return key if key is None or key.file is None else msgspec.structs.replace(key, file=named[key.file])


def _is_end_of(given: MediaList, known: MediaList, *, leaves_out: bool) -> bool:
    """Return True if `given` is a resend of the ended playlist's last segments."""
    listed = _listed(given, known) if leaves_out else given.segments
    end = known.segments[-len(listed) :] if listed else ()
    return given.is_ended and len(end) == len(listed) and all(map(_is_alike, end, listed))


def _measured(given: MediaList, longest_us: int) -> MediaList:
    return msgspec.structs.replace(given, longest_us=max(longest_us, given.duration_us))


def _continued(known: MediaList, given: MediaList, *, keeps_lines: bool) -> MediaList:
    """Return a live playlist extended by its encoder's new segments."""
    if keeps_lines and not known.segments:
        # What the whole list is like was not said yet, only its target duration.
        known = msgspec.structs.replace(
            known,
            playlist_type=given.playlist_type,
            has_only_i_frames=given.has_only_i_frames,
            is_independent=given.is_independent,
        )
    new = _new_segments(known, given, leaves_out=keeps_lines) if known.segments else given.segments
    is_newest = bool(new) or (given.segments and known.segments and _is_alike(given.segments[-1], known.segments[-1]))
    number = known.number + len(known.segments)
    if keeps_lines:
        new = _without_longer(_dated((*known.segments[-1:], *new))[len(known.segments[-1:]) :], known.target_s)
        target_s = known.target_s
    else:
        target_s = max(known.target_s, given.target_s)
    segments = [*known.segments, *(_numbered(segment, number + place) for place, segment in enumerate(new))]
    return msgspec.structs.replace(
        known,
        segments=tuple(segments),
        target_s=target_s,
        is_ended=given.is_ended,
        tags=given.tags if is_newest else known.tags,
        files=given.files if is_newest else known.files,
    )


def _new_segments(known: MediaList, given: MediaList, *, leaves_out: bool) -> Sequence[Segment]:
    """Return the encoder's segments that come after the stored playlist's last segment."""
    last = known.segments[-1]
    if not given.segments:
        return ()
    place = last.source - given.number
    if 0 <= place < len(given.segments) and _is_alike(last, given.segments[place]):
        return given.segments[place + 1 :]
    if place == -1:
        return given.segments
    if _is_older(known, _listed(given, known) if leaves_out else given.segments, began=len(given.segments) == 1):
        return ()
    # It has started again, or what was between is lost.
    return (msgspec.structs.replace(given.segments[0], is_discontinuous=True), *given.segments[1:])


def _is_older(known: MediaList, given: Sequence[Segment], *, began: bool) -> bool:
    """Return True if the encoder's playlist is outdated: all its segments are already listed consecutively.

    `began` means that it has one segment, and so may be from an encoder that restarted with the same content.
    """
    count = len(given)
    places = () if began else range(len(known.segments) - count + 1)
    return any(
        all(
            each.source == other.source and _is_alike(each, other)
            for each, other in zip(known.segments[place : place + count], given, strict=True)
        )
        for place in places
    )


def _is_alike(one: Segment, other: Segment) -> bool:
    return (one.file, one.range, one.duration_us) == (other.file, other.range, other.duration_us)


def _numbered(segment: Segment, number: int) -> Segment:
    """Prepare a segment for a new sequence number: make its IV explicit, since players default to that number."""
    key = segment.key
    if key is None or key.iv or key.format not in ("", "identity") or segment.source == number:
        return segment
    return msgspec.structs.replace(segment, key=msgspec.structs.replace(key, iv=f"0x{segment.source:032X}"))


def _shortened(longer: MediaList, given: MediaList) -> MediaList:
    """Drop the leading segments that the encoder has removed, as far as the playlist may be shortened."""
    if longer.playlist_type or not given.segments:
        return longer
    kept = {(segment.source, segment.file) for segment in given.segments}
    left_us = longer.duration_us
    least_us = _LISTED_TARGETS * longer.target_s * 1_000_000
    count = discontinuities = 0
    ends = ""
    for segment in longer.segments:
        left_us -= segment.duration_us
        if (segment.source, segment.file) in kept or left_us < least_us:
            break
        count += 1
        discontinuities += segment.is_discontinuous
        begins = segment.time or ("" if segment.is_discontinuous else ends)
        ends = _later(begins, segment.duration_us) if begins else ""
    segments = longer.segments[count:]
    if ends and not segments[0].time and not segments[0].is_discontinuous:
        # Encoders may give only their first segment a date and time, and it would go with that one.
        segments = (msgspec.structs.replace(segments[0], time=ends), *segments[1:])
    return msgspec.structs.replace(
        longer,
        segments=segments,
        number=longer.number + count,
        discontinuities=longer.discontinuities + discontinuities,
    )


def _dated(segments: Sequence[Segment]) -> tuple[Segment, ...]:
    """Fill in each segment's date and time from its predecessor, since encoders may date only the first."""
    dated: list[Segment] = []
    for segment in segments:
        before = dated[-1] if dated else segment
        follows = before.time and not segment.time and not segment.is_discontinuous
        time = _later(before.time, before.duration_us) if follows else segment.time
        dated.append(msgspec.structs.replace(segment, time=time) if follows else segment)
    return tuple(dated)


def _target_of(segment: Segment) -> int:
    """Return the smallest target duration that allows a segment. Exactly half a second is rounded down."""
    return -((500_000 - segment.duration_us) // 1_000_000)


def _lasting_target(state: State, title: str, given: MediaList) -> int:
    """Choose the target duration of a live playlist. Without segments, it is the given one.

    A segment ends at the first keyframe after the encoder's intended length. If the first segment lasts whole
    seconds, the keyframe interval was configured, and is at most that segment's length. All live playlists of a title
    must have the same target duration: RFC 8216, section 6.2.4.
    """
    others = [each.target_s for _, each in _lists_of(state, title) if not each.is_ended]
    needed_s = max(map(_target_of, given.segments), default=0)
    is_regular = all((each.duration_us + _FRAME_US) % 1_000_000 <= 2 * _FRAME_US for each in given.segments)
    return max([1, given.target_s, needed_s + (needed_s if is_regular else _KEYFRAMES_S), *others])


def _without_longer(segments: Sequence[Segment], target_s: int) -> Sequence[Segment]:
    """Drop the segments that exceed the target duration, and mark a discontinuity after each gap."""
    left: list[Segment] = []
    is_behind = False
    for segment in segments:
        if _target_of(segment) > target_s:
            is_behind = True
            continue
        left.append(msgspec.structs.replace(segment, is_discontinuous=True) if is_behind else segment)
        is_behind = False
    return left


def _listed(given: MediaList, known: MediaList) -> Sequence[Segment]:
    """Return the encoder's segments that don't exceed the stored playlist's target duration."""
    return [each for each in given.segments if _target_of(each) <= known.target_s]


def _too_long(known: MediaList, given: MediaList) -> tuple[str, ...]:
    """Return the files of segments that are left out because they are longer than the target duration."""
    return tuple(each.file.path or each.file.url for each in given.segments if _target_of(each) > known.target_s)


def _with_date_ranges(given: MediaList, known: MediaList) -> MediaList:
    """Carry over the playlist's earlier date ranges that still overlap its segments.

    A restarted encoder does not know them.
    """
    listed = {each.id for each in map(date_range_of, given.tags) if each is not None}
    missing = [(tag, found) for tag in known.tags if (found := date_range_of(tag)) and found.id not in listed]
    dated = [segment for segment in given.segments if segment.time]
    if not dated and given.earlier and given.earlier.time:
        dated = [Segment(Named(), given.duration_us, time=given.earlier.time)]
    if not missing or not dated:
        return given
    begins = datetime.fromisoformat((given.earlier.time if given.earlier else "") or dated[0].time)
    ends = _later(dated[-1].time, dated[-1].duration_us)
    tags = [tag for tag, found in missing if found.overlaps(begins, datetime.fromisoformat(ends or dated[-1].time))]
    files = [each for each in known.files if any(may_name(tag, each) for tag in tags)]
    files += [each for each in given.files if each not in files]
    return msgspec.structs.replace(given, tags=(*tags, *given.tags), files=tuple(files))


def _later(time: str, duration_us: int) -> str:
    """Add a duration to an ISO 8601 time. Return an empty string beyond the year 9999."""
    try:
        return (datetime.fromisoformat(time) + timedelta(microseconds=duration_us)).isoformat()
    except OverflowError:
        return ""


def _let_go(
    state: State, title: str, removed: Sequence[Segment], left: MediaList, time_ns: int,
    writes: dict[str, Value | None], *, but: str,
) -> Sequence[Effect]:  # fmt: skip
    """Schedule the files of removed segments for deletion once no viewer can be playing them.

    Files that a playlist still names are kept.
    """
    if not removed:
        return ()
    others = [each for path, each in _lists_of(state, title) if path != but]
    needed = {file for each in (left, *others) for file in files_in(each.segments)}
    effects = []
    for segment in removed:
        until_ns = min(_FOR_EVER_NS, time_ns + (segment.duration_us + left.longest_us) * 1_000)
        for file in files_in([segment]):
            key = f"{title}/{file.path}"
            known = writes.get(key, state.get(key))
            if file in needed or not isinstance(known, File) or {*recorded_in(state, title, file)} - {but}:
                continue
            writes[key] = _ending(known, file.version, until_ns)
            effects.append(At(until_ns, ForgetOld(title, file.path)))
    return effects


def _ending(file: File, version: str, until_ns: int) -> File:
    return File(
        tuple(
            messages.Version(each.blob, max(until_ns, each.until_ns or 0))
            if version_of(each.blob) == version
            else each
            for each in file.versions
        ),
        file.encoder,
    )


def _put_variants(state: State, command: messages.PutVariants) -> Applied[Value]:
    key = f"{command.title}/{command.path}"
    known = state.get(key)
    if known == command.variants:
        return Applied(Put(command.path, is_new=False))
    lists = {path: state.get(f"{command.title}/{path}") for path in command.variants.lists}
    for path, each in lists.items():
        if not isinstance(each, MediaList):
            return Applied(Refused(MISSING, f"{key} names {path}, which was not uploaded."))
    if known is not None:
        if not isinstance(known, messages.Variants):
            detail = f"{key} is no multivariant playlist. Remove {command.title} first."
            return Applied(Refused("other_kind", detail))
        if all(isinstance(each, MediaList) and _is_final(each) for each in lists.values()):
            detail = f"{key} has ended, so it can't change. Remove {command.title} before you publish it again."
            return Applied(Refused("ended", detail))
    return Applied(Put(command.path, is_new=True), writes={key: command.variants})


# Titles.


def _remove(state: State, title: str, entry: Entry[Command | ForgetOld], *, in_steps: bool) -> Applied[Value]:
    if removal_of(state, title):
        return _continue_removal(state, title, limit=_REMOVED_AT_ONCE if in_steps else None)
    longest_us = max((each.longest_us for _, each in _lists_of(state, title)), default=0)
    until_ns = min(_FOR_EVER_NS, entry.time_ns + longest_us * 1_000)
    if in_steps and entry.version >= _REMOVES_IN_STEPS and index_of(state, title):
        return _removal_step(state, title, playlists_of(state, title), until_ns, rest=Removal(until_ns))
    files, writes, effects = _expired(title, values_of(state, title), until_ns, was_playable=bool(longest_us))
    return Applied(messages.Removed(title, files), writes=writes, effects=effects)


def _continue_removal(state: State, title: str, *, limit: int | None) -> Applied[Value]:
    if (removal := removal_of(state, title)) is None:
        return Applied(messages.Removed(title, 0))
    values = list(islice(values_of(state, title, after=removal.after), limit))
    rest = Removal(removal.until_ns, values[-1][0]) if len(values) == limit else None
    return _removal_step(state, title, values, removal.until_ns, rest=rest)


def _removal_step(
    state: State, title: str, values: Sequence[tuple[str, Value]], until_ns: int, *, rest: Removal | None
) -> Applied[Value]:
    files, writes, effects = _expired(title, values, until_ns, was_playable=True)
    writes = recordings.with_removal(state, title, values, writes, rest)
    return Applied(messages.Removed(title, files, has_more=rest is not None), writes=writes, effects=effects)


def _expired(
    title: str, values: Iterable[tuple[str, Value]], until_ns: int, *, was_playable: bool
) -> tuple[int, recordings.Writes, Sequence[Effect]]:
    """Delete playlists, and let files expire at `until_ns`. Return their number, the writes and the timers."""
    writes: dict[str, Value | None] = {}
    effects = []
    files = 0
    for path, value in values:
        key = f"{title}/{path}"
        if not isinstance(value, File):
            files += isinstance(value, MediaList | messages.Variants)
            if not isinstance(value, messages.TitleIndex):
                writes[key] = None
            continue
        files += any(each.until_ns is None for each in value.versions)
        # What no list has named is played by nobody.
        kept = [each for each in value.versions if was_playable or each.until_ns is not None]
        versions = tuple(messages.Version(each.blob, max(until_ns, each.until_ns or 0)) for each in kept)
        writes[key] = File(versions) if versions else None
        effects += [At(until_ns, ForgetOld(title, path))] if versions else []
    return files, writes, effects


def _recorded_ns(state: State, title: str) -> int:
    """Return when a broadcast's last segment was uploaded, or 0 for a title that was published whole."""
    lists = [each for _, each in _lists_of(state, title)]
    if any(map(_is_final, lists)):
        return 0
    files = [state.get(f"{title}/{segment.file.path}") for each in lists for segment in each.segments]
    return max((file.versions[-1].put_ns for file in files if isinstance(file, File)), default=0)


def _title(state: State, name: str) -> messages.Title | None:
    index = index_of(state, name)
    values = list(values_of(state, name) if index is None else _newest_values(state, name))
    lists = [(path, value) for path, value in values if isinstance(value, MediaList | messages.Variants)]
    if not lists:
        return None
    media = [value for _, value in lists if isinstance(value, MediaList)]
    files = {path: value for path, value in values if isinstance(value, File)}
    blobs = {Named(path, version_of(each.blob)): each.blob for path, file in files.items() for each in file.versions}
    sizes = {file: blob.size for file, blob in blobs.items()}
    return messages.Title(
        name,
        lists=[path for path, _ in lists],
        is_live=any(not each.is_ended for each in media),
        files=len(files) if index is None else index.files,
        bytes=sum({blob.address: blob.size for blob in blobs.values()}.values()) if index is None else index.bytes,
        duration_ms=max((each.duration_us for each in media), default=0) // 1_000,
        bytes_per_s=max((_rate_of(each, sizes) for each in media), default=0),
        multivariant=[path for path, value in lists if isinstance(value, messages.Variants)],
    )


def _newest_values(state: State, title: str) -> Iterator[tuple[str, Value | None]]:
    """Yield a long title's playlists, and the files of the segments that are not in chunks."""
    for path, playlist in playlists_of(state, title):
        yield path, playlist
        for segment in playlist.segments if isinstance(playlist, MediaList) else ():
            yield segment.file.path, state.get(f"{title}/{segment.file.path}")


def _rate_of(playlist: MediaList, sizes: Mapping[Named, int]) -> int:
    """Return a playlist's average bytes per second, ignoring segments on other web servers."""
    own = [each for each in playlist.segments if each.file in sizes]
    size = sum(sizes[each.file] if each.range is None else each.range.length for each in own)
    return size * 1_000_000 // max(1, sum(each.duration_us for each in own))


def _titles_behind(state: State, after: str, limit: int) -> Sequence[messages.Title]:
    """Return the first `limit` titles after `after`, in order."""
    titles = (_title(state, name) for name in names_in(state) if name > after)
    return list(islice((title for title in titles if title is not None), limit))


def names_in(state: State) -> Sequence[str]:
    """Return the names of all video titles, sorted, including those that have files but no playlist."""
    names = [""]
    while name := _name_after(state, names[-1]):
        names.append(name)
    return sorted(names[1:])


def _name_after(state: State, title: str) -> str:
    """Return the next title in the order of the keys, or an empty string."""
    # The zero comes right behind the slash, and so behind all paths of the title.
    keys = keys_after(state, title and f"{title}0", limit=1)
    return keys[0].partition("/")[0] if keys else ""


def _lists_of(state: State, title: str) -> Iterator[tuple[str, MediaList]]:
    return ((path, value) for path, value in playlists_of(state, title) if isinstance(value, MediaList))
