"""One partition's part in splits. Its state is in the store, and changes only as records are applied.

The leader paces a split: each record's `SplitStep` says how much to do. A step is planned on the applied state, so
its record was evaluated in the stage that it finds, and no record is evaluated ahead of it.

Copies are derived from the state, and are not in the parent's log. On a lane that may have carried commits,
messages wait for the next record's results, since mirrors number the commits by counting those.

Checked by: tests/app/state_machine/splits/test_boundaries.py, tests/app/state_machine/splits/test_crashes.py
"""

from collections.abc import Collection, Iterable, Sequence
from functools import partial
from typing import Final

import msgspec
from msgspec.structs import replace

from ropewalk.app.database.messages import SplitStep
from ropewalk.app.database.store.schema import (
    COUNTS,
    LINK_GATE,
    PREFIX_BYTES,
    RESHARDING,
    SPARE_LOGS,
    SPLIT_PLAN,
    WAITING,
    Schema,
    prefix_of,
)
from ropewalk.app.database.store.totals import put_with_totals, totalled_prefixes
from ropewalk.app.database.transactions.link_gate import outdated_gate, stored_gate
from ropewalk.app.state_machine.splits.protocol import (
    Control,
    Drained,
    SplitCoordinator,
    SplitParticipant,
    SplitStage,
    StageAck,
    StageOrder,
)
from ropewalk.app.state_machine.splits.readiness import PendingWork
from ropewalk.app.state_machine.splits.shares import Locality, Shares, share_rules
from ropewalk.app.state_machine.splits.transfer import (
    CopiedEntries,
    CopiedKeys,
    Inheritance,
    Restart,
    ShareCopy,
    ShareSweep,
)
from ropewalk.core.limits import OUTBOX_BYTES_MAX, OUTBOX_MESSAGES_MAX
from ropewalk.core.lsm.ordered_store import OrderedStore
from ropewalk.core.machine import NO_ID, Batch, Message, Received
from ropewalk.core.mailbox import Mailbox
from ropewalk.core.partitioning import PartitionId, PartitionMap, Topology, log_name, map_of, parse_log_name
from ropewalk.core.reply_store import ReplyStore
from ropewalk.errors import invariant

SPLIT_TAG: Final = b"\xc1S"
"""The beginning of a split's message. No MessagePack value begins with it."""

_WINDOW_BYTES: Final = 2 * 1_048_576
"""The undelivered bytes at which a copy waits for its children."""

_BUSY_NS: Final = 30 * 10**9
_BUSY_KEYS_MIN: Final = 256
_KEYS_PER_REQUEST: Final = 8
"""For `_BUSY_NS` after a request, steps are smaller: about as long as the commands of their records."""

_SWEEP_PAUSE_NS: Final = 15_000_000
"""A busy app's pause between records that only sweep. No receiver paces those, and followers would fall behind."""

_READINESS_VERSION: Final = 4
"""The first machine version whose leaders check their readiness for a pause."""

_RECHECK_NS: Final = 500_000_000
"""How often a partition that is not ready checks again, if it writes no other record."""

_Mail = Control | Restart | CopiedKeys | CopiedEntries | Inheritance
_MAIL: Final = msgspec.msgpack.Decoder(_Mail)


class ReshardingState(msgspec.Struct, array_like=True):
    """The stored state. `map` is None until the partition's first switch, at `switched_ns` for the last."""

    participant: SplitParticipant
    coordinator: SplitCoordinator | None = None
    copy: ShareCopy | None = None
    sweep: ShareSweep | None = None
    map: PartitionMap | None = None
    switched_ns: int = 0
    inherited: Inheritance = Inheritance()
    outgoing: list[Message] = []


class SplitProgress(msgspec.Struct, frozen=True):
    """A partition's `stage`, or None outside a split, and the estimated `fraction` of its copy or sweep that is done.

    Only the coordinator knows the `awaited` partitions, and how many pauses had `timeouts`.
    """

    stage: SplitStage | None
    target: PartitionMap | None = None
    fraction: float = 1.0
    waits_for_migration: bool = False
    awaited: Sequence[int] = ()
    timeouts: int = 0


