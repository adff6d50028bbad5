"""Data that is older than its archive is held, and data that has only crashed, joined or lost its archive is not."""

import asyncio
import copy
from contextlib import AsyncExitStack, asynccontextmanager

import msgspec
import pytest

from ropewalk import open_node
from ropewalk.errors import NotAccepted, Rejected
from ropewalk.runtime.archive.archiver import Archiver
from ropewalk.runtime.archive.layout import Step
from ropewalk.runtime.partition.calls import Bounds
from ropewalk.storage.local.identity import Hold, read_record, resume_all, update_record
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.storage.local.shared_memory import SharedMemory
from ropewalk.storage.ports.checkpoint_archive import StorageFull
from ropewalk.testing.virtual_time import run_virtual
from tests.runtime.archive.test_archive import TOWN, Bucket, fill, now, purses, restored, scenario
from tests.runtime.replicas.test_replicas import passed

STEP = (
    b"\x84\xa4head\x96\xa4Head\x01\xa60.11.0\x07\xa4town\x80\xa5cause\xa3new\xa7keep_ns\x08"
    b"\xa5stamp\xcf\x17\x97\x9c\xfe6*\x00\x00"
)
"""A stored sample."""


def archiver_of(bucket, *, accepts_loss=False):
    archiver = Archiver("unused", None, None)
    archiver.bucket, archiver.accepts_loss = bucket, accepts_loss
    return archiver


@asynccontextmanager
async def started(bucket, engine, *, exits=None, skew_s=0, **options):
    archiver, exits = archiver_of(bucket, **options), [] if exits is None else exits
    await archiver.check_start(engine)
    bounds = Bounds(log_hold=archiver.hold)
    async with (
        open_node(TOWN, engine, check=False, bounds=bounds, clock_ns=lambda: now() + skew_s * 10**9) as node,
        archiver.running({node.name: node}, engine, on_replaced=exits.append),
    ):
        await passed(1)
        yield node


async def would_be_held(bucket, engine):
    await archiver_of(bucket).check_start(engine := copy.deepcopy(engine))
    return (await read_record(engine.identity_register)).services[TOWN.name].hold is not None


async def with_snapshot(bucket, *, writes=2):
    """Return an engine, and a snapshot of it from before its last run."""
    async with started(bucket, engine := MemoryEngine()) as node:
        await fill(node, 1)
    snapshot = copy.deepcopy(engine)
    async with started(bucket, engine) as node:
        await fill(node, writes)
    return engine, snapshot


def test_the_stored_step_has_its_stamp():
    assert msgspec.msgpack.decode(STEP, type=Step).stamp == 1_700_000_000 * 10**9


@scenario
async def test_a_snapshot_is_held_and_writes_nothing_until_it_is_resumed(bucket):
    engine, snapshot = await with_snapshot(bucket)
    before = dict(bucket.objects)
    async with started(bucket, snapshot) as node:
        assert "older than its archive" in next(node.cluster.hold.findings()).text
        with pytest.raises(NotAccepted, match="held"):
            await fill(node, 1)
        assert (bucket.objects, await would_be_held(bucket, engine)) == (before, False)
        assert await node.cluster.hold.resume()
        await fill(node, 1, purse="b")
    assert not await would_be_held(bucket, snapshot)
    with pytest.raises(Rejected, match="was replaced"):
        await would_be_held(bucket, engine)


@scenario
async def test_a_snapshot_of_an_idle_node_is_held_after_a_minute(bucket):
    async with started(bucket, engine := MemoryEngine()):
        await passed(5)
        snapshot = copy.deepcopy(engine)
        assert not await would_be_held(bucket, snapshot)
        await passed(61)
        assert await would_be_held(bucket, snapshot)


@pytest.mark.parametrize("fault", ["", "is_down", "loses_replies", "is_full", "clock"])
def test_a_crash_at_any_moment_of_an_upload_holds_nothing(fault):
    async def body(bucket):
        engine, crashes, is_full = MemoryEngine(), [], False

        def crash():
            crashes.append((dict(bucket.objects), engine.identity_register._content))

        async def put(*given, put=bucket.put, **options):
            try:
                return await put(*given, **options)
            finally:
                crash()

        async def swap(old, new, swap=engine.identity_register.swap):
            if is_full:
                raise StorageFull("No space left.")
            is_stored = await swap(old, new)
            crash()
            return is_stored

        bucket.put, engine.identity_register.swap = put, swap
        for skew_s in (7_200 if fault == "clock" else 0), 0:
            async with started(bucket, engine, skew_s=skew_s) as node:
                for is_faulty in False, True, False:
                    setattr(bucket, fault, is_faulty)
                    is_full = is_faulty and fault == "is_full"
                    await fill(node, 3, every_s=0.6)
                await passed(2)
        assert len(crashes) > 20
        for objects, content in crashes:
            found, restarted = Bucket(), MemoryEngine()
            found.objects, restarted.identity_register._content = objects, content
            assert not await would_be_held(found, restarted)

    run_virtual(body(Bucket()))


