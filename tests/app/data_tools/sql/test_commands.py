"""`ropewalk sql` and `ropewalk mirror` as people type them."""

import asyncio

import pytest
from click.testing import CliRunner

from ropewalk.app.data_tools.cli.sql_session import SqlSession
from ropewalk.app.data_tools.sql.sqlite import open_sqlite
from ropewalk.app.database.reports.client import SqlProcess
from ropewalk.cli.main import main
from ropewalk.errors import NotAccepted
from tests.access.secured import access_folder
from tests.app.data_tools.sql.billing import billing as new_app
from tests.app.data_tools.test_export import run
from tests.app.reports.test_limits import ENDLESS
from tests.cli.running import running
from tests.support import patient_httpx as httpx
from tests.support.waiting import until

REPORT = "select memo, sum(amount) as total from Entry where amount < 0 group by 1"


def test_sql_prints_current_rows_in_each_format(billing, file):
    billing.book("ab", memo="=1\x1b")
    assert run("sql", REPORT, "--url", billing.url).output.split() == ["memo", "total", "=1\\u001b", "-0.2"]
    billing.book("c", memo="=1\x1b")
    assert run("sql", REPORT, "--url", billing.url, "--csv").output == "memo,total\n'=1\x1b,-0.3\n"
    assert run("sql", REPORT, "--url", billing.url, "--csv", "--raw").output == "memo,total\n=1\x1b,-0.3\n"
    billing.mirror(file)
    for encoding in "utf-8-sig", "utf-16":
        script = f"{REPORT};\r\n{REPORT}".encode(encoding)
        done = CliRunner().invoke(main, ["sql", "--json", "--mirror", str(file.place)], input=script)
        assert done.output == '{"memo":"=1\\u001b","total":-0.3}\n' * 2
    assert "iban" in run("sql", ".schema", "--url", billing.url, "--private").output
    assert "because it is private" in run("sql", "select iban from Entry", "--url", billing.url).output


def test_a_choice_between_sums_of_different_scales_keeps_its_name(billing):
    billing.book("a")
    done = run("sql", "select least(sum(abs(amount)), 0.000125) from Entry; ", "--url", billing.url, "--csv")
    assert done.output.replace('"', "").splitlines() == ["least(sum(abs(amount)), 0.000125)", "0.000125"]


