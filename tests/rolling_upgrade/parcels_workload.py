"""The load of `parcels`: jobs and workflows on several partitions, whose shards the old nodes open."""

import signal

from ropewalk.coordination.jobs.limits import QUEUE_PARTITIONS_MAX
from ropewalk.coordination.jobs.shard_marks import shard_of
from tests.rolling_upgrade import parcels
from tests.rolling_upgrade.cluster import NODES
from tests.rolling_upgrade.workloads import Workload
from tests.support.waiting import until


class Parcels(Workload):
    command = "serve parcels:app --partitions {partitions}"
    weight = 4

    def __init__(self, cluster):
        super().__init__(cluster)
        cluster.variables["ROPEWALK_SHARDS_FROM"] = "2"

    async def call(self, node, number):
        body = {"id": f"call/{number}", "number": number}
        return (await self.cluster.send(node, "/commands/send", body, f"call-{number}"))["reply"]

    async def before_upgrade(self):
        await self.until_shards_are_used()

    async def after_upgrade(self, node):
        if node == NODES[-1]:
            await self.until_shards_are_used()
            await self.cluster.restart(0, "new", signal.SIGKILL)
            assert await self.cluster.becomes_healthy(0)

    async def until_shards_are_used(self):
        await until(self.has_jobs_in_several_shards, every_s=1)
        await until(self.has_runs_in_shards, every_s=1)

    async def shards_with_jobs(self):
        newest = (await self.cluster.send(0, "/jobs?queue=label"))["items"]
        # Until a queue has several partitions, its jobs are numbered from 1.
        return {each["number"] % QUEUE_PARTITIONS_MAX for each in newest if each["number"] > 2**40} - {0}

    async def has_jobs_in_several_shards(self):
        return len(await self.shards_with_jobs()) > 1

    async def has_runs_in_shards(self):
        return any(shard_of(each["id"]) for each in (await self.cluster.send(0, "/workflows?order=newest"))["items"])

    def expected(self, replies):
        scans = {f"{kind}/{number}": 1 for kind in parcels.KINDS for number in replies}
        return scans | {id_: ["done"] for id_ in replies.values()}

    async def observed(self, node):
        observed, after = (await self.cluster.read(node, "/queries/counts", {}))["answer"], ""
        while after is not None:
            page = await self.cluster.read(node, f"/jobs?queue=label&after={after}")
            for job in page["items"]:
                if job["id"].startswith("label:"):
                    observed.setdefault(job["id"], []).append(job["state"])
            after = page["next"]
        return observed
