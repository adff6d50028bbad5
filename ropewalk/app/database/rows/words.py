"""The words of a text, as an index with `words=` stores them and as a search looks for them.

    "Łódź, O'Brien: RÉSUMÉ_2"  →  lodz, o, brien, resume, 2          "東京都"  →  東京, 京都, 都

Scripts without spaces have a word for each pair of neighbouring characters, as in Lucene's CJK bigrams. The last
character is a word too, so each one begins some word.

Checked by: tests/app/database/test_search.py
"""

import unicodedata
from collections.abc import Iterable
from functools import cache
from typing import Final

import regex
from anyascii import anyascii

from ropewalk.app.database.limits import WORD_CHARS_MAX
from ropewalk.core.codec import checksum
from ropewalk.text.normalization import normalize

_RULES_VERSION: Final = 1
"""Raise it with each change of this module's results. That rebuilds the indexes."""

_UNSPACED: Final = "".join(
    rf"\p{{{each}}}" for each in ("Han", "Hiragana", "Katakana", "Thai", "Lao", "Khmer", "Mymr")
)
_UNSPACED_RUN: Final = regex.compile(rf"(?V1)([[{_UNSPACED}ー]--[\p{{P}}\p{{S}}]]+)")
_WORD: Final = regex.compile(r"[\p{L}\p{N}][\p{L}\p{M}\p{N}]*")
_IGNORED: Final = regex.compile(
    r"(?V1)[[\p{Mn}&&[\u0300-\u036f\p{Block=Hebrew}\p{Block=Arabic}]]\u0640\p{Default_Ignorable_Code_Point}--\u200b]+"
)
"""Accents, optional vowel points and invisible characters. Other marks, as of Devanagari, belong to their word."""

_CHARACTERS: Final = "".join(map(chr, range(4 << 16)))
"""The planes of Unicode that have letters."""

_LATIN_AS_ASCII: Final = {
    ord(each): anyascii(each).lower() or each for each in regex.findall(r"\p{Latin}", _CHARACTERS)
}
"""For letters such as ł and ø, which don't decompose. Transliterating other scripts would merge their homophones."""

_ASCII_SEPARATORS: Final = {code: " " for code in range(128) if not _WORD.match(chr(code))}


def words_in(texts: Iterable[str]) -> set[str]:
    """Return the distinct words of some texts, without case and accents."""
    text = " ".join(texts)
    words = text.lower().translate(_ASCII_SEPARATORS).split() if text.isascii() else _split(_folded(text))
    if max(map(len, words), default=0) > WORD_CHARS_MAX:
        return {word[:WORD_CHARS_MAX] for word in words}
    return set(words)


@cache
def rules_checksum() -> str:
    """Return a text that changes when `words_in` may give other results, as after an update of Unicode's tables."""
    classes = [[match.span() for match in each.finditer(_CHARACTERS)] for each in (_UNSPACED_RUN, _WORD, _IGNORED)]
    rules = _RULES_VERSION, WORD_CHARS_MAX, unicodedata.unidata_version, classes, _LATIN_AS_ASCII
    return checksum(ascii(rules).encode()).hex()


def _folded(text: str) -> str:
    decomposed = normalize("NFKD", normalize("NFKD", text).casefold())
    return normalize("NFC", _IGNORED.sub("", decomposed)).translate(_LATIN_AS_ASCII)


def _split(text: str) -> list[str]:
    parts = _UNSPACED_RUN.split(text)
    words: list[str] = _WORD.findall(" ".join(parts[::2]))
    return words + [run[at : at + 2] for run in parts[1::2] for at in range(len(run))]
