"""A plan's three answers against the general conversion, for seeded changes. PLAN_SEEDS=1000 tries more."""

import os
from collections import Counter
from contextlib import suppress
from math import inf
from random import Random

import msgspec
import pytest

from ropewalk.app.database.evolution import rows
from ropewalk.app.database.rows.codec import TAG_BYTES, RowCodec
from ropewalk.app.database.rows.definitions import StoredTable
from ropewalk.app.database.store.schema import Schema
from ropewalk.app.state_machine.deploys.migrations import reconciled
from ropewalk.core.lsm.ordered_store import OrderedStore
from tests.app.database.evolution.changes import Types

SEEDS = int(os.environ.get("PLAN_SEEDS", "150"))


def converted(table, stored, *disabled):
    """Return a row's new JSON, or None if it is refused, while one way to convert it is disabled."""

    def refuse(*_):
        raise ValueError

    with pytest.MonkeyPatch.context() as patch:
        for owner, name in disabled:
            patch.setattr(owner, name, refuse)
        try:
            return table.json_of(stored)
        except ValueError, TypeError:
            return None


def converted_in_page(table, stored):
    """Return a row's new JSON by the plan for pages, or None if that leaves it to the others."""
    stamp = table.schema.backfill.stamp
    if stamp and TAG_BYTES not in stored and (convert := table.definition.planned_conversion(stamp)):
        with suppress(Exception):
            return convert([table.completed(stored)[2:]] * 2, inf)[1][1]
    return None


def try_change(seed):
    random, store, totals = Random(seed), OrderedStore(), Counter()
    first = Types(random)
    second = first.changed(random)
    old = first.imported()
    schema = reconciled(Schema(), old.app.code, store)
    before = StoredTable(old.app.code.tables["Order"], schema.tables["Order"])
    orders = [eval(first.instance(random, "Order", "id=1, "), vars(old)) for _ in range(6)]
    stored_rows = [before.generation + before.codec.dump(each) for each in orders]
    entries = [before.entries_of(before.codec.load(each[2:]), b"key") for each in stored_rows]
    store.put(before.count_key, b"6")
    code = second.imported().app.code
    after = StoredTable(code.tables["Order"], reconciled(schema, code, store).tables["Order"])
    if after.generation == before.generation:
        for stored in stored_rows:
            migrated = after.codec.adopt(msgspec.json.decode(stored[2:]), stored)
            read, expected = (after.codec.load(each) for each in (after.json_of(stored), migrated))
            assert after.codec.dump(read) == after.codec.dump(expected), f"Seed {seed}: {stored}\n{second.source}"
        return totals
    can_fail = rows.row_migration(code, "Order", before.schema, 0).plan.can_fail(before.schema)
    for stored, kept in zip(stored_rows, entries, strict=True):
        case = f"Seed {seed}: {stored}\n{second.source}"
        general = converted(after, stored, (RowCodec, "normalized_row"))
        planned = converted(after, stored, (rows, "converted_in_general"), (RowCodec, "adopt"))
        assert planned in (None, general), f"Another result. {case}"
        in_page = converted_in_page(after, stored)
        assert in_page in (None, general), f"Another result in a page. {case}"
        assert general or can_fail, f"It has failed. {case}"
        totals.update(planned=bool(planned), in_page=bool(in_page), refused=not general, safe=not can_fail)
        for index in after.indexes:
            if general and index.is_ready:
                assert index.entry_of(after.codec.load(general), b"key") in kept, f"A stale index. {case}"
                totals["kept"] += bool(after.schema.backfill.upgrade)
    return totals


def test_a_planned_conversion_equals_the_general_one_and_a_kept_index_a_rebuilt_one():
    totals = sum(map(try_change, range(SEEDS)), Counter())
    assert min(totals["planned"], totals["in_page"], totals["kept"]) > 2 * SEEDS, totals
    assert min(totals["refused"], totals["safe"]) > SEEDS / 2, totals


@pytest.mark.parametrize(
    ("target", "bug", "finding"),
    [
        ("plans.ChangePlan.kept_fields", frozenset("abcn"), "A stale index"),
        ("row_plans.RowPlan.can_fail", lambda *_: False, "It has failed"),
        ("direct._reader", lambda *_: lambda data: data, "Another result"),
    ],
)
def test_a_planted_bug_is_found(target, bug, finding, monkeypatch):
    monkeypatch.setattr(f"ropewalk.app.database.evolution.{target}", bug)
    with pytest.raises(AssertionError, match=finding):
        list(map(try_change, range(150)))
