"""A site that is killed under load loses nothing that it acknowledged, and leaves no half transaction."""

from collections import Counter
from itertools import count
from pathlib import Path

from tests.cli.running import Running, load_until_killed, running
from tests.support import patient_httpx as httpx

TOGETHER = 5


def test_transactions_are_whole_after_a_kill(tmp_path: Path) -> None:
    acknowledged: list[int] = []
    numbers = count()

    def write(service: Running) -> None:
        """Write transactions, each about a patient of its own, until the service is gone."""
        with httpx.Client(base_url=service.url) as http:
            while True:
                number = next(numbers)
                resource = {
                    "resourceType": "Basic",
                    "code": {"text": "x"},
                    "subject": {"reference": f"Patient/{number}"},
                }
                entry = {"resource": resource, "request": {"method": "POST", "url": "Basic"}}
                bundle = {"resourceType": "Bundle", "type": "transaction", "entry": [entry] * TOGETHER}
                try:
                    http.post("/fhir", json=bundle).raise_for_status()
                except httpx.TransportError:
                    return
                acknowledged.append(number)

    words = ("up", "clinical", "--engine", f"sqlite:{tmp_path}")
    with running(*words) as service:
        load_until_killed(service, write, callers=4, seconds=0.5, acknowledged=acknowledged)
    with running(*words) as service, httpx.Client(base_url=service.url) as http:
        url, written = "/fhir/Basic?_count=1000", Counter[str]()
        while url:
            page = http.get(url).raise_for_status().json()
            written.update(entry["resource"]["subject"]["reference"] for entry in page.get("entry", []))
            url = next((link["url"] for link in page["link"] if link["relation"] == "next"), "")
    assert {*written.values()} == {TOGETHER}
    assert {f"Patient/{number}" for number in acknowledged} <= {*written}
