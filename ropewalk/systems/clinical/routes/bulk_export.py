"""One Bulk Data export: which records it has, in which files, and the lines of each file.

An export copies no record. Its job scans the records and divides their keys into a range for each file. A download
scans its range again, and takes each resource as it was at the export's time, from its history if it has changed.
So no file with patient data waits on a disk, and a consent that is given after the job still holds.

Promise:    memory does not grow with the number of records. Each patient is in the audit trail before the first line
            about them is sent.
Checked by: tests/systems/clinical/test_bulk_export.py
"""

import asyncio
import re
import sqlite3
import weakref
from collections.abc import AsyncIterator, Callable, Iterable, Mapping, Sequence
from typing import Final, NamedTuple

import msgspec

from ropewalk.host import now_ns
from ropewalk.systems.clinical.fhir.codec import Resource, write
from ropewalk.systems.clinical.fhir.index_entries import index
from ropewalk.systems.clinical.fhir.outcomes import Problem, outcome
from ropewalk.systems.clinical.fhir.search import Search
from ropewalk.systems.clinical.limits import EXPORT_FILE_RESOURCES_MAX
from ropewalk.systems.clinical.machine.attribution import Subjects
from ropewalk.systems.clinical.machine.chunks import file_in
from ropewalk.systems.clinical.machine.identities import patient_names, subject_names
from ropewalk.systems.clinical.machine.machine import EMERGENCY
from ropewalk.systems.clinical.machine.messages import Look
from ropewalk.systems.clinical.machine.versions import (
    ResourceVersion,
    Versions,
    earlier_behind,
    earlier_key,
    in_order,
    is_conflict,
    unpacked,
)
from ropewalk.systems.clinical.search.arrivals import Arrivals, arrivals_since
from ropewalk.systems.clinical.site.binaries import BINARY, BINARY_KEY
from ropewalk.systems.clinical.site.disclosure import Disclosure, patients_in
from ropewalk.systems.clinical.site.events import is_record
from ropewalk.systems.clinical.site.feed import PAGE_KEYS, Stored, range_of, scan, values_at
from ropewalk.systems.clinical.site.groups import members_at
from ropewalk.systems.clinical.site.large_files import json_stream
from ropewalk.systems.clinical.site.outcomes import behind_warning
from ropewalk.systems.clinical.site.requests import FhirRequest, note
from ropewalk.systems.clinical.site.resources import json_of, resource_in, siblings_in

SUPPORTING: Final = frozenset((
    BINARY, "Device", "Endpoint", "HealthcareService", "Location", "Medication", "Organization", "Practitioner",
    "PractitionerRole", "Substance",
))  # fmt: skip
"""The types of resources that name no patient, and are exported with patients if their records refer to them."""

_CLEARED_MAX: Final = 100_000
"""How many patients a job remembers as permitted, in about 10 MB."""

_TYPES: Final = "|".join(sorted(SUPPORTING)).encode()
_MS: Final = 1_000_000


class Selection(msgspec.Struct, frozen=True):
    """The request of an export: its `types`, in order, and changes after `since_ms` only, unless that is None.

    With `of_patients`, it has the records of the patients in `members`, or of all patients if that is None. A
    resource whose type has `filters` must match one of them. `since_ms` does not limit the records of patients who
    have joined `group`, a key, since then.
    """

    types: Sequence[str]
    since_ms: int | None = None
    of_patients: bool = False
    members: frozenset[str] | None = None
    filters: Mapping[str, Sequence[Search]] = {}
    group: str = ""


class ExportFile(NamedTuple):
    """A file of an export: the resources of a type, or their deletions, with keys after `after` and up to `last`.

    With `has_conflicts`, it has a warning for each of those resources that has conflicting versions.
    """

    type: str
    has_deletions: bool
    after: str
    last: str
    has_conflicts: bool = False


class FileRanges:
    """The files for the keys of one type, which are added in order. Each has at most `resources_max` of them."""

    def __init__(self, type_: str, *, has_deletions: bool, resources_max: int = EXPORT_FILE_RESOURCES_MAX) -> None:
        self.files: list[ExportFile] = []
        self._type = type_
        self._has_deletions = has_deletions
        self._resources_max = resources_max
        self._count = 0

    def add(self, key: str) -> None:
        """Extend the last file to this key, or begin the next one."""
        if self._count % self._resources_max:
            after = self.files.pop().after
        else:
            after = self.files[-1].last if self.files else f"{self._type}/"
        self.files.append(ExportFile(self._type, self._has_deletions, after, key))
        self._count += 1


