"""A history keeps the values that an `upgrade` replaces, until they expire, are dropped or are purged."""

import asyncio
from dataclasses import field, make_dataclass
from types import SimpleNamespace
from typing import Annotated
from uuid import UUID, uuid4

import msgspec
import pytest
from pydantic import Field

from ropewalk import App
from ropewalk.app import Version
from ropewalk.app.database.store.keys import encode_key
from ropewalk.app.database.store.version_store import StoredVersion, decode_version
from ropewalk.storage.local.memory import MemoryEngine
from tests.access.test_purge import MARKER, files_with_marker
from tests.app.bank import row_type
from tests.app.database.rows.test_encoded import SEALED
from tests.app.database.transactions.test_history import DAY
from tests.app.state_machine.deploys.test_deploys import machine_of, version
from tests.console.test_rows import administered, repair

pytestmark = pytest.mark.usefixtures("table_options")

FIELDS = {"id": int, "cents": int, "note": (str, "")}
SHAPES = pytest.mark.parametrize("shape", [{}, {"partitions": 3}, {"partitions": 3, "replicated": True}], ids=str)


def books(fields=FIELDS, partitions=1, **options):
    app, row = App("books", partitions=partitions), row_type("dataclass", "Account", **fields)
    table = app.table(row, history=10 * DAY, **options)

    @app.command
    def put(rows: list[row]) -> None:
        for each in rows:
            table.put(each)

    @app.command
    def add(ids: list[int], cents: int) -> None:
        for each in ids:
            table[each].cents += cents

    @app.query
    def replaced(id: int) -> list[tuple[int, dict]]:
        return [(each.row.cents, each.before_upgrade) for each in table.history(id)]

    @app.query
    def versions(id: int) -> tuple[list[Version[row]], str]:
        return list(table.history(id)), repr(list(table.history(id)))

    return SimpleNamespace(**locals())


