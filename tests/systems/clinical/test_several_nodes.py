"""Every node of a site serves the requests that need the search index."""

import asyncio
import gzip
import json
from collections.abc import AsyncIterator
from http import HTTPStatus
from itertools import product
from pathlib import Path

import pytest

from ropewalk.net.security.local_key import LOCAL_KEY_HEADER, own_key
from ropewalk.replication.sites import at_site
from ropewalk.storage.local.shared_memory import SharedMemory
from ropewalk.storage.urls import open_engine
from ropewalk.systems.clinical.service import clinical_with
from tests.access.secured import secured
from tests.support import patient_httpx as httpx
from tests.support.waiting import Wait
from tests.systems.clinical.sites import WAIT, Site, consent, keys_in, link_in, observation, open_site, patient

pytestmark = pytest.mark.anyio


async def drain(http: httpx.AsyncClient, url: str, headers: dict[str, str]) -> None:
    """Keep the balancer from moving the index to a node, and wait until that node answers searches."""
    async with asyncio.timeout(120):
        wait = Wait()
        while True:
            members = (await http.get(f"{url}/cluster", headers=headers)).json()["members"]
            [own] = [each for each in members if each["url"] == url]
            if own["drained"] and not any(each["leads"] for each in own["partitions"]):
                break
            await http.post(f"{url}/cluster/drain", json={"node": own["name"]}, headers=headers)
            await wait.pause()
        wait = Wait()
        while not (await http.get(f"{url}/conflicts", headers=headers)).is_success:
            await wait.pause()


@pytest.fixture
async def nodes() -> AsyncIterator[tuple[Site, Site]]:
    shared = SharedMemory()
    async with open_site(engine=shared.engine()) as owner, open_site(engine=shared.engine()) as other:
        await drain(other.http, other.url, WAIT)
        yield owner, other


async def test_a_search_is_paged_across_nodes_and_audited_once(nodes: tuple[Site, Site]) -> None:
    owner, other = nodes
    for resource in (patient("1"), patient("2"), observation("pulse")):
        await other.put(resource)
    page = await other.get("Patient?_count=1&_sort=_id", Ropewalk_Who="Practitioner/7")
    rest = await owner.keys(link_in(page, "next").removeprefix(f"{other.url}/fhir/"))
    assert (keys_in(page), rest) == (["Patient/1"], ["Patient/2"])
    assert len(await other.keys("AuditEvent?agent=Practitioner/7")) == 1
    assert await other.keys("Patient/1/Observation") == ["Observation/pulse"]
    assert {*await other.keys("Patient/1/$everything")} == {"Patient/1", "Observation/pulse"}
    assert "soon" in await other.refused(HTTPStatus.BAD_REQUEST, "GET", "Patient?birthdate=soon")


async def test_the_local_key_of_the_node_that_is_asked_passes_a_denial(
    nodes: tuple[Site, Site], monkeypatch: pytest.MonkeyPatch
) -> None:
    _, other = nodes
    for resource in (patient(), consent(denies="Practitioner/7")):
        await other.put(resource)
    batch = {"resourceType": "Bundle", "type": "batch", "entry": [{"request": {"method": "GET", "url": "Patient"}}]}
    # The index's node has another key.
    monkeypatch.setattr("ropewalk.http.operation_relay._CREDENTIALS", (LOCAL_KEY_HEADER.lower().encode(),))
    for key, who, total in ((own_key(), "", 1), ("guess", "", 0), (own_key(), "Practitioner/7", 0)):
        headers = {LOCAL_KEY_HEADER: key, "Ropewalk_Who": who}
        [entry] = (await other.ask("POST", "/fhir", batch, **headers)).json()["entry"]
        assert (await other.get("Patient", **headers))["total"] == entry["resource"]["total"] == total
        await other.ask("GET", "/fhir/Patient/1", status=200 if total else 403, **headers)


