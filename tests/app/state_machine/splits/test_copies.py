"""Backups, archives, mirrors, exports and purges are right at every moment of a split, and after it."""

import asyncio
import io
import json
import time
from contextlib import asynccontextmanager
from itertools import groupby

import pytest
from msgspec.structs import replace

from ropewalk.app.data_tools.exports.copies import open_copy
from ropewalk.app.data_tools.exports.export import tables_of
from ropewalk.app.data_tools.exports.rehearsal import rehearse
from ropewalk.app.database.transactions.link_gate import LinkLease, stored_gate
from ropewalk.app.state_machine.machine import AppMachine
from ropewalk.cli.data.restored_work import mark_restored_apps, pending_work
from ropewalk.coordination.jobs.messages import SplitQueue
from ropewalk.core.codec import encode_message
from ropewalk.core.consistent_cut import check_cut, reached
from ropewalk.core.machine import NO_ID, Request
from ropewalk.errors import Damaged, NotAccepted, OutcomeUnknown
from ropewalk.runtime.archive.recovery import plan_recovery
from ropewalk.runtime.archive.store import ArchiveStore
from ropewalk.runtime.backups.backup import Backup, open_backup, open_step
from ropewalk.runtime.backups.restore import restore
from ropewalk.runtime.cluster.backup_sources import StoredPart
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.storage.transfer.buckets import FolderBucket
from tests.app.data_tools.test_export import run
from tests.app.state_machine.spanning_commands import club
from tests.app.state_machine.spanning_commands.club import NAMES, TOTAL
from tests.app.state_machine.spanning_commands.test_copies import advance
from tests.app.state_machine.spanning_commands.test_split import CLUB, at_rest, succeed
from tests.support.splitting import begin_split, split, wait_for_split
from tests.support.waiting import until


@asynccontextmanager
async def cuts_of_splits(*counts, before=None):
    """Split the app under load. Yield its node, a backup from before, and each cut with its topologies."""
    cuts = []

    def note():
        for each in node.local_replicas:
            if note not in each.replica.after_apply:
                each.replica.after_apply.append(note)
        cut = {log: reached(each.partition) for log, each in node.cluster.partitions.items()}
        cuts.append((cut, [each.partition.topology for each in node.local_replicas]))

    async with club.with_different_prefixes("memory:") as node, asyncio.timeout(150):
        async with club.under_load(), open_backup(node) as first:
            if before is not None:
                await before(node)
            note()
            for count in counts:
                await split(node, partitions=count)
            for name in NAMES:
                await club.pay.using(deadline_s=60).call(name, NAMES[0], 1)
        await at_rest(node)
        yield node, first.head, list(cuts)


async def backups_of_each_stage():
    """Return a backup for each combination of the partitions' topologies in a split from two to four."""
    backups = []
    async with cuts_of_splits(4) as (node, first, cuts):
        for _, same in groupby(cuts, key=lambda each: each[1]):
            cut, topologies = next(same)
            async with open_step(node, {}, through=cut) as step:
                parts = {
                    log: replace(at, base=first.partitions.get(log, at).base)
                    for log, at in step.head.partitions.items()
                }
            replicas = node.cluster.partitions
            sources = {
                log: StoredPart(log, replicas[log].replica.storage, is_step=not at.base) for log, at in parts.items()
            }
            backups.append(
                ([each async for each in Backup(replace(first, partitions=parts), sources).frames()], topologies)
            )
    assert any(len({each.partitioning for each in topologies}) > 1 for _, topologies in backups)
    return [frames for frames, _ in backups]


async def finished(engine):
    """Run restored data until no split is left, and return its number of partitions and its balances."""
    async with club.app.open(engine) as node:
        await until(lambda: not any(each.partition.topology.is_splitting for each in node.local_replicas))
        ranking, *_, count = await club.report.using(deadline_s=60).call(NAMES[0])
        assert (sum(balance for _, balance in ranking), len(ranking), count) == (TOTAL, len(NAMES), len(NAMES))
        return len(node.partitions), dict(ranking)


