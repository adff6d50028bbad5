"""`ropewalk import` reads files as people save them, in order, and never applies a row twice."""

import asyncio
import json
from dataclasses import dataclass

import pytest
from click.testing import CliRunner

from ropewalk import App
from ropewalk.app.data_tools.imports.row_files import RowReader
from ropewalk.app.database.rows.arguments.cells import Notation
from ropewalk.app.node.serving.batches import _described
from ropewalk.cli.main import main
from ropewalk.errors import Rejected
from ropewalk.testing.virtual_time import run_virtual
from tests.app.callables.jobs.test_jobs import served
from tests.app.shop import APP, shop
from tests.cli.running import running
from tests.support import patient_httpx as httpx


def rows(text, *, renamed=None, ignored=(), warn=lambda _: None, **notation):
    schema = _described(APP.code)["commands"]["register"]
    reader = RowReader(schema, {}, renamed=renamed or {}, ignored=ignored, notation=Notation(**notation), warn=warn)
    return list(reader.rows(lambda: text.splitlines(keepends=True)))


def cell(column, text, **notation):
    [row] = rows(f"id;name;{column}\na;b;{text}\n", **notation)
    return row.problem or json.loads(row.arguments).get(column)


@pytest.mark.parametrize(
    ("column", "text", "value"),
    [
        ("balance", "1.234,50", "1234.50"),
        ("balance", "-1,234.5", "-1234.5"),
        ("balance", "0,125", "0.125"),
        ("balance", "", None),
        ("visits", "1\u00a0234", 1234),
        ("visits", "12.0", 12),
        ("born", "31.1.2026", "2026-01-31"),
        ("born", "2026-01-31 00:00:00", "2026-01-31"),
        ("seen", "2026/01/31 1:05 PM +0100", "2026-01-31T13:05:00+01:00"),
        ("born", "3 Dec 2026", "2026-12-03"),
        ("seen", "Dec 3, 2026 3:15 PM", "2026-12-03T15:15:00"),
        ("is_active", "FALSCH", False),
        ("plan", "Pro", "pro"),
        ("tags", '"[""a"", ""b""]"', ["a", "b"]),
    ],
)
def test_cells_are_read_as_spreadsheets_write_them(column, text, value):
    assert cell(column, text) == value


def test_an_ambiguous_cell_is_refused_until_an_option_explains_it():
    assert "--decimal-mark" in cell("balance", "1.234")
    assert [cell("balance", "1.234", decimal_mark=mark) for mark in ".,"] == ["1.234", "1234"]
    assert "--date-order" in cell("born", "01/02/2026")
    assert [cell("born", "01/02/2026", date_order=each) for each in ("dmy", "mdy")] == ["2026-02-01", "2026-01-02"]
    assert "shortened" in cell("visits", "8,9E+12")
    assert "shortened" in cell("balance", "1.23457E+11")


def test_rows_have_their_first_line_below_titles_and_blank_rows():
    text = 'Customers\n\nID,Full name,Note\n007,"Ada\nL",x\n,,\nben,"B"x,\ncy,C,,extra\n'
    found = rows(text, renamed={"full name": "name"}, ignored=["note"])
    assert [(row.line, row.arguments) for row in found] == [(4, b'{"id":"007","name":"Ada\\nL"}'), (7, b""), (8, b"")]


@pytest.mark.parametrize(
    ("text", "message"),
    [("id,name,fax\n", "'fax' is unknown"), ("id\n", "no column for `name`"), ("id,name,ID\n", "two columns")],
)
def test_a_header_that_does_not_fit_stops_the_import(text, message):
    with pytest.raises(Rejected, match=message):
        rows(text)


@pytest.mark.parametrize("dialect", ["export", "postgresql"])
def test_empty_cells_keep_a_row_s_identity_when_a_spreadsheet_saves_the_file(dialect):
    def identities(default, cell):
        note = {"anyOf": [{"type": "string"}, {"type": "null"}], "default": default}
        schema = {"properties": {"id": {"type": "string"}, "note": note}, "required": ["id"]}
        for each, line in (dialect, f"a,{cell}\n"), ("spreadsheet", "a,\n"):
            reader = RowReader(schema, {}, renamed={}, ignored=(), notation=Notation(dialect=each))
            yield next(reader.rows(["id,note\n", line].copy)).identity

    assert {*identities(None, "")} == {*identities("", '""')} == {b'id="a"'}
    assert len({*identities("unknown", "")}) == 2, "the saved file has another value"


def column(name, *cells, **notation):
    text = f"id,name,{name}\n" + "".join(f"a,b,{each}\n" for each in cells)
    return ["refused" if row.problem else json.loads(row.arguments).get(name) for row in rows(text, **notation)]


