"""A partition's replica: the state that results from applying one log to one machine.

The runtime reads the log and passes each record here twice, in order. `admit` decides by the chain whether the record
counts, and registers the results and failures that it reports for earlier records. `apply` changes the state. Leaders
and followers do the same, so a takeover replays nothing.

During replay, `admit` runs `NOTED_WITHIN` valid records ahead of `apply`. So a command that raised when it was first
applied is skipped, even if the program has been fixed since.

Pure:       no I/O, clock or randomness.
Promise:    the state after position p is a function of the records up to p, however they were batched, repeated or
            interleaved with those of deposed leaders.
Checked by: tests/core/test_partition.py, ropewalk.testing.simulation.single_partition,
            tests/runtime/service/test_wrong_values.py
"""

import math
from bisect import bisect_left
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import chain
from numbers import Real
from typing import Final, cast

import msgspec

from ropewalk.core.chain import Head, Position, follow
from ropewalk.core.codec import VERSION_MAX, Kind, Stored, checksum_in_steps, decode_value, encode_value
from ropewalk.core.dead_letters import DeadLetter, DeadLetterQueue, LetterReader, error_text
from ropewalk.core.deduplication import DeduplicationWindow, Reply
from ropewalk.core.event_feed import Feed
from ropewalk.core.event_readers import restarted_cursors
from ropewalk.core.logged_callers import join_callers
from ropewalk.core.lsm.ordered_store import OrderedStore
from ropewalk.core.machine import (
    KERNEL_RULES,
    LATER,
    VALUES_CHECKED,
    Batch,
    Configured,
    Divisible,
    Event,
    Failure,
    Fingerprinted,
    Growing,
    IncrementalSnapshot,
    Machine,
    Message,
    Outcome,
    Program,
    Purgeable,
    ReadOnlyCapable,
    Received,
    Request,
    Resharding,
    Restore,
    Rewindable,
    Saved,
    Shape,
    Step,
    Streaming,
)
from ropewalk.core.mailbox import (
    READERS,
    RESTORES,
    Delivery,
    Discard,
    Envelope,
    Evaluated,
    Mailbox,
    Note,
    Opening,
    Purge,
    Receipt,
    Result,
    Retention,
    RetentionNote,
    Retry,
    Rewind,
    Settings,
)
from ropewalk.core.partitioning import Topology
from ropewalk.core.proposal import REUSED, SEALED, Evaluating, Proposal, ResultStore
from ropewalk.core.recent_writes import GENERATION_KEYS, RecentWrites
from ropewalk.core.reply_store import ReplyStore
from ropewalk.core.restores import EVENTS, cursor_of, restores_in
from ropewalk.core.result_digests import NOTED_WITHIN, ResultDigests
from ropewalk.core.round_trip import UNWRITABLE
from ropewalk.core.trace_context import Traces
from ropewalk.errors import Damaged, Failed, InvalidResult, invalid, invariant


class _Saved(msgspec.Struct, frozen=True):
    """The partition's own part of a snapshot. `version` is the highest machine version of its records."""

    head: Head
    term: int
    time_ns: int
    wakes_at_ns: int | None
    partitions: int = 0
    version: int = 0
    settings: bytes = b""
    shape: Shape = Shape()
    programs: Sequence[bytes] = ()
    rules: int = 0
    leader: bytes = b""


class _Marked(msgspec.Struct, frozen=True, array_like=True):
    """Results of the newest records, stored with the log's high-water mark because no record has them yet."""

    results: Sequence[Result]
    shape: Shape


