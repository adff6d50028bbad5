"""Files of `ropewalk export` and of PostgreSQL are imported with the values that they were written from."""

import shutil
from datetime import UTC, datetime, time, timedelta
from decimal import Decimal
from pathlib import Path

import pytest

from tests import patient_httpx as httpx
from tests.app.archive import ROWS, Comment, Copied, Entry, Open, Packed, Plain, Priced, Route, described
from tests.app.test_export import run
from tests.cli.running import running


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
    output = run("import", command, file, "--url", url, "--name", file, *options).output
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


def test_validators_run_once_on_a_file_that_is_not_an_export(url, tmp_path):
    for name in "new.csv", "Comment.csv":
        (tmp_path / name).write_text("id,text,quotes\n1,<,[]\n")
    once = [repr(Comment(id=1, text="<"))]
    assert imported(url, "put_Comment", tmp_path / "new.csv")[0] == once
    assert imported(url, "put_Comment", tmp_path / "Comment.csv")[0] == []
    assert imported(url, "put_Comment", tmp_path / "Comment.csv", "--revalidate")[0] == once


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
    rows, output = imported(url, "put_Copied", Path(__file__).parent / "stored" / "postgresql.csv")
    assert (rows, "PostgreSQL" in output) == (list(map(repr, right)), True), output


@pytest.mark.parametrize(
    ("command", "options", "warns"),
    [
        ("put_Comment", (), True),
        ("comment", (), True),
        ("comment", ["--revalidate"], False),
        ("restore_Comment", (), False),
    ],
)
def test_a_file_that_may_be_a_renamed_export_gets_a_warning(url, tmp_path, command, options, warns):
    (tmp_path / "saved.csv").write_text("id,text,quotes\n1,&lt;,[]\n")
    assert ("a second time" in imported(url, command, tmp_path / "saved.csv", *options)[1]) == warns


@pytest.mark.parametrize("line", ["2,,a,", "2,a ,a,", "2,'007,a,", "2,a,1,", "2,a,,"])
def test_a_line_that_postgresql_would_mean_differently_is_named(url, tmp_path, line):
    (file := tmp_path / "copy.csv").write_text(f"id,note,extra,amount\n1,a,a,\n{line}\n")
    assert ("line 3 has other values" in imported(url, "put_Copied", file)[1]) == (line != "2,a,,")
    assert "other values" not in imported(url, "put_Copied", file, "--dialect", "spreadsheet")[1]


@pytest.mark.parametrize("name", ["Comment (1)", "Copy of Comment", "Comment - Copy (2)", "Comment copy 2"])
def test_a_saved_copy_of_an_export_is_not_validated_twice(url, tmp_path, name):
    (file := tmp_path / f"{name}.csv").write_text("id,text,quotes\n1,&lt;,[]\n")
    assert "validated_twice" in imported(url, "put_Comment", file)[1]


def test_a_guessed_encoding_is_reported_and_an_implausible_one_refused(url, tmp_path):
    def read(text, encoding, *options):
        (tmp_path / "towns.csv").write_text(f"id,text\n1,{text}\n", encoding)
        rows, output = imported(url, "comment", tmp_path / "towns.csv", *options)
        return [text in row for row in rows], "--encoding" in output

    assert read("Köln", "cp1252") == ([True], True)
    assert read("Пермь", "cp1251") == ([], True)
    assert read("Пермь", "cp1251", "--encoding", "cp1251") == ([True], False)
