"""After a crash the records are applied again: what comes out must be what callers were told."""

import asyncio
import subprocess
import sys
from collections.abc import Awaitable, Callable, Mapping
from pathlib import Path

import msgspec
import pytest

from ropewalk import Applied, Entry, Publish, Service, open_engine, open_node
from ropewalk.errors import Damaged, NotDeterministic
from ropewalk.runtime.node.node import Node


class Come(msgspec.Struct, frozen=True, tag=True):
    buyer: str
    note: str = ""


class Crash(Exception):
    """It leaves a node's block, which stops the node as a crash would: no snapshot is written."""


Rule = Callable[[Mapping[str, object], Entry[Come]], Applied[object]]


def hall(rule: Rule, *, value: object = str, reply: object = str, version: int = 1) -> Service:
    return Service.keyed("hall", commands=Come, value=value, reply=reply, apply=rule, version=version)


def sells(seat: str) -> Rule:
    """What a set's order, a clock or random numbers come to: this seat in one process, that one in the next."""
    return lambda _, entry: Applied(seat, {entry.command.buyer: seat})


def serve(
    service: Service,
    folder: Path,
    body: Callable[[Node], Awaitable[object]],
    *,
    crashes: bool = False,
    accept_replay: bool = False,
) -> object:
    told: list[object] = []

    async def main() -> None:
        async with open_node(service, open_engine(f"sqlite:{folder}"), accept_replay=accept_replay) as node:
            told.append(await body(node))
            if crashes:
                raise Crash

    if crashes:
        with pytest.raises(Crash):
            asyncio.run(main())
    else:
        asyncio.run(main())
    return told[0]


def buying(*buyers: str) -> Callable[[Node], Awaitable[list[object]]]:
    async def body(node: Node) -> list[object]:
        return [(await node.call(Come(buyer))).value for buyer in buyers]

    return body


async def looking(node: Node) -> object:
    return (await node.get("ada")).value


@pytest.mark.parametrize("buyers", [["ada"], ["ada", "ben"], ["ada", "ben", "cleo", "dan", "eve"]], ids=len)
def test_a_replay_that_answers_otherwise_stops_the_service_and_says_why(tmp_path: Path, buyers: list[str]) -> None:
    serve(hall(sells("A15")), tmp_path, buying(*buyers), crashes=True)
    with pytest.raises(NotDeterministic) as stopped:
        serve(hall(sells("A7")), tmp_path, looking)
    told = str(stopped.value)
    assert "hall is not deterministic: the record at position 2 ({'type': 'Come', 'buyer': 'ada'" in told
    assert "the order of a set, hash(), random numbers or a clock" in told
    assert serve(hall(sells("A15")), tmp_path, looking) == "A15"


def test_a_replay_that_writes_something_else_is_noticed_though_it_answers_the_same(tmp_path: Path) -> None:
    def writes(seat: str) -> Rule:
        return lambda _, entry: Applied("sold", {entry.command.buyer: seat})

    serve(hall(writes("A15")), tmp_path, buying("ada", "ben"), crashes=True)
    with pytest.raises(NotDeterministic, match="it stored other values the first time"):
        serve(hall(writes("A7")), tmp_path, looking)


def test_a_replay_that_publishes_other_events_is_noticed_though_all_else_is_the_same(tmp_path: Path) -> None:
    """Whoever follows the service has heard of the first ones."""

    def tells(seat: str) -> Rule:
        return lambda _, entry: Applied("yours", effects=[Publish("sold", entry.command.buyer, seat)])

    serve(hall(tells("A15")), tmp_path, buying("ada"), crashes=True)
    with pytest.raises(NotDeterministic, match="it published other events the first time"):
        serve(hall(tells("A7")), tmp_path, looking)
    serve(hall(tells("A15")), tmp_path, looking)


def test_what_a_replay_comes_to_can_be_accepted_once_and_for_all(tmp_path: Path) -> None:
    serve(hall(sells("A15")), tmp_path, buying("ada", "ben"), crashes=True)
    assert serve(hall(sells("A7")), tmp_path, looking, accept_replay=True, crashes=True) == "A7"
    assert serve(hall(sells("A7")), tmp_path, looking) == "A7"


