"""Files of `ropewalk export` and of PostgreSQL are imported with the values that they were written from."""

import shutil
from datetime import UTC, datetime, time, timedelta
from decimal import Decimal
from pathlib import Path

import pytest

from tests.app.archive import ROWS, Comment, Copied, Entry, Open, Packed, Plain, Priced, Route, described
from tests.app.data_tools.test_export import run
from tests.cli.running import running
from tests.support import patient_httpx as httpx


@pytest.fixture(scope="module")
def url():
    with running("serve", "tests.app.archive:app", "--engine", "memory:") as server:
        yield server.url


@pytest.fixture(scope="module", params=["csv", "jsonl"])
def file_of(request, url, tmp_path_factory):
    folder = tmp_path_factory.mktemp("export") / "tables"
    httpx.post(f"{url}/commands/fill", json={}).raise_for_status()
    assert run("export", "--format", request.param, "--output", folder, "--url", url).exit_code == 0
    httpx.post(f"{url}/commands/take_all", json={}).raise_for_status()
    return lambda kind: folder / f"{kind.__name__}.{request.param}"


def imported(url, command, file, *options):
    output = run("import", command, file, "--url", url, "--again", *options).output
    return httpx.post(f"{url}/commands/take_all", json={}).json()["reply"], output


@pytest.mark.parametrize(
    ("verb", "kind"),
    [*(("put", each) for each in (Plain, Packed, Open, Route)), *(("restore", each) for each in ROWS if ROWS[each])],
)
def test_export_then_import_loses_nothing(url, file_of, verb, kind):
    rows, output = imported(url, f"{verb}_{kind.__name__}", file_of(kind))
    assert rows == list(map(described, ROWS[kind])), output


@pytest.mark.parametrize(
    ("command", "kind", "options"),
    [
        ("put_Entry", Entry, ()),
        ("put_Priced", Priced, ()),
        ("put_Comment", Comment, ()),
        ("comment", Comment, ()),
        ("comment", Comment, ("--ignore", "quotes")),
    ],
)
def test_an_exported_row_that_would_change_is_refused(url, file_of, tmp_path, command, kind, options):
    rows, output = imported(url, command, shutil.copy(file_of(kind), tmp_path / "renamed"), *options)
    assert (rows, "Stored[" in output) == ([], True), output


@pytest.mark.parametrize(
    "row", [{"id": -1, "text": ""}, {"id": 1}, {"id": 1, "text": []}, [], {"id": {"$ropewalk": "text"}}]
)
def test_a_stored_row_must_keep_its_types_and_bounds(url, row):
    assert httpx.post(f"{url}/commands/restore_Comment", json={"row": row}).status_code == 422


def test_a_file_that_postgresql_wrote_is_imported(url):
    moment = datetime(2026, 1, 31, 9, 30, 0, 500_000, UTC)
    tags, term = ["b c", None, "NULL", "", 'q"\\,{'], timedelta(days=-1, hours=2, seconds=0.5)
    right = [
        Copied(
            1,
            True,
            "",
            tags,
            [[1, 2], [3, 4]],
            term,
            moment,
            [moment],
            time(9, tzinfo=UTC),
            b"\0\xff",
            {"k": 1},
            Decimal("1.200"),
        ),
        Copied(2, None, None),
        Copied(3, False, " '007 ", [], term=timedelta(days=3), content=b"", extra="text"),
    ]
    rows, output = imported(url, "put_Copied", Path(__file__).parents[1] / "stored" / "postgresql.csv")
    assert (rows, "PostgreSQL" in output) == (list(map(repr, right)), True), output


@pytest.mark.parametrize("command", ["put_Comment", "comment"])
@pytest.mark.parametrize("options", [[], ["--dialect", "postgresql"]])
def test_a_file_that_may_be_a_renamed_export_is_validated_only_on_request(url, tmp_path, command, options):
    (file := tmp_path / "saved.csv").write_text("id,text,quotes\n1,<,[]\n")
    rows, output = imported(url, command, file, *options)
    assert (rows, "validated_twice" in output, "--revalidate" in output) == ([], True, True)
    assert imported(url, command, file, *options, "--revalidate")[0] == [repr(Comment(id=1, text="<"))]


@pytest.mark.parametrize("line", ["2,,a,", "2,a ,a,", "2,a,1,", "2,a,,"])
def test_a_line_that_postgresql_would_mean_differently_is_named(url, tmp_path, line):
    (file := tmp_path / "copy.csv").write_text(f"id,note,extra,amount\n1,a,a,\n{line}\n")
    assert ("line 3 has other values" in imported(url, "put_Copied", file)[1]) == (line != "2,a,,")
    assert "other values" not in imported(url, "put_Copied", file, "--dialect", "spreadsheet")[1]


def test_a_file_that_is_not_utf_8_needs_its_encoding(url, tmp_path):
    def read(text, encoding, *options):
        (tmp_path / "towns.csv").write_text(f"id,text\n1,{text}\n", encoding)
        rows, output = imported(url, "comment", tmp_path / "towns.csv", *options)
        return [text in row for row in rows], "--encoding" in output

    assert read("Köln", "cp1252") == ([], True)
    assert read("Пермь", "cp1251") == ([], True)
    assert read("Пермь", "cp1251", "--encoding", "cp1251") == ([True], False)
