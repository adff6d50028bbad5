"""Receipts: what the attempts of a job or step have learned of their own effects, kept for its later attempts.

The queue and the journal store them as bytes with each attempt that fails, so they live as long as their work.
An app fills them with its commands' replies: see `ropewalk.app.callables.calls.kept_replies`.

Checked by: tests/app/node/effects/test_late_retries.py
"""

from contextvars import ContextVar
from typing import Final

import msgspec

from ropewalk.coordination.jobs.limits import RECEIPTS_BYTES_MAX

_DECODER: Final = msgspec.msgpack.Decoder(dict[bytes, bytes])
_FRAMING_BYTES: Final = 16


class Receipts:
    """The receipts of the running job or step, by name. It is created with those that are `stored`."""

    __slots__ = ("_by_name", "_has_new", "_size")

    def __init__(self, stored: bytes) -> None:
        self._by_name = _DECODER.decode(stored) if stored else {}
        self._size, self._has_new = len(stored), False

    def get(self, name: bytes) -> bytes | None:
        """Return the receipt with a name, or None."""
        return self._by_name.get(name)

    def add(self, name: bytes, receipt: bytes) -> None:
        """Keep a receipt, unless it would exceed the limit."""
        if (size := self._size + len(name) + len(receipt) + _FRAMING_BYTES) <= RECEIPTS_BYTES_MAX:
            self._by_name[name] = receipt
            self._size, self._has_new = size, True

    def take_changed(self) -> bytes:
        """Return all receipts for storing if there is a new one since the last call, and else no bytes."""
        has_new, self._has_new = self._has_new, False
        # A thread may still be adding to them.
        return msgspec.msgpack.encode(self._by_name.copy()) if has_new else b""


RECEIPTS: Final[ContextVar[Receipts | None]] = ContextVar("ropewalk_receipts", default=None)


def changed_receipts() -> bytes:
    """Return the receipts that the attempt in this context must store, or no bytes."""
    return b"" if (receipts := RECEIPTS.get()) is None else receipts.take_changed()
