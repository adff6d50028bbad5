"""`match` and `import --from` fetch one patient from a separate server, which gets only its own credential."""

import asyncio
import json
from base64 import b64decode, b64encode
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from threading import Thread

import pytest
from click.testing import CliRunner, Result

from ropewalk.systems.clinical.cli import clinical
from tests.systems.clinical.sites import Json, Site, consent, observation, open_site, patient
from tests.systems.clinical.test_access import attaching, binary, bundle, open_clinic
from tests.systems.clinical.test_matching import MARIA

pytestmark = pytest.mark.anyio

EVERYTHING = "Patient/1/$everything?_count=100"


async def run(site: Site, *words: object, **env: str) -> Result:
    arguments = [*map(str, words), "--url", site.url, "--json"]
    return await asyncio.to_thread(CliRunner().invoke, clinical, arguments, env=env, catch_exceptions=False)


def page(*resources: Json, next_: str = "") -> Json:
    links = [{"relation": "next", "url": next_}] if next_ else []
    return {
        "resourceType": "Bundle",
        "type": "searchset",
        "link": links,
        "entry": [{"resource": it} for it in resources],
    }


@contextmanager
def other_vendor(answers: dict[str, Json | int]) -> Iterator[tuple[str, list[str | None]]]:
    """Serve a resource or a status for each path. Yield the base URL, and the credentials that arrive."""
    credentials = []

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            credentials.append(self.headers["Authorization"])
            answer = answers.get(self.path.removeprefix("/r4").lstrip("/"), 404)
            self.send_response_only(answer if isinstance(answer, int) else 200)
            self.send_header("Retry-After", "0")
            self.end_headers()
            self.wfile.write(json.dumps(answer).encode())

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}/r4", credentials
        finally:
            server.shutdown()


async def test_two_secured_servers_exchange_a_patient_repeatedly(tmp_path: Path) -> None:
    async with open_clinic(tmp_path / "south") as south, open_clinic(tmp_path / "north") as north:
        scan = b64encode(bytes(range(256)) * 5_000).decode()
        records = [MARIA, attaching("d", "Binary/scan", "1"), binary("scan", data=scan), consent(denies="Device/1")]
        records += [observation(f"{number}") for number in range(120)]
        puts = [("PUT", f"{each['resourceType']}/{each['id']}", each) for each in records]
        await south.site.ask("POST", "/fhir", bundle("transaction", *puts), **south.clerk)
        await north.put(north.clerk, MARIA | {"id": "maria"})
        token = await south.key("north", "viewer", who="Organization/clinic")
        (tmp_path / "token").write_text(token["authorization"].split()[1] + "\r\n", encoding="utf-8-sig")
        login = ("--from-ca", tmp_path / "south/ca.pem", "--from-token-file", tmp_path / "token")
        env = {"ROPEWALK_API_KEY": north.clerk["authorization"].split()[1], "ROPEWALK_CA": f"{tmp_path}/north/ca.pem"}
        match = json.loads(
            (await run(north.site, "match", "maria", "--from", f"{south.site.url}/fhir", *login, **env)).stdout
        )
        assert match["grade"] == "certain"
        fetch = ("import", "--from", match["url"], "--source", "south", "--link", "maria", *login)

        async def fetched() -> tuple[int, int, int]:
            result = await run(north.site, *fetch, **env)
            assert result.exit_code == 0, result.output
            report, history = json.loads(result.stdout), await north.site.get("_history?_count=1000", **north.clerk)
            return report["loaded"], report["deleted"], len(history["entry"])

        *counts, versions = await fetched()
        assert (counts, await fetched()) == ([123, 0], (123, 0, versions))
        assert (await north.site.get("Binary/south.scan", **north.clerk))["data"] == scan
        await south.put(south.clerk, observation("0", status="cancelled"))
        await south.status(south.clerk, "Observation/1", "DELETE")
        assert await fetched() == (122, 1, versions + 2)
        assert (await north.site.get("Observation?patient=maria&status=final", **north.clerk))["total"] == 118
        given = await south.site.keys(
            "AuditEvent?patient=1&agent=Organization/clinic", **await south.key("a", "viewer", "auditor")
        )
        taken = await north.site.get(
            "AuditEvent?entity=Observation/south.0", **await north.key("a", "viewer", "auditor")
        )
        assert given
        assert b64decode(taken["entry"][0]["resource"]["entity"][-1]["query"]).decode() == f"import {match['url']}"
        await south.put(south.clerk, consent(denies="Organization/clinic"))
        for words, reason in ((fetch, "A consent of Patient/1 denies"), (fetch[:-2], "--from-token-file")):
            result = await run(north.site, *words, **env)
            assert (result.exit_code, reason in result.output) == (77, True)


async def test_a_download_that_fails_imports_nothing_and_leaks_no_credential() -> None:
    answers = {"Patient/1": patient(), "busy": 503, "moved": 302, "other": patient()}
    async with open_site() as site:
        with other_vendor(answers) as (base, received), other_vendor({}) as (elsewhere, leaked):
            for link, reason in (
                *((each, "gets no token") for each in (elsewhere, f"{base}0", f"{base}/../x", f"{base}/%2e%2e/x")),
                (f"{base}/{EVERYTHING}", "repeat"),
                ("expired", "404"),
                ("busy", "Try again"),
                ("moved", "Redirects"),
                ("other", "bundle"),
            ):
                answers[EVERYTHING] = page(observation("1"), next_=link)
                keys = {"ROPEWALK_API_KEY": "ours", "ROPEWALK_FROM_TOKEN": "theirs"}
                result = await run(site, "import", "--from", f"{base}/Patient/1", **keys)
                assert (result.exit_code > 0, reason in result.output) == (True, True), result.output
            assert ({*received}, leaked, await site.keys("_history")) == ({"Bearer theirs"}, [], [])
            await run(site, "import", "--from", f"{base}/Patient/1", ROPEWALK_API_KEY="ours")
            assert received[-1] is None


