"""The console, separate workers, erasure and purges cover the journal's shards in two real worker processes."""

import asyncio
from dataclasses import dataclass

from ropewalk import App, Flow
from ropewalk.app.node.background.job_service import kinds_of
from ropewalk.coordination.jobs import running_jobs
from ropewalk.coordination.jobs.shard_marks import shard_of
from tests.access.test_purge import MARKER, files_with_marker
from tests.cli.running import running
from tests.coordination.jobs.test_operating import command
from tests.support import patient_httpx as httpx
from tests.support.waiting import until

app = App("desk")


@dataclass
class Ticket:
    id: int


tickets = app.table(Ticket)


@app.workflow
async def resolve(flow: Flow, text: str) -> bool:
    return bool(await flow.wait("close", timeout_s=3_600))


@app.command
def submit(id: int) -> str:
    tickets.put(Ticket(id))
    return resolve.enqueue(MARKER)


@app.command
def erase(id: str) -> None:
    resolve.forget(id)


def test_runs_in_shards_are_shown_shared_and_erased(tmp_path):
    async def main(url, http):
        async def has_run_in_each_shard():
            ids.append(await submit.call(len(ids)))
            return {*map(shard_of, ids)} >= {1, 2}

        async def lists(expected):
            page = await http.get("/workflows", params={"limit": 1_000})
            return [each["id"] for each in page.json()["items"]] == sorted(expected)

        async def has_helped(worker):
            ids.append(id_ := await submit.call(len(ids)))
            # Only a run that has waited goes to the queue.
            await until(lambda: is_waiting(id_))
            await resolve.run_with_id(id_).answer("close", True)
            assert await resolve.run_with_id(id_).result()
            return worker.started

        async def is_waiting(id_):
            return (await http.get(f"/workflows/{id_}")).json().get("waits_for") == ["close"]

        ids = []
        await until(has_run_in_each_shard, every_s=0.1)
        await until(lambda: lists(ids))
        assert ids[-1] in (await http.get("/console/jobs")).text
        assert "close" in (await http.get("/console/jobs", params={"run": ids[-1]})).raise_for_status().text
        async with running_jobs(url, kinds_of(app.code)) as worker:
            await until(lambda: has_helped(worker))
        for each in ids:
            await erase.call(each)
        await until(lambda: lists([]), every_s=0.2)
        assert files_with_marker(tmp_path / "data")
        await command("purge", "--before", "now", "--url", url)
        assert files_with_marker(tmp_path / "data") == []

    async def connected(url):
        async with asyncio.timeout(200), app.connect(url), httpx.AsyncClient(base_url=url) as http:
            await main(url, http)

    options = "--workers", "2", "--partitions", "2", "--shards-from", "1", "--engine", f"sqlite:{tmp_path}/data"
    with running("serve", f"{__name__}:app", *options) as service:
        asyncio.run(connected(service.url))
