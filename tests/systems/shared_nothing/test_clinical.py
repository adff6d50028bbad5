"""Three clinical sites on machines that share only each other's public keys."""

import re
from contextlib import ExitStack

from tests.support import patient_httpx as httpx
from tests.systems.clinical.sites import CLERK, consent, observation, patient
from tests.systems.shared_nothing.machines import HOSTS, Machine, Server, through_replacements

NAMES = ("north", "south", "west")
STRONG = {"Ropewalk-Consistency": "strong"}
SCAN = bytes(range(256)) * 4_000


def write(site, number):
    entry = {"resource": observation(f"{number}"), "request": {"method": "PUT", "url": f"Observation/{number}"}}
    site.post("/fhir", {"resourceType": "Bundle", "type": "transaction", "entry": [entry]})
    # North has created the patient, so it decides this write, also on its new machine.
    site.ask("PUT", "/fhir/Patient/1", patient(multipleBirthInteger=number + 1), headers=STRONG)


def read(site, count):
    assert site.get("/fhir/Observation?patient=1", headers=STRONG)["total"] == count
    assert site.get("/fhir/Patient/1")["multipleBirthInteger"] == count
    assert len(site.get("/fhir/Patient/1/_history")["entry"]) == count + 1
    assert site.get("/fhir/Patient/1/$everything?_type=Observation")["total"] == count
    assert site.ask("GET", "/fhir/Binary/scan", headers={"Accept": "image/png"}).content == SCAN
    assert site.http.get(f"{site.url}/fhir/Patient/1", headers={"Ropewalk-Who": "Practitioner/9"}).status_code == 403
    started = site.ask("GET", "/fhir/$export?_type=Observation", headers={"Prefer": "respond-async"})
    job = started.headers["content-location"].removeprefix(site.url)
    site.wait_for(job, "transactionTime")
    assert len(site.ask("GET", f"{job}/1.Observation.ndjson").text.splitlines()) == count


def test_clinical_survives_the_replacement_of_every_machine(tmp_path):
    def start(site):
        site.start("clinical", "--site", site.name, "--peer", sites[sites.index(site) - 1].url)

    def incomplete(site):
        code, output = operator.attempt(
            "clinical", "audit", "who", 1, "--who", "Practitioner/clerk", "--url", site.url
        )
        return code, re.findall(r"The audit trail of (\w+) is incomplete", output)

    def replace(site):
        site.kill()
        site.wipe()
        start(site)
        site.wait_healthy()
        site.get("/fhir/Patient", headers=STRONG)
        assert incomplete(site) == (1, [*NAMES[: sites.index(site) + 1]])

    with httpx.Client(headers=CLERK) as http, ExitStack() as stack:
        operator = Machine(tmp_path / "operator")
        known, *keys = re.findall("^ROPEWALK_[A-Z_]+=(.*)", operator.run("sites", "keys", *NAMES), re.MULTILINE)
        sites = [Server(tmp_path / name, host, http) for name, host in zip(NAMES, HOSTS, strict=True)]
        for site, key in zip(sites, keys, strict=True):
            site.environment |= {"ROPEWALK_KNOWN_SITES": known, "ROPEWALK_SITE_KEY": key}
            stack.callback(site.kill)
            start(site)
        for site in sites:
            site.wait_healthy()
        sites[0].ask("PUT", "/fhir/Patient/1", patient())
        sites[1].ask("PUT", "/fhir/Consent/1", consent(denies="Practitioner/9"))
        sites[2].ask("PUT", "/fhir/Binary/scan", content=SCAN, headers={"Content-Type": "image/png"})
        through_replacements(sites, replace, write, read)
