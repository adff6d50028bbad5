"""A shard's undecided transactions: those it coordinates, and those it holds money for.

Both are stored in the order in which they began, so the first has the earliest deadline.

Checked by: tests/systems/payments/shards/test_properties.py
"""

from collections.abc import Mapping
from typing import Final

import msgspec
import numpy as np
from numpy.typing import NDArray

from ropewalk.core import PartitionId
from ropewalk.errors import Rejected
from ropewalk.systems.payments.banks.addresses import name_accounts, shards_of, stands_for_shard, to_full
from ropewalk.systems.payments.ledger.layout import Rows
from ropewalk.systems.payments.ledger.ledger import Ledger
from ropewalk.systems.payments.ledger.subledger import Division
from ropewalk.systems.payments.parts import Outgoing
from ropewalk.systems.payments.shards.holds import Holding, Holds
from ropewalk.systems.payments.shards.inter_shard_accounts import standing_account
from ropewalk.systems.payments.shards.limits import Patience
from ropewalk.systems.payments.shards.numbering import Numbering

HOMES: Final = "homes"
"""The name of the snapshot part that stores the original shard count, if shards were added."""


class Transaction(msgspec.Struct):
    """A transaction that this shard coordinates.

    `statuses` are its rows' statuses so far. `peers` maps each participant to the indexes of its rows, and `waiting`
    lists those that have not voted. If `is_whole`, all rows move or none.
    """

    number: int
    subject: str
    is_whole: bool
    deadline_ns: int
    statuses: bytes
    own: Holding
    peers: dict[int, bytes]
    waiting: list[int]


class Promised(msgspec.Struct):
    """A hold for another shard's transaction of `rows` rows, and when to inquire about its outcome.

    No second inquiry is sent while one is outstanding (`is_asked`): messages to a shard that is down are not lost,
    and one every few seconds would fill the outbox.
    """

    rows: int
    holding: Holding
    asks_ns: int
    is_asked: bool = False


class _Saved(msgspec.Struct, frozen=True):
    begun: int
    resolved: int
    between: list[tuple[int, int]]
    own: list[Transaction]
    promised: list[tuple[int, int, Promised]]
    sent: dict[str, int]
    taken: dict[str, int]
    unheard: dict[int, int] = {}


class State:
    """One shard's cross-shard transaction state.

    `begun` numbers the transactions that began here. `sent` and `taken` count messages by log. `unheard` counts each
    other shard's outstanding votes, including those on transactions decided without it.
    """

    def __init__(self, ledger: Ledger, place: PartitionId, *, outgoing: Outgoing, patience: Patience) -> None:
        self.ledger = ledger
        self.place = place
        self.outgoing = outgoing
        self.patience = patience
        self.holds = Holds(ledger, place)
        self.begun = 0
        self.own: dict[int, Transaction] = {}
        self.promised: dict[tuple[int, int], Promised] = {}
        self.sent: dict[str, int] = {}
        self.taken: dict[str, int] = {}
        self.unheard: dict[int, int] = {}
        self.numbering = Numbering()

    def is_silent(self, peer: int) -> bool:
        """Return True if a shard has too many votes outstanding. More requests would fill the outbox."""
        return self.unheard.get(peer, 0) >= self.patience.undecided_max

    def take_share(self, whole: State) -> None:
        """Copy this shard's accounts from a shard that is being split.

        Raises Rejected if that shard has undecided transactions.
        """
        if whole.own or whole.promised:
            raise Rejected(
                f"{whole.place.log_name} has transfers to other shards that are not decided. Start the service as it "
                "is, wait some seconds, and try again with a new backup."
            )
        parent, place = whole.place, self.place

        def part_of(high: NDArray[np.uint64]) -> NDArray[np.int64]:
            return np.where(stands_for_shard(high), -1, shards_of(to_full(high, parent), place))

        def named(rows: Rows) -> Rows:
            return rows if place.partition == parent.partition else name_accounts(rows, parent)

        standing = self.ledger.take_share(whole.ledger, Division(place.partition, part_of, named, standing_account))
        self.holds.between.load(standing)
        # Numbers of both go on, so that no id is given twice.
        self.begun, self.holds.resolved = whole.begun, whole.holds.resolved
        keeps_all_accounts = np.isin(part_of(whole.ledger.accounts["id_high"]), (-1, place.partition)).all()
        if place.partition != parent.partition:
            self.numbering = Numbering(self.ledger.transfer_count)
        elif keeps_all_accounts:
            self.numbering = whole.numbering
        else:
            last = whole.ledger.transfer_count + whole.numbering.offset
            self.numbering = Numbering(self.ledger.transfer_count, oldest=last + 1)

    def save(self) -> dict[str, bytes]:
        """Return a snapshot, without the ledger."""
        promised = [(shard, number, each) for (shard, number), each in self.promised.items()]
        saved = _Saved(
            self.begun, self.holds.resolved, self.holds.between.save(), list(self.own.values()), promised,
            self.sent, self.taken, self.unheard,
        )  # fmt: skip
        # Only of a service that has grown, so that what others save stays as it was.
        grown = {HOMES: str(self.place.homes).encode()} if self.place.homes else {}
        if self.numbering != Numbering():
            grown["numbering"] = msgspec.msgpack.encode(self.numbering)
        return {"transactions": msgspec.msgpack.encode(saved), **grown}

    def load(self, parts: Mapping[str, bytes | memoryview]) -> None:
        """Restore from a snapshot. The ledger must be loaded first."""
        saved = msgspec.msgpack.decode(parts["transactions"], type=_Saved)
        self.begun, self.holds.resolved = saved.begun, saved.resolved
        self.holds.between.load(saved.between)
        self.own = {transaction.number: transaction for transaction in saved.own}
        self.promised = {(shard, number): each for shard, number, each in saved.promised}
        self.sent, self.taken, self.unheard = dict(saved.sent), dict(saved.taken), dict(saved.unheard)
        self.numbering = Numbering()
        if "numbering" in parts:
            self.numbering = msgspec.msgpack.decode(parts["numbering"], type=Numbering)
