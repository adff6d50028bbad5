"""An enqueued command runs once, when it is due, and only if the command that enqueued it counts."""

from decimal import Decimal

import pytest

from ropewalk import Refuse
from ropewalk.core.partitioning import partition_of
from ropewalk.testing.virtual_time import run_virtual
from tests.app.bank import bank
from tests.runtime.partition.test_leader import seconds_pass

ONE = Decimal(1)


@pytest.fixture(params=[1, 8], ids=["one partition", "eight"])
def b(request):
    made = bank(partitions=request.param)
    with made.app.test() as made.test:
        made.register.call_sync("ada")
        made.register.call_sync("ben")
        made.ben = lambda: made.account.call_sync("ben").balance
        yield made


def test_it_runs_once_at_its_time_across_restarts(b):
    b.pay.call_sync("ada", "ben", ONE, after_s=60)
    balances = []
    for _ in range(3):
        b.test.advance(seconds=30)
        b.test.restart()
        balances.append(b.ben())
    assert balances == [10, 11, 11]


def test_a_refused_command_enqueues_nothing(b):
    with pytest.raises(Refuse):
        b.pay.call_sync("ada", "ben", Decimal(11))
    assert b.ben() == 10


def test_a_cancelled_one_never_runs(b):
    ids = [b.pay.call_sync("ada", "ben", ONE, after_s=after_s) for after_s in (1, 2)]
    b.cancel.call_sync("ada", ids[0])
    b.test.advance(days=1)
    b.cancel.call_sync("ada", ids[1])
    assert b.ben() == 11
    with pytest.raises(Refuse, match="invalid_id"):
        b.cancel.call_sync("ada", "7")


def test_a_key_is_in_use_while_its_run_waits(b):
    ids = [b.pay.call_sync("ben", "ben", ONE, after_s=5, key="k") for _ in range(2)]
    b.test.advance(seconds=5)
    assert (ids[0], b.ben()) == (ids[1], 9)
    assert b.pay.call_sync("ben", "ben", ONE, key="k") != ids[0]


def test_one_that_is_refused_is_a_dead_letter_and_can_be_retried():
    async def main():
        b = bank()
        async with b.app.open("memory:") as node:
            await b.register.call("ada")
            await b.pay.call("ada", "ben", ONE)
            await seconds_pass(1)
            assert len(node.replicas[0].partition.aside) == 1
            await b.register.call("ben")
            await node.partitions[0].retry_dead_letters([1])
            await seconds_pass(1)
            assert ((await b.account.call("ben")).balance, len(node.replicas[0].partition.aside)) == (11, 0)

    run_virtual(main())


def test_a_key_is_free_again_when_another_partition_has_cancelled_its_run():
    b = bank(partitions=2)
    with b.app.test() as test:
        b.register.call_sync("ada")
        id_ = b.pay.call_sync("ada", "ada", Decimal(1), after_s=60, key="k")
        partition = lambda name: partition_of(b.cancel.partition_key({"source": name}), 2)  # noqa: E731
        b.cancel.call_sync(next(name for name in "abcdefgh" if partition(name) != partition("ada")), id_)
        assert b.pay.call_sync("ada", "ada", Decimal(2), after_s=60, key="k") != id_
        test.advance(minutes=1)
        assert b.account.call_sync("ada").balance == 9
