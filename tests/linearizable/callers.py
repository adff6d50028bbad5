"""Concurrent callers on every path, and the check of what they saw.

A command that was not accepted is left out of the history. So its effect, like a second effect of any command, is a
gap in the counter's values, which no order explains. Receipts settle unknown outcomes, which keeps the search short.
"""

import asyncio
import json
import time
from collections import Counter
from contextlib import suppress
from itertools import count
from typing import NamedTuple

from ropewalk.errors import NotAccepted, OutcomeUnknown
from ropewalk.http.clients.transport import HttpRequest
from ropewalk.net.resilience.deadlines import deadline_in
from ropewalk.testing.checkers.linearizability import Broken, Holds, Operation, check_linearizable
from tests.linearizable import counters
from tests.support.waiting import Wait, pause_up_to, until

IDS = [f"counter-{number}" for number in range(8)]
MANY_IDS = [*IDS, *(f"{kind}-{number}" for kind in ("other", "timed") for number in range(128))]
HTTP_PATHS = "GET query", "POST query", "command", "keyed command"
CONNECTED_PATHS = "connected query", "connected command"


class Call(NamedTuple):
    path: str
    url: str
    home: str
    number: int

    @property
    def writes(self):
        return self.path.endswith("command")


def follow(value, call, answer):
    return answer if answer == value + call.writes else None


async def patiently(call, *arguments):
    wait = Wait(f"an answer to {arguments}")
    while True:
        with suppress(NotAccepted, OutcomeUnknown):
            return await call(*arguments)
        await wait.pause(0.1)


async def respond(target, request, deadline_s=30):
    deadline = deadline_in(deadline_s, now_s=asyncio.get_running_loop().time())
    return await target.send(request, deadline=deadline)


async def send(target, request, deadline_s=30):
    return (await respond(target, request, deadline_s)).json()


class Callers:
    """Callers with one target each, so a frozen node holds up only its own. None is `app.connect`.

    Each calls one of `IDS`, or a share of more `ids`. Those whose target is `quiet` call rarely. No answer is
    expected from a target that is `absent`.
    """

    def __init__(self, targets, random, period_s, lone_clients=None, ids=IDS):
        self.lone_clients, self.ids, self.quiet, self.absent = lone_clients, ids, (), None
        # A follower only forwards a call with a short deadline.
        self.deadlines_s = [1, 4] if ids is IDS else [1, *[4] * 9]
        self.targets, self.random, self.period_s = targets, random, period_s
        self.histories, self.unknown = {id: [] for id in ids}, {id: [] for id in ids}
        self.answered, self.failures = Counter(), 0
        self.numbers, self.is_stopping = count(), False

    @property
    def commands(self):
        return sum(count for (_, path), count in self.answered.items() if path.endswith("command"))

    async def run(self):
        async with asyncio.TaskGroup() as tasks:
            for number in range(len(IDS)):
                for target in [*self.targets * max(1, 3 // len(self.targets)), None, None]:
                    tasks.create_task(self._keep_calling(self.ids[number :: len(IDS)], target))

    async def _keep_calling(self, ids, target):
        while not self.is_stopping:
            # The callers begin their bursts together, so that batches form at a low rate too.
            await Wait().pause(-time.monotonic() % self.period_s)
            if target in self.quiet:
                await pause_up_to(6)
            for path in self.random.choices(HTTP_PATHS if target else CONNECTED_PATHS, k=3):
                id = self.random.choice(ids)
                home = id if self.random.random() < 0.9 else self.random.choice(IDS)
                if not await self.call(id, target, path, home, self.random.choice(self.deadlines_s)):
                    await pause_up_to(0.4)

    async def call(self, id, target, path, home, deadline_s):
        """Make and record one call. Return True if it was answered."""
        call, asked_s = Call(path, target.name if target else "", home, next(self.numbers)), time.monotonic()
        try:
            answer = await self._send(id, target, call, deadline_s)
        except (NotAccepted, OutcomeUnknown) as error:
            self.failures += 1
            if call.writes and isinstance(error, OutcomeUnknown):
                self.unknown[id].append((call, asked_s))
            return False
        self.histories[id].append(Operation(call, answer, asked_s, time.monotonic()))
        self.answered[call.url, path] += 1
        return True

    async def _send(self, id, target, call, deadline_s):
        arguments = {"home": call.home, "id": id} | ({"call": call.number} if call.writes else {})
        if target is None and self.lone_clients:
            return await self.lone_clients.send(call, arguments, deadline_s)
        command = "timed_increment" if id.startswith("timed") else "increment"
        if target is None:
            function = getattr(counters, command if call.writes else "read")
            return await function.using(deadline_s=deadline_s).call(**arguments)
        body = json.dumps(arguments).encode()
        match call.path:
            case "GET query":
                request = HttpRequest("GET", "/queries/read", arguments)
            case "POST query":
                request = HttpRequest("POST", "/queries/read", body=body, changes=False)
            case "command":
                request = HttpRequest("POST", f"/commands/{command}", body=body)
            case _:
                request = HttpRequest("POST", f"/commands/{command}", body=body, key=f"call-{call.number}")
                with suppress(NotAccepted, OutcomeUnknown):
                    return (await send(target, request, deadline_s))["reply"]
                # Overloaded nodes might never answer within the short deadline.
                return (await patiently(send, target, request))["reply"]
        return (await send(target, request, deadline_s))["reply" if call.writes else "answer"]

    async def read_all(self, target):
        await asyncio.gather(*(self.call(id, target, path, id, 30) for id in IDS for path in HTTP_PATHS[:2]))

    async def wait_for_burst(self):
        """Wait until a burst is under way, so that a fault meets calls in flight."""
        await Wait().pause(-time.monotonic() % self.period_s)
        answered = self.answered.total() + self.random.randrange(1, 30)
        await until(lambda: self.answered.total() >= answered)

    async def wait_for_writes(self):
        """Wait until each counter, or share of them, has acknowledged a command that begins from now on."""
        now_s, wait = time.monotonic(), Wait("a write to each counter")
        for number in range(len(IDS)):
            share = [self.histories[id] for id in self.ids[number :: len(IDS)]]
            while not any(each.command.writes and each.asked_s > now_s for own in share for each in own[-50:]):
                await wait.pause(0.02)

    async def wait_for_all_paths(self):
        """Wait until each target has answered more calls on each path, and each counter has changed."""
        before = self.answered.copy()
        await self.wait_for_writes()
        paths = [(each.name, path) for each in self.targets if each is not self.absent for path in HTTP_PATHS]
        for path in [*paths, *(("", path) for path in CONNECTED_PATHS)]:
            wait = Wait(f"answers on {path}")
            while self.answered[path] < before[path] + 3:
                await wait.pause(0.02)

    async def check(self):
        for id, history in self.histories.items():
            values = await patiently(counters.outcomes.call, id, [call.number for call, _ in self.unknown[id]])
            applied = [
                Operation(call, values[call.number], asked_s, None)
                for call, asked_s in self.unknown[id]
                if call.number in values
            ]
            verdict = check_linearizable([*history, *applied], 0, follow)
            if isinstance(verdict, Broken):
                lines = [
                    f"{id} is not linearizable. After",
                    *verdict.longest[-5:],
                    "none can follow:",
                    *verdict.stuck,
                ]
                raise AssertionError("\n".join(map(str, lines)))
            assert isinstance(verdict, Holds), verdict
