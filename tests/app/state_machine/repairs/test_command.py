"""`ropewalk repair` on a running node."""

import json
import shutil
from datetime import timedelta
from decimal import Decimal
from pathlib import Path

import pytest
from click.testing import CliRunner

from ropewalk.app.data_tools.cli import repair_command
from ropewalk.app.state_machine.repairs.messages import ApplyStep, PreviewRows
from ropewalk.cli.main import main
from tests.app.state_machine.repairs.store import DUE, Invoice, store
from tests.cli.running import running
from tests.support import patient_httpx as httpx

DOUBLE = (
    "repair",
    "Invoice",
    "--select",
    "select id, total * 2 as total from Invoice order by id",
    "--reason",
    "a test",
)


@pytest.fixture
def served(tmp_path, monkeypatch):
    def cli(*words, code=0, given=None):
        done = CliRunner().invoke(main, [*map(str, words), "--url", server.url], input=given, catch_exceptions=False)
        assert done.exit_code == code, done.output
        return done.output if code else done.stdout

    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    app = store()
    words = (
        "tests.app.state_machine.repairs.store:APP",
        "--engine",
        f"sqlite:{tmp_path / 'data'}",
        "--partitions",
        "2",
    )
    with running("serve", *words) as server, app.app.connect(server.url):
        app.register.call_sync(2)
        app.bill.call_sync([Invoice(id_, 0) for id_ in range(150)])
        app.cli, app.url, app.totals = cli, server.url, lambda: {each.total for each in app.all_invoices.call_sync()}
        yield app


def intercept(monkeypatch, kind, action):
    """Run `action` once, in place of sending the first step of a kind. It gets a function that sends it."""

    def send(*arguments):
        if not isinstance(arguments[-1], kind):
            return original(*arguments)
        monkeypatch.setattr(repair_command, "_send", original)
        return actions.pop()(lambda: original(*arguments)) if actions else original(*arguments)

    original, actions = repair_command._send, [action]
    monkeypatch.setattr(repair_command, "_send", send)


def test_it_previews_asks_applies_and_undoes(served, tmp_path):
    cli, before = served.cli, served.all_invoices.call_sync()
    assert 'Invoice 0: total "12.50" -> "25' in cli(*DOUBLE, "--dry-run")
    assert "Nothing was changed" in cli(*DOUBLE, code=1)
    assert "no table" in cli("repair", "Invoices", *DOUBLE[2:], code=1)
    assert "only their key" in cli(*DOUBLE[:3], "select id from Invoice", "--dry-run", code=1)
    assert "not found" in cli(*DOUBLE[:3], 'select id, "nte" as note from Invoice', "--dry-run", code=1)
    assert "--encoding doesn't go" in cli(*DOUBLE, "--encoding", "utf-8", code=2)
    for table in "Invoice", "Customer":
        assert "changes no rows" in cli("repair", table, "--select", f"select * from {table}", "--dry-run")
    assert served.all_invoices.call_sync() == before
    later = "select id, due + interval 1 day as due, 1 as is_paid, left(uuid()::text, 4) as note from Invoice"
    first = cli(*DOUBLE[:3], later, "--reason", "later", given="y\n").split()[-1]
    changed = {(each.due, each.is_paid, len(each.note)) for each in served.all_invoices.call_sync()}
    assert changed == {(DUE + timedelta(days=1), True, 4)}
    (file := tmp_path / "ids.csv").write_text("ID\n0\n7\n")
    output = cli("repair", "Customer", "--file", file, "--delete", "--reason", "gone", "--yes", code=1)
    assert "This deletes 1 row of Customer and 150 rows of Invoice." in output
    assert "line 3: not_found" in output
    second = output.split()[-1]
    assert "150 rows of Invoice" in cli("repair", "--undo", second, "--dry-run")
    assert not served.totals()
    for id_ in second, first, first:
        cli("repair", "--undo", id_)
    assert repr(served.all_invoices.call_sync()) == repr(before)
    assert cli("repair", "--list").count("undone") == 2
    assert len(cli("console", "actions", "--json").splitlines()) == 4
    assert not list((tmp_path / "cache/ropewalk/repairs").iterdir())
    assert httpx.post(f"{served.url}/console/repair", json={"step": '{"type": "list"}'}).status_code == 401


