"""A clinical site over a year, at ten times an age against once.

A step is a visit over HTTP: a transaction with a new patient and 19 observations, five reads of any age, a search.
Every fiftieth patient has a consent. Records and the audit trail have no retention period.
"""

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from random import Random
from typing import Any

import httpx

from benchmarks.loads.aging import Step, Workload, compare_ages
from benchmarks.measures import Result, Setting
from benchmarks.rows.records import observation
from ropewalk import open_engine, open_node
from ropewalk.http.server import serving
from ropewalk.replication.sites import at_site
from ropewalk.systems.clinical.service import clinical_with

_RECORDS = 20
_READS = 5
_STEPS = 1_000
_YEAR_S = 365 * 86_400


def run(setting: Setting) -> Result:
    """Measure a site with 200,000 records against one with 20,000."""
    return compare_ages(
        setting,
        Workload(
            system="clinical",
            unit="records",
            open=_open,
            steps=_STEPS,
            operations_per_step=_RECORDS,
            step_s=_YEAR_S / 10 / _STEPS,
        ),
    )


@asynccontextmanager
async def _open(folder: Path, clock_ns: Callable[[], int]) -> AsyncIterator[Step]:
    service, random = at_site(clinical_with(folder / "search.db"), "north", secret=""), Random(1)
    async with (
        open_node(service, open_engine(f"sqlite:{folder}"), clock_ns=clock_ns) as node,
        serving({service.name: node}, port=0) as url,
        # Loading certificates would take longer than the start that is measured.
        httpx.AsyncClient(
            base_url=url, timeout=120.0, verify=False, headers={"Ropewalk-Who": "Practitioner/1"}
        ) as http,
    ):

        async def visit(number: int) -> None:
            entries = [
                {"resource": each, "request": {"method": "PUT", "url": f"{each['resourceType']}/{each['id']}"}}
                for each in _records(number)
            ]
            bundle = {"resourceType": "Bundle", "type": "transaction", "entry": entries}
            (await http.post("/fhir", json=bundle)).raise_for_status()
            for _ in range(_READS):
                (await http.get(f"/fhir/Observation/{random.randint(0, number)}-1")).raise_for_status()
            page = await http.get(f"/fhir/Observation?patient={random.randint(0, number)}&_sort=-date&_count=5")
            assert page.raise_for_status().json()["total"] == _RECORDS - 1

        yield visit


def _records(number: int) -> list[dict[str, Any]]:
    patient = {"reference": f"Patient/{number}"}
    records: list[dict[str, Any]] = [
        {"resourceType": "Patient", "id": str(number), "identifier": [{"value": f"mrn{number}"}]}
    ]
    records += [
        observation(number * _RECORDS + each) | {"id": f"{number}-{each}", "subject": patient}
        for each in range(1, _RECORDS)
    ]
    if number % 50 == 0:
        terms = {
            "status": "active",
            "scope": {"text": "privacy"},
            "category": [{"text": "privacy"}],
            "provision": {"type": "permit"},
        }
        records.append({"resourceType": "Consent", "id": str(number), "patient": patient, **terms})
    return records
