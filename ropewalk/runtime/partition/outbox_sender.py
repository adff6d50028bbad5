"""The outbox sender: it delivers a partition's messages, one delivery at a time per receiver, until accepted.

    outbox ──unacknowledged messages──► transport ──► receiver's leader
      ▲                                                        │
      └── receipt, in a record of the sender ◄── accepted up to┘

An acknowledgement is stored in memory at once, and in the log with the next record. A leader that starts in between
delivers again, and the receiver skips the duplicates.

Each receiver has one task for the whole term, and all share two timers. A message that nobody waits for
(`Mailbox.deferrable`) leaves with the next one, which saves a delivery and often a record of the receiver.

Promise:    every message in the outbox is redelivered until its receiver has accepted it, and leaves the outbox soon
            after.
Checked by: tests/runtime/partition/test_inbox.py, ropewalk.testing.simulation.multi_partition
"""

import asyncio
import logging
from collections.abc import Iterator, Mapping
from functools import cached_property
from typing import Final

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

_DEFERRAL_S: Final = 0.01
"""The longest wait of a deferrable message: a few records of a busy leader."""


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
        self._idle: dict[str, asyncio.Future[None]] = {}
        self._deferral: asyncio.TimerHandle | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._receipts_due_s: float | None = None
        self.receipts_are_due = self._is_stopped = False
        self.ahead: dict[str, int] = {}

    @cached_property
    def _loop(self) -> asyncio.AbstractEventLoop:
        return asyncio.get_running_loop()

    def go(self, tasks: asyncio.TaskGroup) -> None:
        """Start delivering to each receiver that has pending messages and no delivery in flight."""
        for receiver in () if self._is_stopped else self._mailbox.receivers():
            if receiver not in self._rounds:
                self._rounds[receiver] = tasks.create_task(self._round(receiver))
            elif receiver in self._idle and self._should_deliver(receiver):
                self._wake(receiver)

    def receipts(self) -> list[Receipt]:
        """Return the receipts for the next record."""
        self.receipts_are_due, self._receipts_due_s = False, None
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
        for receiver in filter(self._has_pending, self._rounds):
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
        """Cancel all deliveries and timers."""
        self._is_stopped = True
        for task in self._rounds.values():
            task.cancel()
        for timer in filter(None, [self._timer, self._deferral]):
            timer.cancel()

    async def _round(self, receiver: str) -> None:
        """Deliver messages to `receiver` until cancelled."""
        delays: Iterator[float] | None = None
        try:
            while True:
                if not self._should_deliver(receiver):
                    self._idle[receiver] = self._loop.create_future()
                    await self._idle[receiver]
                if await self._has_gone_on(receiver):
                    delays = None
                else:
                    delays = delays or schedule(DELIVERY_RETRY_DELAYS_S)
                    await asyncio.sleep(next(delays))
        finally:
            self._rounds.pop(receiver, None)
            self._idle.pop(receiver, None)

    def _has_pending(self, receiver: str) -> bool:
        return self._mailbox.sent(receiver) > self._taken_in.get(receiver, 0)

    def _should_deliver(self, receiver: str) -> bool:
        """Return True if messages must leave now. For one that may wait, set the timer."""
        if self._mailbox.may_defer(receiver, after=self._taken_in.get(receiver, 0)):
            self._deferral = self._deferral or self._loop.call_later(_DEFERRAL_S, self._end_deferral)
            return False
        return self._has_pending(receiver)

    def _end_deferral(self) -> None:
        self._deferral = None
        for receiver in list(filter(self._has_pending, self._idle)):
            self._wake(receiver)

    def _wake(self, receiver: str) -> None:
        if not (idle := self._idle.pop(receiver)).cancelled():
            idle.set_result(None)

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
        if self._receipts_due_s is None:
            self._receipts_due_s = self._loop.time() + RECEIPT_DELAY_S
        if self._timer is None:
            self._timer = self._loop.call_at(self._receipts_due_s, self._be_due, self._receipts_due_s)

    def _be_due(self, due_s: float) -> None:
        """Ask for a record, unless another has taken the receipts for which the timer was set."""
        self._timer = None
        if self._receipts_due_s == due_s:
            self.receipts_are_due, self._receipts_due_s = True, None
            self._arrived.set()
        elif self._receipts_due_s is not None:
            self._wait_to_note()
