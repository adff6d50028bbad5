"""A split pauses nothing while it can't end, says why, and can be cancelled until its switch."""

import asyncio
from datetime import timedelta

import pytest

from ropewalk import App
from ropewalk.app.node.split_control.splitter import AppSplitter
from ropewalk.errors import NotAccepted, Rejected
from ropewalk.runtime.backups.backup import open_backup
from ropewalk.runtime.backups.restore import restore
from ropewalk.runtime.service.online_split import SplitRequest, SplitStatus
from ropewalk.storage.local.memory import MemoryEngine
from tests.app.node.background.test_attention import Disks, Row
from tests.app.state_machine.spanning_commands import club
from tests.app.state_machine.spanning_commands.club import NAMES
from tests.app.state_machine.spanning_commands.test_copies import advance
from tests.runtime.cluster.test_placement import virtual
from tests.runtime.partition.test_leader import seconds_pass
from tests.support.splitting import begin_split, split, wait_for_split
from tests.support.waiting import until

app = App("shop")
rows = app.table(Row)


@app.job
async def mail() -> None: ...


@app.command
def sell(id: int) -> int:
    rows.add(Row(id, 0))
    mail.enqueue()
    return len(rows)


@virtual
async def test_a_receiver_that_accepts_nothing_is_named_and_pauses_no_command():
    async with app.open(engine := Disks(), work=False) as node:
        splitter = AppSplitter(app.code, node)
        with pytest.raises(Rejected, match="is not being split"):
            await splitter.cancel(None)
        engine.disk("shop-jobs/0").is_full = True
        await sell.call(1)
        with pytest.raises(NotAccepted, match="has messages for shop-jobs"):
            await splitter.begin(SplitRequest(3), None)
        await begin_split(node, partitions=3)
        for count in range(2, 9):
            await seconds_pass(1)
            assert await sell.using(deadline_s=0.1).call(count) == count
        await seconds_pass(1)
        assert (await splitter.status()).waits_for == ["shop/0 must deliver its messages to shop-jobs/0."]

        engine.disk("shop/2").is_full = True
        assert [await splitter.cancel(None), await splitter.cancel(None)] == [True, False]
        await seconds_pass(1)
        status = await splitter.status()
        assert (status.phase, "shop/2" in status.waits_for[0]) == ("cancelling", True)
        with pytest.raises(Rejected, match="is being cancelled"):
            await splitter.begin(SplitRequest(3), None)
        engine.disk("shop/2").is_full = engine.disk("shop-jobs/0").is_full = False
        await wait_for_split(node, spare=2)
        assert await splitter.status() == SplitStatus("shop", 1, "done", is_cancelled=True)

        await splitter.begin(SplitRequest(2), None)
        await wait_for_split(node, spare=1)
        assert (await splitter.status(), await sell.call(9)) == (SplitStatus("shop", 2, "done"), 9)
        assert not [found for each in node.local_replicas for found in each.partition.machine.findings(0)]


def test_purges_restarts_backups_and_mirrors_work_with_the_spare_partitions(tmp_path, monkeypatch):
    def files():
        return [each for each in data.rglob("*") if each.is_file() and b"forget-me" in each.read_bytes()]

    async def main():
        async with club.app.open(f"sqlite:{data}") as node:
            for name in NAMES:
                await club.join.using(deadline_s=60).call(f"forget-me {name}")
            await advance(node, tmp_path / "old")
            await begin_split(node, partitions=3)
            await until(
                lambda: any(
                    each.partition.machine.store.page(b"t", b"u", limit=1) for each in node.local_replicas[1:]
                )
            )
            await (splitter := AppSplitter(club.app.code, node)).cancel(None)
            unreachable.clear()
            await wait_for_split(node, spare=2)
            await splitter.begin(SplitRequest(2), None)
            await wait_for_split(node, spare=1)
            for name in NAMES:
                await club.leave.using(deadline_s=60).call("", f"forget-me {name}")
                await club.join.using(deadline_s=60).call(name)
            assert (await advance(node, tmp_path / "old"))[0] == (await advance(node, tmp_path / "new"))[0]
        async with club.app.open(f"sqlite:{data}") as node:
            assert files()
            await node.cluster.purge()
            assert files() == []
            report = await club.report.using(deadline_s=60).call(NAMES[0])
            async with open_backup(node) as backup:
                await restore(backup.frames(), engine := MemoryEngine(), on_part=lambda _: None)
        async with club.app.open(engine) as node:
            await split(node, partitions=4)
            assert await club.report.using(deadline_s=60).call(NAMES[0]) == report

    data = tmp_path / "data"
    club.delay_mail(monkeypatch, unreachable=(unreachable := {"club/2"}))
    asyncio.run(main())


@virtual
async def test_the_key_of_a_timer_that_ends_after_a_cancellation_is_free_after_the_next_split():
    timers = App("timers", partitions=2)

    @timers.command(partition_by="home")
    def remind(home: str) -> str:
        return remind.using(after=timedelta(days=1), key=home, replace=False).enqueue(home)

    @timers.command
    def forget(id: str) -> None:
        timers.cancel(id)

    async with timers.open(engine := Disks(), partitions=1) as node:
        ids = [await remind.call(each) for each in NAMES]
        engine.disk("timers/1").is_full = True
        await begin_split(node, partitions=2)
        await seconds_pass(1)
        await (splitter := AppSplitter(timers.code, node)).cancel(None)
        engine.disk("timers/1").is_full = False
        await wait_for_split(node, spare=1)
        for each in ids:
            await forget.call(each)
        await splitter.begin(SplitRequest(2), None)
        await wait_for_split(node)
        assert not {await remind.call(each) for each in NAMES} & {*ids}
