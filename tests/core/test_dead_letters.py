"""What raised is kept until it is tried again, in a snapshot while it is little and in files when it is much."""

import tracemalloc
from random import Random

import msgspec
import pytest

from ropewalk.core.chain import Position
from ropewalk.core.dead_letters import DeadLetter, DeadLetterQueue, Labels
from ropewalk.core.lsm.ordered_store import StoreSizes
from ropewalk.core.machine import Received
from ropewalk.storage.local.memory import MemorySegmentStore
from ropewalk.storage.ports.segment_store import open_store

SMALL = StoreSizes(memtable_bytes=20_000, inline_bytes=5_000, file_bytes=10_000, step_bytes=1_000)


def kept(*commands: bytes, aside: DeadLetterQueue | None = None) -> DeadLetterQueue:
    aside = DeadLetterQueue() if aside is None else aside
    for command in commands:
        aside.keep(Received("town/1", command), "KeyError: 'a'", position=Position(7), time_ns=5)
    return aside


def on_disk(shelf, sizes=SMALL) -> DeadLetterQueue:
    aside = DeadLetterQueue(open_store(shelf, "letters", sizes))
    aside.labels_of = lambda command: Labels(command[:1].hex(), {command[:1]: len(command)})
    return aside


def test_they_are_numbered_and_listed_oldest_first() -> None:
    aside = kept(b"a", b"b", b"c")
    assert [each.message.command for each in aside.listed(after=1, limit=9)] == [b"b", b"c"]
    assert [each.number for each in aside.listed(limit=2)] == [1, 2]
    assert [each.number for each in aside.listed(limit=9, bytes_max=1)] == [1]


def test_one_that_raises_again_keeps_its_number_and_counts() -> None:
    aside = kept(b"a", b"b")
    (before,) = aside.take([1, 1, 9, -1, 2**70])
    assert len(aside) == 1
    aside.keep(before.message, "KeyError: 'b'", position=Position(9), time_ns=6, before=before)
    assert [(each.number, each.attempts, each.position) for each in aside.listed(limit=9)] == [(1, 2, 9), (2, 1, 7)]


def test_they_survive_a_snapshot_and_numbers_are_not_used_again() -> None:
    aside, loaded = kept(b"a", b"b"), DeadLetterQueue()
    aside.take([2])
    loaded.load(aside.save().parts)
    loaded.keep(Received("", b"c"), "KeyError", position=Position(8), time_ns=6)
    assert [each.number for each in loaded.listed(limit=9)] == [1, 3]


def test_a_state_of_an_older_release_has_none() -> None:
    aside = kept(b"a")
    aside.load({})
    assert len(aside) == 0


@pytest.mark.parametrize("seed", range(3))
def test_they_behave_as_a_dict_through_flushes_and_snapshots_of_both_forms(seed) -> None:
    random, shelf = Random(seed), MemorySegmentStore()
    aside, model, last, forms = on_disk(shelf), {}, 0, set()
    for step in map(Position, range(1, 120)):
        chosen = random.sample(sorted(model), min(len(model), random.choice([1, 3])))
        match random.choice(["keep"] * 3 + ["retry", "remove", "mark", "restart", "upgrade"]):
            case "keep":
                for _ in range(random.choice([1, 30])):
                    message = Received("", bytes([random.randrange(3)]) * random.randrange(1, 300))
                    last += 1
                    model[last] = DeadLetter(last, step, step, 1, "E", message)
                    assert aside.keep(message, "E", position=step, time_ns=step) == last
            case "retry":
                for before in aside.take(chosen):
                    assert before == model.pop(before.number)
                    model[before.number] = DeadLetter(
                        before.number, step, step, before.attempts + 1, "F", before.message
                    )
                    aside.keep(before.message, "F", position=step, time_ns=step, before=before)
            case "remove":
                chosen = random.choice([chosen, list(model)[2:]])
                aside.remove(chosen)
                model = {number: each for number, each in model.items() if number not in chosen}
            case "mark":
                aside.mark_cancelled(chosen)
                model |= {number: msgspec.structs.replace(model[number], is_cancelled=True) for number in chosen}
            case "restart":
                saved, aside = aside.save().finished(), on_disk(shelf)
                forms.add(bool(saved.blobs))
                aside.load(saved.parts)
            case "upgrade":
                aside.load({"aside": msgspec.msgpack.encode((last, [model[each] for each in sorted(model)]))})
        letters = [model[each] for each in sorted(model)]
        times = sorted(each.time_ns for each in letters)
        zeros = [(each.number, len(each.message.command)) for each in letters if each.message.command[0] == 0]
        # These are the bytes that 0.8.0 saves and digests.
        assert b"".join(aside.canonical()) == msgspec.msgpack.encode((last, letters))
        assert (len(aside), list(aside.numbers())) == (len(letters), sorted(model))
        assert aside.span_ns == ((times[0], times[-1]) if times else None)
        assert (list(aside.with_key(b"\0")), aside.counts.get("00", 0)) == (zeros, len(zeros))
    assert forms == {False, True}


def test_an_earlier_release_reads_a_few_and_refuses_many_rather_than_lose_them() -> None:
    def read_as_before(saved):
        return msgspec.msgpack.decode(saved.parts["aside"], type=tuple[int, list[DeadLetter]])

    aside = kept(*[b"x" * 1_000] * 100, aside=on_disk(MemorySegmentStore()))
    with pytest.raises(msgspec.ValidationError):
        read_as_before(aside.save().finished())
    aside.remove(range(2, 101))
    assert (read_as_before(aside.save()), aside.save().all_blobs) == ((100, [aside.get(1)]), [])


def test_a_start_reads_only_a_few_blocks_of_them() -> None:
    shelf, sizes, count, size = MemorySegmentStore(), StoreSizes(), 10_000, 1_000
    parts = kept(*[b"x" * size] * count, aside=on_disk(shelf, sizes)).save().finished().parts
    aside = on_disk(shelf, sizes)
    tracemalloc.start()
    try:
        aside.load(parts)
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert (len(aside), aside.get(count).number) == (count, count)
    assert peak_bytes < count * size / 10
