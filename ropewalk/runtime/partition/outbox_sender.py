"""The outbox sender: it delivers a partition's messages, one delivery at a time per receiver, until accepted.

    outbox ──unacknowledged messages──► transport ──► receiver's leader
      ▲                                                        │
      └── receipt, in a record of the sender ◄── accepted up to┘

An acknowledgement is stored in memory at once, and in the log with the next record. A leader that starts in between
delivers again, and the receiver skips the duplicates.

Promise:    every message in the outbox is redelivered until its receiver has accepted it, and leaves the outbox soon
            after.
Checked by: tests/runtime/partition/test_inbox.py, ropewalk.testing.simulation.multi_partition
"""

import asyncio
import logging
from collections.abc import Iterator, Mapping

from ropewalk.core.attention import STALLED_S, Finding
from ropewalk.core.limits import (
    DELIVERY_BYTES_MAX,
    DELIVERY_LETTERS_MAX,
    DELIVERY_RETRY_DELAYS_S,
    RECEIPT_DELAY_S,
)
from ropewalk.core.mailbox import Delivery, Mailbox, Receipt
from ropewalk.core.trace_context import Traces
from ropewalk.errors import Damaged, RopewalkError, sentence
from ropewalk.host.retry_loops import schedule
from ropewalk.net.transport import Transport

LOG = logging.getLogger("ropewalk")


class OutboxSender:
    """Delivers one leader's outgoing messages. Nothing is delivered while `may_tell` is clear.

    `ahead` holds acknowledgements beyond what this leader knows it sent. `arrived` wakes the leader's loop, which
    writes receipts and checks `ahead`.
    """

    def __init__(
        self,
        mailbox: Mailbox,
        transport: Transport,
        traces: Traces,
        *,
        log_name: str,
        arrived: asyncio.Event,
        may_tell: asyncio.Event,
        version: int = 0,
    ) -> None:
        self._mailbox = mailbox
        self._transport = transport
        self._traces = traces
        self._log_name = log_name
        self._version = version
        self._arrived = arrived
        self._may_tell = may_tell
        self._taken_in: dict[str, int] = {}
        self._rounds: dict[str, asyncio.Task[None]] = {}
        self._failures: dict[str, str] = {}
        self._timer: asyncio.TimerHandle | None = None
        self.receipts_are_due = False
        self.ahead: dict[str, int] = {}

    def go(self, tasks: asyncio.TaskGroup) -> None:
        """Start delivering to each receiver that has pending messages and no delivery in flight."""
        for receiver in self._mailbox.receivers():
            if receiver not in self._rounds and self._mailbox.sent(receiver) > self._taken_in.get(receiver, 0):
                self._rounds[receiver] = tasks.create_task(self._round(receiver))

    def receipts(self) -> list[Receipt]:
        """Return the receipts for the next record."""
        self.receipts_are_due = False
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        return [
            Receipt(receiver, through)
            for receiver, through in self._taken_in.items()
            if self._mailbox.settled(receiver) < through <= self._mailbox.sent(receiver)
        ]

    def check_sent(self, ahead: Mapping[str, int]) -> None:
        """Raise Damaged if a receiver has acknowledged more messages than this partition ever sent.

        `ahead` has the acknowledged numbers by receiver. The whole log must be applied first.
        """
        for receiver, through in ahead.items():
            sent = self._mailbox.sent(receiver)
            if through > sent:
                raise Damaged(
                    f"{receiver} has received {through} messages from {self._log_name}, which has sent only "
                    f"{sent}. Acknowledged records are missing here. Restore this log from a replica or a newer "
                    "backup."
                )

    def note_later(self) -> None:
        """Reschedule the receipts of a record that was not written."""
        if any(self._is_to_be_noted(receiver) for receiver in self._taken_in):
            self._wait_to_note()

    def findings(self) -> Iterator[Finding]:
        """Yield a finding for each receiver with pending messages. It is listed if that accepts none for long."""
        for receiver in self._rounds:
            yield Finding(
                "outbox",
                f"{self._log_name} to {receiver}",
                f"{self._log_name} can't deliver its messages to {receiver}.",
                self._failures.get(receiver, "The receiver doesn't answer."),
                "Check that the receiver runs and accepts writes. The messages are kept.",
                patience_s=STALLED_S,
                progress=self._taken_in.get(receiver, 0),
            )

    def stop(self) -> None:
        """Cancel all deliveries and the receipt timer."""
        for task in self._rounds.values():
            task.cancel()
        if self._timer is not None:
            self._timer.cancel()

    async def _round(self, receiver: str) -> None:
        """Deliver messages to `receiver` until it has accepted all of them."""
        delays = schedule(DELIVERY_RETRY_DELAYS_S)
        try:
            while self._mailbox.sent(receiver) > self._taken_in.get(receiver, 0):
                if await self._has_gone_on(receiver):
                    delays = schedule(DELIVERY_RETRY_DELAYS_S)
                else:
                    await asyncio.sleep(next(delays))
        finally:
            self._rounds.pop(receiver, None)

    async def _has_gone_on(self, receiver: str) -> bool:
        """Make one delivery, and return True if the receiver accepted new messages."""
        await self._may_tell.wait()
        try:
            through = await self._transport.deliver(self._delivery(receiver))
        except RopewalkError as error:
            LOG.debug("%s: can't deliver messages to %s: %s", self._log_name, receiver, error)
            self._failures[receiver] = sentence(error)
            return False
        if through <= self._taken_in.get(receiver, 0):
            # Only a receiver that lost its state says so, and it would say it again at once.
            LOG.warning("%s: %s has received messages only up to %d", self._log_name, receiver, through)
            self._failures[receiver] = "The receiver has lost messages that it had accepted."
            return False
        self._failures.pop(receiver, None)
        self._taken_in[receiver] = through
        if through > self._mailbox.sent(receiver):
            # Another leads and has sent more than this one knows of, or the log has lost what was acknowledged.
            self.ahead[receiver] = through
            self._arrived.set()
        self._wait_to_note()
        return True

    def _delivery(self, receiver: str) -> Delivery:
        first, letters = self._mailbox.letters(
            receiver,
            after=self._taken_in.get(receiver, 0),
            count_max=DELIVERY_LETTERS_MAX,
            bytes_max=DELIVERY_BYTES_MAX,
        )
        traces = self._traces.of_letters(receiver, first, len(letters))
        # The versions of different services can't be compared.
        is_own = receiver.partition("/")[0] == self._log_name.partition("/")[0]
        return Delivery(
            self._log_name, receiver, first, letters, traces=traces, version=self._version if is_own else 0
        )

    def _is_to_be_noted(self, receiver: str) -> bool:
        return self._taken_in[receiver] > self._mailbox.settled(receiver)

    def _wait_to_note(self) -> None:
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(RECEIPT_DELAY_S, self._be_due)

    def _be_due(self) -> None:
        self._timer = None
        self.receipts_are_due = True
        self._arrived.set()
