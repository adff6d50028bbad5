"""A new index admits no duplicate, and answers only when it has all rows."""

from contextlib import suppress
from typing import Literal

import pytest

from ropewalk import Refuse
from ropewalk.app.database.store.schema import decode_schema, prefix_of
from ropewalk.app.state_machine.deploys import migrations
from ropewalk.errors import NotAccepted
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.testing.virtual_time import run_virtual
from tests.app.state_machine.deploys.test_deploys import version
from tests.app.state_machine.spanning_commands.test_deploys import release

SAMPLE = bytes.fromhex(
    "81a67461626c657381a3526f7786a66e756d62657201a36b657991a26964a66669656c647380a7696e646578657381a762795f736561"
    "7484a66e756d62657202aa646566696e6974696f6ea0a869735f7265616479c2a969735f756e69717565c3a86261636b66696c6c81a9"
    "6f62737461636c65739184a36b6579c4016ba6726561736f6ea0a7696e646578657391a762795f73656174aa6475706c696361746573"
    "91c410c149c481eae87efd166fd6a0c42cefd5aa6475706c69636174657391c410c149c481eae87efd166fd6a0c42cefd5"
)
"""A stored schema whose unique index has met the value `seat 7` twice."""


def test_a_write_during_the_build_can_t_take_a_value_that_the_pass_has_not_reached(monkeypatch):
    monkeypatch.setattr(migrations, "BACKFILL_ROWS", 1)
    monkeypatch.setattr(migrations, "INDEX_BUILD_ROWS", 1)

    async def main():
        old, new, engine = release(unique=False), release(), MemoryEngine()
        async with old.app.open(engine):
            for number in range(100):
                await old.put.call(0, number, number)
        async with new.app.open(engine):
            with pytest.raises(Refuse, match="unique index"):
                await new.put.call(0, -1, 99)
            assert await new.holder.call(0, 99) == 99

    run_virtual(main())


@pytest.mark.parametrize("partitions", [1, 3])
@pytest.mark.parametrize("deleted", [1, 2])
def test_stored_duplicates_get_no_further_one_whichever_is_deleted(partitions, deleted):
    old, new = release(unique=False), release()
    with old.app.test(partitions=partitions) as test:
        for number in 1, 2:
            old.put.call_sync(0, number, 7)
        test.restart(new.app)
        new.put.call_sync(0, 3, 8)
        for home, seat in (0, 7), (1, 7), (2, 8):
            with pytest.raises(Refuse, match="unique index"):
                new.put.call_sync(home, 4, seat)
        new.delete.call_sync(0, deleted)
        for home in range(4):
            with suppress(Refuse, NotAccepted):
                new.put.call_sync(home, 5 + home, 7)
        test.advance(seconds=20)
        assert [each.id for each in test.rows(new.table)] == [3 - deleted, 3]
        assert new.holder.call_sync(0, 7) == 3 - deleted


@pytest.mark.parametrize("partitions", [1, 3])
def test_a_new_index_answers_only_once_a_row_that_it_can_t_index_is_replaced(partitions):
    old, new = release(unique=False), release(share=True)

    @new.app.query
    def sharing() -> list[int]:
        return [each.id for each in new.by_share.find()]

    with old.app.test(partitions=partitions) as test:
        for number in range(3):
            old.put.call_sync(0, number, number)
        test.restart(new.app)
        with pytest.raises(NotAccepted):
            sharing.call_sync()
        assert new.holder.call_sync(0, 0) == 0
        new.put.call_sync(0, 0, 5)
        test.advance(seconds=20)
        assert sharing.call_sync() == [0, 2, 1]
        assert [new.holder.call_sync(0, seat) for seat in (0, 1, 5)] == [None, 1, 0]


def test_the_stored_sample_keeps_its_duplicate_value_taken():
    table = decode_schema(SAMPLE).tables["Row"]
    assert table.backfill.obstacles[0].duplicates == table.duplicates
    assert [table.may_be_taken("by_seat", prefix_of(9) + each) for each in (b"seat 7", b"seat 8")] == [True, False]


@pytest.mark.parametrize("partitions", [1, 3])
def test_a_rollback_rebuilds_an_index_over_rows_with_a_later_member(partitions):
    fields = ("x", int), ("state", Literal["a"])
    old = version(*fields, index=lambda table: table.index("x"))
    new = version(("x", int), ("state", Literal["a", "b"]))
    with old.app.test(partitions=partitions) as test:
        test.restart(new.app)
        for number, state in enumerate("ab"):
            test.put(new.table, new.row(number, number + 10, state))
        test.restart(old.app)
        assert old.do(lambda: [old.index.find(10).first().id, old.index.find(11).count()]) == [0, 1]
