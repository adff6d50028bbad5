"""Leader-evaluated records: the leader runs a command, and the log keeps its results, which take effect once.

    commands ──► evaluate on the applied state ──► record: ids, and an `Evaluated` note ──► every replica applies it

So replicas and restarts run none of the commands' code, which need not be deterministic. CockroachDB calls this
"proposer-evaluated KV". The chain makes it safe: a record counts only if it follows the record whose state it has
read.

An evaluation changes nothing. If its record is refused, or another leader's comes first, there is nothing to undo.
Its successor may begin on its results before they are applied, and is dropped with it. A request's command is
replaced by its checksum, and a retry by its stored reply under `NO_ID`, so the decision that it is a retry is in the
log too.

Promise:    each reply, including a refusal, is sent only if its record counts; a request id takes effect once.
Not given:  that a command runs only once. If its record doesn't count, a retry runs it again, so it must do no I/O.
Checked by: tests/app/state_machine/test_calls.py, tests/app/state_machine/test_simulation.py,
            tests/testing/canaries/test_apps.py
"""

from collections.abc import Callable, Collection, Container, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager
from functools import partial
from typing import Final, Protocol, cast, runtime_checkable

from ropewalk.core.callers import Caller
from ropewalk.core.chain import Position
from ropewalk.core.earlier_ids import RekeyedRequest
from ropewalk.core.event_feed import Feed
from ropewalk.core.logged_callers import attributed
from ropewalk.core.machine import NO_ID, AttributedRequest, Event, Received, Request
from ropewalk.core.mailbox import Evaluated, Mailbox, Retention
from ropewalk.core.pausable import Pausable
from ropewalk.core.reply_store import ReplyStore, entry_for, is_purged, reply_in
from ropewalk.errors import Rejected

REUSED: Final = b"\xc1reused"
"""The recorded reply to a request whose id was used with another command."""


def code_refusal(message: str) -> Rejected:
    """Return the error of a program that must not start on the stored data, which it would lose or misread."""
    # Not a subclass: released programs see this error's class, and may print or compare it.
    error = Rejected(message)
    vars(error)["_refuses_code"] = True
    return error


def is_code_refusal(error: BaseException) -> bool:
    """Return True for an error of `code_refusal`."""
    return "_refuses_code" in vars(error)


class Waiter(Protocol):
    """A command that waits for other partitions. It has had no effect, and is in no record yet."""

    @property
    def reason(self) -> str:
        """What it waits for, for its caller."""
        ...


SEALED: Final = b'" \n'
"""The end of a reply that an `Evaluating` machine has stored in another form than its caller gets."""


class Evaluation(Protocol):
    """The results of the commands run so far for one log record.

    Each command sees the applied state and the writes of the commands before it.
    """

    waiting: WaitingEvaluation | None
    """Its waiting commands, if commands may wait."""
    has_messages: bool
    """True if the record delivers messages. The leader sets it."""
    is_exclusive: bool
    """True if the record may take no request."""
    owes_record: bool
    """True if the leader must write another record before it stops."""
    pause_ns: int
    """How long timers should cause no further record."""
    time_ns: int
    """The time that the next command sees, and at last the record's."""
    is_full: bool
    """True if the record should end, because its results are large or its commands were slow."""

    def successor(self, unapplied: int = 1) -> Evaluation | None:
        """Begin the next record on these results, which must be complete. Return None if it must wait for them.

        At most the last `unapplied` records, including this one, are not applied yet.
        """
        ...

    def advance(self, time_ns: int) -> bool:
        """Set a successor's time, and return True. Return False if it is full, or if timers must run first."""
        ...

    def check_reads(self) -> None:
        """Raise a failed read of the state, even if a command has caught it."""
        ...

    def running(self) -> AbstractContextManager[object]:
        """Return the context for consecutive calls of `run`."""
        ...

    def run(
        self, command: bytes, caller: Caller | None = None, waiter: Waiter | None = None, request_id: bytes = NO_ID
    ) -> bytes | Waiter | None:
        """Run or continue a request's command. Return its reply, its waiter, or None if a retry may run it again."""
        ...

    def summary(self, command: bytes) -> bytes:
        """Return the checksum that the record has in place of a command. All equal commands have it."""
        ...

    def reply_to_retry(self, command: bytes, caller: Caller | None, entry: bytes) -> bytes:
        """Return the reply in a reply store's entry, or REUSED. Earlier code may have stored another `summary`."""
        ...

    def kept_entry(self, request_id: bytes) -> bytes | None:
        """Return the machine's own copy of a reply store's entry. Unfinished work needs it after a purge."""
        ...

    def withheld(self, reply: bytes | None) -> bytes | None:
        """Return the refusal in place of a reply that may be another tenant's, or None if that changed nothing."""
        ...

    def repeated(self, command: bytes, reply: bytes) -> bytes:
        """Return a stored reply as a retry gets it. Earlier code may have written it."""
        ...

    def reply(self, reply: bytes) -> None:
        """Record a reply for the next request without running its command."""
        ...

    def encoded(self) -> bytes:
        """Return the results, which the machine gets back as `Batch.evaluated`."""
        ...


