"""A mirror adds a column for a field that the app has added without a pass, and copies nothing."""

import asyncio
from contextlib import closing, nullcontext
from dataclasses import make_dataclass
from datetime import UTC, datetime
from decimal import Decimal
from enum import StrEnum

import pytest
from msgspec.structs import replace

from ropewalk import App
from ropewalk.app.data_tools.sql.added_columns import merged_layout
from ropewalk.app.data_tools.sql.changes import ChangeReader
from ropewalk.app.data_tools.sql.layout import ColumnType, SqlLayout
from ropewalk.app.data_tools.sql.mirror import SqlMirror
from ropewalk.runtime.backups.backup import open_step_or_backup
from ropewalk.storage.local.memory import MemoryEngine
from tests.app.data_tools.sql.conftest import Target
from tests.storage.postgresql.conftest import running_server

STATE, MORE_STATES = (StrEnum("State", names) for names in ("NEW", "NEW PAID"))
TEXT = "'); \\ %s $1 ?"


class Releases:
    """Releases of one app on two partitions, which run in turn."""

    def __init__(self):
        self.engine = MemoryEngine()

    def run(self, fields, ids=(), mirror=None, state=STATE):
        """Start a release, and put some rows. Return the news of a `mirror` that has then caught up."""
        app, row = App("shop"), make_dataclass("Row", [("id", int), *fields, ("state", state, state.NEW)])
        rows = app.table(row, private=[name for name, *_ in fields if name == "pin"])

        @app.command(partition_by="id")
        def put(id: int) -> None:
            rows.put(row(id))

        @app.command
        def count() -> int:
            return len(rows)

        async def main():
            async with app.open(self.engine, partitions=2) as node:
                await count.call()
                for each in ids:
                    await put.call(each)
                return mirror and await asyncio.to_thread(self._mirror, node, asyncio.get_running_loop(), mirror)

        return asyncio.run(main())

    def _mirror(self, node, loop, target):
        async def read(step):
            async with open_step_or_backup(node, step) as backup:
                return iter([bytes(piece) async for piece in backup.pieces()])

        def download(step):
            return nullcontext(asyncio.run_coroutine_threadsafe(read(step), loop).result())

        news = []
        with target.open() as opened, closing(ChangeReader(download, "the app")) as reader:
            mirror = SqlMirror(reader, opened, on_news=news.append)
            assert any(mirror.advance() for _ in range(10))
        return news


def test_a_new_field_or_member_needs_no_copy_and_gives_what_a_copy_would(target, tmp_path):
    added = [("note", str, TEXT), ("price", Decimal, Decimal("0.5")), ("gift", bool | None, None)]
    added += [("at", datetime, datetime(2027, 1, 1, tzinfo=UTC)), ("tags", tuple[str, ...], ("a",))]
    added += [("raw", bytes, b"\0'"), ("pin", str, "secret")]
    shop = Releases()
    shop.run([], range(4), target)
    target.audit("Row", "AFTER UPDATE", "updated")
    shop.run([], [4])
    assert shop.run(added, [5], target, MORE_STATES) == []
    changed = [("note", str, "later"), *added[1:]]
    assert shop.run(changed, [6], target, MORE_STATES) == []
    query = "SELECT note, price, gift, at, tags, raw FROM Row ORDER BY id"
    rows = target(query)
    assert [row[0] for row in rows] == [TEXT] * 6 + ["later"]
    assert {repr(row[1:]) for row in rows} == {repr(rows[-1][1:])}
    assert (target.events(), "secret" in str(target("SELECT * FROM _ropewalk_mirror"))) == ({}, False)

    shop.run(changed, [], fresh := Target(tmp_path / "fresh.db"), MORE_STATES)
    assert [row[0] for row in fresh(query)] == [TEXT] * 6 + ["later"]
    if target.is_sqlite:
        assert target("SELECT * FROM Row ORDER BY id") == fresh("SELECT * FROM Row ORDER BY id")


def test_logical_replication_of_a_mirror_gets_a_new_fields_default_for_the_old_rows():
    with running_server(wal_level="logical") as server:
        target = Target.in_new_schema(server)
        (shop := Releases()).run([], range(3), target)
        target.audit("Row", "AFTER UPDATE", "updated")
        target("SELECT pg_create_logical_replication_slot('consumer', 'test_decoding')")
        assert shop.run([("currency", str, "EUR")], [], target) == []
        target("CHECKPOINT")  # The mirror commits asynchronously, and only flushed changes are decoded.
        changes = target("SELECT data FROM pg_logical_slot_get_changes('consumer', NULL, NULL)")
        assert sum("UPDATE" in each and "currency[text]:'EUR'" in each for [each] in changes) == 3
        assert target.events() == {}


@pytest.mark.parametrize(("kind", "default"), [(int, 10**30), (str, "a\0b")])
def test_a_default_that_no_column_holds_is_copied(kind, default, file):
    (shop := Releases()).run([], [0], file)
    [news] = shop.run([("added", kind, default)], [], file)
    assert "copied again" in news
    assert file("SELECT added FROM Row") == [(pytest.approx(default) if kind is int else default,)]


def test_a_field_that_returns_after_a_rollback_has_its_values(file):
    (shop := Releases()).run([], [0], file)
    shop.run([("note", str, "first")], [], file)
    shop.run([("note", str, "second")], [1], file)
    shop.run([], [2], file)
    shop.run([("note", str, "third")], [3], file)
    assert file("SELECT note FROM Row ORDER BY id") == [("first",), ("second",), ("third",), ("third",)]


def test_a_partition_may_be_behind_but_needs_a_copy_if_it_gets_another_default():
    old = SqlLayout({"id": ColumnType.INTEGER}, ["id"], [], {})
    new, shown = replace(old, columns=old.columns | {"note": ColumnType.TEXT}), {"note": '"a"'}
    assert merged_layout(old, {}, new, shown) == new
    assert merged_layout(new, shown, old, {}) == new
    assert merged_layout(new, shown, new, shown) == new
    assert merged_layout(new, shown, new, {"note": '"b"'}) is None
