"""The load on `orders`. A client and a worker of each release run throughout, and call nodes of both."""

import asyncio
import json
from collections import Counter
from random import Random

from ropewalk.advice.measurement.postgresql import USER
from ropewalk.host.ports import claim_ports
from tests.rolling_upgrade.cluster import NODES, TIMEOUT_S
from tests.rolling_upgrade.orders_client import is_approved
from tests.rolling_upgrade.workloads import Workload
from tests.storage.postgresql.conftest import running_server
from tests.support.waiting import Wait, until

RELEASES = ("old", "new")
ANY_NODE = len(NODES)


class Orders(Workload):
    """Workflows, a link, strong queries and a dead letter. Each request takes a random way to its node."""

    command = "serve orders:app --partitions {partitions}"
    weight = 5

    def __init__(self, cluster):
        super().__init__(cluster)
        self.random, self.bills, self.undecided = Random(0), Counter(), set()
        self.ports = dict(zip(RELEASES, claim_ports(2), strict=True))
        database = cluster.stack.enter_context(running_server())
        database.run("CREATE TABLE customer (id int PRIMARY KEY, credit int NOT NULL)")
        self.url = f"postgresql://{USER}@127.0.0.1:{database.port}/postgres"
        cluster.arguments += ["--link", self.url]
        self.link("old")

    def link(self, release):
        process = self.cluster.spawn("link", release, "-m", "ropewalk", "link", "orders:app", self.url)
        assert process.wait(TIMEOUT_S) == 0

    async def prepare(self):
        cluster, self.programs = self.cluster, []
        work = ["-m", "ropewalk", "work", "orders:app", *(f"--url={url}" for url in cluster.urls)]
        for release, port in self.ports.items():
            self.programs += [
                cluster.spawn(f"{release}-client", release, "orders_client.py", str(port), self.url, *cluster.urls),
                cluster.spawn(f"{release}-worker", release, *work),
            ]
        await self.bill(0)  # There is no such order.
        await until(lambda: self.dead_letters(0), every_s=0.2)

    async def call(self, node, number):
        is_first = number not in self.bills
        self.bills.setdefault(number, 0)
        if number % 5 == 1 or self.random.random() < 0.25:
            body = {"order": {"id": number, "price": f"{number}.10", "steps": []}}
            reply = (await self.cluster.send(node, "/commands/place", body, f"call-{number}"))["reply"]
        else:
            reply = await self.by_client(node, "place", number)
        assert reply == {"id": number, "price": f"{number}.10", "steps": ["placed"]}, reply
        assert (await self.find(self.random.choice(NODES), number))["price"] == reply["price"]
        await self.bill(number)
        if is_first:
            # Some runs get their signal at once, and some only after all upgrades.
            self.undecided.add(number)
            if number % 4:
                await self.decide(self.random.choice(sorted(self.undecided)))
        return reply

    async def find(self, node, number):
        match self.random.randrange(4):
            case 0:
                return (await self.cluster.send(node, f"/queries/find?id={number}"))["answer"]
            case 1:
                return (await self.cluster.send(node, "/queries/find", {"id": number}))["answer"]
        return await self.by_client(node, "find", number)

    async def bill(self, number):
        self.bills[number] += 1
        await self.by_client(0, "bill", number)

    async def decide(self, number):
        self.undecided.remove(number)
        if number % 7 == 0:
            assert await self.by_client(number, "quote", number) == f"{number}.10"
            await until((self.cluster.folder / "provider" / f"charge-{number}").exists, every_s=0.2)
            await self.by_client(number, "signal", number)
        else:
            for node in number, number + 1:
                assert await self.by_client(node, "decide", number) == {
                    "decision": {"is_approved": is_approved(number)}
                }
        if number % 10 == 0:
            result = await self.by_client(number + 1, "result", number)
            assert result == (f"{number}.10" if is_approved(number) else "declined"), result

    async def by_client(self, node, action, number):
        """Let a client of either release call this node, or the one that it chooses."""
        release, chooses = self.random.choice(RELEASES), self.random.random() < 0.3
        wait = Wait(f"the {release} client to {action} {number}", limit_s=TIMEOUT_S)
        while True:
            assert all(each.poll() is None for each in self.programs), "A client or a worker has exited."
            try:
                reader, writer = await asyncio.open_connection("127.0.0.1", self.ports[release])
            except ConnectionRefusedError:
                await wait.pause(0.2)
                continue
            writer.write(f"{json.dumps([ANY_NODE if chooses else node % len(NODES), action, number])}\n".encode())
            line = await reader.read()
            writer.close()
            assert line, f"{action} {number} has failed with {self.cluster.releases}. See {release}-client.log."
            if "result" in (reply := json.loads(line)):
                return reply["result"]
            node += 1
            await wait.pause(0.05)

    async def dead_letters(self, node):
        return (await self.cluster.send(node, "/aside"))["items"]

    async def after_upgrade(self, node):
        """Once all nodes are upgraded, discard the dead letter, and update the link's triggers."""
        if "old" in self.cluster.releases.values():
            return
        letters = await self.dead_letters(node)
        assert len(letters) == 1, letters
        body = {"partition": letters[0]["partition"], "numbers": [letters[0]["number"]]}
        response = await self.cluster.http.post(f"{self.cluster.urls[node]}/aside/discard", json=body)
        assert response.is_success, response.text
        await asyncio.to_thread(self.link, "new")

    async def finish(self):
        await asyncio.gather(*map(self.decide, sorted(self.undecided)))

    def expected(self, replies):
        state = {f"customer-{number}": bills for number, bills in self.bills.items()}
        for number in replies:
            shipped = [f"shipped for {number}.10"] if is_approved(number) else []
            state[f"order-{number}"] = [f"billed to {number}", "placed", *shipped]
            state[f"charge-{number}"] = state[f"{'mail' if shipped else 'refund'}-{number}"] = 1
        return state | {"dead letters": [], "incidents": []}

    async def observed(self, node):
        rows = (await self.cluster.read(node, "/queries/everything", {}))["answer"]
        keys = Counter(each.parent.name for each in self.cluster.folder.glob("provider/*/*"))
        incidents = (await self.cluster.read(node, "/workflow-incidents"))["items"]
        return rows | keys | {"dead letters": await self.dead_letters(node), "incidents": incidents}
