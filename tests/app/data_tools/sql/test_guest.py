"""A mirror shares its database with users' own tables, triggers, views and connections."""

import re
import sqlite3
import subprocess
from contextlib import closing
from random import Random

import pytest
import sqlalchemy

from ropewalk.advice.measurement.postgresql import USER
from ropewalk.app.data_tools.sql.addresses import checked_address
from ropewalk.app.data_tools.sql.layout import ColumnType, SqlLayout
from ropewalk.app.data_tools.sql.postgresql import open_postgresql
from ropewalk.app.data_tools.sql.target import OtherMirror
from ropewalk.errors import Rejected
from tests.app.data_tools.sql.conftest import Target
from tests.cli.running import ROOT
from tests.storage.postgresql.conftest import running_pooler, running_server


@pytest.fixture
def postgresql(database):
    return Target.in_new_schema(database)


@pytest.fixture
def pooler(database, tmp_path):
    """The port of a PgBouncer in transaction mode, whose clients all share one connection."""
    settings = "pool_mode = transaction\ndefault_pool_size = 1"
    with running_pooler(database, tmp_path, settings, options="timezone=Asia/Tokyo") as port:
        yield port


@pytest.mark.parametrize("code", ["VISITS", "MIGRATED"], ids=["followed", "copied"])
def test_what_users_have_added_sees_only_real_changes(billing, target, code):
    billing.book("abce")
    billing.mirror(target)
    target("ALTER TABLE Entry ADD mine text DEFAULT 'new, (unread)'")
    target("UPDATE Entry SET mine = 'read'")
    for table, action in ("review", "ON DELETE CASCADE"), ("payment", "DEFERRABLE INITIALLY DEFERRED"):
        target(f"CREATE TABLE {table} (a text, n bigint, FOREIGN KEY (a, n) REFERENCES Entry {action})")
        target(f"INSERT INTO {table} VALUES ('b', 1), ('c', 1)")
    target.audit("Entry", "BEFORE INSERT", "inserted")
    target.audit("Entry", "AFTER UPDATE", "updated")
    target.audit("Entry", "AFTER UPDATE OF amount", "repriced")
    target.audit("Entry", "AFTER DELETE", "deleted")
    billing.call("cancel", account="a", number=1)
    billing.book("bd", "7.00")
    billing.book("c")
    billing.book("e", memo="rent")
    billing.deploy(code)
    with billing.open_mirror(target, batch_bytes=1) as mirror:
        assert any(mirror.advance() for _ in range(100))
    # After the migration, the memo is in a new column.
    assert target.events() == {"inserted": 2, "deleted": 2, "repriced": 2, "updated": 4 if code == "VISITS" else 2}
    assert dict(target("SELECT account, mine FROM Entry")) == {**dict.fromkeys("bce", "read"), "d": "new, (unread)"}
    assert len(target("SELECT * FROM review")) == 2


def test_rows_that_cannot_be_matched_are_not_replaced_under_a_users_column(billing, target):
    billing.book("a")
    billing.mirror(target)
    target("ALTER TABLE Entry ADD mine text")
    billing.deploy("HIDDEN_KEY")
    assert "can't be matched" in billing.mirror(target, exit_code=1)
    target("ALTER TABLE Entry DROP mine")
    billing.mirror(target)
    assert (len(target("SELECT * FROM Entry")), "number" in target.columns) == (2, False)


@pytest.mark.parametrize("options", [(), ("--private",)], ids=["followed", "copied"])
def test_a_row_gets_its_new_parent_before_the_old_one_is_deleted(billing, postgresql, options):
    billing.call("sample", id="old", fields={})
    billing.book("a", memo="old")
    billing.mirror(postgresql)
    postgresql("ALTER TABLE entry ADD FOREIGN KEY (memo) REFERENCES sample ON DELETE CASCADE")
    postgresql.audit("entry", "AFTER DELETE", "deleted")
    billing.book("a", memo="new")
    billing.call("sample", id="old")
    billing.call("sample", id="new", fields={})
    billing.mirror(postgresql, *options)
    assert (postgresql("SELECT memo FROM entry"), postgresql.events()) == ([("new",)] * 2, {})


def test_odd_values_change_no_column_that_users_depend_on(billing, postgresql):
    billing.mirror(postgresql)
    postgresql("CREATE VIEW mine AS SELECT id, xmin_, (at AT TIME ZONE 'UTC')::text AS at FROM sample ORDER BY id")
    postgresql("CREATE TABLE note (id text REFERENCES sample)")
    billing.call("sample", id="a", fields={"xmin": 10**30, "at": "9999-12-31T23:59:59-05:00"})
    billing.call("sample", id="b", fields={"xmin": 1, "at": "0001-01-01T00:00:00+20:00"})
    billing.call("sample", id="\0", fields={})
    for options in (), ("--private",):
        output = billing.mirror(postgresql, *options)
        assert all(each in output for each in ("1 in the key of Sample", "1 in Sample.xmin"))
        assert postgresql("TABLE mine") == [("a", None, "10000-01-01 04:59:59"), ("b", 1, "0001-12-31 04:00:00 BC")]
    assert ('["a"]', str(10**30)) in postgresql("SELECT row_key, value FROM _ropewalk_values")
    billing.call("sample", id="a", fields={"xmin": 2})
    billing.call("sample", id="\0")
    assert "fit" not in billing.mirror(postgresql, "--private")
    assert postgresql("SELECT xmin_ FROM mine") == [(2,), (1,)]


