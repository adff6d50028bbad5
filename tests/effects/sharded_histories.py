"""A history of orders on three partitions, in which commands also enqueue letters, whose jobs run in shards.

Some releases limit the letters to one at a time. The app is split, and in half of the seeds so is the letters' queue.
Each letter that the app still has must be posted under one key, and be noted as delivered once.
"""

from collections import defaultdict
from contextlib import asynccontextmanager
from random import Random

from ropewalk.coordination.jobs.client import read, submit
from ropewalk.coordination.jobs.messages import AddShards, GetJob, JobView, ListQueues, QueueView, SplitQueue
from ropewalk.testing.virtual_time import virtual_loop
from tests.effects.histories import OrderHistory
from tests.effects.machines import pause
from tests.support.splitting import begin_split
from tests.support.waiting import until

LETTERS = """
@dataclass
class Letter:
    id: int
    job: str
    deliveries: int = 0


letters = app.table(Letter)


@app.command
def note_delivery(id: int) -> None:
    letters[id].deliveries += 1


@app.job(at_once=LETTERS_AT_ONCE)
async def mail(id: int) -> None:
    await note_delivery.using(key=this_step().key).call(id)
    await provider.mail(id, this_step().key)


@app.command
def write(id: int) -> str:
    return letters.add(Letter(id, mail.enqueue(id))).job


@app.query
def all_letters() -> list[Letter]:
    return list(letters)
"""


class ShardedHistory(OrderHistory):
    def __init__(self, seed, edits=()):
        super().__init__(seed, edits)
        self.partitions, self.draw, self.book_sources = 3, Random(f"letters {seed}"), self.sources
        self.written, self.letters, self.last_end = set(), 0, ""
        self.keys, self.posted = defaultdict(set), set()

    @asynccontextmanager
    async def process(self, version):
        async def mail(id_, key):
            self.keys[id_].add(key)
            running.append(id_)
            try:
                self.require(len(running) <= (at_once or len(running)), f"The letters {running} run at once.")
                await pause(self.draw.choice([0, 0.1, 3]))
                if self.killed.is_set() or self.draw.random() < self.provider.fault_rate:
                    raise ConnectionError
                self.posted.add(id_)
            finally:
                running.remove(id_)

        at_once, running = self.draw.choice([None, None, 1]), []
        letters = LETTERS.replace("LETTERS_AT_ONCE", str(at_once))
        self.sources = {number: each + letters for number, each in self.book_sources.items()}
        self.note("releases with a limit" if at_once else "releases without a limit")
        self.mail = mail
        async with super().process(version):
            await submit(self.node, AddShards(2))
            await until(lambda: len(self.node.companions[f"{self.node.name}-jobs"].partitions) > 2)
            await pause(0.5)
            yield

    def outside_services(self, post):
        return {**super().outside_services(post), "mail": self.mail}

    async def find_lost_orders(self):
        await super().find_lost_orders()
        lost = self.written - {each.id for each in await self.shop.all_letters.call()}
        self.require(not lost or self.last_end == "lost disks", f"The letters {lost} are lost.")
        self.written -= lost

    async def serve(self, end):
        self.last_end = end
        await super().serve(end)

    async def place(self):
        await super().place()
        for _ in range(self.draw.randint(1, 4)):
            self.letters += 1
            job = await self.shop.write.call(self.letters)
            if not self.killed.is_set():
                self.written.add(self.letters)
        await pause(0.05)
        view = await read(self.node, GetJob(job), JobView | None)
        self.note("letters in shards" if view and view.shard else "other letters", job)

    async def operate(self):
        await super().operate()
        if len(self.node.partitions) == 3 and self.provider.fault_rate and self.draw.random() < 0.5:
            self.note("splits")
            await begin_split(self.node, partitions=4)
        elif self.seed % 2 and self.draw.random() < 0.3:
            self.note("splits of the queue", await submit(self.node, SplitQueue("mail")))

    async def finish(self):
        await super().finish()
        for _ in range(60):
            [queue] = [each for each in await read(self.node, ListQueues(), list[QueueView]) if each.name == "mail"]
            if not queue.waiting + queue.delayed + queue.running:
                break
            virtual_loop().leap(50 * (not queue.running))
            await pause(4)
        for each in await self.shop.all_letters.call():
            is_right = (each.deliveries, self.keys[each.id], each.id in self.posted) == (1, {each.job}, True)
            self.require(is_right, f"{each} has had the keys {self.keys[each.id]}, and is in {queue}.")


def history_of(seed):
    """Return a seed's history. Of those with three partitions, every other pair has shards."""
    return ShardedHistory(seed) if seed % 12 in (8, 11) else OrderHistory(seed)
