"""Readers for a site's audit events, and for the record keys in its replicated changes.

Checked by: tests/systems/clinical/test_audit_routes.py
"""

from typing import Final

import msgspec

from ropewalk.core import decode_value
from ropewalk.replication.sites import read_incarnations
from ropewalk.runtime import ServiceHandle
from ropewalk.storage import ANY_STALENESS
from ropewalk.systems.clinical.fhir.definitions import RESOURCES
from ropewalk.systems.clinical.machine.audit_trail import Trail, asking_trail, number_of
from ropewalk.systems.clinical.machine.versions import instant
from ropewalk.systems.clinical.site.audit_coverage import KnownTrail
from ropewalk.systems.clinical.site.resources import PATIENT


class _Change(msgspec.Struct, frozen=True, array_like=True):
    """A change that is replicated between sites. Only the keys of `writes` are used."""

    site: str
    number: int
    time_ns: int
    follows: bytes
    seen: dict[str, int]
    writes: dict[str, msgspec.Raw]


_CHANGES: Final = msgspec.msgpack.Decoder(_Change)


def records_in(change: bytes) -> list[str]:
    """Return the keys of the FHIR resources that a replicated change writes."""
    return [key for key in _CHANGES.decode(change).writes if is_record(key)]


def is_record(key: str) -> bool:
    """Return True if a key is a resource's Type/id, rather than an earlier version or a consent denial."""
    return key.count("/") == 1 and key.partition("/")[0] in RESOURCES


async def lines_of(service: ServiceHandle, start: int, limit: int) -> Trail:
    """Return up to `limit` lines of the audit trail from offset `start`, counted from 0."""
    read = await service.partitions[0].read(asking_trail(start, limit), level=ANY_STALENESS)
    found: Trail = decode_value(read.answer, Trail)
    return found


async def known_trails(service: ServiceHandle) -> list[KnownTrail]:
    """Return the audit trails that this site knows of: one for each incarnation of each site.

    The periods that restores have lost follow them.
    """
    incarnations = await read_incarnations(service.partitions[0])
    trails = [KnownTrail(each.site, instant(each.since_ms), each.is_own) for each in incarnations]
    page = await service.partitions[0].read_events(None)
    for site in {each.site for each in incarnations if each.is_own} or [service.name]:
        for restore in page.restores:
            until_ns = restore.resumed_ns or max(restore.restored_ns, page.time_ns)
            trails.append(KnownTrail(site, instant(restore.moment_ns // 10**6), until=instant(until_ns // 10**6)))
    return trails


def patients_in(event: bytes) -> tuple[str, ...]:
    """Return the patient references in an audit event."""
    return tuple([each.decode() for each in dict.fromkeys(PATIENT.findall(event))])


async def event_of(service: ServiceHandle, id_: str) -> bytes:
    """Return an audit event as JSON, or empty bytes if the trail has no event with this id."""
    number = number_of(id_)
    trail = await lines_of(service, number - 1, 1) if number else None
    events = [line.event.encode() for line in trail.lines] if trail else []
    return next((event for event in events if f'"id":"{id_}"'.encode() in event), b"")
