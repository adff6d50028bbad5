"""The query with which a stocktake asks the shop for its unsent units.

Checked by: tests/systems/commerce/catalogue/test_stocktake.py
"""

import msgspec


class CountUnsent(msgspec.Struct, frozen=True, tag=True, gc=False):
    """Count the units to send, in one page of the orders after the payment number `after`.

    With the time of a count, the answer is by order. It then also has a page of the orders that were shipped or
    refunded since that time, after the cursor `changed_after`.
    """

    after: int = 0
    counted_ns: int | None = None
    changed_after: str = ""


class UnsentUnits(msgspec.Struct, frozen=True, gc=False):
    """The units to send by SKU, up to the payment number `through`.

    `undecided` are the ids of payments whose saga has not ended. Only the stock knows whether their units are sold.
    `orders` and `changed` have units by payment id, in place of `units`. Those in `changed` include what has left
    the shelf since the count, less what has come back.
    """

    units: dict[str, int]
    undecided: list[str]
    through: int
    has_more: bool
    orders: dict[str, dict[str, int]] = {}
    changed: dict[str, dict[str, int]] = {}
    changed_through: str = ""
