"""The expiry queue of pending transfers that have a timeout.

A posted or voided transfer stays in the queue until its time, and is then skipped.

Checked by: tests/systems/payments/ledger/test_properties.py (against the oracle), test_expiry.py
"""

import heapq

import numpy as np
from numpy.typing import NDArray

from ropewalk.systems.payments.jit import compiled
from ropewalk.systems.payments.ledger.accounts import Book
from ropewalk.systems.payments.ledger.effects import release, reopen
from ropewalk.systems.payments.ledger.layout import Rows
from ropewalk.systems.payments.ledger.limit_checks import WHOLE, Watch, uncount_debit
from ropewalk.systems.payments.ledger.memtable import (
    EXPIRED,
    PENDING,
    ROW_MASK,
    STATE_SHIFT,
    Hot,
    add_entry,
    find_entry,
    widen,
)

SECOND_NS = 1_000_000_000


class Expiries:
    """A heap of pending transfers' expiry times.

    Each is packed with its row number into one integer, which takes half the memory of a tuple.
    """

    def __init__(self) -> None:
        self._heap: list[int] = []

    @property
    def wakes_at_ns(self) -> int | None:
        """The next expiry time, or None."""
        return self._heap[0] >> 64 if self._heap else None

    def add(self, rows: Rows, *, first_row: int) -> None:
        """Queue the new rows that have a timeout. The first row's number is `first_row`."""
        places = np.flatnonzero(rows["timeout"])
        for place in places.tolist():
            row = rows[place]
            expires_at_ns = int(row["timestamp"]) + int(row["timeout"]) * SECOND_NS
            heapq.heappush(self._heap, expires_at_ns << 64 | first_row + place)

    def due(self, time_ns: int, *, count_max: int) -> NDArray[np.int64]:
        """Pop up to `count_max` row numbers that expire by `time_ns`, earliest first."""
        numbers: list[int] = []
        while self._heap and self._heap[0] >> 64 <= time_ns and len(numbers) < count_max:
            numbers.append(heapq.heappop(self._heap) & (2**64 - 1))
        return np.array(numbers, "i8")

    @property
    def numbers(self) -> NDArray[np.int64]:
        """The row numbers of all queued transfers."""
        return np.array([item & (2**64 - 1) for item in self._heap], "i8")

    def take_share(self, whole: Expiries, before: NDArray[np.int64], now: NDArray[np.int64]) -> None:
        """Copy this shard's entries from another ledger's queue, renumbering rows from `before` to `now`."""
        here = dict(zip(before.tolist(), now.tolist(), strict=True))
        numbered = ((item >> 64, here.get(item & (2**64 - 1))) for item in whole._heap)
        self._heap = sorted(time << 64 | number for time, number in numbered if number is not None)

    def save(self) -> bytes:
        """Serialize the heap in memory order."""
        return b"".join(item.to_bytes(16, "little") for item in self._heap)

    def load(self, saved: bytes | memoryview) -> None:
        """Restore from a snapshot."""
        self._heap = [int.from_bytes(saved[at : at + 16], "little") for at in range(0, len(saved), 16)]


@compiled
def expire_all(rows: Rows, plan: Rows, book: Book, hot: Hot, watch: Watch) -> None:
    """Release the amounts of these transfers, if they are still pending."""
    for index in range(rows.size):
        row = rows[index]
        step = plan[index]
        entry = find_entry(hot, step["key_low"], step["key_high"])
        value = hot.entries[entry]["value"] if entry >= 0 else step["known"]
        if value >> STATE_SHIFT != PENDING:
            continue
        debit, credit = book.rows[step["debit"]], book.rows[step["credit"]]
        release(debit, credit, row)
        reopen(debit, credit, row)
        uncount_debit(watch, np.int64(step["debit"]), row, row["amount_low"], row["amount_high"], WHOLE)
        value = (value & ROW_MASK) | EXPIRED << STATE_SHIFT
        if entry >= 0:
            hot.entries[entry]["value"] = value
        else:
            add_entry(hot, step["key_low"], step["key_high"], value)
            widen(hot, row["id_low"], row["id_high"])
