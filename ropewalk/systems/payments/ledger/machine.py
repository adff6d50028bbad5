"""The ledger as a standalone state machine, for a service that only keeps accounts.

Promise:    pending transfers expire before the requests of the first batch at or after their deadline.
Checked by: tests/systems/payments/ledger/test_machine.py, ropewalk.testing.machine_checks
"""

from ropewalk.core import Batch, Outcome
from ropewalk.errors import Damaged, Rejected
from ropewalk.storage import SegmentStore
from ropewalk.systems.payments.ledger.commands import COMMANDS, operation_of
from ropewalk.systems.payments.ledger.layout import TRANSFER
from ropewalk.systems.payments.ledger.ledger import Ledger


class LedgerMachine:
    """A state machine that consists of one ledger."""

    def __init__(self, shelf: SegmentStore, *, ledger: Ledger | None = None) -> None:
        self.ledger = own = ledger or Ledger(shelf)
        self.create, self.read, self.digest = own.apply, own.read, own.digest
        self.save, self.load, self.check = own.save, own.load, own.check

    @property
    def name(self) -> str:
        """The service's name."""
        return "ledger"

    @property
    def version(self) -> int:
        """The newest record version that this machine can apply."""
        return 1

    @property
    def row_bytes(self) -> int:
        """The size of an account or transfer row, the unit of ledger commands."""
        return TRANSFER.itemsize

    def vet(self, command: bytes) -> None:
        """Raise Rejected if the command can't be decoded."""
        operation_of(command, COMMANDS)

    def apply(self, batch: Batch) -> Outcome:
        """Expire pending transfers that are due, then apply the batch's requests."""
        self.ledger.expire(batch.time_ns)
        try:
            replies = self.ledger.apply([request.command for request in batch.requests], time_ns=batch.time_ns)
        except Rejected as error:
            raise Damaged(
                f"ledger: a command in the record at position {batch.position} can't be read ({error}). "
                "Nothing was skipped. Start the newer program that wrote it."
            ) from error
        return Outcome(replies, self.ledger.wakes_at_ns)