def test_a_backup_of_any_stage_exports_the_rows_that_it_restores_and_the_split_ends():
    async def stream(frames):
        for frame in frames:
            yield frame

    async def main():
        for frames in await backups_of_each_stage():
            async with open_copy(iter(frames)) as copy:
                _, members = ([*map(json.loads, each.rows())] for each in tables_of(copy, None))
                assert rehearse(copy, club.app.code, partitions=2).problems == []
            await restore(stream(frames), engine := MemoryEngine(), on_part=lambda _: None)
            count, balances = await finished(engine)
            assert sorted((each["id"], each["balance"]) for each in members) == sorted(balances.items())
            assert count == (frames[0].partitions["club/0"].reached.logs or 2)
        with pytest.raises(Damaged, match="a split has added club/3, which is missing"):
            check_cut({log: at.reached for log, at in frames[0].partitions.items() if log != "club/3"})

    asyncio.run(main())


def test_a_restore_of_any_stage_stops_the_commands_of_a_moved_table_in_all_partitions(monkeypatch):
    monkeypatch.setattr("ropewalk.cli.data.restored_work._has_moved_table", lambda _: True)
    # As with a link that is always current, each partition stores an open gate.
    lease = LinkLease()
    lease.renew(2**62, 0)
    monkeypatch.setattr(lease, "begin_term", lambda: None)
    monkeypatch.setattr(AppMachine, "link_lease", lease)

    async def stream(frames):
        for frame in frames:
            yield frame

    async def main():
        for frames in await backups_of_each_stage():
            await restore(stream(frames), engine := MemoryEngine(), on_part=lambda _: None)
            await mark_restored_apps(engine, frames[0], await pending_work(engine, frames[0], pauses=False))
            async with club.app.open(engine) as node:
                await until(lambda: not any(each.partition.topology.is_splitting for each in node.local_replicas))
                assert all(stored_gate(each.partition.machine.store).is_outdated for each in node.local_replicas)

    asyncio.run(main())


