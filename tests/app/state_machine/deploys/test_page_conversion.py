"""A pass converts its rows a page at a time, and stores what it would store row by row."""

import pytest

from ropewalk.app.database.store.keys import END
from ropewalk.app.state_machine.deploys import migrations
from tests.app.state_machine.deploys.test_large_deploys import ROWS, counted, filling, negating, shop


def stored_after(new, partitions):
    """Return each partition's rows, index entries and obstacles after a deploy."""
    with (first := shop()).app.test(partitions=partitions) as test:
        first.do(filling(first))
        test.restart(new.app)
        test.advance(seconds=1)
        tables = [(at.store, *at.deployment.layout()[1].values()) for at in test._machines]
        return [
            (
                [list(store.items(each.prefix, each.prefix + END)) for each in (table, *table.indexes)],
                table.schema.backfill and [each.reason for each in table.schema.backfill.obstacles],
            )
            for store, table in tables
        ]


@pytest.mark.parametrize("partitions", [1, 4])
@pytest.mark.parametrize("changes", [("x",), None])
def test_pages_store_the_rows_and_entries_that_single_rows_would(changes, partitions, monkeypatch):
    single_rows = counted(monkeypatch, migrations, "_fill")
    in_pages = stored_after(negating(changes=changes), partitions)
    assert not single_rows
    monkeypatch.setattr(migrations, "_convert_page", lambda *_: 0)
    assert stored_after(negating(changes=changes), partitions) == in_pages
    assert len(single_rows) >= ROWS


def test_a_row_that_fails_in_a_page_is_the_only_obstacle(monkeypatch):
    is_checking = True

    def negated(x):
        return {"x": -x if is_checking or x != 70 else x // 0}

    def step(*given, **named):
        nonlocal is_checking
        is_checking = False
        return backfilled(*given, **named)

    backfilled = migrations.backfilled
    monkeypatch.setattr(migrations, "backfilled", step)
    [((rows, *_), reasons)] = stored_after(negating(negated), 1)
    assert [each.partition(" can't")[0] for each in reasons] == ["the row 70"]
    assert sum(b'"x":-' in stored for _, stored in rows) == ROWS - 2
