"""A worker's run of commands on its copy of the store, which records all that they read.

A command runs through the same code as on the leader. It gets an attempt only if all its effects are of a kind that
this module lists. So a feature that it doesn't know runs on the leader.
"""

from collections.abc import Callable, Sequence
from functools import cache
from inspect import isdatadescriptor
from math import inf
from operator import attrgetter
from time import monotonic, thread_time
from typing import Any, Final, cast

import msgspec

from ropewalk.app.callables.calls.functions import Command
from ropewalk.app.database import messages
from ropewalk.app.database.rows.definitions import StoredTable
from ropewalk.app.database.store.overlay import CommandOverlay, Readable
from ropewalk.app.database.store.schema import COUNTS, KEY_EPOCH, PREFIX_BYTES, SCHEMA
from ropewalk.app.database.store.total_pages import Groups, read_totals
from ropewalk.app.database.transactions import key_epochs
from ropewalk.app.database.transactions.transaction import Deferred, Transaction
from ropewalk.app.errors import Refuse
from ropewalk.app.node.optimistic.messages import Attempt, PageRead, Verdict
from ropewalk.app.node.optimistic.system_clock import reads_system_clock
from ropewalk.app.state_machine.execution.evaluation import STOPPING, AppEvaluation, LeaderState, Tables
from ropewalk.app.state_machine.execution.local_runner import LocalRunner
from ropewalk.app.state_machine.machine import AppMachine
from ropewalk.core.callers import Caller
from ropewalk.core.chain import START
from ropewalk.core.codec import checksum
from ropewalk.core.machine import NO_ID, Request
from ropewalk.core.proposal import Waiter
from ropewalk.host.watchdog import Interrupted
from ropewalk.observability.function_meters import FunctionMeter

ATTEMPT_BYTES_MAX: Final = 64 * 1_024
"""The reads, writes and reply of one attempt. Sending and checking more costs the leader as much as running it."""

_BATCH_BYTES_MAX: Final = 128 * 1_024
_BATCH_RUN_S: Final = 0.02
"""A batch ends at either limit, so that slow commands neither delay earlier answers nor hold back the clock."""

_EXPRESSED: Final = frozenset(
    {
        *("store", "tables", "place", "time_ns", "line", "id", "caller", "call", "seed"),  # the inputs
        *("events", "sent"),  # the effects that an attempt has besides its writes
        *("has_ended", "origins", "inherited_bytes", "before_commit", "used_rows"),  # of no use after the run
        *("seeded_calls", "deletions", "cascade_bytes"),  # these follow from its recorded reads
    }
)
"""The attributes of a transaction that an attempt may change. A change of any other needs the leader."""


def _other_state(kind: type[Transaction]) -> Callable[[Transaction], object]:
    names = [name for name in dir(kind) if not name.startswith("_") and name not in _EXPRESSED]
    return attrgetter(*[name for name in names if isdatadescriptor(getattr(kind, name))])


class RecordingTransaction(Transaction):
    """A transaction that notes any use of its time, and of a table's row count.

    The field `time_ns` of the compiled base class stays unset, so that no code gets the time unnoticed.
    """

    __slots__ = ("_reads_clock", "_reads_count", "_time_ns")

    _reads_clock: bool
    _reads_count: bool
    _time_ns: int

    @property
    def time_ns(self) -> int:
        """The function's time."""
        return self.now_ns()

    @time_ns.setter
    def time_ns(self, time_ns: int) -> None:
        self._time_ns = time_ns

    def now_ns(self) -> int:
        self._reads_clock = True
        return self._time_ns

    def count(self, table: StoredTable) -> int:
        self._reads_count = True
        return super().count(table)