def test_sql_joins_the_tables_of_several_apps(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    with running(
        "serve", "benchmarks.app_calls.credits:app", "benchmarks.partitions.accounts:app", "--engine", "memory:"
    ) as server:
        url = server.url.removesuffix("/credits")
        httpx.post(f"{url}/credits/commands/register", json={"first": 0, "count": 3})
        httpx.post(f"{url}/accounts/commands/register", json={"neighbour": "c1", "ids": ["c2", "x"], "balance": 1})

        def sql(statement):
            return run("sql", statement, "--app", "credits", "--app", "accounts", "--url", url).output

        assert sql("select count(*) n from credits.Customer join accounts.Customer using (id)").split() == ["n", "2"]
        assert "accounts.Customer, credits.Customer" in sql("select count(*) from customer")
        assert {"credits.Customer", "accounts.Customer"} < {*sql(".tables").split()} & {*sql(".schema").split()}
        assert "only reads" in sql("delete from credits.Customer")


def test_no_copy_stays_and_that_of_an_earlier_release_is_removed(billing, tmp_path):
    (folder := tmp_path / "cache/ropewalk/sql").mkdir(parents=True)
    (folder / "0123.db").write_text("DE89-private")
    billing.book("a")
    with SqlSession(billing.url, with_private=True) as session, session.answer("select iban from Entry") as answer:
        assert next(answer.rows) == ["DE89-private"]
        copy = session._folder
    assert run("sql", ".tables", "--url", billing.url).output.split() == ["name", "Entry", "Sample"]
    assert (copy.exists(), [*folder.iterdir()]) == (False, [])


def test_a_result_that_is_too_large_for_the_node_comes_from_a_copy(billing):
    billing.book("a")
    statement = "select repeat(account, 1000) || n as long from Entry, range(10000) t(n)"
    done = run("sql", statement, "--csv", "--url", billing.url)
    assert (len(done.stdout.splitlines()), "too large for the node" in done.stderr) == (20_001, True)


def test_a_statement_from_outside_gets_no_private_field_and_ends_with_its_caller(monkeypatch):
    async def main():
        async with app.open("memory:"), httpx.AsyncClient(transport=transport, base_url="http://app") as client:

            async def post(statement):
                return (await client.post("/sql", json={"statement": statement})).json()

            await app.code.commands["book"].call("a", 1, 5)
            assert (await post("select * from Entry where number = 1"))["rows"] == [["a", 1, "5", ""]]
            process = app.code.sql_processes.running["outside"]
            async with asyncio.TaskGroup() as tasks:
                endless = tasks.create_task(post(ENDLESS.replace("Note", "Entry")))
                await until(lambda: not process._last_turn.done())
                endless.cancel()
            assert (await post("select 1"))["rows"] == [[1]]
            assert process.is_running

    app, sent, queue = new_app(), [], SqlProcess._queue
    transport = httpx.ASGITransport(app.asgi(allow=lambda _: True))
    monkeypatch.setattr(SqlProcess, "_queue", lambda self, request: (sent.append(request), queue(self, request)))
    asyncio.run(main())
    assert ('"memo"' in str(sent), "DE89" in str(sent)) == (True, False)


def test_statements_need_the_permission_sql_and_copies_the_permission_backup(tmp_path, file, monkeypatch):
    access = access_folder(tmp_path / "access")
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    monkeypatch.setenv("ROPEWALK_CA", str(access / "ca.pem"))
    monkeypatch.setenv("ROPEWALK_API_KEY", (access / "admin.key").read_text().strip())
    words = "serve", "tests.app.data_tools.sql.billing:APP", "--engine", "memory:", "--access", str(access / "node")
    with running(*words) as server:
        roles = ["viewer"], ["sql", "--only", "customer=a"], ["sql"], ["backup"]
        created = (("access", "create", f"k{at}", "--role", *each) for at, each in enumerate(roles))
        keys = [run(*each, "--url", server.url).stdout.strip() for each in created]
        commands = ("sql", ".tables"), ("sql", ".tables", "--private"), ("mirror", "--once", "--to", file.url)
        for key, exit_codes in zip(keys, ([77] * 3, [77] * 3, [0, 77, 77], [0] * 3), strict=True):
            monkeypatch.setenv("ROPEWALK_API_KEY", key)
            assert [run(*each, "--url", server.url).exit_code for each in commands] == exit_codes
            assert file.place.exists() == (exit_codes[-1] == 0)


@pytest.mark.parametrize(
    ("to", "message"),
    [
        ("mysql://ann:hunter2@127.0.0.1/x", "Use sqlite:FILE"),
        ("sqlite:{folder}", "is a folder"),
        ("sqlite:{folder}/missing/x.db", "doesn't exist"),
        ("sqlite:{folder}/notes", "not a database"),
        ("postgresql://ann:hunter2@127.0.0.1:{port}/postgres", 'role "ann" does not exist'),
        ("postgresql://ann:hunter2%@127.0.0.1:{port}/postgres", "percent-encode"),
    ],
)
def test_an_unusable_target_is_refused(tmp_path, database, to, message):
    (tmp_path / "notes").write_text("notes" * 100)
    url = f"http://127.0.0.1:{database.port}"
    done = run("mirror", "--to", to.format(folder=tmp_path, port=database.port), "--url", url)
    assert (done.exit_code > 0, message in done.output, "hunter2" in done.output) == (True, True, False), done.output
    assert [each.read_text() for each in tmp_path.iterdir()] == ["notes" * 100]


def test_a_second_mirror_of_one_file_is_refused(file):
    with file.open(), pytest.raises(NotAccepted, match="Another mirror"), open_sqlite(file.place, wait_s=0):
        pass