class WaitingEvaluation(Protocol):
    """The part of an evaluation that lets commands wait. It must see each message that its record delivers."""

    congested: Sequence[str]
    """The logs whose undelivered messages are filling the outbox. The leader sets it."""

    @property
    def waiters_max(self) -> int:
        """The number of requests that may wait."""
        ...

    def use_replies(self, entry_of: Callable[[bytes], bytes | None], period_ns: int) -> None:
        """Take the partition's stored replies, and how long they are kept. This is called first."""
        ...

    def receive(self, messages: Sequence[Received]) -> Mapping[str, int]:
        """Take the record's new messages while they fit, and at least one of each sender.

        Return the number of the first message that the record must leave out, by sender.
        """
        ...

    def ready(self) -> Iterator[Waiter]:
        """Yield the waiters that can go on, while the record has room."""
        ...

    def follower_of(self, waiter: Waiter) -> Waiter:
        """Return a waiter for a command that must take effect after another."""
        ...

    def end(self, waiter: Waiter) -> None:
        """Give up a waiter, unless it has ended."""
        ...


@runtime_checkable
class ResultStore(Protocol):
    """A machine whose `apply` stores the results that a leader has recorded. A copy of the data needs no more."""

    mailbox: Mailbox
    """The partition's mailbox, for reading. The partition sets it."""
    replies: ReplyStore
    """The partition's stored replies, which a split copies. The partition sets it."""
    feed: Feed
    """The partition's events, for reading. The partition sets it."""
    version_applied: int
    """The highest machine version of the records that have been applied. The partition sets it."""


@runtime_checkable
class Evaluating(ResultStore, Protocol):
    """A machine whose commands run only on the leader. Its `apply` only stores their results."""

    count_nodes: Callable[[], int]
    """The cluster's size, which decides the default time limits. The node sets it."""
    replica_of: Callable[[int], object]
    """The machine of another partition in this process, or None. The node sets it."""
    is_only_replica: bool
    """True if no caller can have seen a newer state than this machine's. The node sets it."""

    def evaluate(self, *, time_ns: int, follows: Position, new_terms: int = 0) -> Evaluation:
        """Start evaluating the log record after position `follows`, and run the timers that are due.

        `new_terms` counts the terms that were opened since the last other record, or since the loaded snapshot.
        """
        ...

    def opened(self, reply: bytes) -> bytes:
        """Return a stored reply that ends with `SEALED` as its caller gets it."""
        ...

    def opened_event(self, event: Event) -> Event:
        """Return a stored event whose data `is_sealed_value` as its readers get it."""
        ...

    def discard_waiters(self) -> None:
        """Forget all waiters, because an evaluation will not be applied."""
        ...

    def check_start(self) -> Pausable[None]:
        """Do the `check_code` of a start, which may read all rows. No record may be applied meanwhile."""
        ...

    def check_code(self, *, is_starting: bool) -> None:
        """Check that this program can work on the applied state.

        Raises a `code_refusal` if it `is_starting`, else IncompatibleCode, which leaves the work to other nodes.
        """
        ...


_Recent = dict[bytes, tuple[bytes, bytes]]


