"""Every engine passes every check."""

import asyncio
from collections.abc import Callable
from pathlib import Path
from random import Random

import msgspec
import pytest

from ropewalk.cli.proving.prove_workloads import SIMULATIONS
from ropewalk.core.chain import Position
from ropewalk.core.codec import encode_value
from ropewalk.core.machine import Batch, Machine, Received, Request
from ropewalk.core.partitioning import PartitionId
from ropewalk.storage.local.memory import MemoryEngine, MemorySegmentStore
from ropewalk.storage.local.sqlite import SqliteEngine
from ropewalk.storage.ports.engine import Engine
from ropewalk.testing.machine_checks import check_machine
from ropewalk.testing.workloads.keyed_bank import Bank
from ropewalk.testing.workloads.message_bank import ACCOUNTS, PLACES, Branches, Bring, Refund
from tests.runtime.counter import Add, AddAt, counter
from tests.storage.conformance.ports import ENGINE_CHECKS, EngineCheck, OpenEngine
from tests.testing.batching import check_batching


def memory(_: Path) -> OpenEngine:
    kept = MemoryEngine()
    return lambda: kept


def sqlite(folder: Path) -> OpenEngine:
    return lambda: SqliteEngine(folder)


ENGINES: dict[str, Callable[[Path], Callable[[], Engine]]] = {"memory": memory, "sqlite": sqlite}


@pytest.mark.parametrize("check", ENGINE_CHECKS, ids=lambda check: check.__name__)
@pytest.mark.parametrize("engine", ENGINES)
def test_engine(engine: str, check: EngineCheck, tmp_path: Path) -> None:
    asyncio.run(check(ENGINES[engine](tmp_path)))


def counting(*commands: Add | AddAt) -> list[Request]:
    return [Request(bytes(16), encode_value(command)) for command in commands]


def test_a_keyed_machine() -> None:
    batches = [
        counting(Add("a", 1), AddAt("b", 5, 2_500_000_000)),
        counting(Add("b", 2)),
        counting(),
        counting(Add("a", 3), AddAt("a", 1, 1)),
        counting(Add("c", 1)),
    ]
    asyncio.run(check_machine(counter, batches))


@pytest.mark.parametrize("name", [name for name, each in SIMULATIONS.items() if each.single])
def test_the_machines_of_every_workload(name: str) -> None:
    workload = SIMULATIONS[name].single(0)
    random = Random(5)
    shelf = MemorySegmentStore()
    batches = [workload.opening(), *([workload.request(random) for _ in range(4)] for _ in range(30))]
    asyncio.run(check_machine(lambda: workload.machine(shelf, PartitionId("conformance")), batches))


def brought(number: int) -> list[Received]:
    """Payments from another branch, a refusal to bring one, and money that comes back."""
    bring = Bring(ACCOUNTS[0], ACCOUNTS[number % 5], number % 13, over=ACCOUNTS[1] if number % 3 == 0 else "")
    return [
        Received("town/7", encode_value(bring), tag=b"a"),
        Received("town/8", encode_value("full"), tag=msgspec.json.encode(bring), is_reply=True),
        Received("town/7", encode_value(Refund(ACCOUNTS[2], number % 5))),
    ]


SHELF = MemorySegmentStore()


def branch() -> Machine:
    return Branches().machine(SHELF, PLACES[0])


OPENING = [request for _, request in Branches().opening()]


def test_a_machine_that_gets_messages() -> None:
    random = Random(7)
    batches = [OPENING, *([Branches().request(random)[1] for _ in range(4)] for _ in range(30))]
    asyncio.run(check_machine(branch, batches, messages=lambda number: brought(number) if number > 1 else ()))


def test_how_messages_are_batched_makes_no_difference() -> None:
    def opened() -> Machine:
        machine = branch()
        machine.apply(Batch(Position(1), 1, OPENING))
        return machine

    random = Random(8)
    requests = [Branches().request(random)[1] for _ in range(50)]
    check_batching(opened, requests, messages=[each for number in range(20) for each in brought(number)])


def test_how_a_bank_s_commands_are_batched_makes_no_difference() -> None:
    bank, random = Bank(), Random(6)
    requests = [*bank.opening(), *(bank.request(random) for _ in range(200))]
    check_batching(lambda: bank.machine(MemorySegmentStore(), PartitionId("bank")), requests)
