"""The warnings of `schema check` about events between apps: readers that a deploy would hurt, and renamed sources.

They refuse nothing, since the other team may have agreed to the change.

Not given:  for an app that declares no events, more than the fields that its new migrations rename or drop.
Checked by: tests/app/node/background/test_event_contracts.py, test_renamed_sources.py
"""

from collections.abc import Iterator, Sequence

from ropewalk.app.callables.calls.event_fields import written_classes
from ropewalk.app.callables.registry import Registry
from ropewalk.app.database.evolution.chain import name_after
from ropewalk.app.database.evolution.stamps import Stamp, decoded
from ropewalk.app.database.transactions.registered_readers import registrations_in
from ropewalk.app.node.background.field_check import FieldCheck
from ropewalk.app.node.background.source_check import stored_names
from ropewalk.app.node.preflight.check import StoredApp
from ropewalk.app.node.serving.event_schemas import event_schemas
from ropewalk.core.event_fields import ReadField, Reads, SchemaFields
from ropewalk.core.partition import Partition
from ropewalk.events.anchors import replay_advice
from ropewalk.events.positions import Positions
from ropewalk.runtime.calls.event_readers import WEBHOOK


def event_warnings(code: Registry, stored: StoredApp) -> list[str]:
    """Return what a deploy would do to the app's readers, and to its own positions in its sources."""
    if not stored.partitions:
        return []
    readers = _readers(code, stored)
    if code.event_kinds:
        warnings = _against_declarations(code, readers)
    else:
        warnings = _against_migrations(code, readers, stored.partitions)
    return list(dict.fromkeys([*warnings, *_replays(code, stored.partitions[0])]))


def unchecked_readers(code: Registry, stored: StoredApp) -> Iterator[str]:
    """Yield the readers that `event_warnings` can't judge fully."""
    if not stored.partitions:
        return
    readers = _readers(code, stored)
    remote = ", ".join(sorted(readers.keys() - code.colocated.keys()))
    if remote and not code.event_kinds:
        yield f"What {remote} would get, except through migrations. Declare the events with `app.event`."
    known = stored.partitions[0].feed.readers.known
    if unknown := ", ".join(sorted(each for each in known if each not in readers and not each.startswith(WEBHOOK))):
        yield f"The events that go to {unknown}, which has not registered what it reads."


def _readers(code: Registry, stored: StoredApp) -> dict[str, Reads]:
    """Return what each reader uses, by its registration, or by its new code if it runs on the same nodes."""
    known = stored.partitions[0].feed.readers.known
    readers = {
        name: reads for each in stored.machines for name, reads in registrations_in(each.store) if name in known
    }
    for name, other in code.colocated.items():
        if code.name in other.sources and not other.sources[code.name].at:
            inbox = next((each for each in (*stored.partitions, *stored.others) if each.machine.name == name), None)
            positions = Positions({} if inbox is None else inbox.mailbox.counts().accepted)
            readers[name] = FieldCheck(other, code.name).reads(positions.stored_name(code.name), positions.marks)
    return dict(sorted(readers.items()))


def _against_declarations(code: Registry, readers: dict[str, Reads]) -> Iterator[str]:
    schemas = {kind: SchemaFields(each) for kind, each in event_schemas(code).items()}
    for reader, reads in readers.items():
        for kind, fields in reads.items():
            if (schema := schemas.get(kind)) is None:
                yield f"{reader} handles the events {kind!r}, which this code doesn't declare."
                continue
            for field in fields:
                accepted = {*field.types, *(["integer"] if "number" in field.types else [])}
                if schema.lacks(field):
                    yield f"{_use(reader, kind, field)}, which this code's events lack."
                elif accepted and (others := schema.types_of(field) - accepted):
                    before, now = " or ".join(field.types), " or ".join(sorted(others))
                    yield f"{_use(reader, kind, field)} as {before}, and this code's may be {now}."


def _against_migrations(code: Registry, readers: dict[str, Reads], partitions: Sequence[Partition]) -> Iterator[str]:
    """Compare with the classes of the newest events, as the migrations that they have missed would change them."""
    if not readers:
        return
    stamps: dict[str, dict[bytes, None]] = {}
    for feed in (each.feed for each in partitions):
        for numbered in feed.behind(feed.oldest_in_memory - 1, limit=feed.last):
            if numbered.event.stamp:
                stamps.setdefault(numbered.event.kind, {})[numbered.event.stamp] = None
    for reader, reads in readers.items():
        for kind, fields in reads.items():
            for stamp in map(decoded, stamps.get(kind, ())):
                for field in fields:
                    if number := _migration_removing(field, stamp, code):
                        yield f"{_use(reader, kind, field)}, which migration {number} renames or drops."


def _migration_removing(field: ReadField, stamp: Stamp, code: Registry) -> int:
    """Return the number of the migration after which an event's class no longer has a field, or 0."""
    missed = [each for each in code.chain.entries if each.number > stamp.app.number]
    for cls in written_classes(stamp, field.parent):
        names = field.names & cls.shape.fields.keys()
        for at, migration in enumerate(missed):
            if names and migration.target in [name_after(each, missed[:at]) for each in (cls.name, *cls.shape.bases)]:
                names = {migration.renamed.get(each, each) for each in names - {*migration.dropped}} & field.names
                if not names:
                    return migration.number
    return 0


def _use(reader: str, kind: str, field: ReadField) -> str:
    return f"{reader} reads {f'`{field.path}`' if field.path else 'the data'} of the events {kind!r}"


def _replays(code: Registry, inbox: Partition) -> Iterator[str]:
    """Warn of each new source that may be a former one. Only its URL could tell, and a check calls no other app."""
    positions = Positions(inbox.mailbox.counts().accepted)
    in_use = stored_names(code, positions)
    for source in code.sources.values():
        if source.at and not source.after and not positions.events_read(in_use[source.name]):
            for former in positions.abandoned({*in_use.values()}):
                yield (
                    f"The source {source.name!r} is new, and {former!r} is no longer subscribed. If they are one "
                    f"feed, the subscription waits. {replay_advice(source.name, former)}"
                )