@scenario
async def test_a_node_that_joins_a_busy_cluster_is_not_held_however_slowly_it_reads(bucket):
    async def slow_get(name):
        await passed(0.6)
        return bucket.objects.get(name)

    shared, slow = SharedMemory(), Bucket()
    slow.objects, slow.get = bucket.objects, slow_get
    async with AsyncExitStack() as stack:
        first = await stack.enter_async_context(started(bucket, engine := shared.engine()))
        load = (await stack.enter_async_context(asyncio.TaskGroup())).create_task(fill(first, 150))
        nodes = [await stack.enter_async_context(started(slow, shared.engine()))]
        await load
        await passed(2)
        # A node of 0.10.0 rewrites the record without the stamps.
        await update_record(
            engine.identity_register,
            lambda record: record.changing(record.services, lambda each: msgspec.structs.replace(each, stamp=0)),
        )
        nodes.append(await stack.enter_async_context(started(bucket, shared.engine())))
        assert [each.cluster.hold.is_held for each in nodes] == [False, False]


@pytest.mark.parametrize("is_snapshot", [False, True])
def test_a_start_in_an_outage_goes_on_and_compares_before_its_first_upload(is_snapshot):
    async def body(bucket):
        async def unreachable(_):
            raise NotAccepted("No route.")

        engine, exits = (await with_snapshot(bucket))[is_snapshot], []
        bucket.get = unreachable
        async with started(bucket, engine, exits=exits) as node:
            await fill(node, 5)
            del bucket.get
            await passed(5)
        assert (bool(exits), await would_be_held(bucket, engine)) == (is_snapshot, is_snapshot)
        assert (await purses(bucket))["a"] == (3 if is_snapshot else 8)

    run_virtual(body(Bucket()))


@scenario
async def test_a_loss_that_was_accepted_holds_no_later_start(bucket):
    _, standby = await with_snapshot(bucket)
    await archiver_of(bucket, accepts_loss=True).check_start(standby)
    assert not await would_be_held(bucket, standby)


@scenario
async def test_the_original_outlasts_a_clone_that_was_as_new_as_the_archive(bucket):
    async with started(bucket, engine := MemoryEngine(), exits=(exits := [])):
        await passed(5)
        async with started(bucket, clone := copy.deepcopy(engine)) as node:
            await fill(node, 50)
        await passed(61)
    assert (exits, await would_be_held(bucket, engine), await would_be_held(bucket, clone)) == ([], False, True)


async def held_restore(bucket):
    engine = await restored(bucket)
    await update_record(
        engine.identity_register,
        lambda record: record.changing(record.services, lambda each: each.held(Hold("restored", 1))),
    )
    return engine


@scenario
async def test_a_copy_is_not_resumed_beside_its_idle_original_unless_it_is_forced(bucket):
    async with started(bucket, MemoryEngine(), exits=(exits := [])):
        await passed(5)
        await resume_all((laptop := await held_restore(bucket)).identity_register)
        async with started(bucket, laptop) as node:
            for _ in range(2):
                with pytest.raises(Rejected, match="The original still runs"):
                    await node.cluster.hold.resume()
            await passed(10)
            assert (node.cluster.hold.is_held, exits) == (True, [])
            assert await node.cluster.hold.resume(force=True)
            await passed(5)
            assert exits


@scenario
async def test_a_refused_resumption_does_not_happen_later_by_itself(bucket):
    async with started(bucket, MemoryEngine()):
        await passed(5)
        await resume_all((laptop := await held_restore(bucket)).identity_register)
        async with started(bucket, laptop):
            pass
    async with started(bucket, laptop) as node:
        await passed(30)
        assert await node.cluster.hold.resume()


@scenario
async def test_the_nodes_of_a_resumed_cluster_do_not_take_each_other_for_the_original(bucket):
    shared = SharedMemory()
    async with started(bucket, shared.engine()) as node:
        await fill(node, 1)
    async with open_node(TOWN, shared.engine(), check=False, clock_ns=now, copy=True):
        pass
    async with started(bucket, shared.engine()) as first, started(bucket, shared.engine()) as second:
        assert await first.cluster.hold.resume()
        await fill(first, 20)
        await passed(10)
        assert not second.cluster.hold.is_held
