"""Propagation of trace contexts through a partition's records, messages, timers and events.

    request ──► record ──► its messages, timers and events ──► the records that apply those ──► …
       └ context ─┴───────────────┴ kept until it has happened ─────────┘

A context is opaque bytes here: `ropewalk.observability.traces` creates and reads them. It is stored in the record, so
it survives a crash. Machines don't see it; they only report which command caused which effect
(`core.machine.Causes`).

Promise:    the same records give the same contexts in every replica; without tracing, nothing is stored or written.
Not given:  a context for effects that were pending during a partition split, or while an older release led, since it
            drops them.
Checked by: tests/core/test_trace_context.py
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import wraps
from itertools import repeat, takewhile
from typing import Concatenate, Final

import msgspec

from ropewalk.core.limits import TRACED_AHEAD_S
from ropewalk.core.machine import Batch, Causes, Failure, Request, Step

UNTRACED: Final = b""
"""The empty context, for work that is not traced."""

_S: Final = 10**9


class Traced(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A range of `count` consecutively numbered items, starting at `first`, that share one trace context."""

    first: int
    count: int
    context: bytes


class Fired(msgspec.Struct, frozen=True, gc=False):
    """The command of a timer that fired, and the context of the command that set it."""

    command: bytes
    context: bytes


class _Saved(msgspec.Struct, frozen=True):
    letters: Mapping[str, Sequence[Traced]]
    events: Sequence[Traced]
    timers: Sequence[Traced]
    aside: Sequence[Traced]


def runs_of(contexts: Iterable[tuple[int, bytes]]) -> list[Traced]:
    """Run-length encode (number, context) pairs, which must be in ascending order."""
    runs: list[Traced] = []
    for number, context in contexts:
        last = runs[-1] if runs else None
        if last is not None and last.context == context and last.first + last.count == number:
            runs[-1] = Traced(last.first, last.count + 1, context)
        elif context:
            runs.append(Traced(number, 1, context))
    return runs


def contexts_in(runs: Iterable[Traced]) -> dict[int, bytes]:
    """Return the context of each number that has one."""
    return {number: run.context for run in runs for number in range(run.first, run.first + run.count)}


def _contained[**P](method: Callable[Concatenate[Traces, P], None]) -> Callable[Concatenate[Traces, P], None]:
    """Let an error cost only a record's contexts. The record is committed, so raising would stop every start too."""

    @wraps(method)
    def contained(traces: Traces, /, *args: P.args, **kwargs: P.kwargs) -> None:
        try:
            method(traces, *args, **kwargs)
        except Exception as error:  # noqa: BLE001 - such as a machine's wrong `Causes`
            traces.error, traces.is_on, traces.fired, traces._arrived = error, False, (), {}

    return contained


