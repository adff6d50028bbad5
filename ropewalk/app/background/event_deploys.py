"""The check that a deploy doesn't change the meaning of the events that an app has yet to receive.

An event is JSON without types. So the stored parameters of its handler say how it was to be read.
Nor does it say which upgrades its rows have had. So they are checked before their source stores a new one.

Promise:    events are read only if a handler has a renumbered enum, a moved or renamed field or a wider union,
            or takes rows that the deploy migrates.
Not given:  a check of sources that are not apps on this node, or of events that older nodes publish later.
Checked by: tests/app/test_event_deploys.py
"""

from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from typing import Any, cast

import msgspec

from ropewalk.app.calls.event_handlers import message_for, source_rows
from ropewalk.app.calls.functions import Command
from ropewalk.app.deploys.type_changes import TypeChanges
from ropewalk.app.errors import Refuse
from ropewalk.app.machine import AppMachine
from ropewalk.app.registry import Registry
from ropewalk.app.rows.forms import same
from ropewalk.app.rows.origins import all_rows
from ropewalk.app.store.overlay import scan
from ropewalk.app.store.schema import QUEUE, QUEUE_END
from ropewalk.app.transactions.inbox import ENTRIES, INBOX, INBOX_TAG, ORDERED
from ropewalk.app.transactions.queue import ENQUEUED
from ropewalk.app.transactions.row_copies import UPGRADES, RowCopies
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


def apps_sharing_rows(machines: Sequence[AppMachine]) -> set[str]:
    """Return an app's sources and subscribers whose events may have rows that this start migrates."""
    name, code = machines[0].name, machines[0].code
    sources = {
        other
        for other, source in code.colocated.items()
        if any(source_rows(each, source).directives for each in _handlers(code, other))
    }
    return sources | {
        other
        for other, subscriber in code.colocated.items()
        for each in _handlers(subscriber, name)
        if _new_migrations(source_rows(each, code), machines)
    }


def check_event_rows(name: str, partitions: Sequence[Partition]) -> None:
    """Raise Rejected if a new migration can't reach the rows in unread events between these partitions."""
    apps: dict[str, list[Partition]] = {}
    for each in partitions:
        apps.setdefault(each.machine.name, []).append(each)
    for source, publishers in apps.items():
        for subscriber in apps.values():
            machines = [cast(AppMachine, each.machine) for each in subscriber]
            for handler in _handlers(machines[0].code, source):
                if reason := next(_missed_migrations(handler, machines, publishers), ""):
                    raise Rejected(
                        f"{name} can't start on its stored data. Nothing was changed. {handler.line}: Unread events "
                        f"of {source} wait for {handler.name}. {reason} Run the earlier code until it has handled "
                        "them. To read them as they are, give the handler another name."
                    )


def _handlers(code: Registry, source: str) -> list[Command[Any, Any]]:
    """Return the handlers of a source on the same nodes."""
    handlers = {each.name: each for (name, _), each in code.handlers.items() if name == source}
    return [each for each in handlers.values() if not code.sources[source].at]


def _new_migrations(rows: RowCopies, machines: Sequence[AppMachine]) -> dict[str, bool]:
    """Return the tables with a rename or upgrade that no partition has begun, and whether it is an upgrade."""
    new = {}
    for name, table in rows.tables.items():
        if stored := [each.schema.tables[name] for each in machines if name in each.schema.tables]:
            is_upgrade = all(table.upgrade_name not in ("", *each.upgrades) for each in stored)
            if is_upgrade or all(table.renamed.keys() & each.fields.keys() for each in stored):
                new[name] = is_upgrade
    return new


