"""The stock machine: the units of each SKU, and reservations that hold some until they expire.

    Reserve ──► reserved ──► claimed    by Claim: the units leave the stock
                         ──► released   by Release
                         ──► expired    when its time is over

SKUs and reservations are partitioned by name. If all lines of a reservation are on its own partition, one record does
everything. Otherwise that partition requests each line, and decides by the table in `coordination.two_phase_commit`
when all have replied (`two_phase_commit`).

Pure:       no I/O, clock or randomness.
Promise:    0 ≤ reserved ≤ on_hand, unless the SKU's policy allowed more; all lines of a reservation are held or none;
            it ends once. A command costs the same however many reservations are open.
Checked by: tests/systems/commerce/stock/test_stories.py, test_partitions.py, test_cost.py,
            ropewalk.systems.commerce.workloads.stock
"""

from collections.abc import Sequence
from itertools import islice
from typing import Final, cast

import msgspec

from ropewalk import Applied, At, Entry, Publish, Replied
from ropewalk.core import Effect, PartitionId, Refused, deadline_time_ns, items_with_prefix
from ropewalk.errors import invariant
from ropewalk.systems.commerce.stock import messages
from ropewalk.systems.commerce.stock.bulk import bad_quantity, count_all, deliver, new_item, rename_all, supply_all
from ropewalk.systems.commerce.stock.limits import (
    CLAIMED_KEPT_S,
    ENDED_KEPT_S,
    ID_CHARS_MAX,
    LINES_MAX,
    MOVEMENTS_KEPT,
    TTL_MAX_S,
    UNITS_MAX,
)
from ropewalk.systems.commerce.stock.messages import Change, Kind, Line, Policy, State
from ropewalk.systems.commerce.stock.state import (
    OWED_KEY,
    Changes,
    Hold,
    Item,
    Movements,
    OwedNote,
    SpecialItem,
    Value,
    Values,
    changed,
    hold_of,
    is_available,
    is_here,
    key_of_hold,
    key_of_item,
    key_of_movements,
    movements_of,
    name_in,
    policy_of,
    reservation,
    sales_since,
    settled,
    successor_of,
    totals_of,
)
from ropewalk.systems.commerce.stock.two_phase_commit import expired, forget, gather, refusal_of, voted

_S: Final = 10**9

_CLAIMED_KEPT_BEFORE_S: Final = 100 * 86_400
"""How long a claimed reservation was retained before version 4."""

_RESERVED: Final = State.RESERVED
_HOLD: Final = Change.HOLD
"""Aliases for the path of every reservation, since looking up an enum's member is slow."""


def apply(state: Values, entry: Entry[messages.Command | messages.Message], *, place: PartitionId) -> Applied[Value]:
    """Apply one command, and publish which SKUs it has sold out or made available again."""
    applied = _apply(state, entry, place)
    crossed = {}
    for key, item in applied.writes.items():
        if isinstance(item, Item):
            before = state.get(key)
            if is_available(item) != (not isinstance(before, Item) or is_available(before)):
                crossed[name_in(key)] = is_available(item)
    if not crossed or entry.version < messages.HAS_HISTORY:
        return applied
    event = Publish(messages.AVAILABILITY, messages.AVAILABILITY, crossed)
    return Applied(applied.reply, applied.writes, (*applied.effects, event))


def _apply(state: Values, entry: Entry[messages.Command | messages.Message], place: PartitionId) -> Applied[Value]:
    command = entry.command
    match command:
        case messages.Reserve():
            return _reserve(state, command, entry, place)
        case messages.Claim(id_):
            return _end(state, id_, State.CLAIMED, _deadline_time_ns(entry), place)
        case messages.Release(id_):
            return _end(state, id_, State.RELEASED, _deadline_time_ns(entry), place)
        case messages.Wake(id_):
            return _wake(state, id_, entry.time_ns, place, entry.version)
        case messages.Forget(id_):
            return forget(state, id_, entry.time_ns)
        case messages.Restock(id_):
            return _restock(state, id_, place)
        case messages.PutBack(id_, lines):
            return _restock(state, id_, place, lines)
        case messages.Move():
            moved = _move(state, command)
            if not moved.writes or entry.version < messages.HAS_HISTORY:
                return moved
            return Applied(moved.reply, {**moved.writes, **_noted(state, command, entry.time_ns)})
        case messages.Supply(sku, quantity):
            return _supply(state, sku, quantity)
        case messages.SupplyAll(units, policies):
            return supply_all(state, units, policies if entry.version >= messages.HAS_POLICIES else None)
        case messages.Take(line):
            item = _with(state, line)
            return (
                Applied(item) if isinstance(item, Refused) else Applied(messages.HELD, {key_of_item(line.sku): item})
            )
        case messages.Settle(line, change):
            return Applied(None, *settled(state, [line], change, place))
        case Replied(tag, reply):
            return voted(state, tag, reply)
        case messages.RenameAll(successors):
            return rename_all(state, successors, place)
        case messages.Deliver():
            return deliver(state, command)
        case messages.CountAll(units):
            note = state.get(OWED_KEY)
            if not isinstance(note, OwedNote):
                return count_all(state, units, {})
            noted = note.owed if note.position == entry.position else {}
            counted = count_all(state, units, {sku: messages.Owed(*row) for sku, row in noted.items()})
            return Applied(counted.reply, {**counted.writes, OWED_KEY: None})
        case messages.NoteOwed(owed):
            # Earlier versions stored two numbers for a SKU, and a replay must store the same bytes.
            width = None if entry.version >= messages.HAS_HISTORY else 2
            rows = {sku: msgspec.structs.astuple(owed[sku])[:width] for sku in sorted(owed)}
            return Applied(messages.Counted([], []), {OWED_KEY: OwedNote(entry.position, rows)})


