"""A site's audit trail: one AuditEvent per request, in a hash chain that reveals changes and removals.

Each line of an export is an event with its seal: the SHA-256 of the previous seal and the event. So a file can be
verified offline, and anyone who has noted a seal can prove that nothing before it was changed.

Promise:    the text of an event never changes once it is in the trail.
Checked by: tests/systems/clinical/test_machine.py, test_audit_routes.py
"""

from base64 import b64encode
from collections.abc import Iterable, Sequence
from typing import Final

import msgspec

from ropewalk.core import Restore, encode_value
from ropewalk.storage import seal_of
from ropewalk.systems.clinical.machine.messages import Asked
from ropewalk.systems.clinical.machine.versions import instant

NDJSON: Final = "application/fhir+ndjson"
"""The media type of an audit trail export."""

TRAIL: Final = "trail-"
TRAIL_KEY: Final = f"AuditEvent/{TRAIL}"
"""The prefix of audit event keys: the resource type, and the id prefix `TRAIL`."""

_ACTIONS: Final = {"create": "C", "update": "U", "delete": "D", "transaction": "E", "batch": "E"}
_REFUSED: Final = 400
_SEAL: Final = b',"extension":[{"url":"urn:ropewalk:seal","valueString":"'
_SEAL_END: Final = b'"}]}'
_TYPE: Final = '"type":{"system":"http://terminology.hl7.org/CodeSystem/audit-event-type","code":"rest"}'
_GAP_TYPE: Final = '"type":{"system":"http://dicom.nema.org/resources/ontology/DCM","code":"110113"}'
"""DICOM's code for a security alert."""
_PURPOSE: Final = "http://terminology.hl7.org/CodeSystem/v3-ActReason"
_PATIENT, _QUERY = (
    f'"role":{{"system":"http://terminology.hl7.org/CodeSystem/object-role","code":"{code}"}}' for code in (1, 24)
)


class Audited(msgspec.Struct, frozen=True, gc=False):
    """An audited request: `keys` are its resources, `patients` their patients, and `status` its HTTP status.

    `denying` is the first patient whose consent denies the caller access.
    """

    asked: Asked
    status: int
    keys: tuple[str, ...] = ()
    patients: tuple[str, ...] = ()
    denying: str = ""


class Line(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """An event in the trail, as JSON."""

    event: str


class Trail(msgspec.Struct, frozen=True, array_like=True):
    """A page of an audit trail's lines, with the trail's total `count`."""

    lines: list[Line]
    count: int
    seal: str


def line_of(audited: Audited, *, site: str, number: int, time_ms: int) -> Line:
    """Build a site's audit event with this `number`, counted from 1."""
    asked, has_failed = audited.asked, audited.status >= _REFUSED
    who = f'{{"reference":{_json(asked.who)}}}' if asked.who else '{"display":"unknown"}'
    entities = [f'{{"what":{{"reference":{_json(each)}}},{_PATIENT}}}' for each in dict.fromkeys(audited.patients)]
    patients = {*audited.patients}
    entities += [f'{{"what":{{"reference":{_json(each)}}}}}' for each in audited.keys if each not in patients]
    if asked.query:
        entities.append(f'{{{_QUERY},"query":"{b64encode(asked.query.encode()).decode()}"}}')
    return Line(
        f'{{"resourceType":"AuditEvent","id":"{event_id(site, number)}",{_TYPE},'
        f'"subtype":[{{"system":"http://hl7.org/fhir/restful-interaction","code":"{asked.does}"}}],'
        f'"action":"{_ACTIONS.get(asked.does, "R")}","recorded":"{instant(time_ms)}",'
        f'"outcome":"{"4" if has_failed else "0"}",'
        + (f'"outcomeDesc":"HTTP {audited.status:d}",' if has_failed else "")
        + f'"purposeOfEvent":[{{"coding":[{{"system":"{_PURPOSE}","code":{_json(asked.why)}}}]}}],'
        f'"agent":[{{"who":{who},"requestor":true}}],"source":{{"observer":{{"display":"{site}"}}}}'
        + (f',"entity":[{",".join(entities)}]' if entities else "")
        + "}"
    )


def line_of_gap(restore: Restore, *, site: str, number: int, time_ms: int) -> Line:
    """Build the event that says which period of the trail a restore has lost."""
    start, end = instant(restore.moment_ns // 10**6), instant(restore.resumed_ns // 10**6)
    return Line(
        f'{{"resourceType":"AuditEvent","id":"{event_id(site, number)}",{_GAP_TYPE},"action":"E",'
        f'"period":{{"start":"{start}","end":"{end}"}},"recorded":"{instant(time_ms)}","outcome":"8",'
        '"outcomeDesc":"The data was restored. The events of this period are missing.",'
        f'"agent":[{{"who":{{"display":"ropewalk restore"}},"requestor":false}}],'
        f'"source":{{"observer":{{"display":"{site}"}}}}}}'
    )


def _json(text: str) -> str:
    return msgspec.json.encode(text).decode()


def event_id(site: str, number: int) -> str:
    """Return the AuditEvent id for a site's event number."""
    return f"{TRAIL}{site.replace('_', '.')}-{number}"


def number_of(id_: str) -> int:
    """Extract the event number from an AuditEvent id, or return 0 if it has none."""
    number = id_.rpartition("-")[2]
    return int(number) if number.isascii() and number.isdigit() and len(number) < 19 else 0


def sealed(lines: Iterable[Line], before: str) -> tuple[Sequence[bytes], str]:
    """Add chained hashes to audit lines, continuing from the hash `before`. Return them and the last hash."""
    found = []
    for line in lines:
        before = seal_of([line], behind=before)
        found.append(_with_seal(line, before))
    return found, before


def verified(lines: Iterable[bytes]) -> tuple[int, str, str]:
    """Verify an audit trail export: return the count of leading intact lines, their last hash, and any fault.

    The fault is empty if all lines are intact.
    """
    count, before = 0, ""
    for text in lines:
        event, mark, rest = text.strip().rpartition(_SEAL)
        seal = rest.removesuffix(_SEAL_END).decode(errors="replace")
        try:
            line = Line(f"{event.decode()}}}")
            number = number_of(msgspec.json.decode(line.event).get("id", "")) if mark else 0
        except ValueError, AttributeError:
            number = 0
        if number == 0:
            return count, before, "It was altered: it is no event with a seal."
        if number != count + 1:
            return count, before, f"Event {count + 1} was removed before it: this is event {number}."
        if _with_seal(line, seal_of([line], behind=before)) != text.strip():
            return count, before, "It was altered."
        count, before = count + 1, seal
    return count, before, ""


def _with_seal(line: Line, seal: str) -> bytes:
    return b"".join((line.event[:-1].encode(), _SEAL, seal.encode(), _SEAL_END))


ASK_TRAIL: Final = b"\xc1trail:"
"""The prefix of the query for audit trail lines. No MessagePack value starts with it."""


def asking_trail(start: int, limit: int) -> bytes:
    """Encode a query for up to `limit` audit trail lines from offset `start`."""
    return ASK_TRAIL + encode_value((start, limit))
