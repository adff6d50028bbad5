"""The commands, queries and replies of stock.

    Supply("ROSES", 20)                             a new SKU with 20 units
    Reserve("co-1", (Line("ROSES", 2),), ttl_s=600) 2 are held for ten minutes
    Claim("co-1")                                   they are sold

Checked by: tests/systems/commerce/stock/test_stories.py
"""

from enum import StrEnum
from typing import Final

import msgspec

from ropewalk import Replied
from ropewalk.core import Refused


class Line(msgspec.Struct, frozen=True, forbid_unknown_fields=True, gc=False):
    """A quantity of one SKU."""

    sku: str
    quantity: int


class ReservationState(StrEnum):
    """The state of a reservation: reserved, and then exactly one of claimed, released and expired.

    Before that it is pending, while its lines are requested from their partitions.
    """

    PENDING = "pending"
    RESERVED = "reserved"
    CLAIMED = "claimed"
    RELEASED = "released"
    EXPIRED = "expired"


State = ReservationState


class Kind(StrEnum):
    """The kind of a movement. Units that are received and returned are added; an adjustment may be negative."""

    RECEIVE = "receive"
    RETURN = "return"
    ADJUST = "adjust"


class Policy(StrEnum):
    """What happens when a SKU runs out: sales stop, or continue below zero. An untracked SKU is not counted."""

    DENY = "deny"
    CONTINUE = "continue"
    UNTRACKED = "untracked"


RULES: Final = 6
"""The machine's version.

Version 2 has policies, renames and stocktakes, 3 has `NoteOwed`, and 4 keeps sales. Version 5 keeps the times of
movements, and publishes `AVAILABILITY`. From version 6, restored reservations don't expire while they are held.
"""

AVAILABILITY: Final = "availability"
"""The kind and subject of the event that maps SKUs to whether they can be bought, when that changes."""

HAS_POLICIES: Final = 2
KEEPS_SALES: Final = 4
HAS_HISTORY: Final = 5
WAITS_FOR_RESUME: Final = 6

TTL_DEFAULT_S: Final = 600


class Reserve(msgspec.Struct, frozen=True, tag=True, gc=False):
    """Hold all lines for `ttl_s` seconds, or none. Sending the same id again returns the existing reservation."""

    id: str
    lines: tuple[Line, ...]
    ttl_s: int = TTL_DEFAULT_S


class Claim(msgspec.Struct, frozen=True, tag=True, gc=False):
    """Claim a reservation: its units are sold, and leave the stock."""

    id: str


class Release(msgspec.Struct, frozen=True, tag=True, gc=False):
    """Release a reservation: its units are available again."""

    id: str


class Restock(msgspec.Struct, frozen=True, tag=True, gc=False):
    """Return a claimed reservation's units to stock, at most once. The reservation stays claimed."""

    id: str


class PutBack(msgspec.Struct, frozen=True, tag=True, gc=False):
    """Return some of a claimed reservation's units to stock. The sender keeps count of what it has returned."""

    id: str
    lines: tuple[Line, ...]


class Move(msgspec.Struct, frozen=True, tag=True, gc=False):
    """Change how many units of a SKU are on hand."""

    sku: str
    kind: Kind
    quantity: int
    reason: str = ""


class Supply(msgspec.Struct, frozen=True, tag=True, gc=False):
    """Start stocking a SKU with this quantity. Nothing changes if the SKU already exists."""

    sku: str
    quantity: int


class SupplyAll(msgspec.Struct, frozen=True, tag=True, gc=False, omit_defaults=True):
    """Start stocking many SKUs of one partition. `units` has each SKU's quantity. Existing SKUs keep their units.

    If `policies` is given, each SKU gets its policy from there, or else `Policy.DENY`.
    """

    units: dict[str, int]
    policies: dict[str, Policy] | None = None


class RenameAll(msgspec.Struct, frozen=True, tag=True, gc=False):
    """Move the units of SKUs of one partition to their `successors`, which must exist. A repeat changes nothing.

    Reserved units follow when they are released, and sold ones when they are restocked.
    """

    successors: dict[str, str]


class CountAll(msgspec.Struct, frozen=True, tag=True, gc=False):
    """Set the units on hand of many SKUs of one partition. A SKU that is never oversold keeps its reserved units."""

    units: dict[str, int]


