"""The history of a simulation's clients, and its verification against the log.

The log is read again from the first record, with an independent implementation of the chain's rule. A replica applies
it, and a small oracle gives the expected replies.

Promise:    `LogReplay` raises Broken if an acknowledged request is lost, took effect twice or got a reply that
            its position in the log does not give; if a read saw what its level forbids; if two replicas differ.
Not given:  that a request takes effect once if it is repeated after its id's retention period.
Checked by: tests/testing/canaries/
"""

from collections.abc import Iterator, Sequence
from typing import NamedTuple, Protocol, cast, runtime_checkable

import msgspec

from ropewalk.core.chain import START, Head, Position
from ropewalk.core.codec import VERSION_MAX, Stored, checksum, decode_record
from ropewalk.core.deduplication import Reply
from ropewalk.core.machine import NO_ID, Batch, Failure, Machine, Outcome, Received, Request
from ropewalk.core.partition import Partition
from ropewalk.core.proposal import ResultStore
from ropewalk.testing.promises import Promise
from ropewalk.testing.workload import Oracle


class Broken(AssertionError):
    """A violated promise. The message states the claim and what was observed."""

    def __init__(self, claim: str, promise: Promise = Promise.ANSWERS) -> None:
        super().__init__(claim)
        self.promise = promise


class Undecided(Broken):
    """A promise that could not be checked, because the search gave up."""


class Acknowledged(msgspec.Struct, frozen=True):
    """An acknowledged request and its reply. Times are seconds into the run; `asked_s` is the first try."""

    request: Request
    reply: Reply
    position: Position
    asked_s: float
    answered_s: float


class Seen(msgspec.Struct, frozen=True):
    """A completed read. `after` is the minimum position that its read level requires.

    The answer is the machine's MessagePack or, if `is_json`, the JSON that a node sent over HTTP.
    """

    query: bytes
    answer: bytes
    position: Position
    after: Position
    is_json: bool = False


class _Answer(NamedTuple):
    """The first reply to a request id, with its command and the time of its record."""

    command: bytes
    reply: bytes
    time_ns: int


_Told = dict[tuple[Position, bytes, bytes], list[Reply]]
"""The replayed replies by position and request. There are several if a record repeats a request."""


class History(msgspec.Struct):
    """All replies that clients received."""

    acknowledged: list[Acknowledged] = msgspec.field(default_factory=list)
    seen: list[Seen] = msgspec.field(default_factory=list)

    @property
    def last_position(self) -> Position:
        """The latest position at which a request was acknowledged so far."""
        return max((each.position for each in self.acknowledged), default=START)


@runtime_checkable
class ChecksClientHistory(Protocol):
    """A workload that can also check its clients' history directly, without the log."""

    def check_clients(self, acknowledged: Sequence[Acknowledged], written: Sequence[Request]) -> None:
        """Raise Broken if the clients' history is impossible.

        The `written` requests took effect, whether or not they were acknowledged.
        """
        ...


class LogReplay:
    """A replay of a log: a replica applies each valid record, and its replies are checked.

    `next` is the record that `step` will apply, or None at the end. `written` are the requests of the valid records.
    """

    def __init__(
        self, payloads: Sequence[bytes], machine: Machine, *, judge: Oracle | None, history: History
    ) -> None:
        self.machine = machine
        self.counted = 0
        self.written: list[Request] = []
        self._observed = _Observed(machine)
        self.replica = Partition(self._observed)
        self.replica.stores_results = isinstance(machine, ResultStore)
        self._judge = judge
        self._history = history
        self._reads = _by_position(history.seen)
        self._answers: dict[bytes, _Answer] = {}
        self._told: _Told = {}
        self._time_ns = 0
        self._records = counting(payloads)
        self.next = next(self._records, None)

    @property
    def outcome(self) -> Outcome:
        """The machine's outcome for the last applied record."""
        return self._observed.outcome

    def step(self, messages: Sequence[Received] = ()) -> None:
        """Apply the next record, and check that exactly `messages` take effect in it."""
        stored = self.next
        if stored is None:
            raise IndexError("every record is applied")
        self.next = next(self._records, None)
        self.counted += 1
        position, requests = stored.link.position, stored.record.requests
        self.written += requests
        self._time_ns = max(self._time_ns, stored.record.time_ns)
        replies = _apply(self.replica, stored)
        seen = self._observed.messages
        _require(
            list(seen) == list(messages),
            "each message takes effect once, in order",
            Promise.ONCE,
            position=position,
            seen=seen,
        )
        self._forget_expired_ids()
        fresh = _fresh(requests, self._answers)
        own = [*self.outcome.replies[: len(messages)], *_replies_to(fresh, requests, replies)]
        expected = own
        if self._judge is not None:
            expected = list(self._judge.expect(Batch(position, self._time_ns, fresh, messages)))
        _require(expected == own, "the machine answers as its judge", position=position)
        for request, answer in zip(fresh, expected[len(messages) :], strict=True):
            if request.id != NO_ID:
                self._answers[request.id] = _Answer(request.command, answer, self._time_ns)
        for request, reply in zip(requests, replies, strict=True):
            key = (position, NO_ID if self.replica.stores_results else request.id, request.command)
            self._told.setdefault(key, []).append(self.as_sent(_first_answer(request, reply, self._answers)))
        self.check_machine()
        for read in self._reads.get(position, ()):
            again = self.machine.read(read.query)
            if read.is_json:
                again = msgspec.json.encode(msgspec.msgpack.decode(again))
            _require(
                again == read.answer,
                "a read answers from the state at its position",
                Promise.READS,
                position=position,
                answer=read.answer,
                expected=again,
            )

    def _forget_expired_ids(self) -> None:
        """Accept that a request was applied again if its id's retention period has passed, and only then."""
        period_ns = self._observed.ids_kept_ns
        for request in self._observed.requests if period_ns else ():
            first = self._answers.get(request.id)
            if first is not None and self._time_ns - first.time_ns > period_ns:
                del self._answers[request.id]

    def as_sent(self, reply: Reply) -> Reply:
        """Return a recorded reply as a client receives it."""
        return reply

    def check_machine(self) -> None:
        """Check the machine's invariants after a record."""
        self.machine.check()

    def finish(self) -> None:
        """Check the clients' history against the fully replayed log."""
        if self._judge is not None:
            self._judge.check(self.machine)
        acknowledged = self._history.acknowledged
        if self.replica.stores_results:
            # Such a log has each command's checksum, and a retry without its id.
            acknowledged = [
                msgspec.structs.replace(each, request=Request(NO_ID, checksum(each.request.command)))
                for each in acknowledged
            ]
        _check_acknowledged(acknowledged, self._told)
        for read in self._history.seen:
            _require(read.position >= read.after, "a read sees what its level asks", Promise.READS, read=read)


