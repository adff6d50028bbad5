"""The demonstration of logistics, with fewer vehicles that drive as fast as they can."""

import asyncio

import pytest

from ropewalk.cli_toolkit.terminal import open_console
from ropewalk.systems.logistics import demo
from ropewalk.systems.logistics.demo import DAY, show_logistics
from tests.systems.demo_visits import visit_at_the_end
from tests.systems.logistics.map.browser import Page


@pytest.mark.first_tier
def test_each_fix_is_stored_once_and_each_visit_told_once_though_a_stage_is_killed(
    capsys: pytest.CaptureFixture[str],
) -> None:
    day = asyncio.run(show_logistics(open_console(markup=True), vehicles=20, step_s=0.0))
    assert (day.sent, day.repeated, day.in_tracks) == (21 * DAY, DAY, 20 * DAY)
    assert day.told == day.notices > 20
    assert "http://" not in capsys.readouterr().out, "a link is dead a moment later"


def test_the_map_shows_live_lorries_and_fresh_estimates(monkeypatch: pytest.MonkeyPatch) -> None:
    def browse(page: Page) -> None:
        for place, pattern in (("devices", "^just now$"), ("shipments", "[0-9][)]?$")):
            times = f"[...document.querySelectorAll('#{place} time')]"
            page.wait(f"{times}.filter((each) => /{pattern}/.test(each.textContent)).length === 3")

    monkeypatch.setattr(demo, "DAY", 50)
    asyncio.run(show_logistics(visit_at_the_end(demo, browse, monkeypatch), stays=True, vehicles=3, step_s=0.0))
