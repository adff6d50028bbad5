"""`ropewalk schema check --engine` tries code on a copy that it reads from PostgreSQL."""

import asyncio
import json
from itertools import count

import pytest
from click.testing import CliRunner

from ropewalk.app.data_tools.exports.copies import open_database_copy
from ropewalk.app.data_tools.exports.export import tables_of
from ropewalk.cli.main import main
from tests.hosting.bank import MISTAKES, Release, build
from tests.storage.postgresql.conftest import database  # noqa: F401
from tests.support.splitting import split
from tests.support.waiting import until

MIGRATED, _, _ = build(Release(1, is_migrated=True))
FORGOTTEN, _, _ = build(Release(mistake=MISTAKES[0]))
FAILING, _, _ = build(Release(mistake=MISTAKES[1]))


@pytest.fixture
def server(database):  # noqa: F811
    yield database
    database.run("DROP SCHEMA IF EXISTS ropewalk_gate CASCADE")


@pytest.fixture
def url(server, tmp_path):
    return server.url(tmp_path, more="&namespace=gate&ephemeral=on")


def check(name, url, *words):
    words = ["schema", "check", f"tests.app.data_tools.test_release_gate:{name}", "--engine", url, *words]
    return CliRunner().invoke(main, words, catch_exceptions=False)


def pay_once(url):
    app, pay, _ = build(Release())
    with app.open(url, partitions=2, work=False):
        pay.call_sync(1, 2, 300, 7)


def test_the_first_deploy_passes_and_creates_nothing(server, url, tmp_path):
    result = check("MIGRATED", url)
    assert result.exit_code == 0
    assert "no data of bank" in result.output
    assert "rolled back" not in result.output
    assert server.run("SELECT to_regnamespace('ropewalk_gate')") == [(None,)]
    assert list(tmp_path.iterdir()) == []


def test_releases_are_judged_while_no_instance_runs(url):
    pay_once(url)
    verdict = json.loads(check("MIGRATED", url, "--json").stdout)
    assert (verdict["would_start"], verdict["can_roll_back"]) == (True, False)
    for name, reason in ("FORGOTTEN", "`sequence`"), ("FAILING", "ZeroDivisionError"):
        result = check(name, url)
        assert result.exit_code == 1
        assert reason in result.output


@pytest.mark.parametrize(
    ("loss", "reason"),
    [
        ("UPDATE ropewalk_gate.logs SET trimmed = 1", "no checkpoint"),
        ("DELETE FROM ropewalk_gate.records WHERE position = 1", "position 1 is missing"),
    ],
)
def test_an_incomplete_log_fails_the_gate(server, url, loss, reason):
    pay_once(url)
    server.run("DELETE FROM ropewalk_gate.checkpoint_catalogs", loss)
    result = check("MIGRATED", url)
    assert result.exit_code == 1
    assert reason in result.output


def test_a_database_that_cant_be_read_fails_the_gate_without_showing_the_password(server):
    result = check("MIGRATED", f"postgres://nobody:hunter2@127.0.0.1:{server.port}/postgres")
    assert result.exit_code == 1
    assert "can't be used" in result.output
    assert "hunter2" not in result.output


def test_an_unset_variable_or_a_second_source_is_a_usage_error(url):
    assert check("MIGRATED", "").exit_code == 2
    assert check("MIGRATED", url, "--url", "http://127.0.0.1:1").exit_code == 2


def test_copies_under_load_and_through_a_split_have_each_acknowledged_command_whole(url):
    app, pay, _ = build(Release())
    acknowledged = []

    async def load():
        for number in count(1):
            acknowledged.append(await pay.using(deadline_s=60).call(number % 5, 5 + number % 7, 100, number))

    async def check_copy():
        least = len(acknowledged) + 1
        await until(lambda: len(acknowledged) >= least)
        async with open_database_copy(url, "bank") as copy:
            rows = {table.name: [json.loads(row) for row in table.rows()] for table in tables_of(copy, None)}
        assert sum(each["balance"]["euros"] for each in rows["Account"]) == 0
        assert sum(each["sequence"] for each in rows["Account"]) == len(rows["Payment"]) >= least
        return len(copy.machines)

    async def run():
        async with app.open(url, partitions=2, work=False) as node, asyncio.TaskGroup() as tasks:
            loading = tasks.create_task(load())
            assert await check_copy() == 2
            tasks.create_task(split(node, partitions=4))
            while await check_copy() != 4:
                pass
            loading.cancel()

    asyncio.run(run())
