"""Statements on a SQLite file read its owner's tables too, and can't write."""

import pytest

from ropewalk.app.data_tools.cli.sql_command import split_statements
from ropewalk.errors import Rejected
from tests.app.data_tools.sql.conftest import Target, selected


def test_any_table_can_be_read_but_not_written_and_a_view_is_refused(tmp_path):
    file = Target(tmp_path / "a?#.db")
    file("CREATE TABLE t (whole, ratio, mixed, content)")
    file("INSERT INTO t VALUES (1, 0.5, 'a', x'00'), (2, 1, 7, NULL)")
    file("CREATE VIEW tripled AS SELECT ratio * 3 FROM t")
    assert selected("SELECT * FROM t ORDER BY 1", mirror=file.place) == [[1, 0.5, "a", b"\0"], [2, 1.0, "7", None]]
    for statement, message in {
        "DELETE FROM t": "only reads",
        'SELECT "hole" FROM t': "hole.* not found",
        "SELECT * FROM tripled": "floating point",
    }.items():
        with pytest.raises(Rejected, match=message):
            selected(statement, mirror=file.place)


def test_statements_end_only_at_real_semicolons():
    assert split_statements("select ';';; -- a;\n") == (["select ';'"], "")
    assert split_statements("select 1; select") == (["select 1"], " select")
