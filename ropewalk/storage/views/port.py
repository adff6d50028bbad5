"""Views: read models that are folded from the events of all partitions of a service.

    def fold(totals, event):                                    the values that an event writes
        return {event.subject: totals.get(event.subject, 0) + event.data["amount"]}

    view = View("totals", value=int, fold=fold)

A view is never read as part of a decision: it lags, and reports its progress. Its state and a cursor for each log are
written atomically, so each event is folded exactly once, even after a crash. When `fold` changes, a new *generation*
is built while the old one serves, and takes over when it has caught up. It is built from the oldest retained events
or, if the view has `begin`, from each partition's current state, regardless of retention.

Promise:    a generation's state results from folding each event up to its cursors once, in the order of its log, on
            top of what `begin` derived from the partition's state. Events of different logs interleave in no defined
            order, so `fold` and `begin` must not depend on it.
Not given:  without `begin`, events that had expired when the generation was started, or that expired while no process
            was folding: `missed` counts them.
Checked by: tests/storage/views/test_port.py, test_tables.py, tests/events/test_views_rebuilt.py
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple, Protocol, TypeVar, cast

import msgspec

from ropewalk.core.codec import encode_value
from ropewalk.core.event_feed import NumberedEvent
from ropewalk.errors import NotAccepted, invariant

V = TypeVar("V")

_PAGE: Final = 1_000


class ViewEvent(NamedTuple):
    """An event as passed to a view's `fold`: its log, number, time and decoded data."""

    log_name: str
    number: int
    time_ns: int
    kind: str
    subject: str
    data: Any


class Present(NamedTuple):
    """A partition's state after event `number`, as passed to a view's `begin`.

    `ask` reads a key or runs a service query, and decodes the result.
    """

    log_name: str
    number: int
    ask: Callable[[object], Any]


class View[V](msgspec.Struct, frozen=True):
    """The definition of a read model.

    `fold` returns the values to write for an event (None deletes a key), and must have no side effects. `begin` does
    the same for a partition's current state, and events are folded from there on. `value` is the type of the values,
    which msgspec decodes. Change `version` whenever `fold` or `begin` changes.
    """

    name: str
    value: object
    fold: Callable[[Mapping[str, V], ViewEvent], Mapping[str, V | None]]
    version: int = 1
    begin: Callable[[Mapping[str, V], Present], Mapping[str, V | None]] | None = None


class Cursor(msgspec.Struct, frozen=True, array_like=True):
    """The progress in one log: the last event's number, and how many events expired before being folded."""

    after: int = 0
    missed: int = 0


class Table(Protocol):
    """The storage of one generation of a view: values by key, and a cursor for each log."""

    @property
    def version(self) -> int:
        """The version of the view that this generation was started for."""
        ...

    def get(self, key: str) -> bytes | None:
        """Return the encoded value of a key, or None."""
        ...

    def keys(self, *, after: str, limit: int) -> Sequence[str]:
        """Return up to `limit` keys after `after`, in order."""
        ...

    def cursors(self) -> dict[str, Cursor]:
        """Return the cursor of every log that has been folded at least in part."""
        ...

    def write(self, values: Mapping[str, bytes | None], cursors: Mapping[str, Cursor]) -> None:
        """Write values and cursors atomically."""
        ...


class Tables(Protocol):
    """The generations of one view: the one that serves, and perhaps one that is being built."""

    def serving(self) -> Table | None:
        """Return the serving generation, or None if there has never been one."""
        ...

    def begin(self, *, version: int) -> Table:
        """Start a new, empty generation, discarding any that was started but never served."""
        ...

    def switch(self) -> None:
        """Atomically make the newest generation the serving one, and delete the previous one."""
        ...

    def close(self) -> None:
        """Release the open resources."""
        ...


