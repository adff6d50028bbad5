"""The boundaries of pruning, on timelines with one step, base and file for each given day."""

import asyncio

import pytest
from msgspec.msgpack import encode

from ropewalk.errors import Damaged
from ropewalk.runtime.archive.layout import FORMAT, SHARD_STEPS, Base, BaseId, File, Identity, Step
from ropewalk.runtime.archive.pruning import prune
from ropewalk.runtime.archive.store import ArchiveStore, Timeline
from ropewalk.runtime.archive.timeline_writer import CLOCK_JUMP_NS
from ropewalk.storage.transfer.backup_format import Head
from tests.runtime.archive.test_archive import Bucket

DAY = 86_400 * 10**9
FIRST = SHARD_STEPS - 5
"""The step of day 0, so that day 5 begins a folder."""


class Archive:
    def __init__(self):
        self.store = ArchiveStore(Bucket(), Identity(FORMAT, "id", "", {}), None)
        self.objects, self.names = self.store.bucket.objects, {}

    def add(self, number, days, *, keep_days=3, shared=None, has_bases=True):
        timeline = Timeline(self.store, number)
        for day in days:
            head, file = Head(1, "", day * DAY, "shop", {}), File(FIRST + day, b"own", 1)
            objects = {
                timeline.step_name(file.step): Step(head, "", keep_days * DAY),
                timeline.chunk_names(file)[0]: 0,
            }
            if has_bases:
                blobs = {"own": file, "shared": shared or file}
                objects[timeline.base_name(BaseId(head.time_ns, file.step))] = Base(head, {}, [], blobs)
            self.objects |= {name: self.store.codec.encode(name, encode(each)) for name, each in objects.items()}
            self.names[number, day] = objects.keys()
        return self

    def add_file(self, number, file):
        self.objects[name := Timeline(self.store, number).chunk_names(file)[0]] = b""
        return name

    def prune(self, now_ns, *, own=1, keep_days=3):
        asyncio.run(prune(Timeline(self.store, own), now_ns=now_ns, keep_ns=keep_days * DAY))
        return self

    def days(self, number):
        assert all(len({name in self.objects for name in each}) == 1 for each in self.names.values())
        return [day for (at, day), names in self.names.items() if at == number and names <= self.objects.keys()]


@pytest.mark.parametrize(("now_ns", "first"), [(2 * DAY, 0), (8 * DAY - 1, 4), (8 * DAY, 5), (9 * DAY, 6)])
def test_the_last_base_at_or_before_the_start_of_the_period_stays_with_all_after_it(now_ns, first):
    assert Archive().add(1, range(9)).prune(now_ns).days(1) == [*range(first, 9)]


def test_an_old_file_stays_while_a_base_uses_it_and_so_does_that_of_an_unfinished_step():
    archive = Archive().add(1, range(8)).add(1, [8], shared=(shared := File(FIRST, b"shared", 1)))
    names = [archive.add_file(1, each) for each in (shared, *(File(FIRST + day, b"run", 1) for day in (4, 5, 9)))]
    archive.prune(8 * DAY)
    assert [each in archive.objects for each in names] == [True, False, True, True]


@pytest.mark.parametrize("has_bases", [True, False])
@pytest.mark.parametrize(("own", "other"), [(1, 2), (2, 1)])
def test_another_timeline_is_removed_whole_once_its_end_is_before_the_period(own, other, has_bases):
    archive = Archive().add(own, range(9)).add(other, [4, 5], has_bases=has_bases)
    archive.add_file(other, File(FIRST + 6, b"unfinished", 1))
    assert archive.prune(8 * DAY, own=own).days(other) == ([5] if has_bases else [4, 5])
    archive.prune(8 * DAY + 1, own=own)
    assert {name.split("/")[1] for name in archive.objects} == {str(own)}


@pytest.mark.parametrize(("keep_days", "first"), [(1, 5), (6, 2)])
def test_another_timeline_is_kept_for_the_longer_of_both_writers_periods(keep_days, first):
    archive = Archive().add(1, range(9)).add(2, range(7), keep_days=keep_days).prune(8 * DAY)
    assert (archive.days(1), archive.days(2)) == ([5, 6, 7, 8], [*range(first, 7)])


def test_the_bases_of_another_timeline_show_that_no_clock_has_jumped_and_the_own_never_expires():
    assert Archive().add(1, range(3)).prune(9 * DAY).days(1) == [0, 1, 2]
    assert Archive().add(1, range(3)).add(2, range(3, 9)).prune(9 * DAY).days(1) == [2]


@pytest.mark.parametrize(("late_ns", "first"), [(CLOCK_JUMP_NS, 6), (CLOCK_JUMP_NS + 1, 5), (99 * DAY, 5)])
def test_a_long_pause_between_bases_does_not_count(late_ns, first):
    assert Archive().add(1, range(9)).prune(9 * DAY + late_ns).days(1)[0] == first


@pytest.mark.parametrize(("now_ns", "first"), [(8 * DAY - 1, 0), (8 * DAY, 5)])
def test_pauses_before_the_period_and_in_the_future_keep_nothing(now_ns, first):
    assert Archive().add(1, [0, 1, 5, 6, 7, 8, 99]).prune(now_ns).days(1)[0] == first


def test_a_damaged_timeline_is_kept_and_reported_after_the_others_are_pruned():
    archive = Archive().add(1, [0]).add(2, range(9))
    archive.objects[Timeline(archive.store, 1).step_name(FIRST)] = b"damaged"
    with pytest.raises(Damaged, match="Timeline 1 is not pruned"):
        archive.prune(8 * DAY, own=2)
    assert (archive.days(1), archive.days(2)) == ([0], [5, 6, 7, 8])
