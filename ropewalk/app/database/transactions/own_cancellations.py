"""A command's cancellation of a job or run that the same command has enqueued without a key.

Such a start goes straight to its log, while a cancellation takes the longer way of `relays`, and perhaps through
another partition of the journal. The work would begin meanwhile. So a copy of the cancellation follows the start.

Checked by: tests/app/callables/workflows/test_own_cancellations.py
"""

from typing import Final, cast

import msgspec

from ropewalk.app.database.transactions.transaction import Transaction
from ropewalk.coordination.jobs.messages import Issued
from ropewalk.core.machine import Message


class _Header(msgspec.Struct, frozen=True, gc=False):
    """A message to a queue or a journal. Only the start of a generated id is `issued` without a stream."""

    id: str = ""
    issued: Issued | None = None


_HEADERS: Final = msgspec.msgpack.Decoder(_Header)


class _Cancellation(msgspec.Struct, frozen=True):
    """A cancellation that waits for its command's end. The command had sent `position` messages before it."""

    transaction: Transaction
    run_id: str
    message: Message
    position: int

    def __call__(self) -> None:
        """Settle all of the command's cancellations, in one pass over its messages."""
        sent, waiting = self.transaction.sent, cast(list[object], self.transaction.before_commit)
        cancellations = [self, *(each for each in waiting if isinstance(each, _Cancellation))]
        waiting[:] = [each for each in waiting if not isinstance(each, _Cancellation)]
        logs, starts = {each.message.to for each in cancellations}, dict[tuple[str, str], int]()
        for position, message in enumerate(sent):
            if message.to in logs and (header := _HEADERS.decode(message.command)).issued == Issued():
                starts[message.to, header.id] = position
        for each in cancellations:
            if starts.get((each.message.to, each.run_id), each.position) < each.position:
                sent.append(each.message)


def send_if_own(transaction: Transaction, run_id: str, cancellation: Message) -> None:
    """Send a cancellation to the log of a run's start, if the command has enqueued that run without a key."""
    if transaction.view is not None and transaction.sent:
        transaction.on_commit(_Cancellation(transaction, run_id, cancellation, len(transaction.sent)))
