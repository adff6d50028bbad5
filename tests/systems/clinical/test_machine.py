"""The machine of a site: equal records give equal states, on a disk or in memory, and its trail never changes."""

import asyncio
from pathlib import Path

import pytest

from ropewalk.core.chain import Position
from ropewalk.core.codec import decode_value, encode_message, encode_value
from ropewalk.core.machine import NO_ID, Batch, Machine, Request
from ropewalk.core.partitioning import PartitionId
from ropewalk.replication.sites.service import at_site
from ropewalk.storage.local.files import FileSegmentStore
from ropewalk.storage.local.memory import MemorySegmentStore
from ropewalk.storage.ports.segment_store import SegmentStore
from ropewalk.systems.clinical.machine.audit_trail import Audited, Trail, asking_trail, line_of
from ropewalk.systems.clinical.machine.machine import ASK_HAS_CONSENTS, ASK_HOMES, VERSION
from ropewalk.systems.clinical.machine.messages import (
    Asked,
    Command,
    Found,
    Look,
    LookBack,
    Note,
    Preserve,
    Refusal,
    Restricted,
    Write,
)
from ropewalk.systems.clinical.machine.reviews import NEWEST, Review, asking_reviews
from ropewalk.systems.clinical.machine.versions import Versions
from ropewalk.systems.clinical.service import clinical
from ropewalk.systems.clinical.site.resources import change_of
from ropewalk.testing.machine_checks import check_machine
from tests.support.stored import replay
from tests.systems.clinical.sites import consent, observation, patient

WHO = Asked("Practitioner/17", "TREAT", "update", "", 1_700_000_000_000)
COMMANDS: list[Command] = [
    Write(WHO, (change_of(patient(), "1"), change_of(observation("1"), "1"))),
    Write(WHO, (change_of(patient(gender="male"), "1"),)),
    Look(WHO, ("Patient/1",)),
    Preserve(("Patient/1", "Patient/2")),
    LookBack(WHO, "Patient/1", 10),
    Write(WHO, (change_of(consent(denies="Practitioner/17"), "1"),)),
    Look(WHO, ("Patient/1", "Observation/1")),
    Note(WHO, 400, ("Patient/1",)),
]


def machine(shelf: SegmentStore) -> Machine:
    service = at_site(clinical, "north", secret="")
    return service.machine(shelf, PartitionId(service.name))


def test_it_keeps_the_promises_of_every_machine(tmp_path: Path) -> None:
    batches = [[Request(NO_ID, encode_message(command))] for command in COMMANDS]
    folders = iter(range(1_000))

    def on_disk() -> Machine:
        return machine(FileSegmentStore(tmp_path / str(next(folders))))

    asyncio.run(check_machine(on_disk, batches))
    asyncio.run(check_machine(lambda: machine(MemorySegmentStore()), batches))


def test_what_was_saved_on_a_disk_is_read_in_memory(tmp_path: Path) -> None:
    there, here = machine(FileSegmentStore(tmp_path)), machine(MemorySegmentStore())
    for number, command in enumerate(COMMANDS, 1):
        there.apply(Batch(Position(number), number * 10**9, [Request(NO_ID, encode_message(command))]))
    here.load(there.save().parts)
    for key in ("Patient/1", "Observation/1"):
        found, expected = (decode_value(each.read(encode_value(key)), Versions) for each in (here, there))
        assert found == expected != ()
    trails = [decode_value(each.read(asking_trail(0, 100)), Trail) for each in (here, there)]
    assert trails[0] == trails[1]
    assert trails[0].count == len([each for each in COMMANDS if not isinstance(each, Preserve)])


def test_a_first_consent_is_known_at_once_after_a_write_or_a_snapshot() -> None:
    written, loaded = machine(MemorySegmentStore()), machine(MemorySegmentStore())
    assert [decode_value(each.read(ASK_HAS_CONSENTS), bool) for each in (written, loaded)] == [False, False]
    write = Write(WHO, (change_of(consent(denies=WHO.who), "1"),))
    written.apply(Batch(Position(1), 10**9, [Request(NO_ID, encode_message(write))]))
    loaded.load(written.save().parts)
    assert [decode_value(each.read(ASK_HAS_CONSENTS), bool) for each in (written, loaded)] == [True, True]


def test_the_newest_emergencies_are_found_without_the_others() -> None:
    north, patients = machine(MemorySegmentStore()), ("Patient/1", "Patient/2", "Patient/3")
    denials = [change_of(consent(each[-1], about=each[-1], denies=WHO.who), each[-1]) for each in patients]
    looks = [Look(Asked(WHO.who, "ETREAT", "search-type"), (), patients=(each,)) for each in patients]
    for number, command in enumerate((Write(WHO, tuple(denials)), *looks), 1):
        north.apply(Batch(Position(number), number * 10**9, [Request(NO_ID, encode_message(command))]))
    for after, expected in ((0, patients[:2]), (NEWEST, patients[1:])):
        found = decode_value(north.read(asking_reviews(refused=False, after=after, limit=2)), list[Review])
        assert tuple([each.patient for each in found]) == expected


