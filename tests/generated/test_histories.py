"""One generated history for each focus. `make prove` runs many more."""

import pytest

from tests.generated.apps import FOCUSES
from tests.generated.checks import violations
from tests.generated.histories import GeneratedHistory


@pytest.mark.parametrize("seed", range(len(FOCUSES)))
def test_partitions_change_no_answer(seed):
    history = GeneratedHistory(seed)
    assert violations(history) == {}, f"Repeat it with: python -m tests.generated --seed {seed}"
    assert history.serial.commands


def test_versions_that_lack_a_new_field_are_compared_with_its_default():
    history = GeneratedHistory(19)
    assert any(each.has_history and each.change == "field" for each in history.shape.tables)
    assert violations(history) == {}


def test_a_command_without_a_delay_may_pass_a_timer_that_awaits_events():
    assert violations(GeneratedHistory(32)) == {}


def test_a_seed_repeats_its_history():
    first, second = GeneratedHistory(9), GeneratedHistory(9)
    assert first.run() == second.run()
    assert first.trace == second.trace