def test_a_format_is_decided_for_a_whole_column():
    assert column("balance", "1.200", '"1.234,50"') == ["1200", "1234.50"]
    assert column("balance", "1.200", '"1,200"', "0.5") == ["1.200", "1200", "0.5"]
    assert column("balance", "1.200", '"0,5"', "0.5") == ["refused", "0.5", "0.5"]
    assert column("visits", '"1,200"') == ["refused"]
    assert b'"visits":1200' in rows('id,name,balance,visits\na,b,0.5,"1,200"\n')[0].arguments
    assert column("born", "01/02/2026", "31/01/2026") == ["2026-02-01", "2026-01-31"]
    assert column("born", "01.02.2026", "01.31.2026") == ["2026-01-02", "2026-01-31"]
    assert column("born", "01.02.2026", "01.31.2026", "31.01.2026") == ["refused"] * 3


@pytest.mark.parametrize(
    "text", ['id,name,born,plan\na, b ,,""\n', '"id","name","born"\n"a"," b",""\n', 'id,name,born,visits\na,b,,""\n']
)
def test_other_files_than_postgresqls_keep_the_rules_for_empty_cells_and_spaces(text):
    assert [row.arguments for row in rows(text)] == [b'{"id":"a","name":"b"}']


def test_a_malformed_array_is_refused():
    assert column("tags", "{a", "{a}}", '"{a,}"', '"{a},{b}"', '"{""a"":1}"', "{" * 99 + "}" * 99) == ["refused"] * 6


def test_a_row_that_is_cut_off_is_refused():
    assert "cut off" in rows("id,name,visits\na,Ada,1\nb,Be")[1].problem
    assert not any(row.problem for row in rows("id,name,visits\na,Ada\nb,Ben"))


def test_a_row_with_another_number_of_cells_is_refused():
    found = rows("id,name,visits\na,Ada,1\nb,2\nc,Cy, Jr,\nd,Di,\n")
    assert [row.line for row in found if row.problem] == [3, 4]


@pytest.mark.parametrize(
    ("file_name", "columns", "dialect", "name"),
    [
        ("new.csv", ["id", "name", "age"], None, "'-5"),
        ("new.csv", ["id", "name"], None, None),
        ("new.csv", ["id", "name"], "spreadsheet", "-5"),
        ("new.csv", ["id", "name"], "postgresql", "'-5"),
        ("Customer (1).csv", ["id", "name"], None, "-5"),
    ],
)
def test_only_a_file_that_comes_from_an_export_loses_an_apostrophe(file_name, columns, dialect, name):
    options = {"notation": Notation(dialect=dialect), "tables": {"Customer": columns}, "file_name": file_name}
    reader = RowReader(_described(APP.code)["commands"]["register"], {}, renamed={}, ignored=(), **options)
    found = reader.rows(lambda: ["id,name\n", "a,'-5\n", "b,'-5' is low\n"])
    assert [None if row.problem else json.loads(row.arguments)["name"] for row in found] == [name, "'-5' is low"]


def test_a_markdown_fence_is_not_a_row():
    assert [row.line for row in rows("```csv\nid,name\na,Ada\n```\n")] == [3]


def test_json_lines_may_have_the_forms_of_sql_and_pandas_but_no_comments():
    [row] = rows('{"visits": 12.0, "is_active": 0, "tags": "[\\"a\\"]"}\n')
    assert row.arguments == b'{"is_active":false,"tags":["a"],"visits":12}'
    with pytest.raises(Rejected, match="no comments"):
        rows('# members\n{"id": "a"}\n')


def test_a_row_of_totals_is_refused():
    assert [bool(row.problem) for row in rows("id,name,visits\nsum,Sum Ting,1\nTotal,,1\n")] == [False, True]


def test_a_mounted_app_takes_imports_only_if_asked_and_only_from_operators():
    async def status(**options):
        transport = httpx.ASGITransport(app.asgi(**options))
        async with httpx.AsyncClient(transport=transport, base_url="http://localhost") as client:
            batch = [{"name": "register", "arguments": {"id": "ada", "name": "Ada"}}]
            return (await client.post("/commands", json=batch)).status_code

    async def run():
        async with app.open("memory:"):
            return [await status(), await status(imports=True, allow=lambda _: False), await status(imports=True)]

    app = shop()
    assert asyncio.run(run()) == [404, 403, 200]


@pytest.mark.parametrize("partitions", [1, 2])
def test_only_one_of_several_concurrent_batches_reports_a_row_as_new(partitions):
    async def run():
        batch = [{"name": "register", "arguments": {"id": key, "name": key}, "key": key} for key in "abc"]
        transport = httpx.ASGITransport(app.asgi(imports=True))
        async with app.open("memory:", partitions=partitions), httpx.AsyncClient(transport=transport) as client:
            return await asyncio.gather(*(client.post("http://localhost/commands", json=batch) for _ in range(3)))

    app = shop()
    by_row = zip(*(each.json()["results"] for each in run_virtual(run())), strict=True)
    assert [sum("is_repeat" not in each for each in results) for results in by_row] == [1, 1, 1]