class Proposal:
    """The requests and the note of one record, while the leader evaluates them."""

    def __init__(self, evaluation: Evaluation, replies: ReplyStore, earlier: Sequence[_Recent] = ()) -> None:
        self.evaluation = evaluation
        self.requests: list[Request] = []
        self.waiters: dict[int, Waiter] = {}
        """The requests of the last `add` that wait, by index. They are not in `requests`."""
        self._replies = replies
        self._own: _Recent = {}
        """The checksum and the reply of this record's new requests, by id."""
        self._earlier = earlier
        """The same for each unapplied record before it, newest first, if this is a `successor`."""
        self._unapplied: _Recent = {}
        for each in earlier:
            self._unapplied |= each
        if evaluation.waiting is not None:
            period_ns = (replies.retention or Retention()).period_ns
            self.waiting.use_replies(partial(_entry_of, self._own, self._unapplied, replies, evaluation), period_ns)

    def add(self, requests: Sequence[Request], starts: Container[int] = ()) -> int:
        """Run the requests that are not retries, and answer the others. Return how many were taken.

        A record that is full ends before the next of the indexes in `starts`. Between two of those, requests take
        effect in order.
        """
        evaluation, own, unapplied, recorded = self.evaluation, self._own, self._unapplied, self.requests
        # One step for all requests, then the next: the code of each then stays in the processor's cache.
        summaries = [evaluation.summary(each.command) for each in requests]
        stored, before = self._replies.known_ids(requests), len(recorded)
        self.waiters = {}
        last: Waiter | None = None
        with evaluation.running():
            for index, (request, summary) in enumerate(zip(requests, summaries, strict=True)):
                if evaluation.is_full and (recorded or index) and index in starts:
                    break
                request_id, caller, follower = request.id, request.caller, None
                if last is not None and index in starts:
                    last = None
                if request_id != NO_ID and (request_id in own or request_id in unapplied or request_id in stored):
                    evaluation.reply(evaluation.repeated(request.command, self._reply_to_retry(request, summary)))
                    request_id = NO_ID
                elif type(request) is RekeyedRequest and (earlier := self._earlier_reply(request)) is not None:
                    evaluation.reply(evaluation.repeated(request.command, earlier))
                    request_id = NO_ID
                else:
                    if last is not None:
                        follower = self.waiting.follower_of(last)
                    if isinstance(reply := evaluation.run(request.command, caller, follower, request_id), bytes):
                        own[request_id] = summary, reply
                    elif reply is not None:
                        last = self.waiters[index] = reply
                        continue
                    else:
                        request_id = NO_ID
                        if follower is not None:
                            self.waiting.end(follower)
                recorded.append(
                    Request(request_id, summary) if caller is None else AttributedRequest(request_id, summary, caller)
                )
        evaluation.check_reads()
        return len(recorded) - before + len(self.waiters)

    def unapplied_ids(self, ids: Collection[bytes]) -> set[bytes]:
        """Return those of some request ids that this record or an unapplied one before it has used."""
        return (self._own.keys() & ids) | (self._unapplied.keys() & ids)

    def add_answered(self, request: Request, summary: bytes, reply: bytes) -> None:
        """Add a request that is no retry, and whose results the evaluation has just taken without running it."""
        request_id, caller = request.id, request.caller
        self._own[request_id] = summary, reply
        self.requests.append(
            Request(request_id, summary) if caller is None else AttributedRequest(request_id, summary, caller)
        )

    @property
    def waiting(self) -> WaitingEvaluation:
        """The waiting commands of an evaluation that has them."""
        return cast(WaitingEvaluation, self.evaluation.waiting)

    def resume(self, request: Request, waiter: Waiter) -> bool:
        """Continue a ready request, and return True if it is now in the record. A retry may have come first."""
        evaluation, request_id = self.evaluation, request.id
        summary = evaluation.summary(request.command)
        is_recent = request_id in self._own or request_id in self._unapplied
        if request_id != NO_ID and (is_recent or self._replies.store.get(request_id) is not None):
            evaluation.reply(evaluation.repeated(request.command, self._reply_to_retry(request, summary)))
            request_id = NO_ID
        elif isinstance(reply := evaluation.run(request.command, request.caller, waiter, request_id), bytes):
            self._own[request_id] = summary, reply
        elif reply is None:
            request_id = NO_ID
        else:
            return False
        self.waiting.end(waiter)
        self.requests.append(attributed(Request(request_id, summary), request.caller))
        return True

    def successor(self, unapplied: int = 1) -> Proposal | None:
        """Begin the next record before the last `unapplied` ones are applied, if the machine can."""
        if (evaluation := self.evaluation.successor(unapplied)) is None:
            return None
        return Proposal(evaluation, self._replies, [self._own, *self._earlier][:unapplied])

    def note(self) -> Evaluated:
        """Return the record's note with all results."""
        return Evaluated(self.evaluation.encoded())

    def _entry_of(self, request_id: bytes) -> bytes | None:
        return _entry_of(self._own, self._unapplied, self._replies, self.evaluation, request_id)

    def _earlier_reply(self, request: RekeyedRequest) -> bytes | None:
        """Return the reply that follows from a request's earlier id, or None if the request is to run."""
        if (
            not self._replies.may_be_earlier(request.earlier.id)
            or (entry := self._entry_of(request.earlier.id)) is None
        ):
            return None
        if is_purged(entry):
            return self.evaluation.withheld(None)
        if (reply := self.evaluation.reply_to_retry(request.command, request.caller, entry)) == REUSED:
            return None
        return reply if request.earlier.names_owner else self.evaluation.withheld(reply)

    def _reply_to_retry(self, request: Request, summary: bytes) -> bytes:
        entry = self._entry_of(request.id) or b""
        reply = reply_in(entry, summary)
        return self.evaluation.reply_to_retry(request.command, request.caller, entry) if reply is None else reply


def _entry_of(
    own: _Recent, unapplied: _Recent, replies: ReplyStore, evaluation: Evaluation, request_id: bytes
) -> bytes | None:
    if recent := own.get(request_id) or unapplied.get(request_id):
        return entry_for(*recent)
    entry = replies.entry_of(request_id)
    if entry is not None and is_purged(entry):
        return evaluation.kept_entry(request_id) or entry
    return entry
