"""Every route of every installed system, with no credential, with each role, as a limited caller, and as a
limited caller that has lost one claim, scope or setting.
"""

import re
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from ropewalk.host.background_loop import BackgroundLoop
from ropewalk.host.folders import write_private
from ropewalk.plugins import entry_points
from tests.access.issuer import Issuer, open_issuer
from tests.access.secured import access_folder, bearer, running, trusting
from tests.support import patient_httpx as httpx
from tests.support.waiting import Wait
from tests.systems.clinical.sites import consent, patient

# Written out, so that a mistake in the product's table is not repeated here.
PERMISSIONS = {
    "monitor": {"monitor"},
    "viewer": {"monitor", "browse", "read"},
    "guest": {"browse"},
    "client": {"browse", "read", "write"},
    "operator": {"monitor", "browse", "read", "write", "operate"},
    "worker": {"work"},
    "auditor": {"audit"},
    "sql": {"sql"},
    "backup": {"sql", "backup"},
    "proxy": set(),
    "emergency": set(),
    "subscriber": set(),
}
SYSTEMS = sorted(name for name, _ in entry_points("ropewalk.systems"))
OPTIONS = {"payments": ("--cards-port", "0")}
KINDS = {
    "clinical": "purpose",
    "commerce": "agent",
    "coordination": "space",
    "logistics": "device",
    "media": "title",
    "payments": "bank",
}
OWN = "HRESCH"
ROSA = {"roles": ["reader"], "org": "all", "fhirUser": "Patient/rosa"}
DOCTOR = {"roles": ["staff"], "org": "all", "fhirUser": "Practitioner/7"}
SMART_TOKENS = (
    ROSA | {"scope": "patient/*.cruds", "patient": "rosa"},
    ROSA | {"scope": "fhirUser user/*.rs", "roles": ["staff"]},
    ROSA | {"scope": "user/*.rs", "patient": "rosa", "fhirUser": "RelatedPerson/2"},
    DOCTOR | {"scope": "user/Observation.rs user/Patient.r"},
    ROSA | {"scope": "patient/*.rs user/*.rs", "patient": "rosa"},
    # Patient/1 denies this doctor.
    DOCTOR | {"scope": "patient/*.rs", "patient": "1"},
)
BATCHES = {
    "payments": ("/ledger/transfers", "application/octet-stream", bytes(128) * 5),
    "logistics": ("/fixes", "application/x-ndjson", b'{"device":"a","lat":1,"lon":2,"time":1700000000000}\n' * 5),
}
FEED = re.compile(r"^(?!/epcis/)(/\w+)?/events(/{partition}(/cursor)?)?$")
RAW = re.compile(r"/(state|commands|queries)(/|$)")


def status_of(http: httpx.Client, method: str, path: str, headers: dict) -> int:
    """Send a request whose body no route accepts, and don't wait for the end of a stream."""
    url = re.sub(r"{\w+}", "1", path)
    body = None if method == "get" else b"\x00"
    with http.stream(method, url, content=body, headers={**headers, "ropewalk-deadline": "1"}) as response:
        if "content-length" in response.headers:
            response.read()
        return response.status_code


@pytest.fixture(scope="module")
def issuer() -> Iterator[Issuer]:
    thread = BackgroundLoop(open_issuer, name="issuer")
    yield thread.resource()
    thread.close()


class Walk:
    """The routes that refuse one caller, or hide their object from it. Paths name the objects of the owner `1`."""

    def __init__(self, http: httpx.Client, routes: list[tuple[str, str]], headers: dict) -> None:
        self.http, ends_s = http, time.monotonic() + 60
        wait = Wait()
        while (response := http.get("/access/me", headers=headers)).status_code != 200:
            assert response.status_code == 503, response.text
            assert time.monotonic() < ends_s
            wait.pause_sync()
        statuses = {route: status_of(http, *route, headers) for route in routes}
        self.closed = {route: status for route, status in statuses.items() if status in (401, 403, 404)}
        assert 0 < len(self.closed) < len(routes)

    def gains(self, headers: dict) -> list[str]:
        """Return the closed routes that admit a caller with these headers."""
        if self.http.get("/access/me", headers=headers).status_code == 401:
            # The main test shows that every route refuses a bad credential.
            return []
        statuses = [(route, before, status_of(self.http, *route, headers)) for route, before in self.closed.items()]
        return [
            f"{route}: {before}, then {status}"
            for route, before, status in statuses
            if (status < 300 if before == 404 else status not in (401, 403, 503))
        ]


def without_each(claims: dict) -> Iterator[dict]:
    yield from (claims | {name: None} for name in claims)
    scopes = claims["scope"].split()
    yield from (claims | {"scope": " ".join(each for each in scopes if each != left_out)} for left_out in scopes)


