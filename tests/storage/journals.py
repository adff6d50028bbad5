"""A service whose state shows lost and repeated writes, with stores so small that they soon flush and compact."""

from collections.abc import Mapping
from functools import partial

import msgspec

from ropewalk import Applied, Entry, Service
from ropewalk.core.keyed import KeyedMachine
from ropewalk.core.lsm.ordered_store import StoreSizes
from ropewalk.core.partitioning import PartitionId
from ropewalk.runtime.node.node import Node
from ropewalk.runtime.partition.calls import Bounds
from ropewalk.storage.ports.segment_store import SegmentStore, open_store

KEYS = 101
BOUNDS = Bounds(snapshot_log_bytes=20_000)

_SIZES = StoreSizes(8_000, 0, file_bytes=4_000, section_bytes=2_000, block_bytes=1_000, runs_merged=3, step_bytes=500)


class Note(msgspec.Struct, frozen=True, tag=True):
    """Append a number to one of the journals."""

    number: int
    padding: bytes = bytes(400)


class Journal(msgspec.Struct, frozen=True):
    numbers: tuple[int, ...]
    padding: bytes


def _key(about: Note | str) -> str:
    return about if isinstance(about, str) else f"journal-{about.number % KEYS}"


def _apply(state: Mapping[str, Journal], entry: Entry[Note]) -> Applied[Journal]:
    note = entry.command
    numbers = state[_key(note)].numbers if _key(note) in state else ()
    return Applied(note.number, {_key(note): Journal((*numbers, note.number), note.padding)})


def journals(*, on_disk: bool = True, name: str = "journals") -> Service:
    def machine(shelf: SegmentStore, place: PartitionId) -> KeyedMachine[Journal, Note, str]:
        stores = partial(open_store, shelf, sizes=_SIZES)
        return KeyedMachine(
            name, commands=Note, value=Journal, apply=_apply, key=_key, place=place, stores=stores, on_disk=on_disk
        )

    usual = Service.keyed(name, commands=Note, value=Journal, reply=int, apply=_apply, key=_key)
    return msgspec.structs.replace(usual, machine=machine)


async def noted(node: Node) -> list[int]:
    """Return the numbers of all journals, sorted."""
    values = [(await node.get(f"journal-{number}")).value for number in range(KEYS)]
    return sorted(number for value in values if value is not None for number in value.numbers)
