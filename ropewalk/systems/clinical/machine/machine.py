"""The machine of one site: patient records, and the audit trail of who has read and changed them.

`apply` is a pure function of the state. Its writes are replicated between sites, and a person resolves versions that
sites wrote concurrently. Each request adds an event to the audit trail, which stays at its site.

    Write           ──► versions ──► other sites
    Look            ──► versions, unless a consent denies the caller access
    every request   ──► the site's audit trail

Pure:       no I/O, clock or randomness.
Promise:    the step that returns a record also adds that access to the audit trail.
Checked by: tests/systems/clinical/test_machine.py
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from itertools import chain, cycle
from typing import Any, Final

import msgspec

from ropewalk import Applied, Entry
from ropewalk.core import Batch, Finding, Outcome, ReportingMachine, Saved, encode_value, keys_after
from ropewalk.replication.sites import SiteMachine, site_of
from ropewalk.storage import Journal, MemorySegmentStore, SegmentStore, chunked_items
from ropewalk.systems.clinical.machine import attribution, consent_index, homes, identities, messages
from ropewalk.systems.clinical.machine.attribution import Attribution, links_in
from ropewalk.systems.clinical.machine.audit_trail import (
    ASK_TRAIL,
    TRAIL_KEY,
    Audited,
    Line,
    Trail,
    line_of,
    line_of_gap,
)
from ropewalk.systems.clinical.machine.chunks import upload_key
from ropewalk.systems.clinical.machine.consents import CORRECT, UNNAMED, Access, site_actor
from ropewalk.systems.clinical.machine.consents import EMERGENCY as EMERGENCY
from ropewalk.systems.clinical.machine.messages import Refusal, Status
from ropewalk.systems.clinical.machine.ownership import is_own, is_visible, other_people, record_key
from ropewalk.systems.clinical.machine.reviews import ASK_REVIEWS, NEWEST, PRIVACY, Review
from ropewalk.systems.clinical.machine.versions import (
    ResourceVersion,
    Versions,
    earlier_behind,
    earlier_key,
    is_conflict,
    key_of_version,
    mark_of,
    unpacked,
    version_id,
)

VERSION: Final = 7
"""The version of the machine's rules.

Version 1 enforced only the denials that name an actor. Up to version 2, an unchanged write made a new version, equal
concurrent versions were a conflict, records had no home site, only local references decided whose a record is, and no
caller was unnamed. In version 3, an unchanged write made no version even if its caller was denied the record.
Up to version 4, consents ignored the links in `identities`, and chunks had no time. Up to version 5, they ignored
`Patient.link` and the site of a request, and audit events named only the patients of local references.
Up to version 6, the audit trail said nothing of a restore.
"""

ASK_DENYING: Final = b"\xc1denying:"
"""The prefix of the query for the first patient who denies a caller access: see `asking_denying`."""

ASK_DENIED: Final = b"\xc1denied:"
"""The prefix of the query for the resources that a caller may not see: see `asking_denied`."""

ASK_PATIENTS: Final = b"\xc1patients:"
"""The prefix of the query for the patients of each of some keys, if it has a value: see `asking_patients`."""

ASK_SUBJECTS: Final = b"\xc1subjects:"
ASK_PEOPLE: Final = b"\xc1people:"
"""The prefixes of the queries for the `Subjects` of the keys that follow, and for the `Person` of each patient."""

ASK_MEMBERSHIPS: Final = b"\xc1memberships:"
"""The prefix of the query for a caller's affiliations, and for the `MembershipChange` of each intended write."""

ASK_HAS_CONSENTS: Final = b"\xc1has-consents:"
"""The query whether the site has ever stored a Consent that is not erased."""

ASK_HOMES: Final = b"\xc1homes:"
"""The prefix of the query for the homes of the records at the keys that follow it."""

ASK_UNINDEXED: Final = b"\xc1unindexed:"
"""The prefix of the query for the keys that follow it and need `IndexConsents`."""

_ONE: Final = frozenset(("read", "vread"))
"""The interactions that return a single resource, and fail if it is missing."""

_PRESERVED_BYTES: Final = 2**19
"""Maximum bytes of versions that one change copies into histories: half a change's size limit.

A single version may exceed it.
"""

_CHUNK_FRESH_MS: Final = 3_600_000
"""The age from which a chunk that is sent again is written again, since another site may be erasing it as unused."""

_TRAIL_PIECE: Final = 1_024
_REFUSED: Final = ("refused",)
_EMERGENCY: Final = ("emergency",)
_EMERGENCY_LISTED_MS: Final = 86_400_000
_MS: Final = 1_000_000

