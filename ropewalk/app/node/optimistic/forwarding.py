"""A worker's end of the RPC: it keeps a copy of the leader's store, and runs each batch before it sends it.

Without a copy, it forwards batches as any worker does.
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, cast

import msgspec

from ropewalk.app.node.optimistic.attempts import AttemptedBatch, Attempter
from ropewalk.app.node.optimistic.merged_attempts import merged
from ropewalk.app.node.optimistic.messages import MARK, Attempt, ReadSlice, SubmitAttempts, Validated, Verdict
from ropewalk.app.node.optimistic.shared_memory import Announcements, ChangesLost
from ropewalk.app.node.optimistic.store_copy import Slice, StoreCopy
from ropewalk.app.state_machine.machine import AppMachine
from ropewalk.core.machine import Request
from ropewalk.errors import Bug, RopewalkError
from ropewalk.net.resilience.admission import Priority
from ropewalk.net.rpc import RpcTransport
from ropewalk.runtime.calls import leader_protocol as wire
from ropewalk.runtime.calls.remote_partition import PLAIN_CODEC, BatchCodec, OnOutcomes, RemotePartition, StartTask
from ropewalk.runtime.service.handles import Answers
from ropewalk.storage.local.descriptors import DESCRIPTORS

_COPY_AGAIN_S: Final = 1.0
"""The least time between the starts of two copies."""

_SLICE_DEADLINE_S: Final = 5.0

_IDLE_S: Final = 1.0
"""How often an idle worker catches up. So it stays within the ring, and soon drops what a purge has removed."""

_RECENT_ATTEMPTS: Final = 64
"""About this many attempts make up a function's recent share of failures."""

_PAUSED_PER_ATTEMPT: Final = 16
_PAUSED_MAX: Final = 1_024
"""A function of which most attempts fail skips this many calls for each of its last attempts, up to a maximum."""

_FAILURES: Final = frozenset(Verdict) - {
    Verdict.VALID,
    Verdict.UNUSED,
    Verdict.PAUSED,
    Verdict.SCHEMA,
    Verdict.RECORD_FULL,
}

_Receive = Callable[[bytes | RopewalkError], None]
_Send = Callable[[bytes, _Receive], None]

_SLICES: Final = msgspec.msgpack.Decoder(Slice | None)
_RESULTS: Final = msgspec.msgpack.Decoder(Validated | list[Answers | bytes])


class AttemptHistory:
    """A worker's `counts` of calls by function and verdict, and the pauses of functions whose attempts don't pay."""

    def __init__(self) -> None:
        self.counts = Counter[tuple[str, int]]()
        self._failed_shares: dict[str, float] = {}
        self._paused_calls: dict[str, int] = {}

    def is_paused(self, name: str) -> bool:
        """Return True if a function's next call is to have no attempt."""
        if not self._paused_calls.get(name):
            return False
        self._paused_calls[name] -= 1
        return True

    def add(self, names: Sequence[str], verdicts: Sequence[int]) -> None:
        """Count the calls of a batch."""
        counts = Counter(zip(names, verdicts, strict=True))
        self.counts.update(counts)
        failures = Counter[str]()
        for (name, verdict), count in counts.items():
            failures[name] += count if verdict in _FAILURES else 0
        for name, failed in failures.items():
            if tried := failed + counts[name, Verdict.VALID]:
                weight, before = min(tried / _RECENT_ATTEMPTS, 0.25), self._failed_shares.get(name, 0.0)
                share = self._failed_shares[name] = before + weight * (failed / tried - before)
                if share > 0.5 and 2 * failed > tried:
                    self._paused_calls[name] = min(_PAUSED_PER_ATTEMPT * tried, _PAUSED_MAX)


