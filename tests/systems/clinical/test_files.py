"""Records of strangers are accepted, and come back with the same content to the last digit."""

import asyncio
from typing import Any

from ropewalk.systems.clinical.fhir.codec import read
from ropewalk.systems.clinical.site.unsupported import INSTRUCTIONS
from tests.systems.clinical.shared import CLINICAL
from tests.systems.clinical.sites import WAIT, open_site

SERVERS = ("versionId", "lastUpdated")


def without_servers_own(resource: dict[str, Any]) -> dict[str, Any]:
    """Return a resource without its id and what the server says of it in `meta`."""
    meta = {name: value for name, value in resource.get("meta", {}).items() if name not in SERVERS}
    return {name: value for name, value in resource.items() if name not in ("id", "meta")} | {"meta": meta}


def test_official_examples_come_back_equal() -> None:
    async def main() -> None:
        files = sorted(path for name in ("r4-examples", "r4-bundles") for path in (CLINICAL / name).glob("*.json"))
        assert len(files) > 200
        async with open_site() as site:
            for path in files:
                body = path.read_bytes()
                sent = read(body)
                url = f"{site.url}/fhir/{sent['resourceType']}"
                created = await site.http.post(url, content=body, headers=WAIT)
                if sent["resourceType"] in INSTRUCTIONS and not created.is_success:
                    assert {each["code"] for each in created.json()["issue"]} == {"not-supported"}, path.name
                    continue
                assert created.is_success, (path.name, created.text)
                found = await site.http.get(created.headers["location"])
                assert without_servers_own(read(found.content)) == without_servers_own(sent), path.name

    asyncio.run(main())


def test_the_records_of_whole_patients_are_loaded_in_one_transaction_each() -> None:
    async def main() -> None:
        files = sorted((CLINICAL / "synthea-r4").glob("*.json"), key=lambda path: "practitioner" not in path.name)
        async with open_site() as site:
            for path in files:
                sent = read(path.read_bytes())
                answer = await site.http.post(f"{site.url}/fhir", content=path.read_bytes(), headers=WAIT)
                assert answer.is_success, (path.name, answer.text)
                statuses = {entry["response"]["status"][:3] for entry in answer.json()["entry"]}
                assert (statuses, len(answer.json()["entry"])) == ({"201"}, len(sent["entry"]))
            patients = await site.keys("Patient")
            assert len(patients) == len(files) - 1
            everything = await site.get(f"{patients[0]}/$everything")
            assert everything["total"] > 50

    asyncio.run(main())
