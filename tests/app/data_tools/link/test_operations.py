"""The link's objects beside a database's ordinary life: logins, replicas, autovacuum, migration tools and backups.

first_link.sql is the output of `ropewalk link --print` in release 0.5.0.
"""

import asyncio
import re
import subprocess
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import psycopg
import pytest

from ropewalk import App
from ropewalk.advice.measurement.postgresql import USER, installed
from ropewalk.app.data_tools.link.administration import freeze, install, read_status, remove, resume
from ropewalk.app.data_tools.link.ddl import installation_sql, removal_sql
from ropewalk.app.state_machine.followed_tables.messages import followed_tables
from tests.app.data_tools.link.conftest import OUTBOX
from tests.app.data_tools.link.rentals import APP
from tests.app.data_tools.link.test_relay import wait_until_equal
from tests.support.waiting import until_sync

SCHEMA, TABLES = "ropewalk_link_rentals", [*followed_tables(APP.code.tables).values()]
FIRST_LINK = (Path(__file__).parent / "first_link.sql").read_text()


def status(team):
    return asyncio.run(read_status(team.url, APP.name, APP.code, expects_node=False))


def login(team, name, options=""):
    team.server.run(f"CREATE ROLE {(role := f'{name}_{team.name}')} LOGIN {options}")
    return role, team.url.replace(team.name, role, 1)


@pytest.mark.parametrize("is_first", [False, True])
def test_a_login_that_has_linked_can_be_dropped(team, is_first):
    role, url = login(team, "robin", f"IN ROLE {team.name}")
    asyncio.run(install(url if is_first else team.url, "rentals", App("rentals").code))
    asyncio.run(install(url, "rentals", APP.code))
    team.server.run(f"DROP ROLE {role}")
    team("DELETE FROM customer")
    assert ((found := status(team)).changes, found.problems, found.warnings) == (2, [], [])


def test_the_status_says_when_to_link_again(team):
    role, url = login(team, "robin", f"IN ROLE {team.name}")
    team(FIRST_LINK.partition(f"CREATE OR REPLACE FUNCTION {SCHEMA}.capture_")[0])
    with psycopg.connect(url) as robin:
        robin.execute(FIRST_LINK)
    owner, release = (found := status(team)).warnings
    assert (role in owner, "earlier release" in release, found.problems) == (True, True, [])
    team.server.run(f"REVOKE {team.name} FROM {role}")
    assert "writes to that table fail" in status(team).problems[0]
    team.link(APP)
    team("DELETE FROM customer")
    assert ((found := status(team)).changes, found.problems, found.warnings) == (2, [], [])


@pytest.mark.parametrize("is_frozen", [False, True])
def test_replicated_writes_fire_triggers_only_where_the_link_was_made(app, team, is_frozen):
    if is_frozen:
        asyncio.run(freeze(team.url, app.name, TABLES))
    dump = subprocess.check_output([installed() / "pg_dump", "-Fc", "--schema-only", team.url])
    with psycopg.connect(team.url, user=USER, autocommit=True) as worker:
        worker.execute("SET session_replication_role = replica")
        write = partial(worker.execute, "INSERT INTO customer VALUES (3, 'eve')")
        if is_frozen:
            with pytest.raises(psycopg.Error, match="has moved"):
                write()
        else:
            write()
            assert len(team(f"TABLE {OUTBOX}")) == 1
        subprocess.run([installed() / "pg_restore", "--clean", "-d", team.url], input=dump, check=True)
        write()
    assert team(f"TABLE {OUTBOX}") == []


def test_a_resumed_subscriber_continues_the_ids_of_replicated_entries(app, team):
    team(f"DELETE FROM customer WHERE id = 1; ALTER TABLE {OUTBOX} ALTER id RESTART")
    team.link(app, resume)
    team("DELETE FROM customer")
    assert team(f"SELECT id FROM {OUTBOX} ORDER BY id") == [[1], [2]]


