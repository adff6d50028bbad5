"""The demonstration of media, made short."""

import asyncio

import pytest

from ropewalk.cli_toolkit.terminal import open_console
from ropewalk.systems.media.demo import show_media


@pytest.mark.first_tier
def test_every_viewer_gets_every_segment_though_an_edge_and_the_publisher_are_killed(
    capsys: pytest.CaptureFixture[str],
) -> None:
    shown = asyncio.run(show_media(open_console(markup=True), seconds=6, viewers=6))
    assert (shown.segments, shown.damaged, shown.missed) == (6 * 3, 0, 0)
    assert shown.moved >= 1
    assert "http://" not in capsys.readouterr().out, "a link is dead a moment later"
