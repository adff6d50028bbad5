"""Snapshots and digests for a machine whose state is one ordered store, and a little in memory.

Pure:       no I/O, clock or randomness.
Checked by: tests/app/test_stored.py, tests/coordination/jobs/test_machine.py
"""

from abc import ABC, abstractmethod
from collections.abc import Iterator
from itertools import chain

from ropewalk.core.chunked_encoder import elements
from ropewalk.core.codec import checksum_in_steps
from ropewalk.core.lsm.ordered_store import OrderedStore
from ropewalk.core.machine import Saved


class StoreMachine(ABC):
    """Base class that makes a machine with a `store` `core.machine.Streaming` and `Purgeable`."""

    store: OrderedStore

    @abstractmethod
    def save_in_pieces(self) -> Saved:
        """Return a snapshot whose store is flushed while it is written."""

    @abstractmethod
    def _encoded_memory(self) -> bytes:
        """Encode the state that is not in the store, for the digest."""

    @property
    def is_worth_saving(self) -> bool:
        """True if the store has filled its memtable since the last snapshot."""
        return self.store.is_worth_saving

    def save(self) -> Saved:
        """Return a snapshot."""
        return self.save_in_pieces().finished()

    def forget_before(self, time_ns: int) -> None:  # noqa: B027
        """Do nothing: the machine keeps no tombstones."""

    def rewrite(self) -> Iterator[object]:
        """Rewrite the store without its deleted rows."""
        return self.store.rewrite()

    def digest(self) -> bytes:
        """Return a 16-byte checksum of the whole state."""
        return b"".join(self.digest_in_steps())

    def digest_in_steps(self) -> Iterator[bytes]:
        """Return an iterator that computes `digest` of the present state: it yields empty bytes, and then that."""
        rows = (elements(list(zip(*each, strict=True))) for each in self.store.frozen_rows())
        return checksum_in_steps(chain([self._encoded_memory()], rows))
