"""The queues of a run's signals whose names are in `queued=`, as one replay has them.

    SIGNALLED paid ──► queue ──► the oldest open wait, `paid#wait1` ──► RECEIVED paid#wait1

The replay matches signals with waits, since only it knows that the function has cancelled one. It does so in the
journal's order, so every replay agrees. `RECEIVED` then tells the machine, which ends the wait and counts the rest.

Pure:       no I/O, clock or randomness.
Promise:    a signal goes to one wait, never to one that has ended, and in order unless it has missed a deadline.
Checked by: tests/app/callables/workflows/test_queued_signals.py
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Collection
from typing import Final

import msgspec

from ropewalk.coordination.workflows.state import Entry

WAIT_MARK: Final = "#wait"
"""The text between a signal's name and the number of its wait. A repeated step has only `#` there."""


def signal_of(step: str, queued: Collection[str]) -> str:
    """Return the name under which a wait is answered."""
    name, _, number = step.rpartition(WAIT_MARK)
    return name if name in queued and number.isdigit() else step


class SignalQueues:
    """The unread signals and the begun waits of each name. `taken` has the number of each wait's signal."""

    def __init__(self) -> None:
        self.taken: dict[str, int] = {}
        self.unreported: dict[str, int] = {}
        """The part of `taken` that is not in the journal yet."""
        self._signals = defaultdict[str, list[Entry]](list)
        self._waits = defaultdict[str, list[str]](list)
        self._counts = Counter[str]()

    def next_step(self, name: str) -> str:
        """Return the step's name for another wait."""
        self._counts[name] += 1
        # Formatting would give an enum's member as `Signal.PAID`.
        return name + f"{WAIT_MARK}{self._counts[name]}"

    def add_signal(self, signal: Entry) -> None:
        """Append a signal to the queue of its name."""
        self._signals[signal.step].append(signal)

    def add_wait(self, name: str, step: str) -> None:
        """Take note that a wait has begun."""
        self._waits[name].append(step)

    def oldest(self, name: str) -> Entry | None:
        """Return the first unread signal of a name."""
        return next(iter(self._signals.get(name, ())), None)

    def take(self, name: str, is_open: Callable[[str], bool]) -> tuple[str, Entry] | None:
        """Remove the next signal that an open wait can take, and return that wait's step with it."""
        waits = self._waits[name] = list(filter(is_open, self._waits[name]))
        for step in waits:
            for index, signal in enumerate(self._signals[name]):
                if not signal.digest or step not in msgspec.msgpack.decode(signal.digest):
                    self.taken[step] = self.unreported[step] = signal.number
                    return step, self._signals[name].pop(index)
        return None
