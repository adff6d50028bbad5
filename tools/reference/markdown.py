"""How the generated reference is written: tables, numbers, sentences.

Checked by: tests/manual/test_docs.py
"""

import ast
import inspect
import re
from collections.abc import Iterable, Sequence
from itertools import pairwise
from types import ModuleType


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


def prose(described: object) -> str:
    """Return the paragraphs of a docstring that are for users: those before `Args:`, `Promise:` or `Checked by:`."""
    return re.split(r"\n(?:Args|Promise|Checked by):", inspect.getdoc(described) or "")[0].strip() + "\n"


def details(described: object) -> str:
    """Return `prose` without its first paragraph."""
    return prose(described).partition("\n\n")[2]


def constant_docs(module: ModuleType) -> dict[str, str]:
    """Return the docstring of each of a module's constants that has one, by the constant's name."""
    docs = {}
    for node, following in pairwise(ast.parse(inspect.getsource(module)).body):
        match node, following:
            case (
                ast.AnnAssign(target=ast.Name(id=name)) | ast.Assign(targets=[ast.Name(id=name)]),
                ast.Expr(value=ast.Constant(value=str(text))),
            ):
                docs[name] = text.strip()
    return docs