def answer(state: Values, query: messages.Query) -> object:
    """Run one query. Return None if there is no such SKU or reservation."""
    match query:
        case messages.GetStock(sku):
            item = state.get(key_of_item(sku))
            return _stock(sku, item) if isinstance(item, Item) else None
        case messages.GetTotals(limit):
            return totals_of(state, limit)
        case messages.GetReservation(id_):
            hold = hold_of(state, id_)
            if hold is None or hold.state is State.PENDING:
                return refusal_of(state, id_) or (hold and reservation(id_, hold))
            return reservation(id_, hold)
        case messages.GetSales(skus, counted_ns):
            items = {sku: each for sku in skus if isinstance(each := state.get(key_of_item(sku)), Item)}
            if counted_ns is None:
                return {sku: (each.claimed, successor_of(each)) for sku, each in items.items()}
            return {sku: sales_since(each, movements_of(state, sku), counted_ns) for sku, each in items.items()}
        case messages.ListAvailability(after, limit):
            stored = islice(items_with_prefix(state, key_of_item(""), after=key_of_item(after)), limit)
            return {name_in(key): is_available(cast(Item, each)) for key, each in stored}
        case messages.Preview(command, owed):
            if isinstance(command, messages.CountAll):
                return count_all(state, command.units, owed).reply
            return supply_all(state, command.units, command.policies).reply


def check(state: Values, *, place: PartitionId) -> None:
    """Raise Bug unless every SKU's counts are consistent."""
    held: dict[str, int] = {}
    for hold in state.values():
        if isinstance(hold, Hold) and hold.state is State.RESERVED:
            for line in hold.lines:
                held[line.sku] = held.get(line.sku, 0) + line.quantity
    for key, item in state.items():
        if isinstance(item, Item):
            moved = item.received - item.claimed + item.returned + item.adjusted
            invariant(item.on_hand == moved, "units on hand are those that came and have not left", sku=key[1:])
            is_covered = item.reserved <= item.on_hand or isinstance(item, SpecialItem)
            invariant(item.reserved >= 0 and is_covered, "what is reserved is on hand", sku=key[1:], item=item)
            if place.partitions == 1:
                invariant(item.reserved == held.get(key[1:], 0), "reservations hold what is reserved", sku=key[1:])


def _reserve(
    state: Values, command: messages.Reserve, entry: Entry[messages.Command | messages.Message], place: PartitionId
) -> Applied[Value]:
    id_, lines = command.id, _added_up(command.lines)
    known = hold_of(state, id_)
    if known is not None and known.lines != lines:
        return Applied(Refused("id_used", f"The id {id_!r} belongs to another reservation. Use a new one."))
    if known is not None and known.state is not State.PENDING:
        return Applied(reservation(id_, known))
    if refused := None if known else _unfit(command, lines):
        return Applied(refused)
    expires_ns = entry.time_ns + command.ttl_s * _S
    if place.partitions > 1 and not all(is_here(line.sku, place) for line in lines):
        return gather(state, id_, Hold(State.PENDING, lines, expires_ns), entry)
    hold = Hold(_RESERVED, lines, expires_ns)
    writes: Changes = {}
    for line in lines:
        item = _with(state, line)
        if isinstance(item, Refused):
            return Applied(item)
        writes[key_of_item(line.sku)] = item
    writes[key_of_hold(id_)] = hold
    return Applied(reservation(id_, hold), writes, (At(expires_ns, messages.Wake(id_)),))