class Partition:
    """A state machine, with the log positions up to which records have been read and applied."""

    def __init__(
        self,
        machine: Machine,
        *,
        sessions: DeduplicationWindow | None = None,
        feed: Feed | None = None,
        shape: Shape | None = None,
    ) -> None:
        check_machine_attributes(machine)
        self.machine = machine
        # Keyed machines check each command themselves, and tests cover Ropewalk's other machines.
        self._checks_outcomes = not type(machine).__module__.startswith("ropewalk.")
        self.mailbox = Mailbox()
        self.feed = feed or Feed()
        self.aside = DeadLetterQueue()
        self.traces = Traces()
        self.shape = shape or (machine.shape if isinstance(machine, Fingerprinted) else Shape())
        self.results = ResultDigests(machine.name, self.shape)
        self.partitions = 0
        self.head = Head()
        self.read_through = Position(0)
        self.applied = Head()
        self.term = 0
        self.leader = b""
        """The writer id of the leader that opened the latest applied term."""
        self.time_ns = 0
        self.rewinds = 0
        """How often this replica has seen `time_ns` set back. It is not saved."""
        self.wakes_at_ns: int | None = None
        self.restores: Sequence[Restore] = ()
        self._resumed: Sequence[Restore] = ()
        self._confirmed: deque[Position] = deque()
        """For each admitted record that is not applied yet: its writer's head when it was sent."""
        self._is_half_applied = False
        self._shape_admitted = Shape()
        self._term_applied = 0
        self._new_terms = 0
        self._version_applied = 0
        self._settings = b""
        self._shape_applied = Shape()
        self._programs: list[bytes] = []
        self._rules = 0
        self.hurries = b""
        self.failures: Sequence[Failure] = ()
        self.errors: Mapping[Failure, BaseException] = {}
        self.outcome: Outcome | None = None
        """The machine's result for the record that was applied last."""
        self.only_shows = False
        """True if the replica is read-only, and omits what its program lacks the code for."""
        self._sessions = sessions or DeduplicationWindow()
        self.replies = ReplyStore()
        self.own_retention = Retention()
        """The retention that this process notes in the log when it opens a term."""
        self.evaluating: Evaluating | None = machine if isinstance(machine, Evaluating) else None
        self.stores_results = isinstance(machine, ResultStore)
        if isinstance(machine, ResultStore):
            machine.mailbox, machine.replies, machine.feed = self.mailbox, self.replies, self.feed
        if isinstance(machine, LetterReader):
            machine.read_letters_from(self.aside)
        self._streaming = machine if isinstance(machine, Streaming) else None
        self._resharding = machine if isinstance(machine, Resharding) else None
        self.is_rewriting = False
        """True while a purge rewrites the stores."""
        self._recent_writes: RecentWrites | None = None
        self._watched: Sequence[OrderedStore] = ()

    @property
    def topology(self) -> Topology | None:
        """This partition's view of its service, if that can get more partitions while it runs."""
        return None if self._resharding is None else self._resharding.topology

    def only_show(self) -> bool:
        """Switch to read-only mode, omitting what the program lacks the code for.

        Return False if unsupported.
        """
        self.only_shows = isinstance(self.machine, ReadOnlyCapable) and self.machine.only_show()
        self.results.accepts_others = self.only_shows
        return self.only_shows

    def admit(self, stored: Stored) -> bool:
        """Check the next log record against the hash chain. Return True if it is valid and must be applied."""
        position = stored.link.position
        invariant(
            position == self.read_through + 1,
            "records are read in order and none is left out",
            position=position,
            read_through=self.read_through,
        )
        self.read_through = position
        head = follow(self.head, stored.link)
        if head is None:
            return False
        opens_term = stored.record.kind is Kind.TERM
        invariant(
            stored.record.term > self.term if opens_term else stored.record.term == self.term,
            "terms rise, and a batch belongs to the open one",
            term=stored.record.term,
            open_term=self.term,
        )
        self.head = head
        self.term = stored.record.term
        self._confirmed.append(stored.record.confirmed or stored.link.follows.position)
        for note in stored.record.notes:
            if isinstance(note, Opening):
                self._shape_admitted = note.shape
            elif isinstance(note, Result):
                self.results.expect(note, self._shape_admitted)
        return True

    def apply(self, stored: Stored) -> Sequence[Reply | Failure]:
        """Apply an admitted record, and return a reply or failure for each request.

        Its notes are processed first, then the machine gets the messages and requests. Raises NotDeterministic if the
        result differs from when the record was first applied.
        """
        invariant(
            stored.link.follows == self.applied,
            "records are applied in the order in which they were admitted",
            position=stored.link.position,
            applied=self.applied.position,
        )
        # A leader's clock may be behind its predecessor's: time stands still until it has caught up.
        self.time_ns = max(self.time_ns, stored.record.time_ns)
        self._confirmed.popleft()
        self._is_half_applied, self._resumed = True, ()
        replies = self._answer(stored, *self._take_note(stored.record.notes))
        self._is_half_applied = False
        self.applied = Head(stored.link.position, stored.link.checksum)
        self._term_applied = stored.record.term
        if stored.record.kind is Kind.TERM:
            self.leader = stored.record.writer
            self._new_terms += 1
            self._forget_writes()
        else:
            self._new_terms = 0
            if self._recent_writes is not None:
                self._recent_writes.end_record(self.applied)
        if stored.record.machine_version > self._version_applied:
            self._set_version(stored.record.machine_version)
        return replies

    def recent_writes(self, store: OrderedStore, keys_max: int = GENERATION_KEYS) -> RecentWrites:
        """Return the writes to the machine's store and to the replies since this was first called in the term."""
        if self._recent_writes is None:
            self._recent_writes, self._watched = RecentWrites(self.applied, keys_max), (store, self.replies.store)
            for each in self._watched:
                each.on_write = self._recent_writes.note
        return self._recent_writes

    def _forget_writes(self) -> None:
        for store in self._watched:
            store.on_write = None
        self._recent_writes, self._watched = None, ()

    def _set_version(self, version: int) -> None:
        self._version_applied = version
        if isinstance(self.machine, ResultStore):
            self.machine.version_applied = version

    def followed_by(self, position: Position) -> int:
        """Return how many admitted records were sent after the one at `position` was acknowledged."""
        return len(self._confirmed) - bisect_left(self._confirmed, position)

    def propose(self, *, time_ns: int) -> Proposal:
        """Start building the next log record of an `Evaluating` machine. All valid records must be applied first."""
        invariant(self.head == self.applied, "a record is evaluated on the state that it follows", head=self.head)
        evaluation = cast(Evaluating, self.machine).evaluate(
            time_ns=time_ns, follows=self.head.position, new_terms=self._new_terms
        )
        return Proposal(evaluation, self.replies)

    @property
    def applied_through(self) -> Position:
        """The log position up to which every record has been applied or skipped."""
        # A record may be admitted and not yet applied: a leader's own, or that of one who has just deposed it.
        return self.read_through if self.head == self.applied else self.applied.position

    @property
    def program(self) -> Program:
        """The versions that this process writes records with."""
        return Program(max(KERNEL_RULES, getattr(self.machine, "kernel_rules_min", 0)), self.machine.version)

    @property
    def written_by(self) -> Program:
        """The kernel rules and machine version of the newest program that wrote an applied record."""
        return Program(self._rules, self._version_applied)

    @property
    def has_other_types(self) -> bool:
        """True if some of the state may have been written by a program with a different value schema."""
        return self._programs != [self.shape.state]

    @property
    def has_new_types(self) -> bool:
        """True if no program with this value schema has led the log."""
        return self.shape.state not in self._programs

    def save(self, *, in_pieces: bool = False) -> Saved:
        """Return a snapshot at the last applied record. With `in_pieces`, large parts may come in chunks.

        Raises Failed if `apply` has raised, since a start would apply the beginning of that record twice.
        """
        if self._is_half_applied:
            raise Failed(f"The record after position {self.applied.position} was applied only in part.")
        saved = _Saved(
            self.applied,
            self._term_applied,
            self.time_ns,
            self.wakes_at_ns,
            self.partitions,
            self._version_applied,
            self._settings,
            self._shape_applied,
            self._programs,
            self._rules,
            self.leader,
        )
        is_large = in_pieces and isinstance(self.machine, IncrementalSnapshot)
        machine = cast(IncrementalSnapshot, self.machine).save_in_pieces() if is_large else self.machine.save()
        parts: dict[str, bytes | memoryview] = {
            "partition": encode_value(saved),
            "sessions": self._sessions.save(),
            "mailbox": self.mailbox.save(),
            "feed": self.feed.save(),
        }
        if traces := self.traces.save():
            parts["traces"] = traces
        if self.feed.readers.known:
            parts["readers"] = self.feed.readers.save()
        whole = Saved(parts).joined(self.aside.save()).joined(machine, prefix="machine.").joined(self.replies.save())
        if (older := self.feed.older) is not None and older.size:
            whole = whole.joined(Saved({"older": older.save()}, older.blobs))
        return whole if in_pieces else whole.finished()

    @property
    def is_worth_saving(self) -> bool:
        """True if an ordered store has filled its memtable since the last snapshot."""
        if self.replies.store.is_worth_saving or self.aside.store.is_worth_saving:
            return True
        return self._streaming is not None and self._streaming.is_worth_saving

    def rewrite(self) -> Iterator[object]:
        """Rewrite the ordered stores without deleted values, in steps. Records may be applied meanwhile."""
        self.is_rewriting = True
        try:
            yield from self.replies.store.rewrite()
            yield from self.aside.store.rewrite()
            if isinstance(self.machine, Purgeable):
                yield from self.machine.rewrite()
        finally:
            self.is_rewriting = False
            # They include the keys of deleted rows.
            self._forget_writes()

    def load(self, parts: Mapping[str, bytes | memoryview]) -> None:
        """Restore from a snapshot. The next record to admit is the one after its head.

        Raises Damaged if it includes records of a newer machine version.
        """
        saved = msgspec.msgpack.decode(parts["partition"], type=_Saved)
        if saved.version > self.machine.version:
            raise Damaged(
                f"It has records of machine version {saved.version}, but this program reads versions up to "
                f"{self.machine.version}."
            )
        prefix = "machine."
        self.machine.load({n[len(prefix) :]: part for n, part in parts.items() if n.startswith(prefix)})
        self._load_own(parts, saved)

    def _load_own(self, parts: Mapping[str, bytes | memoryview], saved: _Saved) -> None:
        """Restore everything but the machine from a snapshot."""
        self._forget_writes()
        self._sessions.load(parts["sessions"])
        self.replies.load(parts)
        self.mailbox.load(parts["mailbox"])
        self.restores = restores_in(self.mailbox.counts().accepted)
        self.feed.load(parts["feed"], older=parts.get("older"))
        self.feed.readers.load(self.mailbox.counts().accepted, parts.get("readers"), time_ns=saved.time_ns)
        self.aside.load(parts)
        self.traces.load(parts.get("traces"))
        self.results.forget()
        self._is_half_applied = False
        self.head = self.applied = saved.head
        self.read_through = saved.head.position
        self.term = saved.term
        self._set_version(saved.version)
        self._term_applied, self._settings, self._confirmed = saved.term, saved.settings, deque()
        self._shape_admitted = self._shape_applied = saved.shape
        self._programs, self._rules, self.leader = list(saved.programs), saved.rules, saved.leader
        self.time_ns, self.wakes_at_ns, self.partitions = saved.time_ns, saved.wakes_at_ns, saved.partitions

    def begin_at(self, position: Position, *, partitions: int) -> None:
        """Start an empty partition after `position`, as if a term with `partitions` had been opened there."""
        self.head = self.applied = Head(position)
        self.read_through, self.partitions = position, partitions

    def divide(self, belongs: Callable[[str], bool], *, partitions: int, keeps_events: bool) -> int:
        """Turn this partition into one of `partitions` after a split, and return how many items remain in it.

        Message numbers restart, so no message may be in transit. Only one of the new partitions has `keeps_events`.
        """
        invariant(isinstance(self.machine, Divisible), "the machine can be divided", machine=self.machine.name)
        self.begin_anew(partitions=partitions, keeps_events=keeps_events)
        return cast(Divisible, self.machine).keep(belongs)

    def take_share(self, whole: Partition, *, partitions: int, keeps_events: bool) -> int:
        """Take this partition's share of `whole` in a split, like `divide` but for a `Growing` machine."""
        parts = whole.save().parts
        self._load_own(parts, msgspec.msgpack.decode(parts["partition"], type=_Saved))
        self.begin_anew(partitions=partitions, keeps_events=keeps_events)
        return cast(Growing, self.machine).take_share(cast(Growing, whole.machine))

    def begin_anew(self, *, partitions: int, keeps_events: bool) -> None:
        """Set a new partition count and restart message numbers. No message may be in transit."""
        self.mailbox.begin_anew()
        self.traces.load(None)
        self.partitions = partitions
        if not keeps_events:
            if (older := self.feed.older) is not None:
                older.load(None)
            self.feed = Feed(older)
            cursors = restarted_cursors(self.mailbox.counts().accepted)
            self._take_note([Delivery(sender, "", 1, (), through=number) for sender, number in cursors.items()])

    def digest(self) -> bytes:
        """Return a 16-byte digest that is equal for two replicas exactly when their states are."""
        return b"".join(self.digest_in_steps())

    def digest_in_steps(self) -> Iterator[bytes]:
        """Compute the state's `digest` incrementally: yield empty bytes after each step, and the digest last.

        Records may be applied meanwhile, but no blob may be removed.
        """
        machine = [self.machine.digest()] if self._streaming is None else self._streaming.digest_in_steps()
        own = chain(
            [self._sessions.save(), self.mailbox.save(), self.feed.canonical()],
            self.aside.canonical(),
            [self.traces.save(), encode_value((self.applied, self.time_ns, self.wakes_at_ns, self.partitions))],
        )
        return checksum_in_steps(chain(machine, own, self.replies.canonical()))

    def marked(self, position: Position) -> bytes:
        """Encode the newest results up to `position`, to store with the log's high-water mark."""
        newest = [result for result in self.results.unnoted if result.position <= position]
        return encode_value(_Marked(newest[-NOTED_WITHIN:], self.shape))

    def expect_marked(self, marked: bytes) -> None:
        """Register results that `marked` encoded, so that their records are verified when they are applied."""
        try:
            kept = msgspec.msgpack.decode(marked, type=_Marked)
        except msgspec.DecodeError:
            # Of another release: the log itself notes all but the newest records.
            return
        for result in kept.results:
            if result.position > self.applied.position:
                self.results.expect(result, kept.shape)

    def _take_note(
        self, notes: Sequence[Note]
    ) -> tuple[Sequence[Received], Sequence[DeadLetter], Sequence[Received]]:
        """Process a record's notes, and return its new messages, and its retried and discarded dead letters."""
        messages: list[Received] = []
        again: list[DeadLetter] = []
        discarded: list[Received] = []
        for note in notes:
            match note:
                case Result():
                    if note.failures:
                        self.aside.adopt_lines(note.position, note.failures)
                case Evaluated():
                    pass
                case Delivery():
                    messages.extend(self.mailbox.take_in(note))
                    self.traces.arrive(note.sender, note.traces)
                    if note.sender.startswith(READERS):
                        self.feed.readers.note(note.sender, self.mailbox.taken_in(note.sender), time_ns=self.time_ns)
                    elif note.sender.startswith(RESTORES):
                        self._note_restore()
                case Receipt(receiver, through):
                    # What is only shown has not sent all that its receivers have.
                    if not self.only_shows or self.stores_results:
                        self.mailbox.settle(note)
                        self.traces.settle(receiver, through)
                case Opening(partitions, shape, rules):
                    if self._rules < VALUES_CHECKED <= rules:
                        self._sessions.convert_legacy_ids()
                    self.partitions, self._rules, self._settings = partitions, rules, b""
                    self._shape_applied, self.replies.retention = shape, None
                    if shape.state and shape.state not in self._programs:
                        self._programs.append(shape.state)
                case Settings(given):
                    self._settings = given
                case RetentionNote():
                    self.replies.begin_term(note, time_ns=self.time_ns)
                    self.replies.adopt(self._sessions.take_all(), time_ns=self.time_ns)
                case Retry(numbers):
                    again.extend(self.aside.take(numbers))
                case Discard(numbers):
                    discarded += [each.message for each in self.aside.take(numbers)]
                    self.traces.discard(numbers)
                case Rewind(to_ns):
                    self._rewind(to_ns)
                case Purge(before_ns) if before_ns:
                    self.replies.purge(before_ns)
                    self.feed.purge(before_ns)
                    if isinstance(self.machine, Purgeable):
                        self.machine.forget_before(before_ns)
        return messages, again, discarded

    def _note_restore(self) -> None:
        for each in restores_in(self.mailbox.counts().accepted):
            if each.last_event < 0:
                self.mailbox.take_in(cursor_of(each.restored_ns, EVENTS, self.feed.last + 1))
        held = {each.restored_ns for each in self.restores if not each.resumed_ns}
        self.restores = restores_in(self.mailbox.counts().accepted)
        self._resumed = [
            *self._resumed,
            *(each for each in self.restores if each.resumed_ns and each.restored_ns in held),
        ]

    def _rewind(self, to_ns: int) -> None:
        if not isinstance(self.machine, Rewindable):
            raise Damaged(f"The time of {self.machine.name} was set back. Start the program that did that.")
        if to_ns < self.time_ns:
            self.machine.rewind(self.time_ns - to_ns)
            self.replies.rewind(self.time_ns - to_ns)
            self.time_ns = to_ns
            self.rewinds += 1

    def _answer(
        self, stored: Stored, messages: Sequence[Received], again: Sequence[DeadLetter], discarded: Sequence[Received]
    ) -> Sequence[Reply | Failure]:
        position = stored.link.position
        messages = [*(each.message for each in again), *messages] if again else messages
        numbers = [each.number for each in again]
        newer = self._newer_senders(stored.record.notes) if messages else ()

        notes = stored.record.notes if self.stores_results else ()
        evaluated = next((note.results for note in notes if isinstance(note, Evaluated)), b"")
        retention = self.replies.retention
        recorded = join_callers(stored.record.requests, stored.record.notes)

        def apply(requests: Sequence[Request]) -> Sequence[bytes | Failure]:
            failures = self.results.failures_at(position)
            version = stored.record.machine_version
            batch = Batch(
                position,
                self.time_ns,
                requests,
                messages,
                version,
                self._settings,
                failures,
                self._rules,
                newer,
                evaluated,
                0 if retention is None else retention.period_ns,
                discarded,
                self.restores,
                self._resumed,
            )
            outcome = self.machine.apply(batch)
            if self._checks_outcomes:
                outcome = checked_outcome(outcome, commands=len(messages) + len(requests))
            self.outcome, self.hurries, self.failures = outcome, outcome.hurries, outcome.failures
            self.errors = outcome.errors
            self.results.add(position, outcome, requests, followed_by=self.followed_by(position))
            self.wakes_at_ns = outcome.wakes_at_ns
            self.traces.begin(batch, outcome.causes, recorded, stored.record.traces, again=numbers)
            if outcome.revoked:
                self.aside.remove(outcome.revoked)
                self.traces.discard(outcome.revoked)
            if outcome.cancelled:
                self.aside.mark_cancelled(outcome.cancelled)
            if outcome.sent or messages:
                self._post(outcome, messages)
            self.feed.add(outcome.events, time_ns=self.time_ns)
            if self.traces.is_on:
                self.traces.publish(outcome.causes.events, last=self.feed.last, oldest=self.feed.oldest_in_memory)
            replies = outcome.replies[len(messages) :] if messages else outcome.replies
            failures = [failure for failure in outcome.failures if not failure.is_answered]
            if not failures:
                return replies
            self._set_aside(position, failures, messages, again)
            return _with_failures(replies, failures)

        self._check_program(stored)
        if retention is None:
            return self._sessions.answer(recorded, apply)
        answers = self.replies.answer(recorded, apply, time_ns=self.time_ns, are_new=bool(evaluated))
        if (machine := self.evaluating) is not None:
            answers = [
                machine.opened(each) if type(each) is bytes and each.endswith(SEALED) else each for each in answers
            ]
        return [None if each == REUSED else each for each in answers] if evaluated and REUSED in answers else answers

    def _newer_senders(self, notes: Sequence[Note]) -> Sequence[str]:
        return [note.sender for note in notes if isinstance(note, Delivery) and note.version > self.machine.version]

    def _check_program(self, stored: Stored) -> None:
        """Raise Damaged if a newer program wrote this record, since this one would lose its new fields."""
        own, writers, programs = self.shape.state, self._shape_applied.state, self._programs
        if own == writers or not stored.record.requests or own not in programs or writers not in programs:
            return
        if programs.index(own) > programs.index(writers):
            return
        told = (
            f"A newer program of {self.machine.name}, whose values have other fields, wrote the record at "
            f"position {stored.link.position}"
        )
        if not self.results.accepts_others:
            raise Damaged(
                f"{told}, and no snapshot includes it yet. Nothing was changed. Start the newer program and "
                "stop it normally: then this one can start, and keeps those fields. To lose them instead, "
                "start once with --accept-replay (open_node: accept_replay=True)."
            )
        if not self.results.differences:
            # The first is enough: many may follow.
            self.results.differences.append(told)

    def _set_aside(
        self,
        position: Position,
        failures: Sequence[Failure],
        messages: Sequence[Received],
        again: Sequence[DeadLetter],
    ) -> None:
        """Dead-letter the messages and timers that raised, since their sender has already acted."""
        for failure in failures:
            if failure.step is Step.REQUEST:
                continue
            is_message = failure.step is Step.MESSAGE
            number = self.aside.keep(
                messages[failure.index] if is_message else Received("", failure.command),
                error_text(failure),
                position=position,
                time_ns=self.time_ns,
                before=again[failure.index] if is_message and failure.index < len(again) else None,
            )
            self.traces.set_aside(number, failure)

    def _post(self, outcome: Outcome, messages: Sequence[Received]) -> None:
        """Queue the messages that the machine sends, and then its replies to messages.

        So a partition receives a command's messages before the reply to that command. A dead-lettered message gets
        its reply when it is finally applied.
        """
        is_traced, sent_by = self.traces.is_on, outcome.causes.sent
        if is_traced and sent_by:
            for index, sent in enumerate(outcome.sent):
                self.mailbox.post_all([sent])
                self.traces.post(sent.to, self.mailbox.sent(sent.to), sent_by[index])
        else:
            self.mailbox.post_all(outcome.sent)
        raised = {each.index for each in outcome.failures if each.step is Step.MESSAGE and not each.is_answered}
        for index, (message, reply) in enumerate(zip(messages, outcome.replies, strict=False)):
            if message.tag and not message.is_reply and index not in raised and reply != LATER:
                self.mailbox.post(message.sender, Envelope(reply, message.tag, is_reply=True))
                if is_traced:
                    self.traces.post(message.sender, self.mailbox.sent(message.sender), index + 1)