def test_a_second_run_applies_only_the_rows_that_the_first_did_not(tmp_path):
    def imported(command, name, text):
        (tmp_path / name).write_text(text)
        done = CliRunner().invoke(main, ["import", command, str(tmp_path / name), "--url", server.url, "--json"])
        *refused, counts = map(json.loads, done.stdout.splitlines())
        assert done.exit_code == bool(refused)
        return [(each["line"], each["code"]) for each in refused], list(counts.values())

    def balance(id_):
        return httpx.post(f"{server.url}/queries/customer", json={"id": id_}).json()["answer"]["balance"]

    with running("serve", "tests.app.shop:DIVIDED", "--engine", "memory:") as server:
        assert imported("register", "ada.jsonl", '{"id": "ada", "name": "Ada"}\n') == ([], [1, 0, 0])
        # Each withdrawal needs the deposit before it.
        payments = "id,amount\n" + "ada,2\nada,-2\n" * 150 + "ada,13\nben,5\nada,x\nada,1\n"
        assert imported("pay", "pay.csv", payments[:140]) == ([], [20, 0, 0])
        refused = [(302, "internal_error"), (303, "not_found"), (304, "unreadable")]
        assert imported("pay", "pay.csv", payments) == (refused, [281, 20, 3])
        imported("register", "ben.csv", "id,name\nben,Ben\n")
        assert imported("pay", "pay.csv", payments.replace("ada,13\n", "").replace("x", "1")) == ([], [2, 301, 0])
        assert (balance("ada"), balance("ben")) == ("2", "5")
        assert imported("register", "cy.csv", "id,name,balance\ncy,Cy,1.50\n") == ([], [1, 0, 0])
        assert imported("register", "cy.csv", "name;id;balance\nCy;cy;1,5\n") == ([], [0, 1, 0])
        assert imported("pay", "other.csv", "id,amount\nben,5\n") == ([], [1, 0, 0])


def test_lines_in_quotes_that_look_like_rows_need_a_dialect():
    text = 'id,name,balance\na,"12 inch,5\nb,cup,6\nc,disc 12",7\n'
    assert ["lines up to 4" in row.problem for row in rows(text)] == [True]
    assert [row.problem for row in rows(text, dialect="spreadsheet")] == [""]


def test_a_point_that_may_separate_thousands_is_a_fraction_only_without_signs_of_that():
    warnings = []
    assert column("balance", "1.200", "950.000", warn=warnings.append) == ["1.200", "950.000"]
    assert ["--decimal-mark" in each for each in warnings] == [True]
    assert column("balance", "1.205", "950") == ["1.205", "950"]
    assert column("balance", "1.200", "950", "0.750") == ["1.200", "950", "0.750"]
    assert column("balance", "1.200", "950") == ["refused", "950"]
    assert column("balance", "1.200", "950", decimal_mark=",") == ["1200", "950"]
    assert column("balance", "1.205 €") == ["refused"]
    assert "--decimal-mark" in rows("id,name,born,balance\na,b,31.01.2026,1.205\n")[0].problem


def test_a_column_may_have_one_currency():
    warnings = []
    amounts = column("balance", '"$1,234.50 "', "($12.50)", "$ -", "7", warn=warnings.append)
    assert (amounts, "amounts in $" in warnings[-1]) == (["1234.50", "-12.50", "0", "7"], True)
    assert column("balance", "1.200 €", '"0,50- €"') == ["1200", "-0.50"]
    assert "cents" in cell("visits", "$5")
    with pytest.raises(Rejected, match=r"\$ in line 2 and € in line 3"):
        column("balance", "$5.00", "5.00 €")


def test_a_year_of_two_digits_needs_an_option():
    assert "--years-from 2000" in cell("born", "31.01.26", date_order="dmy")
    assert cell("born", "31.01.26", date_order="dmy", years_from=2000) == "2026-01-31"


@pytest.mark.parametrize(("last", "dialect"), [(",,425", "spreadsheet"), ("Total,,7", "postgresql")])
def test_the_dialect_that_a_refusal_names_takes_a_row_as_it_is(last, dialect):
    text = f"id,name,visits\na,A,100\nb,B,250\nc,C,75\n{last}\n"
    assert f"--dialect {dialect}" in rows(text)[-1].problem
    assert [row.problem for row in rows(text, dialect=dialect)] == [""] * 4


@pytest.mark.parametrize(("name", "text"), [("rows.csv", "id,units\na,\nb,1\n"), ("rows.ndjson", '{"id":"a"}\n')])
@pytest.mark.parametrize("is_row", [False, True])
def test_a_dry_run_refuses_a_row_without_a_required_number(name, text, is_row, tmp_path):
    app = App("stock")

    @dataclass
    class Item:
        id: str
        units: int

    items = app.table(Item)

    def add(id: str, units: int) -> None: ...

    def put(item: Item) -> None:
        items.put(item)

    app.command(put if is_row else add, name="load")
    (tmp_path / name).write_text(text)
    with served(app) as url:
        done = CliRunner().invoke(main, ["import", "load", str(tmp_path / name), "--url", url, "--dry-run"])
    assert (done.exit_code, done.output.count("`units` is required")) == (1, 1), done.output
