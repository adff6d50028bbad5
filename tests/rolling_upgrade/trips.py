"""A service whose sagas have only tasks. Run with the nodes' URLs, it is their worker."""

import asyncio
import os
import sys
from pathlib import Path

import msgspec

from ropewalk import Applied, Service
from ropewalk.coordination.sagas import Saga, Step, Task, TaskView, with_sagas, work


class Trip(msgspec.Struct, frozen=True, tag=True):
    number: int


def is_booked(number: int) -> bool:
    return number % 3 > 0


TRIP = Saga(
    "trip",
    input=Trip,
    steps=[
        Step(
            "card",
            do=lambda trip, _: Task("charge", trip.number),
            done="done",
            undo=lambda trip, _: Task("refund", trip.number),
            undone="done",
            timeout_s=3600,
        ),
        Step("room", do=lambda trip, _: Task("book", trip.number), done="done", timeout_s=3600),
    ],
)

service = with_sagas(
    Service.keyed("trips", commands=Trip, value=int, apply=lambda *_: Applied(None)),
    TRIP,
    partitions=int(os.environ.get("TALLY_PARTITIONS", "1")),
)


async def call_provider(task: TaskView) -> str:
    """Record an effect once for each key."""
    Path("workers", f"task by {os.environ['PROCESS_NAME']}").touch()
    if task.kind == "book" and not is_booked(task.data):
        return "full"
    Path("provider", f"{task.kind}-{task.data}", task.key.encode().hex()).mkdir(parents=True, exist_ok=True)
    return "done"


if __name__ == "__main__":
    asyncio.run(work(sys.argv[1:], dict.fromkeys(("charge", "refund", "book"), call_provider), lease_s=5))
