"""The check that an app on several partitions answers as a serial run on one store does.

Each committed command runs again, alone, with the time and the random numbers of its last run, in the order in which
the records were appended. A record is appended between a call and its reply, so that order proves strict
serializability. The serial run uses no lock, guess or message. Across a deploy it has the later code throughout,
which may add indexes and fields with defaults.

Not given:  a verdict on functions that read the system's clock or global state; the expiry of histories.
Checked by: tests/testing/canaries/test_app_partitions.py
"""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from math import inf
from typing import Any, Final

import msgspec

from ropewalk.app.callables.calls.functions import Function
from ropewalk.app.callables.registry import Registry
from ropewalk.app.database import messages
from ropewalk.app.database.key_placement.placement import Placement
from ropewalk.app.database.key_placement.view import View
from ropewalk.app.database.messages import Call
from ropewalk.app.database.rows.definitions import StoredTable
from ropewalk.app.database.store.keys import END
from ropewalk.app.database.store.overlay import CommandOverlay, Overlay, Readable, scan
from ropewalk.app.database.store.schema import (
    GENERATION_BYTES,
    PREFIX_BYTES,
    QUEUE,
    QUEUE_KEYS,
    SCHEMA,
    Schema,
    decode_schema,
)
from ropewalk.app.database.store.version_store import decode_version, encode_version
from ropewalk.app.database.transactions import queue
from ropewalk.app.database.transactions.history import record_versions
from ropewalk.app.database.transactions.inbox import INBOX
from ropewalk.app.database.transactions.retry_permits import is_permit
from ropewalk.app.database.transactions.transaction import Deferred, Transaction
from ropewalk.app.errors import Refuse, line_of, line_that_raised
from ropewalk.app.state_machine.deploys import migrations
from ropewalk.app.state_machine.execution.evaluation import run_in, tables_under
from ropewalk.app.state_machine.execution.repairs import BuiltInCommand, built_in
from ropewalk.app.state_machine.execution.subject_holds import is_held
from ropewalk.core.lsm.ordered_store import OrderedStore
from ropewalk.core.partitioning import PartitionId
from ropewalk.errors import NotAccepted, Rejected
from ropewalk.runtime.determinism.purity import repr_of
from ropewalk.testing.checkers.history import Broken
from ropewalk.testing.virtual_time import seeded

_REPLY_CHARS: Final = 100
_EMPTY: Final = OrderedStore()

RowId = tuple[str, bytes]
"""A table's name, and an encoded key."""

_Runnable = Function[Any, Any] | BuiltInCommand


class AppMistake(Broken):
    """A broken invariant, or an exception of the app's, which the serial run has too."""


class CommandRun(msgspec.Struct):
    """A leader's run of a command. `timer` is its key in the queue, and `cause` is as in `Results`.

    It has begun after `follows` commits, and is in a record with the time `committed_ns`. An enqueued command that
    `is_blamed` for its leaders' crashes has become a dead letter without running.
    """

    call: Call
    place: PartitionId
    time_ns: int
    seed: int
    id: bytes | None = None
    writes: Mapping[RowId, bytes] = {}
    timer: bytes = b""
    cause: int = 0
    reply: bytes = b""
    follows: int = 0
    committed_ns: int = 0
    is_blamed: bool = False


class Replayed(msgspec.Struct, frozen=True):
    """A run on the serial run's state number `at`. A refused one has `used` rows too, but its `effects` lack them."""

    run: CommandRun
    at: int
    reply: bytes
    effects: Transaction
    used: frozenset[RowId]
    written: Mapping[RowId, bytes]


def rows_written(transaction: Transaction) -> dict[RowId, bytes]:
    """Return the JSON of the rows that a transaction has written. That of a deleted row is empty."""
    names = {table.prefix: table.definition.name for table in transaction.tables.values()}
    return {
        (names[key[:PREFIX_BYTES]], key[PREFIX_BYTES:]): value[GENERATION_BYTES:]
        for key, value in transaction.store.writes.items()
        if key[:PREFIX_BYTES] in names
    }


class _SingleStoreView(View):
    """A view that reads all keys from `local`. With it, enqueued commands get the same ids as in the leader's run."""

    def get_in(self, owner: int, key: bytes) -> bytes | None:
        del owner
        return self.local.get(key)

    def count(self, table: StoredTable) -> int:
        return _count(self.local, table)