def status_of(look: Look, only: str, *resources) -> int:
    """Return the status of a read by a caller whom Patient/1 denies, and who may be limited to a patient."""
    writes = [Write(WHO, (change_of(each, "1"),)) for each in (patient(), *resources, consent(denies=WHO.who))]
    requests = [Request(NO_ID, encode_message(each)) for each in (*writes, Restricted(look, only) if only else look)]
    reply = machine(MemorySegmentStore()).apply(Batch(Position(1), 10**9, requests, version=VERSION)).replies[-1]
    return getattr(decode_value(reply, Found | Refusal), "status", 200)


@pytest.mark.parametrize(("only", "status"), [("", 403), ("Patient/1", 403), ("Patient/2", 200)])
def test_a_consent_covers_an_empty_search_but_stays_hidden_from_other_patients(only, status) -> None:
    assert status_of(Look(Asked(WHO.who, "TREAT", "search-type"), (), patients=("Patient/1",)), only) == status


@pytest.mark.parametrize(("only", "status"), [("", 403), ("Patient/1", 403), ("Patient/2", 404)])
def test_a_consent_covers_a_file_that_only_a_document_ties_to_its_patient(only, status) -> None:
    file = {"resourceType": "Binary", "contentType": "text/plain", "data": "c2Nhbg=="}
    document = {
        "resourceType": "DocumentReference",
        "status": "current",
        "subject": {"reference": "Patient/1"},
        "content": [{"attachment": {"url": "Binary/1"}}],
    }
    look = Look(Asked(WHO.who, "TREAT", "read"), ("Binary/1",))
    assert status_of(look, only, file, document) == status
    assert status_of(look, only, document) == (404 if only else 403)


def test_an_event_has_the_same_text_for_ever() -> None:
    asked = Asked("Practitioner/17", "ETREAT", "search-type", 'Patient?name="x"')
    told = line_of(Audited(asked, 403, ("Observation/1",), ("Patient/1",)), site="north", number=7, time_ms=0)
    assert told.event == (
        '{"resourceType":"AuditEvent","id":"trail-north-7",'
        '"type":{"system":"http://terminology.hl7.org/CodeSystem/audit-event-type","code":"rest"},'
        '"subtype":[{"system":"http://hl7.org/fhir/restful-interaction","code":"search-type"}],'
        '"action":"R","recorded":"1970-01-01T00:00:00.000Z","outcome":"4","outcomeDesc":"HTTP 403",'
        '"purposeOfEvent":[{"coding":[{"system":"http://terminology.hl7.org/CodeSystem/v3-ActReason","code":"ETREAT"}]}],'
        '"agent":[{"who":{"reference":"Practitioner/17"},"requestor":true}],"source":{"observer":{"display":"north"}},'
        '"entity":[{"what":{"reference":"Patient/1"},'
        '"role":{"system":"http://terminology.hl7.org/CodeSystem/object-role","code":"1"}},'
        '{"what":{"reference":"Observation/1"}},'
        '{"role":{"system":"http://terminology.hl7.org/CodeSystem/object-role","code":"24"},"query":"UGF0aWVudD9uYW1lPSJ4Ig=="}]}'
    )


def test_a_version_that_went_ahead_into_the_history_is_listed_once() -> None:
    site = machine(MemorySegmentStore())
    commands = [*COMMANDS[:2], Preserve(("Patient/1",)), LookBack(WHO, "Patient/1", 2)]
    requests = [Request(NO_ID, encode_message(command)) for command in commands]
    found = decode_value(site.apply(Batch(Position(1), 10**9, requests)).replies[-1], Found)
    assert ([version.number for [version] in found.found], found.next) == ([2, 1], "")


def test_a_stored_log_with_a_version_that_went_ahead_is_read() -> None:
    site = machine(MemorySegmentStore())
    replay(Path(__file__).parent / "stored" / "preserved.txt", site)
    asked = Request(NO_ID, encode_message(LookBack(WHO, "Patient/1", 9)))
    found = decode_value(site.apply(Batch(Position(9), 2**62, [asked])).replies[0], Found)
    assert [version.number for [version] in found.found] == [2, 1]


def test_an_unchanged_write_of_machine_version_2_still_makes_a_version() -> None:
    for version, expected in ((2, 2), (3, 1)):
        site, write = machine(MemorySegmentStore()), Request(NO_ID, encode_message(COMMANDS[1]))
        site.apply(Batch(Position(1), 10**9, [write, write], version=version))
        assert decode_value(site.read(encode_value("Patient/1")), Versions)[0].number == expected


def test_a_stored_log_with_homes_is_read() -> None:
    site = machine(MemorySegmentStore())
    replay(Path(__file__).parent / "stored" / "homes.txt", site)
    [version] = decode_value(site.read(encode_value("Patient/1")), Versions)
    homes = decode_value(site.read(ASK_HOMES + encode_value(["Slot/9", "Patient/1", "Patient/2"])), list[str])
    assert (version.number, homes) == (2, ["@south", version.site, ""])


def test_a_denied_caller_s_unchanged_write_makes_a_version_from_machine_version_4() -> None:
    write, deny = (Request(NO_ID, encode_message(COMMANDS[each])) for each in (1, 5))
    old, new = machine(MemorySegmentStore()), machine(MemorySegmentStore())
    old.apply(Batch(Position(1), 10**9, [write, write, deny, write], version=3))
    replay(Path(__file__).parent / "stored" / "denied-write.txt", new)
    assert [decode_value(each.read(encode_value("Patient/1")), Versions)[0].number for each in (old, new)] == [1, 2]
