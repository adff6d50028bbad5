"""What a purge keeps although it may quote deleted data: jobs, runs, timers and dead letters.

A finished job still answers for its id and result, and a dead letter is work that an operator has yet to decide on.
So a purge doesn't erase them, but reports each kind with the time at which the last one is deleted.

Checked by: tests/access/test_purge_report.py
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Final

import msgspec

from ropewalk.core.codec import decode_value, encode_value
from ropewalk.core.keyed import KeyedMachine
from ropewalk.core.timestamps import utc
from ropewalk.runtime.service.extensions import ExtensionKey

_S: Final = 10**9
_TIMERS_A_TURN: Final = 100


class RetainedData(msgspec.Struct, frozen=True):
    """`count` items of one `kind`. They are deleted by the RFC 3339 time `until`, or by the command `removed_by`.

    With neither, they are unfinished work.
    """

    kind: str
    count: int
    until: str | None = None
    removed_by: str | None = None

    @classmethod
    def expiring(cls, kind: str, count: int, until_ns: int) -> RetainedData:
        """Return items that timers delete, with their time rounded up."""
        return cls(kind, count, utc(until_ns + _S - 1))


Inventory = Callable[[Any], Awaitable[Sequence[RetainedData]]]
"""A function that counts a machine's retained data. Records may be applied meanwhile, but no file is removed."""

INVENTORY: Final = ExtensionKey[Inventory | None]("ropewalk.inventory", default=None)


def expiring_values(kind: str, *, timer: Any, value: Any) -> Inventory:
    """Return the inventory of a keyed machine, in which a `timer` deletes the `value` whose key is its `id`."""
    timers = msgspec.msgpack.Decoder(timer)

    def is_in_force(machine: KeyedMachine[Any, Any, Any], command: bytes) -> bool:
        try:
            deletion = timers.decode(command)
        except msgspec.ValidationError:
            return False
        stored = decode_value(machine.read(encode_value(deletion.id)), value | None)
        # A run that was resumed leaves the timer of its first end behind.
        return stored is not None and (not hasattr(deletion, "ended_ns") or stored.ended_ns == deletion.ended_ns)

    async def inventory(machine: KeyedMachine[Any, Any, Any]) -> list[RetainedData]:
        count = until_ns = 0
        for group in machine.frozen_timers():
            for index, (due_ns, _, command) in enumerate(group):
                if is_in_force(machine, command):
                    count, until_ns = count + 1, max(until_ns, due_ns)
                if not index % _TIMERS_A_TURN:
                    await asyncio.sleep(0)
        return [RetainedData.expiring(kind, count, until_ns)]

    return inventory
