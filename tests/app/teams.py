"""Releases of two teams' apps, orders and billing, which run on servers of their own."""

import asyncio
import json
import sys
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, make_dataclass
from types import SimpleNamespace

from click.testing import CliRunner

from ropewalk import App
from ropewalk.cli.main import main as cli
from ropewalk.http.server import serving
from tests.support import patient_httpx as httpx
from tests.support.waiting import until


def placed_with(*names, cls="Placed"):
    """Return a class with `euros`, and further fields whose default is 0."""
    return make_dataclass(cls, [("euros", int), *((name, int, field(default=0)) for name in names)])


def orders_app(data, *, name="orders", kind="placed", is_declared=True, migrations=()):
    """Return an app whose command `place` publishes `data`."""
    app = App(name, migrations=list(migrations))
    if is_declared:
        app.event(kind, type(data))

    @app.command
    def place(id: str) -> None:
        app.publish(kind, id, data)

    return app


@dataclass
class Bill:
    id: str
    euros: int = 0


def billing_app(url, view=None, *, source="orders", **options):
    """Return an app that charges the sum of the fields of each order, as its class `view` has them."""
    app = App("billing")
    bills = app.table(Bill)

    @app.subscribe(source, "placed", at=url, **options)
    def charge(id: str, order: view or placed_with()) -> None:
        (bills.get(id) or bills.add(Bill(id))).euros += sum(vars(order).values())

    @app.query
    def charged() -> dict[str, int]:
        return {each.id: each.euros for each in bills.all()}

    return app


class Server:
    """A served app."""

    def __init__(self, app, node, url, client):
        self.app, self.node, self.url, self.client = app, node, url, client

    async def place(self, *ids):
        for id_ in ids:
            await self.app.code.commands["place"].call(id_)

    async def charged(self, last=None):
        """Return the euros of each order, once the order `last` has a bill."""
        ask = self.app.code.queries["charged"].call

        async def has_bill():
            return last is None or last in await ask()

        await until(has_bill)
        return await ask()

    def listed(self, kind):
        """Return the texts of the notices and entries of a kind."""
        report = self.node.cluster.attention.report()
        return [each.text for each in (*report.attention, *report.notices) if each.kind == kind]

    async def command(self, *words):
        return await asyncio.to_thread(CliRunner().invoke, cli, [*words, "--url", self.url])

    async def schema_check(self, app, other=None):
        """Return the report of `ropewalk schema check` for a next release, and for that of an `other` app."""
        sys.modules["next_release"] = SimpleNamespace(app=app, other=other)
        together = ["--together", "next_release:other"] if other else []
        try:
            done = await self.command("schema", "check", "next_release:app", *together, "--json")
        finally:
            del sys.modules["next_release"]
        assert done.exit_code == 0, done.output
        return SimpleNamespace(**json.loads(done.stdout))


@asynccontextmanager
async def served(app, folder, **options):
    """Serve an app with its data in a folder."""
    async with (
        app.open(f"sqlite:{folder / app.name}", **options) as node,
        serving(node, port=0) as url,
        httpx.AsyncClient(base_url=url) as client,
    ):
        yield Server(app, node, url, client)
