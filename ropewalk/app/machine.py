"""An app's state machine: an ordered store, to which it applies the results that the leader has recorded.

`apply` runs no code of the app's. That runs in `evaluate`, on the leader, and in `read`, for queries.

Promise:    the state is a function of the log alone, whatever code each node has.
Checked by: tests/app/test_calls.py, tests/app/test_migrations.py
"""

import logging
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from math import inf
from typing import Any, Final, TypeVar

import msgspec

from ropewalk.app import messages
from ropewalk.app.calls.functions import Query
from ropewalk.app.calls.load import LoadMeter
from ropewalk.app.deploys import deploy_checks, migrations
from ropewalk.app.deploys.schema_history import earlier_version, order_problems, way_back
from ropewalk.app.errors import AppUsageError, Refuse, line_of
from ropewalk.app.execution.evaluation import STOPPING, AppEvaluation, OwnResults, Tables, run_in, tables_under
from ropewalk.app.execution.inbox_order import PostponedEntries
from ropewalk.app.execution.repairs import built_in
from ropewalk.app.limits import ANSWER_BYTES_MAX, COMMAND_TIMEOUT_S
from ropewalk.app.locking.lock_messages import Commit
from ropewalk.app.locking.lock_table import stored_locks
from ropewalk.app.messages import Results
from ropewalk.app.partitions import split
from ropewalk.app.partitions.agreement import needed_schema
from ropewalk.app.partitions.coordinator import LockCoordinator
from ropewalk.app.partitions.evaluation import PartitionedEvaluation, WaitingTimers, sender_of_mail
from ropewalk.app.partitions.query_view import (
    Moment,
    QueryTransaction,
    QueryView,
    WriteLocks,
    commits_after,
    write_locks_in,
)
from ropewalk.app.partitions.read_snapshots import ReadSnapshots
from ropewalk.app.partitions.retries import RuleHistory
from ropewalk.app.partitions.timer_reruns import TimerReruns
from ropewalk.app.registry import Registry
from ropewalk.app.resharding.resharder import Resharder
from ropewalk.app.resharding.shares import Locality
from ropewalk.app.sharding.placement import Placement, begins_with_key
from ropewalk.app.sql.reports import mirror_warnings
from ropewalk.app.store.keys import END
from ropewalk.app.store.overlay import CommandOverlay, Readable
from ropewalk.app.store.read_sets import RecordingStore
from ropewalk.app.store.schema import (
    NO_ROUTES,
    QUEUE,
    QUEUE_END,
    ROUTES,
    SCHEMA,
    SPLIT_PLAN,
    WAITING,
    Schema,
    decode_schema,
)
from ropewalk.app.store.version_store import VersionStore
from ropewalk.app.store.write_log import WriteLog
from ropewalk.app.transactions import queue
from ropewalk.app.transactions.inbox import INBOX, INBOX_TAG, inbox_row
from ropewalk.app.transactions.relays import RELAY_TAG, relayed
from ropewalk.app.transactions.transaction import IndexNotReady, Transaction, current
from ropewalk.core.callers import Caller
from ropewalk.core.chain import Position
from ropewalk.core.codec import encode_value
from ropewalk.core.event_feed import Feed
from ropewalk.core.limits import IN_FLIGHT_RECORDS_MAX
from ropewalk.core.machine import Batch, Causes, Failure, IncompatibleCode, Message, Outcome, Received, Saved, Step
from ropewalk.core.mailbox import Mailbox
from ropewalk.core.ordered_store import OrderedStore
from ropewalk.core.partitioning import PartitionId, place_in
from ropewalk.core.reply_store import ReplyStore
from ropewalk.core.store_machine import StoreMachine
from ropewalk.errors import Damaged, Failed, Rejected, described, invariant

LOG = logging.getLogger("ropewalk")

T = TypeVar("T")


_RESULTS: Final = msgspec.msgpack.Decoder(Results)
_NO_RESULTS: Final = OwnResults(b"", Results([], [], [], [], [], [], [], b""), {})
_DORMANT: Final = Schema()
_INDEX_WAIT_NS: Final = 500_000_000