def test_a_function_inside_a_statement_leaves_the_last_value(app, team):
    team("""CREATE FUNCTION put(int) RETURNS void LANGUAGE sql
            AS 'INSERT INTO customer VALUES ($1, random()) ON CONFLICT (id) DO UPDATE SET name = random()';
        CREATE FUNCTION erase(int) RETURNS void LANGUAGE plpgsql
            AS 'BEGIN DELETE FROM customer WHERE id = $1; END'""")
    with app.open("memory:", link=team.url):
        for statement in [
            "WITH w AS (INSERT INTO customer VALUES (3, 'eve') RETURNING id) SELECT put(id) FROM w",
            "WITH w AS (DELETE FROM customer RETURNING id) SELECT put(id) FROM w",
            "UPDATE customer SET name = 'outer' RETURNING put(id)",
            "UPDATE customer SET id = id + 20 RETURNING put(id - 20)",
            "INSERT INTO customer VALUES (4, 'gone'), (5, 'stays') RETURNING erase(4)",
            "UPDATE customer SET id = id + 10 RETURNING put(id - 10), erase(id)",
            "DO $$DECLARE n int; BEGIN WITH w AS (DELETE FROM customer RETURNING id) "
            "SELECT count(put(id)) INTO n FROM w; END$$",
            f"DO $$DECLARE n int; BEGIN WITH w AS (DELETE {' ' * 9_000} FROM customer RETURNING id) "
            "SELECT count(put(id)) INTO n FROM w; END$$",
            "CREATE FUNCTION long(int) RETURNS void LANGUAGE plpgsql "
            f"AS 'BEGIN PERFORM put({' ' * 9_000} $1); END'; DELETE FROM customer RETURNING long(id)",
        ]:
            team(statement)
            wait_until_equal(app, team)
    with team.connection.transaction():
        team("SELECT put(1)")
        team("UPDATE customer SET secret = 'The next statement takes the fast path again.'")
    assert len(team(f"TABLE {OUTBOX}")) == 1


def test_a_long_statement_in_a_function_takes_no_slow_path(app, team):
    team(f"DROP FUNCTION {SCHEMA}.resend")
    for statement in [
        "UPDATE customer SET secret = ''",
        "UPDATE customer SET id = -id",
        "INSERT INTO customer VALUES (-1), (3) ON CONFLICT (id) DO UPDATE SET name = ''",
        "DELETE FROM customer",
    ]:
        team(f"DO $$BEGIN {statement.replace(' ', ' ' * 9_000, 1)}; END$$")
    assert team(f"SELECT kind FROM {OUTBOX} ORDER BY id") == [["upsert"]] * 4 + [["delete"]] * 3


def test_the_triggers_of_a_renamed_table_do_not_read_its_namesake(app, team):
    team("""ALTER TABLE customer RENAME TO client; CREATE TABLE customer (LIKE client);
        CREATE FUNCTION put(int) RETURNS void LANGUAGE sql AS 'INSERT INTO client VALUES ($1)';
        DELETE FROM client RETURNING put(id)""")
    assert team(f"SELECT DISTINCT kind FROM {OUTBOX}") == [["upsert"]]


@pytest.mark.parametrize("removes", [False, True])
def test_no_writer_waits_while_the_script_waits_for_a_vacuum(team, removes):
    if removes:
        team.link(APP)
    with ThreadPoolExecutor(1) as pool, psycopg.connect(team.url) as vacuum:
        vacuum.execute("LOCK customer IN SHARE UPDATE EXCLUSIVE MODE")
        script = pool.submit(team.link, APP, partial(remove, force=False) if removes else install)
        query = "SELECT mode FROM pg_locks WHERE NOT granted AND relation = 'customer'::regclass"
        assert until_sync(team, query) == [["ShareUpdateExclusiveLock"]]
    script.result()


def test_a_printed_script_is_one_statement_and_keeps_the_lock_timeout(team):
    for script in installation_sql(SCHEMA, TABLES), removal_sql(SCHEMA, discards_calls=False):
        with team.connection.transaction():
            team("SET LOCAL lock_timeout = '7s'")
            team.connection.execute(script, prepare=True)
            assert team("SHOW lock_timeout") == [["7s"]]


def test_the_status_has_the_grants_for_a_backup_role(app, team):
    role, url = login(team, "backup")
    team(f"GRANT SELECT ON ALL TABLES IN SCHEMA public TO {role}")
    [warning] = status(team).warnings
    team(re.sub(r"\bROLE\b", role, warning.partition("run: ")[2]))
    subprocess.check_output([installed() / "pg_dump", url])
    assert (role in warning, status(team).warnings) == (True, [])