State = Mapping[str, Versions]


def apply(state: State, entry: Entry[messages.Command]) -> Applied[Versions]:
    """Apply one command."""
    command = entry.command
    match command:
        case messages.Write():
            return _written(state, entry, command)
        case messages.Look():
            return _seen(state, entry, command)
        case messages.LookBack():
            return _seen_back(state, entry, command)
        case messages.Preserve(keys):
            return _preserved(state, keys)
        case messages.IndexConsents(keys):
            return _indexed(state, keys, entry.version)
        case messages.StoreChunk(key, content):
            return Applied(None, _chunk_writes(state, entry, key, content))
        case messages.Note(asked, status, keys, withheld):
            patients = _patients_at(state, keys, entry.version)
            patients += _audited(state, _indirect_at(state, keys, entry.version), entry.version)
            rest = f"{withheld} more" if withheld and entry.version > 5 else ""
            return _answered(None, Audited(asked, status, keys, tuple(patients), rest))
        case messages.Restricted():
            return _restricted(state, entry, command)
        case messages.Erase():
            return _erased(state, command, entry.version)
        case messages.Claim(keys, site):
            return Applied(messages.Written((), ()), homes.claimed(state, keys, site, time_ms=entry.time_ns // _MS))


def _chunk_writes(state: State, entry: Entry[messages.Command], key: str, content: bytes) -> dict[str, Versions]:
    # Without a site and a time, so that two sites that store the same chunk write the same value.
    chunk: dict[str, Versions] = {key: (ResourceVersion(1, "", 0, content),)}
    if entry.version <= 4:
        return {} if key in state else chunk
    uploads, time_ms = state.get(upload_key(key), ()), entry.time_ns // _MS
    if key in state and any(time_ms - each.time_ms < _CHUNK_FRESH_MS for each in uploads):
        return {}
    number = 1 + max([each.number for each in uploads], default=0)
    return chunk | {upload_key(key): (ResourceVersion(number, mark_of(entry.site), time_ms),)}


def _restricted(state: State, entry: Entry[messages.Command], command: messages.Restricted) -> Applied[Versions]:
    inner = command.command
    if command.also_why:
        other = msgspec.structs.replace(inner, asked=msgspec.structs.replace(inner.asked, why=command.also_why))
        effects: Any = _for_patient(state, entry, other, command.patient).effects
        if effects and effects[0].denying:
            return _denied(msgspec.structs.replace(effects[0], asked=inner.asked))
    return _for_patient(state, entry, inner, command.patient, command.also_why)


def _for_patient(
    state: State,
    entry: Entry[messages.Command],
    command: messages.Write | messages.Look | messages.LookBack,
    only: str,
    also_why: str = "",
) -> Applied[Versions]:
    """Apply a command for a caller who is limited to the patient `only`, unless that is empty."""
    if isinstance(command, messages.Look):
        return _seen(state, entry, command, only)
    if isinstance(command, messages.LookBack):
        return _seen_back(state, entry, command, only)
    for change in command.changes if only else ():
        if refusal := _foreign_change(state, change, command.changes, only, entry.version):
            return _answered(refusal, Audited(command.asked, refusal.status, (change.key,)))
    return _written(state, entry, command, also_why)


def _foreign_change(
    state: State, change: messages.Change, changes: Sequence[messages.Change], patient: str, machine_version: int
) -> Refusal | None:
    """Return a refusal unless a resource is the patient's own, both before and after a change."""
    key, present = change.key, state.get(change.key, ())
    before = _about(state, key, present, machine_version)
    if not is_visible(key, before, patient) if present else not change.content:
        return Refusal(Status.NOT_FOUND, key, f"There is no {key} at this site.")
    version = ResourceVersion(0, "", 0, change.content, patients=change.patients)
    after = _about(state, key, (version,), machine_version) if change.content else before
    is_permitted = is_own(key, after, patient) and {*after} <= {patient, *before}
    if machine_version > 5 and change.content:
        is_permitted &= {*links_in(key, (version,))} == {*links_in(key, present)}
    # To attach a file makes it the patient's.
    linked = identities.file_entries(key, version) if machine_version > 4 else []
    for at, _ in (*consent_index.entries_of(key, version), *linked):
        if at.startswith((consent_index.ATTACHED, identities.LINKED)) and at not in state:
            file = record_key(at.partition("/")[2])
            is_sent = any(each.key == file for each in changes)
            is_permitted &= is_sent or is_own(file, _patients_at(state, (file,)), patient)
    if is_permitted and (not present or is_own(key, before, patient)):
        return None
    detail = f"This caller is limited to {patient}. {key} must be about that patient only, as must its files."
    return Refusal(Status.FORBIDDEN, key, detail)


def _erased(state: State, command: messages.Erase, machine_version: int) -> Applied[Versions]:
    """Remove keys from the state, or refuse if one has another version than the command expects."""
    present = {key: version for key, version in command.keys if key in state}
    versions = [key for key, version in present.items() if version]
    keys, patients = tuple(dict.fromkeys(map(record_key, versions))), tuple(_patients_at(state, versions))
    patients += tuple(_audited(state, _indirect_at(state, versions, machine_version), machine_version))
    for key in versions:
        if version_id(state[key]) != present[key]:
            refusal = Refusal(Status.CONFLICT, key, f"{key} has changed during the erasure. Repeat the request.")
            return _answered(refusal, Audited(command.asked, refusal.status, keys, patients))
    removed: Any = dict.fromkeys(present)
    if machine_version > 2:
        removed |= homes.after_erasure(state, dict.fromkeys(versions))
    if machine_version > 5:
        removed |= dict.fromkeys(command.kept, (ResourceVersion(1, "", 0),))
    return _answered(messages.Written((), ()), Audited(command.asked, Status.OK, keys, patients), removed)


def _answered(reply: object, audited: Audited, writes: Mapping[str, Versions] | None = None) -> Applied[Versions]:
    overruled = audited.asked.denying
    if overruled and not audited.denying:
        # The emergency is reviewed whatever came of it.
        patients = tuple(dict.fromkeys((*audited.patients, overruled)))
        audited = msgspec.structs.replace(audited, patients=patients, denying=overruled)
    # The machine of a site knows this effect, beside those of the kernel.
    effects: Any = (audited,)
    return Applied(reply, writes or {}, effects)


def _written(
    state: State, entry: Entry[messages.Command], command: messages.Write, also_why: str = ""
) -> Applied[Versions]:
    """Apply all changes of a `Write` atomically, or refuse it."""
    asked, time_ms = command.asked, entry.time_ns // _MS
    site = mark_of(entry.site)
    writes: dict[str, Versions] = {}
    versions, are_new, replaced = list[Versions](), list[bool](), list[tuple[str, Versions]]()
    keys = (*(change.key for change in command.changes), *command.found)
    matched = _patients_at(state, command.found, entry.version)
    patients = dict.fromkeys([*(patient for change in command.changes for patient in change.patients), *matched])
    matched += _indirect_at(state, command.found, entry.version)
    if entry.version > 5:
        # Else a caller who is denied access could end the denial by removing a link.
        matched += [change.key for change in command.changes if _unlinks(state, change)]
    denying = _denying(state, matched, _access(asked, entry), entry.version)
    if asked.who and not denying and entry.version > 1:
        corrected = _patients_at(state, [change.key for change in command.changes])
        corrected += _indirect_at(state, [change.key for change in command.changes], entry.version)
        denying = _denying(
            state, dict.fromkeys(corrected), _access(asked, entry)._replace(action=CORRECT), entry.version
        )
    patients.update({denying: None} if denying else {})
    if denying and asked.why != EMERGENCY:
        return _denied(Audited(asked, Status.FORBIDDEN, keys, tuple(patients), denying))
    for change in command.changes:
        present = state.get(change.key, ())
        refusal = _refusal(present, change, entry.version)
        if refusal is not None:
            if command.tries_again and refusal.status == Status.PRECONDITION_FAILED:
                return Applied(refusal)
            return _answered(refusal, Audited(asked, refusal.status, keys, tuple(patients)))
        patients.update(dict.fromkeys(_patients_of(present)))
        is_new = not _is_there(present)
        are_new.append(is_new)
        replaced.append((change.key, present))
        if is_new and not change.content:
            versions.append(())
            continue
        is_unchanged = not is_new and entry.version > 2 and _is_unchanged(present, change)
        # The old version's id would confirm a guess about a record that the caller may not read.
        if is_unchanged and (entry.version == 3 or _may_read(state, change.key, asked, also_why, entry)):
            versions.append(tuple([msgspec.structs.replace(each, content=b"", denials=()) for each in present]))
            continue
        number = 1 + max([each.number for each in present], default=0)
        content, start = change.content, change.start
        about = change.patients if content else tuple(dict.fromkeys(_patients_of(present)))
        version = ResourceVersion(number, site, time_ms, content, start, about, change.denials)
        writes[change.key] = (version,)
        writes.update(_to_preserve(state, change.key, present))
        writes.update(_denials(present, change, version))
        if entry.version > 1:
            writes.update(consent_index.entries_of(change.key, version))
        versions.append((msgspec.structs.replace(version, content=b"", denials=()),))
    if entry.version > 4:
        writes |= identities.entries_of(state, [each.key for each in command.changes if each.key in writes], writes)
    if entry.version > 5:
        changed = [(each.key, writes[each.key]) for each in command.changes if each.key in writes]
        writes.update(attribution.entries_of(changed))
        named = _indirect(state, [*changed, *replaced], entry.version)
        patients.update(dict.fromkeys(_audited(state, [*named, *matched], entry.version)))
    reply = messages.Written(tuple(versions), tuple(are_new))
    return _answered(reply, Audited(asked, Status.OK, keys, tuple(patients), denying), writes)


def _unlinks(state: State, change: messages.Change) -> bool:
    if not change.key.startswith("Patient/"):
        return False
    before = {*_patients_of(state.get(change.key, ()))} - {change.key}
    after = links_in(change.key, (ResourceVersion(0, "", 0, change.content, patients=change.patients),))
    return not before.issubset(dict(after))


def _access(asked: messages.Asked, entry: Entry[messages.Command]) -> Access:
    return Access(asked.who, asked.why, entry.time_ns // _MS, site=site_of(entry.site))


def _may_read(state: State, key: str, asked: messages.Asked, also_why: str, entry: Entry[messages.Command]) -> bool:
    patients = _protecting(state, (key,), entry.version)
    accesses = [_access(asked, entry)._replace(why=why) for why in (asked.why, also_why or asked.why)]
    return not any(_denying(state, patients, each, entry.version) for each in accesses)


def _is_unchanged(present: Versions, change: messages.Change) -> bool:
    return not is_conflict(present) and all(
        (each.patients, each.denials) == (change.patients, change.denials)
        and unpacked(each.content) == unpacked(change.content)
        for each in present
    )


def _to_preserve(state: State, key: str, present: Versions) -> list[tuple[str, Versions]]:
    """Return the writes that copy a resource's current versions into its history, if not yet there."""
    return [(earlier, (each,)) for each in present if (earlier := earlier_key(key, each)) not in state]


def _preserved(state: State, keys: tuple[str, ...]) -> Applied[Versions]:
    """Copy resources' current versions into their histories, up to a size limit. Reply with the remaining keys."""
    writes: dict[str, Versions] = {}
    size = 0
    for number, key in enumerate(keys):
        for earlier, versions in _to_preserve(state, key, state.get(key, ())):
            size += len(earlier) + len(encode_value(versions))
            if writes and size > _PRESERVED_BYTES:
                return Applied(messages.Preserved(keys[number:]), writes)
            writes[earlier] = versions
    return Applied(messages.Preserved(()), writes)


def _missing_entries(state: State, keys: Sequence[str], version: int) -> dict[str, Versions]:
    indirect = identities.entries_of(state, keys, {}) if version > 4 else {}
    if version > 5:
        indirect.update(attribution.entries_of((key, state.get(key, ())) for key in keys))
    return consent_index.missing_entries(state, keys) | {at: each for at, each in indirect.items() if at not in state}


def _indexed(state: State, keys: tuple[str, ...], version: int) -> Applied[Versions]:
    """Add the missing consent index entries of resources, up to a size limit but at least one."""
    writes: dict[str, Versions] = {}
    size = 0
    for at, entry in _missing_entries(state, keys, version).items():
        size += len(at) + len(encode_value(entry))
        if writes and size > _PRESERVED_BYTES:
            return Applied(messages.Preserved(keys), writes)
        writes[at] = entry
    return Applied(messages.Preserved(()), writes)


def _refusal(present: Versions, change: messages.Change, machine_version: int) -> Refusal | None:
    """Return a refusal if a change targets the audit trail or would replace an unseen version."""
    key, current = change.key, version_id(present) if present else ""
    if key.startswith(TRAIL_KEY):
        return Refusal(Status.FORBIDDEN, key, f"{key} belongs to the audit trail. Use another id.")
    if change.seen == messages.ABSENT and not _is_there(present):
        return None
    if len(present) > 1 and machine_version > 2 and not is_conflict(present):
        if any(change.seen == each.id for each in present):
            return None
    elif len(present) > 1 and change.seen != current:
        detail = (
            f"Several sites have changed {key} independently. Read it, decide between the versions of "
            f"{key}/$siblings, and send your decision with the ETag of that read in If-Match."
        )
        return Refusal(Status.CONFLICT, key, detail)
    if change.seen and change.seen != current:
        told = f"{key} exists" if change.seen == messages.ABSENT else f"{key} has the version {current or 'none'}"
        detail = f"{told}, which is not what the request expects. Read it, and send its ETag in If-Match."
        return Refusal(Status.PRECONDITION_FAILED, key, detail)
    return None


def _denials(present: Versions, change: messages.Change, version: ResourceVersion) -> Iterator[tuple[str, Versions]]:
    """Yield the writes that update the index of denials for each patient whom a Consent covers, or covered."""
    for patient in dict.fromkeys([each.patient for one in (*present, version) for each in one.denials]):
        denials = tuple([each for each in version.denials if each.patient == patient])
        told = msgspec.structs.replace(version, content=b"", start=0, patients=(), denials=denials)
        yield consent_index.denials_prefix(patient) + change.key, (told,)


def _seen(state: State, entry: Entry[messages.Command], command: messages.Look, only: str = "") -> Applied[Versions]:
    """Return the requested resources, if the caller may see them."""
    found = [state.get(key, ()) for key in command.keys]
    if command.version:
        found = [_version_of(state, command.keys[0], found[0], command.version)]
    also = [*command.patients]
    if only:
        found = [
            _visible(state, key, versions, only, entry.version)
            for key, versions in zip(command.keys, found, strict=False)
        ]
        also = [each for each in also if each == only]
    for key, versions in zip(command.keys, found, strict=False):
        if key.startswith(consent_index.FILE) and (versions or not only):
            also += _file_patients(state, key, versions, entry.version)
    return _shown(state, entry, command.asked, command.keys, found, also=also, shows=not command.only_tells)


def _seen_back(
    state: State, entry: Entry[messages.Command], command: messages.LookBack, only: str = ""
) -> Applied[Versions]:
    """Return a page of a resource's history, newest first."""
    key, behind = command.key, earlier_behind(command.key)
    present = state.get(key, ())
    found: list[ResourceVersion] = [] if command.after else [*present]
    # A current version is in the history already if the write that was to replace it has failed.
    current = {earlier_key(key, each) for each in present}
    room, after = max(command.limit - len(found), 0), command.after or behind
    keys = keys_after(state, after, limit=room + 1 + len(current))
    earlier = [each for each in keys if each.startswith(behind) and each not in current]
    next_ = (earlier[room - 1] if room else after) if len(earlier) > room else ""
    found += [version for each in earlier[:room] for version in state[each]]
    if only:
        found = [each for each in found if _visible(state, key, (each,), only, entry.version)]
    also = _file_patients(state, key, tuple(found), entry.version)
    return _shown(state, entry, command.asked, (key,), [(each,) for each in found], next_=next_, also=also)


def _visible(state: State, key: str, versions: Versions, patient: str, machine_version: int) -> Versions:
    """Return versions of a resource if both they and its current ones are visible to a patient, else none."""
    both = (versions, state.get(key, ()))
    return (
        versions if all(is_visible(key, _about(state, key, each, machine_version), patient) for each in both) else ()
    )


def _about(state: State, key: str, versions: Versions, machine_version: int) -> Sequence[str]:
    is_file = key.startswith(consent_index.FILE)
    records = consent_index.file_records(state, key, versions) if is_file else [(key, versions)]
    others = [each for record in records for each in other_people(*record)] if machine_version > 2 else []
    return (*_patients_of(versions), *_file_patients(state, key, versions, VERSION), *others)


def _shown(
    state: State,
    entry: Entry[messages.Command],
    asked: messages.Asked,
    keys: tuple[str, ...],
    found: list[Versions],
    *,
    next_: str = "",
    also: Sequence[str] = (),
    shows: bool = True,
) -> Applied[Versions]:
    """Reply with the resource versions `found`, unless a consent denies the caller access.

    `also` names further patients involved.
    """
    patients = tuple(
        dict.fromkeys([*[each for versions in found for one in versions for each in one.patients], *also])
    )
    access = _access(asked, entry)
    denying = _denying(state, patients, access, entry.version)
    # A history has one key for all its versions.
    if indirect := _indirect(state, zip(cycle(keys), found), entry.version):
        if not denying and (denying := _denying(state, dict.fromkeys(indirect), access, entry.version)):
            patients += (denying,)
        patients += tuple(_audited(state, indirect, entry.version))
    if denying and asked.why != EMERGENCY:
        return _denied(Audited(asked, Status.FORBIDDEN, keys, patients, denying))
    if asked.does in _ONE and not _is_there(found[0]):
        status, detail = Status.NOT_FOUND, f"There is no {keys[0]} at this site."
        if found[0]:
            status, detail = Status.GONE, f"{keys[0]} was deleted. Its versions are at {keys[0]}/_history."
        return _answered(Refusal(status, keys[0], detail), Audited(asked, status, keys, patients))
    audited = Audited(asked, Status.OK, keys if shows else (), patients, denying)
    return _answered(messages.Found(tuple(found) if shows else (), next_), audited)


def _denied(audited: Audited) -> Applied[Versions]:
    """Refuse a request that a consent denies."""
    detail = (
        f"A consent of {audited.denying} denies {audited.asked.who} access. In an emergency send {EMERGENCY} in "
        "Ropewalk-Why: that is reviewed afterwards."
    )
    return _answered(Refusal(Status.FORBIDDEN, audited.denying, detail), audited)


def _denying(state: State, patients: Iterable[str], access: Access, version: int = VERSION) -> str:
    """Return the first patient whose consent denies a request, or "". `version` is the machine version."""
    if version > 5:
        return next((each for each in patients if _is_denied(state, each, access)), "") if access.who else ""
    affiliations = partial(identities.affiliations, state, access.who, access.time_ms) if version > 4 else frozenset
    if version <= 2:
        access = access._replace(who=access.who.removeprefix(UNNAMED))
    for patient in patients if access.who else ():
        if (
            consent_index.is_denied(state, patient, access, affiliations)
            if version > 1
            else consent_index.is_denied_by_name(state, patient, access)
        ):
            return patient
    return ""


def _is_denied(state: State, patient: str, access: Access) -> bool:
    """Return True if a consent of a patient, or of a linked one, denies a request."""

    def affiliations() -> frozenset[str]:
        # A consent may have named a site before that joined.
        return identities.affiliations(state, access.who, access.time_ms) | {site_actor(access.site)}

    return any(
        consent_index.is_denied(
            state, each, access._replace(who=each) if access.who == patient else access, affiliations
        )
        for each in Attribution(state).linked(patient)
    )


def _denied_keys(state: State, keys: Sequence[str], access: Access) -> dict[str, str]:
    """Return the keys of the resources that a caller may not see, each with a patient who denies access."""
    patients = {key: _protecting(state, (key,)) for key in keys}
    denying = {each for each in set[str]().union(*patients.values()) if _denying(state, (each,), access)}
    return {key: each for key, about in patients.items() for each in about if each in denying}


def _protecting(state: State, keys: Sequence[str], version: int = VERSION) -> list[str]:
    """Return the patients whose consents protect the resources at these keys."""
    return _patients_at(state, keys, version) + _indirect_at(state, keys, version)


def _indirect_at(state: State, keys: Sequence[str], version: int) -> list[str]:
    records = [(key, state.get(key, ())) for key in keys]
    if version == 5:
        return [each for record in records for each in identities.indirect_patients(state, *record)]
    return _indirect(state, records, version)


def _indirect(state: State, records: Iterable[tuple[str, Versions]], version: int) -> list[str]:
    """Return the patients whom records name otherwise than by a local reference."""
    if version <= 5:
        named = [identities.indirect_patients(state, *each) for each in records if each[1] and version == 5]
        return [*chain(*named)]
    rule = Attribution(state)
    return [
        patient
        for key, versions in records
        if versions and attribution.may_name_others(key, versions)
        for patient in chain(*rule.subjects(key, versions))
    ]


def _audited(state: State, indirect: Iterable[str], version: int) -> list[str]:
    """Return the indirectly named patients that an audit event lists. Most URLs name no local one."""
    return [each for each in dict.fromkeys(indirect) if each in state] if version > 5 else []


def _patients_at(state: State, keys: Iterable[str], version: int = VERSION) -> list[str]:
    """Return the patients whom the resources at these keys are about."""
    patients: list[str] = []
    for key in keys:
        versions = state.get(key, ())
        patients += (*_patients_of(versions), *_file_patients(state, key, versions, version))
    return patients


def _file_patients(state: State, key: str, versions: Versions, version: int) -> Sequence[str]:
    if version <= 1 or not key.startswith(consent_index.FILE):
        return ()
    # A file often gets its security context after it was uploaded, so the current one protects earlier versions too.
    present = tuple([each for each in state.get("/".join(key.split("/")[:2]), ()) if each not in versions])
    return (*consent_index.file_patients(state, key, (*versions, *present)), *_patients_of(present))


def _version_of(state: State, key: str, present: Versions, id_: str) -> Versions:
    """Return a resource's version `id_`, or all its conflicting versions if `id_` is their combined id."""
    if present and version_id(present) == id_:
        return present
    earlier = key_of_version(key, id_)
    return tuple([each for each in present if each.id == id_]) or (state.get(earlier, ()) if earlier else ())


def _patients_of(versions: Versions) -> tuple[str, ...]:
    return tuple([patient for version in versions for patient in version.patients])


def _is_there(versions: Versions) -> bool:
    return any(each.content for each in versions)


class ClinicalMachine(SiteMachine, ReportingMachine):
    """A site's machine, extended with the audit trail."""

    def __init__(self, name: str, *, shelf: SegmentStore, site: str, **others: Any) -> None:
        super().__init__(name, site=site, **others)
        self._site_name = site_of(site)
        self._shelf = shelf
        self._time_ms = 0
        self._has_consents: bool | None = None
        """Cached until the state changes, since each request that names nobody asks for it."""
        self.trail = Journal(
            shelf, Line, name="trail", piece=_TRAIL_PIECE, subject=lambda _: (), moment=lambda _: (0, 0)
        )
        self.reviews = Journal(
            shelf, Review, name="reviews", piece=_TRAIL_PIECE, subject=_kind, moment=lambda each: (each.event, 0)
        )

    def apply(self, batch: Batch) -> Outcome:
        """Apply a record, and add its requests to the audit trail."""
        self._time_ms = batch.time_ns // _MS
        self._has_consents = None
        for restore in batch.resumed if batch.version > 6 else ():
            self.trail.add(
                line_of_gap(restore, site=self._site_name, number=len(self.trail) + 1, time_ms=self._time_ms)
            )
        return super().apply(batch)

    def read(self, query: bytes) -> bytes:
        """Run a query, including those for audit trail lines, requests to review, and consent denials."""
        if query == ASK_HAS_CONSENTS:
            if self._has_consents is None:
                self._has_consents = any(consent_index.keys_with(self.values, consent_index.CONSENT))
            return encode_value(self._has_consents)
        if query.startswith(ASK_DENYING):
            keys, others, access = msgspec.msgpack.decode(
                query.removeprefix(ASK_DENYING), type=tuple[list[str], list[str], Access]
            )
            access = access._replace(site=self._site_name)
            return encode_value(_denying(self.values, [*_protecting(self.values, keys), *others], access))
        if query.startswith(ASK_DENIED):
            keys, access = msgspec.msgpack.decode(query.removeprefix(ASK_DENIED), type=tuple[list[str], Access])
            return encode_value(_denied_keys(self.values, keys, access._replace(site=self._site_name)))
        if query.startswith((ASK_SUBJECTS, ASK_PEOPLE)):
            keys, rule = msgspec.msgpack.decode(query.partition(b":")[2], type=list[str]), Attribution(self.values)
            if query.startswith(ASK_PEOPLE):
                return encode_value({key: rule.person(key) for key in keys})
            return encode_value({key: rule.subjects(key, self.values.get(key, ())) for key in keys})
        if query.startswith(ASK_PATIENTS):
            keys, values = msgspec.msgpack.decode(query.removeprefix(ASK_PATIENTS), type=list[str]), self.values
            return encode_value({key: _about(values, key, values[key], VERSION) for key in keys if key in values})
        if query.startswith(ASK_UNINDEXED):
            keys = msgspec.msgpack.decode(query.removeprefix(ASK_UNINDEXED), type=list[str])
            return encode_value([key for key in keys if _missing_entries(self.values, (key,), VERSION)])
        if query.startswith(ASK_MEMBERSHIPS):
            who, time_ms, writes = msgspec.msgpack.decode(
                query.removeprefix(ASK_MEMBERSHIPS), type=tuple[str, int, dict[str, bytes]]
            )
            changes = [identities.membership_change(self.values, *each, time_ms) for each in writes.items()]
            own = sorted(identities.affiliations(self.values, who, time_ms))
            return encode_value((own, [each for each in changes if each is not None]))
        if query.startswith(ASK_HOMES):
            keys, values = msgspec.msgpack.decode(query.removeprefix(ASK_HOMES), type=list[str]), self.values
            return encode_value([homes.home_of(values, key) for key in keys])
        if query.startswith(ASK_REVIEWS):
            refused, after, limit = msgspec.msgpack.decode(
                query.removeprefix(ASK_REVIEWS), type=tuple[bool, int, int]
            )
            return encode_value(self._reviewed(_REFUSED if refused else _EMERGENCY, after, limit))
        if not query.startswith(ASK_TRAIL):
            return super().read(query)
        start, limit = msgspec.msgpack.decode(query.removeprefix(ASK_TRAIL), type=tuple[int, int])
        seal = self.trail.seal
        return encode_value(Trail(self.trail.listed(start, limit), seal.entries, seal.seal))

    def findings(self, now_ns: int) -> Iterator[Finding]:
        """Yield a notice for a day after an emergency. It names nobody, since reading it is not audited."""
        for review in self.reviews.newest(1, about=_EMERGENCY):
            if now_ns // _MS < review.time_ms + _EMERGENCY_LISTED_MS:
                yield Finding(
                    "emergency_access",
                    self._site_name,
                    f"Emergency access has overridden a patient's consent at {self._site_name} in the last day.",
                    action="Review it with `ropewalk clinical refusals --emergencies`.",
                    since_ns=review.time_ms * _MS,
                    is_notice=True,
                )

    def save(self) -> Saved:
        """Return a snapshot of the state, including the audit trail."""
        return self._with_trail(super().save())

    def save_in_pieces(self) -> Saved:
        """Return a snapshot like `save`, with its large parts encoded lazily."""
        return self._with_trail(super().save_in_pieces())

    def load(self, parts: Mapping[str, bytes | memoryview]) -> None:
        """Restore from a snapshot."""
        self._has_consents = None
        if "table" in parts:
            # Releases up to 0.2.0 kept the records in chunks. They move into the ordered store one by one.
            super().load({**parts, "items": encode_value([])})
            self._load_items(chunked_items(self._shelf, parts["table"]))
        else:
            super().load(parts)
        self.trail.load(parts["trail"])
        self.reviews.load(parts["reviews"])

    def _with_trail(self, saved: Saved) -> Saved:
        parts = {"trail": self.trail.save(), "reviews": self.reviews.save()}
        return saved.joined(Saved(parts, [*self.trail.blobs(), *self.reviews.blobs()]))

    def _canonical(self) -> Iterator[bytes | memoryview]:
        return chain(super()._canonical(), [self.trail.save(), self.reviews.save()])

    def _reviewed(self, kind: tuple[str], after: int, limit: int) -> list[Review]:
        """Return reviews of one kind after the audit event `after`, or the newest ones if that is `NEWEST`."""
        if after == NEWEST:
            return self.reviews.newest(limit, about=kind)
        first = self.reviews.behind(after, 0)
        return self.reviews.listed(first, limit, about=kind)

    def _encoded(self, effect: Any) -> Any:
        return effect if isinstance(effect, Audited) else super()._encoded(effect)

    def _keep_effect(self, effect: Any) -> None:
        if isinstance(effect, Audited):
            number = len(self.trail) + 1
            self.trail.add(line_of(effect, site=self._site_name, number=number, time_ms=self._time_ms))
            if effect.denying:
                self.reviews.add(_review(effect, event=number, time_ms=self._time_ms))
        else:
            super()._keep_effect(effect)


def _review(audited: Audited, *, event: int, time_ms: int) -> Review:
    """Build the review entry for a request that a consent denied, or that an emergency overrode."""
    asked = audited.asked
    answered_ms = time_ms - asked.since_ms if asked.since_ms else 0
    exception = PRIVACY if audited.status == Status.FORBIDDEN and asked.why != EMERGENCY else ""
    return Review(event, time_ms, asked.who, asked.why, asked.does, audited.denying, max(answered_ms, 0), exception)


def _kind(review: Review) -> tuple[str]:
    return _REFUSED if review.exception else _EMERGENCY


def asking_denying(
    keys: Sequence[str], patients: Sequence[str], *, who: str, time_ms: int, why: str = "TREAT"
) -> bytes:
    """Encode a query for a patient who denies `who` access, among `patients` and the subjects of `keys`."""
    return ASK_DENYING + encode_value((keys, patients, Access(who, why, time_ms)))


def asking_denied(keys: Sequence[str], access: Access) -> bytes:
    """Encode a query for the `keys` that a consent hides from a caller. The answer has each one's patient."""
    return ASK_DENIED + encode_value((keys, access))


def asking_patients(keys: Sequence[str]) -> bytes:
    """Encode a query for the patients of the values at these keys. The answer leaves out keys without a value."""
    return ASK_PATIENTS + encode_value(keys)


def machine_with(shelf: SegmentStore) -> Callable[..., ClinicalMachine]:
    """Return a factory for a site's machine, with its records and audit trail in this segment store."""
    # Without a disk, decoded records in a dict are faster.
    on_disk = not isinstance(shelf, MemorySegmentStore)
    return lambda name, **others: ClinicalMachine(name, shelf=shelf, **{**others, "on_disk": on_disk})
