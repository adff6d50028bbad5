"""Sites under access control."""

import asyncio

import pytest

from ropewalk.errors import Rejected
from ropewalk.net.security.certificates import create_certificates
from ropewalk.replication.sites.service import at_site
from ropewalk.systems.clinical.service import clinical_with
from tests.access.secured import access_folder, problem, secured
from tests.support.waiting import Wait

pytestmark = pytest.mark.anyio


async def test_a_site_with_peers_and_without_signatures_does_not_start(tmp_path) -> None:
    async with secured(at_site(clinical_with(), "north", secret=""), tmp_path) as north:
        with pytest.raises(Rejected, match="only signed changes"):
            async with secured(at_site(clinical_with(), "south", peers=[north.url], secret=""), tmp_path):
                pass


async def test_sites_with_their_own_access_folders_exchange_changes_over_tls(tmp_path, monkeypatch) -> None:
    create_certificates(tmp_path / "sites", ["north", "south"])
    monkeypatch.setenv("ROPEWALK_CA", str(access_folder(tmp_path / "north") / "ca.pem"))

    def site(name: str, *peers: str):
        service = at_site(clinical_with(), name, peers=peers, secret="", certificate=tmp_path / "sites")
        return secured(service, tmp_path / name)

    async with site("north") as north, site("south", north.url) as south:
        assert problem(await north.http.post("/changes/ask", headers=north.admin)) == (403, "no_proof")
        keys = {each: await each.key("clerk", "client", **{"as": "Practitioner/1"}) for each in (north, south)}
        for id_, here, there in (("1", north, south), ("2", south, north)):
            path, patient = f"/fhir/Patient/{id_}", {"resourceType": "Patient", "id": id_}
            (await here.http.put(path, json=patient, headers=keys[here])).raise_for_status()
            async with asyncio.timeout(60):
                wait = Wait()
                while (await there.http.get(path, headers=keys[there])).status_code != 200:
                    await wait.pause()