class SerialRun:
    """An app's `states`: the empty one, and that after each command. `story` has the commands and their replies."""

    def __init__(self, code: Registry) -> None:
        self.code = code
        self._tables = tables_under(migrations.reconciled(Schema(), code, _EMPTY), code)
        self._by_prefix = {table.prefix: table for table in self._tables.values()}
        self._placement = Placement(self._tables.values(), PartitionId("serial", 0, 1))
        self.states = [Overlay(_EMPTY)]
        self.story: list[str] = []
        self.commands: list[Replayed] = []
        self.queries: list[Replayed] = []

    def rows(self) -> dict[str, Sequence[Mapping[str, Any]]]:
        """Return each table's rows as JSON values."""
        return {
            table.definition.name: [
                msgspec.json.decode(table.json_of(row)) for _, row in scan(self.states[-1], prefix, prefix + END)
            ]
            for prefix, table in self._by_prefix.items()
        }

    def commit(self, run: CommandRun) -> Transaction:
        """Run the next command, and return its effects. Raises Broken if the leader's run has differed."""
        function = self._function(run.call.name)
        shown = f"{'enqueued: ' * bool(run.timer)}{_shown(function, run.call)}"
        self.story.append(f"{run.place.log_name}  {shown}  →  {_text(run.reply)}")
        serial = self.replay(run)
        if serial.reply != run.reply or not self._are_equal(serial.written, run.writes):
            if (serial.reply, serial.written) != ((second := self.replay(run)).reply, second.written):
                raise _unrepeatable(function, run.call)
            replies = f"gave {_text(run.reply)}, not {_text(serial.reply)}"
            difference = "wrote other rows" if serial.reply == run.reply else replies
            raise Broken(f"commands are serializable [{shown} {difference}]")
        histories = {prefix: table for prefix, table in self._by_prefix.items() if table.history is not None}
        record_versions(serial.effects, run.call.name, histories)
        self.commands.append(serial)
        self.states.append(Overlay(_EMPTY, self.states[-1].writes | serial.effects.store.writes))
        for check in self.code.invariants if serial.written else ():
            self._check_invariant(check, run)
        return serial.effects

    def check_query(self, runs: Sequence[CommandRun]) -> None:
        """Raise Broken unless a query's reply is that of a state since it began. It came from one of these runs."""
        run, last = runs[0], len(self.states) - 1
        for at in range(last, run.follows - 1, -1):
            for each in runs:
                if (serial := self.replay(each, at)).reply == run.reply:
                    self.queries.append(serial)
                    return
        function = self.code.queries[run.call.name]
        if self.replay(run).reply != self.replay(run).reply:
            raise _unrepeatable(function, run.call)
        shown = f"{_shown(function, run.call)} gave {_text(run.reply)}"
        raise Broken(f"a query sees one moment of a serializable run, during its call [{shown}]")

    def first_due_ns(self, stores: Sequence[Readable]) -> int | None:
        """Return when the first enqueued command is due, except the events that these partitions hold back."""
        for key, _ in scan(self.states[-1], QUEUE, QUEUE + END):
            if not any(is_held(store, key) for store in stores):
                return queue.due_ns_of(key)
        return None

    def check_stores(self, stores: Sequence[Readable]) -> None:
        """Raise Broken unless the partitions together have this run's rows, indexes, counts, histories and queue."""
        stored = Counter[tuple[str, bytes, bytes]]()
        queued = _queue_in(self.states[-1])
        expected = Counter(each for each in queued if not any(is_held(store, each[1]) for store in stores))
        for store in stores:
            stored.update(_queue_in(store))
            for table in tables_under(decode_schema(store.get(SCHEMA)), self.code).values():
                stored.update(_contents(store, table))
                stored[f"the count of {table.definition.name}", b"", b""] += int(store.get(table.count_key) or 0)
        for table in self._tables.values():
            copies = len(stores) if table.schema.is_replicated else 1
            expected.update(dict.fromkeys(_contents(self.states[-1], table), copies))
            expected[f"the count of {table.definition.name}", b"", b""] = copies * _count(self.states[-1], table)
        for kind, differing in ("lacks", expected - stored), ("also has", stored - expected):
            for name, key, value in differing:
                raise Broken(f"the stored data is that of a serializable run [{name} {kind} {key!r}: {value!r}]")

    def replay(self, run: CommandRun, at: int = -1) -> Replayed:
        """Run a command or query on one of the states, and change nothing."""
        name, state = run.call.name, self.states[at]
        function = self._function(name)
        transaction, undone = (self._begin(state, run, function.line) for _ in range(2))
        # No command enqueues a row of the inbox.
        for each in (transaction, undone) if run.timer and run.call.partition_key != INBOX else ():
            if not queue.dequeue(each, run.timer):
                raise Broken(f"an enqueued command runs once, unless it is cancelled [{_shown(function, run.call)}]")
        # Limits of size and time are not part of the serial run.
        is_over_limit = run.id is not None and run.reply.startswith((b'!["too_large"', b'!["timeout"'))
        reply = run.reply if is_over_limit or run.is_blamed else _reply(function, transaction, run)
        effects = transaction if reply.startswith(messages.RESULT) else undone
        used = frozenset(
            (table.definition.name, key) for table, keys in transaction.used_rows.items() for key in keys
        )
        return Replayed(run, at % len(self.states), reply, effects, used, rows_written(effects))

    def _function(self, name: str) -> _Runnable:
        return self.code.commands.get(name) or built_in(name, self.code) or self.code.queries[name]

    def _begin(self, state: Readable, run: CommandRun, line: str) -> Transaction:
        store = CommandOverlay(state)
        view = _SingleStoreView(self._placement, store) if run.place.partitions > 1 or run.id is None else None
        transaction = Transaction(store, self._tables, run.place, run.time_ns, line, run.id, view=view, call=run.call)
        transaction.seed = run.call.seed if isinstance(run.call, messages.SeededCall) else b""
        return transaction

    def _are_equal(self, rows: Mapping[RowId, bytes], others: Mapping[RowId, bytes]) -> bool:
        def with_defaults(table: str, json: bytes) -> bytes:
            codec = self.code.tables[table].codec
            return json and codec.dump(codec.load(json))

        return rows == others or rows == {row: with_defaults(row[0], json) for row, json in others.items()}

    def _check_invariant(self, check: Callable[[], object], run: CommandRun) -> None:
        transaction = self._begin(self.states[-1], msgspec.structs.replace(run, id=None), line_of(check))
        try:
            holds = run_in(transaction, check.__name__, inf, check) is not False
        except Exception as error:
            raise _mistake(error) from error
        if not holds:
            raise AppMistake(f"{line_of(check)}: the invariant {check.__name__} returned False")


