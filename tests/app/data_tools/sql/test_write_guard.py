"""Other programs' writes to a PostgreSQL mirror, and the check before a table is taken back."""

import re
from concurrent.futures import ThreadPoolExecutor
from itertools import count

import psycopg
import pytest

from ropewalk.advice.measurement.postgresql import USER
from tests.app.data_tools.sql.conftest import Target
from tests.app.data_tools.test_export import run
from tests.support.waiting import until_sync

ROWS = "SELECT account, number, amount FROM entry ORDER BY 1, 2"
INSERT = "INSERT INTO entry (account, number) VALUES ('z', 1)"
WRITES = "UPDATE entry SET amount = 9", INSERT, "DELETE FROM entry", "TRUNCATE entry"
STOPPED = "SET LOCAL ropewalk.changes = 'stopped'"


@pytest.fixture
def sql(billing, database):
    billing.book("ab")
    return Target.in_new_schema(database)


def test_a_following_mirror_refuses_only_changes_of_its_values(billing, sql):
    billing.mirror(sql)
    news = []
    with billing.open_mirror(sql, refuses_edits=True, on_news=news.append) as mirror:
        assert mirror.advance()
        for write in WRITES:
            with pytest.raises(psycopg.Error, match="read-only mirror"):
                sql(write)
        sql("ALTER TABLE entry ADD mine text; UPDATE entry SET mine = 'a', amount = amount")
        sql(r"""ALTER TABLE entry ADD raw json; UPDATE entry SET raw = '"\u0000"'""")
        sql("INSERT INTO entry TABLE entry ON CONFLICT (account, number) DO UPDATE SET mine = 'b'")
        assert (mirror.advance(), news, sql("SELECT DISTINCT mine FROM entry")) == (True, [], [("b",)])
        rows = sql(ROWS)
        sql("CREATE TABLE owner (id text PRIMARY KEY); INSERT INTO owner VALUES ('b')")
        sql("ALTER TABLE entry ADD FOREIGN KEY (mine) REFERENCES owner ON DELETE CASCADE; DELETE FROM owner")
        assert sql(ROWS) == []
        until_sync(mirror.advance)
        assert sql(ROWS) == rows
    sql("ALTER TABLE entry RENAME TO taken; DELETE FROM taken")


def test_a_write_that_was_not_refused_is_undone_by_a_copy(billing, sql):
    billing.mirror(sql)
    rows = sql(ROWS)
    unguarded = (
        "DROP FUNCTION _ropewalk_guard CASCADE",
        "ALTER TABLE entry DISABLE TRIGGER USER",
        "DROP TABLE _ropewalk_edits",
    )
    for write in *WRITES, *(f"{each}; {INSERT}" for each in unguarded):
        sql(write)
        assert "copied again" in billing.mirror(sql)
        assert sql(ROWS) == rows
    assert "copied again" not in billing.mirror(sql)


def test_a_role_that_may_only_write_rows_still_follows(billing, sql):
    billing.mirror(sql)
    [[name]] = sql("SELECT current_schema()")
    sql(f"CREATE ROLE {name} LOGIN; GRANT USAGE ON SCHEMA {name} TO {name}")
    sql(f"GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA {name} TO {name}")
    sql("DROP FUNCTION _ropewalk_guard CASCADE")
    billing.book("c")
    assert "can't guard" in billing.mirror(Target(sql.url.replace(f"//{USER}@", f"//{name}@")))
    assert len(sql(ROWS)) == 6


def test_a_take_back_without_a_link_is_refused_unless_changes_are_declared_stopped(billing, sql):
    billing.mirror(sql)
    with pytest.raises(psycopg.Error, match=f"(?s)can't close entry.*no link.*{STOPPED}"):
        sql("SELECT _ropewalk_assert_complete('entry', '0 s')")


def test_a_table_is_complete_only_if_its_mirror_runs_and_it_has_stopped_changing(billing, sql):
    with billing.open_mirror(sql) as mirror, ThreadPoolExecutor(2) as pool:
        mirror.advance()
        with pytest.raises(psycopg.Error, match="stopped or behind"):
            sql(f"{STOPPED}; SELECT _ropewalk_assert_complete('entry', '0.1 s')")
        busy, idle = (
            pool.submit(sql, f"{STOPPED}; SELECT _ropewalk_assert_complete('{at}', '60 s')")
            for at in ("entry", "sample")
        )
        amounts = count(1)

        def step():
            billing.book("a", str(next(amounts)))
            return mirror.advance() and busy.done() and idle.done()

        until_sync(step, every_s=0.1)
        assert idle.exception() is None
        assert "still changing" in str(busy.exception())


def test_a_take_back_refuses_missing_values_and_unlinking_names_later_changes(billing, sql):
    def unlink(app="APP"):
        return run("link", f"tests.app.data_tools.sql.billing:{app}", sql.url, "--remove")

    billing.mirror(sql)
    sql("CREATE VIEW mine AS SELECT xmin_ FROM sample")
    billing.call("sample", id="a", fields={"xmin": 10**30})
    with billing.open_mirror(sql) as mirror, ThreadPoolExecutor(2) as pool:
        until_sync(mirror.advance)
        whole, lacking = (
            pool.submit(sql, f"{STOPPED}; SELECT _ropewalk_assert_complete('{at}', '60 s')")
            for at in ("entry", "sample")
        )
        until_sync(lambda: mirror.advance() and whole.done() and lacking.done(), every_s=0.1)
        assert whole.exception() is None
        assert "lacks values" in str(lacking.exception())
        assert unlink().exit_code == 0
        billing.book("a", "7")
        until_sync(mirror.advance)
    refusal = unlink()
    assert (refusal.exit_code, unlink("OTHER").exit_code) == (1, 0)
    changes, acceptance = re.findall(r"`([^`]+)`", refusal.output)
    assert sorted(row[:3] for row in sql(changes)) == [("a", -1, -7), ("a", 1, 7)]
    sql(acceptance)
    assert unlink().exit_code == 0


def test_the_functions_are_replaced_only_if_one_is_missing_or_outdated(billing, sql):
    billing.mirror(sql)
    version = sql(query := "SELECT xmin FROM pg_proc WHERE oid = '_ropewalk_guard'::regproc")
    billing.mirror(sql)
    assert sql(query) == version
    [[name]] = sql("SELECT current_schema()")
    sql = Target(sql.url + "_new")
    for change in f"ALTER SCHEMA {name} RENAME TO {name}_new", "DROP FUNCTION _ropewalk_assert_complete":
        sql(change)
        billing.mirror(sql)
        with pytest.raises(psycopg.Error, match="stopped or behind"):
            sql(f"{STOPPED}; SELECT _ropewalk_assert_complete('entry', '0 s')")
