"""Exact quotients and averages, where a statement rounds or compares them.

DuckDB divides decimals as floats, so `round(778.05 / 2, 2)` would be 389.02. Such a quotient becomes a decimal with
many places. One that is only shown stays a float.

Not given:  an exact quotient of a float, or of operands whose places leave no room in 38 digits.
Checked by: tests/app/reports/test_quotients.py
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from functools import partial
from itertools import permutations
from typing import Final, NamedTuple

from ropewalk.app.database.reports.checks import INTERPOLATING_FUNCTIONS
from ropewalk.app.database.reports.messages import DIGITS_MAX
from ropewalk.app.database.reports.syntax import (
    Node,
    Parser,
    arguments_of,
    column_name,
    function_name,
    nodes_in,
    renamed,
    replaced,
    structure_of,
    with_arguments,
    with_sources,
)

_ROUNDING_FUNCTIONS: Final = {"round", "round_even", "roundbankers", "floor", "ceil", "ceiling", "trunc", "even", "%"}
_TEXT_FUNCTIONS: Final = {"||", "concat", "concat_ws", "format", "string_agg", "to_json"}
_AVERAGES: Final = ("avg", "mean")
_TEXT_TYPES: Final = ("VARCHAR", "TEXT", "STRING", "JSON")
_DIGITS_OF_INTEGERS: Final = {"TINYINT": 3, "SMALLINT": 5, "INTEGER": 10, "BIGINT": 19, "HUGEINT": DIGITS_MAX}
_MARK: Final = "_ropewalk_operand_"


class Precision(NamedTuple):
    """The places of a quotient, and the digits before the point that its dividend and its users must keep."""

    places: int
    digits_min: int


PRECISIONS: Final = (Precision(18, 15), Precision(12, 12))
"""The first that fits is taken. A product of two quotients, or a quotient of one, needs the second."""


class _Exact(NamedTuple):
    """The type of an integer or a decimal: its digits before and after the point."""

    digits: int
    scale: int
    is_decimal: bool


def rounded_quotients(tree: Node) -> list[int]:
    """Return the numbers of the divisions and averages whose result is rounded or compared."""
    if not (quotients := _quotients(tree)):
        return []
    used = {*map(id, with_sources(tree, filter(_rounds, nodes_in(tree)), nodes_in))}
    # DuckDB finds a group's expression in the other clauses by its form, so equal ones must stay equal.
    groups = [node.get("group_expressions") for node in nodes_in(tree)]
    forms = {_form_of(each) for each in quotients if id(each) in used} & {*map(_form_of, _quotients(groups))}
    return [number for number, each in enumerate(quotients) if id(each) in used or _form_of(each) in forms]


def with_marked_operands(parser: Parser, tree: Node) -> Node:
    """Return a tree whose plan shows the types of the quotients' operands, as members of structs."""
    marks = _marks_of(tree)

    def marked(number: int, quotient: Node) -> Node:
        first, *others = operands = arguments_of(quotient)
        # A text or NULL has no type yet, and takes that of the other operand.
        if first["class"] == "CONSTANT" and first["literal"]["kind"] in ("STRING", "NULL"):
            return quotient
        members = [f"{_MARK}{number}_{place} := _{place}" for place in range(len(operands))]
        if not any(map(column_name, nodes_in(operands))):
            # The plan would have only the value of a constant struct.
            members.append("varying := random()")
        template = f"struct_extract(struct_pack({', '.join(members)}), '{_MARK}{number}_0')"
        return with_arguments(quotient, [parser.expression(template, *operands), *others])

    changes = {id(each): partial(marked, number) for each, number in zip(_quotients(tree), marks, strict=True)}
    marked_tree: Node = replaced(tree, changes)
    return marked_tree


