"""Statements on a column in which a few decimals have so many places that no product or sum fits into 38 digits.

Such a statement reads the column with fewer places. It then fails only if it uses one of those values, so one
tenant's `Decimal(1) / 30` doesn't stop the reports of the others.

Promise:    no value is rounded.
Checked by: tests/app/reports/test_types.py
"""

from collections.abc import Collection
from functools import partial
from typing import Final

from ropewalk.app.database.reports.columns import quoted_text
from ropewalk.app.database.reports.messages import DIGITS_MAX
from ropewalk.app.database.reports.syntax import Node, Parser, column_name, nodes_in, replaced

SCALES: Final = (18, 11, 7, 5)
"""The places that are tried in turn. They leave 15 digits before the point in products of one to four factors."""

DIGITS_MIN: Final = 15

TOO_LONG: Final = "A row of this statement has a decimal with too many digits"
"""Begins the error for such a value. The value itself follows the first colon."""


def with_fewer_places(parser: Parser, tree: Node, names: Collection[str], scale: int) -> Node:
    """Return a tree that reads the columns with these names, in lower case, as decimals of `scale` places."""
    aliases = {node["alias"].lower() for node in nodes_in(tree) if node.get("class") and node["alias"]}
    orders = [each["expression"] for node in nodes_in(tree) for each in node.get("orders", ())]
    # An order's name may mean a column of the result, and a cast says how to read its operand.
    kept = {id(each) for each in orders if column_name(each) in aliases}
    kept |= {id(node["child"]) for node in nodes_in(tree) if node.get("class") == "CAST"}
    shown = {id(each) for node in nodes_in(tree) for each in node.get("select_list", ())}

    def narrowed(is_shown: bool, column: Node) -> Node:
        name = column["column_names"][-1]
        fits = quoted_text(rf"-?\d{{0,{DIGITS_MAX - scale}}}(\.\d{{0,{scale}}}0*)?")
        error = quoted_text(f"{TOO_LONG} in `{name}`. Round that value, or cast the column to DOUBLE: ")
        template = (
            f"CASE WHEN regexp_full_match(CAST(_0 AS TEXT), {fits}) IS FALSE THEN error({error} || CAST(_0 AS TEXT))"
            f" ELSE CAST(_0 AS DECIMAL({DIGITS_MAX}, {scale})) END"
        )
        return parser.expression(template, column) | {"alias": name if is_shown else ""}

    columns = [each for each in nodes_in(tree) if column_name(each) in names and id(each) not in kept]
    changed: Node = replaced(tree, {id(each): partial(narrowed, id(each) in shown) for each in columns})
    return changed
