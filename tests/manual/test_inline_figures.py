"""The figures in hand-written pages and in the advisor are those of the saved benchmarks."""

import pytest

from ropewalk.systems.commerce.plugin import SYSTEM
from tests.cli.running import ROOT
from tools.reference.inline_figures import files_with_figures, filled, inline_figures
from tools.reference.measured import RESULTS


def test_the_figures_are_fresh():
    stale = [path.name for path, text in files_with_figures(ROOT, RESULTS).items() if path.read_text() != text]
    assert stale == [], "Run `make reference`."
    assert f"about {inline_figures(RESULTS)['checkouts']} a second" in SYSTEM.sizing_note


def test_only_marked_figures_change_and_a_misspelled_name_is_an_error():
    table = "<!-- measured -->\n| 1 |\n<!-- end -->\n"
    assert filled(f"{table}1 or <!-- a -->1<!-- end -->", {"a": "2"}) == f"{table}1 or <!-- a -->2<!-- end -->"
    with pytest.raises(KeyError):
        filled("<!-- b -->1<!-- end -->", {"a": "2"})