class Owed(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A SKU's sold but unsent units, as of when `claimed` units had been sold in all. Later sales add to them.

    `moved` are the units that came in between the count and then, when `inflow` had been received and returned.
    """

    units: int
    claimed: int
    inflow: int | None = None
    moved: int = 0


class Sales(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A SKU's totals, as in `Owed`. `moved` is None if its movements since the count are no longer all kept."""

    claimed: int
    successor: str
    inflow: int | None = None
    moved: int | None = 0


class NoteOwed(msgspec.Struct, frozen=True, tag=True, gc=False):
    """Give the units that the next `CountAll` in the same record subtracts from its counts.

    They are not part of that command, because a retry of it must be equal although orders have changed.
    """

    owed: dict[str, Owed]


class GetSales(msgspec.Struct, frozen=True, tag=True, gc=False):
    """Get the units ever claimed, and the successor if it was renamed, of many SKUs of one partition.

    With the time of a count, the answer has whole `Sales`.
    """

    skus: list[str]
    counted_ns: int | None = None


class ListAvailability(msgspec.Struct, frozen=True, tag=True, gc=False):
    """Map a page of a partition's SKUs, after the SKU `after`, to whether they can be bought."""

    after: str
    limit: int


class Deliver(msgspec.Struct, frozen=True, tag=True, gc=False):
    """Add the units of a renamed SKU to its successor `sku`. `hops` counts how often they have been forwarded."""

    sku: str
    quantity: int
    hops: int = 0


class Preview(msgspec.Struct, frozen=True, tag=True, gc=False):
    """Get the reply that a command would have, without applying it."""

    command: SupplyAll | CountAll
    owed: dict[str, Owed] = {}


class Wake(msgspec.Struct, frozen=True, tag=True, gc=False):
    """A timer that expires a reservation, and later deletes it."""

    id: str


class Forget(msgspec.Struct, frozen=True, tag=True, gc=False):
    """A timer that deletes the stored reason why a reservation was refused."""

    id: str


HELD: Final = "held"
"""The reply to `Take` if the units are held. Any other reply is a refusal."""


class Take(msgspec.Struct, frozen=True, tag=True, gc=False):
    """Hold the units of one line, for a reservation that another partition coordinates."""

    line: Line

    @property
    def sku(self) -> str:
        """The SKU that routes this message to its partition."""
        return self.line.sku


class Change(StrEnum):
    """A change to a SKU's units: reserve (hold), sell, release (free), or return after a sale (put back)."""

    HOLD = "hold"
    SELL = "sell"
    FREE = "free"
    PUT_BACK = "put_back"


class Settle(msgspec.Struct, frozen=True, tag=True, gc=False):
    """Apply the coordinating partition's decision to the units of one reservation line."""

    line: Line
    change: Change

    @property
    def sku(self) -> str:
        """The SKU that routes this message to its partition."""
        return self.line.sku


class GetStock(msgspec.Struct, frozen=True, tag=True, gc=False):
    """Get a SKU's stock levels."""

    sku: str


class GetReservation(msgspec.Struct, frozen=True, tag=True, gc=False):
    """Get a reservation, or the refusal of one that spanned several partitions."""

    id: str


class GetTotals(msgspec.Struct, frozen=True, tag=True, gc=False):
    """Get one partition's total units, and the `limit` SKUs with the fewest available."""

    limit: int


class Totals(msgspec.Struct, frozen=True, gc=False):
    """A partition's SKU and unit totals, and its scarcest SKUs with their available units."""

    skus: int
    on_hand: int
    reserved: int
    scarcest: tuple[tuple[str, int], ...]


class Stock(msgspec.Struct, frozen=True, tag=True, gc=False, omit_defaults=True):
    """A SKU's stock levels: the units on hand, and how many of them are reserved and available."""

    sku: str
    on_hand: int
    reserved: int
    available: int
    policy: Policy = Policy.DENY


class Supplied(msgspec.Struct, frozen=True, tag=True, gc=False, omit_defaults=True):
    """The reply to `SupplyAll`: how many SKUs were new.

    With policies, `differing` lists the existing SKUs that have another quantity available than the command's, and
    `switched` those whose policy has changed.
    """

    new: int
    differing: tuple[str, ...] = ()
    switched: tuple[str, ...] = ()


class Recount(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A SKU's units on hand before and after a stocktake. `problem` says why its count was not applied in full."""

    sku: str
    before: int
    after: int
    problem: str = ""


class Counted(msgspec.Struct, frozen=True, tag=True, gc=False):
    """The reply to `CountAll`: the SKUs whose count differed from the stock, and those that are not tracked."""

    recounts: list[Recount]
    untracked: list[str]


class Reservation(msgspec.Struct, frozen=True, tag=True, gc=False):
    """A reservation: its state, its lines, and when it expires."""

    id: str
    state: State
    lines: tuple[Line, ...]
    expires_ns: int


Command = Reserve | Claim | Release | Restock | Move | Supply | SupplyAll | RenameAll | CountAll | NoteOwed
Message = Wake | Forget | Take | Settle | PutBack | Deliver | Replied
Query = GetStock | GetReservation | GetTotals | Preview | GetSales | ListAvailability
Answer = Stock | Supplied | Counted | Reservation | Refused
