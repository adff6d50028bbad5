"""The loads in which only the cluster's neighbours do the work: workers and apps of both releases, which stay."""

import json
from collections import Counter

from ropewalk.host.ports import claim_ports
from tests.rolling_upgrade import trips
from tests.rolling_upgrade.cluster import NODES, TIMEOUT_S
from tests.rolling_upgrade.workloads import Workload
from tests.support.waiting import until

RELEASES = ("old", "new")


class WithNeighbours(Workload):
    """A load with a worker of each release. Both must do each kind of work, for old nodes and for new ones."""

    kinds_of_work = ()

    def __init__(self, cluster):
        super().__init__(cluster)
        self.programs, self.notes = {}, cluster.folder / "workers"
        self.notes.mkdir()

    def start(self, release, role, *arguments):
        self.programs[release, role] = self.cluster.spawn(f"{release}-{role}", release, *arguments)

    async def after_upgrade(self, node):
        if node == NODES[0]:
            await until(self.have_all_worked, every_s=0.2, limit_s=TIMEOUT_S)
        for note in self.notes.iterdir():
            note.unlink()

    async def check_coverage(self):
        assert self.have_all_worked(), f"Since the last upgrade, there was only {[*self.notes.iterdir()]}."

    def have_all_worked(self):
        assert all(each.poll() is None for each in self.programs.values()), "A worker or an outpost has exited."
        wanted = {f"{kind} by {release}-worker" for kind in self.kinds_of_work for release in RELEASES}
        return wanted == {note.name for note in self.notes.iterdir()}


class Echoes(WithNeighbours):
    """Events to and from an app of each release, jobs, runs that continue as new, and pages across the nodes."""

    command = "serve echoes:hub --no-work --partitions {partitions}"
    weight = 5
    kinds_of_work = ("job", "workflow")
    kinds = ("call", "job", "new sent", "old sent", "signal", "workflow")
    listed_numbers = 10

    def __init__(self, cluster):
        super().__init__(cluster)
        self.ports = dict(zip(RELEASES, claim_ports(2), strict=True))
        urls = {release: f"http://127.0.0.1:{port}" for release, port in self.ports.items()}
        cluster.variables["SOURCE_URLS"] = json.dumps(urls | {"hub": cluster.urls})

    async def prepare(self):
        urls = [f"--url={url}" for url in self.cluster.urls]
        for release, port in self.ports.items():
            serve = ["serve", "echoes:outpost", f"--engine=sqlite:{release}-outpost", f"--port={port}"]
            self.start(release, "outpost", "-m", "ropewalk", *serve)
            self.start(release, "worker", "-m", "ropewalk", "work", "echoes:hub", *urls)
        await self.cluster.send(0, "/commands/begin", {}, "begin")

    async def call(self, node, number):
        return (await self.cluster.send(node, "/commands/send", {"number": number}, f"call-{number}"))["reply"]

    async def after_upgrade(self, node):
        await super().after_upgrade(node)
        rows = [f"{kind} {number}" for number in range(1, self.listed_numbers + 1) for kind in self.kinds]

        async def are_all_counted():
            return (await self.cluster.send(node, "/queries/everything", {}))["answer"].keys() >= {*rows}

        await until(are_all_counted, every_s=1, limit_s=TIMEOUT_S)
        assert await self.listed(reverse=False) == rows
        assert await self.listed(reverse=True) == rows[::-1]

    async def listed(self, *, reverse):
        """Read an index, each page from another node."""
        rows, body = [], {"through": self.listed_numbers, "reverse": reverse}
        while True:
            page, body["after"] = (await self.cluster.send(len(rows), "/queries/page", body))["answer"]
            rows += page
            if body["after"] is None:
                return rows

    def expected(self, replies):
        state = {f"{kind} {number}": 1 for kind in self.kinds for number in replies}
        return state | {"dead letters": [], "incidents": []}

    async def observed(self, node):
        return (await self.cluster.read(node, "/queries/everything", {}))["answer"] | {
            "dead letters": (await self.cluster.read(node, "/aside"))["items"],
            "incidents": (await self.cluster.read(node, "/workflow-incidents"))["items"],
        }


class Trips(WithNeighbours):
    """Sagas that complete or are compensated."""

    command = "serve trips:service"
    weight = 2
    kinds_of_work = ("task",)

    async def prepare(self):
        for release in RELEASES:
            self.start(release, "worker", "trips.py", *self.cluster.urls)

    async def call(self, node, number):
        body = {"id": str(number), "saga": "trip", "input": {"number": number}}
        return (await self.cluster.send(node, "/sagas", body, f"call-{number}"))["id"]

    def expected(self, replies):
        state = {}
        for number, id_ in replies.items():
            end, effect = ("completed", "book") if trips.is_booked(number) else ("compensated", "refund")
            state |= {id_: end, f"charge-{number}": 1, f"{effect}-{number}": 1}
        return state

    async def observed(self, node):
        states = {each["id"]: each["state"] for each in await self.cluster.read_all(node, "/sagas")}
        return states | Counter(each.parent.name for each in self.cluster.folder.glob("provider/*/*"))
