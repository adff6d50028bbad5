"""Links behind a proxy: whose headers count, and that every kind of link follows them."""

import asyncio
import re

import pytest
from starlette.types import Scope

from ropewalk import open_engine, open_node
from ropewalk.console.application import console_on
from ropewalk.errors import Rejected
from ropewalk.http.public_urls import CONFIGURED, headers_to_forward, parse_public_url, public_url_of
from ropewalk.http.server import serving
from ropewalk.replication.caches.edge_node import open_proxy
from ropewalk.replication.sites.service import at_site
from ropewalk.runtime.node.node import open_nodes
from ropewalk.systems.clinical.service import clinical_with
from ropewalk.systems.logistics.service import logistics_with
from tests.runtime.served import client_of, counters
from tests.support import patient_httpx as httpx

PUBLIC = "https://example.org/a/b"
PROXY = {"x-forwarded-proto": "https", "x-forwarded-host": "example.org", "x-forwarded-prefix": "/a/b/"}


def scope_of(headers: dict[str, str], *, client: str = "127.0.0.2") -> Scope:
    given = [(name.encode(), value.encode()) for name, value in ({"host": "inner:8080"} | headers).items()]
    return {"scheme": "http", "client": (client, 1), "server": ("10.0.0.1", 8080), "headers": given}


@pytest.mark.parametrize(
    ("headers", "url"),
    [
        ({}, "http://inner:8080"),
        ({"host": "a/b?c"}, "http://10.0.0.1:8080"),
        (PROXY, PUBLIC),
        ({"x-forwarded-proto": "HTTPS, http", "x-forwarded-port": "443"}, "https://inner"),
        ({"x-forwarded-host": "example.org, inner", "x-forwarded-port": "81"}, "http://example.org:81"),
        ({"forwarded": 'for=_a;Proto=https;host="[::1]:8443", host=inner'}, "https://[::1]:8443"),
        ({"forwarded": "proto=http;host=made.up"} | PROXY, PUBLIC),
        (
            {"x-forwarded-proto": "javascript", "x-forwarded-host": "a@b", "x-forwarded-port": "x"},
            "http://inner:8080",
        ),
        ({"x-forwarded-prefix": "//elsewhere.example"}, "http://inner:8080"),
        ({"x-forwarded-prefix": '/a"><b'}, "http://inner:8080"),
    ],
)
def test_the_valid_headers_of_a_local_proxy_make_the_url(headers: dict[str, str], url: str) -> None:
    assert str(public_url_of(scope_of(headers))) == url
    assert str(public_url_of(scope_of(headers, client="10.0.0.1"))) == url


def test_headers_from_other_machines_are_neither_followed_nor_passed_on() -> None:
    scope = scope_of(PROXY | {"forwarded": "proto=https"}, client="10.0.0.7")
    assert str(public_url_of(scope)) == "http://inner:8080"
    assert headers_to_forward(scope) == [(b"host", b"inner:8080")]


def test_a_configured_url_overrides_all_headers() -> None:
    scope = {**scope_of(PROXY), CONFIGURED: parse_public_url("HTTP://shop.example:81/")}
    assert str(public_url_of(scope)) == "http://shop.example:81"


@pytest.mark.parametrize(
    "text", ["example.org", "ftp://a", "https://", "https://u:p@a", "https://a?b", "https://a//b"]
)
def test_an_invalid_public_url_is_refused(text: str) -> None:
    with pytest.raises(Rejected, match="Invalid public URL"):
        parse_public_url(text)


