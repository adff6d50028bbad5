"""`ropewalk demo clinical`: three hospitals, a network partition, and two versions of an allergy.

    site1  adds a rash after penicillin            while they are cut off
    site2  adds an anaphylaxis after penicillin    from each other
    both versions side by side ──► a clinician decides ──► all three sites agree

Then it shows who has seen the record, and that a single altered byte of the audit trail is found. Last, a
clinic with a separate server matches the patient and fetches her records, until her consent denies it.

Checked by: tests/systems/clinical/test_demo.py
"""

import asyncio
import json
import os
import subprocess
import sys
from collections.abc import Mapping, Sequence
from typing import Any, Final

import httpx
import msgspec
from rich.console import Console
from rich.table import Table
from starlette.requests import Request
from starlette.responses import RedirectResponse, Response

from ropewalk.cli import DemoRun, Denied, LiveDemo, open_live_demo, print_json
from ropewalk.errors import invariant
from ropewalk.http import async_http_client
from ropewalk.runtime import Operation
from ropewalk.systems.clinical.demo_sites import STYLE, DemoSites
from ropewalk.systems.clinical.machine.audit_trail import verified

_ANSWER_S: Final = 60.0
_WATCH_S: Final = 7.0
"""How long each state lasts if the demo has a viewer."""

_ALLERGY: Final = "AllergyIntolerance/rosa-penicillin"
_SNOMED: Final = "http://snomed.info/sct"
_CLINICAL: Final = "http://terminology.hl7.org/CodeSystem/allergyintolerance-clinical"

_ROSA: Final = {
    "resourceType": "Patient",
    "id": "rosa",
    "name": [{"family": "Almeida", "given": ["Rosa"]}],
    "gender": "female",
    "birthDate": "1961-04-12",
    "address": [{"line": ["4 Mill Lane"], "postalCode": "18042"}],
}
_ADMISSION: Final = {
    "resourceType": "Encounter",
    "id": "rosa-admission",
    "status": "in-progress",
    "class": {"system": "http://terminology.hl7.org/CodeSystem/v3-ActCode", "code": "IMP"},
    "subject": {"reference": "Patient/rosa"},
}
_CLINIC: Final = "Organization/harbour-clinic"
_DENIAL: Final = {
    "resourceType": "Consent",
    "id": "rosa-clinic",
    "status": "active",
    "scope": {"text": "privacy"},
    "category": [{"text": "privacy"}],
    "patient": {"reference": "Patient/rosa"},
    "provision": {"type": "deny", "actor": [{"role": {"text": "recipient"}, "reference": {"reference": _CLINIC}}]},
}

Json = dict[str, Any]


class Told(msgspec.Struct, frozen=True):
    """The result of the demo."""

    versions: int
    agreed: Sequence[str]
    readers: Sequence[str]
    events: int
    altered_line: int
    fetched: int = 0


class _Hospital:
    """One clinician's client for one site."""

    def __init__(self, name: str, url: str, who: str, http: httpx.AsyncClient) -> None:
        self.name = name
        self.url = url
        self._who = who
        self._http = http
        self.token = ""

    async def ask(self, method: str, path: str, body: Json | None = None, **headers: str) -> httpx.Response:
        """Send a request, and remember the response's consistency token."""
        told = {"Ropewalk-Who": self._who, "Ropewalk-Deadline": str(_ANSWER_S)}
        told |= {name.replace("_", "-"): value for name, value in headers.items() if value}
        answer = await self._http.request(method, f"{self.url}{path}", json=body, headers=told)
        invariant(answer.is_success, "the site answers", site=self.name, path=path, answer=answer.text[:500])
        self.token = answer.headers.get("ropewalk-token", self.token)
        return answer

    async def write(self, resource: Mapping[str, Any], **headers: str) -> Json:
        """Write a resource, and return the stored version."""
        response = await self.ask(
            "PUT", f"/fhir/{resource['resourceType']}/{resource['id']}", {**resource}, **headers
        )
        return dict(response.json())

    async def read(self, path: str, *, seen: str = "") -> Json:
        """Read a path, once this site has caught up with the consistency token `seen` from another site."""
        found: Json = (await self.ask("GET", f"/fhir/{path}", Ropewalk_Token=seen)).json()
        return found


def run_demo(run: DemoRun) -> None:
    """Run `ropewalk demo clinical`."""
    asyncio.run(show_clinical(run.console, port=run.port, stays=run.stays))


