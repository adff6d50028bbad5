"""Who may look and who may act, with the local key, without it, and from pages of other sites."""

import pytest

from ropewalk.console import access
from ropewalk.console.access import console_link
from ropewalk.console.limits import FORM_BYTES_MAX
from ropewalk.host.system import now_ns
from ropewalk.replication.caches.edge_node import open_proxy
from ropewalk.testing.workloads.travel_services import travel
from tests.console.consoles import AS_ROOT, JSON, Opened, form_of, stick
from tests.console.test_pages import with_console
from tests.runtime.served import counters
from tests.support import patient_httpx as httpx
from tests.support.local_key import LOCAL_KEY

PROXY = {"x-forwarded-for": "203.0.113.7"}
RETRY = "/console/act/retry?service=flights&saga=t1"


def test_without_the_key_a_page_names_the_link_and_a_user_can_sign_in() -> None:
    @with_console(counters())
    async def _(console: Opened) -> None:
        for path in ("/console", "/console/sagas", "/console/live"):
            refused = await console.http.get(path, auth=None)
            assert (refused.status_code, "ropewalk console link" in refused.text) == (401, True)
        page = await console.http.get("/console/sign-in", auth=None)
        assert (page.status_code, "counters" in page.text) == (200, False)
        async with console.signed_in("ada", "viewer") as ada:
            assert (await ada.get("/console", headers=PROXY, auth=None)).status_code == 200


def test_the_printed_link_opens_the_pages_but_is_no_local_key() -> None:
    @with_console(counters())
    async def _(console: Opened) -> None:
        async with httpx.AsyncClient(base_url=console.url, auth=None) as browser:
            assert (await browser.get(console_link("/console", "another key"))).status_code == 401
            opened = await browser.get(link := console_link("/console/sagas", LOCAL_KEY) + "&state=stuck")
            assert opened.headers["location"] == "/console/sagas?state=stuck"
            assert (await browser.get("/console/nodes")).status_code == 200
            assert (await browser.post("/console/users", data={"name": "x", "role": "admin"})).status_code == 401
            shown = {"ropewalk-local-key": httpx.URL(link).params["local-key"]}
            assert (await browser.post("/backup", headers=shown)).status_code == 403


def test_a_link_works_once_and_says_so_and_opening_it_uses_nothing_up() -> None:
    @with_console(counters())
    async def _(console: Opened) -> None:
        link = await console.invited("ada", "viewer")
        assert "<button" in (await console.http.get(link)).text
        signed = await console.http.post(link)
        cookie = signed.headers["set-cookie"]
        assert all(word in cookie for word in ("HttpOnly", "SameSite=Strict", "Path=/console"))
        assert "ada · viewer" in (await console.http.get("/console")).text
        async with httpx.AsyncClient(base_url=console.url) as other:
            again = await other.post(link)
            assert (again.status_code, "used before" in again.text, "set-cookie" in again.headers) == (
                410,
                True,
                False,
            )
        await console.http.post("/console/sign-out")
        assert "ada · viewer" not in (await console.http.get("/console")).text


def test_a_cookie_over_https_is_never_sent_without_it() -> None:
    @with_console(counters())
    async def _(console: Opened) -> None:
        link = await console.invited("ada", "viewer")
        signed = await console.http.post(link, headers={"x-forwarded-proto": "https"})
        assert "; Secure" in signed.headers["set-cookie"]


def test_a_foreign_origin_is_refused() -> None:
    @with_console(travel())
    async def _(console: Opened) -> None:
        await stick(console.http)
        async with console.signed_in("ada") as ada:
            form = form_of((await ada.get(RETRY)).text) | {"why": "because"}
            origins = [{"origin": each} for each in ("http://evil.example", "http://[x", "x", "null", "")]
            for headers in (*origins, {"sec-fetch-site": "cross-site"}):
                refused = await ada.post("/console/act/retry", data=form, headers=headers)
                assert refused.status_code == 403
                assert "another site" in refused.text or "other sites" in refused.text
            assert (await ada.get("/console/actions", headers=JSON)).json()["actions"][0]["what"] == "invite"
            own = {"origin": console.url}
            assert (await ada.post("/console/act/retry", data=form, headers=own)).status_code == 303


def test_behind_a_proxy_a_form_must_come_from_the_public_url_or_the_same_origin() -> None:
    @with_console(counters())
    async def _(console: Opened) -> None:
        for more, status in (
            ({"x-forwarded-host": "ops.example.org:8443"}, 303),
            ({"x-forwarded-host": "ops.example.org:9000"}, 403),
            ({"sec-fetch-site": "same-origin"}, 303),
            ({"sec-fetch-site": "same-site"}, 403),
        ):
            headers = {"origin": "https://ops.example.org:8443", **more}
            assert (await console.http.post("/console/sign-out", headers=headers)).status_code == status


def test_viewers_strangers_and_removed_users_change_nothing_and_are_told_why() -> None:
    @with_console(travel())
    async def _(console: Opened) -> None:
        await stick(console.http)
        async with console.signed_in("ada") as ada, console.signed_in("eve", "viewer") as eve:
            form = form_of((await ada.get(RETRY)).text) | {"why": "because"}
            assert "Viewers can look" in (await eve.get(RETRY)).text
            assert "Sign in first" in (await console.http.get(RETRY)).text
            for browser, status, why in ((eve, 403, "Viewers can look"), (console.http, 401, "Sign in first")):
                refused = await browser.post("/console/act/retry", data=form)
                assert (refused.status_code, why in refused.text) == (status, True)
            key = AS_ROOT
            (await console.http.post("/console/users/remove", json={"name": "ada"}, headers=key)).raise_for_status()
            refused = await ada.post("/console/act/retry", data=form)
            assert (refused.status_code, "Sign in first" in refused.text) == (401, True)
        assert {each["what"] for each in (await console.data("/actions"))["actions"]} == {
            "compensate",
            "invite",
            "remove",
        }
        assert (await console.http.get("/sagas/t1")).json()["summary"]["state"] == "stuck"


