"""An app whose jobs run until a file exists."""

import fcntl
import os
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path

from ropewalk import App, Flow, Refuse, this_step
from tests.support.waiting import Wait

app = App("gated")


@dataclass
class Mark:
    id: str
    count: int


marks = app.table(Mark)


@app.command
def mark(id: str) -> None:
    marks.put(Mark(id, marks[id].count + 1 if id in marks else 1))


@app.query
def counts() -> dict[str, int]:
    return {each.id: each.count for each in marks.all()}


@app.job(at_once=2)
async def hold(folder: str, name: str) -> int:
    """Take one of two file locks, which a third job would not get, and wait for the file `open`."""
    for slot in "ab":
        with Path(folder, slot).open("w") as file, suppress(BlockingIOError):
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            Path(folder, f"{name}.began").touch()
            wait = Wait()
            while not Path(folder, "open").exists():
                await wait.pause()
            await mark.using(key=this_step().key).call(name)
            return os.getpid()
    raise Refuse("too_many")


@app.command
def hold_all(folder: str, count: int) -> list[str]:
    return [hold.enqueue(folder, str(number)) for number in range(count)]


@app.workflow
async def hold_between(flow: Flow, folder: str) -> int:
    await flow.do(mark, "before")
    pid = await flow.do(hold, folder, "step")
    await flow.do(mark, "after", key="again")
    return pid


@app.schedule("* * * * *")
@app.command(internal=True)
def tick(due: datetime) -> None:
    mark(f"tick {due}")
