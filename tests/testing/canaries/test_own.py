"""Planted mistakes in services of one's own: each is found within a few seeds, told plainly, and in few commands."""

import pytest

from ropewalk.testing.simulation.user_service import run_own
from ropewalk.testing.verdict import Violation
from tests.support.known_seeds import known_first
from tests.testing.canaries import mistaken

SEEDS = 10
MISTAKES = {
    "of_a_set": "was answered",
    "of_chance": "the first time, and",
    "of_the_clock": "the first time, and",
    "of_a_global": "the first time, and",
    "raising": "raised TypeError: can't compare offset-naive and offset-aware datetimes (mistaken.py, line ",
    "in_place": "changed a value of the state, or the command, in place",
    "paid_twice": "broken invariant: nobody pays the same twice",
    "charged_twice": "broken invariant: no more is taken than was paid",
    "endless": "as a message from purses/",
    "for_now": "set a timer for the present time 17 times in a row",
    "unknown": "(Invalid value 'Come'",
    "astray": "'s debts\" in purses/",
    "forgetful": "returned None",
    "unbounded": "can't serialize ints",
}


@pytest.mark.parametrize("name", MISTAKES)
def test_a_mistake_is_found_and_told_with_a_short_story(name: str) -> None:
    verdicts = (run_own(getattr(mistaken, name), seed) for seed in known_first(range(SEEDS)))
    breach = next((verdict for verdict in verdicts if isinstance(verdict, Violation)), None)
    assert breach is not None
    assert MISTAKES[name] in breach.claim
    assert breach.expected
    assert 0 < len(breach.story) <= 5


def test_a_sound_service_holds() -> None:
    for seed in range(SEEDS):
        verdict = run_own(mistaken.sound, seed)
        assert not isinstance(verdict, Violation), verdict.claim
