"""Clinical exchange under access control: who asks, SMART scopes, and the limit to one patient."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from ropewalk.replication.sites.service import at_site
from ropewalk.systems.clinical.fhir.validation import check
from ropewalk.systems.clinical.service import clinical_with
from tests.access.issuer import Issuer, open_issuer
from tests.access.secured import Secured, access_folder, secured
from tests.support.waiting import Wait
from tests.systems.clinical.sites import Json, Site, consent, document, keys_in, observation, patient

pytestmark = pytest.mark.anyio

DOCTOR = {"performer": [{"reference": "Practitioner/1"}]}
ROSA = {"reference": "Patient/rosa"}


def binary(id_: str, **more: object) -> Json:
    return {"resourceType": "Binary", "id": id_, "contentType": "text/plain", "data": "AAAA", **more}


def attaching(id_: str, file: str, about: str) -> Json:
    return document(id_, subject={"reference": f"Patient/{about}"}, content=[{"attachment": {"url": file}}])


def bundle(type_: str, *requests: tuple) -> Json:
    entries = [
        {"request": {"method": method, "url": url}} | ({"resource": body[0]} if body else {})
        for method, url, *body in requests
    ]
    return {"resourceType": "Bundle", "type": type_, "entry": entries}


RECORDS = [
    patient("rosa", name=[{"family": "Holt"}]),
    patient("omar", name=[{"family": "Holt"}], extension=[{"url": "urn:mother", "valueReference": ROSA}]),
    {"resourceType": "Practitioner", "id": "1"},
    observation("own", about="rosa", hasMember=[{"reference": "Observation/other"}], **DOCTOR),
    observation("other", about="omar", **DOCTOR),
    observation("both", about="omar", performer=[ROSA]),
    observation("unlinked", subject={"display": "Omar"}),
    observation("remote", subject={"reference": "https://other.example/fhir/Patient/omar"}, performer=[ROSA]),
    observation("named", subject={"display": "Omar"}, performer=[ROSA]),
    observation("moved", about="omar"),
    observation("moved", about="rosa"),
    *(each for name in ("rosa", "omar") for each in (binary(name), attaching(name, f"Binary/{name}", name))),
    binary("loose"),
]


class Clinic:
    def __init__(self, node: Secured, issuer: Issuer) -> None:
        self.node, self.issuer, self.site = node, issuer, Site(node.url, node.http)

    def token(self, scope: str, **claims: object) -> dict[str, str]:
        return self.issuer.bearer(**{"scope": f"openid {scope}", "fhirUser": "Practitioner/1", **claims})

    async def key(self, name: str, *roles: str, who: str = "Practitioner/1", **more: object) -> dict[str, str]:
        return await self.node.key(name, *roles, **{"as": who}, **more)

    async def status(self, headers: dict, path: str, method: str = "GET", body: object = None) -> int:
        return (await self.node.http.request(method, f"/fhir/{path}", json=body, headers=headers)).status_code

    async def put(self, headers: dict, resource: Json) -> int:
        return await self.status(headers, f"{resource['resourceType']}/{resource['id']}", "PUT", resource)

    async def export(self, headers: dict, path: str) -> tuple[str, Json]:
        url = (await self.site.ask("GET", f"/fhir/{path}", **headers)).headers["content-location"]
        async with asyncio.timeout(60):
            wait = Wait()
            while (response := await self.site.ask("GET", url, **headers)).status_code == 202:
                await wait.pause()
        return url, response.json()


@asynccontextmanager
async def open_clinic(folder: Path, oidc: str = 'fhir_needs = "scope"', **settings: str) -> AsyncIterator[Clinic]:
    async with (
        open_issuer() as issuer,
        secured(
            at_site(clinical_with(), "north", secret=""), access_folder(folder, issuer.settings(oidc), **settings)
        ) as node,
    ):
        clinic = Clinic(node, issuer)
        clinic.clerk = await clinic.key("clerk", "client", who="Practitioner/clerk")
        for each in RECORDS:
            await clinic.site.put(each, **clinic.clerk)
        yield clinic


async def test_a_scope_to_update_without_one_to_read_confirms_no_guess(tmp_path) -> None:
    async with open_clinic(tmp_path) as clinic:
        site, writer, guess = clinic.site, clinic.token("user/Patient.u"), RECORDS[0]
        entry = {"resource": guess, "request": {"method": "PUT", "url": "Patient/rosa"}}
        comparison = await site.ask("POST", "/fhir/$check-import", {"entry": [entry]}, **writer)
        assert comparison.json()["entry"][0]["response"]["status"] == "409 Conflict"
        retried = {"Idempotency_Key": "once", **writer}
        callers = clinic.clerk, writer, writer, retried, retried
        assert [(await site.put(guess, **each)).json()["meta"]["versionId"][0] for each in callers] == [*"12344"]


async def test_a_caller_limited_to_a_patient_sees_no_other(tmp_path) -> None:
    async with open_clinic(tmp_path) as clinic:
        site = clinic.site
        await site.put(consent(about="omar", denies="Practitioner/1"), **clinic.clerk)
        [_, first] = (await site.get("Observation/moved/_history", **clinic.clerk))["entry"]
        for rosa in (
            clinic.token("patient/*.rs", patient="rosa"),
            clinic.token("user/*.read", fhirUser="https://north.example/fhir/Patient/rosa"),
            await clinic.key("portal", "viewer", who="Patient/rosa"),
            clinic.token("patient/*.rs", patient="rosa", fhirUser=None, sub="app"),
            await clinic.key("rosa", "viewer", only={"patient": "rosa"}),
        ):
            for path in ("Patient/rosa", "Observation/own", "Practitioner/1", "Binary/rosa"):
                assert await clinic.status(rosa, path) == 200, path
            for path in (
                *("Patient/omar", "Patient/omar/_history", "Patient/omar/$siblings", "Patient/omar/$everything"),
                *("Observation/other", "Observation/both", "Observation/unlinked", "Binary/omar", "Binary/loose"),
                *("Observation/remote", "Observation/named"),
                f"Observation/moved/_history/{first['resource']['meta']['versionId']}",
            ):
                absent = path.replace("omar", "none")
                told = await site.refused(404, "GET", path, **rosa)
                assert told.replace("omar", "none") == await site.refused(404, "GET", absent, **rosa)
            for path in (
                "_history",
                "Observation/_history",
                "AuditEvent",
                "AuditEvent/trail-north-1",
                "../conflicts",
            ):
                assert await clinic.status(rosa, path) == 403, path
            assert await clinic.put(rosa, patient("rosa")) == 403
            own = ["Observation/moved", "Observation/own"]
            for path, keys, total in (
                ("Patient?family=holt", ["Patient/rosa"], 1),
                ("Observation?_sort=date", own, 2),
                ("Observation?_summary=count", [], 2),
                ("Observation?patient=omar", [], 0),
                ("Patient/omar/Observation", [], 0),
                ("Observation?_id=own&_include=*", ["Observation/own", "Patient/rosa", "Practitioner/1"], 1),
                ("Practitioner?_revinclude=Observation:performer", ["Observation/own", "Practitioner/1"], 1),
                ("Practitioner?_has:Observation:performer:_id=other", [], 0),
                ("Observation?has-member:Observation.status=final", [], 0),
                ("Observation?patient.family=holt", own, 2),
                ("DocumentReference/$docref?patient=omar", [], 0),
                ("DocumentReference/$docref?patient=rosa", ["DocumentReference/rosa"], 1),
                ("Observation/moved/_history", ["Observation/moved"], None),
                (
                    "Patient/rosa/$everything",
                    ["Binary/rosa", "DocumentReference/rosa", *own, "Patient/rosa", "Practitioner/1"],
                    6,
                ),
            ):
                found = await site.get(path, **rosa)
                assert (sorted(keys_in(found)), found.get("total")) == (keys, total), path
            requests = ("GET", "Patient/rosa"), ("GET", "Patient/omar"), ("DELETE", "Observation/own")
            entries = (await site.ask("POST", "/fhir", bundle("batch", *requests), **rosa)).json()["entry"]
            assert [each["response"]["status"][:3] for each in entries] == ["200", "404", "403"]
            await site.refused(403, "POST", "", bundle("transaction", *requests), **rosa)
            url, manifest = await clinic.export(rosa, "$export")
            files = [(await site.ask("GET", each["url"], **rosa)).text for each in manifest["output"]]
            assert sum(each.count("\n") for each in files) == 6
            assert "omar" not in "".join(files).lower()
            assert manifest["error"] == []
            await site.ask("DELETE", url, **rosa)


async def test_a_caller_limited_to_a_patient_changes_only_their_records(tmp_path) -> None:
    async with open_clinic(tmp_path) as clinic:
        rosa = clinic.token("patient/*.cruds", patient="rosa")
        for resource, status in (
            (observation("new", about="rosa"), 201),
            (patient("rosa"), 200),
            (binary("new", securityContext=ROSA), 201),
            (attaching("new", "Binary/new", "rosa"), 201),
            (observation("own", about="omar"), 403),
            (observation("more", about="rosa", performer=[{"reference": "Patient/omar"}]), 403),
            (observation("other", about="rosa"), 404),
            (observation("more", subject={"reference": "https://a.example/Patient/omar"}, performer=[ROSA]), 403),
            (observation("more", subject={"identifier": {"value": "17"}}, performer=[ROSA]), 403),
            (observation("more", about="rosa", focus=[{"reference": "https://a.example/Patient/omar"}]), 403),
            (observation("remote", about="rosa"), 404),
            (patient("new"), 403),
            (patient("rosa", link=[{"other": {"reference": "Patient/omar"}, "type": "seealso"}]), 403),
            ({"resourceType": "Practitioner", "id": "1"}, 403),
            (binary("more"), 403),
            (binary("more", securityContext={"reference": "DocumentReference/omar"}), 403),
            *((attaching("more", f"Binary/{each}", "rosa"), 403) for each in ("omar", "loose", "future")),
        ):
            assert await clinic.put(rosa, resource) == status, resource
        move = [{"op": "replace", "path": "/subject/reference", "value": "Patient/omar"}]
        assert await clinic.status(rosa, "Observation/own", "PATCH", move) == 403
        assert await clinic.status(rosa, "Observation/other", "PATCH", [{"op": "remove", "path": "/x"}]) == 404
        assert await clinic.status(rosa, "Observation/other", "DELETE") == 404
        assert await clinic.status(rosa, "Observation?_id=other", "DELETE") == 204
        both = [("PUT", f"Observation/{each}2", observation(f"{each}2", about=each)) for each in ("rosa", "omar")]
        assert await clinic.status(rosa, "", "POST", bundle("transaction", *both)) == 403
        assert await clinic.status(rosa, "Observation/rosa2") == 404
        assert await clinic.status(rosa, "Observation/own", "DELETE") == 204
        assert (await clinic.site.get("Observation/other", **clinic.clerk))["meta"]["versionId"].startswith("1-")


async def test_scopes_grant_only_their_types_and_interactions(tmp_path) -> None:
    async with open_clinic(tmp_path) as clinic:
        site, token, new = clinic.site, clinic.token, observation("new")
        for scope, method, path, body, status in (
            ("user/Observation.r", "GET", "Observation/other", None, 200),
            ("user/Observation.r", "GET", "Observation", None, 403),
            ("user/Observation.s", "GET", "Observation/other", None, 403),
            ("user/Observation.rs", "GET", "Patient/rosa", None, 403),
            ("user/Observation.rs", "GET", "Observation?patient.family=holt", None, 403),
            ("user/Observation.rs", "GET", "Observation/_history", None, 200),
            ("user/Observation.rs", "GET", "_history", None, 403),
            ("user/Observation.rs", "GET", "$export?_type=Patient", None, 403),
            ("user/Observation.rs?category=laboratory", "GET", "Observation/other", None, 403),
            ("user/Observation.sr", "GET", "Observation/other", None, 403),
            ("patient/*.rs", "GET", "Patient/rosa", None, 401),
            ("profile", "GET", "Patient/rosa", None, 403),
            ("system/*.*", "GET", "../exchange", None, 403),
            ("system/*.*", "GET", "AuditEvent", None, 403),
            ("system/*.*", "POST", "$expunge?expungePreviousVersions=true", None, 403),
            ("user/Observation.c", "PUT", "Observation/new", new, 403),
            ("user/Observation.c", "POST", "Observation", new, 201),
            ("user/Observation.write", "PUT", "Observation/new", new, 201),
            ("user/Observation.write", "DELETE", "Observation?_id=new", None, 403),
            ("user/Observation.write", "PATCH", "Observation/new", [], 403),
            ("user/Observation.c", "POST", "", bundle("transaction", ("DELETE", "Observation/new")), 403),
        ):
            assert await clinic.status(token(scope), path, method, body) == status, (scope, path)
        assert await clinic.status(token("user/*.rs", patient="rosa"), "Patient/omar") == 200
        assert await clinic.status(token("user/*.rs", fhirUser="RelatedPerson/1"), "Patient/omar") == 401
        assert await clinic.put(token("user/*.cruds", roles=["viewer"]), new) == 403
        assert await clinic.put(token("user/*.rs", roles=["client"]), new) == 403
        narrow = token("system/Observation.rs")
        assert await site.keys("Observation?_id=other&_include=*", **narrow) == ["Observation/other"]
        assert await site.keys("Patient/rosa/$everything", **token("user/Patient.rs")) == [
            "Patient/rosa",
            "Patient/omar",
        ]
        url, manifest = await clinic.export(narrow, "$export")
        [file] = manifest["output"]
        await site.ask("GET", file["url"], status=200, **narrow)
        await site.ask("GET", file["url"], status=403, **token("system/Patient.rs"))
        await site.ask("GET", file["url"], status=401)
        await site.ask("GET", url, status=404, **token("system/*.rs", sub="other"))

        smart = await site.get(".well-known/smart-configuration")
        assert smart["token_endpoint"] == f"{clinic.issuer.url}/token"
        assert "permission-v2" in smart["capabilities"]
        statement = await site.get("metadata")
        assert statement["rest"][0]["security"]["service"][0]["coding"][0]["code"] == "SMART-on-FHIR"
        assert check(statement, "CapabilityStatement") == []


async def test_no_header_gets_past_a_consent(tmp_path) -> None:
    async with open_clinic(tmp_path) as clinic:
        site, node, denial = clinic.site, clinic.node, consent(about="rosa", denies="Practitioner/1")
        denial["provision"]["provision"][0]["purpose"] = [{"code": "TREAT"}]
        await site.put(denial, **clinic.clerk)
        doctor, proxy = await clinic.key("doctor", "client"), await node.key("gate", "proxy", "viewer")
        for headers in (
            {},
            {"ropewalk-who": "Practitioner/2"},
            *({"ropewalk-why": e} for e in ("HOPERAT", "ETREAT")),
        ):
            for path in ("Patient/rosa", "Patient/rosa/$everything"):
                await site.refused(403, "GET", path, **doctor | headers)
            if "ETREAT" in headers.values():
                await site.refused(403, "GET", "Observation?patient=rosa", **doctor | headers)
            else:
                assert await site.suppresses("Observation?patient=rosa", **doctor | headers)
                writes = [await site.put(observation("guess", about="rosa"), **doctor | headers) for _ in range(2)]
                assert writes[0].headers["etag"] != writes[1].headers["etag"]
        assert "Observation/own" not in await site.keys("Observation/_history", ropewalk_why="HOPERAT", **doctor)
        for nameless in (node.admin, proxy):
            assert "who asks" in await site.refused(403, "GET", "Practitioner/1", Ropewalk_Who="", **nameless)
        await site.refused(403, "GET", "Patient/rosa", ropewalk_who="Practitioner/1", **proxy)
        await site.get("Patient/rosa", ropewalk_who="Practitioner/1", ropewalk_why="HOPERAT", **proxy)
        await site.get("Patient/rosa", ropewalk_why="ETREAT", **await clinic.key("er", "viewer", "emergency"))
        auditor = await node.key("auditor", "auditor")
        [review] = (await site.ask("GET", "/audit/emergencies", **auditor)).json()
        assert review["who"] == "Practitioner/1"
        assert "Practitioner/2" not in (await site.ask("GET", "/audit/export", **auditor)).text

        seal = (await site.ask("GET", "/audit/seal", **auditor)).json()
        for headers in ({}, {"authorization": "Bearer rwk_wrong"}, clinic.token("user/*.rs", exp=1)):
            for method, path in (("GET", "Patient/rosa"), ("POST", "Patient/rosa"), ("GET", "a/b/c/d/e")):
                await site.refused(401, method, path, **headers)
        assert (await site.ask("GET", "/audit/seal", **auditor)).json() == seal


async def test_a_token_needs_a_scope_and_for_writes_also_a_role(tmp_path) -> None:
    async with open_clinic(tmp_path, "") as clinic:
        token, omar = clinic.token, patient("omar")
        statuses = [
            await clinic.status(token("", roles=["client"]), "Patient/omar"),
            await clinic.put(token("", roles=["client"]), omar),
            await clinic.put(token("user/*.cruds"), omar),
            await clinic.put(token("user/*.cruds", roles=["client"]), omar),
            await clinic.status(token("", roles=["viewer"], fhirUser="Patient/rosa"), "Patient/omar"),
        ]
        assert statuses == [403, 403, 403, 200, 403]


@pytest.mark.parametrize(("oidc", "status"), [("", 401), ('only_claims.patient = "patient"', 404)])
async def test_mixed_scopes_need_a_limit_that_outlasts_them(tmp_path, oidc: str, status: int) -> None:
    async with open_clinic(tmp_path, oidc) as clinic:
        assert await clinic.status(clinic.token("patient/*.rs user/*.rs", patient="rosa"), "Patient/omar") == status


async def test_the_file_of_a_record_about_somebody_else_is_not_its_authors(tmp_path) -> None:
    async with open_clinic(tmp_path) as clinic:
        rosa = clinic.token("patient/*.rs", patient="rosa")
        for each in (
            binary("scan"),
            attaching("scan", "Binary/scan", "omar") | {"subject": {"display": "Omar"}, "author": [ROSA]},
            binary("trace", securityContext={"reference": "Observation/remote"}),
            binary("copy", securityContext={"reference": "Binary/scan"}),
        ):
            await clinic.site.put(each, **clinic.clerk)
        for name, status in {"scan": 404, "trace": 404, "copy": 404, "rosa": 200}.items():
            assert await clinic.status(rosa, f"Binary/{name}") == status, name
        assert await clinic.status(clinic.clerk, "DocumentReference/scan", "DELETE") < 300
        assert await clinic.status(rosa, "Binary/scan") == 404


async def test_a_token_without_a_user_is_denied_if_any_actor_is(tmp_path) -> None:
    async with open_clinic(tmp_path) as clinic:
        await clinic.site.put(consent(about="omar", denies="Practitioner/1"), **clinic.clerk)
        assert await clinic.status(clinic.token("patient/*.rs", patient="omar", fhirUser=None), "Patient/omar") == 403
        backend, node = clinic.token("system/*.rs", fhirUser=None), clinic.node

        async def exported() -> int:
            [file] = (await clinic.export(backend, "$export?_type=Patient"))[1]["output"]
            return (await clinic.site.ask("GET", file["url"], **backend)).text.count("\n")

        assert await exported() == 1
        grant = {"roles": ["viewer"], "as": "Organization/lab"}
        await node.http.put("/access/callers/jwt:ada", json=grant, headers=node.admin)
        assert await exported() == 2


async def test_a_bound_purpose_can_be_neither_omitted_nor_changed(tmp_path) -> None:
    async with open_clinic(tmp_path) as clinic:
        denial = consent(about="omar", denies="Practitioner/1")
        denial["provision"]["provision"][0]["purpose"] = [{"code": "HRESCH"}]
        await clinic.site.put(denial, **clinic.clerk)
        assert await clinic.status(await clinic.key("doctor", "viewer"), "Patient/omar") == 200
        study = await clinic.key("study", "viewer", "emergency", only={"purpose": "HRESCH"})
        for headers in ({}, *({"ropewalk-why": each} for each in ("HRESCH", "TREAT", "ETREAT"))):
            assert await clinic.status(study | headers, "Patient/omar") == 403
        both = bundle("batch", ("GET", "Patient/rosa"), ("GET", "Patient/omar"))
        entries = (await clinic.site.ask("POST", "/fhir", both, **study)).json()["entry"]
        assert [each["response"]["status"][:3] for each in entries] == ["200", "403"]


async def test_no_caller_takes_all_export_slots(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr("ropewalk.systems.clinical.routes.bulk_routes.EXPORTS_KEPT_MAX", 10)
    async with open_clinic(tmp_path) as clinic:
        rosa, omar = (clinic.token("patient/*.rs", patient=each) for each in ("rosa", "omar"))
        for caller, share in ((rosa, 4), (clinic.token("system/*.rs"), 5), (clinic.clerk, 3), (omar, 4)):
            for _ in range(share):
                await clinic.export(caller, "$export?_type=Patient")
            assert await clinic.status(caller, "$export") == 429


async def test_each_entry_of_a_bundle_counts_against_the_rate(tmp_path) -> None:
    async with open_clinic(tmp_path) as clinic:
        slow = await clinic.key("slow", "viewer", rate=0.001)
        await clinic.site.ask("POST", "/fhir", bundle("batch", *[("GET", "Patient/rosa")] * 3), **slow)
        assert int((await clinic.node.http.get("/fhir/Patient/rosa", headers=slow)).headers["retry-after"]) > 2_000
