"""Each source of events gets its own credential, and the role `subscriber` opens nothing else."""

import pytest

from ropewalk import App, open_engine, open_node
from ropewalk.app import AppUsageError
from ropewalk.events import following
from tests.access.secured import problem, secured
from tests.events.test_subscriptions import counting, sales, wait_for
from tests.events.webhooks.receiver import answer, receiving
from tests.support.waiting import until

pytestmark = pytest.mark.anyio

URL = "http://127.0.0.1:1"


@pytest.fixture
def anyio_backend():
    return "asyncio"


def source_app(name):
    app = App(name)

    @app.command
    def sell(id: str) -> None:
        app.publish("sold", id)

    @app.query
    def revenue() -> int:
        return 1

    return app


def key_in(header):
    return header["authorization"].removeprefix("Bearer ")


async def test_two_secured_sources_each_get_their_own_key_and_a_function_may_fail(tmp_path, monkeypatch, caplog):
    monkeypatch.setenv("ROPEWALK_API_KEY", "rwk_of_neither")
    async with (
        secured(source_app("shop").service(), tmp_path / "shop") as shop,
        secured(source_app("kiosk").service(), tmp_path / "kiosk") as kiosk,
    ):
        shop_key, kiosk_key = [key_in(await each.key("billing", "subscriber")) for each in (shop, kiosk)]
        billing, handled, vault = App("billing"), [], {}

        def read_vault():
            return vault["s3cret"]

        @billing.subscribe("shop", "sold", at=shop.url, api_key=shop_key, ca=shop.folder / "ca.pem")
        def on_shop(id: str) -> None:
            handled.append(id)

        @billing.subscribe("kiosk", "sold", at=[kiosk.url], api_key=read_vault, ca=kiosk.folder / "ca.pem")
        def on_kiosk(id: str) -> None:
            handled.append(id)

        for each, id_ in ((shop, "tea"), (kiosk, "paper")):
            (await each.http.post("/commands/sell", json={"id": id_}, headers=each.admin)).raise_for_status()
        async with billing.open("memory:"):
            await until(lambda: "tea" in handled and "`api_key` raised KeyError" in caplog.text, every_s=0.05)
            vault["s3cret"] = f"{kiosk_key}\n"
            await until(lambda: "paper" in handled, every_s=0.05)

            async def retains_for_billing():
                return "billing@key:billing" in (await shop.http.get("/event-readers", headers=shop.admin)).text

            await until(retains_for_billing, every_s=0.05)
    assert not [secret for secret in ("s3cret", shop_key, kiosk_key) if secret in caplog.text]


async def test_a_service_presents_only_the_key_that_it_is_given(tmp_path, monkeypatch, caplog):
    async with secured(sales(1), tmp_path) as source, open_node(counting(), open_engine("memory:")) as own:
        key, ca = key_in(await source.key("totals", "subscriber")), source.folder / "ca.pem"
        monkeypatch.setenv("ROPEWALK_API_KEY", key)
        sale = {"product": "tea", "amount": 3}
        (await source.http.post("/commands/Sell", json=sale, headers=source.admin)).raise_for_status()
        async with following(own, "sales", at=source.url, ca=ca):
            await until(lambda: "following(api_key=" in caplog.text)
        async with following(own, "sales", at=source.url, ca=ca, api_key=key):
            await wait_for(own, 3)


async def test_the_role_opens_the_feed_and_no_query_or_command(tmp_path):
    async with secured(source_app("shop").service(), tmp_path) as shop:
        subscriber, viewer, guest = [await shop.key(role, role) for role in ("subscriber", "viewer", "guest")]
        for path in ("/events?describe=true", "/events/0"):
            assert [(await shop.http.get(path, headers=each)).status_code for each in (subscriber, viewer)] == [
                200
            ] * 2
            assert "or the role subscriber" in (await shop.http.get(path, headers=guest)).text
        for method, path in (("GET", "/queries/revenue"), ("POST", "/commands/sell"), ("GET", "/metrics")):
            assert problem(await shop.http.request(method, path, headers=subscriber)) == (403, "may_not")


@pytest.mark.parametrize(
    ("options", "sent"),
    [
        ({}, None),
        ({"ca": "x.pem"}, None),
        ({"client_cert": "x.pem"}, None),
        ({"api_key": "own"}, "Bearer own"),
    ],
)
async def test_no_source_gets_the_environments_key(monkeypatch, options, sent):
    monkeypatch.setenv("ROPEWALK_API_KEY", "common")
    app = App("billing")
    async with receiving() as source:
        source.answers = lambda _: answer(404)

        @app.subscribe("shop", "sold", at=source.url, **options)
        def on_sale(id: str) -> None: ...

        @app.subscribe("shop", "returned", at=source.url)
        def on_return(id: str) -> None: ...

        async with open_node(app.service(), open_engine("memory:")):
            await until(lambda: source.got)
    assert source.got[0].headers.get("authorization") == sent


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"api_key": "k"}, "has a URL in `at`"),
        ({"at": URL, "api_key": b"k"}, "is a text"),
        ({"at": URL, "api_key": until}, "plain function"),
        ({"at": URL, "ca": True}, "paths of files"),
        ({"at": URL, "api_key": "other"}, "only one handler"),
    ],
)
def test_a_wrong_credential_is_refused_at_its_definition(options, message):
    app = App("billing")

    @app.subscribe("shop", "sold", at=URL, api_key="k")
    def on_sale(id: str) -> None: ...

    def on_return(id: str) -> None: ...

    with pytest.raises(AppUsageError, match=message):
        app.subscribe("shop", "returned", **options)(on_return)
