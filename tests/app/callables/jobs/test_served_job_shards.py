"""Metrics, the console, separate workers and purges cover the shards of two real worker processes."""

import asyncio
from dataclasses import dataclass
from pathlib import Path

from prometheus_client.parser import text_string_to_metric_families

from ropewalk import App
from ropewalk.app.node.background.job_service import kinds_of
from ropewalk.coordination.jobs import running_jobs
from ropewalk.coordination.jobs.limits import QUEUE_PARTITIONS_MAX
from ropewalk.coordination.jobs.worker import CONCURRENCY
from tests.access.test_purge import MARKER, files_with_marker
from tests.cli.running import running
from tests.coordination.jobs.test_operating import command
from tests.support import patient_httpx as httpx
from tests.support.waiting import until

app = App("post")


@dataclass
class Sender:
    id: int


senders = app.table(Sender)


@app.job
async def mail(text: str, after_file: str) -> None:
    await until(Path(after_file).exists, every_s=0.5)


@app.command
def write(id: int, count: int, after_file: str) -> list[str]:
    senders.put(Sender(id))
    return [mail.enqueue(MARKER, after_file) for _ in range(count)]


@app.command
def erase(ids: list[str]) -> None:
    for each in ids:
        mail.forget(each)


def test_jobs_in_shards_are_counted_shown_shared_and_erased(tmp_path):
    async def main(url, http):
        async def write_to_both(count, after_file):
            for sender in range(4):
                ids.extend(await write.call(sender, count, str(after_file)))

        async def jobs():
            return (await http.get("/jobs", params={"limit": 1_000})).json()["items"]

        async def has_jobs_in_shards():
            await write_to_both(1, tmp_path)
            return any(each["number"] > 2**40 and each["number"] % QUEUE_PARTITIONS_MAX for each in await jobs())

        async def has_in_metrics(**counts):
            families = text_string_to_metric_families((await http.get("/metrics")).text)
            samples = [each for family in families for each in family.samples if each.name == "ropewalk_jobs"]
            return {(each.labels["state"], each.value) for each in samples if each.value} == {*counts.items()}

        async def are_all(states):
            return [each["state"] for each in await jobs()] == states

        ids = []
        await until(has_jobs_in_shards, every_s=0.5)
        await write_to_both(60, tmp_path / "go")
        await until(lambda: has_in_metrics(running=2 * CONCURRENCY, waiting=240 - 2 * CONCURRENCY), every_s=0.5)
        in_shard = next(
            each for each in await jobs() if each["state"] == "running" and each["number"] % QUEUE_PARTITIONS_MAX
        )
        page = await http.get("/console/jobs", params={"id": in_shard["id"]})
        assert (page.status_code, in_shard["id"] in page.text) == (200, True)
        async with running_jobs(url, kinds_of(app.code)):
            await until(lambda: has_in_metrics(running=240), every_s=0.5)
            (tmp_path / "go").touch()
            await until(lambda: are_all(["done"] * len(ids)), every_s=0.5)
        for start in range(0, len(ids), 50):
            await erase.call(ids[start : start + 50])
        await until(lambda: are_all([]), every_s=0.5)
        assert files_with_marker(tmp_path / "data")
        await command("purge", "--before", "now", "--url", url)
        assert files_with_marker(tmp_path / "data") == []

    async def connected(url):
        async with asyncio.timeout(200), app.connect(url), httpx.AsyncClient(base_url=url) as http:
            await main(url, http)

    options = "--workers", "2", "--partitions", "2", "--shards-from", "1", "--engine", f"sqlite:{tmp_path}/data"
    with running("serve", f"{__name__}:app", *options) as service:
        asyncio.run(connected(service.url))