def exact_divisions(
    parser: Parser, tree: Node, plan: Node, numbers: Iterable[int], precision: Precision
) -> tuple[dict[int, Callable[[Node], Node]], bool]:
    """Return the change that makes each of some quotients exact, and whether any of them lacks the digits.

    `plan` is that of the tree `with_marked_operands`.
    """
    types, quotients, marks = _marked_types(plan), _quotients(tree), _marks_of(tree)
    changes, lacks_digits = dict[int, Callable[[Node], Node]](), False
    for number in numbers:
        dividend = types.get(f"{_MARK}{marks[number]}_0")
        divisor = types.get(f"{_MARK}{marks[number]}_1")
        if dividend is not None and function_name(quotients[number]) in _AVERAGES:
            dividend, divisor = _Exact(DIGITS_MAX - dividend.scale, dividend.scale, True), _Exact(19, 0, False)
        if dividend is None or divisor is None or not (dividend.is_decimal or divisor.is_decimal):
            continue
        places = max(precision.places, dividend.scale)
        digits = min(dividend.digits, DIGITS_MAX - places - divisor.scale)
        if digits < min(dividend.digits, precision.digits_min):
            lacks_digits = True
            continue
        narrow = f"DECIMAL({max(1, digits + dividend.scale)}, {dividend.scale})"
        template = f"decimal_division(CAST(_0 AS {narrow}), nullif(_1, 0), {places})"
        changes[number] = partial(_divided, parser, template)
    return changes, lacks_digits


def with_divisions(tree: Node, changes: Mapping[int, Callable[[Node], Node]]) -> Node:
    """Return a tree with the changes of `exact_divisions`."""
    quotients = _quotients(tree)
    changed: Node = replaced(tree, {id(quotients[number]): change for number, change in changes.items()})
    return changed


def with_factors_first(tree: Node, numbers: Iterable[int]) -> Node:
    """Return a tree in which the factors of some divisions multiply their dividends. `10.0 / 3 * 3` is then 10."""
    quotients = _quotients(tree)
    divisions = {id(quotients[number]) for number in numbers if function_name(quotients[number]) == "//"}

    def divided_last(place: int, product: Node) -> Node:
        operands = arguments_of(product)
        dividend, divisor = arguments_of(division := operands[place])
        dividend = with_arguments(product, [dividend, operands[1 - place]]) | {"alias": ""}
        return with_arguments(division, [dividend, divisor])

    changes = {}
    # Inner products come first, since each becomes a division.
    for product in reversed([each for each in nodes_in(tree) if function_name(each) == "*"]):
        for place, (operand, factor) in enumerate(permutations(arguments_of(product), 2)):
            if id(operand) in divisions and not _quotients(factor):
                divisions.add(id(product))
                changes[id(product)] = partial(divided_last, place)
    changed: Node = replaced(tree, changes)
    return changed


def count_exact(tree: Node) -> int:
    """Return the number of a tree's exact quotients."""
    return sum(function_name(each) == "decimal_division" for each in nodes_in(tree))


def with_floats_as_text(parser: Parser, tree: Node) -> Node:
    """Return a tree in which a rounded quotient that becomes text is a float again, and so has no trailing zeros."""
    operands = [each for node in nodes_in(tree) for each in _text_operands(node)]
    rounded = [
        each
        for each in operands
        if function_name(each) in _ROUNDING_FUNCTIONS and "decimal_division" in map(function_name, nodes_in(each))
    ]
    changed: Node = replaced(tree, dict.fromkeys(map(id, rounded), partial(parser.expression, "CAST(_0 AS DOUBLE)")))
    return changed


def with_floats_interpolated(parser: Parser, tree: Node) -> Node:
    """Return a tree in which a median takes rounded quotients as floats again. That of decimals has their places."""

    def is_rounded_quotient(operand: Node) -> bool:
        names = {*map(function_name, with_sources(tree, [operand], nodes_in))}
        return "decimal_division" in names and not names.isdisjoint(_ROUNDING_FUNCTIONS)

    calls = [each for each in nodes_in(tree) if function_name(each) in INTERPOLATING_FUNCTIONS]
    rounded = [each for call in calls for each in arguments_of(call)[:1] if is_rounded_quotient(each)]
    changed: Node = replaced(tree, dict.fromkeys(map(id, rounded), partial(parser.expression, "CAST(_0 AS DOUBLE)")))
    return changed


