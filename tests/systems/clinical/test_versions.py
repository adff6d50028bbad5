"""Versions of a resource, and contents as they are kept."""

from itertools import permutations

import pytest

from ropewalk.systems.clinical.fhir.codec import read
from ropewalk.systems.clinical.machine.versions import Denial, ResourceVersion, merged, packed, unpacked, version_id
from ropewalk.systems.clinical.site.resources import change_of, json_of, resource_in
from tests.systems.clinical.sites import consent, observation, patient

A = ResourceVersion(2, "aa", 1_000, b"a")
B = ResourceVersion(2, "bb", 2_000, b"b")
GONE = ResourceVersion(3, "cc", 3_000)


def test_versions_are_merged_alike_in_any_order_with_deletions_last() -> None:
    for one, two, three in permutations([(A,), (B,), (GONE, A)]):
        assert merged(merged(one, two), three) == merged(one, merged(two, three)) == (B, A, GONE)
    assert merged((A,), (A,)) == (A,)


def test_one_id_stands_for_several_versions_in_any_order() -> None:
    assert version_id((A,)) == "2-aa"
    assert version_id((A, B)) == version_id((B, A)) != version_id((A, GONE))


@pytest.mark.parametrize(
    "body",
    [
        b'{"resourceType":"Patient"}',
        b'{"resourceType":"Patient","meta":{"profile":["http://x.example/y"]},"name":[{"text":"\\u00c5"}]}',
        b'{"id":"7","active":true,"resourceType":"Patient"}',
    ],
)
def test_a_content_is_the_resource_with_its_id_and_the_meta_of_the_server(body: bytes) -> None:
    resource, change = read(body), change_of(read(body), "7")
    for content in (change.content, packed(change.content)):
        found = read(json_of((ResourceVersion(1, "aa", 0, content, change.start),)))
        meta = found.pop("meta")
        assert (meta.pop("versionId"), meta.pop("lastUpdated")) == ("1-aa", "1970-01-01T00:00:00.000Z")
        assert meta == resource.get("meta", {})
        assert found == {name: value for name, value in resource.items() if name != "meta"} | {"id": "7"}


def test_a_conflict_is_a_tag_that_a_decision_removes() -> None:
    versions = tuple(
        ResourceVersion(1, site, 0, change.content, change.start)
        for site, change in (("aa", change_of(patient(), "1")), ("bb", change_of(patient(active=True), "1")))
    )
    shown = resource_in(versions)
    assert [tag["code"] for tag in shown["meta"]["tag"]] == ["conflict"]
    assert b"conflict" not in change_of(shown, "1").content


def test_who_a_resource_is_about_follows_from_its_references() -> None:
    assert change_of(observation("1", about="7"), "1").patients == ("Patient/7",)
    assert change_of(patient("7", link=[{"other": {"reference": "Patient/8"}, "type": "seealso"}]), "7").patients == (
        "Patient/7",
        "Patient/8",
    )
    document = {"resourceType": "Bundle", "type": "collection", "entry": [{"resource": patient("7")}]}
    assert change_of(document, "1").patients == ("Patient/7",)
    text = 'a text with "reference":"Patient/9" in it'
    assert change_of(observation("1", about="7", note=[{"text": text}]), "1").patients == ("Patient/7",)


def test_references_are_renamed_and_texts_are_not() -> None:
    resource = observation("1", about="x", note=[{"text": '"reference":"Patient/x"'}])
    change = change_of(resource, "1", renamed={"Patient/x": "Patient/7"})
    found = resource_in((ResourceVersion(1, "aa", 0, change.content, change.start),))
    assert found["subject"] == {"reference": "Patient/7"}
    assert found["note"] == resource["note"]


def test_only_an_active_consent_denies_and_only_in_its_period() -> None:
    assert change_of(consent(denies="Practitioner/1"), "1").denials == (
        Denial("Practitioner/1", patient="Patient/1"),
    )
    assert change_of(consent(denies="Practitioner/1", status="inactive"), "1").denials == ()
    for period, from_ms, until_ms in (
        ({"start": "1970-01-02"}, 86_400_000, None),
        ({"end": "1970-01-02"}, 0, 2 * 86_400_000),
        ({"start": "1970", "end": "1970-12"}, 0, 365 * 86_400_000),
        ({"end": "1970-01-01T00:00:01Z"}, 0, 2_000),
        ({"end": "1970-01-01T00:00:60Z"}, 0, 60_000),
        ({"end": "9999"}, 0, 253_402_300_800_000),
    ):
        limited = consent(denies="Practitioner/1")
        limited["provision"]["provision"][0]["period"] = period
        assert change_of(limited, "1").denials == (Denial("Practitioner/1", from_ms, until_ms, "Patient/1"),)


def test_a_consent_denies_access_to_the_records_of_its_patient_alone() -> None:
    by_mother = consent(denies="Practitioner/1") | {"performer": [{"reference": "Patient/2"}]}
    assert change_of(by_mother, "1").denials == (Denial("Practitioner/1", patient="Patient/1"),)


def test_references_by_their_url_at_this_server_and_renamed_ones_count_for_consents() -> None:
    base = "http://north.example/fhir"
    assert change_of(observation("1", about="7"), "1", base=base).patients == ("Patient/7",)
    for reference, patients in (
        (f"{base}/Patient/7", ("Patient/7",)),
        ("https://north.example/fhir/Patient/7", ("Patient/7",)),
        ("http://north-example/fhir/Patient/7", ()),
    ):
        found = change_of(observation("1", subject={"reference": reference}), "1", base=base)
        assert (found.patients, reference.encode() in found.content) == (patients, True)
    denied = (Denial("Practitioner/1", patient="Patient/1"),)
    assert change_of(consent(denies=f"{base}/Practitioner/1"), "1", base=base).denials == denied
    assert change_of(consent(denies="urn:x"), "1", renamed={"urn:x": "Practitioner/1"}).denials == denied


def test_what_is_packed_is_the_same_in_fewer_bytes() -> None:
    content = change_of(observation("1"), "1").content
    assert len(packed(content)) < len(content) / 2
    assert unpacked(packed(content)) == unpacked(content) == content
