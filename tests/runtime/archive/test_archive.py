"""An archive restores each moment of each history, and refuses the times that it does not have."""

import asyncio
import io
import tarfile
from collections import Counter
from contextlib import AsyncExitStack, asynccontextmanager, nullcontext
from datetime import timedelta
from pathlib import Path

import pytest
from msgspec.structs import replace

from ropewalk import open_node
from ropewalk.errors import Damaged, NotAccepted, Rejected
from ropewalk.http.builtin_routes.health import health_of
from ropewalk.runtime.archive.archiver import Archiver
from ropewalk.runtime.archive.audit import audit_timeline
from ropewalk.runtime.archive.recovery import plan_recovery
from ropewalk.runtime.archive.store import ArchiveStore
from ropewalk.runtime.backups.backup import BackupBlobs
from ropewalk.runtime.backups.restore import restore
from ropewalk.runtime.node.node import open_nodes
from ropewalk.runtime.partition.calls import Bounds
from ropewalk.runtime.service.extensions import BACKUP_BLOBS, extend
from ropewalk.runtime.service.service import Companion
from ropewalk.storage.blobs.files import FileBlobs
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.storage.local.shared_memory import SharedMemory
from ropewalk.testing.virtual_time import run_virtual
from tests.runtime.replicas.test_replicas import passed
from tests.runtime.service.test_handles import COUNTERS
from tests.runtime.town import Fill, Pay, town

TOWN, PURSES, KEY = town(3), "abcdef", b"test-only data key".ljust(64)
SAMPLE = Path(__file__).with_name("format-1.tar.xz")


class Bucket:
    where = "BUCKET"

    def __init__(self):
        self.objects, self.is_down, self.loses_replies = {}, False, False

    async def get(self, name):
        return self.objects.get(name)

    async def put(self, name, content, *, replaces=False):
        if is_stored := not self.is_down and (replaces or name not in self.objects):
            self.objects[name] = content
        if self.is_down or (self.loses_replies and is_stored):
            raise NotAccepted("No space left.")
        return is_stored

    async def names(self, prefix):
        prefix = prefix and f"{prefix}/"
        return sorted({each.removeprefix(prefix).split("/")[0] for each in self.objects if each.startswith(prefix)})

    async def delete(self, names):
        for name in names:
            self.objects.pop(name, None)

    async def keeps_deleted(self, _):
        return False


def now():
    return 1_700_000_000 * 10**9 + round(asyncio.get_running_loop().time() * 1e6) * 1_000


@asynccontextmanager
async def archived(bucket, engine=None, *, service=TOWN, key=None, keep_s=86_400, held=10**9, skew_s=0, folder=None):
    archiver, engine = Archiver("unused", timedelta(seconds=keep_s), key), engine or MemoryEngine()
    archiver.bucket, archiver.hold.bytes_max = bucket, held
    if folder:
        await archiver.check([service.name], folder)
    bounds = Bounds(log_hold=archiver.hold, snapshot_log_bytes=500)
    async with (
        open_node(service, engine, check=False, bounds=bounds, clock_ns=lambda: now() + skew_s * 10**9) as node,
        archiver.running({node.name: node}, engine) as archiving,
    ):
        await archiving.flush()
        yield node


async def restored(bucket, at_ns=None, *, key=None, timeline=None, folder=None):
    recovery = await plan_recovery(await ArchiveStore.open(bucket, key), io.BytesIO(), at_ns=at_ns, timeline=timeline)
    await restore(recovery.frames(), engine := MemoryEngine(), on_part=lambda _: None, folder=folder)
    return engine


async def purses(bucket, at_ns=None, **options):
    async with open_node(TOWN, await restored(bucket, at_ns, **options), check=False, clock_ns=now) as node:
        await passed(1)
        return Counter({each: (await node.get(each)).value or 0 for each in PURSES})


async def fill(node, count, *, every_s=0.13, purse="a"):
    """Return the time after each of some writes."""
    times = []
    for _ in range(count):
        await passed(every_s)
        await node.call(Fill(purse, 1))
        times.append(now())
    return times


async def audited(bucket):
    return [await audit_timeline(each) for each in await (await ArchiveStore.open(bucket, None)).timelines()]


def scenario(body):
    return lambda: run_virtual(body(Bucket()))


