"""The demonstration of media, made short."""

import asyncio

import pytest

from ropewalk.cli.demos.live_demo import runner
from ropewalk.systems.media import demo
from ropewalk.systems.media.demo import show_media
from tests.console.test_browser import READABLE, show
from tests.systems.demo_visits import run_as_in_readme, shrink, visit_at_the_end, wait_for_checks
from tests.systems.logistics.map.browser import Page


@pytest.mark.first_tier
def test_every_viewer_gets_every_segment_though_an_edge_and_the_publisher_are_killed(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    results = shrink(monkeypatch, demo, "show_media", seconds=6, viewers=6)
    run_as_in_readme("media", "--once")
    [shown] = results
    assert (shown.segments, shown.damaged, shown.missed) == (6 * 3, 0, 0)
    assert shown.moved >= 1
    assert "http://" not in capsys.readouterr().out, "a link is dead a moment later"


def test_the_video_plays_on_a_page_that_is_opened_after_the_kills(monkeypatch: pytest.MonkeyPatch) -> None:
    def browse(page: Page) -> None:
        assert page.run("document.querySelector('h1').textContent") == "One video, with 2 of its 4 nodes killed"
        assert not any(page.run(READABLE).values())
        wait_for_checks(page)
        frames = page.ask("Page.getFrameTree")["frameTree"]["childFrames"]
        [frame] = [each for each in frames if not each["frame"].get("name")]
        assert frame["frame"]["url"].endswith("/clock/")
        show(page, frame["frame"]["url"])
        page.wait("document.querySelector('video').currentTime > 0")

    asyncio.run(show_media(visit_at_the_end(runner, browse, monkeypatch), stays=True, seconds=6, viewers=3))