async def show_clinical(console: Console, *, port: int = 0, stays: bool = False) -> Told:
    """Run the three sites, play the scenario, and check its outcome."""

    async def to_first_site(_: object, request: Request) -> Response:
        return RedirectResponse(request.url.replace(port=network.nodes[0].port))

    routes = [
        Operation(method=method, path=path, summary="A redirect to the first site", handler=to_first_site)
        for method in ("GET", "POST", "PUT", "PATCH", "DELETE")
        for path in ("/fhir", "/fhir/{path:path}")
    ]
    run = DemoRun(console, port, stays, console.quiet)
    async with (
        async_http_client(timeout=2 * _ANSWER_S) as http,
        open_live_demo("Patient records at three hospitals", run, style=STYLE, more=routes) as demo,
    ):
        network = DemoSites(demo)
        demo.show(network.view)
        if stays:
            console.print(f"Watch the sites and their conflicts: [bold cyan]{demo.url}[/]")
        await network.start()
        people = ("Practitioner/1-ng", "Practitioner/2-okafor", "Practitioner/3-silva")
        sites = [_Hospital(node.name, node.url, who, http) for node, who in zip(network.nodes, people, strict=True)]
        for site in sites:
            link = f": [cyan]{site.url}/fhir/metadata[/]" if stays else "."
            console.print(f"{site.name} keeps patient records{link}")
        versions = await _fall_apart(demo, network, sites, pause_s=_WATCH_S if stays else 0.0)
        agreed = await _decide(demo, network, sites)
        readers, events, altered_line = await _audit(console, sites)
        clinic = _Hospital("the clinic", network.clinic.url, "Practitioner/4-berg", http)
        network.fetched = await _fetch(console, sites[0], clinic)
        result = Told(versions, agreed, readers, events, altered_line, network.fetched)
        if console.quiet:
            print_json(result)
        if stays:
            await _leave_conflict(demo, sites)
            network.watch(f"Encounter/{_ADMISSION['id']}")
            await demo.stay(network.check)
    return result


async def _fall_apart(demo: LiveDemo, network: DemoSites, sites: Sequence[_Hospital], *, pause_s: float) -> int:
    """Write the same allergy at two disconnected sites, reconnect them, and return the version count."""
    one, two, three = sites
    await one.write(_ROSA)
    await one.write(_ADMISSION)
    demo.record(f"Rosa Almeida is admitted at {one.name}.")
    await two.read("Encounter?patient=rosa", seen=one.token)
    demo.record(f"Her record is seen at {two.name}.")
    await asyncio.sleep(pause_s)
    await _link(one, two, three, is_open=False)
    demo.record(f"The links of {one.name} are cut. Both hospitals go on.", "fault")
    version = await one.write(_allergy("low", "A rash after penicillin"))
    network.note_author(one.name, version)
    demo.record(f"{one.name} adds an allergy: a rash after penicillin.")
    version = await two.write(_allergy("high", "An anaphylaxis after penicillin"))
    network.note_author(two.name, version)
    demo.record(f"{two.name} adds it too: an anaphylaxis after penicillin.")
    seen = one.token, two.token
    await asyncio.sleep(pause_s)
    await _link(one, two, three, is_open=True)
    demo.record(f"The links are back. {three.name} shows both versions.", "recovery")
    await three.read(_ALLERGY, seen=seen[0])
    await three.read(_ALLERGY, seen=seen[1])
    siblings = (await three.read(f"{_ALLERGY}/$siblings"))["entry"]
    table = Table(
        "criticality", "note", "written", title="AllergyIntolerance, tagged as a conflict", title_justify="left"
    )
    for entry in siblings:
        resource = entry["resource"]
        table.add_row(resource["criticality"], resource["note"][0]["text"], resource["meta"]["lastUpdated"])
    demo.console.print(table)
    listed = (await three.read("AllergyIntolerance?_tag=conflict"))["total"]
    invariant((len(siblings), listed) == (2, 1), "both versions are kept, and listed", versions=len(siblings))
    network.note_versions(_ALLERGY, siblings)
    await asyncio.sleep(pause_s)
    return len(siblings)


async def _decide(demo: LiveDemo, network: DemoSites, sites: Sequence[_Hospital]) -> Sequence[str]:
    """Have a clinician resolve the conflict at one site, and return the note that each site then shows."""
    decider = sites[2]
    etag = (await decider.ask("GET", f"/fhir/{_ALLERGY}")).headers["etag"]
    version = await decider.write(_allergy("high", "A rash in 2019, an anaphylaxis in 2026"), If_Match=etag)
    network.note_author(decider.name, version)
    shown = [(await site.read(_ALLERGY, seen=decider.token))["note"][0]["text"] for site in sites]
    network.note_versions(_ALLERGY, [{"resource": version}])
    invariant(len({*shown}) == 1, "all sites agree", shown=shown)
    demo.record(f"A clinician at {decider.name} decides, and all three sites agree: {shown[0]}.", "recovery")
    return shown