def test_admins_invite_and_remove_in_the_browser_and_others_do_not() -> None:
    @with_console(counters())
    async def _(console: Opened) -> None:
        async with console.signed_in("ada", "admin") as ada, console.signed_in("bob", "operator") as bob:
            page = (await ada.post("/console/users", data={"name": "eve", "role": "viewer"})).text
            assert f"{console.url}/console/sign-in/" in page
            users = (await ada.get("/console/users", headers=JSON)).json()
            assert [(each["name"], each["role"], each["sessions"]) for each in users] == [
                ("ada", "admin", 1), ("bob", "operator", 1), ("eve", "viewer", 0),
            ]  # fmt: skip
            assert (await bob.get("/console/users")).status_code == 403
            for path, data in (
                ("/console/users", {"name": "x", "role": "admin"}),
                ("/console/users/remove", {"name": "ada"}),
            ):
                assert (await bob.post(path, data=data)).status_code == 403
            assert (await ada.post("/console/users/remove", data={"name": "bob"})).status_code == 303
            assert "bob · operator" not in (await bob.get("/console")).text


def test_our_own_proxy_opens_no_console() -> None:
    @with_console(counters())
    async def _(console: Opened) -> None:
        async with open_proxy(console.url) as proxy:
            here = {"host": httpx.URL(console.url).netloc.decode()}
            assert (await console.http.get(f"{proxy}/health", headers=here)).status_code == 200
            assert (await console.http.get(f"{proxy}/console/sagas", headers=here, auth=None)).status_code == 401


def test_a_wrong_key_opens_nothing() -> None:
    @with_console(counters())
    async def _(console: Opened) -> None:
        async with httpx.AsyncClient(base_url=console.url, headers={"ropewalk-local-key": "x"}, auth=None) as http:
            assert (await http.get("/console/users")).status_code == 401
            invited = await http.post("/console/users", json={"name": "x", "role": "admin"}, headers=AS_ROOT)
            assert invited.status_code == 403


def test_a_form_that_is_too_large_or_has_no_key_is_refused() -> None:
    @with_console(travel())
    async def _(console: Opened) -> None:
        async with console.signed_in("ada") as ada:
            large = await ada.post("/console/act/retry", content=b"a=" + b"x" * FORM_BYTES_MAX)
            assert large.status_code == 413
            keyless = await ada.post("/console/act/retry", data={"service": "flights", "saga": "t1", "why": "x"})
            assert (keyless.status_code, "no valid key" in keyless.text) == (400, True)


def test_a_link_on_another_site_is_asked_for_again_so_that_the_cookie_comes_along() -> None:
    @with_console(counters())
    async def _(console: Opened) -> None:
        async with console.signed_in("ada", "viewer"):
            headers = PROXY | {"sec-fetch-site": "cross-site"}
            page = await console.http.get("/console/sagas?state=stuck", headers=headers, auth=None)
            assert 'content="0;url=/console/to?page=%2Fconsole%2Fsagas%3Fstate%3Dstuck"' in page.text
            on = await console.http.get("/console/to", params={"page": "/console/sagas?state=stuck"}, headers=PROXY)
            assert on.headers["location"] == "/console/sagas?state=stuck"
            for away in ("//evil.example", "https://evil.example/console", "/console.evil", "/console/\nx"):
                assert (await console.http.get("/console/to", params={"page": away})).headers[
                    "location"
                ] == "/console"


def test_a_browser_is_signed_out_after_a_week(monkeypatch: pytest.MonkeyPatch) -> None:
    week_s = 7 * 86_400

    @with_console(counters())
    async def _(console: Opened) -> None:
        signed = await console.http.post(await console.invited("ada", "admin"))
        assert f"Max-Age={week_s};" in signed.headers["set-cookie"]
        for passed_s, status in (week_s - 3_600, 200), (week_s, 403):
            monkeypatch.setattr(access, "now_ns", lambda passed_s=passed_s: now_ns() + passed_s * 10**9)
            page = await console.http.get("/console/users")
            assert (page.status_code, "ada · admin" in page.text) == (status, status == 200)


def test_a_refused_form_comes_back_with_the_cause_and_its_fields() -> None:
    @with_console(travel())
    async def _(console: Opened) -> None:
        await stick(console.http)
        async with console.signed_in("ada", "admin") as ada:
            page = await ada.post("/console/users", data={"name": "a/b", "role": "operator"})
            assert page.status_code == 400
            assert all(each in page.text for each in ("Invalid name", 'value="a/b"', 'value="operator" selected'))
            page = await ada.post("/console/act/retry", data=form_of((await ada.get(RETRY)).text) | {"why": " "})
            assert (page.status_code, "Say why" in page.text, "Retry saga t1?" in page.text) == (400, True, True)
            assert (await ada.post("/console/act/retry", data=form_of(page.text) | {"why": "x"})).status_code == 303