class Export:
    """An export for one caller. `prepare` sets `time_ms`, `files` and `issues`, and counts up `scanned`."""

    def __init__(self, caller: FhirRequest, selection: Selection) -> None:
        self.caller = caller
        self.time_ms = 0
        self.scanned = 0
        self.files: list[ExportFile] = []
        self.issues = [behind_warning(caller.behind)] if caller.behind else []
        self._selection = selection
        self._disclosure = Disclosure(caller)
        self._cleared: set[str] = set()
        self._arrivals = Arrivals(0)
        self._supporting = _KeySet()
        self._new_members = frozenset[str]()
        self._supporting_new = _KeySet()

    async def prepare(self) -> None:
        """Fix the export's time, and find its files."""
        caller, selection = self.caller, self._selection
        self.time_ms = now_ns() // _MS
        # Changes that are stamped up to that millisecond come before this event in the log.
        await asyncio.sleep(0.002)
        await note(caller.service, caller.asked)
        if selection.since_ms is not None:
            self._arrivals = await arrivals_since(caller.service, selection.since_ms + 1)
            self.issues += self._arrivals.remarks
            if selection.group and selection.members:
                before, _ = await members_at(caller, selection.group, selection.since_ms, self._group_before)
                self._new_members = selection.members - before
        if selection.of_patients and not SUPPORTING.isdisjoint(selection.types):
            await self._find_supporting(selection.members, self._supporting)
            if self._new_members:
                await self._find_supporting(self._new_members, self._supporting_new)
        for type_ in selection.types:
            await self._divide(type_)
        self.files.sort(key=lambda file: file.has_conflicts)
        self._cleared.clear()
        if (count := len(self._disclosure.denying)) and caller.asked.why != EMERGENCY:
            text = f"Consents deny access, so records were left out. Patients affected: {count}."
            self.issues.append(Problem("", "suppressed", text, "warning"))

    async def _find_supporting(self, members: frozenset[str] | None, supporting: _KeySet) -> None:
        """Collect the supporting resources that the patients' records refer to, directly or through each other."""
        service, host = self.caller.service, re.escape(self.caller.base.partition("://")[2]).encode()
        link = re.compile(rb'"(?:reference|url)":"(?:https?://%b/)?((?:%b)/[A-Za-z0-9.-]{1,64})["/]' % (host, _TYPES))

        async def follow(page: Sequence[Stored]) -> None:
            records = [each for each in await self._at_export_time(page) if _belongs(*each, members, supporting)]
            contents = [unpacked(versions[0].content) for _, versions in await self._permitted(records)]
            supporting.add({key.decode() for content in contents for key in link.findall(content)})

        async for page in scan(service, *range_of(""), wanted=is_record):
            self.scanned += len(page)
            await follow(page)
        followed = 0
        while keys := supporting.added_after(followed, limit=PAGE_KEYS):
            followed += len(keys)
            async for page in values_at(service, keys):
                await follow(page)
            await asyncio.sleep(0)

    async def _divide(self, type_: str) -> None:
        """Add the export's files for one resource type: for its current resources, deletions and conflicts."""
        resources, deletions = FileRanges(type_, has_deletions=False), FileRanges(type_, has_deletions=True)
        conflicts = FileRanges(type_, has_deletions=False)
        async for page in scan(self.caller.service, *range_of(f"{type_}/"), wanted=is_record):
            self.scanned += len(page)
            for key, versions in await self._permitted(await self._selected(page)):
                (resources if versions[0].content else deletions).add(key)
                if is_conflict(versions):
                    conflicts.add(key)
        self.files += [*resources.files, *deletions.files]
        self.files += [each._replace(has_conflicts=True) for each in conflicts.files]

    async def _permitted(self, records: Sequence[Stored]) -> list[Stored]:
        """Filter records by their patients' consents, caching the permitted patients. Downloads check again."""
        unknown = {
            key: versions
            for key, versions in records
            if key.startswith(BINARY_KEY)
            or any(not self._cleared.issuperset(each.patients) or patient_names(each) for each in versions)
        }
        permitted = await self._disclosure.permitted([*unknown.items()])
        if len(self._cleared) > _CLEARED_MAX:
            self._cleared.clear()
        self._cleared.update(patients_in(permitted))
        denied = unknown.keys() - dict(permitted).keys()
        return [each for each in records if each[0] not in denied]

    async def lines(self, file: ExportFile, caller: FhirRequest) -> AsyncIterator[bytes]:
        """Yield a file as NDJSON, under the current consents, and audit its patients as requests of `caller`."""
        disclosure, audited = Disclosure(caller, self._disclosure.denying), set[str]()
        async for page in scan(caller.service, file.after, f"{file.last}\0", wanted=is_record):
            records = [each for each in await self._selected(page) if file.has_deletions != bool(each[1][0].content)]
            if file.has_conflicts:
                records = [(key, versions) for key, versions in records if is_conflict(versions)]
            records = await disclosure.permitted(records)
            # Only the machine knows the patients of a Binary.
            binaries = tuple([key for key, _ in records if key.startswith(BINARY_KEY)])
            patients = tuple([each for each in patients_in(records) if each not in audited])
            if patients or binaries:
                await caller.tell(Look(caller.asked, binaries, patients=patients, only_tells=True))
                audited.update(patients)
            if file.has_deletions:
                yield b"".join([_deletion(key) for key, _ in records])
            elif file.has_conflicts:
                yield b"".join([_conflict(key, caller.base) for key, _ in records])
            elif file.type == BINARY:
                for _, versions in records:
                    async for piece in _binary_line(caller, versions):
                        yield piece
            else:
                yield b"".join([json_of(versions) + b"\n" for _, versions in records])

    async def _selected(self, page: Sequence[Stored]) -> list[Stored]:
        """Return the records of a page that belong in the export, with their versions as of the export's time."""
        return [
            each
            for each in await self._at_export_time(page)
            if self._is_due(*each) and self._is_in_scope(*each) and self._passes_filters(*each)
        ]

    def _passes_filters(self, key: str, versions: Versions) -> bool:
        searches = self._selection.filters.get(key.partition("/")[0])
        if not searches or not versions[0].content:
            return True
        return any(search.holds(entries) for entries in map(index, siblings_in(versions)) for search in searches)

    async def _at_export_time(self, page: Sequence[Stored]) -> list[Stored]:
        """Return the versions as of the export's time, with all their certain patients."""
        records, places = list[Stored](), dict[str, str]()
        for key, present in page:
            versions = tuple([each for each in present if each.time_ms <= self.time_ms])
            if versions := versions or await self._earlier(key, lambda each: each.time_ms <= self.time_ms):
                records.append((key, versions))
                if subject_names(versions[0]) or not versions[0].content:
                    places[key] = key if versions[0] in present else earlier_key(key, versions[0])
        if not places or self.caller.only_patient:
            return records
        subjects = await self.caller.subjects([*places.values()])
        return [(key, _about(some, subjects[places[key]]) if key in places else some) for key, some in records]

    async def _group_before(self, key: str) -> Resource:
        """Return a Group as this site had it at `_since`, or an empty one if that is unknown."""

        def is_old(version: ResourceVersion) -> bool:
            return not self._arrivals.includes(version)

        versions = tuple(filter(is_old, await self.caller.versions_of(key))) or await self._earlier(key, is_old)
        return resource_in(versions) if versions and versions[0].content else {}

    async def _earlier(self, key: str, is_wanted: Callable[[ResourceVersion], bool]) -> Versions:
        """Return the newest of the wanted versions in a resource's history."""
        newest: Versions = ()
        async for page in scan(self.caller.service, *range_of(earlier_behind(key)), wanted=lambda _: True):
            for version in [each for _, versions in page for each in versions if is_wanted(each)]:
                if newest and version.number < newest[0].number:
                    return newest
                # Versions with the same number were in conflict.
                newest = in_order((*newest, version))
        return newest

    def _is_due(self, key: str, versions: Versions) -> bool:
        if self._selection.since_ms is None:
            return bool(versions[0].content)
        new_members = self._new_members
        if new_members and versions[0].content and _belongs(key, versions, new_members, self._supporting_new):
            return True
        return any(map(self._arrivals.includes, versions))

    def _is_in_scope(self, key: str, versions: Versions) -> bool:
        return not self._selection.of_patients or _belongs(key, versions, self._selection.members, self._supporting)


