"""The check of code against the rows and enqueued commands that are in transit between partitions and apps.

Checked by: tests/app/state_machine/spanning_commands/test_deploys.py, tests/app/node/background/test_connected.py
"""

from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from typing import cast

import msgspec

from ropewalk.app.callables.registry import Registry
from ropewalk.app.database.rows.definitions import StoredTable
from ropewalk.app.database.store.overlay import Overlay, Readable
from ropewalk.app.database.transactions import queue
from ropewalk.app.database.transactions.inbox import INBOX_TAG, inbox_row
from ropewalk.app.database.transactions.relays import relayed
from ropewalk.app.state_machine.deploys import deploy_checks
from ropewalk.app.state_machine.spanning_commands.participant import write_commit
from ropewalk.app.state_machine.spanning_commands.query_view import commits_after
from ropewalk.app.state_machine.state import AppState
from ropewalk.core.chain import START
from ropewalk.core.machine import Batch, Message, Received
from ropewalk.core.partition import Partition
from ropewalk.core.pausable import Pausable


def transit_problems(
    code: Registry, machines: Sequence[AppState], senders: Sequence[Partition]
) -> Pausable[list[str]]:
    """Return why a partition would refuse the code after all messages from the others had arrived."""
    reasons: list[str] = []
    for owner in machines:
        store, name = Overlay(owner.store), owner.place.log_name
        for home in machines:
            accepted = owner.mailbox.taken_in(home.place.log_name)
            for commit in commits_after(home.mailbox, name, accepted) or ():
                write_commit(store, commit, {})
            for letter in home.mailbox.letters(name, after=accepted, count_max=2**31, bytes_max=2**62)[1]:
                with suppress(msgspec.DecodeError):
                    transfer = queue.TRANSFERS.decode(letter.command)
                    store.writes[transfer.key] = transfer.value
        arriving = Batch(
            START, 0, (), [each for sender in senders for each in _entries_for(owner, sender)], owner.version
        )
        for index in range(len(arriving.messages)):
            row = inbox_row(arriving, index)
            store.writes[row.key] = row.value
        if store.writes:
            reasons += yield from deploy_checks.problems(
                owner.schema, code, store, owner.place, check_rows=_arriving_misfit
            )
    return reasons


def _arriving_misfit(table: StoredTable, store: Readable, retyped: Collection[str]) -> Pausable[str]:
    """Check only the rows that are on their way. The partition has checked its own."""
    writes = sorted(cast(Overlay, store).writes.items())
    rows = [(key, row) for key, row in writes if row and key.startswith(table.prefix)]
    return deploy_checks.first_misfit(table, store, retyped, rows)


def _entries_for(owner: AppState, sender: Partition) -> Iterator[Received]:
    name, source = owner.place.log_name, cast(AppState, sender.machine).place.log_name
    for to in sender.mailbox.receivers():
        accepted = owner.mailbox.taken_in(source) if to == name else 0
        for letter in sender.mailbox.letters(to, after=accepted, count_max=2**31, bytes_max=2**62)[1]:
            message = relayed(letter.command) or Message(to, letter.command)
            if message.to == name and message.command.startswith(INBOX_TAG):
                yield Received(source, message.command)
