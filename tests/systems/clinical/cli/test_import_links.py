"""The links of an import hold in any order of its files, or it says which don't."""

import json
from base64 import b64encode
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from ropewalk.cli import error_console
from ropewalk.systems.clinical.cli.import_command import load
from tests.cli.running import running
from tests.systems.clinical.cli.test_clinical import asked
from tests.systems.clinical.sites import Json, patient

ONE, TWO = (f"00000000-0000-4000-8000-00000000000{number}" for number in (1, 2))


@pytest.fixture(scope="module")
def url(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with running("up", "clinical", "--engine", f"sqlite:{tmp_path_factory.mktemp('data')}") as started:
        yield started.started["url"]


def imported(url: str, folder: Path, *files: list[Json], code: int = 0) -> Any:
    paths = [folder / f"{number}.ndjson" for number in range(len(files))]
    for path, lines in zip(paths, files, strict=True):
        path.write_text("\n".join(map(json.dumps, lines)))
    return asked(url, "import", *map(str, paths), code=code)[0]


def note(id_: str, reference: str) -> Json:
    members = {"identifier": [{"value": id_}], "code": {"text": "note"}, "subject": {"reference": reference}}
    return {"resourceType": "Basic", "id": id_, **members}


def applied(type_: str, *resources: Json) -> Json:
    entries = [{"resource": each, "request": {"method": "PUT", "url": f"Basic/{each['id']}"}} for each in resources]
    return {"resourceType": "Bundle", "type": type_, "entry": entries}


def subjects(url: str) -> dict[str, str]:
    return {each["id"]: each["subject"]["reference"] for each in asked(url, "export", "Basic")}


def test_links_to_later_files_hold(url: str, tmp_path: Path) -> None:
    search, created = "Patient?identifier=mrn|7", {"resource": {"resourceType": "Patient"}}
    created |= {"fullUrl": f"urn:uuid:{TWO}", "request": {"method": "POST", "url": "Patient"}}
    loaded = imported(
        url,
        tmp_path,
        [note("chain", "Basic?identifier=search"), note("search", search), note("by-id", f"urn:uuid:{ONE}")],
        [note("hen", "Basic?identifier=egg"), note("replaced", search), note("by-url", f"urn:uuid:{TWO}")],
        [applied("transaction", note("transaction", search)), applied("batch", note("batch", search))],
        [note("egg", "Basic?identifier=hen"), note("replaced", "Basic/hen")],
        [patient(ONE, identifier=[{"system": "mrn", "value": "7"}]), applied("transaction") | {"entry": [created]}],
    )
    assert loaded == {"loaded": 11, "refused": [], "older": 1}
    [new] = {each["id"] for each in asked(url, "export", "Patient")} - {ONE, "files"}
    expected = dict.fromkeys(("search", "by-id", "transaction", "batch"), f"Patient/{ONE}")
    expected |= {"chain": "Basic/search", "hen": "Basic/egg", "egg": "Basic/hen", "replaced": "Basic/hen"}
    assert subjects(url).items() >= (expected | {"by-url": f"Patient/{new}"}).items()


def test_links_that_lead_nowhere_are_refused_or_listed(url: str, tmp_path: Path) -> None:
    loaded = imported(url, tmp_path, [note("first", "Patient/later"), note("second", "Basic/first")])
    assert [(each["where"][-6:], each["link"]) for each in loaded["broken_links"]] == [("line 1", "Patient/later")]
    links = ["Patient?identifier=nobody", "Basic?code:missing=false", "Patient?colour=red", "urn:uuid:unknown"]
    notes = [note(f"broken-{number}", link) for number, link in enumerate(links)]
    copy = note("copy", links[0]) | {"meta": {"versionId": "1"}}
    loaded = imported(url, tmp_path, [*notes, copy, note("third", "Basic/second")], code=1)
    assert (loaded["loaded"], [each["link"] for each in loaded["broken_links"]]) == (4, [*links[1::2], links[0]])
    assert [link in each for link, each in zip(links[::2], loaded["refused"], strict=True)] == [True, True]
    assert subjects(url).keys().isdisjoint(["broken-0", "broken-2"])


def test_a_patient_is_exported_with_large_files_and_stored_bundles_and_imported_again(
    url: str, tmp_path: Path
) -> None:
    there, data = "https://lab.example/fhir", b64encode(bytes(6_400_000)).decode()
    letter = {
        "resourceType": "DocumentReference",
        "status": "current",
        "subject": {"reference": f"{there}/Patient/files"},
    }
    resources = {
        "Patient/files": patient("files"),
        "DocumentReference/1": letter | {"content": [{"attachment": {"url": "Binary/1"}}]},
        "Binary/1": {"resourceType": "Binary", "contentType": "image/png", "data": data},
    }
    entries = [{"fullUrl": f"{there}/{key}", "resource": resource} for key, resource in resources.items()]
    stored = applied("transaction", note("filed", "Patient/files")) | {"id": "1", "meta": {"versionId": "1"}}
    imported(url, tmp_path, [{"resourceType": "Bundle", "type": "collection", "entry": entries}, stored])
    exported = asked(url, "export", "--patient", "files")
    assert sorted(each["resourceType"] for each in exported) == ["Binary", "Bundle", "DocumentReference", "Patient"]
    assert exported[-1]["data"] == data
    assert imported(url, tmp_path, exported) == {"loaded": 4, "refused": [], "older": 0}
    assert "filed" not in subjects(url)


def test_an_import_shows_its_progress_on_a_terminal(
    url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = tmp_path / "shown.ndjson"
    file.write_text(json.dumps(patient("files")))
    monkeypatch.setenv("TTY_COMPATIBLE", "1")
    error_console.cache_clear()
    try:
        result = CliRunner().invoke(load, [str(file), "--url", url])
    finally:
        error_console.cache_clear()
    assert "file 1 of 1, 1 loaded" in result.stderr
    assert result.stdout == "Loaded 1 resource; 0 refused.\n"
