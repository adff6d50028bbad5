"""An app whose calls each start two jobs and a workflow."""

import asyncio
from dataclasses import dataclass
from pathlib import Path

from ropewalk import App, Flow, this_step

KINDS = ("call", "job", "keyed job", "workflow", "step")

app = App("parcels")


@dataclass
class Scan:
    id: str
    count: int = 0


scans = app.table(Scan)


@app.command
def scan(id: str) -> None:
    (scans.get(id) or scans.add(Scan(id))).count += 1


@app.job
async def label(kind: str, number: int) -> None:
    await scan.using(key=this_step().key).call(f"{kind}/{number}")
    # A node that stops or is killed has running jobs.
    await asyncio.sleep(number % 3 / 2)
    if number % 7 == 0 and not (mark := Path(f"failed-{kind}-{number}")).exists():
        mark.touch()
        raise ConnectionError


@app.job(reuse="never")
async def insure(number: int) -> None:
    await scan.using(key=this_step().key).call(f"keyed job/{number}")


@app.workflow
async def deliver(flow: Flow, number: int) -> None:
    await flow.do(label, "step", number)
    await flow.do(scan, f"workflow/{number}")


@app.command
def send(id: str, number: int) -> str:
    scan(id)
    insure.using(key=str(number)).enqueue(number)
    deliver.enqueue(number)
    return label.enqueue("job", number)


@app.query
def counts() -> dict[str, int]:
    return {each.id: each.count for each in scans.all()}