class Generation[V]:
    """One generation of a view, which folds events into a table."""

    def __init__(self, view: View[V], table: Table) -> None:
        self.view = view
        self._table = table
        self._values: msgspec.msgpack.Decoder[V] = msgspec.msgpack.Decoder(cast(type, view.value))
        self._cursors = table.cursors()

    @property
    def is_of_this_version(self) -> bool:
        """True if the view's current version built this generation, so that folding may continue."""
        return self._table.version == self.view.version

    @property
    def missed(self) -> int:
        """The number of events that expired before they could be folded."""
        return sum(cursor.missed for cursor in self._cursors.values())

    def lacks(self, older: Generation[V], *, lasts: Mapping[str, int]) -> int:
        """Return how many events the `older` generation includes that this one never will.

        `lasts` has the number of each log's last event.
        """
        lacking = 0
        for log_name, last in lasts.items():
            missed, before = self._cursors.get(log_name, Cursor()).missed, older._cursors.get(log_name, Cursor())
            # What either has missed is the beginning of the log; what is behind its end is of the log it was once.
            lacking += max(0, min(missed, before.after) - before.missed) + max(0, before.after - last)
        return lacking

    def has_begun(self, log_name: str) -> bool:
        """Return whether folding can start for a log: `begin` has run for it, or the view has no `begin`."""
        return self.view.begin is None or log_name in self._cursors

    def after(self, log_name: str) -> int:
        """Return the number of the last folded event of a log."""
        return self._cursors.get(log_name, Cursor()).after

    def get(self, key: str) -> V | None:
        """Return a key's value, or None. Raises NotAccepted if an older version wrote it incompatibly."""
        value = self._table.get(key)
        try:
            return None if value is None else self._values.decode(value)
        except msgspec.DecodeError as error:
            raise NotAccepted(
                f"{self.view.name}: the value of {key!r} is from version {self._table.version}, which version "
                f"{self.view.version} can't read ({error}). Ask again after the view was rebuilt."
            ) from error

    def keys(self, *, after: str = "", limit: int) -> Sequence[str]:
        """Return up to `limit` keys after `after`, in order."""
        return self._table.keys(after=after, limit=limit)

    def miss(self, log_name: str, *, through: int) -> None:
        """Skip the expired events up to `through`, and count them as missed."""
        cursor = self._cursors.get(log_name, Cursor())
        self._write({}, log_name, Cursor(through, cursor.missed + through - cursor.after))

    def beginning(self, present: Present) -> Mapping[str, V | None]:
        """Return the values that the view's `begin` derives from a partition's state."""
        return {} if self.view.begin is None else self.view.begin(_Written(self), present)

    def begin(self, log_name: str, values: Mapping[str, V | None], *, after: int) -> None:
        """Store the values derived from a partition's state at event `after`, and set its cursor there."""
        self._write(_encoded(values), log_name, Cursor(after))

    def fold(self, log_name: str, events: Sequence[NumberedEvent]) -> None:
        """Fold the next events of a log, and advance its cursor."""
        if not events:
            return
        cursor = self._cursors.get(log_name, Cursor())
        invariant(
            events[0].number == cursor.after + 1,
            "events are folded in order and none is left out",
            log=log_name,
            number=events[0].number,
            after=cursor.after,
        )
        state = _Written(self)
        for numbered in events:
            state.written.update(self.view.fold(state, _happened(log_name, numbered)))
        self._write(_encoded(state.written), log_name, Cursor(events[-1].number, cursor.missed))

    def _write(self, values: Mapping[str, bytes | None], log_name: str, cursor: Cursor) -> None:
        self._table.write(values, {log_name: cursor})
        self._cursors[log_name] = cursor


class _Written(Mapping[str, V]):
    """A generation's state, overlaid with the writes that are not yet in its table."""

    def __init__(self, generation: Generation[V]) -> None:
        self._generation = generation
        self.written: dict[str, V | None] = {}

    def __getitem__(self, key: str) -> V:
        value = self.written[key] if key in self.written else self._generation.get(key)
        if value is None:
            raise KeyError(key)
        return value

    def __iter__(self) -> Iterator[str]:
        after = ""
        old: list[str] = []
        while page := self._generation.keys(after=after, limit=_PAGE):
            old += page
            after = page[-1]
        return (key for key in sorted({*old, *self.written}) if self.get(key) is not None)

    def __len__(self) -> int:
        return sum(1 for _ in self)


def _encoded(values: Mapping[str, object]) -> dict[str, bytes | None]:
    return {key: None if value is None else encode_value(value) for key, value in values.items()}


def _happened(log_name: str, numbered: NumberedEvent) -> ViewEvent:
    event = numbered.event
    data = msgspec.msgpack.decode(event.data) if event.data else None
    return ViewEvent(log_name, numbered.number, numbered.time_ns, event.kind, event.subject, data)
