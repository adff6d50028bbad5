"""Rows that expire. Each entry of the index on their time has a timer: an enqueued command that deletes the row.

A timer's key follows from its entry, so the two are written and deleted together. It has its row's partition key,
so a split moves the two together. A timer whose index is gone does nothing, and `deploys.migrations` removes it.
A timer with a large cascade deletes a part, and enqueues itself again. Meanwhile `expired_rows` hides the rest.
Each of the `deletions` has such a timer too, which is due at once.

Promise:    a row is never deleted before its time, and its deletion is a command like any other.
Checked by: tests/app/database/constraints/
"""

from typing import Final, NamedTuple

import msgspec

from ropewalk.app.database.messages import Call
from ropewalk.app.database.rows.definitions import StoredTable
from ropewalk.app.database.store.keys import encode_key, first_value
from ropewalk.app.database.store.overlay import Readable
from ropewalk.app.database.store.schema import PREFIX_BYTES, Schema, prefix_of
from ropewalk.app.database.transactions import queue
from ropewalk.app.database.transactions.deletions import CASCADE, Deletion, deletions_of
from ropewalk.app.database.transactions.expired_rows import delete_step, deletion_step
from ropewalk.app.database.transactions.transaction import Deferred, Transaction
from ropewalk.app.errors import Refuse
from ropewalk.errors import with_article

EXPIRE: Final = "ropewalk.expire"

OF_JOURNAL: Final = b'{"table":"(undo of a repair)","entry":""}'
"""The arguments of the timer of `repairs.journal`. Release 0.4.0 would not start with a timer of another name."""

_EPOCH: Final = encode_key(queue.EPOCH)


class _Arguments(msgspec.Struct, frozen=True, omit_defaults=True):
    """A timer's table, and its index entry without the prefix, which differs between partitions."""

    table: str
    entry: bytes
    has_begun: bool = False


class ExpiryTimer(NamedTuple):
    """A row of the queue."""

    partition_key: str
    key: bytes
    value: bytes


def timer_of(table: StoredTable, entry: bytes, *, has_begun: bool = False) -> ExpiryTimer | None:
    """Return the timer of an index entry, or None unless its value is a datetime with a time zone."""
    entry = entry[PREFIX_BYTES:]
    moment, row_key = entry[: len(_EPOCH)], entry[len(_EPOCH) :]
    if moment[0] != _EPOCH[0]:
        return None
    arguments = msgspec.json.encode(_Arguments(table.definition.name, entry))
    key = queue.derived_key((int.from_bytes(moment) - int.from_bytes(_EPOCH)) * 1_000, arguments)
    if has_begun:
        arguments = msgspec.json.encode(_Arguments(table.definition.name, entry, has_begun))
    call = Call(EXPIRE, arguments, first_value(row_key).hex())
    return ExpiryTimer(call.partition_key, key, msgspec.msgpack.encode(queue.Enqueued(call)))


def update_timers(transaction: Transaction, table: StoredTable) -> None:
    """Add and delete the timers of the entries that a command has written. Raises Refuse for a naive datetime."""
    index = next(each for each in table.indexes if each.definition.expires)
    for entry, key in [each for each in transaction.store.writes.items() if each[0].startswith(index.prefix)]:
        if (timer := timer_of(table, entry)) is not None:
            if not key and table.definition.referrers:
                _check_not_begun(transaction, table, timer)
            queue.write_derived(transaction, timer.partition_key, timer.key, timer.value if key else b"")
        elif key:
            field = index.definition.fields[0][0]
            name = table.definition.name
            detail = f"{with_article(name)} expires at `{field}`, which needs a time zone ({transaction.line})."
            raise Refuse("invalid_row", f"{detail} Nothing was changed.", 422)


def expire(transaction: Transaction, json: bytes, is_enqueued: bool) -> bytes:
    """Run a timer: delete its row, if that still expires at this time."""
    if not is_enqueued:
        raise Refuse("may_not", "Only its timer expires a row.", 403)
    timer = msgspec.json.decode(json, type=_Arguments)
    for table in [transaction.table(each) for each in transaction.tables if each.name == timer.table]:
        for index in table.indexes:
            key = transaction.store.get(index.prefix + timer.entry) if index.definition.expires else None
            if key and not delete_step(transaction, [(table, key)]):
                _continue_later(transaction, table, index.prefix + timer.entry)
                return b"null"
    transaction.commit()
    return b"null"


def step_call(deletion: Deletion) -> Call:
    """Return the call that takes the next step of a deletion, in its row's partition."""
    return Call(CASCADE, msgspec.json.encode(deletion), first_value(deletion.key).hex())


def enqueue_step(transaction: Transaction, deletion: Deletion) -> None:
    """Enqueue the next step of a deletion."""
    call = step_call(deletion)
    key = queue.derived_key(transaction.now_ns(), call.arguments)
    queue.write_derived(transaction, call.partition_key, key, msgspec.msgpack.encode(queue.Enqueued(call)))


def continue_deletion(transaction: Transaction, json: bytes, is_enqueued: bool) -> bytes:
    """Run the command `CASCADE`. While its timer is held, the node calls it instead."""
    if not is_enqueued and transaction.caller is not None:
        raise Refuse("may_not", "Only the node continues a deletion.", 403)
    deletion = msgspec.json.decode(json, type=Deletion)
    if deletion in deletions_of(transaction).pending and not deletion_step(transaction, deletion) and is_enqueued:
        enqueue_step(transaction, deletion)
    _update_all_timers(transaction)
    return b"null"


def table_of_timer(call: Call) -> str:
    """Return the name of the table whose row a timer deletes."""
    if call.name == CASCADE:
        return msgspec.json.decode(call.arguments, type=Deletion).referrer
    return msgspec.json.decode(call.arguments, type=_Arguments).table


def is_obsolete(enqueued: bytes, schema: Schema, store: Readable) -> bool:
    """Return True if a row of the queue is a timer without an index entry."""
    if (call := queue.ENQUEUED.decode(enqueued).call).name != EXPIRE or call.arguments == OF_JOURNAL:
        return False
    timer = msgspec.json.decode(call.arguments, type=_Arguments)
    indexes = schema.tables[timer.table].indexes.values() if timer.table in schema.tables else ()
    return not any(each.expires and store.get(prefix_of(each.number) + timer.entry) for each in indexes)


def _check_not_begun(transaction: Transaction, table: StoredTable, timer: ExpiryTimer) -> None:
    """Keep a command whose partition's clock is behind from renewing a row that has lost a part of its cascade."""
    if transaction.view is None or queue.due_ns_of(timer.key) <= transaction.time_ns:
        return
    transaction.view.assign(timer.key, transaction.place.partition_of(timer.partition_key))
    if transaction.store.get(timer.key) not in (None, timer.value):
        raise Deferred(f"This {table.definition.name} has just expired, and is being deleted.")


def _update_all_timers(transaction: Transaction) -> None:
    # Not `commit`, which checks references: in a cycle, an expired row dangles until a later step deletes it.
    for each in transaction.used_rows:
        if update_timers in each.definition.commit_hooks:
            update_timers(transaction, each)


def _continue_later(transaction: Transaction, table: StoredTable, entry: bytes) -> None:
    _update_all_timers(transaction)
    if (timer := timer_of(table, entry, has_begun=True)) is not None:
        queue.write_derived(transaction, *timer)
