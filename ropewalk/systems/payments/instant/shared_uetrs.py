"""The keys of payments whose UETR another bank has used first.

A payment's ledger ids derive from its key, which is local to a shard. The first payment's key is its UETR, as in all
releases. A later sender's is UETR/ROUTING. Like the ledger's ids, keys are never deleted.

Checked by: tests/systems/payments/routes/test_shared_uetrs.py
"""

from ropewalk.core import OrderedStore, checksum, decode_value, encode_value
from ropewalk.systems.payments.iso20022.model import CreditTransfer
from ropewalk.systems.payments.processing.archive import Table


class SharedUetrs:
    """The later keys of each UETR."""

    def __init__(self, store: OrderedStore) -> None:
        self._store = store

    def keys_of(self, uetr: str) -> list[str] | None:
        """Return a UETR's later keys, or None if it was never added."""
        stored = self._store.get(_row(uetr))
        return None if stored is None else decode_value(stored, list[str])

    def add(self, key: str) -> None:
        """Record a later key, or that a rejected payment has used up the plain UETR."""
        uetr = uetr_in(key)
        self._store.put(_row(uetr), encode_value(sorted({*(self.keys_of(uetr) or ()), key} - {uetr})))


def later_key(transfer: CreditTransfer) -> str:
    """Return the key of a payment that is not the first with its UETR."""
    return f"{transfer.uetr}/{transfer.debtor_agent.routing}"


def uetr_in(key: str) -> str:
    """Return the UETR in a payment's key."""
    return key.partition("/")[0]


def _row(uetr: str) -> bytes:
    return Table.SHARED_UETRS.key(checksum(uetr.encode()))
