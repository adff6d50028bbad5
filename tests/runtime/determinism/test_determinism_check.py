"""Another process comes to the same, or tells what is not deterministic."""

import asyncio
import importlib
import os
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from ropewalk import App, Service, open_engine, open_node
from ropewalk.core.chain import Position
from ropewalk.core.codec import Kind, Record, decode_record, encode_record, encode_value
from ropewalk.core.machine import NO_ID, Request
from ropewalk.core.partition import Partition
from ropewalk.core.partitioning import PartitionId
from ropewalk.errors import NotDeterministic, OutcomeUnknown
from ropewalk.runtime.determinism.determinism_check import DeterminismChecker, Difference
from ropewalk.runtime.partition.leader import NotLeading
from ropewalk.runtime.service.service_loader import origin_of
from ropewalk.storage.local.memory import MemorySegmentStore
from tests.cli.running import running
from tests.runtime import hall
from tests.runtime.hall import Come, sound
from tests.support import patient_httpx as httpx

ROOT = Path(__file__).parents[3]
PLACE = PartitionId("hall")
BUYERS = ("ada", "ben", "cleo")


def told(service: Service, *, begun: int = 0, with_state: bool = False) -> Difference | None:
    """What another process says of three buyers; it begins with the state after so many of them."""
    partition = Partition(service.machine(MemorySegmentStore(), PLACE))
    opinion = DeterminismChecker(service)
    for number, buyer in enumerate(BUYERS, start=1):
        request = Request(NO_ID, encode_value(Come(buyer)))
        record = Record(
            kind=Kind.TERM if number == 1 else Kind.BATCH,
            machine_version=1,
            term=1,
            time_ns=number,
            follows=partition.head,
            writer=bytes(16),
            requests=[request],
        )
        stored = decode_record(Position(number), encode_record(record)[0], machine_version_max=1)
        partition.admit(stored)
        replies = partition.apply(stored)
        if number == begun:
            opinion.begin(PLACE, partition.save())
        if number > begun:
            opinion.tell(PLACE, stored, replies, state=partition.digest() if with_state else b"")
    difference = opinion.close()
    assert opinion.unavailable == ""
    return difference


def test_a_sound_machine_has_no_difference() -> None:
    assert told(hall.sound, with_state=True) is None


def test_a_command_that_raises_in_both_processes_is_no_difference() -> None:
    assert told(hall.raising) is None


def test_another_process_goes_on_from_a_saved_state() -> None:
    assert told(hall.sound, begun=2, with_state=True) is None


@pytest.mark.parametrize("name", ["of_a_set", "of_hash", "of_chance", "of_the_clock"])
def test_an_answer_that_depends_on_the_process_is_found(name: str) -> None:
    difference = told(getattr(hall, name))
    assert difference is not None
    assert difference.what.startswith("was answered 'A")
    buyer = BUYERS[difference.position - 1]
    assert difference.command == f"{{'type': 'Come', 'buyer': '{buyer}'}}"
    assert f"hall/0 is not deterministic: at position {difference.position}, " in str(difference)


def test_a_state_that_depends_on_the_process_is_found_behind_right_answers() -> None:
    assert told(hall.silent) is None
    difference = told(hall.silent, with_state=True)
    assert difference is not None
    assert "led to another state" in difference.what


@pytest.mark.parametrize("name", ["silent", "dated"])
def test_a_node_finds_stored_values_that_depend_on_the_process_or_the_day(name: str) -> None:
    async def main() -> None:
        async with open_node(getattr(hall, name), open_engine("memory:")) as node:
            # A quick second process stops the partition before it has answered.
            with suppress(OutcomeUnknown):
                await node.call(Come("ada"))

    with pytest.raises(NotDeterministic, match="stored other values in another process"):
        asyncio.run(main())


