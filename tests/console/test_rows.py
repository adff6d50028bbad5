"""The page of a row shows its history, and lets only an admin edit, delete and revert it."""

import asyncio
import html
import json
import re
from contextlib import asynccontextmanager
from datetime import timedelta
from decimal import Decimal
from typing import Annotated, Any

import pytest
from pydantic import AfterValidator, BaseModel, Field, model_validator

from ropewalk import App, open_engine
from ropewalk.app import Migration
from ropewalk.app.data_tools.console.row_edits import unmasked
from ropewalk.app.data_tools.console.tables import ROWS_PAGE
from ropewalk.app.database.store.keys import encode_key
from ropewalk.app.node.local_backend import EmbeddedBackend
from ropewalk.app.state_machine.deploys import migrations
from ropewalk.app.state_machine.execution.repairs import REPAIR
from ropewalk.console.masking import masked
from ropewalk.coordination.private_fields import HIDDEN
from tests.access import test_console as guarded
from tests.app.bank import KINDS
from tests.app.database.transactions.test_history import books
from tests.cli.running import ropewalk, running
from tests.console.consoles import JSON, consoled, form_of
from tests.console.test_browser import AXE, arrive, go_to, press
from tests.harness.requirements import script
from tests.support.waiting import until
from tests.systems.logistics.map.browser import opened as browser_at

Escaped = Annotated[str, AfterValidator(html.escape)]


class Line(BaseModel):
    text: Escaped
    count: int = Field(1, gt=0)


class Invoice(BaseModel):
    id: str
    number: int
    title: Escaped = ""
    total: Decimal = Decimal("12.50")
    iban: str = "DE-secret"
    lines: list[Line] = []
    more: dict[str, Any] = {}

    @model_validator(mode="after")
    def check_total(self):
        if self.total < 0:
            raise ValueError(f"negative total for {self.iban}")
        return self


app = App("billing")
invoices = app.table(Invoice, history=timedelta(days=90), private=["iban"], derived=[])
by_number = invoices.unique("number")
PAGE = f"/console/tables/billing/Invoice/{encode_key('<a>').hex()}"


@app.command
def issue(id: str, number: int) -> None:
    invoices.add(Invoice(id=id, number=number, title="R&D", lines=[Line(text="&")], more={"fee": Decimal(1)}))


@app.command
def set_total(id: str, total: Decimal) -> None:
    invoices[id].total = total


@app.command
def undo(id: str) -> None:
    invoices.put(list(invoices.history(id))[1].row)


@app.query
def find(number: int) -> str:
    return repr(by_number.get(number))


@asynccontextmanager
async def administered(served=app, engine=None):
    async with consoled(served.service(), engine=engine) as opened, opened.signed_in("ada", "admin") as http:
        with served.using_backend(EmbeddedBackend(opened.nodes[served.name])):
            if served is app:
                await issue.call("<a>", 1)
            yield opened, http
        for replica in opened.nodes[served.name].replicas:
            replica.partition.machine.check()


async def filled(http, kind, page=PAGE, /, **changes):
    """Follow a row's first link to a repair, and return the arguments that post its form."""
    address = html.unescape(re.search(rf'href="([^"]*/{kind}\?[^"]*)"', (await http.get(page)).text)[1])
    text = (await http.get(address)).text
    assert "DE-secret" not in text
    data = form_of(text) | {"why": "ticket <7>"}
    if kind == "edit":
        shown = json.loads(html.unescape(re.search("<textarea[^>]*>(.*)</textarea>", text, re.DOTALL)[1]))
        data["row"] = json.dumps(shown | changes)
    return {"url": html.unescape(re.search('action="(/console/repair[^"]*)"', text)[1]), "data": data}


async def repair(http, *arguments, **changes):
    response = await http.post(**await filled(http, *arguments, **changes), follow_redirects=True)
    assert (response.status_code, "told failed" in response.text) == (200, False), response.text[-2_000:]
    return response.text


def test_an_edit_validates_only_what_was_typed_and_a_revert_restores_the_row_exactly():
    async def main():
        async with administered() as (opened, http):
            first = await find.call(1)
            lines = [{"text": "&amp;", "count": 2}, {"text": ">"}]
            page = await repair(http, "edit", number=2, lines=lines, more={"fee": "3"}, total=9.5)
            assert "<del>1</del> → <ins>2</ins>" in page
            assert not re.search("DE-secret|<7>|<a>", page)
            expected = Invoice(id="<a>", number=2, title="R&D", total=Decimal("9.5"), more={"fee": Decimal(3)})
            expected.lines = [Line(text="&", count=2), Line(text=">")]
            assert (await find.call(1), await find.call(2)) == ("None", repr(expected))
            await repair(http, "revert")
            assert await find.call(1) == first
            await repair(http, "edit", iban="DE-secret-2")
            latest = (await http.get(PAGE, headers=JSON)).json()["history"][0]
            assert (latest["caller"], latest["reason"], latest["changed"]) == ("ada", "ticket <7>", ["iban"])
            assert latest["row"]["iban"] == HIDDEN
            await undo.call("<a>")
            await repair(http, "delete")
            assert "was deleted" in (await http.get("/console/tables/billing/Invoice?v0=<a>")).text
            assert (await opened.data("/tables/billing/Invoice", index="-deleted"))["links"] == [PAGE]
            await repair(http, "revert")
            assert await find.call(1) == first

    asyncio.run(main())


