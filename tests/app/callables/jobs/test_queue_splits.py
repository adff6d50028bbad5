"""An app's jobs and workflows across splits of its queues and of its own partitions."""

import asyncio
import json
import os
import signal
from itertools import accumulate, pairwise

import pytest

from ropewalk import App, Refuse
from ropewalk.app.node.background.job_service import kinds_of
from ropewalk.coordination.jobs import running_jobs
from ropewalk.coordination.jobs.routes import QueueOrSchedule, pause_queue, split_queue
from ropewalk.errors import Rejected
from ropewalk.http.endpoints import CallOptions
from ropewalk.testing.virtual_time import run_virtual, virtual_loop
from tests.app import dispatching as d
from tests.cli.running import running
from tests.cli.test_nodes import leaders, three_nodes
from tests.console.consoles import JSON
from tests.coordination.jobs.test_operating import command
from tests.runtime.replicas.test_replicas import passed
from tests.support import patient_httpx as httpx
from tests.support.waiting import Wait

APP = "tests.app.dispatching:app"
PATIENT = {"deadline_s": 60}


async def split(node, queue):
    wait = Wait()
    while (await split_queue(node, QueueOrSchedule(queue), CallOptions())).phase != "done":
        await wait.pause()


async def order(id_):
    run = await d.place.using(key=id_, **PATIENT).call(id_)
    await d.sign.using(key=f"sign-{id_}", **PATIENT).call("ada", id_)
    assert await d.fulfil.using(**PATIENT).run_with_id(run).result() == "ada"
    assert await d.mail.using(key=id_, **PATIENT).call(id_) == id_
    with pytest.raises(Refuse, match="cancelled"):
        await d.mail.using(**PATIENT).run_with_id(f"mail:remind-{id_}").result()


async def ordering_during(change, ids, callers=4):
    """Place orders until a change has ended, and one more for each caller."""

    async def call():
        while True:
            is_last = changing.done()
            ids.append(f"o{len(ids)}")
            await order(ids[-1])
            if is_last:
                return

    async with asyncio.TaskGroup() as tasks:
        changing = tasks.create_task(change)
        for _ in range(callers):
            tasks.create_task(call())


async def check(url, ids):
    """Assert that each order had each effect and each job once, and that the queues' limits held."""
    for id_ in ids:
        assert await d.marks.using(**PATIENT).call(id_) == ["delivered", "mailed", "packed"]
    async with httpx.AsyncClient(base_url=url) as http:

        async def get(path, **query):
            return (await http.get(path, params=query, headers=JSON)).raise_for_status().json()

        jobs, page = [], {"next": ""}
        while page["next"] is not None:
            page = await get("/jobs", limit=7, after=page["next"])
            jobs += [await get("/job-details", id=each["id"]) for each in page["items"]]
        assert len(jobs) == len({each["id"] for each in jobs}) == 3 * len(ids)
        queues = {each["name"]: each for each in (await get("/job-queues"))["items"]}
        assert queues["mail"]["done"] == queues["pack"]["done"] == len(ids)
        assert (await get("/console/jobs", queue="mail"))["jobs"]
    packs, mails = ([a for job in jobs if job["queue"] == name for a in job["attempts"]] for name in ("pack", "mail"))
    changes = sorted([(each["began_ns"], 1) for each in packs] + [(each["ended_ns"], -1) for each in packs])
    assert max(accumulate(change for _, change in changes)) <= 3
    starts = sorted(each["began_ns"] for each in mails)
    assert all(later - first >= 10**9 for first, later in zip(starts, starts[20:], strict=False))
    return {name: each["partition"] for name, each in queues.items() if each["partition"]}


