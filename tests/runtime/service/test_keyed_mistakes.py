"""A command that mutates a value and raises changes nothing, and a misrouted message is a dead letter."""

from contextlib import suppress
from pathlib import Path

import msgspec
import pytest

from ropewalk import Applied, Service, open_node
from ropewalk.core import PartitionId, decode_value
from ropewalk.core.codec import encode_value
from ropewalk.core.effects import Send
from ropewalk.core.machine import ALL_MUTATIONS_UNDONE, HOMES_CHECKED, MUTATIONS_UNDONE, NO_ID, Batch, Request
from ropewalk.core.partition import Partition
from ropewalk.errors import Failed, OutcomeUnknown
from ropewalk.replication.sites.machine import SiteMachine
from ropewalk.storage.local.memory import MemoryEngine, MemorySegmentStore
from ropewalk.testing.virtual_time import run_virtual
from tests.runtime.town import SOURCE, TARGET
from tests.support.stored import records_in, replay
from tests.support.waiting import until


class Append(msgspec.Struct, frozen=True, tag=True):
    key: str
    item: str
    via: str = ""


def apply(state, entry):
    key, item, via = msgspec.structs.astuple(entry.command)
    if via:
        return Applied(None, effects=[Send(via, Append(key, item))])
    if item == "only bad":
        raise ValueError(len(dict(state.items())))
    items = dict(state.items())[key] if item == "scanned and bad" else state.get(key, [])
    items.append(item)
    if item.endswith("bad"):
        raise ValueError(item)
    return Applied(None, {} if item == "unwritten" else {key: [] if item == "clear" else items})


def running(**options):
    service = Service.keyed("lists", commands=Append, value=list[str], apply=apply, key=lambda it: it.key, **options)
    return open_node(service, MemoryEngine(), check=False)


async def after(*items, via="", **options):
    """Append all items in one record, and return the list."""
    async with running(**options) as node:
        with suppress(OutcomeUnknown):
            await node.submit([Request(NO_ID, encode_value(Append("a", each, via))) for each in items])
        await until(lambda: not node.replicas[0].partition.mailbox.waiting)
        return (await node.get("a")).value


@pytest.mark.parametrize("via", ["", "a"])
@pytest.mark.parametrize("failed", [None, lambda state, *_: state["a"].clear()])
def test_only_the_mutations_of_a_command_that_raises_are_undone(via, failed):
    items = run_virtual(after("first", "unwritten", "bad", "last", "bad", via=via, failed=failed))
    assert items == ["first", "unwritten", "last"]


@pytest.mark.parametrize("failed", [None, lambda state, *_: state["a"].clear()])
def test_a_cached_value_does_not_keep_the_mutation_of_a_command_that_raises(failed):
    options = {"on_disk": True, "exact": True, "cached": True, "failed": failed}
    assert run_virtual(after("first", "bad", "last", "bad", **options)) == ["first", "last"]


def test_a_site_does_not_keep_the_mutation_of_a_command_that_raises():
    service = Service.keyed("lists", commands=Append, value=list[str], apply=apply, key=lambda it: it.key)
    site = {"kind": SiteMachine, "service": "lists", "site": "north", "merge": None}
    machine = service.machine(MemorySegmentStore(), PartitionId("lists"), **site)
    requests = [Request(NO_ID, encode_value(Append("a", each))) for each in ("first", "bad", "last", "bad")]
    machine.apply(Batch(1, 1, requests, rules=machine.kernel_rules_min))
    assert machine.values["a"] == ["first", "last"]


LARGE = "x" * 5_000


@pytest.mark.parametrize(("first", "bad"), [(LARGE, "bad"), ("small", "scanned and bad")])
def test_a_value_without_an_image_is_restored(first, bad):
    assert run_virtual(after(first, bad, "last", bad)) == [first, "last"]


def test_a_large_value_is_restored_to_the_write_of_an_earlier_record():
    async def main():
        async with running() as node:
            await node.call(Append("a", LARGE))
            with pytest.raises(Failed):
                await node.call(Append("a", "bad"))
            return (await node.get("a")).value

    assert run_virtual(main()) == [LARGE]


def test_an_exception_keeps_the_change_that_an_earlier_command_has_not_written():
    assert run_virtual(after(LARGE, "unwritten", "only bad")) == [LARGE, "unwritten"]