def test_a_rule_that_changes_with_the_version_replays_what_was_told(tmp_path: Path) -> None:
    def changed(_: Mapping[str, object], entry: Entry[Come]) -> Applied[object]:
        seat = "B1" if entry.version >= 2 else "A15"
        return Applied(seat, {entry.command.buyer: seat})

    serve(hall(sells("A15")), tmp_path, buying("ada", "ben"), crashes=True)
    assert serve(hall(changed, version=2), tmp_path, buying("cleo"), crashes=True) == ["B1"]
    assert serve(hall(changed, version=2), tmp_path, looking) == "A15"


class Order(msgspec.Struct, frozen=True):
    seats: list[str] = []


class TitledOrder(msgspec.Struct, frozen=True):
    seats: list[str] = []
    title: str = "none"


def adds(kind: type) -> Rule:
    def rule(state: Mapping[str, object], entry: Entry[Come]) -> Applied[object]:
        before = state.get(entry.command.buyer) or kind()
        changed: dict[str, object] = {"seats": [*before.seats, "A1"]}
        if entry.command.note:
            changed["title"] = entry.command.note
        order = msgspec.structs.replace(before, **changed)
        return Applied(order, {entry.command.buyer: order})

    return rule


OLD = hall(adds(Order), value=Order, reply=Order)
NEW = hall(adds(TitledOrder), value=TitledOrder, reply=TitledOrder)


def test_a_new_field_with_a_default_is_no_difference(tmp_path: Path) -> None:
    serve(OLD, tmp_path, buying("ada", "ada"), crashes=True)
    assert serve(NEW, tmp_path, buying("ada"), crashes=True) == [TitledOrder(["A1", "A1", "A1"])]
    assert serve(NEW, tmp_path, looking) == TitledOrder(["A1", "A1", "A1"])


PROGRAM = """
import asyncio, os, sys
import msgspec
from ropewalk import Applied, Service, open_engine, open_node

class Come(msgspec.Struct, tag=True):
    buyer: str

class Seat(msgspec.Struct):
    number: int
    FIELD

def apply(taken, entry):
    number = RULE
    return Applied(Seat(number))

hall = Service.keyed("hall", commands=Come, value=int, apply=apply)

async def main():
    async with open_node(hall, open_engine("sqlite:" + sys.argv[1])) as node:
        await node.call(Come("ada"))
        os._exit(0)

asyncio.run(main())
"""


def test_a_new_field_of_an_answer_whose_type_is_not_told_is_no_difference(tmp_path: Path) -> None:
    def run(field: str, rule: str) -> str:
        program = tmp_path / "program.py"
        program.write_text(PROGRAM.replace("FIELD", field).replace("RULE", rule))
        ran = subprocess.run(
            [sys.executable, program, tmp_path / "data"], capture_output=True, text=True, check=False
        )
        return ran.stderr

    assert run("", "7") == ""
    assert run("row: int = 0", "7") == ""
    # The same program is still held to what it answered.
    assert run("row: int = 0", "os.getpid()") == ""
    assert "hall is not deterministic" in run("row: int = 0", "os.getpid()")


def test_an_older_program_keeps_the_fields_that_it_does_not_know(tmp_path: Path) -> None:
    async def titles(node: Node) -> None:
        await node.call(Come("ada", "standup"))

    serve(OLD, tmp_path, buying("ada"))
    serve(NEW, tmp_path, titles)
    assert serve(OLD, tmp_path, buying("ada"), crashes=True) == [Order(["A1", "A1", "A1"])]
    assert serve(OLD, tmp_path, buying("ada")) == [Order(["A1"] * 4)]
    assert serve(NEW, tmp_path, looking) == TitledOrder(["A1"] * 4, "standup")


def test_an_older_program_does_not_replay_the_records_of_a_newer_one(tmp_path: Path) -> None:
    async def titles(node: Node) -> None:
        await node.call(Come("ada", "standup"))

    serve(OLD, tmp_path, buying("ada"))
    serve(NEW, tmp_path, titles, crashes=True)
    with pytest.raises(Damaged, match="A newer program of hall, whose values have other fields, wrote"):
        serve(OLD, tmp_path, looking)
    serve(NEW, tmp_path, looking)
    serve(OLD, tmp_path, buying("ada"))
    assert serve(NEW, tmp_path, looking) == TitledOrder(["A1"] * 3, "standup")


def test_an_older_program_needs_only_one_permission_to_go_on_without_new_fields(tmp_path: Path) -> None:
    serve(OLD, tmp_path, buying("ada"))
    serve(NEW, tmp_path, buying("ada"), crashes=True)
    for accepts in (True, False):
        assert serve(OLD, tmp_path, looking, accept_replay=accepts, crashes=True) == Order(["A1"] * 2)
