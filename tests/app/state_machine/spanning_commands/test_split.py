"""A split changes none of an app's answers, whatever waits in its data."""

import asyncio
import time
from datetime import timedelta

from ropewalk import App, open_engine
from ropewalk.app.data_tools.exports.copies import open_copy
from ropewalk.runtime.backups.backup import open_backup
from ropewalk.runtime.replicas.repartition import split
from ropewalk.storage.transfer.backup_format import read_frames
from tests.app.data_tools.test_export import run
from tests.app.state_machine.spanning_commands import club
from tests.app.state_machine.spanning_commands.club import NAMES, TOTAL
from tests.support.waiting import until

CLUB = "tests.app.state_machine.spanning_commands.club:app"


def succeed(*words):
    done = run(*words)
    assert done.exit_code == 0, done.output


def stored(node, start, stop):
    return [key for each in node.replicas for key, _ in each.partition.machine.store.items(start, stop)]


async def at_rest(node):
    await until(
        lambda: all(
            each.partition.machine.is_drained and not each.partition.mailbox.waiting for each in node.replicas
        )
    )


def answers(folder, counts):
    results, timers, runs = [], {}, []

    async def work(turn):
        async with club.app.open(f"sqlite:{folder}", work=False) as node:
            results.extend([await club.join.using(key=name).call(name) for name in NAMES])
            await club.tick.call(30)
            for number, name in enumerate(NAMES):
                other = NAMES[number - turn - 1]
                await club.swap_emails.call(name, other, 0)
                await club.set_fee.call(name, other, turn)
                for earlier in range(turn + 1):
                    results.append(await club.pay.using(key=f"{name} {earlier}").call(name, NAMES[earlier], number))
                    id_ = await club.pay_later.call(other, name, NAMES[earlier], 1 + number)
                    assert timers.setdefault((name, earlier), id_) == id_
            await club.pay_later.call("", NAMES[turn], "absent", 0)
            await until(lambda: sum(len(each.partition.aside) for each in node.replicas) == turn + 1)
            runs.append(await club.invite.call(NAMES[turn]))
            results.extend([await club.report.call(name) for name in NAMES])

    async def finish():
        async with club.app.open(f"sqlite:{folder}") as node:
            assert len(node.partitions) == (counts[-1] or 1)
            for job, workflow in runs:
                results.append(
                    (
                        await club.greet.run_with_id(job).result(timeout_s=60),
                        await club.welcome.run_with_id(workflow).result(timeout_s=60),
                    )
                )
            for name in NAMES[:4]:
                await club.cancel.call(timers[name, 0])
            await club.join.call("absent")
            for each in node.replicas:
                await each.retry_dead_letters([1, 2, 3])
        async with club.app.open(f"sqlite:{folder}", clock_ns=lambda: time.time_ns() + 40 * 3_600 * 10**9) as node:
            await until(lambda: len(stored(node, b"q", b"r")) == len(stored(node, b"k", b"l")) == 1)
            await at_rest(node)
            results.extend([await club.report.call(name) for name in NAMES])

    for turn, count in enumerate(counts):
        if count:
            succeed("split", CLUB, "--folder", folder, "--partitions", count)
            folder.with_suffix(".before-split").rename(folder.with_suffix(f".{turn}"))
        asyncio.run(work(turn))
    asyncio.run(finish())
    return results


def test_two_splits_give_the_answers_of_one_partition(tmp_path):
    assert answers(tmp_path / "split", [0, 2, 8]) == answers(tmp_path / "whole", [0, 0, 0])


def test_restores_and_splits_complete_the_commits_in_transit_and_leave_no_lock(tmp_path, monkeypatch):
    async def back_up():
        async with (
            club.with_different_prefixes(f"sqlite:{tmp_path}/data") as node,
            club.under_load(),
            asyncio.timeout(60),
        ):
            # It enqueues itself for ever, so this app never comes to rest by itself.
            await club.tick.call()
            while True:
                async with open_backup(node) as backup:
                    pieces = [each async for each in backup.pieces()]
                async with open_copy(read_frames(iter(pieces), where="")) as copy:
                    writes = [value for each in copy.undelivered for value in each.commit.writes.values()]
                    if b"balance" in b"".join(writes) and all(each.store.get(b"w") for each in copy.machines):
                        return b"".join(pieces)

    async def ranking(name):
        async with club.app.open(f"sqlite:{tmp_path / name}") as node:
            await at_rest(node)
            return [(await club.report.call(each))[:3] for each in NAMES]

    with monkeypatch.context() as patch:
        club.delay_mail(patch)
        (file := tmp_path / "backup").write_bytes(asyncio.run(back_up()))
    for name, *more in ["restored"], ["split"], ["divided", CLUB, "--partitions", 4]:
        succeed("restore", file, *more, "--engine", f"sqlite:{tmp_path / name}")
    succeed("split", CLUB, "--folder", tmp_path / "split", "--partitions", 6)
    monkeypatch.setattr("ropewalk.app.database.transactions.queue.enqueue", lambda *_, **__: "")
    restored = asyncio.run(ranking("restored"))
    assert sum(balance for _, balance in restored[0][0]) == TOTAL
    assert asyncio.run(ranking("split")) == asyncio.run(ranking("divided")) == restored


def test_idempotency_keys_hold_if_the_number_is_then_set_in_the_code(tmp_path):
    def program(partitions):
        app = App("reminders", partitions=partitions)

        @app.command(partition_by="id")
        def remind(id: str) -> str:
            return remind.using(after=timedelta(days=1), key=id, replace=False).enqueue(id)

        return app, remind

    async def main():
        ids = []
        for count in 1, 2, 4:
            app, remind = program(count)
            async with app.open(f"sqlite:{tmp_path}/{count}") as node:
                ids.append([await remind.call(name) for name in NAMES])
                await at_rest(node)
            engines = [open_engine(f"sqlite:{tmp_path}/{each}") for each in (count, 2 * count)]
            await split(app.service(), *engines, partitions=2 * count, on_part=lambda _: None)
            for each in engines:
                await each.close()
        assert ids[0] == ids[1] == ids[2]

    asyncio.run(main())