def _with(state: Values, line: Line) -> Item | Refused:
    """Return a SKU's stock with the line's quantity reserved, or a refusal if it is unknown or out of stock."""
    item = state.get(key_of_item(line.sku))
    if not isinstance(item, Item):
        return _unknown(line.sku)
    left = item.on_hand - item.reserved
    if line.quantity > left and (policy_of(item) is Policy.DENY or successor_of(item)):
        if successor_of(item):
            return _renamed(line.sku, item)
        return Refused("out_of_stock", f"Of {line.sku!r}, {line.quantity} were asked for and {left} are available.")
    return changed(item, line.quantity, _HOLD)


def _deadline_time_ns(entry: Entry[messages.Command | messages.Message]) -> int:
    return deadline_time_ns(entry.restores if entry.version >= messages.WAITS_FOR_RESUME else (), entry.time_ns)


def _end(state: Values, id_: str, wanted: State, now_ns: int, place: PartitionId) -> Applied[Value]:
    """Claim or release a reservation."""
    hold = hold_of(state, id_)
    if hold is None:
        return Applied(Refused("unknown_reservation", f"There is no reservation {id_!r}."))
    if hold.state is State.PENDING:
        return Applied(Refused("pending", f"Reservation {id_!r} is not decided yet. Try again."))
    writes: Changes = {}
    sent: Sequence[Effect] = ()
    if hold.state is State.RESERVED:
        # Its timer may fire later than that, if many are due at once.
        end = wanted if now_ns < hold.expires_ns else State.EXPIRED
        hold, writes, sent = _ended(state, id_, hold, end, place)
    if hold.state is wanted:
        return Applied(reservation(id_, hold), writes, sent)
    refused = Refused(hold.state, f"Reservation {id_!r} is {hold.state}, so it can't be {wanted}.")
    return Applied(refused, writes, sent)


def _restock(state: Values, id_: str, place: PartitionId, some: Sequence[Line] = ()) -> Applied[Value]:
    """Return a claimed reservation's units to stock, at most once, or only `some` of them."""
    hold = hold_of(state, id_)
    if hold is None:
        return Applied(Refused("unknown_reservation", f"There is no reservation {id_!r}."))
    if hold.state is not State.CLAIMED:
        return Applied(Refused(hold.state, f"Reservation {id_!r} is {hold.state}. Only a claimed one is restocked."))
    if hold.is_restocked:
        return Applied(reservation(id_, hold))
    if some:
        skus = {line.sku for line in hold.lines}
        if any(line.sku not in skus for line in some):
            return Applied(Refused("bad_lines", f"Reservation {id_!r} does not have all these SKUs."))
        return Applied(reservation(id_, hold), *settled(state, some, Change.PUT_BACK, place))
    restocked = Hold(hold.state, hold.lines, hold.expires_ns, is_restocked=True)
    writes, sent = settled(state, hold.lines, Change.PUT_BACK, place)
    return Applied(reservation(id_, restocked), {**writes, key_of_hold(id_): restocked}, sent)


def _wake(state: Values, id_: str, now_ns: int, place: PartitionId, version: int) -> Applied[Value]:
    """Expire a reservation that is due, or delete one whose retention is over."""
    hold = hold_of(state, id_)
    if hold is None or now_ns < hold.expires_ns:
        # Its id was used again: that one has a timer of its own.
        return Applied(None)
    if hold.state is State.PENDING:
        return expired(state, id_, now_ns)
    claimed_kept_s = CLAIMED_KEPT_S if version >= messages.KEEPS_SALES else _CLAIMED_KEPT_BEFORE_S
    forget_ns = hold.expires_ns + (claimed_kept_s if hold.state is State.CLAIMED else ENDED_KEPT_S) * _S
    if hold.state is State.RESERVED:
        _, writes, sent = _ended(state, id_, hold, State.EXPIRED, place)
        return Applied(None, writes, (*sent, At(forget_ns, messages.Wake(id_))))
    if now_ns < forget_ns:
        return Applied(None, {}, (At(forget_ns, messages.Wake(id_)),))
    return Applied(None, {key_of_hold(id_): None})


def _ended(
    state: Values, id_: str, hold: Hold, end: State, place: PartitionId
) -> tuple[Hold, Changes, Sequence[Effect]]:
    """End a reservation in the state `end`. Return it with the resulting writes and messages."""
    ended = Hold(end, hold.lines, hold.expires_ns)
    writes, sent = settled(state, hold.lines, Change.SELL if end is State.CLAIMED else Change.FREE, place)
    writes[key_of_hold(id_)] = ended
    return ended, writes, sent


