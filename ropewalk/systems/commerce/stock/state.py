"""The stored state of stock: SKUs and reservations, and the functions that change a SKU's units.

Checked by: tests/systems/commerce/stock/test_stories.py, ropewalk.systems.commerce.workloads.stock
"""

from collections.abc import Mapping, Sequence
from heapq import nsmallest
from typing import Any, Final, cast

import msgspec

from ropewalk import Send
from ropewalk.coordination import Commit
from ropewalk.core import Effect, PartitionId, Refused, pinned
from ropewalk.systems.commerce.stock.messages import (
    Change,
    Deliver,
    Line,
    Policy,
    Reservation,
    Sales,
    Settle,
    State,
    Totals,
)


class Item(msgspec.Struct, frozen=True, array_like=True, tag="i", gc=False):
    """One SKU's current units, and the running totals of its movements."""

    on_hand: int
    reserved: int = 0
    received: int = 0
    claimed: int = 0
    returned: int = 0
    adjusted: int = 0


class SpecialItem(Item, frozen=True, tag="s"):
    """A SKU that may be oversold (`reserved` > `on_hand`), or that was renamed to `successor`.

    With `Policy.DENY` and no successor, it owes units that were sold under an earlier policy, or are missing.
    """

    policy: Policy = Policy.DENY
    successor: str = ""


class Hold(msgspec.Struct, frozen=True, array_like=True, tag="h", gc=False):
    """A stored reservation. Its lines' units are held while its state is reserved."""

    state: State
    lines: tuple[Line, ...]
    expires_ns: int
    is_restocked: bool = False


class Gathering(msgspec.Struct, frozen=True, array_like=True, tag="g", gc=False):
    """The two-phase commit state of a reservation: the partitions' votes, and the callers that await the decision.

    It is stored while the reservation is pending, and for a while after a refusal.
    """

    commit: Commit
    askers: tuple[tuple[str, str], ...]
    refused: Refused | None = None


class OwedNote(msgspec.Struct, frozen=True, array_like=True, tag="o", gc=False):
    """The content of a `NoteOwed`, which holds only in the record at `position`."""

    position: int
    owed: dict[str, tuple[Any, ...]]
    """The fields of each `Owed`."""


class Movements(msgspec.Struct, frozen=True, array_like=True, tag="m", gc=False):
    """The times and quantities of a SKU's newest movements. They are complete after `after_ns`."""

    newest: tuple[tuple[int, int], ...] = ()
    after_ns: int = 0


OWED_KEY: Final = "o"

Value = Item | SpecialItem | Hold | Gathering | OwedNote | Movements
Values = Mapping[str, Value]
Changes = dict[str, Value | None]


def key_of_item(sku: str) -> str:
    """Return the state key of a SKU's units."""
    return f"i{sku}"


def key_of_movements(sku: str) -> str:
    """Return the state key of a SKU's movements."""
    return f"m{sku}"


def key_of_hold(id_: str) -> str:
    """Return the state key of a reservation."""
    return f"h{id_}"


def key_of_gathering(id_: str) -> str:
    """Return the state key of a reservation's two-phase commit."""
    return f"g{id_}"


def name_in(key: str) -> str:
    """Extract the SKU or reservation id from a state key."""
    return key[1:]


def hold_of(state: Values, id_: str) -> Hold | None:
    """Return the stored reservation with this id, or None."""
    return cast("Hold | None", state.get(key_of_hold(id_)))


def reservation(id_: str, hold: Hold) -> Reservation:
    """Convert a stored reservation to its reply form."""
    return Reservation(id_, hold.state, hold.lines, hold.expires_ns)


def is_here(sku: str, place: PartitionId) -> bool:
    """Return True if the SKU belongs to this partition."""
    return place.partitions == 1 or place.partition_of(sku) == place.partition