class Traces:
    """The trace contexts of one partition.

    `is_on` is true if the last applied batch had a context or fired a traced timer. `fired` lists those timers.
    `error` is the last error that has cost contexts.
    """

    def __init__(self) -> None:
        self.is_on = False
        self.error: Exception | None = None
        self.fired: Sequence[Fired] = ()
        self._arrived: dict[tuple[str, int], bytes] = {}
        self._batch: Sequence[bytes] = ()
        self._fired: dict[int, bytes] = {}
        self._letters: dict[str, dict[int, bytes]] = {}
        self._events: dict[int, bytes] = {}
        self._timers: dict[int, bytes] = {}
        self._aside: dict[int, bytes] = {}

    # A record is applied.

    @_contained
    def arrive(self, sender: str, runs: Sequence[Traced]) -> None:
        """Register the contexts of messages that the next batch may contain."""
        if runs:
            self._arrived.update({(sender, number): context for number, context in contexts_in(runs).items()})

    @_contained
    def begin(
        self,
        batch: Batch,
        causes: Causes,
        requests: Sequence[Request],
        runs: Sequence[Traced],
        *,
        again: Sequence[int],
    ) -> None:
        """Assign contexts to the commands of a batch that the machine has just applied.

        `runs` are the contexts of the record's `requests`; the batch has only those that were not duplicates. `again`
        are the numbers of the retried dead letters, which are the batch's first messages.
        """
        # Of many requests few are traced, and their timers may wait for long.
        has_fired = bool(self._timers) and any(number in self._timers for number, _ in causes.fired)
        self.is_on = bool(runs or self._arrived or has_fired or (again and self._aside))
        if not self.is_on:
            self.fired = ()
            return
        self._batch = [
            *(self._aside.pop(number, UNTRACED) for number in again),
            *(self._arrived.get((each.sender, each.number), UNTRACED) for each in batch.messages[len(again) :]),
            *_of_new(batch.requests, requests, runs),
        ]
        self._arrived = {}
        # What a timer causes has the context of what had set it.
        end_ns = batch.time_ns + TRACED_AHEAD_S * _S
        for number, time_ns, cause in causes.timers:
            if time_ns < end_ns and (context := self._context_of(cause)):
                self._timers[number] = context
        self._fired = {number: self._timers.pop(number, UNTRACED) for number, _ in causes.fired}
        self.fired = [Fired(command, self._fired[n]) for n, command in causes.fired if command and self._fired[n]]

    @_contained
    def post(self, receiver: str, number: int, cause: int) -> None:
        """Store the context of an outgoing message until it is acknowledged."""
        if context := self._context_of(cause):
            self._letters.setdefault(receiver, {})[number] = context

    @_contained
    def publish(self, causes: Sequence[int], *, last: int, oldest: int) -> None:
        """Store the contexts of new events, which end at number `last`, and drop those before `oldest`."""
        for number, cause in enumerate(causes, start=last + 1 - len(causes)):
            if context := self._context_of(cause):
                self._events[number] = context
        _forget(self._events, before=oldest)

    def discard(self, numbers: Sequence[int]) -> None:
        """Forget the contexts of discarded dead letters."""
        for number in numbers:
            self._aside.pop(number, None)

    @_contained
    def set_aside(self, number: int, failure: Failure) -> None:
        """Store the context of a failed message or timer under its dead letter number."""
        if self.is_on:
            # A machine need not list its timers in `Causes`, and an app doesn't.
            contexts = [*self._fired.values()] if failure.step is Step.TIMER else self._batch
            if failure.index < len(contexts) and contexts[failure.index]:
                self._aside[number] = contexts[failure.index]

    def _context_of(self, cause: int) -> bytes:
        """Return the trace context of a command in this batch, given its number in `Causes`."""
        if cause < 0:
            return self._timers.get(-cause) or self._fired.get(-cause, UNTRACED)
        return self._batch[cause - 1] if cause else UNTRACED

    # What waits.

    def settle(self, receiver: str, through: int) -> None:
        """Drop the contexts of acknowledged messages."""
        if receiver in self._letters:
            _forget(self._letters[receiver], before=through + 1)
            if not self._letters[receiver]:
                del self._letters[receiver]

    def of_letters(self, receiver: str, first: int, count: int) -> Sequence[Traced]:
        """Return the contexts of `count` messages to a receiver, starting at number `first`."""
        return _chosen(self._letters.get(receiver), first, count)

    def of_events(self, first: int, count: int) -> Mapping[int, bytes]:
        """Return the trace contexts of `count` events from number `first`, by event number."""
        return contexts_in(_chosen(self._events, first, count))

    def of_timer(self, number: int) -> bytes:
        """Return the trace context of a timer that has not fired yet."""
        return self._timers.get(number, UNTRACED)

    def save(self) -> bytes:
        """Encode the stored contexts for a snapshot, or return empty bytes if there are none."""
        if not (self._letters or self._events or self._timers or self._aside):
            return b""
        letters = {receiver: runs_of(kept.items()) for receiver, kept in sorted(self._letters.items())}
        kept = (runs_of(sorted(each.items())) for each in (self._events, self._timers, self._aside))
        return msgspec.msgpack.encode(_Saved(letters, *kept))

    def load(self, saved: bytes | memoryview | None) -> None:
        """Restore from a snapshot."""
        parts = msgspec.msgpack.decode(saved, type=_Saved) if saved else _Saved({}, (), (), ())
        self.is_on, self.fired = False, ()
        self._letters = {receiver: contexts_in(runs) for receiver, runs in parts.letters.items()}
        self._events, self._timers, self._aside = map(contexts_in, (parts.events, parts.timers, parts.aside))


def _of_new(new: Sequence[Request], requests: Sequence[Request], runs: Sequence[Traced]) -> Iterable[bytes]:
    """Return the contexts of a record's requests that were not duplicates."""
    if not runs:
        return repeat(UNTRACED, len(new))
    known, numbered = contexts_in(runs), enumerate(requests, start=1)
    return [next(known.get(number, UNTRACED) for number, one in numbered if one is each) for each in new]


def _chosen(kept: Mapping[int, bytes] | None, first: int, count: int) -> Sequence[Traced]:
    if not kept:
        return ()
    return runs_of((number, kept.get(number, UNTRACED)) for number in range(first, first + count))


def _forget(kept: dict[int, bytes], *, before: int) -> None:
    for number in list(takewhile(lambda each: each < before, kept)):
        del kept[number]
