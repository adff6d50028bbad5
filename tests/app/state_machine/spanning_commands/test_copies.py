"""Mirrors, exports and archives have each command whole, and a purge reaches the messages between partitions."""

import asyncio
import json
import time
from contextlib import closing, nullcontext

import pytest

from ropewalk import App
from ropewalk.app.data_tools.exports.copies import open_copy
from ropewalk.app.data_tools.exports.export import tables_of
from ropewalk.app.data_tools.sql.changes import ChangeReader
from ropewalk.app.data_tools.sql.mirror import SqlMirror
from ropewalk.app.data_tools.sql.sqlite import open_sqlite
from ropewalk.app.database.store.keys import encode_key
from ropewalk.core.consistent_cut import reached
from ropewalk.runtime.archive.layout import format_time
from ropewalk.runtime.backups.backup import CannotResume, open_backup, open_step
from tests.app.data_tools.test_export import run
from tests.app.state_machine.spanning_commands import club
from tests.app.state_machine.spanning_commands.club import NAMES, TOTAL
from tests.app.state_machine.spanning_commands.test_split import CLUB, at_rest, succeed
from tests.support.waiting import pause_up_to, until


def reader_of(node, cut=None):
    """Return a reader of a node's changes, for another thread."""
    loop = asyncio.get_running_loop()

    async def pieces(step):
        try:
            async with open_step(node, step.since, step.logs, through=cut) if step else open_backup(node) as backup:
                return iter([each async for each in backup.pieces()])
        except CannotResume:
            return await pieces(None)

    return ChangeReader(lambda step: nullcontext(asyncio.run_coroutine_threadsafe(pieces(step), loop).result()), "")


async def advance(node, file, cut=None, **options):
    """Bring a mirror up to date or to a cut, and return its balances, addresses and fees, and its stored state."""
    reader = reader_of(node, cut)

    def work():
        with closing(reader), open_sqlite(file) as target:
            mirror = SqlMirror(reader, target, **options)
            assert any(mirror.advance() for _ in range(100))
            assert target.execute("SELECT sum(balance + points), count(DISTINCT email) FROM Member") == [
                (TOTAL, len(NAMES))
            ]
            return [target.execute(f"SELECT * FROM {name} ORDER BY 1") for name in ("Member", "Fee")], mirror._state

    return await asyncio.to_thread(work)


def test_a_mirror_has_whole_commands_after_each_record_of_any_partition(tmp_path, monkeypatch):
    def interrupt(activity, *_):
        if activity == "Copying Member":
            raise InterruptedError

    async def two_commits_of_one_row(node):
        names = {node.partition_of(encode_key(name).hex()): name for name in NAMES}
        shared = node.replicas[1].partition
        unreachable.add("club/2")
        async with asyncio.TaskGroup() as tasks:
            later = tasks.create_task(club.give_point.using(deadline_s=60).call(names[0], names[1], names[2]))
            await until(lambda: not shared.machine.is_drained)
            await club.give_point.using(deadline_s=60).call(names[0], names[1], names[0])
            unreachable.add("club/1")
            unreachable.remove("club/2")
            await asyncio.wait([later], timeout=5)
            unreachable.clear()

    async def main():
        cuts, file = [], tmp_path / "mirror"
        async with club.app.open("memory:", partitions=3) as node:
            async with club.under_load(), asyncio.timeout(120):
                with pytest.raises(InterruptedError):
                    await advance(node, tmp_path / "resumed", on_progress=interrupt)
                await advance(node, tmp_path / "resumed")
                while not (await advance(node, file))[1].live.ahead:
                    file.unlink()
                for each in node.replicas:
                    each.replica.after_apply.append(
                        lambda: cuts.append({each.log_name: reached(each.partition) for each in node.replicas})
                    )
                await until(lambda: len(cuts) > 50)
            await at_rest(node)
            await two_commits_of_one_row(node)
            await at_rest(node)
            assert any([(await advance(node, file, cut))[1].live.ahead for cut in list(cuts)])
            rows, state = await advance(node, file)
            assert (rows, state.live.ahead) == ((await advance(node, tmp_path / "new"))[0], {})

    club.delay_mail(monkeypatch, unreachable=(unreachable := set()))
    asyncio.run(main())


