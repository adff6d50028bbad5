"""A replica knows which keys were written after a state of its own chain, or knows that it doesn't know."""

from random import Random

import pytest

from ropewalk.core.chain import Head
from ropewalk.core.recent_writes import RecentWrites

KEYS = [b"%d" % each for each in range(12)]


def head_at(position):
    return Head(position, b"%16d" % position)


@pytest.mark.parametrize("keys_max", [3, 20, 1_000])
def test_since_names_exactly_the_later_writes_of_each_state_that_it_remembers(keys_max):
    random, recent, records = Random(keys_max), RecentWrites(head_at(0), keys_max), [set()]
    for position in range(1, 60):
        records.append(set(random.sample(KEYS, random.randint(0, 3))))
        recent.note(records[-1])
        recent.end_record(head_at(position))
        answers = [recent.since(head_at(each), KEYS) for each in range(position + 1)]
        forgotten = answers.count(None)
        assert answers[forgotten:] == [set().union(*records[each + 1 :]) for each in range(forgotten, position + 1)]
        assert forgotten < position
    assert bool(forgotten) == (keys_max < 1_000)


def test_a_head_with_a_known_position_and_another_checksum_is_unknown():
    recent = RecentWrites(head_at(7))
    assert (recent.since(head_at(7), KEYS), recent.since(Head(7, b"x" * 16), KEYS)) == (set(), None)
