"""Whoever builds on ropewalk has its types: the marker of PEP 561 goes with the package."""

import subprocess
import sys
from pathlib import Path

PROGRAM = """
from typing import assert_type

from ropewalk import open_engine

reveal_type(open_engine("memory:"))
open_engine(1)

from dataclasses import dataclass

from ropewalk import App, Flow, Hit

app = App("typed")


@app.command
def add(name: str, amount: int = 1) -> int:
    return amount


@app.query(name="listed")
def names(*, limit: int) -> list[str]:
    return []


@app.job(tries=2)
async def mail(to: str) -> float:
    return 0.0


counted, closed = app.event("counted", int), app.event("closed")


def publishing() -> None:
    counted.publish("visits", 1)
    closed.publish("visits")
    counted.publish("visits", "1")  # type: ignore[arg-type]
    counted.publish("visits")  # type: ignore[call-arg]


@dataclass
class Note:
    id: int
    text: str
    vector: list[float]


notes = app.table(Note)
assert_type(notes.index(words={"text": 1}).find().ranked("a"), list[Hit[Note]])
assert_type(notes.index(vector="vector", size=1).find().nearest([1.0]), list[Hit[Note]])


async def step() -> bytes:
    return b""


@app.schedule("* * * * *")
@app.workflow(name="child")
async def check(flow: Flow) -> str:
    return flow.id


@app.workflow
async def sign_up(flow: Flow, name: str) -> bool:
    assert_type(await flow.do(add, name, undo=mail), int)
    assert_type(await flow.do(names, limit=1), list[str])
    assert_type(await flow.do(mail, name), float)
    assert_type(await flow.do(check), str)
    assert_type(await flow.do(step), bytes)
    return True


async def calls() -> None:
    async with app.open("memory:"), app.connect("http://localhost"):
        assert_type(await add.using(key="a").call("visits", amount=2), int)
    with app.open("memory:"), app.connect("http://localhost"):
        assert_type(names.call_sync(limit=1), list[str])
    assert_type(add("visits"), int)
    assert_type(add.enqueue("visits"), str)
    app.router(add, names)
    run = await sign_up.using(key="a").start("ada")
    await run.answer("approve", True)
    assert_type(await run.result(), bool)
    assert_type(sign_up.start_sync("ada").result_sync(), bool)
    assert_type(await sign_up.call("ada"), bool)
    sign_up.enqueue(7)  # type: ignore[arg-type]
    # An ignore that is not needed is an error too.
    await add.call("visits", "2")  # type: ignore[arg-type]
    add.using(key="a").enqueue()  # type: ignore[call-arg]
    names.call_sync(limit="1")  # type: ignore[arg-type]
    names.enqueue(limit=1)  # type: ignore[attr-defined]
"""


def test_mypy_sees_the_types_from_outside_the_repository(tmp_path: Path) -> None:
    (tmp_path / "program.py").write_text(PROGRAM)
    command = [sys.executable, "-m", "mypy", "--strict", "program.py"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False, timeout=300)
    assert 'Revealed type is "ropewalk.storage.ports.engine.Engine"' in done.stdout, done.stdout + done.stderr
    assert 'expected "str"' in done.stdout
    assert "Found 1 error" in done.stdout, done.stdout
