"""`ropewalk up clinical` runs sites on this machine, and `ropewalk clinical` works with their records."""

import gzip
import json
import random
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from typing import Any, ClassVar

import pytest
from click.testing import CliRunner

from ropewalk.cli.main import main
from ropewalk.systems.clinical.cli import import_uploads
from tests.cli.answering import serving
from tests.cli.running import running
from tests.support import patient_httpx as httpx

PATIENT = {"resourceType": "Patient", "id": "1"}


def asked(url: str, *words: str, code: int = 0) -> list[Any]:
    done = CliRunner().invoke(main, ["clinical", *words, "--url", url, "--json"])
    assert done.exit_code == code, done.output
    return [json.loads(line) for line in done.stdout.splitlines()]


def test_records_are_loaded_exported_decided_about_and_audited_at_all_sites(tmp_path: Path) -> None:
    file, exported = tmp_path / "records.ndjson", tmp_path / "trail.ndjson"
    observation = {"resourceType": "Observation", "status": "final", "code": {"text": "dose"}}
    lines = [PATIENT, observation | {"subject": {"reference": "Patient/1"}}, PATIENT | {"id": "2", "gender": "x"}]
    file.write_text("\n".join(map(json.dumps, lines)))
    with running("up", "clinical", "--sites", "3", "--engine", f"sqlite:{tmp_path / 'data'}") as started:
        urls = [site["url"] for site in started.started["sites"]]
        [loaded] = asked(urls[0], "import", str(file), "--who", "Practitioner/1", code=1)
        assert (loaded["loaded"], len(loaded["refused"])) == (2, 1)
        assert "line 3: " in loaded["refused"][0]
        assert "Patient.gender" in loaded["refused"][0]
        assert [each["resourceType"] for each in asked(urls[0], "export", "--patient", "1")] == [
            "Patient",
            "Observation",
        ]
        assert [each["status"] for each in asked(urls[0], "export", "Observation", "--patient", "Patient/1")] == [
            "final"
        ]
        asked(urls[0], "export", "Observations", "--patient", "1", code=1)
        asked(urls[0], "audit", "who", "1&_count=0", code=2)
        token = httpx.get(f"{urls[0]}/fhir/Patient/1").headers["ropewalk-token"]
        httpx.get(f"{urls[1]}/fhir/Patient/1", headers={"Ropewalk-Token": token}).raise_for_status()

        for peer in ("site2", "site3"):
            httpx.put(f"{urls[0]}/exchange/{peer}", json={"open": False}).raise_for_status()
        tokens = []
        for url, gender in zip(urls, ("male", "female"), strict=False):
            answer = httpx.put(f"{url}/fhir/Patient/1", json=PATIENT | {"gender": gender}).raise_for_status()
            tokens.append(answer.headers["ropewalk-token"])
        for peer in ("site2", "site3"):
            httpx.put(f"{urls[0]}/exchange/{peer}", json={"open": True}).raise_for_status()
        for url, token in zip(urls, tokens[::-1], strict=False):
            httpx.get(f"{url}/fhir/Patient/1", headers={"Ropewalk-Token": token}).raise_for_status()
        assert asked(urls[1], "conflicts") == [{"key": "Patient/1"}]
        versions = asked(urls[1], "resolve", "Patient/1")
        chosen = next(each for each in versions if each["resource"]["gender"] == "male")
        [resolved] = asked(urls[1], "resolve", "Patient/1", "--keep", chosen["version"])
        assert resolved["gender"] == "male"
        assert asked(urls[1], "conflicts") == []

        events = asked(urls[2], "audit", "who", "1")
        assert {event["site"] for event in events} >= {"site1", "site2"}
        assert "Practitioner/1" in {event["who"] for event in events}
        assert asked(urls[2], "audit", "who", "nobody") == []
        exported.write_bytes(httpx.get(f"{urls[0]}/audit/export").content)
        assert started.stop() == 0
    verify = ["clinical", "audit", "verify", str(exported)]
    assert CliRunner().invoke(main, verify).exit_code == 0
    text = exported.read_text()
    for saved, code in (
        (f"{text}\n".replace("\n", "\r\n").encode("utf-16"), 0),
        (gzip.compress(text.encode()), 0),
        (b"", 1),
    ):
        exported.write_bytes(saved)
        assert CliRunner().invoke(main, verify).exit_code == code
    exported.write_text(text.replace("Practitioner/1", "Practitioner/2", 1))
    altered = CliRunner().invoke(main, verify)
    assert (altered.exit_code, "Line 1" in altered.output) == (1, True)