def _belongs(key: str, versions: Versions, members: frozenset[str] | None, supporting: _KeySet) -> bool:
    """Return True if a record is about one of `members`, or any patient if that is None, or is a supporting one."""
    patients = versions[0].patients
    if not patients:
        return key.partition("/")[0] in SUPPORTING and key in supporting
    # A patient who is linked to a member is not a member.
    return members is None or not members.isdisjoint((key,) if key.startswith("Patient/") else patients)


def _about(versions: Versions, subjects: Subjects) -> Versions:
    return tuple([msgspec.structs.replace(each, patients=subjects.certain or each.patients) for each in versions])


def _deletion(key: str) -> bytes:
    entry = {"request": {"method": "DELETE", "url": key}}
    return write({"resourceType": "Bundle", "type": "transaction", "entry": [entry]}) + b"\n"


def _conflict(key: str, base: str) -> bytes:
    text = f"{key} has conflicting versions, and this export has only the newest. Read all at {base}/{key}/$siblings"
    return write(outcome([Problem("", "conflict", text, "warning")])) + b"\n"


async def _binary_line(caller: FhirRequest, versions: Versions) -> AsyncIterator[bytes]:
    if file := file_in(versions[0].content):
        async for piece in json_stream(caller, resource_in(versions), file):
            yield piece
        yield b"\n"
    else:
        yield json_of(versions) + b"\n"


class _KeySet:
    """A set of keys in order of insertion. Beyond 2 MB it is in a temporary file, which SQLite removes."""

    def __init__(self) -> None:
        self._database = sqlite3.connect("", isolation_level=None, check_same_thread=False)
        weakref.finalize(self, self._database.close)
        self._database.executescript("PRAGMA journal_mode = OFF; CREATE TABLE keys (key TEXT UNIQUE);")

    def __contains__(self, key: str) -> bool:
        return self._database.execute("SELECT 1 FROM keys WHERE key = ?", (key,)).fetchone() is not None

    def add(self, keys: Iterable[str]) -> None:
        self._database.executemany("INSERT OR IGNORE INTO keys VALUES (?)", [(key,) for key in keys])

    def added_after(self, count: int, *, limit: int) -> list[str]:
        rows = self._database.execute("SELECT key FROM keys WHERE rowid > ? ORDER BY rowid LIMIT ?", (count, limit))
        return [key for (key,) in rows]
