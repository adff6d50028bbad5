"""Decimals of different scales as the branches of a *choice*: a CASE, a column of a UNION, `coalesce` and the like.

Sums and products have 38 digits, and of two such types DuckDB keeps the one with fewer places. Adding a zero such
as `0.0000` to each branch gives all of them the places that one needs, and changes no value.

Checked by: tests/app/reports/test_exactness.py
"""

from collections import Counter
from collections.abc import Iterator
from itertools import islice
from typing import Final

from ropewalk.app.database.reports.syntax import (
    Node,
    Parser,
    Span,
    arguments_of,
    column_name,
    nodes_in,
    replaced,
    span_of,
)

_CHOOSING_FUNCTIONS: Final = ("greatest", "least")
_SHIFTING_FUNCTIONS: Final = ("lag", "lead")


def choice_with(tree: Node, branch: Span) -> int | None:
    """Return the number of the first choice in a statement that has this branch."""
    return next((number for number, (each, _) in enumerate(_choices(tree)) if branch in map(span_of, each)), None)


def with_scale(parser: Parser, tree: Node, choice: int, scale: int) -> Node:
    """Return a tree in which a choice has at least `scale` places."""
    branches, are_columns = _choice(tree, choice)

    def widened(branch: Node) -> Node:
        alias = branch["column_names"][-1] if are_columns and column_name(branch) else ""
        return parser.expression(f"_0 + 0.{'0' * scale}", branch) | {"alias": alias}

    changed: Node = replaced(tree, dict.fromkeys(map(id, branches), widened))
    return changed


def _choice(tree: Node, number: int) -> tuple[list[Node], bool]:
    return next(islice(_choices(tree), number, None), ([], False))


def _choices(tree: Node) -> Iterator[tuple[list[Node], bool]]:
    """Yield each list of expressions that get a common type, and whether they are columns of a result."""
    for node in nodes_in(tree):
        name = node.get("function_name", "").lower()
        if node.get("class") == "CASE":
            yield [*(each["then_expr"] for each in node["case_checks"]), node["else_expr"]], False
        elif node.get("type") == "OPERATOR_COALESCE":
            yield node["children"], False
        elif name in _CHOOSING_FUNCTIONS:
            yield arguments_of(node), False
        elif name in _SHIFTING_FUNCTIONS:
            yield arguments_of(node)[::2], False
        elif _is_positional_union(node):
            for column in zip(*_select_lists(node), strict=False):
                yield [each for each in column if each is not None], True


def _is_positional_union(node: Node) -> bool:
    return node.get("type") == "SET_OPERATION_NODE" and node["setop_type"] != "UNION_BY_NAME"


def _select_lists(query: Node) -> Iterator[list[Node | None]]:
    """Yield the columns of each SELECT in a union, with None for those that must keep their type."""
    if _is_positional_union(query):
        for each in query["children"]:
            yield from _select_lists(each)
        return
    columns = query.get("select_list", [])
    if any(each["class"] == "STAR" for each in columns):
        columns = []
    # An integer that its own SELECT uses by its alias would no longer divide as one.
    names = _names_in(query)
    yield [None if names[alias := each["alias"].lower()] > _names_in(each)[alias] else each for each in columns]


def _names_in(tree: Node) -> Counter[str]:
    return Counter(name.lower() for node in nodes_in(tree) for name in node.get("column_names", ()))