async def test_a_server_without_everything_is_searched_and_changes_no_local_record() -> None:
    long, answers = "e" * 88, {}
    types = [{"type": each, "searchParam": [{"name": "patient"}]} for each in ("Observation", "Goal")]
    async with open_site() as site:
        await site.put(patient())
        with other_vendor(answers) as (base, _):
            answers |= {
                "metadata": {"rest": [{"resource": types}]},
                "Patient/1": patient(
                    link=[{"type": "replaced-by", "other": {"reference": f"{site.url}/fhir/Patient/1"}}]
                ),
                "Observation?patient=1": page(
                    bundle("transaction", ("DELETE", "Patient?_id:not=0")) | {"id": "b"}, next_=f"{base}?page=2"
                ),
                "?page=2": page(observation(long, performer=[{"reference": f"{base}/Practitioner/{long}"}])),
                f"Practitioner/{long}": {"resourceType": "Practitioner", "id": long},
                "Goal?patient=1": 403,
            }
            result = await run(site, "import", "--from", f"{base}/Patient/1")
            report = json.loads(result.stdout)
            assert (result.exit_code, report["loaded"], report["refused"]) == (1, 4, [f"{base}/Goal answered 403."])
            assert len(await site.keys(f"{report['patient']}/$everything")) == 3
            assert (await site.get("Observation?patient=1"))["total"] == 0
            merge = {"link": [{"type": "replaced-by", "other": {"reference": "Patient/1"}}]}
            await site.ask("PATCH", f"/fhir/{report['patient']}", merge)
            await run(site, "import", "--from", f"{base}/Patient/1")
            assert (await site.get("Observation?patient=1"))["total"] == 1


async def test_a_us_core_server_is_searched_by_category_and_status_and_gaps_are_reported():
    types = [{"type": each, "searchParam": [{"name": "patient"}]} for each in ("Observation", "CareTeam")]
    search = "Observation?patient=1&category="
    statuses = "registered,preliminary,final,amended,corrected,cancelled,entered-in-error,unknown"
    answers = {
        "metadata": {"rest": [{"resource": types}]},
        "Patient/1": patient(),
        EVERYTHING: 403,
        "Observation?patient=1": 400,
        f"{search}laboratory": page(observation("potassium")),
        f"{search}vital-signs": 400,
        f"Observation?status={statuses}&patient=1&category=vital-signs": page(observation("pulse")),
        f"{search}exam": page(observation("pulse")),
        "CareTeam?patient=1": page(),
        "CareTeam?patient=1&status=active": page({"resourceType": "CareTeam", "id": "1"}),
    }
    async with open_site() as site:
        with other_vendor(answers) as (base, _):
            result = await run(site, "import", "--from", f"{base}/Patient/1")
            assert (result.exit_code, json.loads(result.stdout)["loaded"]) == (0, 4)
            assert "only these were copied: laboratory, vital-signs, exam." in result.output
            answers |= {f"{search}laboratory": 400, f"{search}survey": 403}
            result = await run(site, "import", "--from", f"{base}/Patient/1")
            missing = [each.split()[4] for each in json.loads(result.stdout)["refused"]]
            assert (result.exit_code, missing) == (1, ["laboratory", "survey"])


async def test_a_link_needs_a_certain_match_or_a_flag_and_has_one_survivor() -> None:
    async with open_site() as south, open_site() as north:
        await south.put(MARIA)
        await north.put(MARIA | {"id": "maria"})
        await north.put(MARIA | {"id": "twin", "name": [{"given": ["Ines"]}]})
        await run(north, "match", "maria", "--from", f"{south.url}/fhir")
        query = b64encode(f"match {south.url}/fhir".encode()).decode()
        assert query in str(await north.get("AuditEvent?patient=maria"))
        fetch = ("import", "--from", f"{south.url}/fhir/Patient/1", "--link")
        assert "--same-person" in (await run(north, *fetch, "twin")).output
        assert len(await north.keys("Patient")) == 2
        for flags in (["--same-person"], []):
            assert (await run(north, *fetch, "twin", *flags)).exit_code == 0
        assert "already merged into Patient/twin" in (await run(north, *fetch, "maria", "--same-person")).output


async def test_local_edits_outlast_changes_and_deletions_at_the_source() -> None:
    async with open_site() as south, open_site() as north:
        for each in (patient(), *map(observation, "abcd")):
            await south.put(each)
        fetch = ("import", "--from", f"{south.url}/fhir/Patient/1", "--source", "s")
        await run(north, *fetch)
        for with_meta, without_meta in ("ac", "bd"):
            await north.ask("PATCH", f"/fhir/Observation/s.{with_meta}", {"status": "amended"})
            await north.put(observation(f"s.{without_meta}", about="s.1", status="amended"))
        assert (await run(north, *fetch)).exit_code == 0
        for changed, deleted in ("ab", "cd"):
            await south.put(observation(changed, status="cancelled"))
            await south.ask("DELETE", f"/fhir/Observation/{deleted}")
        result = await run(north, *fetch)
        assert (result.exit_code, result.stdout.count("edited")) == (1, 4)
        assert len(await north.keys("Observation?status=amended")) == 4
        assert (await run(north, *fetch, "--replace")).exit_code == 0
        assert [each["resource"]["status"] for each in (await north.get("Observation"))["entry"]] == ["cancelled"] * 2