class _Observed:
    """A machine wrapper that records each batch's requests, messages and outcome."""

    def __init__(self, machine: Machine) -> None:
        self.name = machine.name
        self.version = machine.version
        self.vet = machine.vet
        self.read = machine.read
        self.save = machine.save
        self.load = machine.load
        self.digest = machine.digest
        self.check = machine.check
        self.requests: Sequence[Request] = ()
        self.messages: Sequence[Received] = ()
        self.ids_kept_ns = 0
        self.outcome = Outcome([])
        self._machine = machine

    def apply(self, batch: Batch) -> Outcome:
        self.requests, self.messages, self.ids_kept_ns = batch.requests, batch.messages, batch.ids_kept_ns
        self.outcome = self._machine.apply(batch)
        return self.outcome


def _replies_to(fresh: Sequence[Request], requests: Sequence[Request], replies: Sequence[Reply]) -> list[bytes]:
    """Select the replies to the non-duplicate requests, `fresh`, from all of a record's replies."""
    waiting = {id(request): None for request in fresh}
    found = [reply for request, reply in zip(requests, replies, strict=True) if id(request) in waiting]
    return [reply if reply is not None else b"" for reply in found]


def counting(payloads: Sequence[bytes]) -> Iterator[Stored]:
    """Yield the records that the chain rule accepts, using an independent implementation of it."""
    head = Head()
    for number, payload in enumerate(payloads, start=1):
        stored = decode_record(Position(number), payload, machine_version_max=VERSION_MAX)
        if stored.link.follows.position == head.position and (
            not stored.record.confirmed or stored.link.follows == head
        ):
            head = Head(stored.link.position, stored.link.checksum)
            yield stored


def _apply(replica: Partition, stored: Stored) -> Sequence[Reply]:
    # The replica is not told of skipped records: its own chain has nothing to skip.
    replica.read_through = Position(stored.link.position - 1)
    _require(
        replica.admit(stored),
        "what counts by the rule counts for a replica",
        Promise.REPLICAS,
        position=stored.link.position,
    )
    replies = replica.apply(stored)
    for reply in replies:
        _require(not isinstance(reply, Failure), "no command raises", position=stored.link.position, raised=reply)
    return cast(Sequence[Reply], replies)


def _fresh(requests: Sequence[Request], answers: dict[bytes, _Answer]) -> list[Request]:
    seen: dict[bytes, None] = {}
    fresh = []
    for request in requests:
        if request.id == NO_ID or (request.id not in answers and request.id not in seen):
            seen[request.id] = None
            fresh.append(request)
    return fresh


def _first_answer(request: Request, reply: Reply, answers: dict[bytes, _Answer]) -> Reply:
    if request.id == NO_ID:
        return reply
    command, first, _ = answers[request.id]
    expected = first if command == request.command else None
    _require(reply == expected, "a repeated request gets the first answer", Promise.ONCE, request=request.id.hex())
    return expected


def _check_acknowledged(acknowledged: Sequence[Acknowledged], told: _Told) -> None:
    for each in acknowledged:
        replies = told.get((each.position, each.request.id, each.request.command), [])
        _require(
            replies is not None and replies != [],
            "what was acknowledged is in the log at its position",
            Promise.KEPT,
            position=each.position,
        )
        _require(each.reply in replies, "what was answered is what the log gives", position=each.position)
        replies.remove(each.reply)
    by_answer = sorted(acknowledged, key=lambda each: each.answered_s)
    by_question = sorted(acknowledged, key=lambda each: each.asked_s)
    answered = 0
    position = START
    for each in by_question:
        while answered < len(by_answer) and by_answer[answered].answered_s < each.asked_s:
            position = max(position, by_answer[answered].position)
            answered += 1
        _require(
            each.position >= position,
            "what was asked later takes effect later",
            Promise.ORDER,
            position=each.position,
        )


def _by_position(seen: Sequence[Seen]) -> dict[Position, list[Seen]]:
    grouped: dict[Position, list[Seen]] = {}
    for read in seen:
        grouped.setdefault(read.position, []).append(read)
    return grouped


def _require(holds: bool, claim: str, promise: Promise = Promise.ANSWERS, **facts: object) -> None:
    if not holds:
        shown = ", ".join(f"{name}={value!r}" for name, value in facts.items())
        raise Broken(f"{claim} [{shown}]", promise)
