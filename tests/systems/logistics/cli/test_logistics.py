"""Logistics from the command line."""

import gzip
import json
import time
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path

import pytest
from click.testing import CliRunner

from ropewalk.cli.main import main
from ropewalk.systems.logistics.cli import import_positions
from tests.cli.running import Running, asked, ropewalk, running
from tests.support import patient_httpx as httpx
from tests.support.waiting import Wait

FIXES = [
    {"device": "van", "time": "2026-01-01T10:00:00Z", "lat": 52.5, "lon": 13.4, "speed": 8.5},
    {"device": "van", "time": "2026-01-01T11:00:00Z", "lat": 52.6, "lon": 13.4},
    {"device": "lorry", "time": "2026-01-01T10:30:00Z", "lat": 48.1, "lon": 11.5},
]
EPC = "urn:epc:id:sscc:4012345.0111111111"
PACKED = {
    "@context": ["https://ref.gs1.org/standards/epcis/epcis-context.jsonld"],
    "type": "EPCISDocument",
    "schemaVersion": "2.0",
    "creationDate": "2026-01-01T10:00:00Z",
    "epcisBody": {
        "eventList": [
            {
                "type": "ObjectEvent",
                "eventTime": "2026-01-01T10:00:00Z",
                "eventTimeZoneOffset": "+00:00",
                "action": "OBSERVE",
                "bizStep": "packing",
                "epcList": [EPC],
            }
        ]
    },
}


@pytest.fixture(scope="module")
def service() -> Iterator[Running]:
    with running("up", "logistics", "--engine", "memory:") as service:
        depot = {"type": "Point", "coordinates": [13.4, 52.5], "metres": 500}
        httpx.put(f"{service.url}/geofences/depot", json=depot).raise_for_status()
        given = "\n".join(map(json.dumps, FIXES))
        added = ropewalk("logistics", "import", "-", "--url", service.url, given=given)
        assert added.stdout == "-: 3 new, 0 repeated, 0 set aside\n", added.stderr
        yield service
        assert service.stop() == 0


def test_devices_are_listed_with_where_they_are_and_were(service: Running) -> None:
    assert [row["device"] for row in asked(service, "logistics", "positions")] == ["van", "lorry"]
    assert asked(service, "logistics", "positions", "--limit", "1")[0]["lat"] == 52.6
    assert [row["time"] for row in asked(service, "logistics", "track", "van")] == [
        "2026-01-01T10:00:00Z",
        "2026-01-01T11:00:00Z",
    ]
    later = asked(service, "logistics", "track", "van", "--from", "2026-01-01T10:30:00Z")
    assert [row["lat"] for row in later] == [52.6]
    shown = ropewalk("logistics", "positions", "--url", service.url).stdout.splitlines()
    assert shown[0].split() == ["device", "time", "lat", "lon", "m/s", "heading"]
    assert shown[1].split() == ["van", "2026-01-01T11:00:00Z", "52.6", "13.4"]


def test_geofences_and_visits_are_listed(service: Running) -> None:
    shown = ropewalk("logistics", "geofences", "--url", service.url).stdout.splitlines()
    assert shown[1].split() == ["depot", "Point", "500.0"]
    httpx.get(f"{service.url}/places/events/0?after=1&wait_s=20").raise_for_status()
    (visit,) = asked(service, "logistics", "visits", "--device", "van", "--geofence", "depot")
    assert (visit["entered"], visit["left"]) == ("2026-01-01T10:00:00Z", "2026-01-01T11:00:00Z")


def test_a_shipment_and_its_goods_are_shown(service: Running) -> None:
    shipment = {"epcs": [EPC], "device": "van", "to": {"lat": 52.5, "lon": 13.4, "metres": 200}}
    httpx.put(f"{service.url}/shipments/order-7", json=shipment).raise_for_status()
    httpx.post(f"{service.url}/epcis/capture", json=PACKED).raise_for_status()
    assert asked(service, "logistics", "arrival", "order-7")[0]["status"] == "waiting"
    shown = ropewalk("logistics", "status", EPC, "--url", service.url).stdout.splitlines()
    assert shown[1].split() == [EPC, "packed", "2026-01-01T10:00:00Z"]
    missing = ropewalk("logistics", "arrival", "order-8", "--url", service.url)
    assert (missing.returncode, "no shipment 'order-8'" in missing.stderr) == (1, True)