def _missed_migrations(
    handler: Command[Any, Any], machines: Sequence[AppMachine], publishers: Sequence[Partition]
) -> Iterator[str]:
    """Yield a reason for each of a handler's waiting events whose rows a new migration would have changed."""
    sources = [cast(AppMachine, each.machine) for each in publishers]
    rows = source_rows(handler, sources[0].code)
    if handler.name not in machines[0].schema.commands or not (new := _new_migrations(rows, sources)):
        return
    upgraded, tables = [name for name in new if new[name]], " and ".join(new)
    for arguments in _waiting(handler, machines, publishers):
        if arguments is None:
            if upgraded:
                yield f"They are too old to check against the upgrade of {tables}."
        elif _misses_migration(handler, arguments, rows, upgraded):
            yield f"The migration of {tables} can't reach their rows."


def _misses_migration(
    handler: Command[Any, Any], arguments: bytes, rows: RowCopies, upgraded: Collection[str]
) -> bool:
    try:
        values = handler.arguments_in(arguments)
    except Refuse:
        with suppress(Refuse, ValueError):
            handler.arguments_in(rows.resent(arguments, upgraded))
            return True
        # No upgrade makes it fit, so it becomes a dead letter.
        return False
    classes = {type(each) for each in all_rows(values)}
    try:
        json = rows.resent(arguments, [name for name in upgraded if rows.tables[name].row_type in classes])
        return bool(rows.lost_field(json, values)) or (
            json != arguments and not same(handler.arguments_in(json), values)
        )
    except (Refuse, ValueError):
        return True


def _waiting(
    handler: Command[Any, Any], machines: Sequence[AppMachine], publishers: Sequence[Partition]
) -> Iterator[bytes | None]:
    """Do as `_unread` does for all publishers, and for the events in the subscriber's inboxes."""
    for machine in machines:
        for key, value in scan(machine.store, QUEUE, QUEUE_END):
            if (call := ENQUEUED.decode(value).call).name == INBOX:
                entry = ENTRIES.decode(call.arguments)
                if not entry.cancels and entry.call.name == handler.name:
                    yield entry.call.arguments
            elif call.name == handler.name and key.endswith(ORDERED) and UPGRADES.encode() not in call.arguments:
                yield call.arguments
        for publisher in publishers if machine.place.partition == 0 else ():
            yield from _unread(handler, machine, publisher)


def _misreadings(inbox: AppMachine, publisher: Partition) -> Iterator[tuple[str, str]]:
    """Yield the handler's name and the reason for each unread event of a partition that may be misread."""
    for handler in _handlers(inbox.code, publisher.machine.name):
        changes = TypeChanges(handler.name, inbox.schema, inbox.code)
        for arguments in _unread(handler, inbox, publisher) if changes else ():
            if arguments is None:
                log = cast(AppMachine, publisher.machine).place.log_name
                yield (
                    handler.name,
                    f"Its parameters have changed, and the events of {log} are too old to check at a start.",
                )
                continue
            try:
                handler.arguments_in(arguments)
            except Refuse:
                # It becomes a dead letter, as it may have with the old code.
                continue
            try:
                changes.check_stored(handler.arguments, arguments)
            except Refuse as refusal:
                yield handler.name, refusal.detail


def _unread(handler: Command[Any, Any], inbox: AppMachine, publisher: Partition) -> Iterator[bytes | None]:
    """Yield a handler's arguments for each unread event of a partition, or None if some are no longer in memory."""
    code, machine, feed = inbox.code, cast(AppMachine, publisher.machine), publisher.feed
    log = machine.place.log_name
    begins_after = code.sources[machine.name].after.get(log, 0)
    cursor = begins_after + inbox.mailbox.taken_in(sender_of(log, begins_after))
    last = feed.last if machine.last_event_at_start is None else machine.last_event_at_start
    if cursor >= last:
        return
    if cursor + 1 < feed.oldest_in_memory:
        yield None
        return
    for each in feed.behind(cursor, limit=last - cursor):
        if code.handlers.get((machine.name, (event := each.event).kind)) is handler:
            data = msgspec.msgpack.decode(event.data)
            received = ReceivedEvent(log, each.number, each.time_ns, event.kind, event.subject, data)
            message = message_for(handler, received, {}, machine.code)
            yield ENTRIES.decode(message.removeprefix(INBOX_TAG)).call.arguments
