"""The built-in command of imports. It keeps their records, and runs the commands of rows that refer to each other.

    ji  checksum of caller, command and name        an `ImportRecord`, which expires
    ji  checksum of command and first or last row   the same
    jf  checksum of command and all rows            the same without its sample, which stays

Checked by: tests/app/data_tools/test_import_runs.py
"""

from typing import Any, Final

import msgspec

from ropewalk.app.callables.calls.functions import Function
from ropewalk.app.callables.registry import Registry
from ropewalk.app.database.limits import IMPORT_RECORD_DAYS
from ropewalk.app.database.rows.arguments.field_schemas import bare_type
from ropewalk.app.database.store.keys import END
from ropewalk.app.database.store.schema import JOURNAL
from ropewalk.app.database.transactions.references import DeferringTransaction, check_new_references
from ropewalk.app.database.transactions.transaction import CURRENT, Transaction
from ropewalk.app.errors import Refuse
from ropewalk.app.state_machine.execution.import_messages import (
    EarlierRun,
    ImportCycle,
    ImportRecord,
    ImportReply,
    ReadRecord,
    SaveRecord,
    SelfReference,
)
from ropewalk.app.state_machine.repairs.field_changes import aware_fields
from ropewalk.app.state_machine.repairs.savepoints import savepoint
from ropewalk.core.codec import checksum

IMPORT: Final = "ropewalk.import"

_RECORDS: Final = JOURNAL + b"i"
_FILES: Final = JOURNAL + b"f"
_KEEP_NS: Final = IMPORT_RECORD_DAYS * 86_400 * 10**9
_SWEPT_RECORDS: Final = 8
"""How many other records a save looks at, to delete those that have expired."""

_REQUEST: Final = msgspec.json.Decoder(ReadRecord | SaveRecord | ImportCycle)
_RECORD: Final = msgspec.msgpack.Decoder(ImportRecord)


def run_import(code: Registry, transaction: Transaction, json: bytes, _: bool) -> bytes:
    """Run a request of `admin.import_routes`, which has checked the caller."""
    request, reply, store = _REQUEST.decode(json), ImportReply(), transaction.store
    if (command := code.commands.get(request.command)) is None or command.is_internal:
        raise Refuse("no_command", f"The leader's code has no command {request.command}.", 404)
    match request:
        case ReadRecord():
            if stored := store.get(_RECORDS + request.name.encode()):
                reply.record = _RECORD.decode(stored)
                reply.age_s = (transaction.time_ns - reply.record.time_ns) / 1e9
            for place, key in enumerate(_alias_keys(request)):
                if stored := store.get(key):
                    record = _RECORD.decode(stored)
                    reply.others.append(EarlierRun(place, record, (transaction.time_ns - record.time_ns) / 1e9))
            with savepoint(transaction, keeps=False) as reading:
                _describe_tables(reading, command, reply)
        case SaveRecord():
            key, request.record.time_ns = _RECORDS + request.name.encode(), transaction.time_ns
            if request.after_ns is not None:
                own, *others = (_time_of(store.get(each)) for each in (key, *_alias_keys(request)[:1]))
                if any(each not in (0, request.after_ns, own) for each in others):
                    raise Refuse("import_running", "Another import of this file has just begun. Nothing was sent.")
            for start in key, _RECORDS:
                for other, stored in store.page(start, _RECORDS + END, limit=_SWEPT_RECORDS):
                    if _time_of(stored) + _KEEP_NS < transaction.time_ns:
                        store.update({other: b""})
            for each in key, *_alias_keys(request):
                record = (
                    msgspec.structs.replace(request.record, sample=[]) if each.startswith(_FILES) else request.record
                )
                store.update({each: msgspec.msgpack.encode(record)})
        case ImportCycle():
            for row in request.rows:
                _run_deferring(transaction, command, bytes(row))
            for table in transaction.tables.values():
                check_new_references(transaction, table)
    return msgspec.json.encode(reply)


def _time_of(stored: bytes | None) -> int:
    return _RECORD.decode(stored).time_ns if stored else 0


def _alias_keys(request: ReadRecord | SaveRecord) -> list[bytes]:
    names = [checksum(b"alias\0", request.command.encode(), b"\0", each.encode()).hex() for each in request.aliases]
    return [(_RECORDS if place else _FILES) + name.encode() for place, name in enumerate(names)]


def _describe_tables(transaction: Transaction, command: Function[Any, Any], reply: ImportReply) -> None:
    parameters = command.signature.parameters
    types = [bare_type(command.codecs[name].type) for name in parameters]
    for definition, table in transaction.tables.items():
        names = table.schema.stored_names
        if definition.row_type in types:
            reply.aware_fields += aware_fields(transaction, transaction.table(definition))
        else:
            names = {name: name for name in parameters}
        references = [[name for name, _ in each.fields] for each in definition.indexes if each.target is definition]
        given = [[names[name] for name in each] for each in references if names.keys() >= {*each, *definition.key}]
        if given:
            reply.self_references.append(SelfReference([names[name] for name in definition.key], given))


def _run_deferring(outer: Transaction, command: Function[Any, Any], arguments: bytes) -> None:
    inner = DeferringTransaction(outer.store, outer.tables, outer.place, outer.time_ns, command.line, outer.id)
    carried = "enqueued", "first_enqueued", "migrated"
    for name in ("caller", "view", "events", "sent", *carried):
        setattr(inner, name, getattr(outer, name))
    token = CURRENT.set(inner)
    try:
        command.run(inner, arguments)
    finally:
        CURRENT.reset(token)
        inner.end()
    for name in carried:
        setattr(outer, name, getattr(inner, name))
