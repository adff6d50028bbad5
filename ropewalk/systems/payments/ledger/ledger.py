"""The ledger: accounts, transfers and their state.

    encoded command ──► Ledger.apply ──► Ledger.create_transfers ──► create.create_all (compiled)

Consecutive commands that create transfers are applied as one batch, since the call dominates the cost of a small one.
Each remains a separate request: no linked chain crosses into the next, and its reply is the same as if it had come
alone.

Accounts are in memory. Transfers stay in memory until they fill a segment, which goes to the segment store with an
index by id and one by account. The indexes are merged incrementally with each batch. So memory does not grow with the
number of transfers, and no call takes long.

Promise:    the rules are TigerBeetle's (`statuses`, `layout`); a transfer id is used at most once, for ever; the same
            calls give the same results, the same digest and the same blobs in any process.
Not given:  durability: the partition's log and snapshots give that.
Checked by: tests/systems/payments/ledger/test_properties.py, test_machine.py, test_segments.py, test_expiry.py
"""

from collections.abc import Mapping, Sequence
from itertools import groupby, pairwise
from typing import Final

import numpy as np
from numpy.typing import NDArray

from ropewalk.core import Restore, Saved, checksum, deadline_time_ns, encode_value
from ropewalk.errors import Rejected, invariant
from ropewalk.storage import SegmentStore
from ropewalk.systems.payments.ledger import queries
from ropewalk.systems.payments.ledger.accounts import Accounts
from ropewalk.systems.payments.ledger.audit import check_accounts
from ropewalk.systems.payments.ledger.commands import COMMANDS, QUERIES, Operation, decode, operation_of
from ropewalk.systems.payments.ledger.create import create_all
from ropewalk.systems.payments.ledger.expiry import Expiries, expire_all
from ropewalk.systems.payments.ledger.guards import NOBODY, Guards
from ropewalk.systems.payments.ledger.layout import (
    ACCOUNT,
    RESULT,
    TRANSFER,
    AccountFlags,
    Rows,
    TransferFlags,
    read_only,
)
from ropewalk.systems.payments.ledger.limits import EXPIRED_MAX, PIECE_ENTRIES, SEGMENT_ROWS
from ropewalk.systems.payments.ledger.memtable import ENTRIES, FIRST_ROW, ROWS, STATE_SHIFT
from ropewalk.systems.payments.ledger.plan import LOOKS, PLAN, plan_all
from ropewalk.systems.payments.ledger.subledger import Division, take_share
from ropewalk.systems.payments.ledger.transfers import Transfers, has_row, rows_in
from ropewalk.systems.payments.ledger.uint128 import Array
from ropewalk.systems.payments.ledger.undo import new_undo

Slots = NDArray[np.int64]
"""Pairs of debit and credit account slots."""

Ends = NDArray[np.int64] | None
"""The end index of each request in a combined batch. A linked chain never spans two requests."""

_NEVER_NS: Final = 2**64 - 1


