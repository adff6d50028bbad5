"""The judgement of waiting values in a deploy check. It converts each as its reader will.

Checked by: tests/app/database/evolution/test_matrix.py, tests/app/state_machine/deploys/test_deploys.py
"""

from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import islice
from typing import Any, Final

import msgspec

from ropewalk.app.callables.calls.contracts import listed_in
from ropewalk.app.callables.calls.event_handlers import converted_event, event_reader, without_doubts
from ropewalk.app.callables.calls.functions import Command, Function
from ropewalk.app.callables.calls.member_order import restored_order
from ropewalk.app.callables.registry import Registry
from ropewalk.app.database.evolution import old_stamps
from ropewalk.app.database.evolution.chain import Unconvertible
from ropewalk.app.database.evolution.conversion import JOB, TIMER, Loader, convert, is_current
from ropewalk.app.database.evolution.missed_changes import Deploy
from ropewalk.app.database.evolution.plans import ChangePlan, TypeTree
from ropewalk.app.database.evolution.shapes import types_digest
from ropewalk.app.database.evolution.stamps import AppStamp, Declared, Stamp, decoded
from ropewalk.app.database.messages import Call
from ropewalk.app.database.rows.definitions import StoredTable, TableDefinition
from ropewalk.app.database.rows.models.classes import has_fields
from ropewalk.app.database.rows.models.forms import contents, differences
from ropewalk.app.database.store.keys import END
from ropewalk.app.database.store.overlay import Readable, scan
from ropewalk.app.database.store.schema import Schema
from ropewalk.app.errors import Refuse
from ropewalk.app.state_machine.deploys.migrations import reconciled
from ropewalk.app.state_machine.deploys.progress import with_progress

_SAMPLE_ROWS: Final = 10_000
"""The rows of a partition that show which inner classes a table's upgrade changes."""


def is_affected(function: Function[Any, Any], code: Registry, stored: Schema, *, results: bool = False) -> bool:
    """Return True if a deploy may keep this code from reading a function's waiting arguments, or `results`."""
    declared = (function.results if results else function.arguments).declared
    if code.chain.oldest > stored.oldest_migration or has_new_migration(declared, code, stored):
        return True
    if listed := listed_in(stored.contracts).get(function.name):
        return not is_current(listed[-1].result if results else listed[-1].arguments, declared)
    return not results and has_new_parameters(function, code, stored)


def has_new_migration(declared: Declared, code: Registry, stored: Schema) -> bool:
    """Return True if a deploy has a migration, or a table's upgrade, for one of a type's classes."""
    classes = {form.cls for table in _upgraded_tables(code, stored) for form in table.codec.forms}
    migrations = code.chain.concerning(declared.names)
    return any(each.number > stored.migration for each in migrations) or not classes.isdisjoint(
        declared.classes.values()
    )


def has_new_parameters(function: Function[Any, Any], code: Registry, stored: Schema) -> bool:
    """Return True if a function's parameters have other classes, members or fields than at the last deploy."""
    own = code.parameter_types.get(key := _key_of(function))
    return stored.parameters.get(key, own) != own


def call_problem(function: Function[Any, Any], json: bytes, stamp: bytes, code: Registry, deploy: Deploy) -> str:
    """Return why this code can't run a waiting call, or an empty text. One of newer code just goes on waiting."""
    arguments = function.arguments
    try:
        converted = arguments.converted(json, stamp, JOB if function.may_be_async else TIMER, deploy=deploy)
        arguments.decode(converted.json)
        if not stamp:
            plain, own = old_stamps.of_arguments(restored_order(json), arguments.declared)
            check_unrecorded(
                function, code, deploy.schema, plain, own, converted.json, arguments.declared, arguments.loader
            )
    except Unconvertible as error:
        return "" if error.is_newer else str(error)
    except Refuse as refusal:
        return refusal.detail
    return ""


def fits_by_plan(function: Function[Any, Any], stamp: bytes, code: Registry, deploy: Deploy) -> bool:
    """Return True if all runs of a job or workflow with this stamp fit, provided that one of them does."""
    declared, key = function.arguments.declared, _key_of(function)
    has_table_options = any(each.renamed or each.dropped or each.upgrade for each in declared.tables.values())
    if not (stamp and function.arguments.is_plain) or has_table_options or deploy.inner_classes:
        return False
    try:
        written = decoded(stamp)
        missed = code.chain.after(written.app.number)
    except Unconvertible:
        return False
    # The stored bounds have the names of the last deploy.
    if written.app.number != deploy.schema.migration or key not in deploy.schema.commands:
        return False
    aliases = {name for each in declared.shapes.values() for name in each.aliases}
    is_respelled = any(each.serialized or each.aliases.keys() - aliases for each in written.shapes.values())
    if written.others or written.app.tables or is_respelled:
        return False
    plan = ChangePlan(
        TypeTree(written.root, written.shapes), TypeTree(declared.root, declared.shapes), missed, function.name
    )
    before, now = (msgspec.json.decode(each[key]) for each in (deploy.schema.commands, code.signatures))
    return "$migrations" not in before and not plan.can_fail(before, now)