@scenario
async def test_each_moment_is_restored_exactly_also_from_an_outage_with_a_restart(bucket):
    async with archived(bucket, engine := MemoryEngine()) as node:
        times = await fill(node, 10)
        bucket.loses_replies = True
        times += await fill(node, 10)
        bucket.is_down = True
        times += await fill(node, 30, every_s=1)
        assert health_of(node).archive_lag_s > 29
        [entry] = health_of(node).attention
        assert (entry.kind, entry.problem, entry.reason) == ("archive", "The archive is behind.", "No space left.")
    async with archived(bucket, engine) as node:
        times += await fill(node, 30)
        bucket.is_down = bucket.loses_replies = False
        await passed(3)
        assert health_of(node).archive_lag_s < 1
    for count in range(0, 80, 3):
        assert [(await purses(bucket, times[count] + ns))["a"] for ns in (-1, 0)] == [count, count + 1]
    assert len(await audited(bucket)) == 1
    for outside in (1, now()):
        with pytest.raises(Rejected, match=r"can't restore .* timeline 1 has 2023"):
            await restored(bucket, outside)


@scenario
async def test_no_money_appears_or_vanishes_although_clocks_differ_and_the_writer_changes(bucket):
    shared, times = SharedMemory(), []
    async with AsyncExitStack() as stack:
        nodes = [await stack.enter_async_context(archived(bucket, shared.engine(), skew_s=s)) for s in (0, 1)]
        for purse in PURSES:
            await nodes[0].call(Fill(purse, 100))
        await nodes[0].cluster.move("town/1", "member-2")
        await passed(3)
        for number in range(40):
            await nodes[0].call(Pay(PURSES[number % 5], PURSES[number * 7 % 6], number % 7))
            times.append(now())
            await passed(0.21)
            if number % 15 == 14:
                await nodes[0].cluster.move("town/0", "member-2" if nodes[0].partitions[0].leads else "member-1")
        await passed(5)
        assert all(health_of(each).archive_lag_s < 3 for each in nodes)
        last = Counter({each: (await nodes[0].get(each)).value for each in PURSES})
    states = [await purses(bucket, each) for each in times]
    assert {each.total() for each in states} == {600}
    assert len({str(each) for each in states}) > 8
    assert (await purses(bucket), len(await audited(bucket))) == (last, 1)


@scenario
async def test_beyond_the_bound_there_is_a_gap_that_no_restore_enters(bucket):
    async with archived(bucket, held=1_000) as node:
        [before] = await fill(node, 1)
        await passed(1)
        bucket.is_down = True
        times = await fill(node, 60)
        bucket.is_down = False
    assert [each.cause for each in await audited(bucket)] == ["new", "gap"]
    assert [(await purses(bucket, at))["a"] for at in (before, None)] == [1, 61]
    with pytest.raises(Rejected, match=r"timeline 1 has .*; timeline 2 has"):
        await restored(bucket, times[30])


@pytest.mark.parametrize(("is_latest", "keep_s"), [(False, 86_400), (True, 86_400), (True, 2)])
def test_a_restored_copy_that_writes_to_the_same_place_damages_nothing(is_latest, keep_s):
    async def body(bucket):
        async with archived(bucket) as original:
            times = await fill(original, 5)
            await passed(1)
            async with archived(
                bucket, await restored(bucket, None if is_latest else times[1]), keep_s=keep_s
            ) as copy:
                await asyncio.gather(fill(original, 10, every_s=1), fill(copy, 10, every_s=1, purse="b"))
        with pytest.raises(Rejected, match="Choose one with --timeline"):
            await restored(bucket)
        assert await purses(bucket, times[3]) == Counter(a=4)
        ends = sorted([await purses(bucket, timeline=each) for each in (1, 2)], key=lambda each: each["b"])
        assert ends == [Counter(a=15), Counter(a=5 if is_latest else 2, b=10)]

    run_virtual(body(Bucket()))


