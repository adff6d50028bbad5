"""The history of one seed: calls of a generated app, with stalls, restarts, splits, a deploy and a subscriber.

Each seed has its own mix of operations, and its own small pages and limits, so that a few rows meet their boundaries.
"""

import asyncio
import sys
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from datetime import datetime
from random import Random

import msgspec
import pytest

from ropewalk.app.database.messages import Call
from ropewalk.app.database.store.keys import encode_key
from ropewalk.app.database.store.overlay import scan
from ropewalk.app.database.store.schema import QUEUE, QUEUE_END
from ropewalk.app.database.transactions.expiry import EXPIRE
from ropewalk.app.database.transactions.queue import Enqueued
from ropewalk.app.node.background.event_catch_up import open_gates
from ropewalk.app.node.background.event_delivery import deliver_events
from ropewalk.app.state_machine.execution.scheduler import QueueScheduler
from ropewalk.app.state_machine.splits.requests import CANCEL_CALL, begin_call
from ropewalk.core.machine import NO_ID, Request
from ropewalk.errors import NotAccepted, OutcomeUnknown
from ropewalk.runtime.node.node import Node
from ropewalk.runtime.partition.local import LocalPartition
from ropewalk.testing.checkers.history import Broken
from ropewalk.testing.checkers.serializability import SerialRun
from ropewalk.testing.simulation.app_partitions import PATIENCE_S
from ropewalk.testing.simulation.concurrent_calls import RetryingCallers
from ropewalk.testing.simulation.harness import Activity
from ropewalk.testing.verdict import Passed, Violation
from ropewalk.testing.virtual_time import seeded, virtual_loop
from tests.generated import apps
from tests.support.waiting import until

_QUERIES = 5
_POLL_S = 0.11
_RECORDS_MAX = 8_000
_DURATION_MAX_S = 400


async def seconds_pass(seconds: float) -> None:
    """Let virtual time pass."""
    with suppress(TimeoutError):
        await asyncio.wait_for(asyncio.Future(), seconds)


