"""One long conversation with the example agent on SQLite: the cost of a late turn against that of an early one.

The node, its worker and the user share this process. A turn's time is the median of the hundred turns around it.
"""

import asyncio
import time
from contextlib import aclosing
from statistics import mean, median
from typing import Final

from benchmarks.harness.environment import resident_mb
from benchmarks.measures import Measure, Result, Setting
from examples import agent

_EARLY: Final = 100
_LATE: Final = 5_000
_AROUND: Final = 50
_GROWTH_MAX: Final = 1.5
_TOOLS_EVERY: Final = 10


def run(setting: Setting) -> Result:
    """Measure the processor time of both turns, and the process's memory after each."""
    early, late, around = (setting.scale.count(each) for each in (_EARLY, _LATE, _AROUND))
    took_ms, memory_mb = asyncio.run(_converse(setting, late + around))
    early_ms, late_ms = (took_ms[turn - around : turn + around] for turn in (early, late))
    times = {
        "early ms": median(early_ms),
        "late ms": median(late_ms),
        "early mean ms": mean(early_ms),
        "late mean ms": mean(late_ms),
    }
    sizes = {"early MB": memory_mb[early - 1], "late MB": memory_mb[late - 1]}
    costs = {
        "processor time": (times["late ms"] / times["early ms"], times),
        "memory": (sizes["late MB"] / sizes["early MB"], sizes),
    }
    against = f"turn {late:,} against turn {early:,}"
    return Result(
        [
            Measure(f"agent: {name} of {against}", "times", ratio, False, must=_GROWTH_MAX, details=details)
            for name, (ratio, details) in costs.items()
        ]
    )


async def _converse(setting: Setting, turns: int) -> tuple[list[float], list[float]]:
    """Return each turn's processor time in ms, and the memory in MB after it."""
    took_ms, memory_mb = [], []
    async with agent.app.open(f"sqlite:{setting.folder}/agent"):
        await agent.add_credits.call("ada", turns)
        async with aclosing(agent.account_of.watch("ada")) as updates:
            for turn in range(turns):
                began_s = time.process_time()
                text, reply = _exchange(turn)
                await agent.send.call("ada", text)
                async for account in updates:
                    if account.last_reply == reply:
                        break
                took_ms.append(1_000 * (time.process_time() - began_s))
                memory_mb.append(resident_mb()["anonymous_mb"])
                if turn % 100 == 0:
                    setting.tell(f"turn {turn:,}: {took_ms[-1]:.1f} ms, {memory_mb[-1]:.0f} MB")
        if (left := (await agent.account_of.call("ada")).credits) != 0:
            raise AssertionError(f"{left} credits are left.")
    return took_ms, memory_mb


def _exchange(turn: int) -> tuple[str, str]:
    """Return a turn's message, and the reply to it."""
    if turn % _TOOLS_EVERY:
        return str(turn), f"You said {turn}"
    return f"search:{turn} weather:{turn}", f"search:{turn} is done, weather:{turn} is done"