def test_a_mirror_keeps_all_rows_when_a_deploy_changes_replicated(tmp_path):
    async def deploy(number):
        app = App("club", schema_version=number)
        members, fees = app.table(club.Member), app.table(club.Fee, replicated=number != 2)

        @app.command
        def fill() -> None:
            for name in NAMES:
                members.put(club.Member(name, name))
                fees.put(club.Fee(f"{name} {number}", 1))

        async with app.open(f"sqlite:{tmp_path}/data", partitions=2) as node:
            await fill.using(deadline_s=60).call()
            return len((await advance(node, tmp_path / "mirror"))[0][1])

    assert [asyncio.run(deploy(number)) for number in (1, 2, 3)] == [8, 16, 24]


def test_an_export_has_whole_commands_and_each_replicated_row_once(monkeypatch):
    async def main():
        async with club.app.open("memory:", partitions=3) as node, club.under_load(), asyncio.timeout(120):
            await club.set_fee.call("", "", 1)
            in_transit = 0
            while in_transit < 4:
                async with open_backup(node) as backup:
                    frames = [each async for each in backup.frames()]
                async with open_copy(iter(frames)) as copy:
                    fees, members = ([*map(json.loads, each.rows())] for each in tables_of(copy, None))
                    in_transit += bool(copy.undelivered)
                assert sum(each["balance"] for each in members) == TOTAL
                assert len({each["email"] for each in members}) == len(NAMES)
                assert len({each["id"] for each in fees}) == len(fees) > 0

    club.delay_mail(monkeypatch)
    asyncio.run(main())


def test_a_mirror_and_an_archive_go_on_after_a_split(tmp_path, monkeypatch):
    archive, url, times, news = tmp_path / "archive", f"sqlite:{tmp_path}/data", [], []

    async def before():
        async with club.with_different_prefixes(url, archive=archive) as node, club.under_load():
            await until(lambda: any(archive.glob("timelines/1/bases/[0-9]*")))
            for _ in range(3):
                await advance(node, tmp_path / "mirror")
                await pause_up_to(0.6)
                times.append(format_time(time.time_ns()))

    async def after():
        async with club.app.open(url, archive=archive) as node:
            await club.set_fee.call("", "after", 1)
            assert ("after", 1) in (await advance(node, tmp_path / "mirror", on_news=news.append))[0][1]
            await until(lambda: any(archive.glob("timelines/2/bases/[0-9]*")))

    async def total(engine):
        async with club.app.open(engine) as node:
            first = (await club.report.call(NAMES[0]))[0]
            await at_rest(node)
            assert (await club.report.call(NAMES[0]))[0] == first
            return len(node.partitions), sum(balance for _, balance in first)

    club.delay_mail(monkeypatch)
    asyncio.run(before())
    succeed("split", CLUB, "--folder", tmp_path / "data", "--partitions", 4)
    asyncio.run(after())
    assert news == ["The app's number of partitions is now 4. The tables will be copied again."]
    assert "Timeline 2 (the data was restored, split or replaced)" in run("audit", archive).output
    for number, options in enumerate([[], *(["--at", each] for each in times)]):
        succeed("restore", archive, *options, "--engine", engine := f"sqlite:{tmp_path}/{number}")
        assert asyncio.run(total(engine)) == (2 if options else 4, TOTAL)


def test_a_purge_erases_a_row_whose_deletion_is_still_in_transit(tmp_path, monkeypatch):
    def files():
        return [each for each in tmp_path.rglob("*") if each.is_file() and b"forget-me" in each.read_bytes()]

    async def main():
        async with club.app.open(f"sqlite:{tmp_path}", partitions=4) as node:
            await club.join.call("forget-me")
            club.delay_mail(monkeypatch, 0.5)
            await club.leave.using(deadline_s=60).call(NAMES[0], "forget-me")
            assert files()
            await node.cluster.purger.purge(before_ns=None)
            assert files() == []

    asyncio.run(main())