def test_a_file_is_imported_in_parts_and_a_wrong_line_is_named(
    service: Running, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(import_positions, "_UPLOAD_BYTES", 100)
    packed, wrong = tmp_path / "fixes.gz", tmp_path / "wrong.ndjson"
    lines = [json.dumps({**FIXES[1], "device": f"bus-{number}"}) for number in range(9)]
    packed.write_bytes(gzip.compress("\n".join(lines).encode()))
    wrong.write_text("\n".join([*lines[:4], "{}"]))

    def run(file: Path) -> tuple[int, str]:
        done = CliRunner().invoke(main, ["logistics", "import", str(file), "--url", service.url])
        return done.exit_code, done.output

    assert run(packed) == (0, f"{packed}: 9 new, 0 repeated, 0 set aside\n")
    code, said = run(wrong)
    assert code == 1
    assert f"{wrong}, after line 4: Line 1 can't be read" in said
    packed.write_bytes(packed.read_bytes()[:-9])
    assert run(packed)[0] == 2


@pytest.mark.parametrize("ending", ["gpx", "geojson"])
def test_a_track_is_exported_imported_and_deleted(service: Running, tmp_path: Path, ending: str) -> None:
    def run(*words: str) -> str:
        return CliRunner().invoke(main, ["logistics", *words, "--url", service.url]).output

    file = str(tmp_path / f"van.{ending}")
    assert "bytes" in run("export", "van", file)
    assert "0 new, 2 repeated" in run("import", file)
    assert "2 new" in run("import", file, "--device", "a/copy")
    assert "a/copy" in run("devices")
    assert run("delete", "device", "a/copy") == "Deleted the device a/copy.\n"
    assert "no device" in run("delete", "device", "a/copy")


def test_an_import_says_why_fixes_were_left_out(service: Running) -> None:
    given = json.dumps({**FIXES[0], "time": "1999-01-01T00:00:00Z"})
    done = CliRunner().invoke(main, ["logistics", "import", "-", "--url", service.url], input=given)
    assert "1 set aside. Newest causes: before 2000." in done.output


def test_geofences_shipments_and_arrivals_are_deleted() -> None:
    with running("up", "logistics", "--engine", "memory:") as service:

        def deleted(kind: str, name: str) -> str:
            return CliRunner().invoke(main, ["logistics", "delete", kind, name, "--url", service.url]).output

        circle = {"type": "Point", "coordinates": [13.4, 52.5], "metres": 500}
        triangle = {"type": "Polygon", "coordinates": [[[0, 0], [1, 0], [1, 1], [0, 0]]]}
        for name, shape in (("circle", circle), ("triangle", triangle)):
            httpx.put(f"{service.url}/geofences/{name}", json=shape).raise_for_status()
            assert deleted("geofence", name) == f"Deleted the geofence {name}.\n"
        shipment = {"epcs": [EPC], "device": "van", "to": {"lat": 52.5, "lon": 13.4, "metres": 200}}
        httpx.put(f"{service.url}/shipments/order-7", json=shipment).raise_for_status()
        deadline_s = time.monotonic() + 60
        wait = Wait()
        while httpx.get(f"{service.url}/arrivals/order-7").json().get("status") != "arrived":
            assert time.monotonic() < deadline_s
            fix = {**FIXES[0], "time": datetime.now(UTC).isoformat()}
            CliRunner().invoke(main, ["logistics", "import", "-", "--url", service.url], input=json.dumps(fix))
            wait.pause_sync()
        assert deleted("arrival", "order-7") == "Deleted the arrival order-7.\n"
        assert deleted("shipment", "order-7") == "Deleted the shipment order-7.\n"