_REROUTE_NS: Final = 600 * 10**9
"""How long after a split a call without a partition key may have been routed by the old map.

Later, a wrong home means that its node has another routing rule. It runs all the same: see `partitions.retries`.
"""


class AppMachine(StoreMachine):
    """One partition of an app: see `core.machine.Machine` and `core.proposal.Evaluating`.

    `now_ns` is the clock for `App.now` in queries. `schema` is the stored one.
    """

    version: Final = 3
    """Version 2 stores rows without serializers, and checksums of canonical calls. Older nodes misread both.

    Version 3 keeps the history of rows. An older leader would change rows without it, and never purge it.
    """

    single_evaluation = AppEvaluation
    partitioned_evaluation = PartitionedEvaluation

    def __init__(self, code: Registry, store: OrderedStore, place: PartitionId, *, now_ns: Callable[[], int]) -> None:
        self.name = place.service
        self.code, self.store, self.place = code, store, place
        self.schema = Schema()
        self.histories: list[VersionStore] = []
        self._work_due_ns: int | None = None
        self._now_ns = now_ns
        self.count_nodes: Callable[[], int] = lambda: 1
        self.replica_of: Callable[[int], object] = lambda _: None
        self.is_only_replica, self.mailbox = True, Mailbox()
        self.resharder, self.feed = Resharder(store, place), Feed()
        self.topology = self.resharder.topology
        self.on_topology: Callable[[], None] = lambda: None
        self.snapshots = ReadSnapshots(store)
        self._write_locks: WriteLocks | None = None
        self.contention = code.contention[place.partition]
        self.meter = LoadMeter(place)
        self._coordinator: LockCoordinator | None = None
        self._timers = WaitingTimers()
        self._placement: tuple[Tables, Placement] | None = None
        self._queue_start = self._resume_at = b""
        self._postponed = PostponedEntries()
        self._needed: tuple[Schema, Tables] | None = None
        self._accepted: Schema | None = None
        """The stored schema that this code was last checked against."""
        self._only_shows = False
        self._own: deque[OwnResults] = deque(maxlen=IN_FLIGHT_RECORDS_MAX)
        self.write_log: WriteLog | None = None
        """Set by the live queries that follow this replica."""

    # The log.

    def apply(self, batch: Batch) -> Outcome:
        """Store a record's results, and the commands that other partitions have enqueued here."""
        while self._own and self._own[0].encoded != batch.evaluated:
            self._own.popleft()
        own = self._own.popleft() if self._own else _NO_RESULTS
        results = _RESULTS.decode(batch.evaluated) if batch.evaluated and own is _NO_RESULTS else own.results
        if len(results.replies) != len(batch.requests):
            raise Damaged(f"The log of {self.name} was written by a Service. Give the app another name or engine.")
        keys, resharder = results.writes[::2], self.resharder
        if self.snapshots.pinned:
            self.snapshots.before_write(batch.position, keys)
        if resharder.is_active:
            resharder.before_write(results.writes)
            if results.split_step is not None:
                resharder.state.outgoing.clear()
        self.store.put_all(results.writes)
        if self.write_log is not None:
            self.write_log.add(batch.position, keys)
            if self.write_log.is_abandoned:
                self.write_log = None
        if batch.evaluated:
            self._queue_start = results.queue_start
        if SCHEMA in keys:
            self._read_schema()
        elif self._needed is not None and self._needed[0] is not self.schema and not self.topology.is_dormant:
            # Which work the code needs depends on the rows.
            self._needed = None
        received = [self._receive(batch, index, message) for index, message in enumerate(batch.messages)]
        copies, wakes = list[Message](), list[int | None]()
        if (
            resharder.is_active
            or SPLIT_PLAN in keys
            or (received and any(each is not None for each in map(resharder.sender_of, batch.messages)))
        ):
            was_paused = resharder.is_paused
            copies = resharder.apply(batch, results.split_step, last_event=self.feed.last)
            self._follow_topology()
            # The first record after a pause lets new code migrate, and runs the commands that became due.
            wakes.append(0 if was_paused and not resharder.is_paused else resharder.due_ns(self.mailbox))
        if self._work_due_ns is not None and not resharder.is_frozen:
            wakes.append(self._work_due_ns)
        if self.place.partitions > 1:
            self._write_locks = None
            if own is _NO_RESULTS:
                self.discard_waiters()
            if (self._coordinator is None or self._coordinator.is_waiting) and (waiting := self.store.get(WAITING)):
                wakes.append(int.from_bytes(waiting))
        if self.histories and not resharder.is_frozen:
            wakes += [each.expiry_ns(self.store) for each in self.histories]
        if self._queue_start:
            pause_ns = batch.time_ns + _INDEX_WAIT_NS if results.waits_for_index else 0
            wakes.append(max(queue.due_ns_of(self._queue_start), pause_ns))
        before = len(batch.messages)
        sent, sent_by = results.sent, _after(before, results.sent_by)
        if before and (
            relays := {n: to for n, each in enumerate(batch.messages, 1) if (to := relayed(each.command))}
        ):
            # They come first: this record's commands may have waited for their locks.
            sent, sent_by = [*relays.values(), *sent], [*relays, *sent_by]
        if copies:
            sent, sent_by = [*sent, *copies], [*sent_by, *[0] * len(copies)]
        return Outcome(
            [*[b""] * before, *results.replies],
            min((each for each in wakes if each is not None), default=None),
            sent,
            results.events,
            failures=[*filter(None, received), *results.failures],
            causes=Causes(sent_by, _after(before, results.published_by)),
            errors=own.errors,
        )

    def _receive(self, batch: Batch, index: int, message: Received) -> Failure | None:
        if sender_of_mail(message, self.place) is not None or message.command.startswith(RELAY_TAG):
            # Its effects are among the record's writes and messages.
            return None
        if self.resharder.sender_of(message) is not None:
            return None
        try:
            # A leader of version 1 has made it a dead letter, and all replicas must agree.
            is_entry = batch.version > 1 and message.command.startswith(INBOX_TAG)
            transfer = inbox_row(batch, index) if is_entry else queue.TRANSFERS.decode(message.command)
        except (msgspec.DecodeError, RecursionError):
            return Failure(
                Step.MESSAGE, index, f"TypeError: {self.name} is an app, and takes no messages from services."
            )
        if transfer.value and self.resharder.state.map is not None:
            # A dead letter stays in the partition where it failed.
            key = queue.ENQUEUED.decode(transfer.value).call.partition_key
            if key != INBOX and (owner := self.place.partition_of(key)) != self.place.partition:
                self.resharder.forward(owner, message.command)
                return None
        writes = [transfer.key, transfer.value]
        if (cancelled := self.store.get(transfer.key)) and (marker := queue.ENQUEUED.decode(cancelled).marker):
            writes += [marker, b"", marker + queue.ALIAS, b""]
        self.resharder.before_write(writes)
        self.store.put_all(writes)
        if transfer.value:
            self._queue_start = min(self._queue_start or transfer.key, transfer.key)
        return None

    @property
    def queue_head(self) -> bytes:
        """A lower bound for the keys of enqueued commands, also of those that wait for locks. Empty if none waits."""
        if self.store.get(WAITING) is None:
            return self._queue_start
        return next((key for key, _ in self.store.page(QUEUE, QUEUE_END, limit=1)), b"")

    def _read_schema(self) -> None:
        self.schema, self._needed = decode_schema(None if self.topology.is_dormant else self.store.get(SCHEMA)), None
        self._work_due_ns, self.resharder.schema = self.schema.work_due_ns, self.schema
        self.histories = [VersionStore(each.history) for each in self.schema.tables.values() if each.history]
        if self._accepted is not None:
            self.code.stored_schemas[self.place.log_name] = self.schema

    # The app's code.

    def vet(self, command: bytes) -> None:
        """Raise Rejected unless this is a call of a command that callers may send."""
        try:
            call = messages.CALLS.decode(command)
        except (msgspec.DecodeError, UnicodeError) as error:
            raise Rejected(f"{self.name} can't read this command: {error}") from error
        function = self.code.commands.get(call.name)
        if function is None and built_in(call.name, self.code) and call.name != INBOX:
            return
        if function is None or (function.is_internal and not function.is_run_by_jobs):
            raise Rejected(f"{self.name} has no command {call.name[:64]!r} that callers may send.")

    def evaluate(self, *, time_ns: int, follows: Position, new_terms: int = 0) -> AppEvaluation:
        """Begin the record after position `follows`: migrate a little, and run the enqueued commands that are due."""
        self.check_code(is_starting=False)
        resharder, (needed, tables) = self.resharder, self._layout()
        is_paused, is_frozen = (
            resharder.is_active and resharder.is_paused,
            resharder.is_active and resharder.is_frozen,
        )
        inherited = resharder.state.inherited
        if is_frozen and resharder.is_new:
            # A key's time must not go back when it moves.
            time_ns = max(time_ns, inherited.time_ns)
        if is_frozen:
            # No command runs, and only a stored history may take others' commits.
            stored = {each.history.number for each in self.schema.tables.values() if each.history}
            tables = {
                key: each for key, each in tables.items() if each.history and each.history.schema.number in stored
            }
        # Other nodes have written since this one's start was checked.
        if (
            new_terms
            and not self.topology.is_dormant
            and (found := deploy_checks.problems(self.schema, self.code, self.store, self.place, reads_rows=False))
        ):
            raise IncompatibleCode(" ".join(found))
        evaluation = (self.single_evaluation if self.place.partitions == 1 else self.partitioned_evaluation)(
            self.code,
            self.store,
            self.place,
            tables,
            time_ns=time_ns,
            follows=Position(inherited.position + follows),
            meter=self.meter,
            default_timeout_s=self._default_timeout_s,
            on_encoded=self._own.append,
        )
        queue_start, evaluation.resharder = self._queue_start, resharder
        evaluation.postponed = self._postponed
        if self._postponed.keys and not 0 < queue.due_ns_of(self.queue_head) <= time_ns:
            self._postponed.keys.clear()
        if resharder.is_active:
            evaluation.take_split_step(resharder.plan(self.mailbox, self._locality), resharder.state.outgoing)
            evaluation.pause_ns = resharder.pause_ns
        if is_paused or resharder.state.map is not None:
            evaluation.reroutes = (lambda *_: True) if is_paused else self._has_moved
        if isinstance(evaluation, PartitionedEvaluation):
            if self._coordinator is None:
                self._coordinator = LockCoordinator(self.store, self.placement, self._replica, self.contention)
                self._coordinator.participant.rules = RuleHistory(self.store, self.code.commands, self.place)
                self._timers = WaitingTimers()
                if self._coordinator.is_waiting:
                    # The enqueued commands that waited are before the queue's start.
                    suspects_end = min(queue_start or QUEUE_END, QUEUE + time_ns.to_bytes(8)) if new_terms else b""
                    reruns = TimerReruns(self.store, suspects_end, is_new_term=new_terms > 0, time_ns=time_ns)
                    self._timers = WaitingTimers(fatal=reruns.fatal, reruns=reruns)
                    queue_start = next((key for key, _ in self.store.page(QUEUE, QUEUE_END, limit=1)), b"")
            evaluation.join(self._coordinator, self.placement, self._timers)
            if is_frozen and needed is not self.schema:
                self._coordinator.participant.postpone_grants()
        evaluation.is_routine = not new_terms and needed is self.schema and self._work_due_ns is None
        if not evaluation.is_routine and not is_frozen:
            evaluation.migrate(self.schema, needed)
        if self.is_draining or is_paused:
            evaluation.postpone_due(queue_start)
            return evaluation
        resume_at = b"" if evaluation.is_routine or new_terms or needed.work_due_ns is None else self._resume_at
        self._resume_at = evaluation.run_due(queue_start, resume_at=resume_at, new_terms=new_terms)
        return evaluation

    def discard_waiters(self) -> None:
        """Forget the commands that wait for locks. The next record releases those."""
        self._coordinator = None

    @property
    def placement(self) -> Placement:
        """The keyspaces of the code's tables in this partition."""
        tables = self._layout()[1]
        if self._placement is None or self._placement[0] is not tables:
            self._placement = tables, Placement(tables.values(), self.place)
        return self._placement[1]

    def _replica(self, partition: int) -> tuple[Placement, Readable] | None:
        other = self.replica_of(partition)
        return (other.placement, other.store) if isinstance(other, AppMachine) and not other._only_shows else None

    def _default_timeout_s(self) -> float:
        return COMMAND_TIMEOUT_S if self.count_nodes() > 1 else inf

    def read(self, query: bytes) -> bytes:
        """Run a query on the applied state, and return its encoded reply. Raises Failed if it raises."""
        try:
            return self.read_at(None if self.place.partitions == 1 else self.present(), query)
        except Failed as error:
            self.log_failure(query, error)
            raise

    def log_failure(self, query: bytes, error: Failed) -> None:
        """Log the exception of a query."""
        name = messages.QUERY_CALLS.decode(query).name
        LOG.error("%s: the query %s raised an exception", self.place.log_name, name, exc_info=error.__cause__)

    def read_at(self, moment: Moment | None, query: bytes, *, timeout_s: float = inf) -> bytes:
        """Run a query on the partitions of a moment. Raises MissingPartitions if it needs others."""
        try:
            call = messages.QUERY_CALLS.decode(query)
            function = self.code.queries[call.name]
        except (msgspec.DecodeError, UnicodeError, KeyError) as error:
            raise Rejected(f"{self.name} has no such query: {str(error)[:100]}") from error
        # Any other query reads moved rows at their new owners.
        if self.topology.is_dormant or (function.is_partition_local and self._has_left(call.partition_key)):
            return messages.REROUTE
        timeout_s = function.timeout_s or (call.deadline_s if self.count_nodes() > 1 else timeout_s)
        self.store.read_error = None
        try:
            if not call.is_live:
                return self._reply_to(call, function, timeout_s, moment)
            if moment is None:
                recording = RecordingStore(self.store)
                return recording.with_reads(self._reply_to(call, function, timeout_s, None, recording), {})
            moment.is_recorded = True
            reply = self._reply_to(call, function, timeout_s, moment)
            return moment.recordings[self.place.partition].with_reads(reply, moment.recordings)
        finally:
            # The app's code may have caught it, and gone on with a wrong value.
            if (failure := self.store.read_error or (moment.failure if moment else None)) is not None:
                raise failure
            if moment is not None:
                self.contention[call.name, "", "calls"] += 1
                if moment.remote_tables:
                    self.contention.update((call.name, each, "spans") for each in ("", *moment.remote_tables))

    def _reply_to(
        self,
        call: messages.QueryCall,
        function: Query[Any, Any],
        timeout_s: float,
        moment: Moment | None,
        recording: RecordingStore | None = None,
    ) -> bytes:
        def run() -> bytes:
            transaction = current("")
            try:
                return function.run(transaction, call.arguments)
            finally:
                self.meter.countdown -= 1
                # A timeout may have interrupted the last sample.
                if self.meter.countdown <= 0:
                    self.meter.sample(function, call, transaction)

        try:
            result = self.reading(
                call.name,
                function.line,
                run,
                caller=call.caller,
                recording=recording,
                moment=moment,
                is_partition_local=function.is_partition_local,
                timeout_s=timeout_s,
            )
            if len(result) > ANSWER_BYTES_MAX:
                size = f"{len(result)} bytes, over the limit of {ANSWER_BYTES_MAX}"
                raise Refuse(
                    "too_large", f"The answer of {call.name} ({function.line}) has {size}. Return pages.", 413
                )
        except Refuse as refusal:
            return messages.refusal(refusal)
        except IndexNotReady as error:
            return messages.later(str(error))
        except STOPPING:
            raise
        except BaseException as error:
            mistake = error.mistake if isinstance(error, AppUsageError) else "The app's code raised it."
            raise Failed(f"Internal error ({described(error).partition(':')[0]}). {mistake}") from error
        return messages.RESULT + result

    def reading(
        self,
        name: str,
        line: str,
        work: Callable[[], T],
        *,
        caller: Caller | None = None,
        timeout_s: float = inf,
        time_ns: int | None = None,
        recording: RecordingStore | None = None,
        moment: Moment | None = None,
        is_partition_local: bool = False,
    ) -> T:
        """Run a function that reads tables, as a query does."""
        time_ns = self._now_ns() if time_ns is None else time_ns
        tables = self._layout()[1]
        if self.place.partitions == 1:
            store = CommandOverlay(recording or self.store)
            transaction = Transaction(store, tables, self.place, time_ns, line, None, caller)
        else:
            moment = moment or self.present()
            placement, local = moment.open(self.place.partition)
            is_direct = self._placement is not None and placement is self._placement[1]
            placement = placement if is_direct else self.placement
            view = QueryView(placement, local, is_partition_local, moment=moment, is_direct=is_direct)
            transaction = QueryTransaction(
                CommandOverlay(view), tables, self.place, time_ns, line, None, caller, view
            )

        def read() -> T:
            result = work()
            transaction.commit()
            return result

        return run_in(transaction, name, timeout_s, read)

    def present(self) -> Moment:
        """Return the moment of the applied state. It has the partitions whose only replica is in this process."""
        return Moment(self._current_machine, self._undelivered)

    def _current_machine(self, partition: int) -> "AppMachine | None":
        if partition == self.place.partition:
            return self
        other = self.replica_of(partition) if self.is_only_replica else None
        if not isinstance(other, AppMachine) or other._only_shows:
            return None
        # Before its switch, a partition is dormant, or still shows rows that have moved.
        return other if other.place.partitions == self.place.partitions else None

    def _undelivered(self, home: int, owner: int) -> list[Commit] | None:
        if (sender := self._current_machine(home)) is None or (receiver := self._current_machine(owner)) is None:
            return None
        return commits_after(
            sender.mailbox, receiver.place.log_name, receiver.mailbox.taken_in(sender.place.log_name)
        )

    @property
    def write_locks(self) -> WriteLocks:
        """The granted write locks of other partitions in the applied state."""
        if self._write_locks is None:
            self._write_locks = write_locks_in(self.store)
        return self._write_locks

    @property
    def encoded_tables(self) -> bytes:
        """The schemas under which another partition's query reads the applied rows."""
        return msgspec.msgpack.encode((self.schema if self._only_shows else self._layout()[0]).tables)

    def _layout(self) -> tuple[Schema, Tables]:
        if self._needed is None:
            needed = needed_schema(self.schema, self.code, self.store, self.place)
            self._needed = self.schema if needed == self.schema else needed, tables_under(needed, self.code)
        return self._needed

    def check_code(self, *, is_starting: bool) -> None:
        """Check that this code can work on the stored schema: see `core.proposal.Evaluating`."""
        if self._only_shows or self.schema is self._accepted:
            return
        if self.topology.is_dormant:
            self._accepted = _DORMANT
            return
        if self._accepted is _DORMANT and not is_starting:
            if found := deploy_checks.problems(self.schema, self.code, self.store, self.place, reads_rows=False):
                raise IncompatibleCode(" ".join(found))
        elif is_starting or self._accepted is None:
            if found := deploy_checks.problems(self.schema, self.code, self.store, self.place):
                raise Rejected(f"{self.name} can't start on its stored data. Nothing was changed. {' '.join(found)}")
        elif changed := self._changed_by_others(self._accepted):
            raise IncompatibleCode(f"Newer code has changed the table {changed}. Deploy that code on this node too.")
        elif found := list(order_problems(self.schema, self.code)):
            raise IncompatibleCode(" ".join(found))
        self._accepted = self.code.accepted_schema = self.code.stored_schemas[self.place.log_name] = self.schema

    def _changed_by_others(self, accepted: Schema) -> str:
        """Return a table that another node has changed so that it is neither as it was nor as this code has it."""
        for name in sorted({*self.schema.tables, *accepted.tables}):
            now, before, own = self.schema.tables.get(name), accepted.tables.get(name), self.code.tables.get(name)
            if now is not None and before is not None and now.generation == before.generation:
                added = {
                    index: each
                    for index, each in now.indexes.items()
                    if each.is_unique and index not in before.indexes
                }
                is_lacking = own is not None and not all(own.has_index(*each) for each in added.items())
                is_lacking |= own is not None and bool({*now.referrers} - {*before.referrers, *own.referrer_names})
                # Code that has never led is not in the history, and would drop the index.
                if is_lacking and earlier_version(self.schema, self.code) is None:
                    return name
                continue
            if now is None or own is None:
                if (now is None) != (own is None):
                    return name
                continue
            started = now.upgrades[len(before.upgrades) :] if before else []
            if not own.has_fields_of(now) or started not in ([], migrations.upgrade_of(own)):
                return name
        return ""

    @property
    def has_stored_jobs(self) -> bool:
        """True if the code that wrote the schema had jobs or workflows."""
        return any(":" in name for name in self.schema.commands)

    def only_show(self) -> bool:
        """Go on applying the log without leading. The node passes calls to the leader."""
        self._only_shows = True
        return True

    @property
    def warnings(self) -> Sequence[str]:
        """Which tables are being migrated or indexed, and which rows prevent that; indexes of newer code."""
        name = self.place.log_name
        warnings = migrations.progress_warnings(self.schema, name, self.store)
        warnings += mirror_warnings(self.store, self.name, self._now_ns())
        warnings += migrations.refused_row_warnings(self.code, name, self.store)
        if self._needed is not None and not self._only_shows:
            warnings += migrations.history_warnings(self._needed[0], self.code, name)
        for table in () if self._needed is None or self._only_shows else self._needed[1].values():
            for index in table.indexes[table.own_indexes :]:
                what = f"the unique index {index.definition.name} of {table.definition.name}"
                warnings.append(
                    f"{name} keeps {what}, which newer code added. To remove it, use {way_back(self.schema)}."
                )
        return warnings

    # Snapshots.

    def save_in_pieces(self) -> Saved:
        """Return a snapshot whose store is flushed while it is written."""
        return Saved({"queue_start": self._queue_start}).joined(self.store.save("app_rows"))

    def load(self, parts: Mapping[str, bytes | memoryview]) -> None:
        """Restore from a snapshot."""
        if "app_rows" not in parts:
            raise Damaged("It was written by a Service, not by an App.")
        self.store.load(parts["app_rows"])
        self.snapshots.clear()
        self._write_locks = None
        self.write_log = self._coordinator = None
        self.resharder.load()
        self._follow_topology()
        self._queue_start = bytes(parts["queue_start"])
        self._read_schema()

    def forget_before(self, time_ns: int) -> None:
        """Forget the busiest keys in a purge."""
        del time_ns
        self.meter.clear()

    def _encoded_memory(self) -> bytes:
        return encode_value(self._queue_start)

    def check(self) -> None:
        """Raise Bug unless each table's count and ready indexes agree with its rows. It reads them all."""
        for table in () if self.topology.is_dormant else self._layout()[1].values():
            if (backfill := table.schema.backfill) and any(not each.indexes for each in backfill.obstacles):
                continue
            # A pass that waits for other partitions may not have met its unreadable rows yet.
            if backfill and backfill.retry_ns is None and self.place.partitions > 1:
                continue
            expected: dict[bytes, dict[bytes, bytes]] = {
                index.prefix: {} for index in table.indexes if index.is_ready
            }
            count, name = 0, table.definition.name
            for stored_key, stored in self.store.items(table.prefix, table.prefix + END):
                key, row = stored_key[len(table.prefix) :], table.definition.codec.load(table.json_of(stored))
                count += 1
                for index in table.indexes:
                    for entry in index.entries_of(row, key) if index.is_ready else ():
                        invariant(entry not in expected[index.prefix], "a unique value is in one row", table=name)
                        expected[index.prefix][entry] = key
            invariant(count == int(self.store.get(table.count_key) or 0), "a table's count is right", table=name)
            for index in table.indexes:
                space = self.placement.by_prefix[index.prefix]
                is_scattered = index.prefix in self.placement.by_first_value and not begins_with_key(space)
                if index.is_ready and (self.place.partitions == 1 or not is_scattered):
                    entries = dict(self.store.items(index.prefix, index.prefix + END))
                    invariant(
                        entries == expected[index.prefix],
                        "an index agrees with its rows",
                        index=index.definition.name,
                    )

    @property
    def has_local_invariants(self) -> bool:
        """True for a program as release 0.3.0 required for several partitions. Its invariants see one at a time."""
        parts: list[Any] = [*self.code.tables.values(), *self.code.commands.values(), *self.code.queries.values()]
        return all(each.is_partition_local for each in parts)

    def check_invariants(self, *, time_ns: int) -> None:
        """Run the app's invariants as of a time, unless tables migrate or move. Raises what a broken one raises."""
        if self.resharder.is_paused:
            return
        is_local = self.has_local_invariants
        machines = [self] if is_local else map(self._current_machine, range(self.place.partitions))
        is_migrating = any(table.backfill for each in machines if each for table in each.schema.tables.values())
        for check in () if is_migrating else self.code.invariants:
            if (
                self.reading(check.__name__, line_of(check), check, time_ns=time_ns, is_partition_local=is_local)
                is False
            ):
                raise AssertionError(f"{line_of(check)}: the invariant {check.__name__} returned False")

    # Online splits: see `app.resharding`.

    @property
    def replies(self) -> ReplyStore:
        """The partition's stored replies."""
        return self.resharder.replies

    @replies.setter
    def replies(self, replies: ReplyStore) -> None:
        self.resharder.replies = replies

    def _follow_topology(self) -> None:
        if (before := self.topology) == self.resharder.topology:
            return
        self.topology = self.resharder.topology
        if self.topology.partitioning != before.partitioning:
            self.place = place_in(self.name, self.place.partition, self.topology.partitioning)
            self.snapshots.clear()
            self.meter.clear()
            self.write_log = self._coordinator = self._placement = None
            self._read_schema()
            if before.is_dormant:
                self._queue_start = next((key for key, _ in self.store.page(QUEUE, QUEUE_END, limit=1)), b"")
        self.on_topology()

    def _has_moved(self, call: messages.Call, time_ns: int) -> bool:
        """Return True if a split has taken a call's key from this partition."""
        state, function = self.resharder.state, self.code.commands.get(call.name)
        if call.partition_key:
            return self._has_left(call.partition_key)
        is_recent = time_ns < state.switched_ns + _REROUTE_NS
        return is_recent and function is not None and self._has_left(function.routing_rule.key_of(call.arguments))

    def _has_left(self, partition_key: str) -> bool:
        if (partition_map := self.resharder.state.map) is None:
            return False
        ancestor: int | None = self.place.partition_of(partition_key)
        while ancestor is not None and ancestor > self.place.partition:
            if (ancestor := partition_map.parent_of(ancestor)) == self.place.partition:
                return True
        return False

    @property
    def _locality(self) -> Locality:
        are_local = [each.is_partition_local for each in self.code.commands.values()]
        return Locality.NONE if not any(are_local) else Locality.ALL if all(are_local) else Locality.SOME

    # Offline splits: see `core.machine.Interlocked`.

    is_draining = False

    def keep(self, belongs: Callable[[str], bool]) -> int:
        """Drop the rows and enqueued commands of other partitions in a split, and return how many remain."""
        self.check_code(is_starting=True)
        if (needed := migrations.reconciled(self.schema, self.code, self.store)).is_migrating:
            raise Rejected(f"{self.name} has an unfinished migration. Run this code until /health has no warning.")
        if split.changes_layout(self.schema, needed):
            raise Rejected(f"This code of {self.name} drops or moves data. Deploy it first, and then split.")
        if not self.is_drained:
            raise Rejected(f"{self.name} has commands that wait for locks. `ropewalk split` ends them first.")
        has_inbox = self.place.partition == 0
        kept = split.keep_share(self.store, needed, lambda key: has_inbox if key == INBOX else belongs(key))
        self._queue_start = next((key for key, _ in self.store.page(QUEUE, QUEUE_END, limit=1)), b"")
        return kept

    @property
    def is_drained(self) -> bool:
        """True if this partition neither holds nor grants a lock."""
        return self.store.get(WAITING) is None and not any(stored_locks(self.store))

    def gather(self, parents: Sequence["AppMachine"]) -> None:
        """Take the idempotency keys of enqueued commands from all partitions before a split."""
        split.rebuild_markers(self.store, self.place, self.code, [each.store for each in parents])
        if len(parents) == 1:
            self.store.put(ROUTES, NO_ROUTES)

    key_of_dead_letter = staticmethod(split.key_of_dead_letter)


def _after(message_count: int, causes: list[int]) -> list[int]:
    """Return causes, which count a record's requests, as `Causes` has them: after its messages."""
    return [each and each + message_count for each in causes] if message_count else causes
