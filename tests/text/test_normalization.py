"""`normalize` gives what the standard library gives, and leaves it no long run of marks to sort."""

import random
import sys
import unicodedata
from itertools import groupby
from types import SimpleNamespace

import pytest

from ropewalk.app.database.rows.indexes.words import word_list
from ropewalk.text import normalization, normalize

STACKED = "\u0301\u0316\u0323\u0344\u0345\u0f73\u0f71\u1dc0\u1dc2\u3099\uff9e\uff9f\u034f"


@pytest.mark.parametrize("form", ["NFC", "NFD", "NFKC", "NFKD"])
def test_the_results_are_those_of_the_standard_library(form):
    rng = random.Random(form)
    alphabet, weights = [*STACKED, *"aéǻか한\u1100\u1161 ≠™\u0b47\u0b3e\ud800"], [40] * len(STACKED) + [1] * 13
    for _ in range(200):
        text = "".join(rng.choices(alphabet, weights, k=rng.randrange(150)))
        assert normalize(form, text) == unicodedata.normalize(form, text)


def test_each_character_that_decomposes_into_a_mark_counts_as_one():
    characters = map(chr, range(sys.maxunicode + 1))
    marks = [each for each in characters if unicodedata.combining(unicodedata.normalize("NFKD", each)[0])]
    assert len(marks) > 900
    assert normalization._LONG_RUN.fullmatch("".join(marks))


@pytest.mark.parametrize(
    "marks", ["\u0301\u0316", "\u0301\uff9e", "\u0f73", "\u1dc0\u034f\u1dc2", "\u1dc0\u0640\u1dc2"]
)
def test_the_words_of_stacked_accents_need_no_quadratic_sort(marks, monkeypatch):
    """Invisible characters between the marks are removed after the first sort, which joins their runs."""
    unsorted = []

    def noting(form, text):
        decomposed = "".join(unicodedata.normalize("NFKD", each) for each in text)
        runs = [[*run] for _, run in groupby(map(unicodedata.combining, decomposed), bool)]
        unsorted.extend(len(run) for run in runs if run != sorted(run))
        return unicodedata.normalize(form, text)

    monkeypatch.setattr(
        normalization, "unicodedata", SimpleNamespace(normalize=noting, combining=unicodedata.combining)
    )
    [word] = word_list("b" + marks * 500)
    assert word.startswith("b")
    assert max(unsorted, default=0) <= 30
