"""Prefetching for a command whose runs each end at one more remote row, as a loop that checks its rows does.

    the missing key                                 fetched with it
    is in a list in the arguments, or in a row      the keys that the list's other elements name
    is computed, or a range is missing              the neighbouring keys, and more of them while they are used

The fetched values are only guesses for the next run. The command doesn't wait for them, and their locks yield to all.

Checked by: tests/app/state_machine/spanning_commands/test_contention.py
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import suppress
from datetime import date
from itertools import chain, islice
from typing import Any, Final
from uuid import UUID

import msgspec

from ropewalk.app.database.key_placement.placement import Content, Keyspace
from ropewalk.app.database.key_placement.view import Scan
from ropewalk.app.database.limits import REMOTE_BYTES_MAX
from ropewalk.app.database.store.keys import END, InvalidKey, decode_key, encode_key
from ropewalk.app.database.store.overlay import Overlay
from ropewalk.app.database.store.schema import GENERATION_BYTES, PREFIX_BYTES
from ropewalk.app.state_machine.spanning_commands.speculation import SpeculativeView
from ropewalk.app.state_machine.spanning_locks.leases import Leases, WaitingCommand
from ropewalk.app.state_machine.spanning_locks.lock_messages import Mode
from ropewalk.core.lsm.ordered_store import OrderedStore

_FIRST_KEYS: Final = 64
_KEYS_MAX: Final = 8_192
_GROWTH: Final = 8
"""Keys to fetch for each that the command has read. It bounds the waste when a loop ends early."""

_NEIGHBOURS_RUNS: Final = 4
"""Runs after which a short chain of references no longer explains the misses."""

_EMPTY: Final = OrderedStore()

_Path = tuple[object, ...]


class Prefetcher:
    """One command's `guesses`, by owner. Its `reader` uses the locks that fetch them."""

    def __init__(self, leases: Leases) -> None:
        self._leases, self.reader = leases, leases.begin_reader()
        self.guesses: defaultdict[int, Overlay] = defaultdict(lambda: Overlay(_EMPTY))
        self._asked: set[bytes] = set()
        self._bytes = 0

    def collect(self) -> None:
        """Take the rows that have arrived, and give up their locks."""
        for lease in [each for each in self.reader.leases if each.grant is not None]:
            self.guesses[lease.key[1]].writes.update(lease.rows)
            self._bytes += sum(len(key) + len(value) for key, value in lease.rows)
            self._leases.leave(self.reader, lease)

    def fetch(self, command: WaitingCommand, view: SpeculativeView) -> None:
        """Ask for the keys that are likely to follow a run's first and last miss."""
        self.reader.holder = command.holder
        for key in dict.fromkeys(view.misses[:1] + view.misses[-1:]) if self._bytes < REMOTE_BYTES_MAX else ():
            space = view.placement.space_of(key)
            if space.content not in (Content.ROWS, Content.UNIQUE, Content.INDEX) or key in self._asked:
                continue
            if not self._fetch_listed(view, space, key) and command.runs >= _NEIGHBOURS_RUNS:
                self._fetch_neighbours(view, space, key)

    def _fetch_listed(self, view: SpeculativeView, space: Keyspace, missed: bytes) -> bool:
        if space.content is Content.INDEX:
            return False
        count, before = min(_KEYS_MAX, _FIRST_KEYS + _GROWTH * len(view.remote_reads)), len(self._asked)
        keys = (space.prefix + each for each in listed_with(missed[PREFIX_BYTES:], _documents(view)))
        remote = ((view.owner(key), key) for key in keys if key not in self._asked)
        unknown = (each for each in remote if each not in view.remote_reads and view.is_blind_to(each[0], space))
        for owner, key in islice(unknown, count):
            self._asked.add(key)
            self._leases.acquire(self.reader, owner, Mode.SHARED, space, key)
        return len(self._asked) > before

    def _fetch_neighbours(self, view: SpeculativeView, space: Keyspace, missed: bytes) -> None:
        owners = [each for each in range(view.placement.partitions) if view.is_blind_to(each, space)]
        for owner in owners:
            limit = 1 + min(_KEYS_MAX, _FIRST_KEYS + _GROWTH * view.guesses_used) // len(owners)
            for scan in Scan(missed, space.prefix + END, limit, False), Scan(space.prefix, missed, limit, True):
                self._leases.acquire(self.reader, owner, Mode.SHARED, space, scan)


def listed_with(key: bytes, documents: Iterable[bytes]) -> Iterator[bytes]:
    """Yield the keys that a JSON collection's other elements name, in the way in which one element names this key."""
    for document in documents:
        with suppress(InvalidKey, ValueError, RecursionError):
            values = decode_key(key)
            for elements in _collections(msgspec.json.decode(document)):
                yield from _keys_like(values, [dict(_fields(each)) for each in elements])


def _documents(view: SpeculativeView) -> Iterator[bytes]:
    if view.call is not None:
        yield view.call.arguments
    for key, row in chain(view.local_reads.items(), ((key, row) for (_, key), row in view.remote_reads.items())):
        if row and (b"[" in row or row.count(b"{") > 1) and view.placement.space_of(key).content is Content.ROWS:
            yield row[GENERATION_BYTES : row.rfind(b"}") + 1]


def _collections(document: object) -> Iterator[list[object]]:
    """Yield the elements of the collections at each depth of each field. A mapping's elements are its items."""
    for field in document.values() if isinstance(document, dict) else ():
        level = [field]
        while level := [each for each in level if isinstance(each, (list, dict))]:
            yield [item for each in level for item in (each.items() if isinstance(each, dict) else each)]
            level = [item for each in level for item in (each.values() if isinstance(each, dict) else each)]


def _fields(value: object, path: _Path = ()) -> Iterator[tuple[_Path, str]]:
    if isinstance(value, (dict, list, tuple)):
        for name, each in value.items() if isinstance(value, dict) else enumerate(value):
            yield from _fields(each, (*path, name))
    else:
        yield path, str(value)


def _keys_like(values: list[str | int | date | UUID], elements: list[dict[_Path, str]]) -> Iterator[bytes]:
    """Find the element that has most of a key's values, and yield the key with each later or earlier element's."""
    texts = [str(each) for each in values]
    matches = [sum(text in element.values() for text in texts) for element in elements]
    if not any(matches):
        return
    at = matches.index(max(matches))
    paths = [next((path for path, each in elements[at].items() if each == text), None) for text in texts]
    for element in elements[at + 1 :] + elements[:at]:
        with suppress(KeyError, InvalidKey, msgspec.ValidationError):
            parts: list[Any] = [
                value if path is None else msgspec.convert(element[path], type(value), strict=False)
                for value, path in zip(values, paths, strict=True)
            ]
            yield b"".join(map(encode_key, parts))