def _queue_in(store: Readable) -> Iterable[tuple[str, bytes, bytes]]:
    pairs = [pair for prefix in (QUEUE, QUEUE_KEYS) for pair in scan(store, prefix, prefix + END)]
    # The serial run has no dead letters.
    return [("the queue", key, value) for key, value in pairs if not is_permit(key)]


def _contents(store: Readable, table: StoredTable) -> Iterator[tuple[str, bytes, bytes]]:
    """Yield a table's keys and values without their prefixes and generations, which depend on its deploys.

    Rows get the fields that were added without a pass.
    """
    name = table.definition.name
    for key, row in scan(store, table.prefix, table.prefix + END):
        yield name, key[PREFIX_BYTES:], table.completed(row).removeprefix(table.generation)
    for index in table.indexes:
        for key, value in scan(store, index.prefix, index.prefix + END):
            yield f"the index {index.definition.name} of {name}", key[PREFIX_BYTES:], value
    for key, value in scan(store, table.history.earlier, table.history.earlier + END) if table.history else ():
        version = decode_version(value)
        version = msgspec.structs.replace(version, row=table.completed(version.row).removeprefix(table.generation))
        yield f"the history of {name}", key[PREFIX_BYTES:], encode_version(version)


def _count(store: Readable, table: StoredTable) -> int:
    return sum(1 for _ in scan(store, table.prefix, table.prefix + END))


def _reply(function: _Runnable, transaction: Transaction, run: CommandRun) -> bytes:
    try:
        with seeded(run.seed):
            arguments = transaction, run.call.arguments, bool(run.timer)
            return messages.RESULT + run_in(transaction, run.call.name, inf, function.run, *arguments)
    except Refuse as refusal:
        return messages.refusal(refusal)
    except Deferred as reason:
        return messages.later(str(reason))
    except Exception as error:
        if run.reply:
            return b""
        raise _mistake(error) from error


def _mistake(error: Exception) -> AppMistake:
    return AppMistake(f"{type(error).__name__} ({line_that_raised(error)}) {error}")


def _unrepeatable(function: _Runnable, call: Call) -> Rejected:
    return Rejected(
        f"{function.line}: {call.name} gives different results for the same rows, so it can't be compared with a "
        "serial run. Take the time from `app.now()`, and random values from `uuid4`, `random` or `secrets`."
    )


def _shown(function: _Runnable, call: Call) -> str:
    if isinstance(function, BuiltInCommand):
        return function.line
    arguments = function.arguments_in(call.arguments)
    return f"{function.name}({', '.join(f'{name}={repr_of(each)}' for name, each in arguments.items())})"


def _text(reply: bytes) -> str:
    try:
        return messages.value_in(reply).decode()[:_REPLY_CHARS] if reply else "an exception"
    except Refuse as refusal:
        return f"refused: {refusal.code}"
    except NotAccepted as error:
        return f"deferred: {error}"
