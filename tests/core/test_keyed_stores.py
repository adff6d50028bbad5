"""A keyed machine's stores and snapshots hold whatever a user's own code does with them."""

import msgspec
import pytest

from ropewalk import Applied
from ropewalk.core import Batch, Saved, encode_value
from ropewalk.core.keyed import KeyedMachine
from ropewalk.core.lsm.ordered_store import OrderedStore
from ropewalk.core.lsm.sstable import DamagedFile
from ropewalk.core.machine import NO_ID, Request
from ropewalk.errors import Damaged
from tests.core.test_ordered_store import TINY, Disk


class Put(msgspec.Struct, frozen=True):
    key: str


def on_disk(disk, value, apply, **others):
    def stores(name):
        return OrderedStore(disk, name, TINY)

    return KeyedMachine("test", commands=Put, value=value, apply=apply, stores=stores, on_disk=True, **others)


def put(machine, *keys):
    return machine.apply(Batch(1, 0, [Request(NO_ID, encode_value(Put(str(key)))) for key in keys]))


def test_damage_is_raised_even_if_the_service_catches_it():
    def count(state, command):
        try:
            return state[command.key]
        except KeyError, Damaged:
            return 0

    def add(state, entry):
        return Applied(None, {entry.command.key: count(state, entry.command) + 1})

    disk = Disk()
    machine = on_disk(disk, int, add, queries=Put, answer=count)
    put(machine, *range(100))
    machine.save()
    intact, disk.files = disk.files, {}
    with pytest.raises(DamagedFile):
        machine.read(encode_value(Put("7")))
    disk.files = intact
    assert machine.read(encode_value(Put("7"))) == encode_value(1)
    disk.files = {}
    with pytest.raises(DamagedFile):
        put(machine, 8)


def test_a_changed_type_is_checked_even_if_it_has_no_schema():
    def add(_, entry):
        return Applied(None, {entry.command.key: (1, msgspec.msgpack.Ext(1, b""))})

    disk = Disk()
    machine = on_disk(disk, tuple[int, msgspec.msgpack.Ext], add)
    put(machine, *range(100))
    with pytest.raises(Damaged, match="can't be read as"):
        on_disk(disk, tuple[str, msgspec.msgpack.Ext], add).load(machine.save().parts)


def test_a_checkpoint_has_the_parts_that_a_subclass_adds_in_save():
    class Extended(KeyedMachine):
        def save(self):
            return Saved({**super().save().parts, "own": b"state"})

    machine = Extended("test", commands=Put, value=list[int], apply=lambda *_: Applied(None, {"key": [1]}))
    put(machine, 1)
    assert machine.save_in_pieces().finished().parts["own"] == b"state"
