"""What remains of an ended saga after its retention: the checksum of its input, and its outcome.

Pure:       no I/O, clock or randomness.
Checked by: tests/coordination/test_id_retention.py
"""

from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import cast

import msgspec

from ropewalk.coordination.sagas.messages import Start, Summary
from ropewalk.coordination.sagas.state import Run, State
from ropewalk.coordination.sagas.versions import Given, definition_of
from ropewalk.core.codec import checksum, encode_value
from ropewalk.core.effects import Tombstone
from ropewalk.core.keyed_state.tombstones import tombstone_of


class Ended(msgspec.Struct, frozen=True, array_like=True):
    """A saga's tombstone. `input` is a checksum, and `forgotten` the length that its history had."""

    input: bytes
    saga: str
    version: int
    state: State
    why: str
    began_ns: int
    changed_ns: int
    forgotten: int

    def summary(self, id_: str) -> Summary:
        """Return the saga's last summary."""
        return Summary(id_, self.saga, self.version, self.state, self.why, "", [], self.began_ns, self.changed_ns)

    def is_repeated_by(self, command: Start, given: Given) -> bool:
        """Return True if a command starts the same saga with the same input."""
        if command.saga != self.saga:
            return False
        for kind in self._input_types(given):
            with suppress(msgspec.ValidationError):
                if checksum(encode_value(msgspec.convert(command.input, cast(type, kind)))) == self.input:
                    return True
        return False

    def _input_types(self, given: Given) -> Iterator[object]:
        """Yield the types as which the input may have been stored. Its own version may have been removed since."""
        yield object
        newest = None if given.program is None else given.program.newest(self.saga)
        for version in (self.version, newest):
            if version is not None and (definition := definition_of((self.saga, version), given)) is not None:
                yield definition.input
                return


def ended_saga(state: Mapping[str, Run], id_: str) -> Ended | None:
    """Return the tombstone of a saga that is no longer in the state, or None."""
    return None if id_ in state else tombstone_of(state, id_, Ended)


def tombstones_for(id_: str, run: Run, given: Given, *, outlasts_purges: bool) -> list[Tombstone]:
    """Return the tombstone of a saga that is deleted now, or none if the entry's writer frees ids."""
    if given.program is None or not given.program.keeps_ids:
        return []
    length = run.forgotten + len(run.history)
    ended = Ended(
        checksum(run.input), run.saga, run.version, run.state, run.why, run.began_ns, run.changed_ns, length
    )
    return [Tombstone(id_, ended, age_ns=given.now_ns - cast(int, run.ended_ns), outlasts_purges=outlasts_purges)]
