"""How the generated reference is written: tables, numbers, sentences.

Checked by: tests/test_docs.py
"""

import inspect
import re
from collections.abc import Iterable, Sequence


def table(head: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """A table with a line a row."""
    lines = [head, ["---"] * len(head), *rows]
    return "".join(f"| {' | '.join(cell.replace('|', chr(92) + '|') for cell in line)} |\n" for line in lines)


def number(value: object) -> str:
    """A number as people read it."""
    match value:
        case tuple():
            return ", ".join(number(each) for each in value)
        case float() if value < 100:
            return f"{value:g}"
        case int() | float():
            return f"{value:,.0f}"
        case _:
            return str(value)


def one_line(text: str) -> str:
    """The text without its line breaks."""
    return " ".join(text.split())


def prose(described: object, *, has_summary: bool = True) -> str:
    """Return the paragraphs of a docstring that are for users: those before `Args:`, `Promise:` or `Checked by:`."""
    text = re.split(r"\n(?:Args|Promise|Checked by):", inspect.getdoc(described) or "")[0].strip()
    if not has_summary:
        text = text.partition("\n\n")[2]
    return f"{text}\n" if text else ""