class GeneratedHistory(RetryingCallers):
    """Rounds of concurrent calls, each beside one of the `incidents`, and a last round without faults."""

    def __init__(self, seed: int, incidents: list[str] | None = None) -> None:
        random = Random(f"shape {seed}")
        focus = self._focus = apps.FOCUSES[seed % len(apps.FOCUSES)]
        self.shape = apps.draw_shape(random, focus)
        drawn = [random.choice(focus.incidents), random.choice(apps.Focus.incidents)]
        self.incidents = drawn if incidents is None else incidents
        first = apps.build(self.shape, is_second=False)
        super().__init__(first, random.choice(focus.partitions), seed, is_calm=random.random() < 0.5)
        self._second = apps.build(self.shape, is_second=True) if "deploy" in self.incidents else self.app
        self.serial = SerialRun(apps.build(self.shape, is_second="deploy" in self.incidents, is_model=True).code)
        # The serial run doesn't know that a late handler sees the rows that had not expired at its event's time.
        self.awaits_events = not any(each.expires for each in self.shape.tables)
        self._attempts = Random(f"attempts {seed}")
        self.skew_max_ns = random.choice((0, 0, 10**8, 10**9))
        self.copied_per_step, self.swept_per_step = random.choice((7, 40)), random.choice((15, 60))
        self.limits = {
            "ENQUEUED_AT_ONCE": random.choice((1, 2, 3, 256)),
            "BACKFILL_ROWS": (backfill_rows := random.choice((1, 3))),
            "INDEX_BUILD_ROWS": 2 * backfill_rows - 1,
            "WAITING_COMMANDS_MAX": random.choice((3, 4_096, 4_096)),
            # In the real ratio to each other.
            "EXPIRY_STEP_ROWS": (step := random.choice((4, 8))),
            "REMOTE_READS_MAX": 49 * step,
            # The real clock must not affect a run.
            "RECORD_RUN_S": 3_600,
            "SLOW_COMMAND_S": 3_600,
        }
        self._weights = {name: random.choice((0.1, 0.1, 1, 6)) for name in apps.READS + apps.WRITES}
        self._weights |= {name: random.choice((0.1, 1, 6)) for name in apps.EFFECTS}
        self._weights |= {name: 100 / len(focus.operations) for name in focus.operations}
        self._homes, self._pause_s = random.choice(focus.homes), random.choice(focus.spreads_s)
        self._subscribes_at_s = random.choice((0, 10))
        self.limits |= {name: random.choice((2, 64)) for name in ("TURN_COMMANDS_MAX", "_RANGES_AT_ONCE")}

    def run(self) -> Passed | Violation:
        with seeded(self.seed), self.limited():
            return super().run()

    @contextmanager
    def limited(self) -> Iterator[None]:
        modules = [module for name, module in sys.modules.items() if name.startswith("ropewalk.app.")]
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(QueueScheduler, "page_size", self.limits["ENQUEUED_AT_ONCE"])
            for name, value in self.limits.items():
                users = [each for each in modules if name in vars(each)]
                assert users, f"There is no limit {name}."
                for module in users:
                    patch.setattr(module, name, value)
            yield

    def totals(self) -> dict[str, int]:
        runs = [each.run for each in self.serial.commands]
        return {
            "commands": len(runs),
            "records": self.counts["records"],
            "queries": len(self.serial.queries),
            "timers": sum(bool(each.timer) and each.call.name in ("plain", "hinted") for each in runs),
            "expiries": sum(each.call.name == EXPIRE for each in runs),
            "events": sum(each.call.name == "handle" for each in runs),
            "deferred": len(self.recording.deferred - {b""}),
            "crashes": self.counts["crashes"],
            "added partitions": len(self.partitions) - self.partitions[0].place.partitions,
            "deploys": "deploy" in self.incidents,
        }

    def clients(self) -> Iterable[Activity]:
        self.tasks.create_task(self._subscribe())
        self.tasks.create_task(self._bound())
        return [self._rounds()]

    async def _bound(self) -> None:
        while self.counts["records"] < _RECORDS_MAX and self.now_s() < _DURATION_MAX_S:
            await seconds_pass(_POLL_S)
            self.check_records()
        raise Broken(f"a history ends [{self.counts['records']} records, {self.now_s():.0f} s: {self._unsettled()}]")

    # Calls.

    async def _rounds(self) -> None:
        await self._round()
        for incident in self.incidents:
            self.note(f"incident: {incident}")
            await self._round(getattr(self, f"_{incident}")())
        self.end_faults()
        await self._round()
        await self.retry_some()

    async def _round(self, *incident: Activity) -> None:
        names = self.random.choices(("plain", "plain", "hinted", "rehomed"), k=self._focus.commands)
        calls = [self._call_within(self._pause_s, name, tuple(self._weights)) for name in names]
        reading_s = apps.LIFETIMES_S[-1] if incident else self._pause_s
        calls += [self._call_within(reading_s, "look", apps.READS) for _ in range(_QUERIES)]
        await asyncio.wait([self.tasks.create_task(each) for each in (*incident, *calls, self._race_expiry())])

    async def _race_expiry(self) -> None:
        """Change a row just before it expires, and read it just after."""
        await seconds_pass(self.random.random() * self._pause_s)
        lives = [
            (left_s, f"{table} {row['id']} {apps.VALUES - 1}")
            for table, (shape, rows) in enumerate(zip(self.shape.tables, self.serial.rows().values(), strict=False))
            for row in rows
            if shape.expires and row["until"]
            if (left_s := datetime.fromisoformat(row["until"]).timestamp() - virtual_loop().now_ns() / 1e9) > 0
        ]
        if lives:
            left_s, target = min(lives)
            await seconds_pass(left_s - (lead_s := min(left_s, self.random.choice((0.005, 0.03, 0.2)))))
            change = self.random.choice(("renew", "renew", "increase", "delete"))
            racer = self.tasks.create_task(self._send("plain", [f"{change} {target}", self._draw_step(apps.WRITES)]))
            await seconds_pass(lead_s + 0.001)
            await self._send("look", [f"get {target}"])
            await racer

    async def _call_within(self, seconds: float, name: str, operations: tuple[str, ...]) -> None:
        await seconds_pass(self.random.random() * seconds)
        await self._send(name, [self._draw_step(operations) for _ in range(self.random.randint(1, 3))])

    async def _send(self, name: str, steps: list[str]) -> None:
        if name != "look" and (random := self._attempts).random() < 0.3:
            table, key, other = map(random.randrange, (len(self.shape.tables), self.shape.keys, self.shape.keys))
            then = f"{random.choice(apps.WRITES)} {table} {other} {random.randrange(apps.VALUES)}"
            steps.insert(random.randint(0, len(steps)), f"attempt {table} {key} 0 {then}")
        homes = {each: self.random.randrange(self._homes) for each in ("home", "other")[: 1 + (name == "rehomed")]}
        await self.call(self.app.code.functions[name].call_from(msgspec.json.encode({**homes, "steps": steps})))

    def _draw_step(self, operations: tuple[str, ...]) -> str:
        [name] = self.random.choices(operations, [self._weights[each] for each in operations])
        table, key, value = map(self.random.randrange, (len(self.shape.tables), self.shape.keys, apps.VALUES))
        if name not in apps.EFFECTS:
            return f"{name} {table} {key} {value}"
        following = operations if self.random.random() < 0.3 else apps.READS + apps.WRITES
        return f"{name} {table} {key} {value} {self._draw_step(following)}"

    async def _attempt(self, call: Call, id_: bytes) -> bytes:
        # A retry after the deploy is routed by the new code.
        return await super()._attempt(self.app.code.functions[call.name].call_from(call.arguments), id_)

    # Incidents.

    async def _stall(self) -> None:
        logs = [each.place.log_name for each in self.partitions]
        stalled = self.random.choice(logs)
        self.links.cut |= (links := {(stalled, each) for each in logs})
        await seconds_pass(self.random.choice((0.8, 3, 5)))
        self.links.cut -= links

    async def _outage(self) -> None:
        await self._take_down([self.random.randrange(len(self.partitions))])

    async def _blackout(self) -> None:
        await self._take_down(range(len(self.partitions)))

    async def _take_down(self, numbers: Iterable[int]) -> None:
        await seconds_pass(self.random.random() * self._pause_s)
        for number in numbers:
            self.down.add(number)
            self.crash(number)
        await seconds_pass(self.random.choice((1, 4, 4)))
        self.down.clear()

    async def _split(self) -> None:
        if await self._may_split():
            await self.begin_split(partitions=len(self.partitions) + self.random.randint(1, 2))
            if self.random.random() < 0.3:
                await self._cancel_and_repeat_split()

    async def _cancel_and_repeat_split(self) -> None:
        async def has_switched_after(call: Call) -> bool:
            with suppress(NotAccepted, OutcomeUnknown):
                await self.leader(0).submit([Request(NO_ID, msgspec.msgpack.encode(call))])
            return any(each.place.partitions == len(self.partitions) for each in self._machines_of(0))

        await seconds_pass(self.random.random() * 0.3)
        self.note("the split is cancelled, unless it has switched")
        await has_switched_after(CANCEL_CALL)
        await until(lambda: has_switched_after(begin_call(partitions=len(self.partitions))), every_s=1)

    async def _pin(self) -> None:
        if await self._may_split():
            await self.begin_split(key=encode_key(len(self.partitions) - self.partitions[0].place.partitions).hex())

    async def _may_split(self) -> bool:
        """Wait a while for the end of migrations and splits, as an operator must."""
        for _ in range(100):
            machines = [
                machine for number in range(len(self.partitions)) for machine in self._machines_of(number)[-1:]
            ]
            if sum(not (each.schema.is_migrating or each.topology.is_splitting) for each in machines) == len(
                self.partitions
            ):
                return True
            await seconds_pass(_POLL_S)
        return False

    async def _deploy(self) -> None:
        """Restart the partitions in turn with the second release."""
        pause_s = self.random.choice((0, 0.5))
        for number in self.random.sample(range(len(self.partitions)), len(self.partitions)):
            await seconds_pass(self.random.random() * pause_s)
            self.deploy(number, self._second)
        self.app = self._second

    # The subscriber, and the end.

    async def _subscribe(self) -> None:
        """Deliver events and open gates as a node with all leaders does. It restarts whenever it has a new one."""
        await seconds_pass(self._subscribes_at_s)
        service = self.app.service(work=False, partitions=self.partitions[0].place.partitions)
        leaders: dict[int, LocalPartition] = {}
        running: list[asyncio.Task[None]] = []
        while True:
            newest = leaders | {n: each.leaders[-1] for n, each in enumerate(self.partitions) if each.leaders}
            if newest != leaders and len(newest) == len(self.partitions):
                leaders, node = newest, Node(service, [newest[each] for each in sorted(newest)])
                node.colocated = {apps.NAME: node}
                for task in running:
                    task.cancel()
                running = [*map(self.tasks.create_task, (deliver_events(self.app.code, node), open_gates(node)))]
            await seconds_pass(_POLL_S)

    async def settle(self) -> None:
        """Also wait for all timers and events."""
        ends_s = self.now_s() + 3 * PATIENCE_S
        await until(
            lambda: self.now_s() >= ends_s or (self.next_due_in_s is None and (not self._has_unhandled_events())),
            every_s=1,
        )
        await super().settle()

    def _has_unhandled_events(self) -> bool:
        count = sum(len(each.effects.events) - (each.run.call.name == "handle") for each in self.serial.commands)
        return count > len(self.waiting_events())

    def waiting_events(self) -> list[Call]:
        """Return the handler's calls that have arrived and not run. In the end, each must be behind a dead letter."""
        rows = scan(self.serial.states[-1], QUEUE, QUEUE_END)
        calls = [msgspec.msgpack.decode(row, type=Enqueued).call for _, row in rows]
        return [each for each in calls if each.name == "handle"]
