"""Runs the commands of an app with one partition, which need no locks.

Checked by: tests/app/state_machine/test_calls.py, tests/app/database/transactions/test_queue.py
"""

from ropewalk.app.database.messages import Call
from ropewalk.app.database.store.overlay import CommandOverlay
from ropewalk.app.database.store.schema import Schema
from ropewalk.app.database.transactions import queue
from ropewalk.app.database.transactions.transaction import Deferred, Transaction
from ropewalk.app.state_machine.deploys import migrations
from ropewalk.app.state_machine.execution.evaluation import STOPPING, AppEvaluation, Execute, note_failure
from ropewalk.app.state_machine.execution.scheduler import QueueTask
from ropewalk.app.state_machine.execution.subject_holds import SubjectHolds, Turn
from ropewalk.core.callers import Caller
from ropewalk.core.machine import NO_ID
from ropewalk.core.proposal import Waiter


class LocalRunner:
    """A `CommandRunner` whose commands see only the record's own partition."""

    _record: AppEvaluation

    def __init__(self, execute: Execute, holds: SubjectHolds) -> None:
        self._execute, self._holds = execute, holds

    def begin_record(self, record: AppEvaluation) -> None:
        """Work on this record."""
        self._record = record

    def end_record(self) -> None:
        """Let the record be freed."""
        del self._record

    def advance(self, schema: Schema) -> Schema:
        """Take one step of the work that a schema lists."""
        record = self._record
        return migrations.advance(
            schema, record.code, record.store, time_ns=record.time_ns, timeout_s=record.timeout_s
        )

    def run(
        self,
        call: Call,
        cause: int,
        caller: Caller | None = None,
        waiter: Waiter | None = None,
        request_id: bytes = NO_ID,
    ) -> bytes:
        """Run and commit a request's command."""
        del waiter, request_id
        record = self._record
        transaction = Transaction(
            CommandOverlay(record.store), record.tables, record.place, record.time_ns, "", b"", caller
        )
        result, size = self._execute(record, transaction, call, cause == 0)
        record.keep(transaction, call.name, cause, size)
        return result

    def run_enqueued(self, task: QueueTask) -> bytes:
        """Run and commit an enqueued command. It leaves the queue unless it is deferred."""
        store = self._record.store
        is_permitted = True
        if task.failed is None:
            writes = {task.key: b"", task.marker: b""} if task.marker else {task.key: b""}
        else:
            transaction = self._bookkeeping()
            is_permitted = queue.dequeue(transaction, task.key)
            writes = transaction.store.writes
        before = {each: store.writes.get(each) for each in writes}
        store.writes.update(writes)
        turn = None
        if self._holds.exist and self._holds.concern(task):
            turn = self._holds.enter(transaction := self._bookkeeping(), task)
            if turn is Turn.HELD:
                self._record.keep(transaction, task.call.name, 0, sum(map(len, transaction.store.writes.values())))
                return b""
        try:
            result = self.run(task.call, 0) if is_permitted and self._record.may_run(task) else b""
        except Deferred:
            store.restore(before)
            raise
        except STOPPING:
            raise
        except BaseException:
            transaction = self._bookkeeping()
            note_failure(transaction, task, self._holds)
            store.writes.update(transaction.store.writes)
            raise
        if turn is Turn.FIRST:
            size = self._holds.leave(transaction := self._bookkeeping(), task)
            self._record.keep(transaction, task.call.name, 0, size)
        return result

    def _bookkeeping(self) -> Transaction:
        record = self._record
        return Transaction(CommandOverlay(record.store), record.tables, record.place, record.time_ns, "")
