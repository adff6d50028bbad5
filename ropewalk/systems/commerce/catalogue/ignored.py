"""The cells of Shopify's product CSV that would change a price or a sale, but that the shop only stores.

A product import stores every column, and an export returns them all. For each ignored column, the import's result has
one line in `warnings`, about the first cell that asks for something. `Included / MARKET` does so if it is `FALSE`,
and `Fulfillment service` unless it is `manual` or `gift_card`. A dry run returns those warnings too, but adds no
notice or log line.

Weights, dimensions, unit prices, costs, markets' compare-at prices, the product category, metafields, and the columns
for search engines and Google Shopping have no effect, and no warning. A stocktake ignores `Incoming`, `Bin name`,
`HS Code` and `COO`.

Checked by: tests/systems/commerce/catalogue/test_csv_routes.py
"""

from collections.abc import Callable, Sequence
from functools import partial
from operator import itemgetter
from typing import Final, NamedTuple

from ropewalk.http import IgnoredElement
from ropewalk.systems.commerce.catalogue.cells import is_false
from ropewalk.systems.commerce.catalogue.columns import column_of, plain_heading
from ropewalk.text import spreadsheet_cells


class _Rule(NamedTuple):
    """An ignored column, and the test of whether a cell that is not blank asks for something."""

    element: IgnoredElement
    matters: Callable[[str], bool]


def _is_true(text: str) -> bool:
    return text.casefold() in spreadsheet_cells.TRUE


_shopify: Final = partial(IgnoredElement, "Shopify CSV")

_BY_COLUMN: Final = {
    "charge_tax": _Rule(
        _shopify("Charge tax", "It is neither TRUE nor FALSE, so the variant is taxed."),
        lambda text: not _is_true(text) and not is_false(text),
    ),
    "fulfillment": _Rule(
        _shopify("Fulfillment service", "No order is passed on to that service."),
        lambda text: text.casefold() not in ("manual", "gift_card"),
    ),
}

_BY_MARKET_COLUMN: Final = {
    "price": _Rule(_shopify("Price / MARKET", "Buyers in every market pay the column Price."), bool),
    "included": _Rule(_shopify("Included / MARKET", "The product is sold wherever the shop ships."), is_false),
}
"""The rules for headings such as `Price / Canada`, by the words before the slash."""


class IgnoredCells:
    """The search of one file's rows. `found` has the line and the heading of each element's first occurrence."""

    def __init__(self, headings: Sequence[str]) -> None:
        self.found: dict[IgnoredElement, tuple[int, str]] = {}
        self._columns = {index: (each, rule) for index, each in enumerate(headings) if (rule := _rule_of(each))}
        self._pick = itemgetter(*self._columns, -1)
        self._last_cells: object = None

    def search(self, line: int, texts: Sequence[str]) -> None:
        """Search a row. Most rows repeat the cells of the one before, and cost one comparison."""
        cells = self._pick(texts)
        if cells == self._last_cells:
            return
        self._last_cells = cells
        for index, (heading, rule) in self._columns.items():
            if texts[index] and rule.matters(texts[index]):
                self.found.setdefault(rule.element, (line, heading))


def _rule_of(heading: str) -> _Rule | None:
    kind, slash, _ = plain_heading(heading).partition("/")
    return _BY_MARKET_COLUMN.get(kind.strip()) if slash else _BY_COLUMN.get(column_of(heading).name)
