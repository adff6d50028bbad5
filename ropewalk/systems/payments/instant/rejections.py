"""The rejections of instant payments that have left memory, so that a late repeat is not paid.

Like the ledger's failed ids, they are never deleted. Each takes 37 bytes, and holds no personal data.

Checked by: tests/systems/payments/instant/test_instant.py
"""

from ropewalk.core import OrderedStore, checksum, encode_value
from ropewalk.systems.payments.iso20022.model import CreditTransfer
from ropewalk.systems.payments.processing.archive import Table


class Rejections:
    """Reasons by sender and UETR. Under older rules `is_open` is false, and none is stored."""

    def __init__(self, store: OrderedStore) -> None:
        self.is_open = True
        self.store = store

    def add(self, transfer: CreditTransfer, reason: str) -> None:
        """Store why a payment was rejected."""
        if self.is_open:
            self.store.put(_key(transfer), _terms(transfer) + reason.encode())

    def reason_of(self, transfer: CreditTransfer) -> str:
        """Return why this payment was rejected, DUPL if another of its bank with its UETR was, or an empty string."""
        if (stored := self.store.get(_key(transfer))) is None:
            return ""
        terms = _terms(transfer)
        return stored.removeprefix(terms).decode() if stored.startswith(terms) else "DUPL"


def _key(transfer: CreditTransfer) -> bytes:
    return Table.REJECTIONS.key(checksum(encode_value((transfer.debtor_agent.routing, transfer.uetr))))


def _terms(transfer: CreditTransfer) -> bytes:
    accounts = transfer.debtor.account, transfer.creditor_agent.routing, transfer.creditor.account
    return checksum(encode_value((transfer.uetr, transfer.amount, transfer.end_to_end_id, *accounts)))