def test_a_value_that_a_users_constraint_refuses_stops_the_mirror_until_it_is_corrected(billing, target):
    billing.mirror(target)
    target("CREATE UNIQUE INDEX mine ON Entry (amount)")
    billing.book("ab")
    assert "unique" in billing.mirror(target, exit_code=1).lower()
    billing.book("b", "7.00")
    with billing.open_mirror(target, batch_bytes=1) as mirror:
        assert mirror.advance()
    assert len(target("SELECT * FROM Entry")) == 4


def test_a_pooled_connection_keeps_no_setting_or_lock(billing, database, postgresql, pooler):
    pooled = Target(postgresql.url.replace(f":{database.port}/", f":{pooler}/"))
    neighbor = Target(pooled.url.partition("?")[0])
    session = (
        "SELECT name, setting FROM pg_settings UNION SELECT name, statement FROM pg_prepared_statements "
        "UNION SELECT locktype, mode FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid() ORDER BY 1"
    )
    # Loading PL/pgSQL adds its defaults to pg_settings.
    neighbor("DO 'BEGIN END'")
    before = neighbor(session)
    with billing.open_mirror(pooled) as mirror:
        for hour in range(8):
            billing.call("sample", id="a", fields={"at": f"2027-01-31T0{hour}:00:00Z"})
            assert mirror.advance()
            assert neighbor(session) == before
    assert neighbor("SELECT current_setting('ropewalk.is_mirror')") == [("",)]
    assert postgresql("SELECT id FROM sample WHERE at = '2027-01-31T07:00:00Z'") == [("a",)]


def test_a_mirror_that_another_has_overtaken_writes_nothing(billing, database, postgresql, pooler):
    pooled = Target(postgresql.url.replace(f":{database.port}/", f":{pooler}/"))
    with billing.open_mirror(pooled) as mirror:
        mirror.advance()
        billing.book("a")
        billing.mirror(pooled)
        billing.book("b")
        with pytest.raises(OtherMirror):
            mirror.advance()
    assert postgresql("SELECT DISTINCT account FROM entry") == [("a",)]


def test_a_deleted_row_leaves_the_files_while_another_program_has_them_open(billing, file):
    def has_secret():
        # Closing the file in this process would release SQLite's locks.
        return subprocess.call(["grep", "-q", "gossip", *file.place.parent.glob("mirror.db*")]) == 0

    billing.mirror(file)
    with closing(sqlite3.connect(file.place)) as reader:
        reader.execute("SELECT * FROM Entry").fetchall()
        billing.book("a", memo="gossip")
        billing.mirror(file)
        assert has_secret()
        billing.call("cancel", account="a", number=1)
        billing.mirror(file)
        assert not has_secret()


def test_no_remnant_of_a_deleted_row_stays_in_a_rebuilt_table(file):
    layout, random = SqlLayout({"id": ColumnType.TEXT, "name": ColumnType.TEXT}, ["id"], [], {}), Random(1)
    rows = [[str(random.random()), random.choice(["gone", "kept"]) * random.randrange(2, 12)] for _ in range(40_000)]
    with file.open() as target, target.transaction():
        target.create("t", layout)
        target.reindex("t", {}, {"name": [("id", False), ("name", False)]})
        target.upsert("t", layout, rows)
        target.delete("t", layout, [[key] for key, name in rows if "gone" in name])
    kept = file("SELECT rowid, * FROM t ORDER BY 1")
    assert b"gone" in file.place.read_bytes()
    with file.open() as target, target.transaction():
        target.erase_remnants("t", layout)
    assert (b"gone" in file.place.read_bytes(), file("SELECT rowid, * FROM t ORDER BY 1")) == (False, kept)


def test_a_mirror_passes_over_a_read_only_host(database):
    with running_server() as standby:
        standby.run(f"ALTER ROLE {USER} SET default_transaction_read_only = on")
        hosts = f"127.0.0.1:{standby.port},127.0.0.1:{database.port}"
        with open_postgresql(f"postgresql://{USER}@{hosts}/postgres") as target:
            assert target.execute("SELECT inet_server_port()") == [(database.port,)]


def test_the_options_of_other_drivers_are_named_without_the_password():
    with pytest.raises(Rejected, match="Use `sslmode=`") as raised:
        checked_address("postgresql://ada:secret@db/shop?ssl=require&connect_timeout=3&pgbouncer=true")
    assert re.findall("option `(.*?)`", str(raised.value)) == ["ssl=require", "pgbouncer=true"]
    assert "secret" not in str(raised.value)


def test_the_documented_filter_for_alembic_hides_exactly_the_mirrors_tables(billing, postgresql):
    exec(re.search("def include_object.*\n.*", (ROOT / "docs/reference/data.md").read_text())[0], names := {})
    postgresql("CREATE TABLE ours (id int)")
    billing.mirror(postgresql)
    url, schema = postgresql.url.replace("postgresql", "postgresql+psycopg", 1), sqlalchemy.MetaData()
    schema.reflect(sqlalchemy.create_engine(url, poolclass=sqlalchemy.NullPool))
    kept = [
        name for name, table in schema.tables.items() if names["include_object"](table, name, "table", True, None)
    ]
    assert (kept, "_ropewalk_mirror" in schema.tables) == (["ours"], True)
