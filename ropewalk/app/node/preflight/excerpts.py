"""The few keys of a partition that decide most deploys: its schema, its counts, and the first rows of each table.

A node without a replica runs the ordinary deploy checks on them. Reading any other key shows that it needs a copy.

Promise:    a read of an excerpt returns the same as a read of its store did, or raises NeedsCopy.
Checked by: tests/app/state_machine/deploys/test_overlapping_deploys.py
"""

from collections.abc import Iterator
from typing import Final

import msgspec

from ropewalk.app.database.store.keys import END
from ropewalk.app.database.store.schema import COUNTS, LOCKS, LOCKS_END, QUEUE, QUEUE_END, Schema, prefix_of
from ropewalk.app.database.store.version_store import VersionStore
from ropewalk.app.state_machine.deploys.deploy_checks import SAMPLE_ROWS
from ropewalk.app.state_machine.followed_tables.messages import LINK_STATE
from ropewalk.app.state_machine.state import AppState

_BYTES_MAX: Final = 512 * 1_024
"""The room for keys and values. With the schema, they must fit one message between nodes."""

_KEYS_MAX: Final = 5_000


class NeedsCopy(Exception):
    """A check has read beyond an excerpt."""


class Excerpt(msgspec.Struct, frozen=True):
    """A `Readable` with all `rows` in some `ranges` of a store. Its app has so many `partitions`."""

    schema: Schema
    partition: int
    partitions: int
    ranges: list[tuple[bytes, bytes]]
    rows: dict[bytes, bytes]

    def get(self, key: bytes) -> bytes | None:
        """Return the value of a key, or None."""
        self._end_of_range(key)
        return self.rows.get(key)

    def page(
        self, start: bytes = b"", stop: bytes | None = None, *, limit: int, reverse: bool = False
    ) -> list[tuple[bytes, bytes]]:
        """Return the first `limit` rows with `start <= key < stop`; with `reverse` the last, descending."""
        stop = END if stop is None else stop
        end = min(stop, self._end_of_range(start))
        rows = sorted((each for each in self.rows.items() if start <= each[0] < end), reverse=reverse)
        if end < stop and (reverse or len(rows) < limit):
            raise NeedsCopy
        return rows[:limit]

    def _end_of_range(self, key: bytes) -> bytes:
        for start, stop in self.ranges:
            if start <= key < stop:
                return stop
        raise NeedsCopy


def excerpt_of(state: AppState) -> Excerpt:
    """Return the excerpt of a replica."""
    excerpt = Excerpt(state.schema, state.place.partition, state.place.partitions, [], {})
    room = _BYTES_MAX
    for start, stop, limit in _wanted_ranges(state.schema):
        end = stop
        for count, (key, value) in enumerate(state.store.page(start, stop, limit=limit + 1)):
            if count == limit or len(key) + len(value) > room:
                end = key
                break
            excerpt.rows[key] = value
            room -= len(key) + len(value)
        excerpt.ranges.append((start, end))
    return excerpt


def _wanted_ranges(schema: Schema) -> Iterator[tuple[bytes, bytes, int]]:
    yield COUNTS, COUNTS + END, _KEYS_MAX
    yield LINK_STATE, LINK_STATE + b"\0", 1
    yield LOCKS, LOCKS_END, _KEYS_MAX
    for table in schema.tables.values():
        if table.history is not None:
            oldest = VersionStore(table.history).oldest
            yield oldest, oldest + b"\0", 1
        yield prefix_of(table.number), prefix_of(table.number) + END, SAMPLE_ROWS
    # The numbers that a deploy gives to new tables and histories.
    yield prefix_of(schema.last_number + 1), prefix_of(2**24 - 1), 0
    yield QUEUE, QUEUE_END, SAMPLE_ROWS