def test_a_mirror_follows_two_splits_without_copying_again(tmp_path):
    def interrupt(activity, *_):
        if activity == "Copying Member":
            raise InterruptedError

    async def begin(node):
        with pytest.raises(InterruptedError):
            await advance(node, tmp_path / "resumed", on_progress=interrupt)
        for name in "stepwise", "at once":
            await advance(node, tmp_path / name)

    async def main():
        async with cuts_of_splits(3, 6, before=begin) as (node, _, cuts):
            for cut, _ in cuts[:: len(cuts) // 100 + 1]:
                await advance(node, tmp_path / "stepwise", cut, on_news=news.append)
            rows, _ = await advance(node, tmp_path / "new")
            for name in "stepwise", "at once", "resumed":
                assert (await advance(node, tmp_path / name, on_news=news.append))[0] == rows

    news = []
    asyncio.run(main())
    assert news == ["Resuming the copy."]


def test_an_archive_keeps_its_timeline_and_restores_any_time_of_a_split(tmp_path):
    async def main():
        async with club.app.open("memory:", archive=tmp_path) as node, club.under_load():
            await until(lambda: any(tmp_path.glob("timelines/1/bases/[0-9]*")))
            began_ns = time.time_ns()
            await split(node, partitions=3)
            step_ns = (time.time_ns() - began_ns) // 8
        store, counts = await ArchiveStore.open(FolderBucket(tmp_path), None), []
        assert len(await store.timelines()) == 1
        for at_ns in *range(began_ns, began_ns + 9 * step_ns, step_ns), None:
            recovery = await plan_recovery(store, io.BytesIO(), at_ns=at_ns)
            await restore(recovery.frames(), engine := MemoryEngine(), on_part=lambda _: None)
            counts.append((await finished(engine))[0])
        assert (counts[0], counts[-1], counts) == (1, 3, sorted(counts))

    asyncio.run(main())


def test_a_purge_fails_during_a_split_and_erases_all_copies_after_it(tmp_path, monkeypatch):
    def files():
        return [each for each in tmp_path.rglob("*") if each.is_file() and b"forget-me" in each.read_bytes()]

    async def main():
        async with club.app.open(f"sqlite:{tmp_path}") as node:
            for name in NAMES:
                await club.join.using(deadline_s=60).call(f"forget-me {name}")
            await begin_split(node, partitions=3)
            with pytest.raises(NotAccepted, match="club is being split"):
                await node.cluster.purger.purge(before_ns=None)
            unreachable.clear()
            await wait_for_split(node)
            node.cluster.purger.hooks_during.append(lambda: split(node, partitions=4))
            with pytest.raises(OutcomeUnknown, match="just been split into 4"):
                await node.cluster.purger.purge(before_ns=None)
            node.cluster.purger.hooks_during.pop()
            for name in NAMES:
                await club.leave.using(deadline_s=60).call("", f"forget-me {name}")
            assert files()
            await node.cluster.purger.purge(before_ns=None)
            assert files() == []

    club.delay_mail(monkeypatch, unreachable=(unreachable := {"club/2"}))
    asyncio.run(main())


def test_the_split_of_a_queue_stops_purges_and_a_restore_pauses_the_queue_at_each_stage(monkeypatch):
    async def check_restore(node):
        async with open_backup(node) as backup:
            head = await restore(backup.frames(), engine := MemoryEngine(), on_part=lambda _: None)
        work = await pending_work(engine, head, pauses=True)
        assert [each.waiting for each in work.jobs if each.queue == "greet"] == [1]
        again = await pending_work(engine, head, pauses=False)
        assert (again.jobs, again.unknown) == ([], [])

    async def main():
        async with club.app.open("memory:", work=False) as node, asyncio.timeout(120):
            await club.greet.using(deadline_s=60).start("ada")
            queues = node.companions["club-jobs"]
            unreachable.add("club-jobs/0")
            await queues.submit([Request(NO_ID, encode_message(SplitQueue("greet")))], deadline_s=60)
            first = queues.replicas[0].partition
            await until(lambda: first.mailbox.settled("club-jobs/1"))
            for held in {"club-jobs/1"}, set():
                await check_restore(node)
                with pytest.raises(NotAccepted, match="club-jobs is being split"):
                    await node.cluster.purger.purge(before_ns=None)
                unreachable.clear()
                unreachable.update(held)
                await until(lambda: not first.topology.is_splitting)
            await until(lambda: not queues.replicas[1].partition.topology.is_splitting)
            await check_restore(node)
            assert "club-jobs/1" in [each.partition for each in await node.cluster.purger.purge(before_ns=None)]

    club.delay_mail(monkeypatch, unreachable=(unreachable := set()))
    asyncio.run(main())


def test_offline_commands_on_data_that_has_grown(tmp_path):
    async def main():
        async with club.app.open(f"sqlite:{data}") as node, club.under_load():
            await split(node, partitions=3)
            async with open_backup(node) as backup:
                file.write_bytes(b"".join([each async for each in backup.pieces()]))

    data, file, engine = tmp_path / "data", tmp_path / "backup", f"sqlite:{tmp_path}/restored"
    asyncio.run(main())
    for words in ("split", CLUB, "--folder", data), ("restore", file, CLUB, "--engine", engine):
        refused = run(*words, "--partitions", 6)
        assert (refused.exit_code, "ropewalk split --url" in refused.output) == (1, True)
    assert sorted(tmp_path.iterdir()) == [file, data]
    assert "club (3 partitions)" in run("restore", file, "--engine", engine).output
    assert asyncio.run(finished(engine))[0] == 3
    succeed("audit", data)