class _Recorder:
    """A readable store that keeps the results of all reads."""

    def __init__(self, below: Readable) -> None:
        self._below = below
        self.values: dict[bytes, bytes | None] = {}
        self.pages: list[PageRead] = []

    def get(self, key: bytes) -> bytes | None:
        value = self.values[key] = self._below.get(key)
        return value

    def page(
        self, start: bytes = b"", stop: bytes | None = None, *, limit: int, reverse: bool = False
    ) -> list[tuple[bytes, bytes]]:
        rows = self._below.page(start, stop, limit=limit, reverse=reverse)
        self.pages.append(PageRead(False, start, stop, limit, reverse, rows.copy()))
        return rows

    def totals(self, start: bytes, stop: bytes, limit: int) -> Groups:
        groups = read_totals(self._below, start, stop, limit)
        self.pages.append(PageRead(True, start, stop, limit, False, groups.copy()))
        return groups

    def size(self) -> int:
        size = sum(map(len, self.values)) + sum(map(len, filter(None, self.values.values())))
        for page in self.pages:
            size += sum([len(key) + len(value) for key, value in page.rows])
        return size


class _AttemptRunner(LocalRunner):
    """A runner that commits nothing. Its fields describe the last run, which has no attempt if it has a `verdict`."""

    transaction_type = RecordingTransaction

    transaction: RecordingTransaction
    reads: _Recorder
    verdict: Verdict | None
    size: int

    def run(
        self,
        call: messages.Call,
        cause: int,
        caller: Caller | None = None,
        waiter: Waiter | None = None,
        request_id: bytes = NO_ID,
    ) -> bytes:
        del cause, waiter, request_id
        self.reads, self.size, self.verdict = _Recorder(self._record.store), 0, None
        self.transaction = self.new_transaction(self.reads, caller)
        try:
            result, self.size = self._execute(self._record, self.transaction, call, False)
        except (*STOPPING, Deferred):
            raise
        except BaseException as error:
            if isinstance(error, Refuse) and not isinstance(error.__context__, Interrupted):
                raise
            # The leader meets the error again, and reports it.
            self.verdict = Verdict.ERROR
            raise Deferred("The command has failed in an attempt.") from None
        return result

    def new_transaction(self, store: Readable, caller: Caller | None) -> RecordingTransaction:
        record = self._record
        transaction = self.transaction_type(
            CommandOverlay(store), record.tables, record.place, cast(int, None), "", b"", caller
        )
        transaction._time_ns, transaction._reads_clock, transaction._reads_count = record.time_ns, False, False
        return transaction


class AttemptedBatch(msgspec.Struct, frozen=True):
    """The first requests of a batch: each one's function, and its attempt or the reason why it has none."""

    names: list[str]
    outcomes: list[Attempt | Verdict]
    summaries: list[bytes]
    """The checksums of the commands that have an attempt: see `core.proposal`."""


