"""Decimals of different scales as the branches of a *choice*: a CASE, a column of a UNION, `coalesce` and the like.

Sums and products have 38 digits, and of two such types DuckDB keeps the one with fewer places. Adding a zero such
as `0.0000` to each branch gives all of them the places that one needs, and changes no value.

Checked by: tests/app/reports/test_exactness.py
"""

from collections import Counter
from collections.abc import Collection, Iterator
from itertools import islice
from typing import Any, Final

from ropewalk.app.database.reports.checks import Node, Span, nodes_in, span_of
from ropewalk.app.database.reports.columns import quoted_name

_CHOOSING_FUNCTIONS: Final = ("greatest", "least")
_SHIFTING_FUNCTIONS: Final = ("lag", "lead")
_IGNORED_MEMBERS: Final = ("alias", "query_location", "query_location_length")


def choice_with(tree: Node, branch: Span) -> int | None:
    """Return the number of the first choice in a statement that has this branch."""
    return next((number for number, (each, _) in enumerate(_choices(tree)) if branch in map(span_of, each)), None)


def with_scale(statement: str, tree: Node, choice: int, scale: int) -> str:
    """Return a statement in which a choice has at least `scale` places. Check it with `has_only_zeros_added`."""
    branches, are_columns = _choice(tree, choice)
    encoded = statement.encode()
    for branch in sorted(branches, key=_extent, reverse=True):
        start, end = _extent(branch)
        widened = b" ((%b) + 0.%b) " % (encoded[start:end], b"0" * scale)
        if are_columns and branch["class"] == "COLUMN_REF" and not branch["alias"]:
            widened += f"AS {quoted_name(branch['column_names'][-1])} ".encode()
        encoded = encoded[:start] + widened + encoded[end:]
    return encoded.decode(errors="replace")


def has_only_zeros_added(before: Node, after: Node, choice: int) -> bool:
    """Return True if `with_scale` has changed nothing else. DuckDB's locations leave out some parentheses."""
    branches, _ = _choice(after, choice)
    if not branches or any(each.get("function_name") != "+" for each in branches):
        return False
    return bool(_structure(after, {*map(id, branches)}) == _structure(before, ()))


def _structure(data: Any, sums: Collection[int]) -> Any:
    """Return a syntax tree without its locations and aliases, and with the first operands in place of some sums."""
    if type(data) is list:
        return [_structure(each, sums) for each in data]
    if type(data) is not dict:
        return data
    if id(data) in sums:
        return _structure(_arguments(data)[0], sums)
    return {name: _structure(each, sums) for name, each in data.items() if name not in _IGNORED_MEMBERS}


def _extent(expression: Node) -> tuple[int, int]:
    """Return where an expression starts and ends. The span of some operators leaves out their operands."""
    spans = [(start, start + length) for start, length in map(span_of, nodes_in(expression)) if length]
    return min((start for start, _ in spans), default=0), max((end for _, end in spans), default=0)


def _choice(tree: Node, number: int) -> tuple[list[Node], bool]:
    return next(islice(_choices(tree), number, None), ([], False))


def _choices(tree: Node) -> Iterator[tuple[list[Node], bool]]:
    """Yield each list of expressions that get a common type, and whether they are columns of a result."""
    for node in nodes_in(tree):
        name = node.get("function_name", "").lower()
        if node.get("class") == "CASE":
            branches = [*(each["then_expr"] for each in node["case_checks"]), node["else_expr"]]
            # A CASE without ELSE has a NULL that is not in its text.
            yield [each for each in branches if _extent(each)[1]], False
        elif node.get("type") == "OPERATOR_COALESCE":
            yield node["children"], False
        elif name in _CHOOSING_FUNCTIONS:
            yield _arguments(node), False
        elif name in _SHIFTING_FUNCTIONS:
            yield _arguments(node)[::2], False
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


def _arguments(function: Node) -> list[Node]:
    return [each["expression"] for each in function["arguments"]]
