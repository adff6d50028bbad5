"""Unicode's normal forms in linear time.

`unicodedata.normalize` puts the marks of a letter in order by insertion, so a megabyte of stacked accents takes it
minutes. Long runs of marks are therefore sorted before it gets them.

Promise:    the results are those of `unicodedata.normalize`, so stored ones stay valid.
Checked by: tests/text/test_normalization.py
"""

import re
import unicodedata
from functools import partial
from itertools import groupby
from typing import Final, Literal

_LONG_RUN: Final = re.compile(r"[\W\uff9e\uff9f]{31,}")
"""More marks than any language stacks, by UAX #15. `re` has no class of marks, but none is in `\\w`.

The two halfwidth sound marks count as letters, and decompose into marks.
"""


def normalize(form: Literal["NFC", "NFD", "NFKC", "NFKD"], text: str) -> str:
    """Return a text in a normal form."""
    if text.isascii():
        return text
    decomposition: Literal["NFD", "NFKD"] = "NFKD" if "K" in form else "NFD"
    return unicodedata.normalize(form, _LONG_RUN.sub(partial(_in_canonical_order, decomposition), text))


def _in_canonical_order(decomposition: Literal["NFD", "NFKD"], run: re.Match[str]) -> str:
    decomposed = "".join(map(partial(unicodedata.normalize, decomposition), run[0]))
    groups = groupby(decomposed, lambda character: unicodedata.combining(character) > 0)
    return "".join("".join(sorted(group, key=unicodedata.combining)) for _, group in groups)
