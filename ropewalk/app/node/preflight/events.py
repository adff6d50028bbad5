"""The check that a deploy doesn't change the meaning of the events that an app has yet to receive.

An event's stamp has its source's types. Where its handler has others, their last deploy says how it was to be read.

Promise:    events are read only if a handler's types have changed, or if the source's deploy migrates them.
Not given:  a check of sources that are not apps on this node, or of events that older nodes publish later.
Checked by: tests/app/node/preflight/test_event_deploys.py
"""

from collections.abc import Iterator, Sequence
from itertools import chain, product
from typing import Any, NamedTuple, cast

import msgspec

from ropewalk.app.callables.calls.event_handlers import is_event, message_for
from ropewalk.app.callables.calls.functions import Command
from ropewalk.app.callables.registry import Registry
from ropewalk.app.database.evolution.missed_changes import Deploy
from ropewalk.app.database.messages import Call
from ropewalk.app.database.rows.tables.fingerprints import moved_fields
from ropewalk.app.database.store.overlay import scan
from ropewalk.app.database.store.schema import QUEUE, QUEUE_END, ParameterTypes, Schema
from ropewalk.app.database.transactions.inbox import ENTRIES, INBOX, INBOX_TAG, ORDERED
from ropewalk.app.database.transactions.queue import ENQUEUED
from ropewalk.app.state_machine.deploys.waiting_values import (
    deploy_of,
    event_problem,
    has_new_migration,
    has_new_parameters,
)
from ropewalk.app.state_machine.state import AppState
from ropewalk.core.partition import Partition
from ropewalk.events.messages import ReceivedEvent
from ropewalk.events.positions import Positions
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
            if reason := next(_problems(subscription, is_own=subscriber == name), ""):
                yield (
                    f"{handler.line}: Unread events of {source} wait for {handler.name}. {reason} Run the earlier "
                    "code until it has handled them. To read them as they are, give the handler another name."
                )


def apps_sharing_rows(code: Registry, machines: Sequence[AppState]) -> set[str]:
    """Return an app's sources and subscribers whose events may have values that this start migrates."""
    name = machines[0].name
    sources = {
        other
        for other, source in code.colocated.items()
        for each in _handlers(code, other)
        if any(
            table.upgrade and table.row_type in each.arguments.declared.classes.values()
            for table in source.tables.values()
        )
    }
    return sources | {
        other
        for other, subscriber in code.colocated.items()
        for each in _handlers(subscriber, name)
        if _is_migrated(each, code, machines)
    }


def _handlers(code: Registry, source: str) -> list[Command[Any, Any]]:
    """Return the handlers of a source on the same nodes."""
    handlers = {each.name: each for (name, _), each in code.handlers.items() if name == source}
    return [each for each in handlers.values() if not code.sources[source].at]


def _is_migrated(handler: Command[Any, Any], source: Registry, machines: Sequence[AppState]) -> bool:
    """Return True if a source's deploy, which no partition has begun, adds or deletes migrations of a handler's."""
    declared = handler.arguments.declared
    return all(
        has_new_migration(declared, source, each.schema) or source.chain.oldest > each.schema.oldest_migration
        for each in machines
    )


def _problems(subscription: _Subscription, *, is_own: bool) -> Iterator[str]:
    """Yield a reason for each waiting event that a handler can't read. Its app `is_own` if that is deployed."""
    handler, code, machines, publishers, source = subscription
    stored, sources = machines[0].schema, [cast(AppState, each.machine) for each in publishers]
    is_changed = is_own and has_new_parameters(handler, code, stored)
    is_migrated = source is not None and _is_migrated(handler, source, sources)
    if handler.name not in stored.commands or not (is_changed or is_migrated):
        return
    deploy = deploy_of(source, [(each.schema, each.store) for each in sources]) if source else Deploy(Schema())
    for call in chain(_received(subscription), _unread(subscription)):
        if call is None:
            before, now = stored.parameters.get(handler.name), code.parameter_types[handler.name]
            if is_migrated or not _has_only_grown(before, now, _migrated_rows(code, source or code)):
                yield "Its types have changed, and they are too old to check at a start."
        elif reason := event_problem(handler, call, code, stored, deploy):
            yield reason


def _migrated_rows(*apps: Registry) -> set[str]:
    tables = [each for code in apps for each in code.tables.values()]
    return {each.row_type.__name__ for each in tables if each.renamed or each.dropped or each.upgrade}


def _has_only_grown(before: ParameterTypes | None, now: ParameterTypes, migrated: set[str]) -> bool:
    """Return True if parameters have only gained members, and have only gained or only lost fields.

    The fields of the `migrated` classes don't count.
    """
    if before is None:
        return True
    has_members = all(each.items() <= now.enums.get(path, each).items() for path, each in before.enums.items())
    has_classes = all(now.classes.get(path, each) == each for path, each in before.classes.items())
    inside = tuple(f"{path}." for path, names in now.classes.items() if migrated.intersection(names))
    old, new = ({path for path in each.classes if not path.startswith(inside)} for each in (before, now))
    is_nested = old <= new or new <= old
    return has_members and has_classes and is_nested and not any(moved_fields(before.positions, now.positions))


def _received(subscription: _Subscription) -> Iterator[Call]:
    """Yield a handler's call for each event in the subscriber's queues."""
    name = subscription.handler.name
    for machine in subscription.machines:
        for key, value in scan(machine.store, QUEUE, QUEUE_END):
            if (call := ENQUEUED.decode(value).call).name == INBOX:
                entry = ENTRIES.decode(call.arguments)
                if not entry.cancels and entry.call.name == name and is_event(subscription.code, entry.call):
                    yield entry.call
            elif call.name == name and key.endswith(ORDERED) and is_event(subscription.code, call):
                yield call


def _unread(subscription: _Subscription) -> Iterator[Call | None]:
    """Yield a handler's call for each event at its source, or None if some are no longer in memory."""
    handler, code, machines, publishers, _ = subscription
    for inbox, publisher in product((each for each in machines if each.place.partition == 0), publishers):
        machine, feed = cast(AppState, publisher.machine), publisher.feed
        log = machine.place.log_name
        given = code.sources[machine.name].after.get(log)
        begins_after = Positions(inbox.mailbox.counts().accepted).start_in(log, given) or 0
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
                message = message_for(code, machine.name, received, {}, event.stamp)
                yield ENTRIES.decode(message.removeprefix(INBOX_TAG)).call