def test_openapi_and_problems_name_the_public_url_of_a_service_behind_our_own_proxy() -> None:
    async def main() -> None:
        async with (
            open_nodes([counters(), logistics_with()], open_engine("memory:")) as nodes,
            serving(nodes, port=0) as inner,
            open_proxy(inner, public_url=PUBLIC) as url,
            httpx.AsyncClient(base_url=url) as client,
        ):
            assert (await client.get("/counters/openapi.json")).json()["servers"] == [{"url": f"{PUBLIC}/counters"}]
            assert (await client.get(f"{inner}/counters/openapi.json")).json()["servers"] == [{"url": "/counters"}]
            add = {"counter": "a", "amount": 1}
            refused = await client.post("/counters/commands/Add", json=add, headers={"idempotency-key": '"'})
            assert refused.json()["documentation"] == f"{PUBLIC}/counters/docs"

    asyncio.run(main())


def test_fhir_links_follow_the_proxy_also_in_a_batch() -> None:
    async def main() -> None:
        async with client_of(at_site(clinical_with(None), "a")) as (client, _):
            client.headers.update(PROXY)
            patient = {"resourceType": "Patient"}
            created = await client.post("/fhir/Patient", json=patient)
            entry = {"resource": patient, "request": {"method": "POST", "url": "Patient"}}
            batch = await client.post("/fhir", json={"resourceType": "Bundle", "type": "batch", "entry": [entry]})
            page = (await client.get("/fhir/Patient?_count=1")).json()
            links = [created.headers["location"], batch.json()["entry"][0]["response"]["location"]]
            links += [page["entry"][0]["fullUrl"], *(each["url"] for each in page["link"])]
            assert all(each.startswith(f"{PUBLIC}/fhir/Patient") for each in links), links

    asyncio.run(main())


def test_epcis_links_follow_the_proxy() -> None:
    async def main() -> None:
        async with client_of(logistics_with()) as (client, _):
            client.headers.update(PROXY)
            event = {"type": "ObjectEvent", "action": "OBSERVE", "epcList": ["urn:epc:id:sscc:0614141.1234567890"]}
            events = [
                event | {"eventTime": f"2024-01-0{day}T00:00:00Z", "eventTimeZoneOffset": "+00:00"} for day in (1, 2)
            ]
            document = {
                "@context": ["https://ref.gs1.org/standards/epcis/epcis-context.jsonld"],
                "type": "EPCISDocument",
                "schemaVersion": "2.0",
                "creationDate": "2024-01-03T00:00:00Z",
                "epcisBody": {"eventList": events},
            }
            captured = await client.post("/epcis/capture", json=document)
            assert captured.headers["location"].startswith(f"{PUBLIC}/epcis/capture/")
            page = await client.get("/epcis/events?perPage=1")
            assert page.headers["link"].startswith(f"<{PUBLIC}/epcis/events?")
            assert (await client.get("/", headers={"accept": "text/html"})).headers["location"] == f"{PUBLIC}/docs"

    asyncio.run(main())


def test_the_console_at_a_public_url_needs_a_login_and_keeps_to_its_prefix() -> None:
    async def main() -> None:
        engine = open_engine("memory:")
        async with (
            open_node(counters(), engine) as node,
            console_on({node.name: node}, engine) as console,
            serving(node, port=0, more=console.operations(), public_url=PUBLIC) as url,
            httpx.AsyncClient(base_url=url) as client,
        ):
            assert (await client.get("/console", auth=None)).status_code == 401
            key = {"ropewalk-who": "root"}
            link = (await client.post("/console/users", json={"name": "ada", "role": "admin"}, headers=key)).json()[
                "link"
            ]
            assert link.startswith(f"{PUBLIC}/console/sign-in/")
            browser = {"host": "example.org", "origin": "https://example.org"}
            signed_in = await client.post(link.removeprefix(PUBLIC), headers=browser)
            assert signed_in.headers["location"] == "/a/b/console"
            cookie, *attributes = signed_in.headers["set-cookie"].split("; ")
            assert {"Path=/a/b/console", "Secure"} <= set(attributes)
            page = await client.get("/console/services", headers={"cookie": cookie})
            links = re.findall(r'(?:href|src|action)="(/[^"]*)', page.text)
            assert {each[: len("/a/b/console")] for each in links} == {"/a/b/console"}

    asyncio.run(main())