async def _audit(console: Console, sites: Sequence[_Hospital]) -> tuple[Sequence[str], int, int]:
    """Show who has seen the record, and verify a site's audit trail, both intact and with one byte altered."""
    rows = []
    for site in sites:
        found = await site.read("AuditEvent?patient=Patient/rosa&_count=1000")
        events = [entry["resource"] for entry in found["entry"]]
        by_people = [each for each in events if each["agent"][0]["who"]["reference"].startswith("Practitioner/")]
        rows += [
            (each["recorded"], site.name, each["agent"][0]["who"]["reference"], each["subtype"][0]["code"])
            for each in by_people
        ]
    table = Table("time", "site", "who", "did", title="Who has seen or changed Rosa's record", title_justify="left")
    for row in sorted(rows):
        table.add_row(*row)
    console.print(table)
    site = sites[0]
    lines = (await site.ask("GET", "/audit/export")).content.splitlines()
    count, _, problem = verified(lines)
    invariant(not problem, "the trail is whole", problem=problem)
    console.print(f"The audit trail of {site.name} is verified: [green]{count} events as they were written.[/]")
    # It failed, if one believes this: one digit.
    altered = [*lines]
    altered[1] = altered[1].replace(b'"outcome":"0"', b'"outcome":"4"', 1)
    whole, _, problem = verified(altered)
    invariant(problem != "", "an altered byte is found", line=json.loads(lines[1])["id"])
    console.print(f"With one byte altered: [red]line {whole + 1}: {problem}[/]")
    return sorted({who for _, _, who, _ in rows}), count, whole + 1


async def _fetch(console: Console, hospital: _Hospital, clinic: _Hospital) -> int:
    """Match and import the patient at a separate server, and return the number of records."""
    await hospital.write(_ROSA | {"id": "rita", "name": [{"family": "Almeida", "given": ["Rita"]}]})
    await clinic.write(_ROSA | {"id": "1001"})
    console.print(f"\nRosa visits a clinic, which has its own server. `clinical match` asks {hospital.name}:")
    candidates = await _command(clinic, "match", "1001", "--from", f"{hospital.url}/fhir")
    for each in candidates:
        console.print(f"  {each['name']}, born {each['born']}: {each['grade']}")
    invariant([each["grade"] for each in candidates] == ["certain", "possible"], "her twin is not certain")
    fetch = ("import", "--from", candidates[0]["url"], "--source", "hospital", "--link", "1001")
    [report] = await _command(clinic, *fetch)
    [allergy] = (await clinic.read("AllergyIntolerance?patient=1001"))["entry"]
    console.print(f"`clinical import --from` fetches {report['loaded']} records, and links them to her.")
    console.print(f"The clinic now knows her allergy: [green]{allergy['resource']['note'][0]['text']}[/]")
    await hospital.write(_DENIAL)
    await _command(clinic, *fetch, exit_code=Denied.exit_code)
    console.print("She denies the clinic further access: [red]the next fetch is refused.[/]")
    given = await hospital.read(f"AuditEvent?patient=rosa&agent={_CLINIC}")
    taken = await clinic.read(f"AuditEvent?patient=1001&agent={_CLINIC}&subtype=transaction")
    invariant(given["total"] > 0 < taken["total"], "both sides audit the exchange")
    console.print(
        f"Both audit trails have the exchange: {given['total']} requests there, {taken['total']} writes here."
    )
    return int(report["loaded"])


async def _leave_conflict(demo: LiveDemo, sites: Sequence[_Hospital]) -> None:
    """Cause another conflict, for the viewer to resolve."""
    one, two, three = sites
    # A browser names no caller, so any denial would apply to the viewer.
    await one.write(_DENIAL | {"status": "inactive"})
    demo.record("Rosa withdraws her denial of the clinic.")
    await _link(one, two, three, is_open=False)
    await one.write(_ADMISSION | {"status": "finished"})
    await two.write(_ADMISSION | {"status": "onleave"})
    await _link(one, two, three, is_open=True)
    demo.record(f"During another cut, {one.name} discharges Rosa, and {two.name} puts her on leave.")
    demo.console.print(
        f"You decide: ropewalk clinical resolve Encounter/{_ADMISSION['id']} --url {one.url}", soft_wrap=True
    )


async def _command(clinic: _Hospital, *words: str, exit_code: int = 0) -> list[Json]:
    """Run `ropewalk clinical` as the clinic, without the user's credentials, and return its JSON lines."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith("ROPEWALK_")}
    command = [sys.executable, "-m", "ropewalk", "clinical", *words, "--url", clinic.url, "--who", _CLINIC, "--json"]
    done = await asyncio.to_thread(
        subprocess.run, command, env=environment, capture_output=True, timeout=2 * _ANSWER_S
    )
    invariant(done.returncode == exit_code, "the command ends as expected", words=words, errors=done.stderr[-500:])
    return [json.loads(line) for line in done.stdout.splitlines()]


async def _link(one: _Hospital, *others: _Hospital, is_open: bool) -> None:
    for other in others:
        await one.ask("PUT", f"/exchange/{other.name}", {"open": is_open})


def _allergy(criticality: str, note: str) -> Json:
    type_, id_ = _ALLERGY.split("/")
    return {
        "resourceType": type_,
        "id": id_,
        "clinicalStatus": {"coding": [{"system": _CLINICAL, "code": "active"}]},
        "criticality": criticality,
        "code": {"coding": [{"system": _SNOMED, "code": "91936005", "display": "Allergy to penicillin"}]},
        "patient": {"reference": "Patient/rosa"},
        "note": [{"text": note}],
    }
