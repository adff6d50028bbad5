"""The demonstration of clinical exchange: it checks itself, and tells what it came to."""

import asyncio

import pytest

from ropewalk.cli.demos.live_demo import runner
from ropewalk.systems.clinical import demo
from ropewalk.systems.clinical.demo import show_clinical
from tests.console.test_browser import READABLE
from tests.support import patient_httpx as httpx
from tests.systems.demo_visits import press, run_as_in_readme, shrink, visit_at_the_end, wait_for_checks


@pytest.mark.first_tier
def test_two_versions_become_one_and_an_altered_trail_is_found(capsys, monkeypatch) -> None:
    results = shrink(monkeypatch, demo, "show_clinical")
    run_as_in_readme("clinical", "--once")
    [told] = results
    assert told.versions == 2
    assert len({*told.agreed}) == 1
    assert told.readers == ["Practitioner/1-ng", "Practitioner/2-okafor", "Practitioner/3-silva"]
    assert told.events > 5
    assert told.altered_line == 2
    assert told.fetched == 3
    assert "http://" not in capsys.readouterr().out, "a link is dead a moment later"


def test_a_visitor_sees_both_versions_and_kills_a_site_by_its_button(monkeypatch) -> None:
    def browse(page) -> None:
        page.wait("document.querySelector('h1').textContent === 'Three hospitals, 1 open conflict'")
        cards = page.run("[...document.querySelectorAll('.versions article')].map((each) => each.innerText)")
        assert cards[:2] == ["Written at site1\nstatus\nfinished", "Written at site2\nstatus\nonleave"]
        assert [card.splitlines()[-1] for card in cards[2:4]] == [
            "A rash after penicillin",
            "An anaphylaxis after penicillin",
        ]
        assert not any(page.run(READABLE).values())
        admission = httpx.get(page.run("location.href") + "fhir/Encounter/rosa-admission", follow_redirects=True)
        for action, cut_links in ("cut", 2), ("heal", 0):
            button = f"""document.querySelector('[action$="/{action}/site2"] button')"""
            page.wait(button)
            page.run(f"{button}.click()")
            page.wait(f"document.querySelectorAll('.arrow.cut').length === {cut_links}")
            wait_for_checks(page)
        press(page, "site1", until="down")
        wait_for_checks(page)
        with pytest.raises(httpx.ConnectError):
            httpx.get(admission.url)
        press(page, "site1", until="up")
        wait_for_checks(page)
        decision = admission.json() | {"status": "cancelled"}
        httpx.put(admission.url, json=decision, headers={"If-Match": admission.headers["etag"]}).raise_for_status()
        page.wait("document.getElementById('details').textContent.includes('Decided at site1statuscancelled')")

    monkeypatch.setattr(demo, "_WATCH_S", 0)
    asyncio.run(show_clinical(visit_at_the_end(runner, browse, monkeypatch), stays=True))