@pytest.mark.parametrize("is_latest", [False, True])
@pytest.mark.parametrize("writes", [0, 5])
@pytest.mark.parametrize("survivor", ["original", "copy"])
def test_a_trial_copy_is_reported_and_never_restored_as_the_latest_state(is_latest, writes, survivor):
    async def body(bucket):
        views = {"original": Bucket(), "copy": Bucket()}
        for view in views.values():
            view.objects = bucket.objects
        async with archived(views["original"]) as original:
            times = await fill(original, 5)
            await passed(3)
            async with archived(views["copy"], await restored(bucket, None if is_latest else times[1])) as copy:
                await fill(original, writes)
                await fill(copy, 2, every_s=5, purse="b")
                for node in (original, copy):
                    assert "Another deployment writes" in str(health_of(node).warnings)
                views["copy" if survivor == "original" else "original"].is_down = True
                await passed(200)
                assert not health_of(original if survivor == "original" else copy).warnings
        if survivor == "original":
            assert await purses(bucket) == Counter(a=5 + writes)
            return
        for at_ns in (None, now() - 100 * 10**9):
            with pytest.raises(Rejected, match="may be a trial copy"):
                await restored(bucket, at_ns)

    run_virtual(body(Bucket()))


@scenario
async def test_a_copy_that_replaces_a_lost_node_is_the_latest_state(bucket):
    async with archived(bucket) as node:
        times = await fill(node, 5)
    await passed(1)
    async with archived(bucket, await restored(bucket, times[1])) as node:
        await fill(node, 1, every_s=10, purse="b")
        assert not health_of(node).warnings
    assert await purses(bucket) == Counter(a=2, b=1)


@pytest.mark.parametrize("is_latest", [False, True])
def test_data_that_a_restore_has_replaced_warns_until_its_next_start(is_latest, tmp_path, caplog):
    async def body(bucket):
        async with archived(bucket, old := MemoryEngine(), folder=tmp_path) as node:
            times = await fill(node, 5)
        await passed(1)
        async with archived(bucket, await restored(bucket, None if is_latest else times[1])) as node:
            await fill(node, 1, every_s=3)
        assert "may have replaced" not in caplog.text
        for expected in ["replaced"], []:
            async with archived(bucket, old, folder=tmp_path) as node:
                await passed(100)
                assert [each.subject for each in health_of(node).attention] == expected
        assert caplog.text.count("may have replaced") == 1

    run_virtual(body(Bucket()))


@scenario
async def test_a_finished_drill_beside_the_original_is_no_replacement(bucket):
    async with archived(bucket, engine := MemoryEngine()) as node:
        times = await fill(node, 5, every_s=1)
        async with archived(bucket, await restored(bucket, times[1])):
            await passed(5)
    async with archived(bucket, engine) as node:
        assert not health_of(node).warnings


@scenario
async def test_all_nodes_report_failed_pruning_until_it_works(bucket):
    async def deny(names):
        if names:
            raise NotAccepted("Try later.")

    shared, bucket.delete = SharedMemory(), deny
    async with AsyncExitStack() as stack:
        nodes = [await stack.enter_async_context(archived(bucket, shared.engine(), keep_s=4)) for _ in range(2)]
        await fill(nodes[0], 12, every_s=1)
        assert all("keeps expired and purged data. Try later." in str(health_of(each).warnings) for each in nodes)
        assert [(each.kind, each.subject) for each in health_of(nodes[0]).attention] == [("archive", "pruning")]
        del bucket.delete
        await passed(4)
        assert not any("archive" in str(health_of(each).warnings) for each in nodes)


@scenario
async def test_another_app_an_empty_start_and_a_wrong_key_change_nothing(bucket):
    async with archived(bucket, key=KEY) as node:
        await fill(node, 1)
    before = dict(bucket.objects)
    for options, message in (
        ({"key": KEY, "service": COUNTERS}, "archive of town, not of counters"),
        ({"key": KEY}, "this node began empty"),
        ({"key": KEY[::-1]}, "another data.key"),
        ({}, "is encrypted"),
    ):
        with pytest.raises(Rejected, match=message):
            await archived(bucket, **options).__aenter__()
    assert bucket.objects == before


@scenario
async def test_a_running_node_fills_an_emptied_archive_again(bucket):
    async with archived(bucket) as node:
        await fill(node, 10)
        bucket.objects.clear()
        await fill(node, 10, every_s=15)
    assert (await purses(bucket))["a"] == 20


@scenario
async def test_each_missing_or_damaged_object_is_named(bucket):
    async with archived(bucket) as node:
        await fill(node, 10)
    whole = bucket.objects
    # The first two steps are from before the base.
    names = [each for each in whole if each.startswith("timelines") and not each.endswith(("steps/0/0", "steps/0/1"))]
    for name, other in zip(names, [*names[1:], names[0]], strict=True):
        for content in (None, b"", whole[name][:-1], whole[other]):
            bucket.objects = {**whole, name: content}
            with pytest.raises(Damaged, match=f"{name} is {'missing' if content is None else 'damaged'}"):
                await restored(bucket)
            [timeline] = await audited(bucket)
            assert name in timeline.damages[0]
            for _, until_ns in timeline.restorable_ns:
                await restored(bucket, until_ns)


