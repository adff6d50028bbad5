"""A purge lists the finished work that it keeps, and a second purge at the stated time erases it."""

import asyncio
from datetime import datetime

from ropewalk import App, Flow, open_engine
from ropewalk.cli.data.purge import _described
from ropewalk.coordination.jobs.client import submit
from ropewalk.coordination.jobs.messages import CancelJobs
from ropewalk.coordination.transactions.client import transact
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.storage.local.shared_memory import SharedMemory
from ropewalk.testing.workloads.transactions import Move, bank
from ropewalk.testing.workloads.travel_services import travel
from tests.access.secured import secured
from tests.access.test_purge import MARKER, backup_of, files_with_marker
from tests.coordination.test_id_retention import HOUR_NS, at_hour, two_trips
from tests.support.waiting import Wait


def mail() -> App:
    app = App("mail")

    @app.job
    async def greet(to: str) -> None: ...

    @app.job(tries=1)
    async def bounce(to: str) -> None:
        raise OSError

    @app.workflow
    async def enrol(flow: Flow, to: str) -> None: ...

    @app.command(internal=True)
    def fail() -> None:
        raise KeyError

    @app.command
    def cause() -> None:
        fail.enqueue()

    return app


async def kept_by(node) -> dict:
    return {each.kind: each for log in await node.cluster.purge() for each in log.kept}


async def finish(site, path: str) -> str:
    async def post(path: str, **body):
        return (await site.http.post(path, json=body, headers=site.admin)).json()["answer"]

    id_ = await post(path, to=MARKER)
    wait = Wait()
    while (await post(f"{path}/result", id=id_, wait_s=5))["state"] not in ("done", "failed"):
        await wait.pause()
    return id_


def test_jobs_and_runs_are_listed_and_are_in_no_file_after_the_stated_time(tmp_path) -> None:
    def opened(time_ns: int):
        return secured(
            mail().service(), tmp_path / "acc", open_engine(f"sqlite:{tmp_path}/data"), clock_ns=lambda: time_ns
        )

    async def main() -> None:
        async with asyncio.timeout(120), opened(HOUR_NS) as site:
            for path in ("/job-runs/greet", "/job-runs/greet", "/workflow-runs/enrol", "/job-runs/bounce"):
                failed = await finish(site, path)
            counts = {kind: each.count for kind, each in (await kept_by(site.node)).items()}
            assert counts == {"finished jobs": 2, "failed jobs": 1, "finished workflow runs": 1}
            await submit(site.node, CancelJobs([failed]))
            until = max(each.until for each in (await kept_by(site.node)).values())
            assert until.startswith("1970-01-02T01:0")
            assert files_with_marker(tmp_path)
        async with opened(int(datetime.fromisoformat(until).timestamp()) * 10**9) as site:
            assert await kept_by(site.node) == {}
            assert files_with_marker(tmp_path) == []
            assert MARKER.encode() not in await backup_of(site.node)

    asyncio.run(main())


def test_a_dead_letter_on_two_nodes_is_listed_once_with_what_removes_it(tmp_path) -> None:
    async def main() -> None:
        shared = SharedMemory()
        async with (
            asyncio.timeout(120),
            secured(mail().service(), tmp_path, shared.engine()) as site,
            secured(mail().service(), tmp_path, shared.engine()),
        ):
            (await site.http.post("/commands/cause", json={}, headers=site.admin)).raise_for_status()
            wait = Wait()
            while not site.node.replicas[0].dead_letters():
                await wait.pause()
            purged = await site.http.post("/access/purge", json={"before": "now"}, headers=site.admin)
            lines = [line for log in purged.json()["partitions"] for line in _described(log) if "keeps" in line]
            assert lines == ["  It keeps dead letters (1) until `ropewalk dead-letters retry` removes them."]

    asyncio.run(main())


def test_finished_sagas_and_transactions_are_listed() -> None:
    async def main() -> None:
        async with at_hour(1, travel(), MemoryEngine()) as node:
            await two_trips(node)
            kept = (await kept_by(node))["finished sagas"]
            assert (kept.count, kept.until[:15]) == (2, "1970-01-01T02:0")
        async with at_hour(1, bank(1), MemoryEngine()) as node:
            await transact(node, Move("m1", "ada", "bob", 4))
            async with asyncio.timeout(120):
                wait = Wait()
                while not (kinds := await kept_by(node)):
                    await wait.pause()
            assert kinds["finished transactions"].count == 1

    asyncio.run(main())
