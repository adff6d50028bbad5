"""A mirror has the app's rows in SQLite and PostgreSQL, whatever happens to either side."""

import json
import sqlite3
import time
from contextlib import closing
from datetime import UTC, date, datetime, timedelta
from datetime import time as clock
from decimal import Decimal
from pathlib import Path
from random import Random
from uuid import UUID

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ropewalk.app.data_tools.sql.sqlite import compare
from ropewalk.app.database.store.keys import decode_key, encode_key
from ropewalk.core.limits import SNAPSHOTS_KEPT
from ropewalk.errors import NotAccepted
from tests.app.data_tools.sql.billing import ODD_NAME
from tests.app.data_tools.sql.conftest import Target
from tests.app.data_tools.test_export import run
from tests.support.waiting import until_sync


def amounts(target):
    rows = target("SELECT account, amount FROM Entry WHERE number > 0")
    return {account: f"{Decimal(str(amount)):.2f}" for account, amount in rows}


@given(st.lists(st.text("a\0\1é") | st.integers() | st.dates() | st.uuids(), max_size=4))
def test_the_key_of_a_deleted_row_is_decoded(values):
    assert decode_key(b"".join(map(encode_key, values))) == values


def test_columns_are_typed_and_widened_for_values_that_do_not_fit(billing, target):
    fields = {
        "xmin": 2**62, "price": "12.50", "ratio": 0.5, "paid": True, "day": "2026-01-31",
        "at": "2026-01-31T09:30:00+02:00", "opens": "08:00:00", "took": -1.5, "uuid": str(UUID(int=7)), "raw": "hi",
        "tags": ["\\u0000"], "password": "secret",
    }  # fmt: skip
    billing.call("sample", id="007", fields=fields)
    billing.mirror(target)
    if target.is_sqlite:
        rest = "2026-01-31", "2026-01-31 07:30:00", "08:00:00", -1.5, str(UUID(int=7)), b"hi", r'["\\u0000"]'
    else:
        at = datetime(2026, 1, 31, 7, 30, tzinfo=UTC)
        rest = date(2026, 1, 31), at, clock(8), timedelta(seconds=-1.5), UUID(int=7), b"hi", ["\\u0000"]
    assert target("SELECT * FROM Sample") == [("007", 2**62, 12.5, 0.5, True, *rest)]

    long = "9.000000000000000000000001"
    billing.call("sample", id="a\0", fields={"xmin": 10**30, "price": long, "tags": ["\0"], "color": "red"})
    billing.call("sample", id="a\ufffd", fields={"price": "100", "opens": "08:00:00Z"})
    assert "wider layout" in (news := billing.mirror(target))
    assert ("digits in Sample.price, Sample.xmin" in news) == target.is_sqlite
    rows = target("SELECT * FROM Sample WHERE price > 9 ORDER BY price")
    if target.is_sqlite:
        assert [row[1:3] for row in rows] == [(1e30, pytest.approx(9)), (2**62, 12.5), (None, 100)]
        printed = run("sql", "--json", "--mirror", target.place, "SELECT xmin, price FROM Sample WHERE price < 10")
        assert json.loads(printed.output) == {"xmin": 10**30, "price": long}
    else:
        assert [f"{row[1]} {row[2]}" for row in rows] == [f"{10**30} {long}", f"{2**62} 12.50", "None 100"]
    assert "red" in str(rows[0])
    billing.call("sample", id="a\0")
    assert "again" not in billing.mirror(target)
    assert sorted(target("SELECT id FROM Sample")) == [("007",), ("a\ufffd",)]
    assert target("SELECT * FROM _ropewalk_values") == []