def test_a_refused_edit_changes_nothing_and_keeps_what_was_typed():
    async def main():
        async with administered() as (_, http):
            await issue.call("b", 2)
            for changes, cause in [
                ({"number": 2}, "unique index by_number"),
                ({"number": "many"}, "number"),
                ({"total": "-1"}, "negative total"),
                ({"total": "NaN"}, "finite"),
                ({"id": "c"}, "key can't be changed"),
                ({"totl": 1}, "no field `totl`"),
                ({"lines": [{"text": "", "cont": 1}]}, "no field `lines.cont`"),
                ({"lines": [{"text": "", "count": 0}]}, "greater than 0"),
                ({"iban": HIDDEN + "1"}, "masked"),
                ({"title": "x" * 600_000}, "over the limit"),
                ({"title": "x" * 1_500_000}, "over the limit"),
                ({}, "already has these values"),
            ]:
                response = await http.post(**(form := await filled(http, "edit", **changes)))
                assert response.is_client_error, cause
                assert cause in re.search('role="alert">([^<]*)', response.text)[1]
                assert form["data"]["row"] in html.unescape(response.text)
            for broken in (
                {"row": "{"},
                {"row": "[]"},
                {"row": '{"id": "<a>", "number": 5}'},
                {"row": '{"a":' * 9_000},
                {"why": " "},
            ):
                form = await filled(http, "edit", number=5)
                assert (await http.post(form["url"], data=form["data"] | broken)).is_client_error
            assert len((await http.get(PAGE, headers=JSON)).json()["history"]) == 1
            assert "DE-secret" not in (await http.get("/console/actions")).text
            for key in ("zz", "50", "h00", "11", "50" * 2_000):
                assert (await http.get(f"/console/tables/billing/Invoice/{key}")).status_code == 404

    asyncio.run(main())


@pytest.mark.parametrize("kind", ["edit", "delete", "revert"])
def test_a_repair_needs_an_admin_on_this_site_and_an_unchanged_row_and_acts_once(kind):
    async def main():
        async with administered() as (opened, http), opened.signed_in("otto") as operator:
            await set_total.call("<a>", Decimal(1))
            form = await filled(http, kind, number=5)
            assert [(await each.post(**form)).status_code for each in (opened.http, operator)] == [401, 403]
            assert "/repair/" not in (await operator.get(PAGE)).text
            assert (await http.post(**form, headers={"origin": "https://other.example"})).status_code == 403
            assert (await http.post(f"/commands/{REPAIR}", json={})).status_code == 404
            assert "no command" in (await http.post("/commands", json=[{"name": REPAIR, "arguments": {}}])).text
            for total in (2, 1):
                await set_total.call("<a>", Decimal(total))
            assert (await http.post(**form)).status_code == 409
            assert (await http.get(form["url"])).headers["location"] == PAGE
            form = await filled(http, kind, number=5)
            assert [(await http.post(**form)).status_code for _ in range(2)] == [303, 303]
            history = (await http.get(PAGE, headers=JSON)).json()["history"]
            assert [each["command"] for each in history] == [REPAIR, *["set_total"] * 3, "issue"]

    asyncio.run(main())


def test_under_access_control_the_verified_admin_is_recorded(tmp_path):
    async def main():
        async with guarded.consoled(tmp_path, app.service()) as (served, _):
            http, operator = served.http, await served.key("otto", "operator")
            others = [operator, await served.key("limited", "admin", only={"customer": "a"})]
            await http.post("/commands/issue", json={"id": "<a>", "number": 1}, headers=operator)
            http.headers.update(await served.key("ada", "admin") | guarded.HTML)
            form = await filled(http, "delete")
            assert [(await http.post(**form, headers=each)).status_code for each in [*others, {}]] == [403, 403, 303]
            history = (await http.get(PAGE, headers=JSON | operator)).json()["history"]
            assert [each["caller"] for each in history] == ["key:ada", "key:otto"]

    asyncio.run(main())


@pytest.mark.parametrize("kind", KINDS)
def test_rows_with_private_keys_and_no_history_are_repaired_in_their_partitions(kind):
    async def main():
        b = books(kind, partitions=2, history=None, private=["id"])
        async with administered(b.app) as (opened, http):
            for number in range(4):
                await b.put.call(f"secret{number}", 1)
            links = (await opened.data("/tables/books/Account"))["links"]
            pages = [await repair(http, "edit", each, cents=2) for each in links]
            pages.append(await repair(http, "delete", links[0]))
            assert not re.search(f"secret|{b'secret'.hex()}", str(pages))
            assert [each["cents"] for each in (await opened.data("/tables/books/Account"))["rows"]] == [2] * 3

    asyncio.run(main())