def _with_failures(replies: Sequence[bytes], failures: Sequence[Failure]) -> Sequence[bytes | Failure]:
    """Return the replies to requests, with a `Failure` in place of each that raised."""
    answered: list[bytes | Failure] = list(replies)
    for failure in failures:
        if failure.step is Step.REQUEST:
            answered[failure.index] = failure
    return answered


def saved_head(parts: Mapping[str, bytes | memoryview]) -> Head:
    """Return the head of a snapshot: the last record that it includes."""
    return msgspec.msgpack.decode(parts["partition"], type=_Saved).head


def saved_end(parts: Mapping[str, bytes | memoryview]) -> tuple[Head, int, int, int]:
    """Return the head, term, machine version and time of a snapshot's last record."""
    saved = msgspec.msgpack.decode(parts["partition"], type=_Saved)
    return saved.head, saved.term, saved.version, saved.time_ns


def saved_partitions(parts: Mapping[str, bytes | memoryview]) -> int:
    """Return the service's partition count from a snapshot, or 0 if the snapshot is too old to have it."""
    return msgspec.msgpack.decode(parts["partition"], type=_Saved).partitions


# Validation of a batched machine's output, before it can reach the log or a snapshot.
#
# A batched machine has already changed its state when it returns, so one command can't fail alone. The partition
# stops and names the mistake. Nothing invalid is stored, and the corrected program starts.