def changed(item: Item, quantity: int, change: Change) -> Item:
    """Return an item after `quantity` units are held, sold, freed or put back."""
    on_hand, reserved, claimed, returned = item.on_hand, item.reserved, item.claimed, item.returned
    match change:
        case Change.HOLD:
            reserved += quantity
        case Change.SELL:
            on_hand, reserved, claimed = on_hand - quantity, reserved - quantity, claimed + quantity
        case Change.FREE:
            reserved -= quantity
        case Change.PUT_BACK:
            on_hand, returned = on_hand + quantity, returned + quantity
    if not isinstance(item, SpecialItem):
        return Item(on_hand, reserved, item.received, claimed, returned, item.adjusted)
    after = msgspec.structs.replace(item, on_hand=on_hand, reserved=reserved, claimed=claimed, returned=returned)
    return recounted(after, 0) if item.policy is Policy.UNTRACKED else after


def policy_of(item: Item) -> Policy:
    """Return an item's policy."""
    return item.policy if isinstance(item, SpecialItem) else Policy.DENY


def successor_of(item: Item) -> str:
    """Return the SKU that an item was renamed to, or an empty string."""
    return item.successor if isinstance(item, SpecialItem) else ""


def is_available(item: Item) -> bool:
    """Return True if a unit of an item can be bought."""
    return item.on_hand > item.reserved or policy_of(item) is not Policy.DENY


def movements_of(state: Values, sku: str) -> Movements:
    """Return a SKU's newest movements."""
    return cast(Movements, state.get(key_of_movements(sku)) or Movements())


def sales_since(item: Item, movements: Movements, counted_ns: int) -> Sales:
    """Return a SKU's totals for a count at this time."""
    moved = sum(quantity for time_ns, quantity in movements.newest if time_ns > counted_ns)
    is_complete = counted_ns >= movements.after_ns
    return Sales(item.claimed, successor_of(item), item.received + item.returned, moved if is_complete else None)


def with_policy(item: Item, policy: Policy, successor: str = "") -> Item:
    """Return an item with this policy and successor, as a plain `Item` if possible."""
    counts = (item.on_hand, item.reserved, item.received, item.claimed, item.returned, item.adjusted)
    if policy is Policy.DENY and not successor and item.reserved <= item.on_hand:
        return Item(*counts)
    return SpecialItem(*counts, policy, successor)


def recounted(item: Item, on_hand: int) -> Item:
    """Return an item that is adjusted to `on_hand` units."""
    after = msgspec.structs.replace(item, on_hand=on_hand, adjusted=item.adjusted + on_hand - item.on_hand)
    return with_policy(after, policy_of(item), successor_of(item))


def forwarded(item: Item, hops: int = 0) -> tuple[Item, Deliver | None]:
    """Remove a renamed SKU's unreserved units. Return its item, and the message that adds them to the new SKU."""
    surplus = item.on_hand - item.reserved
    if not successor_of(item) or not surplus or policy_of(item) is Policy.UNTRACKED:
        return item, None
    return recounted(item, item.reserved), Deliver(successor_of(item), surplus, hops)


def settled(
    state: Values, lines: Sequence[Line], change: Change, place: PartitionId
) -> tuple[Changes, Sequence[Effect]]:
    """Apply a change to lines. Return the local writes, and the messages to other partitions."""
    writes: Changes = {}
    sent = []
    for line in lines:
        if is_here(line.sku, place):
            key = key_of_item(line.sku)
            item = changed(cast(Item, state[key]), line.quantity, change)
            if isinstance(item, SpecialItem):
                item, delivery = forwarded(item)
                if delivery is not None:
                    sent.append(Send(delivery.sku, delivery))
            writes[key] = item
        else:
            sent.append(Send(line.sku, Settle(line, change)))
    return writes, sent


def totals_of(state: Values, limit: int) -> Totals:
    """Return the total units of all SKUs, and the `limit` SKUs with the fewest available."""
    stored = pinned(state, key_of_item("")).items()
    items = [(item.on_hand - item.reserved, key, item) for key, item in stored if isinstance(item, Item)]
    items = [each for each in items if not successor_of(each[2]) or each[2].reserved]
    counted = [each for each in items if policy_of(each[2]) is not Policy.UNTRACKED and not successor_of(each[2])]
    scarcest = nsmallest(limit, counted, key=lambda each: each[:2])
    return Totals(
        len(items),
        sum(max(item.on_hand, 0) for _, _, item in items),
        sum(item.reserved for _, _, item in items),
        tuple([(name_in(key), available) for available, key, _ in scarcest]),
    )