def test_a_service_that_is_made_in_a_function_is_not_judged(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("DEBUG", logger="ropewalk")
    opinion = DeterminismChecker(hall.hall(hall.any_of_a_set))
    assert opinion.close() is None
    assert "hall is not a global variable" in opinion.unavailable
    assert "No check in a second process: hall is not a global variable" in caplog.text


@pytest.mark.parametrize(("is_global", "check", "warnings"), [(False, True, 1), (False, None, 0), (True, True, 0)])
def test_a_node_warns_if_it_skips_a_check_that_was_requested(caplog, is_global, check, warnings):
    async def main() -> None:
        service = hall.sound if is_global else hall.hall(hall.first)
        async with open_node(service, open_engine("memory:"), check=check) as node:
            await node.call(Come("ada"))

    asyncio.run(main())
    assert caplog.text.count("No check in a second process") == warnings


def test_a_service_is_found_where_it_is_made_and_not_where_it_is_imported() -> None:
    origin = origin_of(sound)
    assert origin is not None
    assert (origin.module, origin.name) == ("tests.runtime.hall", "sound")


def test_a_reloaded_module_is_searched_again(tmp_path, monkeypatch):
    (file := tmp_path / "reloaded_service.py").write_text("")
    monkeypatch.syspath_prepend(tmp_path)
    module = importlib.import_module("reloaded_service")
    assert origin_of(importlib.import_module("tests.runtime.served").counters()) is None
    file.write_text("from tests.runtime.served import counters\nadded = counters()")
    assert origin_of(importlib.reload(module).added).name == "added"
    del sys.modules["reloaded_service"]


def test_a_module_is_searched_again_while_it_is_imported_or_if_the_check_is_requested(tmp_path, monkeypatch):
    source = """
from ropewalk.runtime.service.service_loader import origin_of
from tests.runtime.served import counters

assert origin_of(counters()) is None
late = counters()
"""
    (tmp_path / "late_service.py").write_text(source)
    monkeypatch.syspath_prepend(tmp_path)
    assert origin_of(importlib.import_module("late_service").late).name == "late"
    monkeypatch.setattr(pytest, "assigned", service := sys.modules.pop("late_service").late, raising=False)
    assert origin_of(service) is None
    assert origin_of(service, rescans=True).name == "assigned"


SCRIPT = """
import asyncio
import msgspec
from ropewalk import Applied, Service
from ropewalk.core.machine import Saved
from ropewalk.runtime.determinism.determinism_check import DeterminismChecker

class Come(msgspec.Struct, tag=True):
    buyer: str

def apply(state, entry):
    return Applied("yours", {entry.command.buyer: "A1"})

hall = Service.keyed("hall", commands=Come, value=str, apply=apply)

async def main():
    with open("runs", "a") as runs:
        runs.write("once ")
    opinion = DeterminismChecker(hall)
    opinion.begin(hall.places[0], Saved({}))
    opinion.close()
    print(opinion.unavailable or "judged")

"""


@pytest.mark.parametrize(
    ("script", "printed"),
    [
        (SCRIPT + "asyncio.run(main())", "judged"),
        (SCRIPT + "if __name__ == '__main__':\n    asyncio.run(main())", "judged"),
        (
            "import pathlib; pathlib.Path('kept').unlink()\n" + SCRIPT + "asyncio.run(main())",
            "__main__ does something, such as opening a file, before all of hall is defined.",
        ),
    ],
)
def test_a_script_is_made_again_without_running_it_again(script: str, printed: str, tmp_path: Path) -> None:
    (tmp_path / "kept").touch()
    (tmp_path / "script.py").write_text(script)
    environment = os.environ | {"PYTHONPATH": str(ROOT)}
    ran = subprocess.run(
        [sys.executable, "script.py"], cwd=tmp_path, env=environment, capture_output=True, text=True, check=False
    )
    assert (ran.stdout.strip(), ran.stderr) == (printed, "")
    assert (tmp_path / "runs").read_text() == "once "


def test_a_difference_of_a_service_beside_an_app_stops_the_node():
    async def main(service) -> None:
        async with App("shop").open("memory:", together=[service], check=True) as node:
            for buyer in BUYERS:
                # A quick second process stops the partition before the last call.
                with suppress(OutcomeUnknown, NotLeading):
                    await node.companions["hall"].call(Come(buyer))

    asyncio.run(main(hall.sound))
    with pytest.raises(NotDeterministic, match="stored other values in another process"):
        asyncio.run(main(hall.silent))


@pytest.mark.parametrize(
    ("name", "flags", "errors"),
    [
        ("silent", ["--allow-origin", "https://example.org"], 1),
        ("silent_at_sites", ["--site", "north"], 1),
        ("sound_at_sites", ["--site", "north"], 0),
    ],
)
def test_a_service_that_flags_have_changed_is_compared(capfd, name, flags, errors):
    with running("serve", f"tests.runtime.hall:{name}", "--check", *flags, environment={}) as node:
        httpx.post(f"{node.url}/commands/Come", json={"buyer": "ada"}).raise_for_status()
        assert node.stop() == errors
    log = capfd.readouterr().err
    assert ("is not deterministic" in log, "No check in a second process" in log) == (bool(errors), False)