def event_problem(
    handler: Command[Any, Any], call: Call, code: Registry, stored: Schema, source: Deploy | None = None
) -> str:
    """Do as `call_problem` does for an event. `source` is the deploy of its source, if that is checked too."""
    call, doubts = without_doubts(call)
    if doubts.awaits and code.handlers.get(doubts.awaits[:2]) is not handler:
        return ""
    try:
        arguments = converted_event(code, handler, call, Stamp(), source)
        handler.arguments_in(arguments)
        if (reader := event_reader(handler)) is not None and reader.data_in(arguments) == reader.data_in(
            call.arguments
        ):
            # Its source may have other types than its handler, or none.
            json, own = reader.data_in(arguments), Stamp(app=AppStamp(code.chain.number))
            if not (
                call.stamp
                and reader.declared.shapes
                and types_digest(None, decoded(call.stamp).shapes) == types_digest(None, reader.declared.shapes)
            ):
                check_unrecorded(
                    handler, code, stored, json, own, json, reader.declared, reader.loader, reader.parameter
                )
    except Unconvertible as error:
        return "" if error.is_newer else str(error)
    except Refuse as refusal:
        # An unread one becomes a dead letter, as it may have with the old code.
        return "" if source else refusal.detail
    return ""


def check_unrecorded(
    function: Function[Any, Any], code: Registry, stored: Schema, json: bytes, own: Stamp, converted: bytes,
    declared: Declared, loader: Loader, path: str = "",
) -> None:  # fmt: skip
    """Raise Unconvertible if a value whose `own` stamp lacks types meant something else to the last deploy."""
    migrations = code.chain.concerning(declared.names)
    if not has_new_parameters(function, code, stored) or any(each.number > own.app.number for each in migrations):
        return
    before = old_stamps.of_parameters(stored.parameters[_key_of(function)], declared, own, path)
    meant = convert(json, before, declared, TIMER, loader).json
    if meant != converted:
        value = loader.load(converted)
        if fields := differences(value, loader.load(meant)) - differences(value, loader.load(converted)):
            raise Unconvertible(
                f"{f'`{max(fields)}`' if max(fields) else 'A value'} would be read as another member, class or "
                "position, and its writer's types were not recorded."
            )


def deploy_of(code: Registry, partitions: Iterable[tuple[Schema, Readable]]) -> Deploy:
    """Return a deploy on some partitions, with the inner classes that its tables' upgrades change in their rows."""
    schemas, changed = [], dict[str, str]()
    for stored, store in partitions:
        schemas.append(stored)
        for definition in _upgraded_tables(code, stored):
            if not any(has_fields(each.cls) for each in definition.codec.forms[1:]) or code.chain.number:
                continue
            table = StoredTable(definition, reconciled(stored, code, store).tables[definition.name])
            rows = islice(scan(store, table.prefix, table.prefix + END), _SAMPLE_ROWS)
            for _, row in with_progress(rows, f"Trying the upgrade of {definition.name}"):
                # Another check names a row on which the upgrade fails.
                with suppress(Exception):
                    json = table.json_of(row)
                    old, new = map(table.codec.clear_data, (table.renamed_fields(row), msgspec.json.decode(json)))
                    changed |= dict.fromkeys(
                        _changed_classes(old, new, table.codec.load(json)), definition.upgrade_name
                    )
    return Deploy(schemas[0], changed)


def _changed_classes(old: Any, new: Any, value: Any) -> Iterator[str]:
    """Yield the classes in a value whose fields have other values than in its `old` JSON data."""
    if type(old) is not type(new) or type(new) not in (dict, list) or old == new:
        return
    old, new = (each if type(each) is dict else dict(enumerate(each)) for each in (old, new))
    if has_fields(type(value)) and any(new.get(key, each) != each for key, each in old.items()):
        yield type(value).__name__
    inner = [*value.values()] if isinstance(value, dict | frozendict) else contents(value) or []
    # Tags come first.
    for key, each in zip(reversed(new), reversed(inner), strict=False):
        yield from _changed_classes(old.get(key), new[key], each)


def _upgraded_tables(code: Registry, stored: Schema) -> list[TableDefinition]:
    tables = [each for name, each in code.tables.items() if name in stored.tables]
    return [each for each in tables if each.upgrade_name not in ("", *stored.tables[each.name].upgrades)]


def _key_of(function: Function[Any, Any]) -> str:
    return f"{getattr(function, 'noun', '')}:{function.name}".removeprefix(":")
