"""Messages about the rows that waiting runs and jobs hold, in a repair and before a migration."""

from dataclasses import make_dataclass
from datetime import timedelta
from decimal import Decimal

import pytest
from click.testing import CliRunner

from ropewalk import App, Flow
from ropewalk.app import Migration
from ropewalk.cli.main import main
from tests.cli.running import running
from tests.support import patient_httpx as httpx
from tests.support.waiting import until_sync


def shop(amount, kind, secret, migrations=()):
    app, row = (
        App("shop", migrations=migrations),
        make_dataclass("Order", [("id", str), (amount, kind), (secret, str)]),
    )
    orders = app.table(row, private=[secret])
    app.table(make_dataclass("Payer", [("id", str), ("iban_digits", int)]), private=["iban_digits"])

    @app.query
    def load(id: str) -> row:
        return orders[id]

    async def charge(account: str, total: kind, iban_digits: int, pin: int) -> None: ...

    @app.workflow(reuse="same")
    async def fulfil(flow: Flow, id: str) -> None:
        order = await flow.do(load, id)
        await flow.do(charge, getattr(order, secret), getattr(order, amount), 89, pin=1234)
        await flow.wait("keep", timeout_s=3_600)

    @app.workflow(reuse="same")
    async def review(flow: Flow, order: row) -> None:
        await flow.sleep(3_600)

    @app.job(reuse="same")
    async def remind(due: list[row]) -> None: ...

    @app.command
    def place(id: str) -> None:
        order = orders.add(row(id, Decimal(5), "DE89"))
        fulfil.using(key=id).enqueue(id)
        review.using(key=id).enqueue(order)
        remind.using(key=id, after=timedelta(hours=1)).enqueue([order])

    return app


def in_cents(price: Decimal, iban: str):
    return {"cents": int(price * 100), "account": iban}


FIRST = shop("price", Decimal, "iban")
RIGHT = shop("cents", int, "account", [Migration(1, "Order", convert=in_cents, dropped=["price", "iban"])])


@pytest.fixture(scope="module")
def cli(tmp_path_factory):
    def cli(*words, code=0):
        done = runner.invoke(main, [*words, "--url", server.url], catch_exceptions=False)
        assert done.exit_code == code, done.output
        return done.output

    folder = tmp_path_factory.mktemp("copies")
    runner = CliRunner(env={"XDG_CACHE_HOME": str(folder / "cache")})
    with running("serve", f"{__name__}:FIRST", "--engine", f"sqlite:{folder / 'data'}") as server:
        with httpx.Client(base_url=server.url) as client:
            for id_ in "ab":
                client.post("/commands/place", json={"id": id_}).raise_for_status()
            until_sync(lambda: all(client.get(f"/workflows/fulfil:{each}").json().get("waits_for") for each in "ab"))
        yield cli


def test_a_repair_names_the_work_that_holds_its_rows(cli):
    output = cli("repair", "Order", "--select", """select id, 7 as price from "Order" where id = 'a'""", "--dry-run")
    assert "(3):\n  fulfil:a\n  review:a\n  remind:a\nSingle values" in output


def test_a_table_that_is_named_like_a_keyword_gets_advice(cli):
    for words in ["sql"], ["repair", "Order", "--dry-run", "--select"]:
        assert 'write "Order" in double quotes' in cli(*words, "select id from Order", code=1)
    for statement in "select from t", "select 1 a price":
        assert "double quotes" not in cli("sql", statement, code=1)


@pytest.mark.parametrize("check", ["schema", "workflow"])
def test_checks_show_values_without_secrets_on_request(cli, check):
    assert "500" not in cli(check, "check", f"{__name__}:RIGHT")
    output = cli(check, "check", f"{__name__}:RIGHT", "--samples")
    assert ("would be (…, 500, …, pin=…)" in output, "DE89" in output) == (True, False)
    assert ("""Order 'a': price "5", iban "••••" -> cents 500, account "••••"\n""" in output) == (check == "schema")
