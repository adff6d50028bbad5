"""The demonstration of logistics, with fewer vehicles that drive as fast as they can."""

import asyncio

import pytest

from ropewalk.cli_toolkit.terminal import open_console
from ropewalk.systems.logistics.demo import DAY, show_logistics


@pytest.mark.first_tier
def test_each_fix_is_stored_once_and_each_visit_told_once_though_a_stage_is_killed(
    capsys: pytest.CaptureFixture[str],
) -> None:
    day = asyncio.run(show_logistics(open_console(markup=True), vehicles=20, step_s=0.0))
    assert (day.sent, day.repeated, day.in_tracks) == (21 * DAY, DAY, 20 * DAY)
    assert day.told == day.notices > 20
    assert "http://" not in capsys.readouterr().out, "a link is dead a moment later"
