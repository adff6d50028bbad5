"""Code that changes an app with data either explains each change, or does not start."""

from contextlib import AsyncExitStack
from datetime import timedelta
from types import SimpleNamespace

import pytest

from ropewalk import App, open_node
from ropewalk.app.node.local_backend import EmbeddedBackend
from ropewalk.errors import Rejected
from ropewalk.storage.local.shared_memory import SharedMemory
from ropewalk.testing.virtual_time import run_virtual
from tests.app.bank import KINDS, row_type
from tests.runtime.partition.test_leader import seconds_pass

FIRST = {"id": int, "name": str, "cents": int}
ROWS = 1_200


def version(kind="struct", fields=FIRST, unique=None, reminds=True, app_dropped=(), **table):
    app = App("shop", dropped=app_dropped)
    row = row_type(kind, "Customer", **fields)
    customers = app.table(row, **table)
    index = customers.unique(unique) if unique else None

    @app.command
    def put(rows: list[row]) -> None:
        for each in rows:
            customers.put(each)

    @app.query
    def get(id: int) -> row:
        return customers[id]

    @app.query
    def find(value: str) -> row | None:
        return index.get(value)

    if reminds:

        @app.command
        def remind(id: int) -> None:
            remind.using(after=timedelta(days=1)).enqueue(id)

    return SimpleNamespace(**locals())


@pytest.fixture(params=KINDS)
def old(request):
    made = version(request.param)
    with made.app.test() as made.test:
        made.put.call_sync([made.row(id=n, name=f"n{n}", cents=100 * n) for n in range(ROWS)])
        yield made


def deployed(old, fields=FIRST, **changes):
    new = version(old.kind, fields, **changes)
    old.test.restart(new.app)
    return new


def test_a_new_field_with_a_default_needs_nothing(old):
    assert deployed(old, {**FIRST, "points": (int, 7)}).get.call_sync(ROWS - 1).points == 7


@pytest.mark.parametrize(
    ("fields", "changes", "message"),
    [
        (
            {"id": int, "full_name": str, "cents": int},
            {},
            "stored field `name` of Customer is gone. If this code is older",
        ),
        ({**FIRST, "points": int}, {}, "doesn't fit the new code.*points"),
        ({**FIRST, "name": int}, {}, "doesn't fit the new code.*name"),
        (FIRST, {"key": "name"}, r"key of Customer is stored as \(id\)"),
        (FIRST, {"name": "Client"}, "stored table Customer has rows"),
    ],
)
def test_an_unexplained_change_is_refused_and_changes_nothing(old, fields, changes, message):
    with pytest.raises(Rejected, match=message):
        deployed(old, fields, **changes)
    old.test.restart()
    assert old.get.call_sync(3).name == "n3"


@pytest.mark.usefixtures("table_options")
def test_renamed_and_dropped_fields_need_no_explanation_afterwards(old):
    fields = {"id": int, "full_name": str}
    deployed(old, fields, renamed={"name": "full_name"}, dropped=["cents"])
    assert deployed(old, fields).get.call_sync(ROWS - 1).full_name == f"n{ROWS - 1}"


@pytest.mark.usefixtures("table_options")
def test_an_upgrade_runs_once_for_each_row_though_it_stays_in_the_code(old):
    def to_dollars(row):
        return {**row, "cents": row["cents"] // 100}

    deployed(old, upgrade=to_dollars)
    new = deployed(old, {**FIRST, "points": (int, 0)}, upgrade=to_dollars)
    assert [new.get.call_sync(n).cents for n in (1, ROWS - 1)] == [1, ROWS - 1]


def test_a_dropped_table_is_removed(old):
    deployed(old, name="Client", app_dropped=["Customer"])
    assert [key for key, _ in old.test._partitions[0].machine.store.items()] == [b"o", b"oe", b"s"]


def test_waiting_runs_of_a_command_that_is_gone_need_an_explanation(old):
    old.remind.call_sync(1)
    with pytest.raises(Rejected, match="Enqueued runs of remind wait"):
        deployed(old, reminds=False)
    deployed(old, reminds=False, app_dropped=["remind"])
    old.test.advance(days=2)
    deployed(old, reminds=False)


def test_a_new_unique_index_names_the_rows_that_break_it_and_finishes_when_they_are_changed(old):
    old.put.call_sync([old.row(id=ROWS - 1, name="n5", cents=0)])
    new = deployed(old, unique="name")
    [warning] = old.test._partitions[0].machine.warnings
    assert f"the rows 5 and {ROWS - 1} break the unique index by_name" in warning
    new.put.call_sync([new.row(id=5, name="other", cents=0)])
    old.test.advance(seconds=10)
    assert [new.find.call_sync(name).id for name in ("n5", "other", "n700")] == [ROWS - 1, 5, 700]


@pytest.mark.usefixtures("table_options")
def test_a_cluster_is_changed_node_by_node_and_old_code_then_leaves_the_lead_to_new():
    async def main():
        old, shared = version(), SharedMemory()
        new = version(fields={"id": int, "full_name": str, "cents": int}, renamed={"name": "full_name"})
        async with AsyncExitStack() as stack:
            first = await stack.enter_async_context(open_node(old.app.service(), shared.engine()))
            stack.enter_context(old.app.using_backend(EmbeddedBackend(first)))
            await old.put.call([old.row(1, "Ada", 5)])
            second = await stack.enter_async_context(open_node(new.app.service(), shared.engine()))
            stack.enter_context(new.app.using_backend(EmbeddedBackend(second)))
            await old.put.call([old.row(2, "Ben", 5)])
            assert (await new.get.call(2)).full_name == "Ben"
            await second.cluster.move("shop/0", "member-2")
            await new.put.call([new.row(3, "Cy", 5)])
            await seconds_pass(10)
            assert "Newer code has changed the table Customer" in str(first.replicas[0].stopped_because)
            assert [(await new.get.call(n)).full_name for n in (1, 2, 3)] == ["Ada", "Ben", "Cy"]

    run_virtual(main())
