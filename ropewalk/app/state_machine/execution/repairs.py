"""The commands that every app has: an admin's repair of a row, and a purge's erasure of deleted rows' versions.

No function of an app can have their names, so they have no route. `admin.repair_calls` sends them.

Promise:    a repair is validated and indexed as any command is, and refused if the row differs from the one shown.
Checked by: tests/console/test_rows.py, tests/app/database/transactions/test_history.py
"""

from collections.abc import Callable
from functools import partial
from typing import Any, Final, NamedTuple

import msgspec

from ropewalk.app.callables.registry import Registry
from ropewalk.app.database.evolution.losses import lost_paths
from ropewalk.app.database.limits import HISTORY_REMOVAL_BYTES
from ropewalk.app.database.messages import Call
from ropewalk.app.database.rows.arguments.codecs import reason_of
from ropewalk.app.database.rows.changes.replaced_values import all_replaced, fields_before
from ropewalk.app.database.rows.codec import MARK
from ropewalk.app.database.rows.definitions import StoredTable
from ropewalk.app.database.rows.models.forms import without_tags
from ropewalk.app.database.rows.models.origins import remember
from ropewalk.app.database.store.overlay import Readable
from ropewalk.app.database.store.schema import SCHEMA, decode_schema
from ropewalk.app.database.store.version_store import VersionStore
from ropewalk.app.database.transactions.deletions import CASCADE
from ropewalk.app.database.transactions.event_gate import MOVE_EVENT_GATE, move_event_gate
from ropewalk.app.database.transactions.expiry import EXPIRE, OF_JOURNAL, continue_deletion, expire
from ropewalk.app.database.transactions.history import row_in
from ropewalk.app.database.transactions.inbox import INBOX, dispatch
from ropewalk.app.database.transactions.link_gate import SET_GATE, set_gate
from ropewalk.app.database.transactions.references import cascade
from ropewalk.app.database.transactions.registered_readers import REGISTER_READER, register_reader
from ropewalk.app.database.transactions.run_shards import USE_RUN_SHARD, use_run_shard
from ropewalk.app.database.transactions.step_replies import SWEEP_REPLIES, sweep_replies
from ropewalk.app.database.transactions.timer_hold import RESUME_TIMERS, resume_timers
from ropewalk.app.database.transactions.transaction import Transaction, refuse_moving
from ropewalk.app.errors import Refuse
from ropewalk.app.state_machine.execution.imports import IMPORT, run_import
from ropewalk.app.state_machine.execution.link_steps import run_link_letter, run_link_step
from ropewalk.app.state_machine.execution.mirror_reports import REPORT_MIRROR, store_report
from ropewalk.app.state_machine.followed_tables.messages import LINK_LETTER, LINK_STEP
from ropewalk.app.state_machine.followed_tables.ownership import check_owned
from ropewalk.app.state_machine.repairs import journal
from ropewalk.app.state_machine.repairs.steps import run_step
from ropewalk.app.state_machine.splits.requests import BEGIN_SPLIT, CANCEL_SPLIT, begin_split, cancel_split
from ropewalk.core.callers import Caller
from ropewalk.core.codec import checksum

REPAIR: Final = "ropewalk.repair"
ERASE_DELETED: Final = "ropewalk.erase_deleted"


class Repair(msgspec.Struct, frozen=True):
    """A change of the row with an encoded `key`: to the JSON `row`, back to a `version`, or else its deletion.

    `etag` identifies the state that the admin has seen. `who` counts only without access control. A `step` of
    `repairs` names its rows itself, and has no `table`. With `before_upgrade`, the version gets the values that
    the upgrade of this name has replaced.
    """

    table: str
    key: bytes
    etag: str
    who: str
    reason: str
    row: str | None = None
    version: int | None = None
    before_upgrade: str = ""
    step: msgspec.Raw = msgspec.field(default_factory=lambda: msgspec.Raw(b"null"))


class BuiltInCommand(NamedTuple):
    """The members of `Command` that an evaluation uses."""

    run: Callable[[Transaction, bytes, bool], bytes]
    line: str
    timeout_s: float | None = None