async def test_conditional_creates_at_all_nodes_create_one_record(nodes: tuple[Site, Site]) -> None:
    ada = {"resourceType": "Patient", "identifier": [{"value": "17"}]}
    entry = {"resource": ada, "request": {"method": "POST", "url": "Patient", "ifNoneExist": "identifier=17"}}

    async def create(node: Site, how: str) -> int:
        if how == "alone":
            return (await node.ask("POST", "/fhir/Patient", ada, If_None_Exist="identifier=17")).status_code
        body = gzip.compress(json.dumps({"resourceType": "Bundle", "type": how, "entry": [entry]}).encode())
        response = await node.http.post(f"{node.url}/fhir", content=body, headers=WAIT | {"Content-Encoding": "gzip"})
        return int(response.json()["entry"][0]["response"]["status"][:3])

    statuses = await asyncio.gather(
        *(create(node, how) for node in nodes for how in ("alone", "batch", "transaction"))
    )
    assert sorted(statuses) == [200] * 5 + [201]
    await nodes[1].ask("DELETE", "/fhir/Patient?identifier=17")
    assert await nodes[1].keys("Patient") == []


async def test_an_export_is_served_by_another_node(nodes: tuple[Site, Site]) -> None:
    _, other = nodes
    await other.put(patient())
    url = (await other.ask("GET", "/fhir/$export", Prefer="respond-async")).headers["content-location"]
    async with asyncio.timeout(120):
        wait = Wait()
        while (status := await other.ask("GET", url)).status_code == HTTPStatus.ACCEPTED:
            await wait.pause()
    [file] = status.json()["output"]
    assert file["url"].startswith(other.url)
    assert (await other.ask("GET", file["url"])).json()["id"] == "1"


async def test_a_limited_caller_stays_limited_at_another_node(tmp_path: Path) -> None:
    shared, services = SharedMemory(), [at_site(clinical_with(), "north", secret="shared") for _ in range(2)]
    async with (
        secured(services[0], tmp_path, shared.engine()),
        secured(services[1], tmp_path, shared.engine()) as other,
    ):
        doctor = await other.key("doctor", "admin", **{"as": "Practitioner/7"}) | WAIT
        portal = await other.key("portal", "client", only={"patient": "1"}, **{"as": "Patient/1"}) | WAIT
        await drain(other.http, other.url, doctor)
        for id_ in "12":
            await other.http.put(f"/fhir/Patient/{id_}", json=patient(id_), headers=doctor)
        assert keys_in((await other.http.get("/fhir/Patient", headers=portal)).json()) == ["Patient/1"]
        assert (await other.http.get("/fhir/Patient")).status_code == HTTPStatus.UNAUTHORIZED
        panel = await services[1].panel(other.nodes[services[1].name])
        assert panel.facts[0].value == "2"


@pytest.mark.parametrize("path", ["Observation?_count=1", "Patient/1/$everything?_count=2"])
async def test_a_cursor_survives_a_restart_but_is_refused_by_another_index(path: str, tmp_path: Path) -> None:
    engine = f"sqlite:{tmp_path}/data"
    async with open_site(engine=open_engine(engine), index=tmp_path / "first.db") as site:
        await site.put(patient())
        for id_ in "za":
            await site.put(observation(id_))
            page = await site.get(path)
        link = link_in(page, "next").removeprefix(f"{site.url}/fhir/")
    async with open_site(engine=open_engine(engine), index=tmp_path / "first.db") as site:
        assert await site.keys(link) == ["Observation/a"]
    async with open_site(engine=open_engine(engine), index=tmp_path / "second.db") as site:
        assert "first page" in await site.refused(HTTPStatus.GONE, "GET", link)


async def test_every_write_resolves_a_patient_with_one_match_and_refuses_others(nodes: tuple[Site, Site]) -> None:
    for id_, value in (("1", "one"), ("2", "two"), ("3", "two")):
        await nodes[0].put(patient(id_, identifier=[{"value": value}]))
    writes = ("PUT Observation/o", "POST Observation", "PATCH Observation/o", "PUT Observation?_id=o")
    for node, (method, path) in product(nodes, map(str.split, writes)):
        one, *others = (
            observation("o", subject={"reference": f"Patient?identifier={it}"}) for it in ("one", "two", "no")
        )
        assert (await node.ask(method, f"/fhir/{path}", one)).json()["subject"] == {"reference": "Patient/1"}
        for each in others:
            assert "exactly one match" in await node.refused(422, method, path, each)
