"""Two apps. `hub` runs on the cluster, and an `outpost` of each release echoes its events.

hub ──sent──► outpost ──echoed──► hub ──► a job, a workflow, and a signal to a run that continues as new
"""

import json
import os
from dataclasses import dataclass
from pathlib import Path

from ropewalk import App, Flow, this_step

URLS = json.loads(os.environ.get("SOURCE_URLS", '{"hub": "http://hub", "old": "http://old", "new": "http://new"}'))
COLLECTORS = 4
SIGNALS_A_RUN = 5

hub, outpost = App("hub"), App(os.environ.get("PROCESS_NAME", "outpost"))


@dataclass
class Parcel:
    number: int
    label: str = ""


@dataclass
class Tally:
    kind: str
    number: int
    count: int = 0


tallies = hub.table(Tally, key=("kind", "number"))
by_number = tallies.index("number")


def note_worker(kind: str) -> None:
    Path("workers", f"{kind} by {os.environ['PROCESS_NAME']}").touch()


@hub.command
def count(kind: str, number: int) -> None:
    tally = tallies.get((kind, number)) or tallies.add(Tally(kind, number))
    tally.count += 1


@hub.job
async def count_in_job(number: int) -> None:
    note_worker("job")
    await count.using(key=this_step().key).call("job", number)


async def step() -> None:
    note_worker("workflow")


@hub.workflow
async def count_in_workflow(flow: Flow, number: int) -> None:
    await flow.do(step)
    await flow.do(count, "workflow", number)


@hub.workflow(queued=["number"], reuse="never")
async def collect(flow: Flow) -> None:
    for _ in range(SIGNALS_A_RUN):
        await flow.do(count, "signal", await flow.wait("number", timeout_s=86_400, type=int))
    flow.continue_as_new()


@hub.command
def begin() -> None:
    for number in range(COLLECTORS):
        collect.using(key=str(number)).enqueue()


@hub.command
def send(number: int) -> None:
    count("call", number)
    hub.publish("sent", str(number), Parcel(number, "sent"))


@outpost.subscribe("hub", "sent", at=URLS["hub"])
def echo(subject: str, parcel: Parcel) -> None:
    outpost.publish("echoed", subject, parcel)


@hub.subscribe("old-outpost", "echoed", at=URLS["old"])
def hear_old(subject: str, parcel: Parcel) -> None:
    count(f"old {parcel.label}", parcel.number)
    count_in_job.enqueue(parcel.number)
    collect.answer(str(parcel.number % COLLECTORS), "number", parcel.number)


@hub.subscribe("new-outpost", "echoed", at=URLS["new"])
def hear_new(subject: str, parcel: Parcel) -> None:
    count(f"new {parcel.label}", parcel.number)
    count_in_workflow.enqueue(parcel.number)


@hub.query
def everything() -> dict[str, int]:
    return {f"{each.kind} {each.number}": each.count for each in tallies}


@hub.query
def page(through: int, reverse: bool, after: str | None = None) -> tuple[list[str], str | None]:
    rows = by_number.between(1, through)
    found = (rows.reversed() if reverse else rows).page(after=after, limit=7)
    return [f"{each.kind} {each.number}" for each in found.items], found.next