def etag_of(table: StoredTable, store: Readable, key: bytes) -> str:
    """Return a text that changes whenever a row does."""
    stored = table.completed(store.get(table.prefix + key) or b"")
    latest = table.history.latest(store, key, stored) if table.history and table.history.schema.since_ns else None
    # Only the fields that release 0.4.0 had, so that an etag stays valid across an upgrade.
    state = msgspec.structs.astuple(latest)[:8] if latest else stored
    return checksum(table.prefix, table.generation, msgspec.msgpack.encode(state)).hex()


def row_changed() -> Refuse:
    """Return the refusal of a repair whose `etag` is outdated."""
    return Refuse("row_changed", "The row has changed since it was shown. Look at it again.")


def _repair(transaction: Transaction, json: bytes, _: bool) -> bytes:
    repair = msgspec.json.decode(json, type=Repair)
    caller = transaction.caller = transaction.caller or Caller(repair.who, ("admin",))
    if not caller.may("admin") or caller.only:
        raise Refuse("may_not", "Only an admin may repair rows.", 403)
    transaction.reason = repair.reason
    if not repair.table:
        return run_step(transaction, bytes(repair.step))
    table = next((each for each in transaction.tables.values() if each.definition.name == repair.table), None)
    if table is None:
        raise Refuse("not_found", f"The leader's code has no table {repair.table}.", 404)
    check_owned(table.definition)
    if table.schema.is_moving:
        refuse_moving(table)
    key, store = repair.key, transaction.store
    if etag_of(table, store, key) != repair.etag:
        raise row_changed()
    stored = store.get(table.prefix + key) or b""
    if not stored and repair.version is None:
        raise Refuse("not_found", "This row doesn't exist.", 404)
    if stored and not _is_usable(table, key, stored):
        transaction.discard(table, key)
    tracked = transaction.track(table, key)
    try:
        row = _replacement(transaction, table, repair, stored)
        if row is not None and table.key_of(row) != key:
            raise ValueError("its key can't be changed")
    except Refuse:
        raise
    except Exception as error:
        raise Refuse("invalid_row", f"The row would be invalid: {reason_of(error)}.", 422) from error
    transaction.put(table, tracked, row)
    if row is None:
        cascade(transaction, table, key)
    elif repair.row is not None:
        tracked.restore_unknown(table.unknown_fields(stored))
    transaction.commit()
    if (store.get(table.prefix + key) or b"") == stored:
        raise Refuse("unchanged", "The row already has these values, or its validators restore them.", 422)
    return b"null"


def _is_usable(table: StoredTable, key: bytes, stored: bytes) -> bool:
    if table.has_failed_migration(key, stored):
        return False
    try:
        row = table.codec.load(table.json_of(stored))
        table.entries_of(row, key)
        return table.key_of(row) == key
    except Exception:  # noqa: BLE001 - whatever the app's `upgrade` and index functions raise
        return False


def _replacement(transaction: Transaction, table: StoredTable, repair: Repair, stored: bytes) -> Any:
    """Return the new row, or None. Field validators get only the values that the admin has typed."""
    codec, origins = table.codec, transaction.origins
    if repair.row is not None:
        fields = msgspec.json.decode(repair.row, type=dict[str, Any])
        current = transaction.track(table, repair.key).row
        # Editing an unreadable row is an upgrade by hand.
        json = codec.adopt(fields, MARK, table.renamed_fields(stored) if current is None else None)
        for path in lost_paths(without_tags(fields), msgspec.json.decode(codec.plain(json)), ""):
            raise ValueError(f"it has no field `{path}`")
        row = codec.load(json)
        if current is not None:
            codec.remember_edit(row, current, fields, origins)
            return row
    elif repair.version is not None:
        history, store = table.history, transaction.store
        versions = history.versions(store, repair.key, stored, below=repair.version + 1) if history else iter(())
        version, shadows = next(versions, (None, []))
        if version is None or version.number != repair.version or not version.row:
            raise Refuse("not_found", "This version is no longer kept.", 404)
        row = row_in(table, version)
        transaction.track(table, repair.key).restore_unknown(table.unknown_fields(version.row))
        if repair.before_upgrade:
            json = table.json_of(version.row)
            if not (fields := fields_before(repair.before_upgrade, all_replaced(table, version, shadows, json))):
                raise Refuse("not_found", "The values from before this upgrade are no longer kept.", 404)
            row = codec.load(codec.adopt(data := msgspec.json.decode(json) | fields, MARK))
            for path in lost_paths(without_tags(data), msgspec.json.decode(codec.plain(codec.dump_stored(row))), ""):
                raise ValueError(f"it no longer has the field `{path}`. Edit it instead")
        codec.check(row)
    else:
        return None
    remember(row, origins, is_valid=True)
    return row