def rounded(row):
    return row | {"cents": row["cents"] // 100 * 100}


def doubled(row):
    return row | {"cents": 2 * row["cents"]}


def blanked(row):
    return row | {"note": row["note"][:0]}


def deploy(test, *arguments, **options):
    test.restart((new := books(*arguments, **options)).app)
    test.advance(minutes=1)
    return new


def stored(test):
    return [pair for each in test._partitions for pair in each.machine.store.items(b"t", b"u")]


@SHAPES
def test_each_upgrade_keeps_what_it_replaces_for_the_period(shape):
    b = books(**shape)
    with b.app.test() as test:
        b.put.call_sync([b.row(id_, 150) for id_ in range(6)])
        count = len(stored(test))
        test.advance(20 * DAY)
        b.add.call_sync([0], 50)
        deploy(test, upgrade=rounded, **shape)
        b = deploy(test, upgrade=doubled, **shape)
        first = 200, {"rounded": {"cents": 150}, "doubled": {"cents": 100}}
        b.add.call_sync([0], 1)
        test.advance(9 * DAY)
        assert b.replaced.call_sync(0) == [(401, {}), (400, {"doubled": {"cents": 200}}), first]
        assert [b.replaced.call_sync(id_) for id_ in range(1, 6)] == [[first]] * 5
        test.advance(2 * DAY)
        assert (b.replaced.call_sync(5), len(stored(test))) == ([(200, {})], count)


@pytest.mark.parametrize("partitions", [1, 3])
def test_rows_that_commands_migrate_keep_their_values_too(monkeypatch, partitions):
    b = books(partitions=partitions)
    with b.app.test() as test:
        b.put.call_sync([b.row(id_, 150) for id_ in range(200)])
        with monkeypatch.context() as patch:
            patch.setattr("ropewalk.app.state_machine.deploys.migrations.BACKFILL_ROWS", 1)
            patch.setattr(test, "_run_until", lambda _: test._deliver())
            fields = FIELDS | {"code": (UUID, field(default_factory=uuid4))}
            test.restart((b := books(fields, partitions, upgrade=rounded)).app)
            b.add.call_sync([*range(180, 190)], 0)
            b.add.call_sync([*range(190, 200)], 1)
            assert all(each.machine.schema.is_migrating for each in test._partitions)
        test.advance(minutes=1)
        for id_ in range(170, 200):
            assert b.replaced.call_sync(id_) == [*[(101, {})] * (id_ >= 190), (100, {"rounded": {"cents": 150}})]


@pytest.mark.parametrize(
    ("fields", "options", "left"),
    [
        ({"memo": str}, {"renamed": {"note": "memo"}}, {"blanked": {"memo": MARKER}}),
        ({}, {"dropped": ["note"]}, {}),
        ({"note": Annotated[str, SEALED]}, {}, {}),
    ],
    ids=["renamed", "dropped", "encoded"],
)
def test_later_migrations_reach_the_replaced_values(fields, options, left):
    b = books()
    with b.app.test() as test:
        b.put.call_sync([b.row(1, 1, MARKER)])
        b.add.call_sync([1], 1)
        deploy(test, upgrade=blanked)
        b = deploy(test, {"id": int, "cents": int} | fields, **options)
        assert b.replaced.call_sync(1) == [(2, left), (1, left)]
        assert (MARKER in str(stored(test))) == bool(left)


@SHAPES
def test_a_field_that_an_upgrade_removed_can_be_dropped_later(shape):
    def without_note(row):
        return {"id": row["id"], "cents": row["cents"]}

    b, fields = books(**shape), {"id": int, "cents": int}
    with b.app.test() as test:
        b.put.call_sync([b.row(1, 1, MARKER)])
        b.add.call_sync([1], 1)
        deploy(test, fields, upgrade=without_note, **shape)
        assert MARKER in str(stored(test))
        b = deploy(test, fields, dropped=["note"], **shape)
        assert b.replaced.call_sync(1) == [(2, {}), (1, {})]
        assert MARKER not in str(stored(test))


def test_a_dropped_nested_field_is_not_kept():
    old, new = (make_dataclass("Line", [(name, str) for name in names]) for names in (["text", "fax"], ["text"]))
    b = books(FIELDS | {"note": list[old]})
    with b.app.test() as test:
        b.put.call_sync([b.row(1, 1, [old("a", MARKER)])])
        b = deploy(test, FIELDS | {"note": list[new]}, dropped=["note.fax"], upgrade=blanked)
        assert b.replaced.call_sync(1) == [(1, {"blanked": {"note": [{"text": "a"}]}})]


def test_a_replaced_secret_is_in_no_result_and_a_purge_erases_it(tmp_path):
    async def main():
        b = books()
        async with b.app.open(f"sqlite:{tmp_path}"):
            await b.put.call([b.row(id_, 1, MARKER) for id_ in range(300)])
            await b.add.call([1], 1)
        b = books(upgrade=blanked, private=["note"])
        async with asyncio.timeout(120), b.app.open(f"sqlite:{tmp_path}") as node:
            await b.add.call([], 0)
            while node.replicas[0].partition.machine.schema.is_migrating:
                await b.add.call([], 0)
            assert MARKER in str(await b.replaced.call(1))
            versions, shown = await b.versions.call(1)
            assert (versions[0].before_upgrade, "{'blanked': {'note': '***'}}" in shown) == ({}, True)
            await node.cluster.purge(before_ns=None)
            assert (await b.replaced.call(1), bool(files_with_marker(tmp_path))) == ([(2, {}), (1, {})], False)

    asyncio.run(main())


def test_the_console_shows_an_upgrade_and_reverts_it():
    async def main():
        b, engine, page = books(), MemoryEngine(), f"/console/tables/books/Account/{encode_key(1).hex()}"
        async with administered(b.app, engine):
            await b.put.call([b.row(1, 150)])
        async with administered((b := books(upgrade=rounded)).app, engine) as (_, http):
            await b.add.call([], 0)
            assert "<del>150</del> → <ins>100</ins>" in (await http.get(page)).text
            [sent], _ = (await http.get("/queries/versions?id=1")).json()["answer"]
            assert list(sent) == ["at", "command", "caller", "row", "reason"]
            await repair(http, "revert", page)
            assert await b.replaced.call(1) == [(150, {}), (100, {"rounded": {"cents": 150}})]

    asyncio.run(main())


def test_a_stored_shadow_is_read():
    sample = b'\x9b\x00\x01\xa3put\xc0\xa0\xc4\x04\x00\x01{}\xc2\x02\x81\xa1f\xc4\x07{"a":1}\xc3\xc2'
    assert decode_version(sample) == StoredVersion(
        0, 1, "put", row=b"\0\1{}", replaced_ns=2, before_upgrade={"f": b'{"a":1}'}, is_shadow=True
    )


@pytest.mark.parametrize(
    ("old", "new", "lossy", "harmless"),
    [(int, float, 2**53 + 1, 5), (str, int, "007", "7"), (list[int], set[int], [1, 1], [1])],
    ids=["float", "number", "set"],
)
def test_a_version_that_a_new_type_would_change_is_kept_as_it_was(old, new, lossy, harmless):
    first, last = (version(("x", Annotated[each, Field()]), history=DAY) for each in (old, new))
    with first.app.test() as test:
        for value in lossy, harmless:
            test.put(first.table, first.row(1, value))
        test.restart(last.app)
        test.advance(minutes=1)
        assert last.do(lambda: len(list(last.table.history(1, skip_unreadable=True)))) == 1
        assert any(msgspec.json.encode(lossy) in value for _, value in machine_of(test).store.items(b"t", b"u"))