def test_large_and_compressed_bundles_and_those_of_other_servers_are_loaded(tmp_path: Path) -> None:
    note = [{"text": random.Random(1).randbytes(20_000).hex()}]
    large = {"resourceType": "Bundle", "type": "transaction"}
    large["entry"] = [
        {
            "fullUrl": f"urn:uuid:00000000-0000-4000-8000-{number:012}",
            "request": {"method": "POST", "url": "Basic" if number else "Patient"},
            "resource": {"resourceType": "Basic", "code": {"text": f"{note}{number}"},
                         "subject": {"reference": "urn:uuid:00000000-0000-4000-8000-000000000000"}}
            if number
            else {"resourceType": "Patient"},
        }
        for number in range(90)
    ]  # fmt: skip
    history = {"resourceType": "Bundle", "type": "history"}
    history["entry"] = [
        {"fullUrl": "http://there/fhir/Patient/1", "resource": PATIENT | {"gender": gender}}
        for gender in ("female", "male")
    ]
    bare = {"resourceType": "Bundle", "type": "history"}
    bare["entry"] = [
        {"request": {"method": "DELETE", "url": "Patient/gone/_history/2"}},
        *({"resource": PATIENT | {"id": id_, "gender": gender}}
          for id_, gender in (("3", "female"), ("4", "other"), ("3", "male"), ("gone", "male"))),
    ]  # fmt: skip
    searchset = {"resourceType": "Bundle", "type": "searchset"}
    searchset["entry"] = [{"search": {"mode": "outcome"}, "resource": {"resourceType": "OperationOutcome"}}]
    files = {"large": large, "history": history, "bare": bare, "searchset": searchset}
    for name, bundle in files.items():
        (tmp_path / f"{name}.json.gz").write_bytes(gzip.compress(json.dumps(bundle).encode()))
    many = {"resourceType": "Bundle", "type": "collection"}
    many["entry"] = [{"resource": {"resourceType": "Basic", "id": f"{number}", "code": {"text": "x" * 900_000}}}
                     for number in range(25)]  # fmt: skip
    (tmp_path / "many.json").write_text(json.dumps(many))
    (tmp_path / "broken.json").write_text(json.dumps(PATIENT, indent=1)[:-1])
    (tmp_path / "lines.ndjson").write_text("{\n" + json.dumps(PATIENT | {"id": "2"}))
    with running("up", "clinical", "--engine", f"sqlite:{tmp_path / 'data'}") as started:
        url = started.started["url"]
        [loaded] = asked(url, "import", *(f"{tmp_path}/{name}.json.gz" for name in files))
        assert loaded == {"loaded": 93, "refused": [], "older": 0}
        names = ("broken.json", "many.json", "lines.ndjson")
        [loaded] = asked(url, "import", *(f"{tmp_path}/{name}" for name in names), code=1)
        assert (loaded["loaded"], len(loaded["refused"])) == (26, 2)
        assert "broken.json: Invalid JSON" in loaded["refused"][0]
        assert "lines.ndjson, line 1: Invalid JSON" in loaded["refused"][1]
        patients = asked(url, "export", "Patient")
        genders = {each["id"]: each.get("gender") for each in patients}
        assert [genders.get(each) for each in ("1", "3", "4", "gone")] == ["female", "female", "other", None]
        about = "00000000-0000-4000-8000-000000000000"
        assert len(asked(url, "export", "--patient", about)) == 90


