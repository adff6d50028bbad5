"""Sites of clinical exchange behind real ports, and resources to write there."""

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from http import HTTPStatus
from pathlib import Path
from typing import Any

import msgspec

from ropewalk import open_node
from ropewalk.http.server import serving
from ropewalk.replication.sites.service import at_site
from ropewalk.storage.indexes.event_history import EventsKept
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.storage.ports.engine import Engine
from ropewalk.systems.clinical.service import clinical_with
from tests.support import patient_httpx as httpx

Json = dict[str, Any]

WAIT = {"Ropewalk-Deadline": "60"}
CLERK = {"Ropewalk-Who": "Practitioner/clerk"}
"""The caller of a request that states none. `Ropewalk_Who=""` names nobody."""


class Site:
    """A site over HTTP. Answers that are no success raise, unless a status is expected."""

    def __init__(self, url: str, http: httpx.AsyncClient, node: Any = None) -> None:
        self.node = node
        self.url = url
        self.http = http

    async def ask(
        self, method: str, path: str, body: Any = None, *, status: int | None = None, **headers: str
    ) -> httpx.Response:
        told = WAIT | CLERK | {name.replace("_", "-").title(): value for name, value in headers.items()}
        url = path if path.startswith("http") else f"{self.url}{path}"
        answer = await self.http.request(method, url, json=body, headers=told)
        if status is None:
            assert answer.is_success, answer.text
        else:
            assert answer.status_code == status, answer.text
        return answer

    async def get(self, path: str, **headers: str) -> Json:
        found: Json = (await self.ask("GET", f"/fhir/{path}", **headers)).json()
        return found

    async def put(self, resource: Json, **headers: str) -> httpx.Response:
        return await self.ask("PUT", f"/fhir/{resource['resourceType']}/{resource['id']}", resource, **headers)

    async def keys(self, path: str, **headers: str) -> list[str]:
        """Return what is in a bundle, as `Type/id`."""
        return keys_in(await self.get(path, **headers))

    async def suppresses(self, path: str, **headers: str) -> bool:
        """Return True if a search has no match, and only a warning that a consent hides records."""
        bundle = await self.get(path, **headers)
        codes = [each["resource"].get("issue", [{}])[0].get("code") for each in bundle.get("entry", [])]
        return (bundle["total"], codes) == (0, ["suppressed"])

    async def refused(self, status: HTTPStatus, method: str, path: str, body: Any = None, **headers: str) -> str:
        """Return why a request is refused, which an OperationOutcome says."""
        answer = await self.ask(method, f"/fhir/{path}", body, status=status, **headers)
        assert answer.headers["content-type"] == "application/fhir+json"
        assert answer.json()["resourceType"] == "OperationOutcome"
        return str(answer.json()["issue"][0]["diagnostics"])


def keys_in(bundle: Json) -> list[str]:
    resources = [entry["resource"] for entry in bundle.get("entry", []) if "resource" in entry]
    return [f"{each['resourceType']}/{each['id']}" for each in resources]


def link_in(bundle: Json, relation: str) -> str | None:
    return next((link["url"] for link in bundle["link"] if link["relation"] == relation), None)


@asynccontextmanager
async def open_site(
    name: str = "north",
    *,
    peers: Sequence[str] = (),
    engine: Engine | None = None,
    index: Path | None = None,
    origins: Sequence[str] = (),
    kept: EventsKept | None = None,
    strong: Sequence[str] = (),
    retired: Sequence[str] = (),
    subscriptions: bool = False,
    copy: bool = False,
) -> AsyncIterator[Site]:
    service = at_site(
        clinical_with(index, origins=origins, strong=strong, retired=retired, subscriptions=subscriptions),
        name,
        peers=peers,
        secret="",
    )
    service = msgspec.structs.replace(service, events_kept=kept or service.events_kept)
    async with (
        open_node(service, engine or MemoryEngine(), copy=copy) as node,
        serving({service.name: node}, port=0) as url,
        httpx.AsyncClient(timeout=120.0) as http,
    ):
        yield Site(url, http, node)


def patient(id_: str = "1", **more: Any) -> Json:
    return {"resourceType": "Patient", "id": id_, **more}


def observation(id_: str, *, about: str = "1", code: str = "8867-4", date: str = "2026-01-01", **more: Any) -> Json:
    return {
        "resourceType": "Observation",
        "id": id_,
        "status": "final",
        "code": {"coding": [{"system": "http://loinc.org", "code": code}]},
        "subject": {"reference": f"Patient/{about}"},
        "effectiveDateTime": date,
        **more,
    }


def document(id_: str, *, code: str = "34133-9", day: str = "2026-01-01", **more: Any) -> Json:
    return {
        "resourceType": "DocumentReference",
        "id": id_,
        "status": "current",
        "type": {"coding": [{"system": "http://loinc.org", "code": code}]},
        "subject": {"reference": "Patient/1"},
        "date": f"{day}T12:00:00Z",
        "content": [{"attachment": {"title": id_}}],
        "context": {"period": {"start": day, "end": day}},
        **more,
    }


def consent(id_: str = "1", *, about: str = "1", denies: str, status: str = "active") -> Json:
    actor = {"role": {"text": "any"}, "reference": {"reference": denies}}
    return {
        "resourceType": "Consent",
        "id": id_,
        "status": status,
        "scope": {"text": "privacy"},
        "category": [{"text": "privacy"}],
        "patient": {"reference": f"Patient/{about}"},
        "provision": {"type": "permit", "provision": [{"type": "deny", "actor": [actor]}]},
    }