def test_running_jobs_limits_priorities_and_schedules_carry_on():
    app, begun = App("works"), []

    async def note(name, seconds):
        begun.append((name, virtual_loop().time()))
        await passed(seconds)

    @app.job(at_once=1)
    async def slow() -> None:
        await note("slow", 40)

    @app.job(rate="1/m", priority=1)
    async def rare() -> None:
        await note("rare", 0)

    @app.schedule("* * * * *")
    @app.job
    async def tick() -> None:
        await note("tick", 90)

    @app.job
    async def plain(name: str) -> None:
        await note(name, 1)

    @app.job(priority=5)
    async def urgent(name: str) -> None:
        await note(name, 1)

    def gaps(name):
        return [round(b - a) for a, b in pairwise(time for each, time in begun if each == name)]

    async def main():
        async with app.open("memory:", clock_ns=virtual_loop().now_ns, work=False) as node:
            async with running_jobs(node, kinds_of(app.code)):
                for job in (slow, rare) * 3:
                    await job.start()
                began_s = virtual_loop().time()
                await asyncio.gather(urgent.call("awaited"), split(node, "urgent"))
                assert virtual_loop().time() - began_s < 2
                for name in "slow", "rare", "tick":
                    await split(node, name)
                await passed(320)
            assert (gaps("slow"), gaps("rare"), gaps("tick")) == ([40, 40], [60, 60], [120, 120])

            begun.clear()
            runs = [await job.start(job.name) for job in (plain, urgent) * 4]
            async with running_jobs(node, kinds_of(app.code, ["plain", "urgent"]), concurrency=1):
                for run in runs:
                    await run.result()
            assert [name for name, _ in begun] == ["urgent"] * 4 + ["plain"] * 4
            assert gaps("urgent") == gaps("plain") == [1] * 3

    run_virtual(asyncio.wait_for(main(), 3_600))


def test_workers_split_queues_and_the_app_under_load_and_a_backup_restores_them(tmp_path):
    ids, restored = [], f"sqlite:{tmp_path}/restored"

    async def split_all(url):
        await command("job", "split", "mail", "--url", url)
        await command("split", "--partitions", 3, "--url", url)
        await command("job", "split", "workflow/fulfil", "--url", url)

    async def before(url):
        async with asyncio.timeout(200), d.app.connect(url):
            await ordering_during(asyncio.sleep(0), ids)
            await ordering_during(split_all(url), ids)
            assert await check(url, ids) == {"mail": 1, "workflow/fulfil": 2}
            assert "no queue" in await command("job", "split", "none", "--url", url, code=1)
            await command("job", "pause", "mail", "--url", url)
            run = await d.mail.start("o0")
            assert "1 of 2" in await command("job", "cancel", run.id, "none", "--url", url, code=1)
            await command("job", "retry", run.id, "--url", url)
            await command("backup", tmp_path / "backup", "--url", url)
            await command("restore", tmp_path / "backup", "--engine", restored)
            await command("resume", "--engine", restored)
            return run

    async def after(run):
        without_mail = App("depot")
        without_mail.table(d.Order)
        without_mail.job(d.pack.function)
        with pytest.raises(Rejected, match="Runs of the job mail wait"):
            async with without_mail.open(restored):
                pass
        async with asyncio.timeout(100), d.app.open(restored) as node:
            await pause_queue(node, QueueOrSchedule("mail"), CallOptions(), is_paused=False)
            assert await run.result() == "o0"
            await order("restored")

    with running("serve", APP, "--workers", "2", "--engine", f"sqlite:{tmp_path}/data") as service:
        run = asyncio.run(before(service.url))
        assert service.stop() == 0
    asyncio.run(after(run))


def test_a_split_survives_the_kill_of_its_leader_and_the_queues_have_different_leaders(tmp_path):
    async def main(nodes):
        ids, urls = [], {each["name"]: each["url"] for each in nodes}
        victim = leaders(json.loads(await command("status", "--json", "--url", nodes[0]["url"])))["depot-jobs/0"]
        one, other = (name for name in urls if name != victim)

        async def split_and_kill():
            async with httpx.AsyncClient(base_url=urls[one]) as http:
                (await http.post("/job-queues/split", json={"name": "pack"})).raise_for_status()
            os.kill(next(each["pid"] for each in nodes if each["name"] == victim), signal.SIGKILL)
            await command("job", "split", "pack", "--url", urls[one])
            await command("move", "depot-jobs/0", one, "--url", urls[one])
            await command("move", "depot-jobs/1", other, "--url", urls[one])

        async with asyncio.timeout(200), d.app.connect(urls[one], urls[other]):
            await ordering_during(asyncio.sleep(0), ids)
            await ordering_during(split_and_kill(), ids, callers=8)
            assert await check(urls[other], ids) == {"pack": 1}

    with three_nodes(tmp_path / "cluster", APP) as started:
        asyncio.run(main(started["nodes"]))
