"""One run: callers go on through rounds of faults, and their history is checked at the end."""

import asyncio
import json
import time
from contextlib import AsyncExitStack
from random import Random

from ropewalk.http.clients.transport import HttpRequest, service_at
from tests.linearizable.callers import IDS, Callers, patiently, send
from tests.linearizable.counters import app
from tests.linearizable.deployments import PARTITIONS, Followers, Nodes, Optimistic, Upgrade, Workers
from tests.linearizable.lone_clients import LoneClients
from tests.support.waiting import Wait, until

SHAPES = {"workers": Workers, "optimistic": Optimistic, "nodes": Nodes, "followers": Followers, "upgrade": Upgrade}
PARTITIONS_MAX = 12
COMMANDS_A_STEP = 1_500


async def record_and_check(folder, shape, *, routed, seed, lone=False, for_s=0, period_s=0.4, report=print):
    """Run at least one round, with a burst of calls every `period_s`. Return the number of answered calls."""
    deployment, random, partitions = SHAPES[shape](), Random(seed), PARTITIONS

    async def split(_):
        nonlocal partitions
        partitions, wait = partitions + PARTITIONS, Wait("the split")
        body = json.dumps({"partitions": partitions}).encode()
        while (await patiently(send, targets[0], HttpRequest("POST", "/cluster/split", body=body)))[
            "state"
        ] != "done":
            await wait.pause(0.3)

    async def settle():
        if isinstance(deployment, Followers):
            await deployment.quiet_leader(callers)
        await callers.wait_for_all_paths()

    async def inject(fault):
        await callers.wait_for_burst()
        await fault(callers)
        await settle()
        report(f"{fault.__name__}: {callers.answered.total()} calls answered, {callers.failures} failed")

    async def check_share(commands_before, attempts_before=0):
        # In this order, so that calls which end meanwhile can only lower the share.
        attempts = await deployment.valid_attempts(callers) - attempts_before
        commands = callers.commands - commands_before
        report(f"Followers ran {attempts:.0f} of {commands} commands.")
        assert attempts > commands / 2

    async def upgrade():
        """Return the numbers of commands and of upgraded followers' attempts while the releases differed."""
        before, after = deployment.steps()
        for step in before:
            await inject(step)
        assert not await deployment.attempts_of_upgraded_nodes(callers)
        await inject(deployment.upgrade_leader)
        too_early = callers.commands, await deployment.attempts_of_upgraded_nodes(callers)
        for step in after:
            await inject(step)
            commands, attempts = callers.commands, await deployment.valid_attempts(callers)
            await until(lambda first=commands: callers.commands >= first + COMMANDS_A_STEP, every_s=0.1)
            await check_share(commands, attempts)
        return too_early

    async with AsyncExitStack() as stack:
        urls = await deployment.start(folder, stack, routed)
        targets = [await stack.enter_async_context(service_at(url)) for url in urls]
        await stack.enter_async_context(app.connect(*urls))
        lone_clients = LoneClients(IDS, urls, stack) if lone else None
        callers = Callers(targets, Random(seed), period_s, lone_clients, deployment.ids)
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(callers.run())
            await settle()
            too_early = await upgrade() if isinstance(deployment, Upgrade) else (0, 0)
            ends_s = time.monotonic() + for_s
            while not callers.is_stopping:
                faults = [deployment.kill_leader, deployment.freeze_leader]
                faults += [deployment.kill_router] * routed + [split] * (
                    deployment.can_split and partitions < PARTITIONS_MAX
                )
                if isinstance(deployment, Followers):
                    faults += [deployment.kill_follower, deployment.skew_clocks]
                for fault in random.sample(faults, len(faults)):
                    await inject(fault)
                if isinstance(deployment, Optimistic):
                    await deployment.wait_for_attempts(targets[0])
                callers.is_stopping = time.monotonic() >= ends_s
        await callers.read_all(targets[0])
        await callers.check()
        if isinstance(deployment, Followers):
            await check_share(*too_early)
    if lone:
        finished, resumed = lone_clients.endings["finish"], lone_clients.endings["resume"]
        report(f"Callers finished {finished} first attempts, and the background threads took over {resumed}.")
        assert min(finished, resumed) > 0
    log = (folder / "log").read_text()
    for sign in "Bug:", ") exited with code":
        assert (at := log.find(sign)) < 0, log[max(0, at - 2_000) : at + 2_000]
    return callers.answered.total()