def test_changes_new_tables_and_new_indexes_need_no_copy(billing, target):
    billing.book("abc")
    billing.mirror(target)
    billing.book("bd", "7.00")
    billing.call("cancel", account="a", number=1)
    billing.deploy("VISITS")
    for email in "ada", "ben":
        billing.call("visit", email=email, text=f"'); --{email}")
    assert "again" not in billing.mirror(target)
    assert amounts(target) == {"b": "7.00", "c": "0.10", "d": "7.00"}
    assert all(name in target.indexes() for name in ("by_account", "by_memo"))
    billing.call("visit", email="ada")
    billing.mirror(target)
    assert [row[:2] for row in target("SELECT * FROM Visit")] == [("'); --ben", 1)]
    assert target.columns == [ODD_NAME, "level", "_ropewalk_key"]
    # The app's partial index leaves this row out, and PostgreSQL's B-tree can't hold it.
    billing.book("e", memo=Random(1).randbytes(9_000).hex())
    billing.mirror(target)
    assert "e" in amounts(target)


def test_a_new_index_that_stored_rows_are_too_large_for_is_left_out(billing, database):
    target = Target.in_new_schema(database)
    billing.book("a", memo=Random(1).randbytes(9_000).hex())
    billing.mirror(target)
    billing.deploy("VISITS")
    assert "index by_memo" in billing.mirror(target)
    assert target("SELECT * FROM Visit") == []


def test_a_migration_keeps_the_old_tables_until_it_ends_and_what_users_added(billing, target):
    billing.book("abce", memo="rent")
    billing.mirror(target)
    target("CREATE VIEW owed AS SELECT account FROM Entry WHERE amount > 0")
    target("CREATE INDEX mine ON Entry (number)")
    target("CREATE INDEX outdated ON Entry (memo)")
    billing.deploy("MIGRATED")
    seen = []

    def look(activity, *_):
        if activity.startswith("Copying"):
            seen.append(target("SELECT memo FROM Entry"))

    with billing.open_mirror(target, on_progress=look) as mirror:
        assert any(mirror.advance() for _ in range(100))
    assert seen == [[("rent",)] * 8] * 2
    assert target("SELECT note, abs(cents) FROM Entry") == [("rent", 10)] * 8
    assert (len(target("SELECT * FROM owed")), "mine" in target.indexes()) == (4, True)


def test_an_interrupted_copy_resumes_with_the_changes_since(billing, target):
    billing.book("abcdef")
    counts = []

    def count(activity, done, _):
        if activity == "Copying Entry":
            counts.append(done)
            if len(counts) == 9:
                raise KeyboardInterrupt

    with billing.open_mirror(target, batch_bytes=1, on_progress=count) as mirror, pytest.raises(KeyboardInterrupt):
        mirror.advance()
    billing.book("0bcdef", "2.00")
    billing.call("cancel", account="a", number=1)
    with billing.open_mirror(target, batch_bytes=1, on_progress=count) as mirror:
        assert mirror.advance()
    assert (counts[9], amounts(target)) == (10, dict.fromkeys("0bcdef", "2.00"))


def test_a_step_that_fails_changes_neither_rows_nor_position(billing, target):
    billing.mirror(target)
    billing.book("ab", memo="x" * 50_000)

    def fail(*_):
        billing.target.execute(
            "PRAGMA max_page_count = 1" if target.is_sqlite else "SELECT pg_terminate_backend(pg_backend_pid())"
        )

    with (
        billing.open_mirror(target, batch_bytes=1, on_progress=fail) as mirror,
        pytest.raises(NotAccepted, match=r"full|terminating"),
    ):
        mirror.advance()
    assert amounts(target) == {}
    billing.mirror(target)
    assert amounts(target).keys() == {"a", "b"}


def test_it_copies_again_after_a_trimmed_log_a_restore_or_a_dropped_table(billing, file, tmp_path):
    billing.mirror(file)
    billing.book("a")
    for _ in range(SNAPSHOTS_KEPT):
        billing.server.stop()
        billing.deploy("APP")
    assert "behind" in billing.mirror(file)
    run("backup", tmp_path / "backup", "--url", billing.url)
    billing.book("b")
    billing.mirror(file)
    run("restore", tmp_path / "backup", "--engine", f"sqlite:{tmp_path / 'restored'}")
    run("resume", "--engine", f"sqlite:{tmp_path / 'restored'}")
    billing.deploy("APP", "restored")
    billing.book("c")
    assert "restored" in billing.mirror(file)
    assert amounts(file).keys() == {"a", "c"}
    file("DROP TABLE Entry")
    billing.mirror(file)
    assert amounts(file).keys() == {"a", "c"}


