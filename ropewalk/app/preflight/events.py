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
from itertools import chain, product
from typing import Any, NamedTuple, cast

import msgspec

from ropewalk.app.calls.event_handlers import message_for, source_rows
from ropewalk.app.calls.functions import Command
from ropewalk.app.deploys.type_changes import TypeChanges
from ropewalk.app.errors import Refuse
from ropewalk.app.registry import Registry
from ropewalk.app.rows.forms import same
from ropewalk.app.rows.origins import all_rows
from ropewalk.app.state import AppState
from ropewalk.app.store.overlay import scan
from ropewalk.app.store.schema import QUEUE, QUEUE_END
from ropewalk.app.transactions.inbox import ENTRIES, INBOX, INBOX_TAG, ORDERED
from ropewalk.app.transactions.queue import ENQUEUED
from ropewalk.app.transactions.row_copies import UPGRADES, RowCopies
from ropewalk.core.partition import Partition
from ropewalk.events.messages import ReceivedEvent
from ropewalk.events.subscriptions import sender_of


class _Subscription(NamedTuple):
    """A handler with its app's code and machines, and its source's partitions and, if known, code."""

    handler: Command[Any, Any]
    code: Registry
    machines: Sequence[AppState]
    publishers: Sequence[Partition]
    source: Registry | None


def event_problems(code: Registry, machines: Sequence[AppState], partitions: Sequence[Partition]) -> Iterator[str]:
    """Yield a reason for each handler that would misread a waiting event. `partitions` are those of all apps."""
    name, apps = machines[0].name, dict[str, list[Partition]]()
    codes = code.colocated | {name: code}
    for each in partitions:
        apps.setdefault(each.machine.name, []).append(each)
    for source, subscriber in product(apps, sorted(apps.keys() & codes)):
        inboxes = [cast(AppState, each.machine) for each in apps[subscriber]]
        for handler in _handlers(codes[subscriber], source) if name in (source, subscriber) else ():
            subscription = _Subscription(handler, codes[subscriber], inboxes, apps[source], codes.get(source))
            if subscriber == name and (reason := next(_misreadings(subscription), "")):
                yield (
                    f"{handler.line}: Unread events wait for {handler.name}. {reason} Keep the old parameters until "
                    "it has handled them. If the events have the new types already, give the handler another name."
                )
            elif reason := next(_missed_migrations(subscription), ""):
                yield (
                    f"{handler.line}: Unread events of {source} wait for {handler.name}. {reason} Run the earlier "
                    "code until it has handled them. To read them as they are, give the handler another name."
                )


def apps_sharing_rows(code: Registry, machines: Sequence[AppState]) -> set[str]:
    """Return an app's sources and subscribers whose events may have rows that this start migrates."""
    name = machines[0].name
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


def _handlers(code: Registry, source: str) -> list[Command[Any, Any]]:
    """Return the handlers of a source on the same nodes."""
    handlers = {each.name: each for (name, _), each in code.handlers.items() if name == source}
    return [each for each in handlers.values() if not code.sources[source].at]


def _new_migrations(rows: RowCopies, machines: Sequence[AppState]) -> dict[str, bool]:
    """Return the tables with a rename or upgrade that no partition has begun, and whether it is an upgrade."""
    new = {}
    for name, table in rows.tables.items():
        if stored := [each.schema.tables[name] for each in machines if name in each.schema.tables]:
            is_upgrade = all(table.upgrade_name not in ("", *each.upgrades) for each in stored)
            if is_upgrade or all(table.renamed.keys() & each.fields.keys() for each in stored):
                new[name] = is_upgrade
    return new


def _missed_migrations(subscription: _Subscription) -> Iterator[str]:
    """Yield a reason for each of a handler's waiting events whose rows a new migration would have changed."""
    handler, _, machines, publishers, source = subscription
    if source is None:
        return
    rows, sources = source_rows(handler, source), [cast(AppState, each.machine) for each in publishers]
    if handler.name not in machines[0].schema.commands or not (new := _new_migrations(rows, sources)):
        return
    upgraded, tables = [name for name in new if new[name]], " and ".join(new)
    for arguments in chain(_received(subscription), _unread(subscription)):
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


def _misreadings(subscription: _Subscription) -> Iterator[str]:
    """Yield a reason for each unread event that a handler's new parameters may misread."""
    handler = subscription.handler
    changes = TypeChanges(handler.name, subscription.machines[0].schema, subscription.code)
    for arguments in _unread(subscription) if changes else ():
        if arguments is None:
            source = subscription.publishers[0].machine.name
            yield f"Its parameters have changed, and the events of {source} are too old to check at a start."
            continue
        try:
            handler.arguments_in(arguments)
        except Refuse:
            # It becomes a dead letter, as it may have with the old code.
            continue
        try:
            changes.check_stored(handler.arguments, arguments)
        except Refuse as refusal:
            yield refusal.detail


def _received(subscription: _Subscription) -> Iterator[bytes]:
    """Yield a handler's arguments for each event in the subscriber's queues."""
    name = subscription.handler.name
    for machine in subscription.machines:
        for key, value in scan(machine.store, QUEUE, QUEUE_END):
            if (call := ENQUEUED.decode(value).call).name == INBOX:
                entry = ENTRIES.decode(call.arguments)
                if not entry.cancels and entry.call.name == name:
                    yield entry.call.arguments
            elif call.name == name and key.endswith(ORDERED) and UPGRADES.encode() not in call.arguments:
                yield call.arguments


def _unread(subscription: _Subscription) -> Iterator[bytes | None]:
    """Yield a handler's arguments for each event at its source, or None if some are no longer in memory."""
    handler, code, machines, publishers, source = subscription
    for inbox, publisher in product((each for each in machines if each.place.partition == 0), publishers):
        machine, feed = cast(AppState, publisher.machine), publisher.feed
        log = machine.place.log_name
        begins_after = code.sources[machine.name].after.get(log, 0)
        cursor = begins_after + inbox.mailbox.taken_in(sender_of(log, begins_after))
        last = feed.last if machine.last_event_at_start is None else machine.last_event_at_start
        if cursor >= last:
            continue
        if cursor + 1 < feed.oldest_in_memory:
            yield None
            continue
        for each in feed.behind(cursor, limit=last - cursor):
            if code.handlers.get((machine.name, (event := each.event).kind)) is handler:
                data = msgspec.msgpack.decode(event.data)
                received = ReceivedEvent(log, each.number, each.time_ns, event.kind, event.subject, data)
                message = message_for(handler, received, {}, source)
                yield ENTRIES.decode(message.removeprefix(INBOX_TAG)).call.arguments
