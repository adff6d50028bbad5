"""Seeded histories give the replies and stored rows of release 0.9.0."""

import json
import re
from itertools import chain

import pytest

from benchmarks.harness.commits import PREVIOUS
from ropewalk.app.state_machine.state import AppState
from tests.differential.comparison import first_difference, released_histories
from tests.differential.histories import history
from tests.harness.requirements import require_release

SEEDS, CALLS = (0, 1, 2, 3, 4, 6), 90


@pytest.fixture(scope="module")
def released():
    require_release(PREVIOUS)
    return dict(zip(SEEDS, released_histories(SEEDS, CALLS), strict=True))


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.second_tier
def test_replies_and_rows_are_those_of_the_release(released, seed):
    difference = first_difference(released[seed], history(seed, CALLS))
    assert not difference, f"python -m tests.differential --first {seed} --seeds 1 --calls {CALLS}: {difference}"


def test_most_calls_succeed_and_the_others_are_refused_for_many_reasons(released):
    for lines in released.values():
        assert sum(": returns " in each for each in lines) > 2 * sum(": raises " in each for each in lines)
    for code in "exists", "not_found", "invalid_row":
        assert any(f"raises Refuse {code}" in each for each in chain(*released.values())), code


def test_it_catches_a_write_that_is_skipped_because_the_rows_are_equal(released, monkeypatch):
    write = AppState._write

    def write_unless_equal(self, batch, results):
        for at in range(0, len(results.writes), 2):
            old, new = self.store.get(results.writes[at]) or b"", results.writes[at + 1]
            if old.endswith(b"} ") and new.endswith(b"} ") and numbers_in(old) == numbers_in(new):
                results.writes[at + 1] = old
        write(self, batch, results)

    def numbers_in(row):
        return json.loads(re.sub(rb'"(-?[\d.]+)"', rb"\1", row[2:]))

    monkeypatch.setattr(AppState, "_write", write_unless_equal)
    assert any(first_difference(released[seed], history(seed, CALLS)) for seed in SEEDS[2:])