def check_that_nothing_missing_gives_a_right(
    system: str, http: httpx.Client, issuer: Issuer, folder: Path, admin: dict
) -> None:
    paths = http.get("/openapi.json").json()["paths"]
    routes = [(method, path.replace("{type}", "Patient")) for path, methods in paths.items() for method in methods]
    limited = DOCTOR | {"org": "NORTH", "scope": "user/*.rs"}
    for claims in (limited, *(SMART_TOKENS if system == "clinical" else ())):
        walk = Walk(http, routes, issuer.bearer(**claims))
        for fewer in without_each(issuer.claims(**claims)):
            assert walk.gains(issuer.bearer(**fewer)) == [], fewer

    # A grant replaces all rights, so it may remove a limit, but never silently.
    rights = {
        "roles": ["viewer"],
        "only": {KINDS[system]: OWN},
        "as": "Practitioner/7",
        "rate": 10**6,
        "expires": 9999,
    }
    key = bearer(http.post("/access/keys", json={"name": "limited", **rights}, headers=admin).json()["key"])
    walk = Walk(http, routes, key)
    for name in rights:
        for grant in (rights, {each: value for each, value in rights.items() if each != name}):
            response = http.put("/access/callers/key:limited", json=grant, headers=admin)
        assert response.is_client_error if name == "roles" else response.json()["removed"][0].startswith(name)
        assert bool(walk.gains(key)) == (name == "only"), name

    token, file = issuer.bearer(**limited | {"scope": None, "roles": ["staff", "admin"]}), folder / "node/access.toml"
    walk, settings = Walk(http, routes, token), file.read_text()
    for name in ("roles", "only_values", "only", "only_claims"):
        fewer, count = re.subn(rf"(?m)^{name}[ ._].*$", "", settings)
        assert count == (2 if name == "only" else 1)
        # The node has read the file when it knows the new host name, or reports the file as invalid.
        write_private(file, fewer.replace("bank.example", name).encode())
        ends_s = time.monotonic() + 60
        wait = Wait()
        while http.get("/health", headers={"host": name}).status_code == 403 and not re.search(
            "Name its claim|Missing `roles`", http.get("/health", headers=admin).text
        ):
            assert time.monotonic() < ends_s
            wait.pause_sync()
        assert walk.gains(token) == [], name


@pytest.mark.parametrize("system", SYSTEMS)
@pytest.mark.second_tier
def test_each_route_admits_exactly_the_callers_with_its_permission(system: str, tmp_path, issuer: Issuer) -> None:
    oidc = (
        'roles = { staff = ["client"], reader = ["viewer"] }\n'
        f'only_claims.{KINDS[system]} = "org"\n'
        f'only_values.{KINDS[system]} = {{ NORTH = "{OWN}", all = "*" }}'
    )
    folder = access_folder(tmp_path / "acc", issuer.settings(oidc))
    arguments = ("up", system, "--access", "acc/node", "--engine", "memory:", *OPTIONS.get(system, ()))
    with running(tmp_path, *arguments) as up, httpx.Client(base_url=up["url"], verify=trusting(folder)) as http:
        admin = bearer((folder / "admin.key").read_text().strip())

        def key(name: str, role: str, **rights: object) -> dict:
            body = {"name": name, "roles": [role], "as": "Practitioner/1", **rights}
            return bearer(http.post("/access/keys", json=body, headers=admin).json()["key"])

        keys = {role: key(role, role) for role in PERMISSIONS}
        for each in (patient("1"), consent(about="1", denies="Practitioner/7")) if system == "clinical" else ():
            http.put(
                f"/fhir/{each['resourceType']}/{each['id']}", json=each, headers=keys["client"]
            ).raise_for_status()
        check_that_nothing_missing_gives_a_right(system, http, issuer, folder, admin)
        if system in BATCHES:
            path, media, batch = BATCHES[system]
            slow = key("slow", "client", rate=0.001) | {"content-type": media}
            http.post(path, content=batch, headers=slow).raise_for_status()
            assert int(http.post(path, content=batch, headers=slow).headers["retry-after"]) > 4_000
        stranger = key("stranger", "admin", only={"planet": "mars"})
        wrong, walked = [], 0
        for path, methods in http.get("/openapi.json").json()["paths"].items():
            for method, operation in methods.items():
                walked += 1
                needs = operation.get("x-ropewalk-needs")
                if needs is None or (RAW.match(path) and needs != "operate"):
                    wrong.append(f"{method} {path} needs {needs}")
                    continue
                is_open = needs == "public"
                if is_open and path.startswith("/changes/"):
                    # Only another site's signature opens these.
                    statuses = {status_of(http, method, path, each) for each in ({}, admin, *keys.values())}
                    wrong += [] if statuses == {403} else [f"{method} {path} gives {statuses} without a signature"]
                    continue
                admitted = {role for role in keys if is_open or needs in PERMISSIONS[role]}
                admitted |= {"subscriber"} if FEED.search(path) else set()
                callers = [
                    ("nobody", {}, None if is_open else 401),
                    ("a wrong key", bearer("rwk_wrong"), 401),
                    ("a limited admin", stranger, None if needs in ("public", "browse") else 403),
                    *((role, keys[role], None if role in admitted else 403) for role in keys),
                ]
                for name, headers, refusal in callers:
                    status = status_of(http, method, path, headers)
                    if (status if status in (401, 403) else None) != refusal:
                        wrong.append(f"{method} {path} needs {needs}, and {name} gets {status}")
        assert walked > 10
        assert wrong == []