def test_an_interrupted_repair_changes_no_row_twice(served, monkeypatch, tmp_path):
    def interrupt(send):
        send()
        assert "another process" in served.cli(*DOUBLE, "--yes", code=1)
        raise KeyboardInterrupt

    intercept(monkeypatch, ApplyStep, interrupt)
    monkeypatch.setattr("ropewalk.app.state_machine.repairs.plan.REPAIR_STEP_ROWS", 100)
    served.cli(*DOUBLE, "--yes", code=130)
    assert served.totals() == {Decimal("12.5"), 25}
    with monkeypatch.context() as other_machine:
        other_machine.setenv("XDG_CACHE_HOME", str(tmp_path / "other"))
        assert "--again" in served.cli(*DOUBLE, "--yes", code=1)
    assert json.loads(served.cli(*DOUBLE, "--yes", "--json"))["changed"] == {"Invoice": 150}
    assert served.totals() == {25}


def test_a_row_that_changes_right_after_the_query_is_skipped(served, monkeypatch):
    intercept(monkeypatch, PreviewRows, lambda send: served.bill.call_sync([Invoice(3, total=Decimal(7))]) or send())
    assert "row 4: row_changed: The row with the key [3] was" in served.cli(*DOUBLE, "--yes", code=1)
    assert served.totals() == {7, 25}


@pytest.mark.parametrize("kind", ["csv", "jsonl"])
def test_a_repair_from_an_export_skips_the_rows_that_have_changed_since(served, tmp_path, kind):
    def repair(*options, code):
        return served.cli("repair", "Invoice", "--file", *options, "--reason", "a test", "--yes", code=code)

    served.cli("export", "--format", kind, "--output", folder := tmp_path / "export")
    served.bill.call_sync([Invoice(3, total=Decimal(7))])
    file, moved = folder / f"Invoice.{kind}", tmp_path / "moved"
    for each in file, moved:
        each.write_bytes(file.read_bytes().replace(b"12.50", b"13.00"))
    assert "--export" in repair(moved, code=1)
    assert served.totals() == {7, Decimal("12.50")}
    for options in [file], [moved, "--export", folder]:
        assert repair(*options, code=1).count("row_changed") == 1
        assert served.totals() == {7, 13}
    repair(moved, "--overwrite", code=0)
    assert served.totals() == {13}


def test_stored_etags_are_read_and_a_mailed_export_without_them_is_refused(served, tmp_path):
    def repair(*options):
        return served.cli("repair", "Invoice", "--file", file, *options, "--reason", "a test", "--yes", code=1)

    # A spreadsheet has dropped the export's mark, and its user two columns.
    rows = "".join(f"{id_},0,,,13,false,\n" for id_ in range(3))
    (file := tmp_path / "mailed.csv").write_text(f"id,customer,parent,payer,total,is_paid,note\n{rows}")
    assert "original folder" in repair()
    assert "repeat your edits" in repair("--export", tmp_path)
    assert served.totals() == {Decimal("12.50")}
    # The sample is of an export with the invoices 0 and 1.
    shutil.copy(Path(__file__).parents[2] / "stored/Invoice.etags", tmp_path / ".Invoice.etags")
    assert "line 4: row_changed" in repair()
    assert [each.id for each in served.all_invoices.call_sync() if each.total == 13] == [0, 1]


def test_a_value_that_floating_point_makes_wrong_is_refused(served):
    def repair(value, code=0):
        statement = f"select id, {value} as total from Invoice"
        return served.cli(*DOUBLE[:3], statement, *DOUBLE[4:], "--yes", "--app", "store", code=code)

    for value in "total / 1 - 12.49 / 3", "total / 3", "total / 1 + 1e17":
        assert "Floating point gives" in repair(value, code=1)
    assert "without an exponent" in repair("total + 1e-18", code=1)
    repair("total * 1.1 + 0.01")
    assert served.totals() == {Decimal("13.76")}
    repair("total - 13.75")
    assert served.totals() == {Decimal("0.01")}
    repair("'12345678901234567.89'")
    assert f"ropewalk repair --url {served.url} --app store --undo" in repair("total + 0.01")
    assert served.totals() == {Decimal("12345678901234567.90")}


def test_long_literals_that_are_rounded_or_only_choose_rows_are_accepted(served):
    def repair(value, condition="true", code=0):
        statement = f"select id, {value} as total from Invoice where {condition}"
        served.cli(*DOUBLE[:3], statement, *DOUBLE[4:], "--yes", code=code)
        return served.totals()

    assert repair("round(total + 1e-18, 18)", code=1) == {Decimal("12.5")}
    assert repair("round(total * 10.8333333333333, 2)") == {Decimal("135.42")}
    assert repair("total * 2", "total > 52.5200066123456") == {Decimal("270.84")}
    assert repair("0.1234567890123", "id + 1 > 0") == {Decimal("0.1234567890123")}
