"""The steps of a backfill in an app with several partitions. Each is a transaction under the ordinary locks.

So unique values reach their owners, and a replicated row is migrated once for all its copies. A step commits in the
record that stores its progress, and a new leader repeats the step that was waiting. A step may instead correct
some entries of a unique index: see `deploys.index_comparison`.

Checked by: tests/app/state_machine/spanning_commands/test_deploys.py
"""

from typing import Final, NamedTuple

from ropewalk.app.database.key_placement.placement import Content
from ropewalk.app.database.key_placement.view import Pairs
from ropewalk.app.database.rows.definitions import StoredTable
from ropewalk.app.database.store.overlay import Overlay
from ropewalk.app.database.store.schema import QUEUE, TableSchema
from ropewalk.app.database.transactions import queue
from ropewalk.app.state_machine.deploys import migrations
from ropewalk.app.state_machine.deploys.index_comparison import Correction
from ropewalk.app.state_machine.spanning_commands.coordinator import LockCoordinator, RoutedWrites
from ropewalk.app.state_machine.spanning_commands.speculation import SpeculativeView
from ropewalk.app.state_machine.spanning_commands.table_moves import move_step
from ropewalk.app.state_machine.spanning_locks.leases import WaitingCommand
from ropewalk.app.state_machine.spanning_locks.lock_messages import COPY, MIGRATION, POOL
from ropewalk.core.partitioning import partition_of

_RUNS_SHARED: Final = 3
"""Runs after which a step takes locks that also exclude its own partition's commands."""

PAUSE_MAX_NS: Final = 50_000_000
"""Longest pause between the records of a backfill that waits. It also delays timers."""


class _StepView(SpeculativeView):
    """A step's reads. Its pages are local and lock no range, since commands index the rows that they add."""

    def page(self, start: bytes = b"", stop: bytes | None = None, *, limit: int, reverse: bool = False) -> Pairs:
        rows = self.local.page(start, stop, limit=limit, reverse=reverse)
        self.local_reads.update(rows)
        return rows

    def _charge(self, lookup: object, size: int) -> None:
        """Apply no limit: a step bounds its own rows."""


class _StepRun(NamedTuple):
    view: _StepView
    writes: RoutedWrites
    before: TableSchema
    after: TableSchema
    is_stored: bool = False
    """True if it needed no lock, and its writes are in the record."""


class LockedBackfill:
    """A leader's current step. `command` holds its locks, and `pause_ns` is how long the next record may wait."""

    def __init__(self) -> None:
        self.command: WaitingCommand | None = None
        self.pause_ns = self._began_ns = 0

    def abandon_unless_for(self, coordinator: LockCoordinator, table: TableSchema | None) -> None:
        """Release the locks of a waiting step, unless it is the next step of this table."""
        self.pause_ns = 0
        if self.command is not None and self.command.attempt.before != table:
            self._end(coordinator, self.command)

    def step(
        self,
        coordinator: LockCoordinator,
        table: StoredTable,
        time_ns: int,
        timeout_s: float,
        correction: Correction | None,
    ) -> TableSchema | None:
        """Begin or continue a step. Return the table's schema once the step has committed, and None until then."""
        if (command := self.command) is None:
            command = self.command = coordinator.leases.begin()
            command.attempt = _run(coordinator, command, table, time_ns, timeout_s, correction)
            self._began_ns = time_ns
        if command.denial:
            self._end(coordinator, command)
            self.pause_ns = PAUSE_MAX_NS
            return None
        while not command.missing:
            run: _StepRun = command.attempt
            if run.is_stored:
                self._end(coordinator, command)
                return run.after
            stale = coordinator.validate(command, run.view, run.writes)
            if command.missing:
                if command.holder == POOL and command.runs >= _RUNS_SHARED:
                    coordinator.leases.isolate(command)
            elif stale is None:
                for owner, _, key, value in run.writes:
                    if owner == coordinator.placement.own and isinstance(value, bytes):
                        coordinator.store.writes[key] = value
                coordinator.commit(command, run.writes, COPY if table.schema.is_moving else MIGRATION)
                self._end(coordinator, command)
                return run.after
            else:
                command.attempt = _run(coordinator, command, table, time_ns, timeout_s, correction)
        self.pause_ns = min(PAUSE_MAX_NS, 1_000_000 + (time_ns - self._began_ns) // 4)
        return None

    def _end(self, coordinator: LockCoordinator, command: WaitingCommand) -> None:
        coordinator.leases.end(command)
        self.command = None


def _run(
    coordinator: LockCoordinator,
    command: WaitingCommand,
    table: StoredTable,
    time_ns: int,
    timeout_s: float,
    correction: Correction | None,
) -> _StepRun:
    placement, is_replicated = coordinator.placement, table.schema.is_replicated
    view = _StepView(
        placement, coordinator.store, leases=coordinator.leases, replicas=coordinator.replicas, holder=command.holder
    )
    command.runs += 1
    if table.schema.is_moving:
        writes, after = move_step(table, view)
        return _StepRun(view, writes, table.schema, after)
    store = Overlay(view)
    is_first = command.runs == 1
    takes_locks = not is_first or bool(coordinator.participant.table.granted.by_key)
    if correction is None:
        after = migrations.backfilled(
            table,
            store,
            time_ns=time_ns,
            timeout_s=timeout_s,
            partitions=placement.partitions,
            takes_locks=takes_locks,
        )
    else:
        correction.write(table, store)
        after = table.schema
    # A step reads each remote key that it writes.
    if is_first and not (is_replicated or view.remote_reads) and coordinator.is_unhindered(view, store.writes):
        coordinator.store.writes.update(store.writes)
        return _StepRun(view, [], table.schema, after, is_stored=True)
    if table.history is not None and (key := table.history.oldest) in store.writes:
        coordinator.store.writes[key] = view.local_reads[key] = store.writes.pop(key)
    # Only a row's earlier value shows which index entries to delete, so such a row commits with their deletion.
    indexes = tuple(each.prefix for each in table.indexes)
    deleted = [key for key, value in store.writes.items() if not value and key.startswith(indexes)]
    reindexed = {table.prefix + (view.get(each) or b"") for each in deleted}
    for key in () if is_replicated else [each for each in store.writes if each not in reindexed]:
        # Migrated rows are stored at once, so that a rerun finds the same random values.
        if placement.space_of(key).content in (Content.ROWS, Content.HISTORY):
            coordinator.store.writes[key] = view.local_reads[key] = store.writes.pop(key)
    for key, value in store.writes.items() if is_replicated else ():
        if key.startswith(QUEUE):
            view.assign(key, partition_of(queue.ENQUEUED.decode(value).call.partition_key, placement.partitioning))
    return _StepRun(view, coordinator.route(view, store.writes), table.schema, after)