@pytest.mark.parametrize("cached", [False, True])
def test_on_disk_a_change_that_is_not_written_is_a_change_to_a_copy(cached):
    options = {"on_disk": True, "exact": True, "cached": cached}
    assert run_virtual(after("first", "unwritten", "last", "unwritten", **options)) == ["first", "last"]


@pytest.mark.parametrize(("rules", "items"), [(HOMES_CHECKED, [LARGE, "bad"]), (ALL_MUTATIONS_UNDONE, [LARGE])])
def test_a_large_value_is_restored_only_if_the_records_leader_does_so_too(rules, items):
    service = Service.keyed("lists", commands=Append, value=list[str], apply=apply, key=lambda it: it.key)
    machine = service.machine(MemorySegmentStore(), PartitionId("lists"))
    machine.apply(
        Batch(1, 1, [Request(NO_ID, encode_value(Append("a", each))) for each in (LARGE, "bad")], rules=rules)
    )
    assert decode_value(machine.read(encode_value("a")), list[str]) == items


def test_a_stored_log_of_rules_8_replays_with_its_noted_effects():
    """The sample is the log of `after("first", "scanned and bad", "last", via="a")`."""
    service = Service.keyed("lists", commands=Append, value=list[str], apply=apply, key=lambda it: it.key)
    machine = service.machine(MemorySegmentStore(), PartitionId("lists"))
    replay(file := Path(__file__).parents[1] / "stored" / "rules-8.txt", machine)
    assert decode_value(machine.read(encode_value("a")), list[str]) == ["first", "last"]
    notes = [note for each in records_in(file, machine_version_max=1) for note in each.record.notes]
    assert max(len(getattr(each, "effects", b"")) for each in notes) == 24


def test_a_value_that_was_large_is_restored_again():
    assert run_virtual(after("x" * 5_000, "clear", "bad")) == []


def test_records_of_earlier_rules_are_applied_as_their_leader_applies_them(monkeypatch):
    monkeypatch.setattr("ropewalk.core.keyed.ALL_MUTATIONS_UNDONE", MUTATIONS_UNDONE - 1)
    assert run_virtual(after("first", "bad")) == ["first", "bad"]


@pytest.mark.parametrize(("via", "home", "count"), [(TARGET, str, 1), (SOURCE, str, 0), (TARGET, lambda _: None, 0)])
def test_a_message_that_writes_where_reads_do_not_look_is_a_dead_letter(via, home, count):
    async def main():
        async with running(partitions=5, partition_key=home) as node:
            await node.call(Append(SOURCE, "first", via))
            await until(lambda: not any(each.partition.mailbox.waiting for each in node.replicas))
            return [
                decode_value(each.partition.machine.read(encode_value(SOURCE)), list[str] | None)
                for each in node.replicas
            ], [each.kind for each in node.cluster.attention.entries()]

    values, findings = run_virtual(main())
    assert (values.count(["first"]), findings) == (1 - count, ["dead_letters"] * count)


@pytest.mark.parametrize(("rules", "value"), [(MUTATIONS_UNDONE, ["first"]), (HOMES_CHECKED, None)])
def test_a_stored_misrouted_message_replays_under_its_own_rules(rules, value):
    """The samples are logs of the partition of `TARGET`, after the first case above."""
    service = Service.keyed("lists", commands=Append, value=list[str], apply=apply, key=lambda it: it.key)
    machine = service.machine(MemorySegmentStore(), PartitionId("lists", 2, 5))
    replay(Path(__file__).parents[1] / "stored" / f"misrouted-{rules}.txt", machine)
    assert decode_value(machine.read(encode_value(SOURCE)), list[str] | None) == value


def test_a_stored_log_of_rules_6_replays_without_the_failed_mutation():
    """The sample is the log of `after("first", "bad", "last")`."""
    service = Service.keyed("lists", commands=Append, value=list[str], apply=apply, key=lambda it: it.key)
    partition = Partition(service.machine(MemorySegmentStore(), PartitionId("lists")))
    records = records_in(Path(__file__).parents[1] / "stored" / "rules-6.txt", machine_version_max=1)
    assert all(map(partition.admit, records))
    for each in records:
        partition.apply(each)
    assert partition.written_by.rules == MUTATIONS_UNDONE
    assert decode_value(partition.machine.read(encode_value("a")), list[str]) == ["first", "last"]
