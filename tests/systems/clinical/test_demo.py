"""The demonstration of clinical exchange: it checks itself, and tells what it came to."""

import asyncio

import pytest

from ropewalk.cli_toolkit.terminal import open_console
from ropewalk.systems.clinical.demo import show_clinical


@pytest.mark.first_tier
def test_two_versions_become_one_and_an_altered_trail_is_found(capsys: pytest.CaptureFixture[str]) -> None:
    told = asyncio.run(show_clinical(open_console(markup=True)))
    assert told.versions == 2
    assert len({*told.agreed}) == 1
    assert told.readers == ["Practitioner/1-ng", "Practitioner/2-okafor", "Practitioner/3-silva"]
    assert told.events > 5
    assert told.altered_line == 2
    assert told.fetched == 3
    assert "http://" not in capsys.readouterr().out, "a link is dead a moment later"