@scenario
async def test_the_archive_stops_growing_and_keeps_the_whole_period(bucket):
    async with archived(bucket, keep_s=20) as node:
        times = await fill(node, 200, every_s=1)
    assert len(bucket.objects) < 80
    [timeline] = await audited(bucket)
    assert (len(timeline.restorable_ns), timeline.damages) == (1, [])
    assert (await purses(bucket, times[-21]))["a"] == 180
    async with archived(bucket, await restored(bucket, times[-5]), keep_s=20):
        await passed(60)
    assert await bucket.names("timelines") == ["2"]


@scenario
async def test_a_clock_that_is_far_ahead_prunes_nothing_before_its_time(bucket):
    async with archived(bucket, engine := MemoryEngine(), keep_s=100) as node:
        times = await fill(node, 12, every_s=10)
    async with archived(bucket, engine, keep_s=100, skew_s=365 * 86_400) as node:
        await passed(30)
        assert (await purses(bucket, times[6]))["a"] == 7
        await fill(node, 15, every_s=10)
    with pytest.raises(Rejected, match="can't restore"):
        await restored(bucket, times[6])


def test_a_restore_has_a_blob_whose_reference_ended_before_its_step_was_written(tmp_path):
    async def body(bucket):
        blobs, refs = FileBlobs(tmp_path / "own"), {}

        async def referenced():
            return refs

        async def content():
            yield b"short-lived"

        service = extend(TOWN, BACKUP_BLOBS.to(lambda _: nullcontext(BackupBlobs(blobs, referenced))))
        async with archived(bucket, service=service) as node:
            bucket.is_down = True
            refs["only while a is 1"] = await blobs.put(content())
            [time_ns] = await fill(node, 1)
            await fill(node, 1, every_s=0.6)
            refs.clear()
            bucket.is_down = False
        has_reference = (await purses(bucket, time_ns, folder=tmp_path))["a"] == 1
        assert has_reference == (tmp_path / "blobs").exists()

    asyncio.run(body(Bucket()))


@scenario
async def test_a_service_that_starts_late_is_not_taken_for_other_data_at_the_next_start(bucket):
    engine = MemoryEngine()
    log = (await engine.open("village", 0)).log

    async def slow_append(payload, append=log.append):
        await passed(0.5)
        return await append(payload)

    log.append = slow_append
    for _ in range(2):
        archiver = Archiver("unused", None, None)
        archiver.bucket = bucket
        services, bounds = [TOWN, replace(TOWN, name="village")], Bounds(log_hold=archiver.hold)
        async with open_nodes(services, engine, check=False, bounds=bounds, clock_ns=now) as nodes:
            await fill(nodes["town"], 1)
            assert await log.last() > 0
            async with archiver.running(nodes, engine):
                await passed(5)
    assert all((await ArchiveStore.open(bucket, None)).identity.origins.values())


@scenario
async def test_the_original_of_an_archived_copy_is_not_simply_called_empty(bucket):
    async with archived(other := Bucket(), engine := MemoryEngine()):
        await passed(2)
    async with archived(bucket, await restored(other)):
        pass
    archiver = Archiver("unused", None, None)
    archiver.bucket = bucket
    async with open_node(TOWN, engine, check=False, clock_ns=now) as node:
        await fill(node, 1)
        with pytest.raises(Rejected, match="from before a restore or split"):
            await archiver.running({node.name: node}, engine).__aenter__()


@scenario
async def test_a_service_that_a_deploy_adds_is_restored(bucket):
    async with archived(bucket, engine := MemoryEngine()):
        pass
    both = extend(TOWN, companions=[Companion(replace(TOWN, name="city"))])
    async with archived(bucket, engine, service=both) as node:
        await fill(node.companions["city"], 2)
    async with open_node(both, await restored(bucket), check=False) as node:
        assert (await node.companions["city"].get("a")).value == 2