class AttemptingPartition(RemotePartition):
    """The handle of the worker with this `number`. `machine_on` returns an empty machine that reads a folder."""

    def __init__(
        self,
        log_name: str,
        switchboard: RpcTransport,
        number: int,
        now_ns: Callable[[], int],
        *,
        machine_on: Callable[[str], AppMachine],
        announcements: Announcements,
        history: AttemptHistory,
    ) -> None:
        super().__init__(log_name, switchboard)
        self._number, self._now_ns, self._machine_on = number, now_ns, machine_on
        self._announcements, self._history = announcements, history
        self._loop = asyncio.get_running_loop()
        self._copy: StoreCopy | None = None
        self._folder = ""
        self._attempter: Attempter | None = None
        """Set while the copy is whole."""
        self._is_copying = False
        self._next_copy_s = 0.0
        self._idle_timer: asyncio.TimerHandle | None = None
        self._clock_readers: set[bytes] = set()
        """The encoded names of the functions that have read the clock in an attempt."""

    def close(self) -> None:
        super().close()
        self._drop_copy()

    def _send_together(
        self,
        requests: Sequence[Request],
        numbers: Sequence[int],
        deadline_s: float,
        priority: Priority,
        leader: bytes,
        on_outcomes: OnOutcomes,
        start_task: StartTask,
        codec: BatchCodec = PLAIN_CODEC,
    ) -> None:
        began_s, size = self._loop.time(), len(requests)
        if attempted := self._run_first(requests):
            size, codec = attempted
        else:
            self._history.counts["", Verdict.NO_COPY] += size
            self._begin_copy(partial(self._send_request, leader, start_task))
        super()._send_together(
            requests[:size], numbers[:size], deadline_s, priority, leader, on_outcomes, start_task, codec
        )

        def send_rest() -> None:
            left_s = deadline_s - (self._loop.time() - began_s)
            self._send_together(requests[size:], numbers[size:], left_s, priority, leader, on_outcomes, start_task)

        if size < len(requests):
            self._loop.call_soon(send_rest)

    def _run_first(self, requests: Sequence[Request]) -> tuple[int, BatchCodec] | None:
        """Run the first requests, and return their number and how to send them. Return None without a copy."""
        self._catch_up()
        if (attempter := self._attempter) is None:
            return None
        time_ns, slot = self._now_ns(), None
        # A name among the arguments only makes the leader wait for a batch that needs no time.
        if any(name in request.command for name in self._clock_readers for request in requests):
            slot = self._announcements.announce(self._number, time_ns)
        try:
            batch = attempter.run(requests, time_ns, self._history.is_paused)
        except (RopewalkError, Bug, msgspec.DecodeError):
            # The leader may have removed a file. If its own data is damaged, it reports that itself.
            self._drop_copy()
            if slot is not None:
                self._announcements.withdraw(slot, time_ns)
            return None
        attempts = [each if isinstance(each, Attempt) else None for each in batch.outcomes]
        clock_readers = {each.name for each in attempts if each is not None and each.reads_clock}
        self._clock_readers.update(map(msgspec.msgpack.encode, clock_readers))
        if slot is None and not clock_readers:
            time_ns = 0

        whole = None if None in attempts else merged(cast(list[Attempt], attempts), batch.summaries)
        encoded = msgspec.Raw(msgspec.msgpack.encode(attempts))

        def encode(plain: wire.SubmitEach) -> bytes:
            return MARK + wire.encode(SubmitAttempts(plain, encoded, whole, attempter.schema, time_ns, slot))

        return len(attempts), BatchCodec(encode, partial(self._outcomes_of, batch, attempter))

    def _outcomes_of(self, batch: AttemptedBatch, attempter: Attempter, result: msgspec.Raw) -> list[Answers | bytes]:
        validated: Validated | list[Answers | bytes] = _RESULTS.decode(result)
        verdicts = validated.verdicts if isinstance(validated, Validated) else bytes(len(batch.names))
        pairs = zip(batch.outcomes, verdicts, strict=True)
        self._history.add(batch.names, [verdict if isinstance(own, Attempt) else own for own, verdict in pairs])
        if not isinstance(validated, Validated):
            return validated
        if attempter is self._attempter and validated.epoch != cast(StoreCopy, self._copy).epoch:
            # The leader has restarted.
            self._drop_copy()
        outcomes: list[Answers | bytes] = [Answers([each], validated.position) for each in validated.replies]
        for index, outcome in validated.others.items():
            outcomes[index] = outcome
        return outcomes

    # The copy.

    def _send_request(self, leader: bytes, start_task: StartTask, request: bytes, receive: _Receive) -> None:
        if not self._call(request, _SLICE_DEADLINE_S, leader, receive):
            start_task(self._exchange_for_others(request, leader, receive))

    def _begin_copy(self, send: _Send) -> None:
        if not (self._is_copying or self._is_closed) and self._loop.time() >= self._next_copy_s:
            self._next_copy_s = self._loop.time() + _COPY_AGAIN_S
            self._ask_for_slice(send, None)

    def _ask_for_slice(self, send: _Send, machine: AppMachine | None) -> None:
        request = MARK + wire.encode(ReadSlice(self._number, is_first=machine is None))
        self._is_copying = True
        send(request, partial(self._add_slice, send, machine))

    def _add_slice(self, send: _Send, machine: AppMachine | None, response: bytes | RopewalkError) -> None:
        self._is_copying = False
        if not isinstance(response, bytes) or self._is_closed:
            return
        part: Slice | None = _SLICES.decode(wire.RESPONSES.decode(response).value)
        if part is None:
            return
        machine = machine or self._machine_on(part.folder)
        copy = cast(StoreCopy, machine.store)
        copy.add_slice(part)
        if not copy.epoch:
            self._ask_for_slice(send, machine)
            return
        self._copy, self._folder, self._attempter = copy, part.folder, Attempter(machine)
        self._idle_timer = self._loop.call_later(_IDLE_S, self._catch_up_idly)

    def _catch_up(self) -> None:
        if self._copy is not None:
            try:
                self._copy.catch_up()
            except ChangesLost:
                self._drop_copy()

    def _catch_up_idly(self) -> None:
        self._idle_timer = self._loop.call_later(_IDLE_S, self._catch_up_idly)
        # A descriptor would keep a file on the disk that the leader has removed.
        DESCRIPTORS.close_under(self._folder)
        self._catch_up()

    def _drop_copy(self) -> None:
        if self._copy is not None:
            self._copy.close()
            DESCRIPTORS.close_under(self._folder)
            cast(asyncio.TimerHandle, self._idle_timer).cancel()
        self._copy = self._attempter = None