class Ledger:
    """One partition's accounts and transfers.

    `lenient_repeats` is set while applying records that were written under older rules (`duplicates`).
    While one of the `restores` is held, pending transfers expire only by its moment.
    """

    def __init__(
        self, shelf: SegmentStore, *, segment_rows: int = SEGMENT_ROWS, piece_entries: int = PIECE_ENTRIES
    ) -> None:
        self._shelf = shelf
        self._accounts = Accounts()
        self._transfers = Transfers(shelf, segment_rows=segment_rows, piece_entries=piece_entries)
        self._expiries = Expiries()
        self.guards = Guards()
        self._blob_checksums: dict[str, bytes] = {}
        self.last_timestamp = 0
        self.lenient_repeats = False
        self.restores: Sequence[Restore] = ()

    @property
    def wakes_at_ns(self) -> int | None:
        """The time when the next pending transfer expires, or None."""
        due_ns = self._expiries.wakes_at_ns
        return due_ns if due_ns is None or deadline_time_ns(self.restores, due_ns) == due_ns else None

    def apply(self, commands: Sequence[bytes], *, time_ns: int) -> Sequence[bytes]:
        """Apply encoded commands (`commands`) and return each one's encoded results.

        Raises Rejected if one can't be decoded.
        """
        replies: list[bytes] = []
        for operation, group in groupby(commands, key=lambda command: operation_of(command, COMMANDS)):
            dtype, some = COMMANDS[operation].sent, list(group)
            rows = np.frombuffer(b"".join([memoryview(command)[1:] for command in some]), dtype)
            ends = np.cumsum([len(command) // dtype.itemsize for command in some])
            create = self.create_accounts if operation is Operation.CREATE_ACCOUNTS else self.create_transfers
            results = create(rows, time_ns=time_ns, ends=ends)
            whole = results.tobytes()
            replies += [whole[start:stop] for start, stop in pairwise([0, *(ends * results.itemsize).tolist()])]
        return replies

    def read(self, query: bytes) -> bytes:
        """Answer an encoded query. Raises Rejected if it can't be read."""
        operation, rows = decode(query, QUERIES)
        match operation:
            case Operation.LOOKUP_ACCOUNTS:
                answer = self.lookup_accounts(rows)
            case Operation.LOOKUP_TRANSFERS:
                answer = self.lookup_transfers(rows)
            case Operation.GET_ACCOUNT_TRANSFERS:
                answer = self.account_transfers(rows[0])
            case Operation.GET_ACCOUNT_BALANCES:
                answer = self.account_balances(rows[0])
            case Operation.QUERY_ACCOUNTS:
                answer = self.query_accounts(rows[0])
            case Operation.QUERY_TRANSFERS:
                answer = self.query_transfers(rows[0])
            case unknown:
                raise Rejected(f"{unknown.name} is not a query. Send it as a command.")
        return answer.tobytes()

    def create_accounts(self, rows: Rows, *, time_ns: int, ends: Ends = None) -> Rows:
        """Create accounts from any number of ACCOUNT rows, and return one RESULT each."""
        events = read_only(rows, ACCOUNT)
        first = self._take_timestamps(events.size, time_ns)
        taken = np.zeros(events.size, "?")
        for place in np.flatnonzero(events["flags"] & AccountFlags.IMPORTED):
            taken[place] = self._has_transfer_at(int(events["timestamp"][place]))
        return self._accounts.create(events, _ends(events, ends), first_timestamp=first, taken=taken)

    def create_transfers(self, rows: Rows, *, time_ns: int, ends: Ends = None, instead: Slots | None = None) -> Rows:
        """Create transfers from any number of TRANSFER rows, and return one RESULT each.

        For `instead`, see `hold`.
        """
        events = read_only(rows, TRANSFER)
        first = self._take_timestamps(events.size, time_ns)
        self._transfers.make_room(events.size)
        plan, fetched = self._plan(events)
        if instead is not None:
            plan["debit"] = np.where(instead[:, 0] < 0, plan["debit"], instead[:, 0])
            plan["credit"] = np.where(instead[:, 1] < 0, plan["credit"], instead[:, 1])
        linked = bool(np.any(events["flags"] & TransferFlags.LINKED))
        watch = self.guards.concerned(events, plan)
        undo = new_undo(events.size if linked else 0, guarded=watch is not NOBODY)
        results = np.zeros(events.size, RESULT)
        hot = self._transfers.hot
        rows_before, entries_before = int(hot.counts[ROWS]), int(hot.counts[ENTRIES])
        create_all(
            events, plan, fetched, self._accounts.book, hot, watch, undo, _ends(events, ends),
            np.uint64(first), np.uint64(deadline_time_ns(self.restores, _NEVER_NS)), instead is not None,
            self.lenient_repeats, results,
        )  # fmt: skip
        created = hot.rows[rows_before : int(hot.counts[ROWS])]
        self._expiries.add(created, first_row=int(hot.counts[FIRST_ROW]) + rows_before)
        self._transfers.settle(rows_before=rows_before, entries_before=entries_before)
        return results

    def create_each(self, rows: Rows, *, time_ns: int, per_call: int = 1) -> Rows:
        """Create transfers with the same outcome as one `create_transfers` call per `per_call` rows, but faster."""
        if self._transfers.only_adds(rows.size):
            # The first call would end at this time if it is not behind, and the other rows would follow it.
            first = max(time_ns - per_call + 1, self.last_timestamp + 1)
            return self.create_transfers(rows, time_ns=first + rows.size - 1)
        calls = np.split(rows, rows.size // per_call)
        return np.concatenate([self.create_transfers(each, time_ns=time_ns) for each in calls])

    def hold(self, rows: Rows, instead: Slots, *, time_ns: int) -> Rows:
        """Create, post or void held transfers: pending transfers that only this method can resolve.

        For each row, `instead` has the slots of local proxies for its debit and credit accounts if those are on
        another shard, or -1 for a local account.
        """
        return self.create_transfers(rows, time_ns=time_ns, instead=instead)

    def slots_of(self, ids: Rows) -> NDArray[np.int64]:
        """Return the slots of accounts by their ids (rows of ID); -1 for unknown ids. A slot never changes."""
        return self._accounts.find(ids)

    def states_of(self, ids: Rows) -> NDArray[np.uint64]:
        """Return each transfer's state (see `memtable`) by id (ID rows), or ABSENT for an unknown id."""
        return self._transfers.values(self._asked(ids)) >> STATE_SHIFT

    def has_transfers(self, ids: Rows) -> NDArray[np.bool_]:
        """Return whether each transfer exists, by id (ID rows), without reading it."""
        return has_row(self._transfers.values(self._asked(ids)))

    def expire(self, time_ns: int, *, count_max: int = EXPIRED_MAX) -> int:
        """Release expired pending transfers, and return how many were examined.

        At most `count_max` are examined; `wakes_at_ns` shows whether more are due.
        """
        numbers = self._expiries.due(deadline_time_ns(self.restores, time_ns), count_max=count_max)
        if numbers.size:
            events = read_only(self._transfers.take(numbers), TRANSFER)
            self._transfers.make_room(events.size)
            plan, _ = self._plan(events)
            hot = self._transfers.hot
            rows, entries = int(hot.counts[ROWS]), int(hot.counts[ENTRIES])
            expire_all(events, plan, self._accounts.book, hot, self.guards.in_use)
            self._transfers.settle(rows_before=rows, entries_before=entries)
        return int(numbers.size)

    def lookup_accounts(self, ids: Rows) -> Rows:
        """Return accounts by their ids (rows of ID), in the order asked, without unknown ones."""
        slots = self._accounts.find(ids)
        return self._accounts.rows[slots[slots >= 0]]

    def lookup_transfers(self, ids: Rows) -> Rows:
        """Return transfers by their ids (rows of ID), in the order asked, without unknown ones."""
        return self._transfers.take(rows_in(self._transfers.values(self._asked(ids))))

    def account_transfers(self, chosen: np.void) -> Rows:
        """Return an account's transfers that match an ACCOUNT_FILTER, in timestamp order."""
        return queries.account_transfers(self._accounts, self._transfers, chosen)

    def account_balances(self, chosen: np.void) -> Rows:
        """Return an account's balances after each matching transfer, if it has flags.history."""
        return queries.account_balances(self._accounts, self._transfers, chosen)

    def query_accounts(self, chosen: np.void) -> Rows:
        """Return the accounts that match a QUERY_FILTER, in timestamp order."""
        return queries.query_accounts(self._accounts, chosen)

    def query_transfers(self, chosen: np.void) -> Rows:
        """Return the transfers that match a QUERY_FILTER, in timestamp order."""
        return queries.query_transfers(self._transfers, chosen)

    def transfers_after(self, position: int, limit: int) -> Rows:
        """Return up to `limit` transfers in the order of their creation, without the first `position`."""
        count = self.transfer_count
        chunks = self._transfers.between(min(position, count), min(position + limit, count), is_reversed=False)
        return np.concatenate([np.zeros(0, TRANSFER), *chunks])

    @property
    def transfer_count(self) -> int:
        """The number of transfers."""
        return self._transfers.count

    @property
    def accounts(self) -> Rows:
        """A live view of all accounts, by slot."""
        return self._accounts.rows

    def take_share(self, whole: Ledger, division: Division) -> list[tuple[int, int]]:
        """Copy this shard's accounts and transfers from a ledger that is being split (`subledger`).

        Returns the (shard, ledger) pairs that have a proxy account here. Raises Rejected if a transfer is pending
        between two shards.
        """
        taken = take_share(
            whole._accounts, whole._transfers, (self._accounts, self._transfers), division,
            followed=whole._expiries.numbers, last_timestamp=whole.last_timestamp,
        )  # fmt: skip
        self._expiries.take_share(whole._expiries, taken.before, taken.now)
        self.guards.take_share(whole.guards, taken.slots)
        self.last_timestamp = whole.last_timestamp + len(taken.peers)
        return taken.peers

    def save(self) -> Saved:
        """Return a snapshot that later calls do not change."""
        transfers = self._transfers.save()
        parts = {
            **transfers.parts,
            "accounts": self._accounts.rows.tobytes(),
            "expiries": self._expiries.save(),
            "guards": self.guards.save(),
            "last_timestamp": self.last_timestamp.to_bytes(8, "little"),
        }
        return Saved(parts, transfers.blobs)

    def load(self, parts: Mapping[str, bytes | memoryview]) -> None:
        """Restore from a snapshot. Its blobs must already be stored."""
        self._accounts.load(np.frombuffer(parts["accounts"], ACCOUNT))
        self._transfers.load(parts)
        self._expiries.load(parts["expiries"])
        # A snapshot from before there were guards holds none.
        self.guards.load(parts.get("guards", b""))
        self.last_timestamp = int.from_bytes(parts["last_timestamp"], "little")
        self._blob_checksums = {}

    def digest(self) -> bytes:
        """Return a 16-byte digest of the whole state, including its blobs."""
        saved = self.save()
        known = self._blob_checksums
        self._blob_checksums = {
            name: known[name] if name in known else checksum(self._shelf.get(name)) for name in saved.blobs
        }
        named = [(name, checksum(part)) for name, part in sorted(saved.parts.items())]
        return checksum(encode_value((named, sorted(self._blob_checksums.items()))))

    def check(self) -> None:
        """Raise Bug if debits do not equal credits, or a limit does not hold."""
        check_accounts(self._accounts.rows)
        self.guards.check()
        invariant(
            self._accounts.last_timestamp <= self.last_timestamp,
            "time does not fall",
            account=self._accounts.last_timestamp,
            last=self.last_timestamp,
        )

    def _plan(self, events: Rows) -> tuple[Array, Rows]:
        """Look up a batch's accounts and ids. Return the results, and the transfers fetched from disk."""
        plan, asked = self._plan_in_memory(events)
        return plan, self._transfers.fetch(plan) if asked else np.empty(0, TRANSFER)

    def _plan_in_memory(self, events: Rows) -> tuple[Array, int]:
        """Return a batch's `PLAN` rows, and how many of its ids may be on disk."""
        plan = np.empty(events.size, PLAN)
        asked = plan_all(events, self._accounts.book, self._transfers.ids.range, plan, np.empty(LOOKS, "u8"))
        return plan, int(asked)

    def _asked(self, ids: Rows) -> Array:
        """Return the `PLAN` rows with which to look up these transfer ids."""
        asked = np.zeros(ids.size, TRANSFER)
        asked["id_low"], asked["id_high"] = ids["id_low"], ids["id_high"]
        plan, _ = self._plan_in_memory(read_only(asked, TRANSFER))
        return plan

    def _has_transfer_at(self, timestamp: int) -> bool:
        first, beyond = self._transfers.number_at(timestamp), self._transfers.number_at(timestamp + 1)
        return first < beyond

    def _take_timestamps(self, count: int, time_ns: int) -> int:
        """Allocate `count` timestamps after all earlier ones, and return the first."""
        self.last_timestamp = max(time_ns, self.last_timestamp + count)
        return self.last_timestamp - count + 1


def _ends(events: Rows, ends: Ends) -> NDArray[np.int64]:
    return np.array([events.size], "i8") if ends is None else ends
