"""The rows of an import in a temporary file, and the references between them.

Checked by: tests/app/test_import_runs.py
"""

import os
from array import array
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import IO, Final

import msgspec

from ropewalk.app.data_tools.imports.row_files import Row
from ropewalk.app.database.rows.reference_order import components
from ropewalk.app.state_machine.execution.import_messages import SelfReference
from ropewalk.core.codec import checksum

_DIGEST_BYTES: Final = len(checksum())
_ROW: Final = msgspec.msgpack.Decoder(Row)


class RowKeys:
    """The key of each row within a `scope`: a checksum of its values, and its number among the equal rows.

    An unreadable row's is empty. A row takes 20 bytes of memory.
    """

    def __init__(self, scope: bytes, rows: Iterable[Row]) -> None:
        self.scope, self._digests, self._counts = scope, bytearray(), array("I")
        groups = defaultdict[int, "array[int]"](partial(array, "I"))
        for place, row in enumerate(rows):
            self._digests += (digest := checksum(scope, row.identity))
            self._counts.append(0)
            if not row.problem:
                groups[digest[0]].append(place)
        # One counter for all rows would take several times the memory.
        for places in groups.values():
            seen = dict[str, int]()
            for place in places:
                text = self._digest_at(place)
                self._counts[place] = seen[text] = seen.get(text, 0) + 1

    def __len__(self) -> int:
        return len(self._counts)

    def __getitem__(self, place: int) -> str:
        count = self._counts[place]
        return f"{self._digest_at(place)}.{count}" if count else ""

    def _digest_at(self, place: int) -> str:
        return self._digests[place * _DIGEST_BYTES : (place + 1) * _DIGEST_BYTES].hex()


class RowSpool:
    """Rows by their place. `keys` has each one's key within a `scope`, and `naive` the times without an offset.

    `aliases` are checksums that don't depend on the scope: of all rows in any order, the first, and the last.
    """

    def __init__(self, file: IO[bytes], rows: Iterable[Row], scope: bytes) -> None:
        self._file, self._offsets = file, array("Q", [0])
        self.naive: set[str] = set()
        self.aliases: list[str] = []
        self.keys = RowKeys(scope, self._written(rows))

    def _written(self, rows: Iterable[Row]) -> Iterator[Row]:
        total, first, last = 0, b"", b""
        for row in rows:
            self._offsets.append(self._offsets[-1] + self._file.write(msgspec.msgpack.encode(row)))
            self.naive.update(row.naive)
            if not row.problem:
                total += int.from_bytes(last := checksum(row.identity))
                first = first or last
            yield row
        self._file.flush()
        self.aliases = [f"{total:x}", first.hex(), last.hex()] if first else []

    def keys_within(self, scope: bytes) -> RowKeys:
        """Return the keys that the rows have in a scope."""
        if scope == self.keys.scope:
            return self.keys
        return RowKeys(scope, map(self.__getitem__, range(len(self.keys))))

    def __getitem__(self, place: int) -> Row:
        start, stop = self._offsets[place : place + 2]
        return _ROW.decode(os.pread(self._file.fileno(), stop - start, start))

    def parents(self, table: SelfReference, row_parameter: str) -> dict[int, list[int]]:
        """Return the places of the rows that each row refers to. A row whose key is repeated must keep its place."""
        places, repeated, targets = dict[bytes, int](), set[int](), dict[int, list[bytes]]()
        for place in filter(self.keys.__getitem__, range(len(self.keys))):
            with suppress(ValueError, TypeError):
                fields = msgspec.json.decode(self[place].arguments)
                fields |= fields.get(row_parameter, {})
                key, *targets[place] = (
                    msgspec.json.encode([*map(fields.get, each)]) for each in (table.key, *table.references)
                )
                if places.setdefault(key, place) != place:
                    repeated |= {place, places[key]}
        parents = {
            place: sorted({places[each] for each in keys if each in places}) for place, keys in targets.items()
        }
        return {place: each for place, each in parents.items() if each and place not in repeated}


def parents_first(places: Collection[int], parents: Mapping[int, Sequence[int]]) -> Iterator[list[int]]:
    """Yield rows after those that they refer to: alone, or with the others of their cycle."""
    waiting = {*places}

    def next_parent(place: int, after: int) -> int | None:
        return next((each for each in parents[place] if each > after and each in waiting), None)

    for place in places:
        for cycle in components(place, next_parent) if place in waiting else ():
            waiting.difference_update(cycle)
            yield sorted(cycle)
