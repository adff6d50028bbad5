"""Ingestion of GPS fixes: they are packed into commands, and submitted to each device's partition.

Promise:    when `add_fixes` returns, all fixes are durable. If it raises, some may be; resending all of them is
            always safe.
Checked by: tests/systems/logistics/tracks/test_routes.py, test_group_commit.py
"""

import struct
from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from typing import Final
from weakref import WeakValueDictionary

import msgspec
import numpy as np
from numpy.typing import NDArray
from opentelemetry.trace import INVALID_SPAN, get_current_span

from ropewalk.core import COMMAND_BYTES_MAX, DEADLINE_DEFAULT_S, NO_ID, Request, decode_value, encode_message
from ropewalk.errors import invariant
from ropewalk.net import DEFAULT_PRIORITY, Priority, RequestBatcher
from ropewalk.runtime import PartitionHandle, ServiceHandle, ask_each
from ropewalk.systems.logistics.tracks.limits import FIX_BYTES, FIXES_MAX
from ropewalk.systems.logistics.tracks.messages import (
    REPORTED,
    Added,
    AddFixes,
    DiscardFix,
    DoubtedFix,
    Fix,
    RaiseAlarm,
    SetAsideMessage,
    Table,
)

_ONE: Final = struct.Struct("<Qq6d")
_UNKNOWN: Final = float("nan")
_NAMES_BYTES_MAX: Final = COMMAND_BYTES_MAX - FIXES_MAX * FIX_BYTES - 65_536
"""The bytes left for device names in a command that is full of fixes, with room for their length prefixes."""

_SUBMITTED_AT_ONCE: Final = 100

_BATCHERS: Final[WeakValueDictionary[PartitionHandle, RequestBatcher]] = WeakValueDictionary()
"""The single fixes that are queued or being written. An idle batcher is garbage, so none keeps a closed partition."""

invariant(_ONE.size == REPORTED.itemsize, "one fix is packed as many are")


async def add_fixes(
    tracks: ServiceHandle,
    fixes: Sequence[Fix] | Table,
    *,
    deadline_s: float = DEADLINE_DEFAULT_S,
    priority: Priority = DEFAULT_PRIORITY,
    is_from_device: bool = False,
) -> Added:
    """Add the GPS fixes of one upload. Raises as `ServiceHandle.call` does."""

    async def add(partition: int, commands: Iterable[bytes]) -> list[Added]:
        replies: list[bytes | None] = []
        # One at a time: each is about as large as a record should be.
        for command in commands:
            request = Request(NO_ID, command)
            answers = await tracks.submit([request], partition=partition, deadline_s=deadline_s, priority=priority)
            replies += answers.replies
        return [decode_value(reply or b"", Added) for reply in replies]

    doubt = ""
    if not isinstance(fixes, Table):
        if len(fixes) == 1:
            partition, [command] = (
                tracks.partition_of(fixes[0].device),
                commands_of(fixes, is_from_device=is_from_device),
            )
            is_traced = get_current_span() is not INVALID_SPAN
            if is_traced or (deadline_s, priority) != (DEADLINE_DEFAULT_S, DEFAULT_PRIORITY):
                # A record knows the trace, the deadline and the priority of each call, not of each command.
                return _sum(await add(partition, [command]))
            added: Added = decode_value(await _batcher_of(tracks.partitions[partition]).add(command), Added)
            return added
        doubts = list(dict.fromkeys(map(_doubt_of, fixes)))
        if len(doubts) > 1:
            groups = [[fix for fix in fixes if _doubt_of(fix) == each] for each in sorted(doubts)]
            add_group = partial(add_fixes, deadline_s=deadline_s, priority=priority, is_from_device=is_from_device)
            return _sum([await add_group(tracks, each) for each in groups])
        doubt, fixes = "".join(doubts), _table_of(fixes)
    devices, rows = fixes
    order = np.argsort(rows["time_ms"], kind="stable")
    commands = partial(_commands_of, devices, rows, doubt=doubt, is_from_device=is_from_device)
    if len(tracks.partitions) == 1:
        return _sum(await add(0, commands(order)))
    homes = np.array([tracks.partition_of(each) for each in devices], int)[order]
    done = await ask_each(tracks.partitions, lambda number: add(number, commands(order[homes == number])))
    return _sum([each for some in done for each in some])


