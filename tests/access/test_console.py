"""The console under access control."""

import asyncio
import secrets
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from ropewalk import Service, open_engine
from ropewalk.access import open_guarded_nodes
from ropewalk.console import access
from ropewalk.console.application import PAGES, console_on
from ropewalk.console.permissions import PAGE_NEEDS
from ropewalk.console.tracing import CONSOLE_SYSTEMS_VARIABLE, Traces
from ropewalk.host.system import now_ns
from ropewalk.http import serving
from ropewalk.observability.trace_buffer import KEPT, KeptSpan
from ropewalk.systems.commerce.service import commerce
from tests.access.secured import Secured, access_folder, problem, running, trusting
from tests.app.callables.test_exceptions import faulty_app
from tests.cli.running import ropewalk
from tests.support import patient_httpx as httpx
from tests.support.local_key import LOCAL_KEY
from tests.support.waiting import Wait

HTML = {"accept": "text/html"}


@asynccontextmanager
async def consoled(folder: Path, service: Service = commerce) -> AsyncIterator[tuple[Secured, str]]:
    """Yield a shop with a console, and the local key that the console would have without access control."""
    engine = open_engine("memory:")
    async with (
        open_guarded_nodes([service], engine, access=access_folder(folder) / "node", check=False) as nodes,
        console_on(nodes, engine) as console,
        serving(nodes, port=0, more=console.operations()) as url,
        httpx.AsyncClient(base_url=url, verify=trusting(folder)) as http,
    ):
        yield Secured(folder, nodes, url, http), LOCAL_KEY


async def signed_in(served: Secured, name: str, role: str) -> dict[str, str]:
    invited = await served.http.post("/console/users", json={"name": name, "role": role}, headers=served.admin)
    cookie = (await served.http.post(invited.json()["link"])).headers["set-cookie"]
    served.http.cookies.clear()
    assert "Path=/;" in cookie
    assert "Secure" in cookie
    return {"cookie": cookie.partition(";")[0]}


def test_every_page_states_a_permission() -> None:
    assert PAGE_NEEDS.keys() == PAGES.keys()


def test_each_caller_sees_and_does_what_its_roles_allow(tmp_path) -> None:
    async def main() -> None:
        async with consoled(tmp_path) as (served, local_key):
            http = served.http

            async def status(path: str, headers: dict) -> int:
                return (await http.get(path, headers=headers)).status_code

            assert problem(await http.get("/console")) == (401, "not_signed_in")
            proxied = await served.key("gate", "proxy", "viewer") | {"ropewalk-who": "ada"}
            assert "html" in (await http.get("/console", headers=proxied | HTML)).headers["content-type"]
            page = await http.get("/console/nodes", headers=HTML)
            assert (page.status_code, "<h1>Sign in" in page.text) == (401, True)
            assert "refresh" in (await http.get("/console", headers={**HTML, "sec-fetch-site": "cross-site"})).text
            assert await status("/console/users", {"ropewalk-local-key": local_key, "ropewalk-who": "root"}) == 401
            assert (
                problem(await http.get("/console", headers={**served.admin, "host": "localhost"}))[1]
                == "foreign_host"
            )
            assert await status("/console/page.css", {}) == 200
            assert "commerce" not in (await http.get("/console/sign-in")).text

            viewer, operator = await signed_in(served, "vic", "viewer"), await signed_in(served, "ada", "operator")
            callers = {
                "limited": await served.key("limited", "admin", only={"agent": "a"}),
                "client": await served.key("client", "client"),
                "monitor": await served.key("monitor", "monitor"),
                "viewer": viewer,
                "operator": operator,
                "admin": served.admin,
            }
            # The first of the callers who may see each page. The shop's /sagas need `operate`.
            for path, first in {
                **dict.fromkeys(("/nodes", "/services"), "monitor"),
                **dict.fromkeys(("", "/", "/events", "/systems/commerce", "/traces", "/actions", "/find"), "viewer"),
                **dict.fromkeys(("/tables", "//tables", "/sagas", "/events?service=commerce-webhooks"), "operator"),
                **dict.fromkeys(("/users", "/%75sers"), "admin"),
            }.items():
                refused = list(callers).index(first)
                statuses = [await status(f"/console{path}", each) for each in callers.values()]
                assert statuses == [403] * refused + [200] * (len(callers) - refused), path
            assert await status("/console/events/commerce/0/1", viewer) == 403
            assert "event: end" in (await http.get("/console/live?of=/console/tables", headers=viewer)).text

            assert (await http.get("/access/me", headers=operator)).json()["name"] == "user:ada"
            assert [await status(path, operator) for path in ("/products", "/state")] == [200, 403]
            assert (await http.post("/reservations", json={}, headers=operator)).status_code == 403

            async def act(headers: dict) -> int:
                form = {"node": "nobody", "why": "a test", "key": secrets.token_hex(16)}
                return (await http.post("/console/act/back", data=form, headers=headers)).status_code

            foreign, key = {**operator, "origin": "https://evil.example"}, await served.key("ops", "operator")
            assert [await act(each) for each in (viewer, foreign, operator, key)] == [403, 403, 303, 303]
            actions = (await http.get("/console/actions", headers=served.admin)).json()["actions"]
            assert [each["who"] for each in actions] == ["key:ops", "user:ada", "key:admin", "key:admin"]

            async with http.stream("GET", "/console/live?of=/console/nodes", headers=operator) as stream:
                assert stream.status_code == 200
                await http.post("/console/users/remove", json={"name": "ada"}, headers=served.admin)
                async with asyncio.timeout(60):
                    await stream.aread()
            assert problem(await http.get("/products", headers=operator)) == (401, "bad_credential")
            assert await status("/console/sign-in", operator) == 200

    asyncio.run(main())