class Resharder:
    """The splits of the partition that was `created` with this id. The machine sets `schema` and `replies`."""

    keys_per_step = 2_048
    """The step of an idle partition: about 15 ms of work."""

    def __init__(self, store: OrderedStore, created: PartitionId) -> None:
        self._store, self._created, self._own = store, created, created.partition
        self.schema, self.replies = Schema(), ReplyStore()
        self._sent: list[Message] = []
        self._now = Inheritance()
        self._busy_until_ns = self._requests = 0
        self._pending_work: PendingWork | None = None
        self.load()

    def load(self) -> None:
        """Read the stored state."""
        self._store.hide(None)
        self.state = ReshardingState(SplitParticipant(self._own))
        if (stored := self._store.get(RESHARDING)) is not None:
            self.state = msgspec.msgpack.decode(stored, type=ReshardingState)
        self._set_sweep(self.state.sweep)
        self._describe()

    def _describe(self) -> None:
        state, order = self.state, self.state.participant.order
        is_dormant = state.map is None and self._own >= self._created.partitions
        has_ended = order is None or (order.stage.is_last and state.participant.has_acknowledged)
        is_splitting = (is_dormant and order is None) or not has_ended or state.coordinator is not None
        logs = max(self._created.partitions, self._own + 1) if order is None else order.after.partitions
        logs = max(logs, int(self._store.get(SPARE_LOGS) or 0))
        partitioning = state.map or self._created.partitioning
        parent = None if state.map is None else state.map.parent_of(self._own)
        self.topology = Topology(partitioning, logs, is_dormant, is_splitting, state.inherited.events, parent)
        self.is_active = is_splitting or is_dormant or bool(state.outgoing)

    # The leader.

    @property
    def is_paused(self) -> bool:
        """True if no command may begin."""
        return self.topology.is_dormant or self.state.participant.is_paused

    @property
    def is_frozen(self) -> bool:
        """True if the schema must not change either."""
        return self.is_paused and (self.is_new or self.state.participant.has_drained(self._own))

    @property
    def is_new(self) -> bool:
        """True if the last split has added this partition."""
        order = self.state.participant.order
        return self._own >= (self._created if order is None else order.before).partitions

    def plan(self, mailbox: Mailbox, locking: Collection[bytes] = ()) -> SplitStep:
        """Return the next record's step, given the `locking` enqueued commands. It must send `state.outgoing`."""
        work = (self._pending_work or PendingWork(mailbox, locking)) if self._awaits_readiness else None
        self._pending_work = work
        return self._step(mailbox, is_ready=work is not None and work.has_ended(mailbox, locking))

    def _step(self, mailbox: Mailbox, *, is_ready: bool) -> SplitStep:
        has_room = mailbox.waiting_bytes < _WINDOW_BYTES and 8 * mailbox.waiting < OUTBOX_MESSAGES_MAX
        keys = self.keys_per_step
        if self._now.time_ns < self._busy_until_ns:
            keys = min(keys, max(_BUSY_KEYS_MIN, _KEYS_PER_REQUEST * self._requests))
        return SplitStep(
            keys if has_room or self.state.sweep is not None else 0,
            Locality.NONE,
            is_congested=3 * mailbox.waiting_bytes > OUTBOX_BYTES_MAX or 3 * mailbox.waiting > OUTBOX_MESSAGES_MAX,
            is_flushed=all(each.startswith(f"{self._created.service}/") for each in mailbox.receivers()),
            is_ready=is_ready,
        )

    @property
    def pause_ns(self) -> int:
        """How long the leader should wait after this step, unless calls or messages arrive."""
        is_sweeping = self.state.sweep is not None and not self.is_paused
        return _SWEEP_PAUSE_NS if is_sweeping and self._now.time_ns < self._busy_until_ns else 0

    def due_ns(self, mailbox: Mailbox) -> int | None:
        """Return when the next step is due, or None if it needs a message or a receipt."""
        state, step = self.state, self._step(mailbox, is_ready=False)
        can_copy = self._must_copy and step.keys > 0 and not self.schema.is_migrating
        if state.outgoing or can_copy or state.participant.pending is SplitStage.CLEAN or self._can_drain:
            return 0
        if self._has_all_markers and step.is_flushed:
            return 0
        if self._awaits_readiness:
            return self._now.time_ns + _RECHECK_NS if mailbox.waiting or self._store.get(WAITING) else 0
        return None if state.coordinator is None else state.coordinator.due_ns

    # A record.

    def before_write(self, writes: Sequence[bytes]) -> None:
        """Take note of keys and values, in turn, that are about to be stored."""
        if self.state.copy is not None:
            self._send(self.state.copy.before_write(self._store, writes, totalled_prefixes(self.schema)))
        elif self.state.sweep is not None:
            self.state.sweep.before_write(self._store, writes)

    def forward(self, partition: int, message: bytes) -> None:
        """Send a message on to the partition that now owns its key."""
        self.state.outgoing.append(Message(log_name(self._created.service, partition), message))
        self.is_active = True

    def sender_of(self, message: Received) -> int | None:
        """Return the partition that has sent a split's message, or None for any other message."""
        sender = parse_log_name(message.sender) if message.command.startswith(SPLIT_TAG) else None
        return sender[1] if sender is not None and sender[0] == self._created.service else None

    def apply(self, batch: Batch, step: SplitStep | None, *, last_event: int) -> list[Message]:
        """Take a record's step and messages, after its writes. Return the messages that leave at once."""
        state, store = self.state, self._store
        self._now = Inheritance(last_event, state.inherited.position + batch.position, batch.time_ns)
        if batch.requests:
            self._busy_until_ns, self._requests = batch.time_ns + _BUSY_NS, len(batch.requests)
        if (copy := state.copy) is not None:
            self._send(copy.new_replies(self.replies, (each.id for each in batch.requests if each.id != NO_ID)))
            # A child that is down must not fill the outbox, which would stop all commands.
            is_abandoned = step is not None and step.is_congested and not self.is_frozen
            if is_abandoned or self.schema.is_migrating or share_rules(self.schema) != copy.shares.rules:
                state.copy = None
        if step is not None and state.participant.order is not None:
            self._work(state.participant.order, step)
        if (plan := store.get(SPLIT_PLAN)) is not None:
            store.delete(SPLIT_PLAN)
            self._follow_plan(msgspec.msgpack.decode(plan, type=PartitionMap))
        for message in batch.messages:
            if (sender := self.sender_of(message)) is not None:
                self._take(sender, _MAIL.decode(message.command[len(SPLIT_TAG) :]))
        is_ready = batch.version < _READINESS_VERSION or (step is not None and step.is_ready)
        if (order := state.participant.order) and self._awaits_readiness and is_ready:
            self._send(state.participant.acknowledge(order))
        if state.coordinator is not None:
            self._send(state.coordinator.advance(batch.time_ns))
            if state.coordinator.has_ended:
                state.coordinator = None
        store.put(RESHARDING, msgspec.msgpack.encode(state))
        self._describe()
        sent, self._sent = self._sent, []
        return sent

    def _follow_plan(self, after: PartitionMap) -> None:
        """Begin a split to a map, or cancel the running one if that is the present map."""
        if (running := self.state.coordinator) is not None and after == running.order.before:
            invariant(running.order.stage < SplitStage.SWITCH, "a split is cancelled before its switch")
            self._send(running.enter(SplitStage.CANCEL))
            return
        last = self.state.participant.order
        order = StageOrder(map_of(self.topology.partitioning), after, last.round if last else 0, SplitStage.COPY)
        self.state.coordinator = SplitCoordinator(order)
        self._send(self.state.coordinator.enter(SplitStage.COPY))

    def _work(self, order: StageOrder, step: SplitStep) -> None:
        state, participant = self.state, self.state.participant
        if self._must_copy and step.keys and not self.schema.is_migrating:
            if state.copy is None:
                rules, locality = share_rules(self.schema), Locality(step.locality)
                state.copy = ShareCopy(Shares(self._own, self._children, order.before, order.after, rules, locality))
                self._send((child, Restart()) for child in self._children)
            self._send(state.copy.step(self._store, self.replies, step.keys, totalled_prefixes(self.schema)))
        elif self._can_drain:
            self._send(participant.drain(order))
            if order.before.partitions == 1:
                # No command waits there, so this record has sent nothing.
                self._work(order, step)
        elif self._has_all_markers and step.is_flushed:
            # A run's next message to the jobs may come from another partition, and must not overtake these.
            self._send(participant.acknowledge(order))
        elif participant.pending is SplitStage.CLEAN and not (
            state.sweep and state.sweep.step(self._store, step.keys)
        ):
            self._set_sweep(None)
            self._send(participant.acknowledge(order))

    def _take(self, sender: int, message: _Mail) -> None:
        state, participant = self.state, self.state.participant
        match message:
            case CopiedKeys(pairs, are_replies):
                was_outdated = stored_gate(self._store).is_outdated
                (self.replies.store if are_replies else self._store).put_all(pairs)
                if was_outdated:
                    # The parent may have sent its gate before the restore that has stopped the commands.
                    self._store.put(LINK_GATE, outdated_gate(self._store))
            case CopiedEntries(pairs):
                put_with_totals(self._store, pairs, tuple({entry[:PREFIX_BYTES] for entry in pairs[::2]}))
            case Restart():
                self._clear()
                if participant.order is not None and participant.order.stage is SplitStage.CANCEL:
                    participant.order = None
            case Inheritance():
                self.replies.inherit_ages(message.reply_ages)
                state.inherited = replace(message, reply_ages=b"")
            case Drained():
                participant.drained[sender] = message.round
            case StageAck() if state.coordinator is not None:
                state.coordinator.take(sender, message)
            case StageOrder():
                participant.order, participant.has_acknowledged = message, False
                self._pending_work = None
                if message.stage is SplitStage.SWITCH:
                    self._switch(message)
                elif message.stage is SplitStage.CANCEL:
                    self._cancel(message)
                if message.stage in (SplitStage.SWITCH, SplitStage.CANCEL) or self.is_new:
                    self._send(participant.acknowledge(message))

    def _cancel(self, order: StageOrder) -> None:
        self.state.copy = None
        if self.is_new:
            self._clear()
        self._store.put(SPARE_LOGS, b"%d" % max(self.topology.logs, order.after.partitions))

    def _clear(self) -> None:
        self._store.clear()
        self.replies.store.clear()

    def _switch(self, order: StageOrder) -> None:
        state, copy = self.state, self.state.copy
        invariant(not self._children or bool(copy and copy.is_complete), "a parent switches with a complete copy")
        if copy is not None:
            self._send(copy.finish(self._store))
            self._send((child, replace(self._now, reply_ages=self.replies.ages)) for child in self._children)
            self._set_sweep(ShareSweep(copy.shares, copy.passed))
        state.copy, state.map, state.switched_ns = None, order.after, self._now.time_ns

    def _set_sweep(self, sweep: ShareSweep | None) -> None:
        self.state.sweep = sweep
        self._store.hide(None if sweep is None else partial(sweep.hides, self._store))

    def _send(self, messages: Iterable[tuple[int, _Mail]]) -> None:
        # Its own come last, so that an order leaves before the messages that it causes here.
        for receiver, message in sorted(messages, key=lambda each: each[0] == self._own):
            if receiver == self._own:
                self._take(receiver, message)
                continue
            order = self.state.participant.order
            to_new = not isinstance(message, Control) or (
                isinstance(message, StageOrder) and receiver >= message.before.partitions
            )
            from_new = self.is_new and order is not None and order.stage is not SplitStage.CLEAN
            mail = Message(log_name(self._created.service, receiver), SPLIT_TAG + msgspec.msgpack.encode(message))
            (self._sent if to_new or from_new else self.state.outgoing).append(mail)

    @property
    def _children(self) -> list[int]:
        order = self.state.participant.order
        return [] if order is None else order.after.children_of(self._own, order.before)

    @property
    def _must_copy(self) -> bool:
        order, copy = self.state.participant.order, self.state.copy
        is_before_switch = order is not None and order.stage < SplitStage.SWITCH
        return is_before_switch and not (copy and copy.is_complete) and bool(self._children)

    @property
    def _is_copied(self) -> bool:
        return not self._must_copy and not self.schema.is_migrating

    @property
    def _awaits_readiness(self) -> bool:
        return self.state.participant.pending is SplitStage.COPY and self._is_copied

    @property
    def _can_drain(self) -> bool:
        is_draining = self.state.participant.pending is SplitStage.PAUSE and not self.is_frozen
        return is_draining and self._is_copied and self._store.get(WAITING) is None

    @property
    def _has_all_markers(self) -> bool:
        participant = self.state.participant
        if participant.order is None or participant.pending is not SplitStage.PAUSE:
            return False
        return all(map(participant.has_drained, range(participant.order.before.partitions)))

    def progress(self) -> SplitProgress:
        """Return this partition's progress."""
        state, order, coordinator = self.state, self.state.participant.order, self.state.coordinator
        if order is None or not self.topology.is_splitting:
            return SplitProgress(SplitStage.COPY if self.topology.is_splitting else None)
        fraction = 0.0 if self._must_copy else 1.0
        if state.sweep is not None:
            fraction = min(0.99, state.sweep.passed / (state.sweep.total or 1))
        elif (copy := state.copy) is not None and not copy.is_complete:
            keys = sum(
                int(self._store.get(COUNTS + prefix_of(each.number)) or 0)
                * (1 + len(each.indexes) + bool(each.history))
                for each in self.schema.tables.values()
            )
            # Request ids are hashes, so the cursor's first byte shows its progress.
            fraction = 0.8 * min(1, copy.passed / (keys or 1)) + 0.2 * int.from_bytes(copy.replies_start[:1]) / 256
        is_waiting = order.stage is SplitStage.COPY and self.schema.is_migrating
        awaited, timeouts = (list(coordinator.awaited), coordinator.timeouts) if coordinator else ([], 0)
        return SplitProgress(order.stage, order.after, fraction, is_waiting, awaited, timeouts)