def _batcher_of(partition: PartitionHandle) -> RequestBatcher:
    """Return a partition's group commit, since a record costs nearly as much for one fix as for fifty."""
    batcher = _BATCHERS.get(partition)
    if batcher is None:
        batcher = _BATCHERS[partition] = RequestBatcher(partial(_write, partition), gather_s=DEADLINE_DEFAULT_S)
    return batcher


async def _write(partition: PartitionHandle, commands: Sequence[bytes]) -> list[bytes]:
    answers = await partition.submit([Request(NO_ID, command) for command in commands])
    return [reply or b"" for reply in answers.replies]


async def discard_fixes(
    tracks: ServiceHandle,
    fixes: Sequence[Fix | SetAsideMessage],
    *,
    deadline_s: float = DEADLINE_DEFAULT_S,
    priority: Priority = DEFAULT_PRIORITY,
) -> Added:
    """Record unreadable messages, and GPS fixes that their devices have marked as invalid, as rejected."""
    commands = [(each.device, DiscardFix(each) if isinstance(each, Fix) else each) for each in fixes]
    await _submit(tracks, commands, deadline_s, priority)
    return Added(set_aside=len(fixes))


async def raise_alarms(
    tracks: ServiceHandle,
    alarms: Sequence[RaiseAlarm],
    *,
    deadline_s: float = DEADLINE_DEFAULT_S,
    priority: Priority = DEFAULT_PRIORITY,
) -> None:
    """Publish devices' alarms. Resending them is safe."""
    await _submit(tracks, [(each.device, each) for each in alarms], deadline_s, priority)


async def _submit(
    tracks: ServiceHandle, commands: Iterable[tuple[str, msgspec.Struct]], deadline_s: float, priority: Priority
) -> None:
    """Submit small commands, each to the partition of the device that it comes with."""
    requests: dict[int, list[Request]] = {}
    for device, command in commands:
        requests.setdefault(tracks.partition_of(device), []).append(Request(NO_ID, encode_message(command)))
    for partition, own in requests.items():
        for start in range(0, len(own), _SUBMITTED_AT_ONCE):
            some = own[start : start + _SUBMITTED_AT_ONCE]
            await tracks.submit(some, partition=partition, deadline_s=deadline_s, priority=priority)


def commands_of(fixes: Sequence[Fix], *, is_from_device: bool = False) -> Iterator[bytes]:
    """Yield the commands that add one GPS fix, or several without a doubt."""
    if len(fixes) == 1:
        device, *numbers = msgspec.structs.astuple(fixes[0])
        doubt = numbers.pop() if isinstance(fixes[0], DoubtedFix) else ""
        row = _ONE.pack(0, *[_UNKNOWN if each is None else each for each in numbers])
        yield encode_message(AddFixes((device,), row, doubt, is_from_device))
    else:
        yield from _commands_of(*_table_of(fixes), np.arange(len(fixes)), is_from_device=is_from_device)


def _doubt_of(fix: Fix) -> str:
    return fix.doubt if isinstance(fix, DoubtedFix) else ""


def _table_of(fixes: Sequence[Fix]) -> Table:
    rows = np.empty(len(fixes), REPORTED)
    for name in (REPORTED.names or ())[1:]:
        # An array would make NaN of None too, in five times the time.
        rows[name] = [_UNKNOWN if (value := getattr(fix, name)) is None else value for fix in fixes]
    return Table([fix.device for fix in fixes], rows)


def _commands_of(
    devices: Sequence[str], rows: NDArray[np.void], order: NDArray[np.intp], *, doubt: str = "", is_from_device: bool
) -> Iterator[bytes]:
    """Yield the commands that add the table rows at the indexes in `order`."""
    start = 0
    while start < order.size:
        some = order[start : start + FIXES_MAX]
        named = [devices[each] for each in some.tolist()]
        while len("".join(dict.fromkeys(named)).encode()) > _NAMES_BYTES_MAX:
            named = named[: len(named) // 2]
        places = {name: place for place, name in enumerate(dict.fromkeys(named))}
        chosen = rows[some[: len(named)]]
        chosen["device"] = [places[name] for name in named]
        yield encode_message(AddFixes(tuple(places), chosen.tobytes(), doubt, is_from_device))
        start += len(named)


def _sum(added: Sequence[Added]) -> Added:
    new, repeated, set_aside, suspect = (
        sum(getattr(each, name) or 0 for each in added) for name in Added.__struct_fields__
    )
    return Added(new, repeated, set_aside, suspect or msgspec.UNSET)