def test_blobs_and_long_runs_of_records_are_stored_once(tmp_path):
    async def body(bucket):
        blobs, refs = FileBlobs(tmp_path / "own"), {}

        async def referenced():
            return refs

        async def content(size):
            yield bytes(size)

        service = extend(TOWN, BACKUP_BLOBS.to(lambda _: nullcontext(BackupBlobs(blobs, referenced))))
        engine = MemoryEngine()
        for size in (0, 5_000_000, 7):
            async with archived(bucket, engine, service=service) as node:
                refs[size] = await blobs.put(content(size))
                await fill(node, size // 50_000 + 1, every_s=0, purse="x" * 50_000)
                await fill(node, 1)
        assert (await purses(bucket, folder=tmp_path))["a"] == 3
        for size, ref in refs.items():
            with await FileBlobs(tmp_path / "blobs").open(ref) as reader:
                assert await reader.read(0, size) == bytes(size)
            assert sum(each.endswith(f"{ref.address[:32]}-0") for each in bucket.objects) == 1

    asyncio.run(body(Bucket()))


@pytest.mark.parametrize(("name", "key"), [("plain", None), ("encrypted", KEY)], ids=["plain", "encrypted"])
def test_a_stored_archive_of_format_1_is_restored(name, key):
    bucket = Bucket()
    with tarfile.open(SAMPLE) as sample:
        bucket.objects = {each.name.removeprefix(f"{name}/"): sample.extractfile(each).read() for each in sample}
    assert run_virtual(purses(bucket, key=key)) == Counter(a=3, b=2)
    assert run_virtual(purses(bucket, 1_700_000_002_500_000_000, key=key)) == Counter(a=2)


def test_a_stored_archive_tells_how_long_its_cuts_took():
    async def plan():
        return await plan_recovery(await ArchiveStore.open(bucket, None), io.BytesIO())

    bucket = Bucket()
    with tarfile.open(SAMPLE.with_name("format-1-slow-cuts.tar.xz")) as sample:
        bucket.objects = {each.name: sample.extractfile(each).read() for each in sample}
    recovery = run_virtual(plan())
    assert recovery.head.time_ns - recovery.complete_ns == pytest.approx(0.4e9, rel=0.05)
    assert run_virtual(purses(bucket)) == Counter(a=3)


@scenario
async def test_a_restore_has_all_writes_before_its_reported_time_although_cuts_are_slow(bucket):
    async with archived(bucket, SharedMemory().engine()) as node:
        cut = node.cluster.cut

        async def slow_cut(**options):
            reached = await cut(**options)
            await passed(0.4)
            return reached

        node.cluster.cut = slow_cut
        times = await fill(node, 30)
        bucket.is_down = True
    has_late_head = False
    for at_ns in None, *times[10:20]:
        recovery = await plan_recovery(await ArchiveStore.open(bucket, None), io.BytesIO(), at_ns=at_ns)
        complete_ns = recovery.complete_ns
        writes = (await purses(bucket, at_ns))["a"]
        assert writes >= sum(each < complete_ns for each in times)
        has_late_head |= writes < sum(each < recovery.head.time_ns for each in times)
        assert 0 <= recovery.head.time_ns - complete_ns < 0.5e9
    assert has_late_head


@scenario
async def test_a_cut_from_a_deposed_leader_is_complete_only_until_its_successor(bucket):
    shared = SharedMemory()
    async with archived(bucket, shared.engine(), service=town(1)) as first:
        await fill(first, 1)
        async with open_node(town(1), shared.engine(), check=False, clock_ns=now) as second:
            await passed(1)
            stale = await first.cluster.cut(pauses=False)

            async def stale_cut(**_):
                return stale

            first.cluster.cut, true_cut = stale_cut, first.cluster.cut
            with pytest.MonkeyPatch.context() as patch:
                patch.setattr("ropewalk.runtime.archive.archiver.Archiving.leads", True)
                patch.setattr("ropewalk.runtime.archive.limits.ARCHIVE_IDLE_STEP_S", 0)
                deposed_ns = now()
                await first.cluster.move("town/0", "member-2")
                [written_ns] = await fill(second, 1)
                await passed(2)
                first.cluster.cut = true_cut
                await passed(2)
    store = await ArchiveStore.open(bucket, None)
    recovery = await plan_recovery(store, io.BytesIO(), at_ns=written_ns + 10**9)
    assert recovery.head.partitions["town/0"].reached.position == stale["town/0"].position
    assert deposed_ns <= recovery.complete_ns < written_ns
