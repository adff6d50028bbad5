"""A transaction workload: accounts in some partitions, and their coordinator in others.

At every consistent cut, the balances plus the holds of committed transactions equal the opening total. At rest
nothing is held, and every transaction has ended.

Checked by: tests/testing/test_processes.py, tests/coordination/transactions/test_service.py
"""

from collections.abc import Iterator, Mapping, Sequence
from itertools import permutations
from random import Random
from typing import Annotated, Final

import msgspec

from ropewalk.coordination.transactions.limits import TRANSACTION_TIMEOUT_S
from ropewalk.coordination.transactions.messages import HELD, GetTransaction, ListTransactions, Part
from ropewalk.coordination.transactions.service import with_transactions
from ropewalk.coordination.two_phase_commit import Decision
from ropewalk.core.codec import encode_value
from ropewalk.core.keyed import Applied, Entry
from ropewalk.core.machine import Machine, Request
from ropewalk.core.partitioning import PartitionId
from ropewalk.errors import invariant
from ropewalk.runtime.service.service import Service
from ropewalk.storage.ports.segment_store import SegmentStore
from ropewalk.testing.workload import Asked, Cut

ACCOUNTS: Final = tuple(f"account-{number}" for number in range(5))
OPENING_BALANCE: Final = 10
IDS: Final = 60
TIMEOUT_S: Final = 1

_MOVES: Final = list(permutations(ACCOUNTS, 2))


class Transfers:
    """The transaction workload. By default accounts have three partitions, and the coordinator two."""

    quiet_s = TIMEOUT_S + 4.0

    def __init__(self, partitions: int = 3, *, coordinators: int = 2) -> None:
        self.service = bank(partitions, coordinators=coordinators, timeout_s=TIMEOUT_S)
        self._coordinator = self.service.followers[0].service
        self._services = {each.name: each for each in (self.service, self._coordinator)}
        self.places: Sequence[PartitionId] = [place for each in self._services.values() for place in each.places]

    def machine(self, shelf: SegmentStore, place: PartitionId) -> Machine:
        return self._services[place.service].machine(shelf, place)

    def opening(self) -> Sequence[Asked]:
        deposits = {name: encode_value(Deposit(name, OPENING_BALANCE)) for name in ACCOUNTS}
        return [
            (self.service.log_of(name), Request(name.encode().ljust(16), paid)) for name, paid in deposits.items()
        ]

    def request(self, random: Random) -> Asked:
        number = random.randrange(IDS)
        source, target = _MOVES[number % len(_MOVES)]
        move = Move(f"move-{number}", source, target, 1 + number % 6)
        return self._coordinator.log_of(move.id), Request(random.randbytes(16), encode_value(move))

    def query(self, random: Random) -> tuple[str, bytes]:
        account = random.choice(ACCOUNTS)
        return self.service.log_of(account), encode_value(account)

    def judge(self, _: PartitionId) -> None:
        return None

    def check(self, cut: Cut) -> None:
        read, bank_of, decider_of = cut.read, self.service.log_of, self._coordinator.log_of
        accounts = [account for name in ACCOUNTS if (account := read(bank_of(name), name)) is not None]
        held = [(id_, amount) for account in accounts for id_, amount in account["held"].items()]
        decided = {id_: read(decider_of(id_), GetTransaction(id_))["decision"] for id_, _ in held}
        coming = sum(amount for id_, amount in held if decided[id_] == Decision.COMMITTED)
        total = sum(account["balance"] for account in accounts) + coming
        invariant(total == OPENING_BALANCE * len(accounts), "no transaction is half done", total=total, held=held)
        if cut.is_at_rest:
            query = ListTransactions()
            still_open = [each for place in self._coordinator.places for each in read(place.log_name, query)]
            invariant(not still_open and not held, "at rest all have ended", open=still_open, held=held)


class TransfersOnNodes:
    """The transaction workload for whole nodes. Queries look a transfer up at its coordinator."""

    def __init__(self, partitions: int, *, coordinators: int) -> None:
        self._transfers = Transfers(partitions, coordinators=coordinators)
        self.service = self._transfers.service

    def opening(self) -> Sequence[Asked]:
        return self._transfers.opening()

    def requests(self, random: Random) -> Iterator[Asked]:
        while True:
            yield self._transfers.request(random)

    def query(self, asked: Asked) -> bytes:
        return encode_value(GetTransaction(msgspec.msgpack.decode(asked[1].command, type=Move).id))

    def check(self, cut: Cut) -> None:
        self._transfers.check(cut)


# A bank whose accounts are in several partitions, and whose transfers are transactions.

Amount = Annotated[int, msgspec.Meta(ge=0, le=1_000_000)]


class Account(msgspec.Struct, frozen=True):
    """A bank account. `held` has the amounts that undecided transactions will add or take, by their ids."""

    balance: int = 0
    held: Mapping[str, int] = {}

    @property
    def available(self) -> int:
        """The balance less the amounts held for debits."""
        return self.balance + sum(min(amount, 0) for amount in self.held.values())


class Deposit(msgspec.Struct, frozen=True, tag=True):
    """Deposit an amount into an account."""

    account: str
    amount: Amount


class Hold(msgspec.Struct, frozen=True, tag=True):
    """Reserve an amount for a transaction: negative for a debit, positive for a credit."""

    account: str
    id: str
    amount: int


class Commit(msgspec.Struct, frozen=True, tag=True):
    """Apply a transaction's held amount to the balance."""

    account: str
    id: str


class Abort(msgspec.Struct, frozen=True, tag=True):
    """Release a transaction's hold."""

    account: str
    id: str


class Move(msgspec.Struct, frozen=True, tag=True):
    """A client's transfer between two accounts."""

    id: str
    source: str
    target: str
    amount: Amount


def apply(accounts: Mapping[str, Account], entry: Entry[Deposit | Hold | Commit | Abort]) -> Applied[Account]:
    """Apply a command to an account. A commit or abort without a hold stops the partition."""
    command = entry.command
    account = accounts.get(command.account, Account())
    held = dict(account.held)
    match command:
        case Deposit(name, amount):
            return Applied("deposited", {name: Account(account.balance + amount, held)})
        case Hold(name, id_, amount):
            invariant(id_ not in held, "a transaction holds a key once", id=id_)
            if account.available + amount < 0:
                return Applied("insufficient_funds")
            return Applied(HELD, {name: Account(account.balance, held | {id_: amount})})
        case Commit(name, id_):
            return Applied("done", {name: Account(account.balance + held.pop(id_), held)})
        case Abort(name, id_):
            held.pop(id_)
            return Applied("done", {name: Account(account.balance, held)})


def parts(move: Move) -> Sequence[Part]:
    """Return a transfer's transaction parts, one per account."""
    return [
        Part(name, Hold(name, move.id, amount), Commit(name, move.id), Abort(name, move.id))
        for name, amount in ((move.source, -move.amount), (move.target, move.amount))
    ]


def bank(partitions: int, *, coordinators: int | None = None, timeout_s: int = TRANSACTION_TIMEOUT_S) -> Service:
    """Return the bank service with its transaction coordinator."""
    accounts = Service.keyed(
        "bank",
        commands=Deposit,
        messages=Hold | Commit | Abort,
        value=Account,
        reply=str,
        apply=apply,
        held_by=lambda account: account.held,
        key=lambda command: command.account,
        partitions=partitions,
    )
    return with_transactions(accounts, commands=Move, parts=parts, partitions=coordinators, timeout_s=timeout_s)