def test_changes_during_a_copy_are_saved_before_the_log_is_trimmed(billing, file):
    with billing.open_mirror(file) as mirror:
        mirror.advance()
        billing.book("a")
        ends_s = time.monotonic() + 60
        until_sync(lambda: billing.reader._saved or time.monotonic() >= ends_s)
        billing.close()
        assert not mirror.advance()
    assert amounts(file) == {"a": "0.10"}


def test_private_fields_are_there_only_when_asked_for(billing, file):
    billing.book("a", memo="gossip")
    billing.mirror(file)
    assert b"DE89" not in file.place.read_bytes()
    billing.deploy("DISCREET")
    billing.mirror(file)
    assert b"gossip" not in file.place.read_bytes()
    billing.mirror(file, "--private")
    assert file("SELECT DISTINCT memo, iban FROM Entry") == [("gossip", "DE89-private")]


def test_a_foreign_table_and_the_mirror_of_another_app_are_refused(billing, target):
    target("CREATE TABLE sample AS SELECT 1 AS mine")
    assert "didn't make" in billing.mirror(target, exit_code=1)
    assert (target("SELECT * FROM sample"), target.indexes()) == ([(1,)], "[]")
    target("DROP TABLE sample")
    billing.book("a")
    billing.mirror(target)
    before = target("SELECT * FROM _ropewalk_mirror")
    billing.deploy("OTHER", "other")
    assert "mirrors the app billing, not other" in billing.mirror(target, exit_code=1)
    assert (target("SELECT * FROM _ropewalk_mirror"), amounts(target)) == (before, {"a": "0.10"})


def test_another_app_of_the_same_name_replaces_a_mirror_only_when_asked(billing, target):
    billing.book("a")
    billing.mirror(target)
    before = target("SELECT * FROM _ropewalk_mirror")
    billing.deploy("APP", "staging")
    billing.book("b")
    assert "another app named billing" in billing.mirror(target, exit_code=1)
    assert (target("SELECT * FROM _ropewalk_mirror"), amounts(target)) == (before, {"a": "0.10"})
    billing.mirror(target, "--replace")
    billing.book("c")
    billing.mirror(target)
    assert amounts(target).keys() == {"b", "c"}


def test_a_stored_mirror_of_the_first_format_opens(billing, file):
    for statement in Path(__file__).with_name("mirror-1.sql").read_text().splitlines():
        file(statement)
    assert amounts(file) == {"old": "0.10"}
    billing.book("a")
    assert json.loads(billing.mirror(file, "--json").splitlines()[-1])["tables"] == ["Entry", "Sample"]
    assert amounts(file) == {"a": "0.10"}


def test_a_column_that_the_first_format_has_widened_to_text_becomes_a_number_again(billing, file):
    script = Path(__file__).with_name("mirror-1.sql").read_text()
    script = script.replace('"amount" REAL', '"amount" TEXT COLLATE decimal').replace("'old'", "'a'")
    script = script.replace('"amount":"decimal"', '"amount":"long decimal"')
    with closing(sqlite3.connect(file.place)) as database:
        database.create_collation("decimal", compare)
        database.executescript(script.replace('"widenings":{}', '"widenings":{"Entry":["amount: decimal"]}'))
    billing.book("a")
    billing.mirror(file)
    assert file("SELECT amount FROM Entry ORDER BY 1") == [(-0.1,), (0.1,)]


def test_a_stored_mirror_of_the_second_format_has_its_digits_and_zones(file):
    for statement in Path(__file__).with_name("mirror-2.sql").read_text().splitlines():
        file(statement)
    printed = run("sql", "--json", "--mirror", file.place, 'SELECT price, "at" FROM Sample').output
    assert json.loads(printed) == {"price": "0.3333333333333333333", "at": "2027-01-05 09:00:00+00:00"}