def _move(state: Values, command: messages.Move) -> Applied[Value]:
    sku, kind, quantity, _ = msgspec.structs.astuple(command)
    item = state.get(key_of_item(sku))
    if not isinstance(item, Item):
        return Applied(_unknown(sku))
    if successor_of(item):
        return Applied(_renamed(sku, item))
    if policy_of(item) is Policy.UNTRACKED:
        return Applied(Refused("untracked", f"{sku!r} is not counted. Import it with an inventory tracker first."))
    if kind is Kind.ADJUST:
        if not 1 <= abs(quantity) <= UNITS_MAX:
            return Applied(bad_quantity(sku, quantity, f"{-UNITS_MAX} to {UNITS_MAX}, but not 0"))
    elif not 1 <= quantity <= UNITS_MAX:
        return Applied(bad_quantity(sku, quantity, f"1 to {UNITS_MAX}"))
    on_hand = item.on_hand + quantity
    if on_hand < item.reserved and quantity < 0 and policy_of(item) is Policy.DENY:
        there = f"{sku!r} has {item.on_hand} units on hand, and {item.reserved} of them are reserved."
        left = item.on_hand - item.reserved
        return Applied(Refused("reserved", f"{there} An adjustment can take away {left}, not {-quantity}."))
    if abs(on_hand) > UNITS_MAX:
        return Applied(bad_quantity(sku, on_hand, f"at most {UNITS_MAX} on hand"))
    total = {Kind.RECEIVE: "received", Kind.RETURN: "returned", Kind.ADJUST: "adjusted"}[kind]
    moved = msgspec.structs.replace(item, on_hand=on_hand, **{total: getattr(item, total) + quantity})
    return Applied(_stock(sku, moved), {key_of_item(sku): moved})


def _noted(state: Values, command: messages.Move, time_ns: int) -> Changes:
    before = movements_of(state, command.sku)
    newest = (*before.newest, (time_ns, command.quantity))
    after_ns = newest[0][0] if len(newest) > MOVEMENTS_KEPT else before.after_ns
    return {key_of_movements(command.sku): Movements(newest[-MOVEMENTS_KEPT:], after_ns)}


def _supply(state: Values, sku: str, quantity: int) -> Applied[Value]:
    known = state.get(key_of_item(sku))
    if isinstance(known, Item):
        return Applied(_stock(sku, known))
    item = new_item(sku, quantity)
    return Applied(item) if isinstance(item, Refused) else Applied(_stock(sku, item), {key_of_item(sku): item})


def _unfit(command: messages.Reserve, lines: Sequence[Line]) -> Refused | None:
    """Return a refusal if the reservation request is invalid, else None."""
    if not 1 <= len(command.id) <= ID_CHARS_MAX:
        return Refused("bad_id", f"A reservation's id has 1 to {ID_CHARS_MAX} characters, not {len(command.id)}.")
    if not 1 <= len(lines) <= LINES_MAX:
        return Refused("bad_lines", f"A reservation has 1 to {LINES_MAX} lines, not {len(lines)}.")
    if not 1 <= command.ttl_s <= TTL_MAX_S:
        return Refused("bad_ttl", f"Invalid ttl_s {command.ttl_s}. Use 1 to {TTL_MAX_S} seconds.")
    for line in command.lines:
        if not 1 <= line.quantity <= UNITS_MAX:
            return bad_quantity(line.sku, line.quantity, f"1 to {UNITS_MAX}")
    return None


def _added_up(lines: tuple[Line, ...]) -> tuple[Line, ...]:
    """Merge the lines into one per SKU."""
    if len(lines) == 1:
        return lines
    units: dict[str, int] = {}
    for line in lines:
        units[line.sku] = units.get(line.sku, 0) + line.quantity
    return lines if len(units) == len(lines) else tuple(Line(sku, quantity) for sku, quantity in units.items())


def _unknown(sku: str) -> Refused:
    return Refused("unknown_sku", f"There is no SKU {sku!r}. Import its product first.")


def _renamed(sku: str, item: Item) -> Refused:
    return Refused("unknown_sku", f"The SKU {sku!r} was changed to {successor_of(item)!r}. Use that one.")


def _stock(sku: str, item: Item) -> messages.Stock:
    policy = Policy.DENY if successor_of(item) else policy_of(item)
    available = 0 if policy_of(item) is Policy.UNTRACKED else item.on_hand - item.reserved
    return messages.Stock(sku, item.on_hand, item.reserved, available, policy)
