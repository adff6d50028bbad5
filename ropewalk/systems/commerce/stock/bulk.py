"""The stock commands of imports and stocktakes, each about many SKUs of one partition.

A renamed SKU stays in the state, since reservations name it. It takes no new ones, and forwards each unit that
becomes free to its successor.

Pure:       no I/O, clock or randomness.
Promise:    a rename neither makes nor loses a unit; a stocktake breaks no reservation.
Checked by: tests/systems/commerce/stock/test_policies.py
"""

from collections.abc import Mapping
from typing import Final, cast

from ropewalk import Applied, Send
from ropewalk.core import Effect, PartitionId, Refused
from ropewalk.systems.commerce.stock.limits import RENAMES_MAX, SKU_CHARS_MAX, UNITS_MAX
from ropewalk.systems.commerce.stock.messages import Counted, Deliver, Owed, Policy, Recount, Supplied
from ropewalk.systems.commerce.stock.state import (
    Changes,
    Item,
    Value,
    Values,
    forwarded,
    is_here,
    key_of_item,
    policy_of,
    recounted,
    successor_of,
    with_policy,
)

_DENY: Final = Policy.DENY
"""An alias for the loop over an import's SKUs, since looking up an enum's member is slow."""


def supply_all(state: Values, units: Mapping[str, int], policies: Mapping[str, Policy] | None) -> Applied[Value]:
    """Create the new SKUs. With `policies`, also set the policy of every SKU."""
    writes: Changes = {}
    new, differing, switched = 0, [], []
    for sku, quantity in units.items():
        key = key_of_item(sku)
        known = state.get(key)
        policy = policies.get(sku, _DENY) if policies else _DENY
        if not isinstance(known, Item):
            item = new_item(sku, quantity, policy)
            if isinstance(item, Refused):
                return Applied(item)
            writes[key] = item
            new += 1
        elif policies is not None:
            item, before = with_policy(known, policy), policy_of(known)
            if policy is not before:
                switched.append(sku)
            if policy is Policy.UNTRACKED:
                item = recounted(item, 0)
            elif before is Policy.UNTRACKED:
                first = new_item(sku, quantity, policy)
                if isinstance(first, Refused):
                    return Applied(first)
                item = recounted(item, first.on_hand)
            elif quantity != item.on_hand - item.reserved:
                differing.append(sku)
            if item != known:
                writes[key] = item
    return Applied(Supplied(new, tuple(differing), tuple(switched)), writes)


def new_item(sku: str, quantity: int, policy: Policy = Policy.DENY) -> Item | Refused:
    """Return the item of a new SKU, or a refusal if the SKU or the quantity is invalid."""
    if not 1 <= len(sku) <= SKU_CHARS_MAX:
        return Refused("bad_sku", f"A SKU has 1 to {SKU_CHARS_MAX} characters, not {len(sku)}.")
    if 0 <= quantity <= UNITS_MAX and policy is _DENY:
        return Item(quantity, 0, quantity)
    least = 0 if policy is Policy.DENY else -UNITS_MAX
    if not least <= quantity <= UNITS_MAX:
        return bad_quantity(sku, quantity, f"{least} to {UNITS_MAX}")
    return with_policy(Item(0) if policy is Policy.UNTRACKED else Item(quantity, 0, quantity), policy)


def bad_quantity(sku: str, quantity: int, right: str) -> Refused:
    """Return the refusal of a quantity. `right` describes the valid ones."""
    return Refused("bad_quantity", f"Invalid quantity {quantity} of {sku!r}. Use {right}.")


def rename_all(state: Values, successors: Mapping[str, str], place: PartitionId) -> Applied[Value]:
    """Mark SKUs as renamed, and move their available units."""
    writes: Changes = {}
    sent: list[Effect] = []
    for sku, successor in successors.items():
        key = key_of_item(sku)
        known = writes.get(key) or state.get(key)
        if not isinstance(known, Item) or successor_of(known) == successor or successor == sku:
            continue
        writes[key], delivery = forwarded(with_policy(known, policy_of(known), successor))
        if delivery is not None and is_here(successor, place):
            _receive(state, delivery, writes, sent)
        elif delivery is not None:
            sent.append(Send(successor, delivery))
    return Applied(Supplied(0), writes, sent)


def deliver(state: Values, delivery: Deliver) -> Applied[Value]:
    """Add units that a renamed SKU has forwarded."""
    writes: Changes = {}
    sent: list[Effect] = []
    _receive(state, delivery, writes, sent)
    return Applied(None, writes, sent)


def _receive(state: Values, delivery: Deliver, writes: Changes, sent: list[Effect]) -> None:
    key = key_of_item(delivery.sku)
    item = cast(Item, writes.get(key) or state.get(key) or Item(0))
    if policy_of(item) is Policy.UNTRACKED:
        return
    item = recounted(item, item.on_hand + delivery.quantity)
    if delivery.hops < RENAMES_MAX:
        item, onward = forwarded(item, delivery.hops + 1)
        if onward is not None:
            sent.append(Send(onward.sku, onward))
    writes[key] = item


def count_all(state: Values, units: Mapping[str, int], owed: Mapping[str, Owed]) -> Applied[Value]:
    """Apply a stocktake: set each SKU's units on hand to its counted quantity, less those that are `owed`."""
    writes: Changes = {}
    recounts, untracked = [], []
    for sku, counted in units.items():
        item, count = state.get(key_of_item(sku)), counted
        if not isinstance(item, Item) or successor_of(item):
            recounts.append(Recount(sku, 0, 0, f"The stock has no SKU {sku!r}. Import its product again."))
        elif policy_of(item) is Policy.UNTRACKED:
            untracked.append(sku)
        elif abs(count) > UNITS_MAX:
            problem = bad_quantity(sku, count, f"at most {UNITS_MAX}").detail
            recounts.append(Recount(sku, item.on_hand, item.on_hand, problem))
        else:
            unsent = max(0, owed[sku].units + item.claimed - owed[sku].claimed) if sku in owed else 0
            if sku in owed and (inflow := owed[sku].inflow) is not None:
                count += owed[sku].moved + item.received + item.returned - inflow
            on_hand, problem = count - unsent, ""
            if policy_of(item) is Policy.DENY and unsent and on_hand < item.reserved:
                # The shortfall stays in the books, so that a delivery or a refund covers it first.
                problem = (
                    f"{count} of {sku!r} were counted, but {unsent} are sold and unsent, and {item.reserved} "
                    "reserved. None is available now. If some were sent, record their shipments and count again."
                )
            elif policy_of(item) is Policy.DENY and count < item.reserved:
                # Refusing the count would leave units on sale that are known to be missing.
                on_hand = max(count, min(item.reserved, item.on_hand))
                if item.reserved:
                    problem = (
                        f"{count} of {sku!r} were counted, but {item.reserved} are reserved. None is available now. "
                        "Count again when the reservations have ended."
                    )
            if on_hand != item.on_hand:
                writes[key_of_item(sku)] = recounted(item, on_hand)
            if on_hand != item.on_hand or problem:
                recounts.append(Recount(sku, item.on_hand, on_hand, problem))
    return Applied(Counted(recounts, untracked), writes)