def with_usual_divisions(tree: Node, numbers: Collection[int] | None = None) -> Node:
    """Return a tree in which some divisions, or all, are DuckDB's `/`. Its division of integers takes no interval."""
    divisions = [number for number, each in enumerate(_quotients(tree)) if function_name(each) == "//"]
    chosen = [number for number in divisions if numbers is None or number in numbers]
    return with_divisions(tree, dict.fromkeys(chosen, lambda each: renamed(each, "/") | {"is_operator": False}))


def divided_intervals(tree: Node, plan: Node) -> list[int]:
    """Return the numbers of the quotients of intervals. `plan` is that of the tree `with_marked_operands`."""
    marks = {str(node["first"]) for node in nodes_in(plan) if "first" in node and node["second"]["id"] == "INTERVAL"}
    return [number for number, mark in enumerate(_marks_of(tree)) if f"{_MARK}{mark}_0" in marks]


def _quotients(tree: object) -> list[Node]:
    return [
        each
        for each in nodes_in(tree)
        if (name := function_name(each)) == "//" or (name in _AVERAGES and len(arguments_of(each)) == 1)
    ]


def _form_of(expression: Node) -> str:
    return structure_of(expression, with_aliases=False)


def _marks_of(tree: Node) -> list[int]:
    """Return a number for each quotient. Equal ones share it, so that they stay equal."""
    numbers: dict[str, int] = {}
    return [numbers.setdefault(_form_of(each), len(numbers)) for each in _quotients(tree)]


def _rounds(node: Node) -> bool:
    """Return True if a float's last digit can change an expression's result by a whole step."""
    if node.get("class") == "CAST":
        return node["type_expr"].get("type_name", "").upper() not in (*_TEXT_TYPES, "DOUBLE")
    return (
        function_name(node) in _ROUNDING_FUNCTIONS
        or node.get("class") in ("COMPARISON", "BETWEEN")
        or node.get("type") in ("COMPARE_IN", "COMPARE_NOT_IN")
        or node.get("subquery_type") == "ANY"
    )


def _text_operands(node: Node) -> Iterator[Node]:
    if function_name(node) in _TEXT_FUNCTIONS:
        yield from arguments_of(node)
    elif node.get("class") == "CAST" and node["type_expr"].get("type_name", "").upper() in _TEXT_TYPES:
        yield node["child"]


def _marked_types(plan: Node) -> dict[str, _Exact | None]:
    """Return each mark's type, or None unless it is exact. A mark with several types gets one that holds them all."""
    types: dict[str, _Exact | None] = {}
    for node in nodes_in(plan):
        if str(name := node.get("first")).startswith(_MARK):
            own = _exact_type(node["second"])
            other = types.setdefault(str(name), own)
            if own is None or other is None or own.is_decimal != other.is_decimal:
                types[str(name)] = None
            else:
                types[str(name)] = _Exact(max(own.digits, other.digits), max(own.scale, other.scale), own.is_decimal)
    return types


def _exact_type(kind: Node) -> _Exact | None:
    if kind["id"] == "DECIMAL":
        scale = kind["type_info"].get("scale", 0)
        return _Exact(kind["type_info"]["width"] - scale, scale, True)
    digits = _DIGITS_OF_INTEGERS.get(kind["id"])
    return None if digits is None else _Exact(digits, 0, False)


def _divided(parser: Parser, template: str, quotient: Node) -> Node:
    if function_name(quotient) in _AVERAGES:
        return parser.expression(template, renamed(quotient, "sum"), renamed(quotient, "count"))
    return parser.expression(template, *arguments_of(quotient))
