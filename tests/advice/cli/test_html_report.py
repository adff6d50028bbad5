"""The page of advice, in a browser without a network."""

from pathlib import Path

import pytest

from ropewalk.advice.advisor import advise
from ropewalk.advice.cli.html_report import page
from ropewalk.advice.profile import TYPICAL
from tests.advice.workloads import workload
from tests.systems.logistics.map.browser import opened

NAME = "<script>document.title = 'run'</script> & \u202e\u0007 <b>seats"


def test_a_browser_shows_the_decision_without_a_network_or_an_error(tmp_path: Path) -> None:
    stated = workload(
        {"name": NAME, "checks": True}, name=NAME, write_regions=5, survive_region_loss=False, writes_per_s=30_000
    )
    advice = advise(stated, TYPICAL)
    file = tmp_path / "advice.html"
    file.write_text(page(stated, advice, TYPICAL))
    with opened("about:blank#") as browser:
        browser.ask("Log.enable")
        browser.ask(
            "Network.emulateNetworkConditions", offline=True, latency=0, downloadThroughput=0, uploadThroughput=0
        )
        browser.ask("Page.navigate", url=file.as_uri())
        browser.wait("document.readyState === 'complete' && document.querySelector('.decision')")
        text = browser.run("document.body.innerText")
        assert advice.decision in text
        assert "<script>document.title = 'run'</script> & \\u202e\\u0007 <b>seats" in text
        assert browser.run("[...document.querySelectorAll('script, b')].length") == 0
        assert browser.run("[...document.querySelectorAll('svg')].every(each => each.getBBox().width > 300)")
        assert [url for url in browser.requests if not url.startswith(("file:", "about:"))] == []
        assert browser.errors == []


def test_each_operation_has_its_costs_and_its_line_of_code() -> None:
    stated = workload({"name": "pay", "checks": True}, {"name": "look"}, write_pause_s=60)
    text = page(stated, advise(stated, TYPICAL), TYPICAL)
    strong, eventual = (text.partition(f"<td>{name}</td>")[2].partition("</tr>")[0] for name in ("pay", "look"))
    assert strong.count("<td>1 round trip, 1 ms</td>") == 2
    assert "<code>await node.get(key, level=Strong())</code>" in strong
    assert "<td>1 round trip, 1 ms</td><td>nothing</td>" in eventual
    assert "<code>await node.get(key, level=Stale(max_age_s=5))</code>" in eventual


@pytest.mark.parametrize("answers", [{"writes_per_s": 0}, {"writes_per_s": 1e15}, {"write_regions": 1_000}])
def test_extreme_answers_are_drawn_too(answers: dict[str, float]) -> None:
    stated = workload(**answers)
    assert "</html>" in page(stated, advise(stated, TYPICAL), TYPICAL)