def test_of_several_versions_the_newest_is_imported_wherever_it_is(tmp_path: Path) -> None:
    def version(id_: str, gender: str, **meta: str) -> dict[str, Any]:
        return PATIENT | {"id": id_, "name": [{"text": id_}], "gender": gender} | ({"meta": meta} if meta else {})

    noon, later = "2026-03-01T12:00:00Z", "2026-03-01T12:30:00+01:00"
    lines = [
        version("time", "female", lastUpdated=noon, versionId="1"),
        version("time", "male", lastUpdated=later, versionId="2"),
        version("number", "female", versionId="10"),
        version("number", "male", versionId="9"),
        version("order", "male", versionId="af3-10"),
        version("order", "female"),
    ]
    (tmp_path / "lines.ndjson").write_text("\n".join(map(json.dumps, lines)))
    again = [version("time", "other", lastUpdated=later), version("order", "other")]
    (tmp_path / "again.ndjson").write_text("\n".join(map(json.dumps, again)))
    backwards = {"resourceType": "Bundle", "type": "history"}
    backwards["entry"] = [
        {"resource": version("back", "male", lastUpdated=later)},
        {"resource": version("back", "female", lastUpdated=noon)},
        {"resource": version("gone", "male", lastUpdated=later)},
        {"request": {"method": "DELETE", "url": "Patient/gone"}, "response": {"lastModified": noon}},
    ]
    (tmp_path / "history.json").write_text(json.dumps(backwards))
    for number, gender in enumerate(("male", "other", "female")):
        put = {"request": {"method": "PUT", "url": "Patient/put"}, "resource": version("put", gender)}
        bundle = {"resourceType": "Bundle", "type": "transaction", "entry": [put]}
        (tmp_path / f"{number}.json").write_text(json.dumps(bundle))
    names = ("lines.ndjson", "again.ndjson", "history.json", "0.json", "1.json", "2.json")
    with running("up", "clinical", "--engine", f"sqlite:{tmp_path / 'data'}") as started:
        url = started.started["url"]
        [loaded] = asked(url, "import", *(f"{tmp_path}/{name}" for name in names))
        assert loaded == {"loaded": 8, "refused": [], "older": 4}
        genders = {each["id"]: each["gender"] for each in asked(url, "export", "Patient")}
        assert genders == {"time": "female", "number": "female", "order": "other", "back": "female", "put": "female"}
        one = CliRunner().invoke(main, ["clinical", "import", f"{tmp_path}/0.json", "--url", url])
        assert one.output == "Loaded 1 resource; 0 refused.\n"


def test_references_between_entries_and_files_hold_and_wrong_files_are_named(tmp_path: Path) -> None:
    def bundle(type_: str, *entries: dict[str, Any]) -> dict[str, Any]:
        return {"resourceType": "Bundle", "type": type_, "entry": entries}

    def posted(resource: dict[str, Any]) -> dict[str, Any]:
        return {"resource": resource, "request": {"method": "POST", "url": resource["resourceType"]}}

    def note(id_: str, **references: str) -> dict[str, Any]:
        links = {name: {"reference": each} for name, each in references.items()}
        return {"resourceType": "Basic", "id": id_, "code": {"text": id_}, **links}

    one, other = (f"00000000-0000-4000-8000-00000000000{number}" for number in (1, 2))
    doctor = {"resourceType": "Practitioner", "identifier": [{"value": "17"}]}
    files = {
        # Synthea writes its practitioners into a file that comes after those of the patients.
        "early": bundle("transaction", posted(note("early", author="Practitioner?identifier=17"))),
        "never": bundle("transaction", posted(note("never", author="Practitioner?identifier=18"))),
        "doctors": bundle("batch", posted(doctor)),
        "collection": bundle(
            "collection",
            {"fullUrl": f"urn:uuid:{one}", "resource": PATIENT},
            {"fullUrl": f"urn:uuid:{other}", "resource": {"resourceType": "Organization"}},
            {"resource": note("linked", subject=f"urn:uuid:{one}", author=f"urn:uuid:{other}")},
        ),
        "misshapen": {"resourceType": "Bundle", "type": "collection", "entry": {"resource": PATIENT}},
        "spaced": PATIENT | {"id": "a b"},
    }
    for name, content in files.items():
        (tmp_path / name).write_text(json.dumps(content))
    (tmp_path / "empty").touch()
    with running("up", "clinical", "--engine", f"sqlite:{tmp_path / 'data'}") as started:
        url = started.started["url"]
        [loaded] = asked(url, "import", *(f"{tmp_path}/{name}" for name in files), code=1)
        refused = {Path(each.partition(": ")[0]).name: each for each in loaded["refused"]}
        assert (loaded["loaded"], sorted(refused)) == (5, ["misshapen", "never", "spaced"])
        assert "Bundle.entry " in refused["misshapen"]
        assert "Patient.id Invalid id" in refused["spaced"]
        [stored] = asked(url, "export", "Practitioner")
        authors = {each["code"]["text"]: each["author"]["reference"] for each in asked(url, "export", "Basic")}
        assert authors == {"early": f"Practitioner/{stored['id']}", "linked": f"Organization/{other}"}
        assert {each["id"] for each in asked(url, "export", "--patient", "1")} == {"1", "linked", other}
        # An export can be imported again: it has no events of the trail unless they are asked for.
        assert len(asked(url, "export")) == 5
        assert asked(url, "export", "AuditEvent") != []
        assert (
            "is empty" in CliRunner().invoke(main, ["clinical", "import", f"{tmp_path}/empty", "--url", url]).output
        )


