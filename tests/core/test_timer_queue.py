"""Timers come out in order, wherever they are kept."""

import random

import pytest

from ropewalk.core.codec import encode_value
from ropewalk.core.keyed_state.timer_queue import TimerQueue
from ropewalk.core.lsm.ordered_store import OrderedStore
from tests.core.test_ordered_store import TINY, Disk


@pytest.mark.parametrize("seed", range(5))
def test_a_queue_that_spills_equals_a_sorted_list(seed):
    chance, disk, model = random.Random(seed), Disk(), []
    queue = TimerQueue(OrderedStore(disk, sizes=TINY), heap_max=8)
    for step in range(1_500):
        roll = chance.random()
        if roll < (0.7 if step // 300 % 2 == 0 else 0.2):
            queue.last_number += 1
            timer = chance.choice([chance.randrange(-50, 500), 2**64 - 1]), queue.last_number, b"%d" % step
            queue.push(timer)
            model = sorted([*model, timer])
        elif roll < 0.97:
            assert not model or queue.pop() == model.pop(0)
        elif roll < 0.98:
            queue.rewind(30)
            model = sorted((max(0, time_ns - 30), number, command) for time_ns, number, command in model)
        elif roll < 0.99:
            queue.keep(lambda command: int(command) % 7 > 0)
            model = [timer for timer in model if int(timer[2]) % 7]
        else:
            assert b"".join(queue.canonical()) == encode_value((model, queue.last_number))
            parts = queue.save().finished().parts
            queue = TimerQueue(OrderedStore(disk, sizes=TINY), heap_max=8)
            queue.load(parts)
        assert (len(queue), queue.heap[:1]) == (len(model), model[:1])
        assert len(queue.heap) <= 8
    assert disk.written