def _erase_deleted(transaction: Transaction, json: bytes, _: bool) -> bytes:
    """Do one step for the rows deleted up to a time, by default now. Return that time, or 0 when all is done."""
    until_ns, store = int(json) or transaction.time_ns, transaction.store
    journal.purge(store, until_ns)
    schema = decode_schema(store.get(SCHEMA))
    for history in [VersionStore(each.history) for each in schema.tables.values() if each.history]:
        if not store.writes:
            store.update(history.erase_deleted(store, until_ns=until_ns, bytes_max=HISTORY_REMOVAL_BYTES))
            store.update(history.erase_replaced(store, bytes_max=HISTORY_REMOVAL_BYTES))
    # Each record also removes a part of the tables and histories that were dropped.
    return b"%d" % (until_ns if store.writes or schema.garbage else 0)


def _expire(transaction: Transaction, json: bytes, is_enqueued: bool) -> bytes:
    if json != OF_JOURNAL:
        return expire(transaction, json, is_enqueued)
    journal.expire(transaction)
    return b"null"


BUILT_IN: Final = {
    REPAIR: BuiltInCommand(_repair, "a repair"),
    EXPIRE: BuiltInCommand(_expire, "the expiry of a row"),
    CASCADE: BuiltInCommand(continue_deletion, "a large cascade"),
    ERASE_DELETED: BuiltInCommand(_erase_deleted, "a purge"),
    REPORT_MIRROR: BuiltInCommand(store_report, "the report of a mirror"),
    REGISTER_READER: BuiltInCommand(register_reader, "the registration of a reader"),
    RESUME_TIMERS: BuiltInCommand(resume_timers, "the resumption of timers"),
    SWEEP_REPLIES: BuiltInCommand(sweep_replies, "the sweep of replies"),
    USE_RUN_SHARD: BuiltInCommand(use_run_shard, "the opening of a shard"),
    SET_GATE: BuiltInCommand(set_gate, "the link"),
    MOVE_EVENT_GATE: BuiltInCommand(move_event_gate, "a subscription"),
    BEGIN_SPLIT: BuiltInCommand(begin_split, "a split"),
    CANCEL_SPLIT: BuiltInCommand(cancel_split, "the cancellation of a split"),
}

_WITH_CODE: Final = {
    IMPORT: (run_import, "an import"),
    LINK_STEP: (run_link_step, "the link"),
    LINK_LETTER: (run_link_letter, "the link"),
}


def built_in(name: str, code: Registry) -> BuiltInCommand | None:
    """Return the built-in command of an app with this name, or None."""
    if name == INBOX:
        inbox: BuiltInCommand = code.derived[_inbox_of, code]
        return inbox
    if name not in _WITH_CODE:
        return BUILT_IN.get(name)
    run, line = _WITH_CODE[name]
    return BuiltInCommand(partial(run, code), line)


def _inbox_of(code: Registry) -> BuiltInCommand:
    def check_repeat(waiting: Call, call: Call) -> None:
        if call.name in code.commands:
            code.commands[call.name]._check_repeat(waiting, call)

    return BuiltInCommand(partial(dispatch, check_repeat), "the inbox")