class Attempter:
    """The runs of an app's commands on a `machine` whose store is a copy. `schema` is its schema's checksum."""

    def __init__(self, machine: AppMachine) -> None:
        self._machine, self.schema = machine, b""
        self._stored_schema: bytes | None = None
        self._tables: Tables | None = None
        """The code's tables, unless the copy's schema needs work that only the leader can do."""
        self._row_prefixes: set[bytes] = set()
        """The prefixes of the rows and index entries that an attempt may write. A history needs the leader."""
        self._needs_leader = cache(_needs_leader)
        no_queue: Any = None
        self._runner = _AttemptRunner(AppEvaluation.execute, no_queue)
        self._other_state = _other_state(self._runner.transaction_type)
        # A run that doesn't count must not count as a call. The leader counts those that it takes.
        meters = {}
        for name, meter in machine.code.command_meters().items():
            meters[name] = FunctionMeter(machine.code.meters, meter.kind, name)
            meters[name].buckets = meter.buckets
        self._state = LeaderState(
            machine, machine.code, no_queue, self._runner, None, machine.meter, lambda: inf, _never, meters
        )

    def run(self, requests: Sequence[Request], time_ns: int, is_paused: Callable[[str], bool]) -> AttemptedBatch:
        """Run at least the first of the requests. Each sees the writes of those before it. Raises DamagedFile."""
        batch, tables = AttemptedBatch([], [], []), self._current_tables()
        record = AppEvaluation(self._state, tables or {}, time_ns=time_ns, follows=START)
        # Only the leader advances it.
        record.key_epoch = (record.store.get(KEY_EPOCH) or b"-")[: key_epochs.NUMBER_BYTES]
        unchanged = self._other_state(self._runner.new_transaction(record.store, None))
        commands = record.code.commands
        # Processor time decides, since on a starved machine each batch would be tiny. The other clock is cheaper.
        ends_s, processor_ends_s = monotonic() + _BATCH_RUN_S, thread_time() + _BATCH_RUN_S
        try:
            with record.running():
                for request in requests:
                    call = messages.STAMPED_CALLS.decode(request.command)
                    function = commands.get(call.name)
                    outcome: Attempt | Verdict
                    if function is None or call.seed or self._needs_leader(function):
                        outcome = Verdict.UNSUPPORTED
                    elif tables is None:
                        outcome = Verdict.SCHEMA
                    elif is_paused(call.name):
                        outcome = Verdict.PAUSED
                    else:
                        outcome = self._attempt(record, request, call.name, unchanged)
                    batch.names.append("" if function is None else call.name)
                    batch.outcomes.append(outcome)
                    if isinstance(outcome, Attempt):
                        batch.summaries.append(checksum(record.canonical(request.command)))
                    if record.size >= _BATCH_BYTES_MAX or (
                        monotonic() >= ends_s and thread_time() >= processor_ends_s
                    ):
                        break
        finally:
            self._runner.end_record()
        record.check_reads()
        return batch

    def _current_tables(self) -> Tables | None:
        machine = self._machine
        if (stored := machine.store.get(SCHEMA)) != self._stored_schema:
            self._stored_schema, self.schema = stored, checksum(stored or b"")
            self._tables = machine.adopt_stored_schema()
            self._row_prefixes = {
                prefix
                for table in (self._tables or {}).values()
                if table.history is None
                for prefix in (table.prefix, *[index.prefix for index in table.indexes])
            }
        return self._tables

    def _attempt(self, record: AppEvaluation, request: Request, name: str, unchanged: object) -> Attempt | Verdict:
        runner = self._runner
        runner.verdict = Verdict.UNSUPPORTED
        reply = record.run(request.command, request.caller, None, request.id)
        if runner.verdict is not None:
            return runner.verdict
        transaction, reads = runner.transaction, runner.reads
        if not isinstance(reply, bytes) or self._other_state(transaction) != unchanged:
            return Verdict.UNSUPPORTED
        if transaction.seeded_calls:
            # Its ids depend on the epoch, so the leader must have the same.
            reads.get(KEY_EPOCH)
        size = reads.size() + runner.size
        if size + len(reply) > ATTEMPT_BYTES_MAX:
            return Verdict.TOO_LARGE
        changes, has_returned = transaction.store.writes, reply.startswith(messages.RESULT)
        writes, added_rows = {}, {}
        for key, value in changes.items():
            if key[:PREFIX_BYTES] in self._row_prefixes:
                writes[key] = value
            elif not key.startswith(COUNTS):
                return Verdict.UNSUPPORTED
            elif transaction._reads_count or key not in reads.values:
                writes[key] = value
            else:
                # An insert or a deletion has read this count only to change it.
                added_rows[key] = int(value) - int(reads.values.pop(key) or 0)
        record.size += size
        keys, values, pages = [*reads.values], [*reads.values.values()], reads.pages or None
        if not has_returned:
            return Attempt(name, keys, values, pages, transaction._reads_clock, reply, {}, None, None, 0)
        record.store.writes.update(changes)
        effects = (transaction.events, transaction.sent) if transaction.events or transaction.sent else None
        return Attempt(
            name,
            keys,
            values,
            pages,
            transaction._reads_clock,
            reply,
            writes,
            added_rows or None,
            effects,
            runner.size,
        )


def _needs_leader(command: Command[Any, Any]) -> bool:
    return command.is_internal or command.has_unique_key or reads_system_clock(command.function)


def _never(*_: object) -> bool:
    return False