_LISTS: Final = {
    "replies": list[bytes],
    "sent": list[Message],
    "events": list[Event],
    "written": list[bytes],
    "failures": list[Failure],
}


def check_machine_attributes(machine: Machine) -> None:
    """Raise Rejected if the log can't store the machine's version, settings or shape."""
    if type(machine.version) is not int or not 0 <= machine.version <= VERSION_MAX:
        raise invalid("version", machine.version, f"a whole number, 0 to {VERSION_MAX}")
    if isinstance(machine, Configured) and machine.settings and not isinstance(machine.settings, bytes | bytearray):
        raise invalid("settings", machine.settings, "bytes")
    if isinstance(machine, Fingerprinted) and not isinstance(machine.shape, Shape):
        raise invalid("shape", machine.shape, "a Shape")


def checked_outcome(outcome: Outcome, *, commands: int) -> Outcome:
    """Return an outcome after encoding and decoding it as a snapshot would. May raise InvalidResult."""
    if not isinstance(outcome, Outcome):
        raise InvalidResult(
            f"`apply` returned type {type(outcome).__name__}. Return an Outcome; `apply` can't be async."
        )
    lists: dict[str, Sequence[object]] = {}
    for name, kind in _LISTS.items():
        try:
            given = getattr(outcome, name)
            lists[name] = decode_value(encode_value(list(given)), kind) if given else ()
        except UNWRITABLE as error:
            raise InvalidResult(f"`Outcome.{name}` is invalid.", str(error)) from error
    if len(lists["replies"]) != commands:
        raise InvalidResult(f"`Outcome.replies` has {len(lists['replies'])} replies to {commands} commands.")
    return msgspec.structs.replace(outcome, wakes_at_ns=_time_ns(outcome.wakes_at_ns), **lists)


def _time_ns(given: object) -> int | None:
    if given is None:
        return None
    is_number = isinstance(given, Real)
    if not is_number or not abs(cast(int, given)) < 2**63:
        raise InvalidResult("`Outcome.wakes_at_ns` is invalid. Use nanoseconds since 1970, or None.")
    return math.ceil(cast(int, given))
