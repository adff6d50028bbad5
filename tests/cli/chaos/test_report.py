"""A run on nodes as text, JSON and a page: nothing unknown looks as if it held, and each fault is told."""

import re
from html import unescape

import pytest

from ropewalk.cli.proving.chaos.report import as_json_on_nodes, tell_on_nodes, timeline_page
from ropewalk.testing.cluster.fault_run import Ran
from ropewalk.testing.cluster.timeline import Harm, Timeline
from ropewalk.testing.promises import OF_SERVICES, Promise, states
from ropewalk.testing.verdict import Passed, Violation

TIMELINE = Timeline(
    10.0, [0.5, 1.0, 1.5, 4.0, 4.5, 9.5], [Harm("kill", "kill node-1", 1.5, 3.0), Harm("cut", "cut <host>", 5.0, 8.0)]
)
LEFT_OUT = {"cut": "No networks here.", "disk": "No networks here."}


def ran(*undecided: Promise, broken: Promise | None = None) -> Ran:
    verdict = Violation(0, "it is <gone>", []) if broken else Passed(0, [], acknowledged=6, reads=2, records=5)
    return Ran(verdict, states(broken=broken, undecided=undecided), TIMELINE, 5.0)


def test_json_has_each_promise_each_fault_and_what_clients_noticed() -> None:
    told = as_json_on_nodes(ran(Promise.READS), LEFT_OUT)
    assert told["promises"] == {
        each.name.lower(): "unknown" if each is Promise.READS else "held" for each in OF_SERVICES
    }
    assert told["faults"] == [
        {"kind": "kill", "what": "kill node-1", "began_s": 1.5, "seconds": 1.5, "pause_s": 2.5},
        {"kind": "cut", "what": "cut <host>", "began_s": 5.0, "seconds": 3.0, "pause_s": 5.0},
    ]
    assert told["longest_pause_s"] == 5.0
    assert told["longest_wait_s"] == 5.0
    assert told["answers_per_s"] == 0.9
    assert told["answers_per_s_in_faults"] == 0.2
    assert told["left_out"] == LEFT_OUT


def test_only_a_run_without_unknown_promises_says_that_all_held(capsys: pytest.CaptureFixture[str]) -> None:
    tell_on_nodes("seats:seats", ran(), {})
    assert "every promise held" in capsys.readouterr().out
    tell_on_nodes("seats:seats", ran(Promise.REPLICAS), LEFT_OUT)
    said = capsys.readouterr().out
    assert "every promise held" not in said
    assert re.search(r"unknown +all replicas are equal", said)
    assert "Left out: cut and disk. No networks here." in said
    tell_on_nodes("seats:seats", ran(broken=Promise.KEPT), {})
    said = capsys.readouterr().out
    assert "BROKEN: it is <gone>" in said
    assert re.search(r"broken +nothing acknowledged is lost", said)


def test_the_page_shows_everything_and_asks_for_nothing() -> None:
    page = timeline_page("seats:seats", ran(Promise.READS), LEFT_OUT)
    assert "default-src 'none'" in unescape(page)
    assert not re.search(r"(src|href|url)\s*[=(]", page.replace("default-src", ""))
    assert page.count('class="band') == 2
    assert page.count('class="answered"') == 10
    assert "cut &lt;host&gt;" in page
    assert "not every promise could be checked" in page
    assert 'class="unknown">unknown' in page
    assert "it is &lt;gone&gt;" in timeline_page("seats:seats", ran(broken=Promise.KEPT), {})
