"""An app's machine that notes in each record which runs of commands it commits, for `checkers.serializability`.

Checked by: tests/testing/canaries/test_app_partitions.py
"""

from collections.abc import Callable, Iterator
from math import inf
from typing import Any, Final

import msgspec

from ropewalk.app.callables.calls.sealed_replies import opened
from ropewalk.app.database import messages
from ropewalk.app.database.limits import COMMAND_TIMEOUT_S
from ropewalk.app.database.messages import Call
from ropewalk.app.database.store.schema import Schema
from ropewalk.app.database.transactions.event_gate import MOVE_EVENT_GATE
from ropewalk.app.database.transactions.expiry import EXPIRE
from ropewalk.app.database.transactions.transaction import Deferred, Transaction
from ropewalk.app.errors import AppUsageError, Refuse
from ropewalk.app.state_machine.execution.evaluation import (
    AnsweredElsewhere,
    AppEvaluation,
    CommandRunner,
    LeaderState,
    MustWait,
)
from ropewalk.app.state_machine.execution.scheduler import QueueTask
from ropewalk.app.state_machine.machine import AppMachine
from ropewalk.app.state_machine.query_runner import QueryRunner
from ropewalk.app.state_machine.spanning_commands.query_view import Moment
from ropewalk.app.state_machine.splits.requests import BEGIN_SPLIT, CANCEL_SPLIT
from ropewalk.core.callers import Caller
from ropewalk.core.machine import Event
from ropewalk.core.proposal import SEALED, Waiter
from ropewalk.testing.checkers.serializability import CommandRun, rows_written
from ropewalk.testing.virtual_time import seeded

COMMITTED: Final = "(committed)"
"""The kind of the event whose subject is the number of a committed run."""


class Recording(msgspec.Struct):
    """The runs of all leaders, and the queue keys that were `deferred`. `commits` counts the appended commands."""

    commits: Callable[[], int]
    commands: list[CommandRun] = []
    queries: list[CommandRun] = []
    deferred: set[bytes] = set()


class _RecordingRunner:
    """A `CommandRunner` that wraps another, whose commands it must also `execute`."""

    inner: CommandRunner

    def __init__(self, recording: Recording, seeds: Iterator[int]) -> None:
        self._recording, self._runs, self._seeds = recording, recording.commands, seeds
        self._kept: dict[Waiter | None, CommandRun | None] = {}
        self._last: CommandRun | None = None

    def execute(
        self, record: AppEvaluation, transaction: Transaction, call: Call, is_enqueued: bool
    ) -> tuple[bytes, int]:
        run = self._last = CommandRun(call, record.place, transaction.time_ns, next(self._seeds))
        try:
            with seeded(run.seed):
                return record.execute(transaction, call, is_enqueued)
        finally:
            run.id, run.writes, run.follows = transaction.id, rows_written(transaction), self._recording.commits()
            indexes = [each for table in transaction.tables.values() for each in table.indexes]
            is_rebuilding = any(each.definition.expires and not each.is_ready for each in indexes)
            if call.name == EXPIRE and is_rebuilding and not run.writes:
                # The index doesn't have its row yet, and will enqueue it again.
                self._last = None
            if transaction.view is not None and not transaction.view.uses_time:
                # It gets the time of its commit.
                run.time_ns = 0

    def begin_record(self, record: AppEvaluation) -> None:
        self._record = record
        self.inner.begin_record(record)

    def end_record(self) -> None:
        self.inner.end_record()

    def advance(self, schema: Schema) -> Schema:
        return self.inner.advance(schema)

    def run(self, call: Call, cause: int, caller: Caller | None, waiter: Waiter | None, request_id: bytes) -> bytes:
        return self._recorded(lambda: self.inner.run(call, cause, caller, waiter, request_id), waiter, cause, b"")

    def run_enqueued(self, task: QueueTask) -> bytes:
        def run() -> bytes:
            try:
                return self.inner.run_enqueued(task)
            except AppUsageError:
                if task.is_fatal:
                    self._last = CommandRun(task.call, self._record.place, 0, 0, is_blamed=True)
                raise

        return self._recorded(run, task.waiter, 0, task.key)

    def _recorded(self, run: Callable[[], bytes], waiter: Waiter | None, cause: int, timer: bytes) -> bytes:
        self._last = self._kept.pop(waiter, None)
        try:
            result = run()
        except MustWait as waiting:
            self._kept[waiting.waiter] = self._last
            raise
        except Deferred:
            self._recording.deferred.add(timer)
            raise
        except AnsweredElsewhere:
            raise
        except Exception as error:
            self._note(messages.refusal(error) if isinstance(error, Refuse) else b"", cause, timer)
            raise
        # An enqueued command that was cancelled has no result.
        if result:
            reply = messages.RESULT + result
            if reply.endswith(SEALED):
                reply = opened(self._record.code.commands, reply).rstrip(messages.BLANKS)
            self._note(reply, cause, timer)
        return result

    def _note(self, reply: bytes, cause: int, timer: bytes) -> None:
        if (run := self._last) is not None and run.call.name not in (BEGIN_SPLIT, CANCEL_SPLIT, MOVE_EVENT_GATE):
            self._record.results.events.append(Event(COMMITTED, str(len(self._runs)), b"\xc0"))
            self._record.results.published_by.append(0)
            run.time_ns, run.committed_ns = run.time_ns or self._record.time_ns, self._record.time_ns
            writes = run.writes if reply.startswith(messages.RESULT) else {}
            self._runs.append(msgspec.structs.replace(run, reply=reply, cause=cause, timer=timer, writes=writes))


def recording_machine(recording: Recording, seed: int) -> type[AppMachine]:
    """Return a machine class that records its runs. Each command has its own seed, and queries have `seed`."""
    seeds = iter(range(seed << 32, seed + 1 << 32))

    class SeededQueries(QueryRunner):
        _time_ns = 0

        def read_at(self, moment: Moment | None, query: bytes, *, timeout_s: float = inf) -> bytes:
            run = CommandRun(messages.CALLS.decode(query), self._state.place, 0, seed)
            try:
                with seeded(seed):
                    # The caller's deadline is in virtual time, but the watchdog measures real time.
                    run.reply = super().read_at(moment, query, timeout_s=max(timeout_s, COMMAND_TIMEOUT_S))
                return run.reply
            finally:
                run.time_ns = self._time_ns
                recording.queries.append(run)

        def _run(self, transaction: Transaction, *arguments: Any) -> bytes:
            self._time_ns = transaction.time_ns
            return super()._run(transaction, *arguments)

    class RecordingMachine(AppMachine):
        query_runner = SeededQueries
        # The serial run keeps all versions.
        expires_versions = False

        def _begin_leading(self, **options: Any) -> LeaderState:
            recorder = _RecordingRunner(recording, seeds)
            leader = super()._begin_leading(**options, execute=recorder.execute)
            recorder.inner = leader.runner
            return msgspec.structs.replace(leader, runner=recorder)

    return RecordingMachine
