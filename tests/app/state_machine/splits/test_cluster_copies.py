"""In a cluster, a node that has missed a split leaves out no log, and a log that can't be created stops no backup."""

from contextlib import AsyncExitStack

import pytest

from ropewalk.errors import NotAccepted
from ropewalk.runtime import Placement
from ropewalk.runtime.archive.archiver import Archiver
from ropewalk.runtime.backups.backup import open_backup, open_step
from ropewalk.runtime.backups.restore import restore
from ropewalk.runtime.partition.calls import Bounds
from ropewalk.runtime.service.event_feeds import read_feeds
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.storage.transfer.backup_format import positions_of
from ropewalk.testing.virtual_time import run_virtual
from tests.app.state_machine.spanning_commands.test_count import app
from tests.runtime.archive.test_archive import Bucket, audited, restored
from tests.runtime.cluster.test_growth import in_memory, visit_all
from tests.runtime.cluster.test_placement import cluster
from tests.runtime.replicas.test_replicas import passed
from tests.support.splitting import begin_split, split, wait_for_split


async def backed_up(node):
    async with open_backup(node) as backup:
        await restore(backup.frames(), engine := MemoryEngine(), on_part=lambda _: None)
    return engine


async def after_next_visit(engine):
    async with in_memory(engine) as node:
        await wait_for_split(node)
        return len(node.partitions), await visit_all(node)


@pytest.mark.parametrize("reader", ["backup", "step", "feeds", "verify", "purge"])
def test_a_node_that_has_missed_a_split_leaves_out_no_log(reader):
    async def main():
        async with cluster(4, app.service(), bounds=Bounds(), placement=Placement(replicas=3)) as nodes:
            await nodes[0].cluster.drain("node-3", empty=True)
            await nodes.settle()
            async with open_step(stale := nodes[3], {}) as first:
                since = positions_of(first.head)
            with pytest.MonkeyPatch.context() as patch:
                patch.setattr(stale.topology, "learn", lambda *_: None)
                await split(nodes[0], partitions=3)
                await visit_all(nodes[0])
                await passed(1)
            assert len(stale.partitions) == 1
            if reader == "backup":
                assert await after_next_visit(await backed_up(stale)) == (3, {2})
            elif reader == "step":
                async with open_step(stale, since, list(since)) as step:
                    assert list(step.head.partitions) == ["visits/0", "visits/1", "visits/2"]
            elif reader == "feeds":
                assert len(await read_feeds(stale)) == 3
            elif reader == "verify":
                assert [each.is_equal for each in await stale.cluster.verify()] == [True] * 3
            else:
                with pytest.raises(NotAccepted, match="just been split into 3"):
                    await stale.cluster.purger.purge(before_ns=None)

    run_virtual(main())


def test_backups_and_the_archive_go_on_while_a_new_log_cannot_be_created():
    async def main():
        async with cluster(3, app.service(), bounds=Bounds()) as nodes, AsyncExitStack() as stack:
            bucket, engine_type = Bucket(), type(nodes.engines[0])
            for number, node in nodes.running.items():
                archiver = Archiver("unused", None, None)
                archiver.bucket = bucket
                await stack.enter_async_context(archiver.running({node.name: node}, nodes.engines[number]))

            async def limited(engine, service, partition, open_log=engine_type.open):
                if partition == 2:
                    raise NotAccepted("Too many streams.")
                return await open_log(engine, service, partition)

            with pytest.MonkeyPatch.context() as patch:
                patch.setattr(engine_type, "open", limited)
                await visit_all(nodes[0])
                await begin_split(nodes[0], partitions=4)
                await visit_all(nodes[0])
                await passed(5)
                during = [await backed_up(nodes[1]), await restored(bucket)]
            await wait_for_split(nodes[0])
            await visit_all(nodes[0])
            await passed(5)
        assert [await after_next_visit(each) for each in during] == [(4, {3})] * 2
        assert await after_next_visit(await restored(bucket)) == (4, {4})
        assert [(each.cause, each.damages) for each in await audited(bucket)] == [("new", [])]

    run_virtual(main())
