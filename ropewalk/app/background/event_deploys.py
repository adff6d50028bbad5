"""The check that a deploy doesn't change the meaning of the events that an app has yet to receive.

An event is JSON without types. So the stored parameters of its handler say how it was to be read.

Promise:    events are read only if a handler has a renumbered enum, a moved field or a wider union.
Not given:  a check of sources that are not apps on this node, or of events that older nodes publish later.
Checked by: tests/app/test_event_deploys.py
"""

from collections.abc import Iterator, Sequence
from typing import cast

import msgspec

from ropewalk.app.calls.event_handlers import message_for
from ropewalk.app.deploys.type_changes import TypeChanges
from ropewalk.app.errors import Refuse
from ropewalk.app.machine import AppMachine
from ropewalk.app.transactions.inbox import ENTRIES, INBOX_TAG
from ropewalk.core.partition import Partition
from ropewalk.errors import Rejected
from ropewalk.events.messages import ReceivedEvent
from ropewalk.events.subscriptions import sender_of


def check_unread_events(machines: Sequence[AppMachine], publishers: Sequence[Partition]) -> None:
    """Raise Rejected if a handler would misread an event that waits in one of the `publishers`."""
    for inbox in (each for each in machines if each.place.partition == 0):
        for name, reason in (found for each in publishers for found in _misreadings(inbox, each)):
            line = inbox.code.commands[name].line
            raise Rejected(
                f"{inbox.name} can't start on its stored data. Nothing was changed. {line}: "
                f"Unread events wait for {name}. {reason} Keep the old parameters until it has handled them. If the "
                "events have the new types already, give the handler another name."
            )


def _misreadings(inbox: AppMachine, publisher: Partition) -> Iterator[tuple[str, str]]:
    """Yield the handler's name and the reason for each unread event of a partition that may be misread."""
    code, machine, feed = inbox.code, cast(AppMachine, publisher.machine), publisher.feed
    changed = {
        kind: (handler, changes)
        for (name, kind), handler in code.handlers.items()
        if name == machine.name and (changes := TypeChanges(handler.name, inbox.schema, code))
    }
    if not changed or (source := code.sources[machine.name]).at:
        return
    log = machine.place.log_name
    begins_after = source.after.get(log, 0)
    cursor = begins_after + inbox.mailbox.taken_in(sender_of(log, begins_after))
    last = feed.last if machine.last_event_at_start is None else machine.last_event_at_start
    if cursor >= last:
        return
    if cursor + 1 < feed.oldest_in_memory:
        for handler, _ in changed.values():
            yield (
                handler.name,
                f"Its parameters have changed, and the events of {log} are too old to check at a start.",
            )
        return
    for each in feed.behind(cursor, limit=last - cursor):
        if (event := each.event).kind not in changed:
            continue
        (handler, changes), data = changed[event.kind], msgspec.msgpack.decode(event.data)
        message = message_for(
            handler, ReceivedEvent(log, each.number, each.time_ns, event.kind, event.subject, data), {}
        )
        try:
            values = handler.arguments_in(ENTRIES.decode(message.removeprefix(INBOX_TAG)).call.arguments)
        except Refuse:
            # It becomes a dead letter, as it may have with the old code.
            continue
        try:
            changes.check(values)
        except Refuse as refusal:
            yield handler.name, refusal.detail
