"""Rows that earlier releases have written keep their meaning. The releases come from the clone's history."""

import json
import os
import re
import subprocess

import pytest

from benchmarks.harness.commits import ROOT
from ropewalk.app import Migration
from ropewalk.app.database.rows.definitions import StoredTable
from ropewalk.app.database.store.keys import END
from ropewalk.app.state_machine.deploys.earlier_rows import unconverted_fields
from tests.app import generated_rows
from tests.app.generated_rows import BOX, UNDECIDED, generated_app, migrated_machine
from tests.harness.requirements import require_release

COMMITS = {"0.3.0": "4a3177f0", "0.4.0": "3ca85b60"}


@pytest.fixture
def run(tmp_path, monkeypatch):
    def run(release, seed, *steps):
        tree, python = require_release(COMMITS[release])
        command = [python, "-P", generated_rows.__file__, str(seed), *steps]
        output = subprocess.check_output(command, env=os.environ | {"PYTHONPATH": tree}, timeout=240)
        return list(map(json.loads, output.splitlines()))

    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("PYTHONDONTWRITEBYTECODE", raising=False)
    return run


def stored_rows(machine, name):
    table = StoredTable(machine.code.tables[name], machine.schema.tables[name])
    return [(table, stored) for _, stored in machine.store.items(table.prefix, table.prefix + END)]


@pytest.mark.parametrize("seed", range(2))
@pytest.mark.parametrize("release", COMMITS)
@pytest.mark.second_tier
def test_generated_rows_are_read_as_their_release_read_them(run, release, seed):
    written, read = run(release, seed, "write", "read")
    undecided = {cell for cell in read if cell.split()[2] in UNDECIDED and read[cell] != written[cell]}
    expected, program = read | {cell: written[cell] for cell in undecided}, generated_app(seed)
    assert (expected != written) == bool(undecided) == (release == "0.3.0")
    with program.app.open("sqlite:data") as node:
        assert program.read.call_sync() == expected
        machine = migrated_machine(program, node)
        rows = {each.name: [stored for _, stored in stored_rows(machine, each.name)] for each in program.tables}
        left = {(name, str(id)) for name in rows for id, stored in enumerate(rows[name]) if stored.endswith(b"}")}
        assert left == {tuple(cell.split()[:2]) for cell in undecided}
        assert ("secret" in str(rows)) == (release == "0.4.0")
        indexed = {each.name for each in program.tables if each.index}
        for state in ("settled", "paid"):
            cells = {f"{name} {id} state" for name in indexed for id in range(3)}
            assert {*program.find.call_sync(state)} == {cell for cell in cells if expected[cell] == repr(state)}
        program.touch.call_sync()
    with program.app.open("sqlite:data") as node:
        assert program.read.call_sync() == expected
        warnings = " ".join((machine := migrated_machine(program, node)).warnings)
        named = re.findall(r"`(\w+)\.(\w+)` depended on the code at generated_rows.py, line \d+", warnings)
        assert {*named} == {tuple(cell.split()[::2]) for cell in undecided}
        touched = b"".join(
            row for each in program.tables if not each.hooks for _, row in stored_rows(machine, each.name)
        )
        assert b'"tags":["a"' in touched
        assert b"secret" not in touched
    entries = [Migration(at, each.outer.__name__, convert=lambda: {}) for at, each in enumerate(program.tables, 1)]
    with (program := generated_app(seed, migrations=entries)).app.open("sqlite:data") as node:
        program.idle.call_sync()
        assert "depended on the code" not in " ".join(migrated_machine(program, node).warnings)
        assert program.read.call_sync() == expected


def test_the_upgrade_page_finds_and_mends_what_0_4_0_rewrote(run):
    page, names = (ROOT / "CHANGELOG.md").read_text(), {"box": BOX}
    exec(re.search(r"```py\n(def mend\(.*?)```", page, re.DOTALL)[1], names)

    def mend(diagnosis: str | None = None, state: str | None = None):
        fields = {"diagnosis": diagnosis, "state": state}
        mended = names["mend"](diagnosis or "", state or "")
        return {name: each for name, each in mended.items() if fields[name] is not None}

    def found(machine):
        rows = (row for name in machine.code.tables for row in stored_rows(machine, name))
        return set(re.findall(r"`(\w+)\.(\w+)`", " ".join(unconverted_fields(rows))))

    [_, right], [wrong] = run("0.3.0", 0, "write", "read"), run("0.4.0", 0, "read")
    damaged = {cell for cell in right if right[cell] != wrong[cell] and cell.split()[2] not in UNDECIDED}
    with (program := generated_app(0)).app.open("sqlite:data") as node:
        assert program.read.call_sync() == wrong
        before = found(migrated_machine(program, node))
        assert {each for each in before if each[1] != "stamped"} == {tuple(cell.split()[::2]) for cell in damaged}
    flat = {each.name for each in program.tables if not each.is_nested}
    cells = {cell for cell in damaged if cell.split()[0] in flat and cell.split()[2] in ("diagnosis", "state")}
    assert {cell.split()[2] for cell in cells} == {"diagnosis", "state"}
    entries = [Migration(number, name, convert=mend) for number, name in enumerate(sorted(flat), 1)]
    with (program := generated_app(0, migrations=entries)).app.open("sqlite:data") as node:
        program.touch.call_sync()
        machine, read = migrated_machine(program, node), program.read.call_sync()
        assert {cell: read[cell] for cell in cells} == {cell: right[cell] for cell in cells}
        assert found(machine).isdisjoint(tuple(cell.split()[::2]) for cell in cells)
        assert not any(b"secret" in row for name in flat for _, row in stored_rows(machine, name))
