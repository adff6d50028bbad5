"""`ropewalk export` and `ropewalk schema check` work on a copy of an app's data, made without its code."""

import json
import sqlite3
from contextlib import closing
from decimal import Decimal

import pytest
from click.testing import CliRunner

from ropewalk.app.callables.registry import Registry
from ropewalk.app.data_tools.exports.copies import AppCopy
from ropewalk.app.data_tools.exports.export import tables_of
from ropewalk.app.data_tools.exports.rehearsal import rehearse
from ropewalk.app.database.store.schema import COUNTS, Schema, prefix_of
from ropewalk.app.state_machine.deploys import migrations
from ropewalk.app.state_machine.machine import AppMachine
from ropewalk.cli.main import main
from ropewalk.core.lsm.ordered_store import OrderedStore
from ropewalk.core.partitioning import PartitionId
from ropewalk.errors import Rejected
from tests.app import shop
from tests.app.bank import row_type
from tests.cli.running import running
from tests.support import patient_httpx as httpx

CUSTOMERS = [
    shop.Customer(id="007", name="=1+1", balance="-12.50", born="2026-01-31", tags=["a", "b"]),
    shop.Customer(id="ada", name='Ädä, "A"\nL', balance="9", visits=2**62, seen="2026-01-31T09:30:00Z"),
    shop.Customer(id="ben", name="Ben", balance="100.25", is_active=False),
]
ROWS = [each.model_dump(mode="json") for each in CUSTOMERS]


def run(*words):
    return CliRunner().invoke(main, [str(each) for each in words], catch_exceptions=False)


def read_back(folder):
    lines = (folder / "Customer.jsonl").read_text().splitlines()
    return sorted(map(json.loads, lines), key=lambda row: row["id"])


@pytest.fixture(scope="module")
def url():
    with running("serve", "tests.app.shop:DIVIDED", "--engine", "memory:") as server:
        commands = [{"name": "register", "arguments": row} for row in ROWS]
        commands.append({"name": "remind", "arguments": {"id": "ada"}})
        assert httpx.post(f"{server.url}/commands", json=commands).json()["results"] == [{"reply": None}] * 4
        yield server.url


def test_a_backup_is_exported_as_a_database_with_typed_columns(url, tmp_path):
    run("backup", tmp_path / "backup", "--url", url)
    words = ("export", "--format", "sqlite", "--output", tmp_path / "shop.db", "--backup", tmp_path / "backup")
    assert "Customer (3 rows)" in run(*words).output
    with closing(sqlite3.connect(tmp_path / "shop.db")) as database:
        found = database.execute("SELECT id, balance, visits, is_active, born, tags FROM Customer ORDER BY balance")
        assert found.fetchall() == [
            ("007", -12.5, 0, 1, "2026-01-31", '["a","b"]'),
            ("ada", 9, 2**62, 1, None, "[]"),
            ("ben", 100.25, 0, 0, None, "[]"),
        ]
    assert "exists" in run(*words).output
    assert sorted(each.name for each in tmp_path.iterdir()) == ["backup", "shop.db"]


def test_exported_cells_stay_text_and_are_imported_as_they_were(url, tmp_path):
    run("export", "--format", "csv", "--output", tmp_path / "csv", "--url", url)
    assert "'007,'=1+1,-12.50,0," in (tmp_path / "csv" / "Customer.csv").read_text()
    with running("serve", "tests.app.shop:APP", "--engine", "memory:") as other:
        assert run("import", "register", tmp_path / "csv" / "Customer.csv", "--url", other.url).exit_code == 0
        run("export", "--format", "jsonl", "--output", tmp_path / "jsonl", "--url", other.url)
    assert read_back(tmp_path / "jsonl") == ROWS


@pytest.mark.parametrize(
    ("code", "exit_code", "message"),
    [
        ("DIVIDED", 0, "No table changes"),
        ("POINTS", 0, "Customer gains the field `points`. No row is rewritten."),
        ("LEVELS", 1, "would not start"),
        ("STRICTER", 1, "would start, but"),
        ("FORGETFUL", 1, "Enqueued runs of remind wait"),
        ("APP", 0, "would start"),
    ],
)
def test_a_schema_check_says_what_a_deploy_would_do(url, code, exit_code, message):
    done = run("schema", "check", f"tests.app.shop:{code}", "--url", url)
    assert (done.exit_code, message in done.output) == (exit_code, True), done.output


@pytest.mark.parametrize("partitions", [1, 4])
@pytest.mark.usefixtures("table_options")
def test_a_schema_check_counts_the_values_that_an_upgrade_overwrites(partitions):
    def truncate(row):
        return row | {"balance": row["balance"].partition(".")[0]}

    old, new = (shop.shop(partitions=partitions, upgrade=each) for each in (None, truncate))
    with old.test() as test:
        for name, balance in ("ada", "1.50"), ("ben", "2"), ("cy", "0.25"):
            old.code.functions["register"].call_sync(name, name, Decimal(balance))
        changes = rehearse(AppCopy("shop", 0, test._machines), new.code, partitions=partitions).changes
    assert changes[1:] == ["The upgrade overwrites `balance` in 2 of 3 rows of Customer."]


def stored(rows, *apps):
    """Return a copy whose rows were written by the first app, and have the schema that the last one began."""
    machine = AppMachine(Registry(), OrderedStore(), PartitionId("shop", 0), now_ns=lambda: 0)
    machine.schema = migrations.reconciled(Schema(), apps[0].code, machine.store)
    definition, prefix = apps[0].code.tables["Customer"], prefix_of(machine.schema.tables["Customer"].number)
    for row in rows:
        machine.store.put(prefix + definition.key_of(row), b"\0\0" + definition.codec.dump(row))
    machine.store.put(COUNTS + prefix, b"%d" % len(rows))
    machine.schema = migrations.reconciled(machine.schema, apps[-1].code, machine.store)
    return AppCopy("shop", 0, [machine])


def exported(copy, code=None):
    return [json.loads(row) for row in tables_of(copy, code)[0].rows()]


def test_rows_that_wait_for_a_migration_are_never_exported_in_their_old_form():
    def unchanged(row):
        return row

    upgraded = shop.shop(shop.WithPoints, upgrade=unchanged)
    copy = stored(CUSTOMERS, shop.APP, upgraded)
    with pytest.raises(Rejected, match="--code"):
        exported(copy)
    assert exported(copy, upgraded.code) == [{**row, "points": 7} for row in ROWS]
    dropped = sorted(set(ROWS[0]) - {"id", "name"})
    renaming = shop.shop(
        row_type("struct", "Customer", id=str, title=str), renamed={"name": "title"}, dropped=dropped
    )
    assert exported(stored(CUSTOMERS, shop.APP, renaming))[2] == {"id": "ben", "title": "Ben"}


def test_a_rehearsal_names_the_rows_that_break_a_new_unique_index():
    twins = [shop.Customer(id=id_, name="Twin") for id_ in "ab"]
    [problem] = rehearse(stored(twins, shop.APP), shop.UNIQUE.code, partitions=1).problems
    assert "the rows 'a' and 'b' break the unique index by_name" in problem
    assert rehearse(stored(CUSTOMERS, shop.APP), shop.UNIQUE.code, partitions=1).problems == []
