"""An app that piles up one kind of backlog. It imports little, since its memory is measured.

    python -m benchmarks.events.backlogs FOLDER KIND COUNT

adds so many items, or with a count of 0 only starts. Then it prints the bytes of its private memory.
"""

import asyncio
import logging
import sys
from dataclasses import dataclass
from datetime import timedelta
from typing import Final

from ropewalk import App, Flow, Refuse
from ropewalk.coordination.jobs.client import read
from ropewalk.coordination.jobs.messages import ListQueues, QueueView
from ropewalk.host.memory_limit import private_bytes
from ropewalk.runtime.node.node import Node

_AT_ONCE: Final = 250
_TEXT: Final = "x" * 200
_DAY: Final = timedelta(days=1)
_SETTLE_S: Final = 2.0

app = App("backlogs")


@dataclass
class Note:
    """A row."""

    id: int
    text: str


notes = app.table(Note)


@app.command
def refuse(text: str) -> None:  # noqa: ARG001
    """Fail, as during an outage."""
    raise Refuse("unavailable")


@app.job(tries=1)
async def send(text: str) -> None:  # noqa: ARG001
    """Fail, as during an outage."""
    raise ConnectionError("unavailable")


@app.workflow
async def approve(flow: Flow, text: str) -> None:  # noqa: ARG001
    """Wait for a day."""
    await flow.sleep(_DAY.total_seconds())


@app.command
def add(kind: str, first: int, count: int) -> None:
    """Add items of a kind."""
    for number in range(first, first + count):
        match kind:
            case "rows":
                notes.add(Note(number, _TEXT))
            case "timers":
                refuse.using(after=_DAY).enqueue(_TEXT)
            case "dead letters":
                refuse.enqueue(_TEXT)
            case "waiting jobs":
                send.using(after=_DAY).enqueue(_TEXT)
            case "failed jobs":
                send.enqueue(_TEXT)
            case "waiting runs":
                approve.enqueue(_TEXT)
            case _:
                raise Refuse("unknown_kind")


async def _count(node: Node, kind: str) -> int | None:
    """Return how many items the background work has made, or None if the command itself makes them."""
    match kind:
        case "dead letters":
            return len(node.replicas[0].partition.aside)
        case "failed jobs":
            return sum(each.failed for each in await read(node, ListQueues(), list[QueueView]))
        case "waiting runs":
            return sum(each.done for each in await read(node, ListQueues(), list[QueueView]))
    return None


async def _run(folder: str, kind: str, count: int) -> None:
    async with app.open(f"sqlite:{folder}", cache_mb=32) as node:
        for first in range(0, count, _AT_ONCE):
            last = min(count, first + _AT_ONCE)
            await add.call(kind, first, last - first)
            while (done := await _count(node, kind)) is not None and done < last:
                await asyncio.sleep(0.02)
        await asyncio.sleep(_SETTLE_S)
        print(private_bytes())


if __name__ == "__main__":
    logging.disable(logging.ERROR)
    asyncio.run(_run(sys.argv[1], sys.argv[2], int(sys.argv[3])))