def test_a_viewer_sees_that_a_function_fails_and_only_an_operator_its_traceback(tmp_path) -> None:
    async def main() -> None:
        async with consoled(tmp_path, faulty_app().service()) as (served, _):
            http, viewer = served.http, await served.key("vic", "viewer")
            for _ in range(5):
                await http.post("/commands/place", json={"id": 1, "key": "ada@example"}, headers=served.admin)
            polling = Wait()
            while "raising KeyError" not in (data := await http.get("/console", headers=viewer)).text:
                await polling.pause()
            shown = data.text + (await http.get("/console", headers=viewer | HTML)).text
            assert ("ada@example" in shown, "look_up" in shown) == (False, False)
            KEPT.add(KeptSpan(trace := secrets.token_hex(16), "1", "", "job", 1, 2, "", {"ropewalk.job": "mail:ada"}))
            pages = [await http.get(f"/console/traces/{trace}", headers=each) for each in (viewer, served.admin)]
            assert [(each.status_code, "mail:ada" in each.text) for each in pages] == [(200, False), (200, True)]
            link = data.json()["needs"][0]["link"]
            assert (f'href="{link}"' in shown, "Your role may not see the details." in shown) == (False, True)
            page = await http.get(link, headers=viewer | HTML)
            assert (page.status_code, "Sign in" in page.text, "vic · viewer" in page.text) == (403, False, True)
            assert "Your role may not see rows" in (await http.get("/console/find?q=1", headers=viewer | HTML)).text
            assert (await http.post("/job-leases/report", json={}, headers=viewer)).status_code == 403
            assert "ada@example" in (await http.get(link, headers=await served.key("ops", "operator"))).text

    asyncio.run(main())


def test_a_session_opens_nothing_after_a_week(tmp_path, monkeypatch) -> None:
    async def main() -> None:
        async with consoled(tmp_path) as (served, _):
            ada = await signed_in(served, "ada", "admin")
            for passed_s, status in (7 * 86_400 - 3_600, 200), (7 * 86_400, 401):
                monkeypatch.setattr(access, "now_ns", lambda passed_s=passed_s: now_ns() + passed_s * 10**9)
                pages = [await served.http.get(path, headers=ada | HTML) for path in ("/products", "/console")]
                assert [each.status_code for each in pages] == [status, status]
            assert "This session has ended" in pages[1].text
            assert "Max-Age=0" in pages[1].headers["set-cookie"]

    asyncio.run(main())


def test_a_trace_is_followed_into_a_system_of_the_same_group_under_tls(tmp_path, monkeypatch) -> None:
    async def main() -> None:
        async with consoled(tmp_path) as (served, _):
            monkeypatch.setenv(CONSOLE_SYSTEMS_VARIABLE, f"shop={served.url}")
            trace = secrets.token_hex(16)
            KEPT.add(KeptSpan(trace, "1", "", "a step", 1, 2))
            steps = await Traces(served.node.cluster, access=served.node.access).find(trace)
            assert "shop" in [each.node for each in steps]

    asyncio.run(main())


def test_the_command_invites_with_an_admins_key(tmp_path, monkeypatch) -> None:
    folder = access_folder(tmp_path / "acc")
    monkeypatch.setenv("ROPEWALK_CA", str(folder / "ca.pem"))
    monkeypatch.setenv("ROPEWALK_API_KEY", (folder / "admin.key").read_text().strip())
    with running(tmp_path, "up", "commerce", "--access", "acc/node", "--engine", "memory:") as up:
        invited = ropewalk("console", "invite", "ada", "--url", up["url"])
        assert invited.stdout.startswith(f"{up['url']}/console/sign-in/"), invited.stderr