def test_a_long_history_has_pages():
    async def main():
        async with administered() as (opened, _):
            for total in range(105):
                await set_total.call("<a>", Decimal(total))
            first = await opened.data(path := PAGE.removeprefix("/console"))
            second = await opened.data(path, after=first["next"])
            versions = [(each["row"]["total"], each["changed"]) for each in first["history"] + second["history"]]
            assert (versions[:-1], second["next"]) == ([(str(n), ["total"]) for n in range(104, -1, -1)], None)

    asyncio.run(main())


def test_the_next_page_of_an_index_is_refused_after_a_deploy_has_changed_it(monkeypatch):
    async def main():
        async with administered() as (_, http):
            for number in range(ROWS_PAGE + 1):
                await issue.call(f"i{number}", 1_000 + number)
            first = await http.get("/console/tables/billing/Invoice?index=by_number")
            following = html.unescape(re.search(r'href="([^"]+)"[^>]*>Next page', first.text)[1])
            assert f"i{ROWS_PAGE}" in (await http.get(following)).text
            with monkeypatch.context() as deploy:
                deploy.setattr(by_number.definition, "fingerprint", "other")
                refused = await http.get(following)
            assert (refused.status_code, "changed this index" in refused.text) == (400, True)

    asyncio.run(main())


def test_rows_that_the_code_cannot_read_are_repaired(tmp_path, monkeypatch):
    monkeypatch.setattr(migrations, "BACKFILL_RETRY_S", 1)
    monkeypatch.setattr("ropewalk.app.state_machine.deploys.deploy_checks.rows_to_check", lambda *_: ())

    def inverted(cents: int):
        return {"cents": 1 // cents}

    async def main():
        old, url = books(), f"sqlite:{tmp_path}"
        async with old.app.open(url):
            await old.put_many.call(2, 0)
        failing = Migration(1, "Account", dropped=["note"], convert=inverted)
        new = books(fields={"id": int | str, "cents": int}, migrations=[failing])
        new.table.index(name="inverse", key=lambda row: 1 / row.cents)
        async with administered(new.app, open_engine(url)) as (opened, http):
            await new.put.call(2, 1)
            listed = await opened.data("/tables/books/Account")
            assert listed["rows"][:2] == [None, None]
            assert "Not migrated" in await repair(http, "edit", listed["links"][0], cents=4)
            await repair(http, "delete", listed["links"][1])

            async def indexed():
                return (await opened.data("/tables/books/Account", index="inverse"))["rows"]

            assert await until(indexed) == [{"id": 0, "cents": 4}, {"id": 2, "cents": 1}]

    asyncio.run(main())


def test_a_secret_moves_with_its_item_and_nothing_is_saved_cut_off():
    stored = [{"name": "a", "pin": "1"}, {"name": "b", "pin": "2"}, {"name": "b", "pin": "3"}, "x" * 5_000]
    a, b, _, long = shown = masked(stored)
    assert unmasked([long, a], shown, stored) == [stored[3], stored[0]]
    assert unmasked([a, b, b | {"name": "c"}, long], shown, stored)[2] == {"name": "c", "pin": "3"}
    for edited in ([b], [a | {"name": "c"}], [a, b, b, long[1:]], [long[1:]]):
        with pytest.raises(ValueError, match="Leave it as it is"):
            unmasked(edited, shown, stored)


def test_a_wrong_row_is_traced_and_reverted_by_keyboard_in_a_browser():
    with running("serve", "tests.console.test_rows:app") as node, app.connect(node.url):
        issue.call_sync("2027-0042", 1)
        first = find.call_sync(1)
        set_total.call_sync("2027-0042", Decimal(1250))
        invited = ropewalk("console", "invite", "ada", "--role", "admin", "--url", node.url)
        with browser_at(invited.stdout.strip()) as page:

            def follow(text, condition, tag="A"):
                go_to(page, text, tag=tag)
                press(page, "Enter")
                arrive(page, condition)

            follow("Sign in", "location.pathname === '/console'", "BUTTON")
            follow("Tables", "location.pathname.endsWith('/tables')")
            follow("Invoice", "location.pathname.endsWith('/Invoice')")
            follow("Open this row", "document.querySelector('del').textContent === '12.50'")
            follow("Revert to this", "document.activeElement.id === 'why'")
            page.ask("Input.insertText", text="Cents were taken for euros")
            press(page, "Enter")
            arrive(page, "document.querySelector('.told').textContent.includes('was reverted')")
            page.run(script("axe-core/axe.min.js"))
            assert page.run(AXE) == []
            follow("Edit", "document.querySelector('textarea')")
        assert find.call_sync(1) == first