@pytest.mark.parametrize(
    "entry",
    [
        {"fullUrl": "http://there/fhir/Patient/1", "request": {"method": "POST", "url": "Patient"}},
        {"request": {"method": "PUT", "url": "Patient/1", "ifMatch": 'W/"1-00000000"'}},
        {"request": {"method": "PUT", "url": "Patient/1", "ifNoneMatch": "*"}},
    ],
)
def test_a_large_transaction_is_not_divided_if_it_could_replace_another_record(entry: dict[str, Any]) -> None:
    bundle = {"resourceType": "Bundle", "type": "transaction", "entry": [entry | {"resource": PATIENT}]}
    assert import_uploads._parts(json.dumps(bundle).encode()) == []


class Hospital(BaseHTTPRequestHandler):
    """A site that gets another version as soon as somebody has read the two that it has."""

    decided: ClassVar[list[tuple[str, str | None]]] = []

    def do_GET(self) -> None:
        versions = [
            {"resource": PATIENT, "response": {"etag": 'W/"1-a"', "lastModified": ""}},
            {"response": {"etag": 'W/"1-b"', "lastModified": ""}},
        ]
        is_first = self.path.endswith("$siblings")
        told = {"resourceType": "Bundle", "meta": {"versionId": "three"}, "entry": versions}
        self._answer(told, etag="two" if is_first else "three")

    def do_PUT(self) -> None:
        self.decided.append(("PUT", self.headers["If-Match"]))
        self.rfile.read(int(self.headers["Content-Length"]))
        self._answer(PATIENT, etag="four")

    def do_DELETE(self) -> None:
        self.decided.append(("DELETE", self.headers["If-Match"]))
        self.send_response(204)
        self.end_headers()

    def log_message(self, *_: object) -> None:
        """Say nothing."""

    def _answer(self, told: object, *, etag: str) -> None:
        body = json.dumps(told).encode()
        self.send_response(200)
        for name, value in (("Content-Type", "application/fhir+json"), ("ETag", f'W/"{etag}"')):
            self.send_header(name, value)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


def test_a_decision_replaces_only_the_versions_that_were_read_and_may_be_a_deletion() -> None:
    with serving(Hospital) as url:
        assert asked(url, "resolve", "Patient/1", "--keep", "1-a") == [PATIENT]
        assert asked(url, "resolve", "Patient/1", "--keep", "1-b") == [{"record": "Patient/1", "deleted": True}]
    assert Hospital.decided == [("PUT", 'W/"two"'), ("DELETE", 'W/"two"')]


def test_a_decision_replaces_no_version_that_came_after_the_versions_were_shown(tmp_path: Path) -> None:
    read = "c-" + "0" * 24
    merged = tmp_path / "merged.json"
    merged.write_text(json.dumps(PATIENT | {"meta": {"versionId": read}}), encoding="utf-16")
    Hospital.decided.clear()
    with serving(Hospital) as url:
        assert {each["seen"] for each in asked(url, "resolve", "Patient/1")} == {"two"}
        shown = CliRunner().invoke(main, ["clinical", "resolve", "Patient/1", "--url", url])
        assert "resolve Patient/1 --keep VERSION --seen two" in shown.output
        asked(url, "resolve", "Patient/1", "--keep", "1-a", "--seen", "one", code=1)
        # The file says itself which versions its writer has read.
        asked(url, "resolve", "Patient/1", "--file", str(merged), code=1)
        assert Hospital.decided == []
        asked(url, "resolve", "Patient/1", "--keep", "1-a", "--seen", "two")
        asked(url, "resolve", "Patient/1", "--file", str(merged), "--seen", 'W/"two"')
    assert Hospital.decided == [("PUT", 'W/"two"')] * 2
