"""Without Numba the ledger gives the same results and stores the same bytes, and each way opens the other's data.

The plain ledger runs in one other process, which can't import Numba and takes every warning as an error.
"""

import asyncio
import pickle
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from ropewalk import open_engine, open_node
from ropewalk.core.machine import NO_ID, Request
from ropewalk.storage.local.memory import MemorySegmentStore
from ropewalk.systems.payments.banks.index import AccountIndex, keys_of
from ropewalk.systems.payments.jit import USES_NUMBA
from ropewalk.systems.payments.ledger.commands import Operation, decode_reply, encode
from ropewalk.systems.payments.ledger.layout import ACCOUNT, TRANSFER, WIDE_MAX, TransferFlags, rows_of
from ropewalk.systems.payments.ledger.ledger import Ledger
from ropewalk.systems.payments.ledger.memtable import HISTORY
from ropewalk.systems.payments.ledger.oracle import Account, Transfer
from ropewalk.systems.payments.ledger.statuses import TransferStatus
from ropewalk.systems.payments.service import ledger_with
from tests.systems.payments.ledger.both import Both
from tests.systems.payments.ledger.scenarios import Scenario

SEEDS = range(20)
STEPS = 25
PLAIN = """
import pickle, sys
sys.modules["numba"] = None
from tests.systems.payments.ledger import test_plain
assert not test_plain.USES_NUMBA
name, arguments = pickle.load(sys.stdin.buffer)
pickle.dump(getattr(test_plain, name)(*arguments), sys.stdout.buffer)
"""

Stored = tuple[dict[str, bytes], dict[str, bytes]]
"""The parts of a snapshot, and its blobs."""


def without_numba(function: Callable[..., Any], *arguments: object) -> Any:
    assert USES_NUMBA, "the tests need the extra fast"
    call = pickle.dumps((function.__name__, arguments))
    command = [sys.executable, "-W", "error", "-c", PLAIN]
    ran = subprocess.run(command, input=call, cwd=Path(__file__).parents[4], capture_output=True, check=False)
    assert ran.returncode == 0, ran.stderr.decode()
    return pickle.loads(ran.stdout)


def stored(both: Both) -> Stored:
    saved = both.ledger.save()
    parts = {name: bytes(part) for name, part in saved.parts.items()}
    return parts, {name: bytes(both.shelf.get(name)) for name in saved.blobs}


def run_scenario(seed: int, snapshot: Stored | None = None) -> tuple[Stored, Stored]:
    """Return what is stored halfway and at the end. The second half starts from `snapshot`, if there is one.

    Every result is compared with the oracle's on the way.
    """
    scenario = Scenario(seed)
    both = scenario.both
    for _ in range(STEPS):
        scenario.step()
    halfway = stored(both)
    parts, blobs = snapshot or halfway
    both.shelf = MemorySegmentStore()
    for name, blob in blobs.items():
        both.shelf.put(name, blob)
    both.ledger = Ledger(both.shelf, **both.sizes)
    both.ledger.load(parts)
    for _ in range(STEPS):
        scenario.step()
    both.check()
    return halfway, stored(both)


def overflow() -> tuple[set[str], Stored]:
    """Carry between words, borrow from them, and overflow every sum. Return the statuses and what is stored."""
    both = Both()
    both.create_accounts(*(Account(id=number, ledger=1, code=1) for number in range(1, 8)))
    pending = TransferFlags.PENDING
    moves = [
        *((1, 2, amount, 0) for amount in (2**64 - 1, 1, WIDE_MAX - 2**64)),
        *((3, 4, amount, pending) for amount in (2**64 - 1, 1, WIDE_MAX - 2**64)),
        *((debit, credit, 1, 0) for debit, credit in ((1, 5), (5, 2), (3, 5), (5, 4))),
        *((debit, credit, 1, pending) for debit, credit in ((3, 5), (5, 4))),
    ]
    statuses = both.create_transfers(
        *(
            Transfer(id=WIDE_MAX - 1 - place, debit_account_id=debit, credit_account_id=credit, amount=amount,
                     ledger=1, code=1, flags=flags)
            for place, (debit, credit, amount, flags) in enumerate(moves)
        ),
        Transfer(id=1, pending_id=WIDE_MAX - 6, flags=TransferFlags.VOID_PENDING_TRANSFER),
        Transfer(id=2, pending_id=WIDE_MAX - 5, flags=TransferFlags.VOID_PENDING_TRANSFER),
    )  # fmt: skip
    both.time_ns = 2**63 - 100
    late = Transfer(id=3, debit_account_id=6, credit_account_id=7, ledger=1, code=1, flags=pending, timeout=2**32 - 1)
    statuses += both.create_transfers(late)
    both.check()
    return set(statuses), stored(both)


def find_accounts() -> list[int]:
    """Return the slots of 1,600 account numbers, of which the index has 1,500."""
    keys = keys_of(np.arange(1_600, dtype="i4") % 3, np.arange(1_600).astype("S17"))
    index = AccountIndex()
    index.add(keys[:700])
    index.add(keys[700:1_500])
    return index.find(keys).tolist()


def pay(folder: Path, count: int) -> list[str]:
    """Open the service in a folder, and return the statuses of the transfers 1 to `count`."""
    accounts = rows_of(ACCOUNT, [{"id": number, "ledger": 1, "code": 1} for number in (1, 2)])
    fields = {"debit_account_id": 1, "credit_account_id": 2, "amount": 2**127 - 1, "ledger": 1, "code": 1}
    transfers = rows_of(TRANSFER, [{"id": number, **fields} for number in range(1, count + 1)])
    commands = (encode(Operation.CREATE_ACCOUNTS, accounts), encode(Operation.CREATE_TRANSFERS, transfers))

    async def submit() -> bytes:
        async with open_node(ledger_with(), open_engine(f"sqlite:{folder}")) as node:
            answers = await node.submit([Request(NO_ID, each) for each in commands], partition=0)
            return answers.replies[1] or b""

    results = decode_reply(Operation.CREATE_TRANSFERS, asyncio.run(submit()))
    return [TransferStatus(status).name.lower() for status in results["status"].tolist()]


def run_all(snapshots: list[Stored], folder: Path) -> dict[str, Any]:
    return {
        "scenarios": [run_scenario(seed, snapshots[seed]) for seed in SEEDS],
        "overflow": overflow(),
        "slots": find_accounts(),
        "statuses": pay(folder, 2),
    }


@pytest.fixture(scope="module")
def compiled() -> list[tuple[Stored, Stored]]:
    return [run_scenario(seed) for seed in SEEDS]


@pytest.fixture(scope="module")
def plain(compiled: list[tuple[Stored, Stored]], tmp_path_factory: pytest.TempPathFactory) -> dict[str, Any]:
    folder = tmp_path_factory.mktemp("ledger")
    assert pay(folder, 1) == ["created"]
    return {"folder": folder, **without_numba(run_all, [halfway for halfway, _ in compiled], folder)}


def test_the_plain_ledger_stores_the_same_bytes_and_goes_on_from_compiled_snapshots(compiled, plain) -> None:
    assert any(blobs for (_, blobs), _ in compiled)
    assert plain["scenarios"] == compiled


def test_the_compiled_ledger_goes_on_from_plain_snapshots(plain) -> None:
    for seed in SEEDS[:5]:
        halfway, end = plain["scenarios"][seed]
        assert run_scenario(seed, halfway)[1] == end


def test_no_uninitialised_memory_is_stored_with_balances(compiled) -> None:
    balances = [blob for _, (_, blobs) in compiled for name, blob in blobs.items() if name.startswith("balances")]
    assert balances
    assert not np.frombuffer(b"".join(balances), HISTORY)["unused"].any()


def test_sums_carry_and_overflow_alike(plain) -> None:
    statuses, _ = plain["overflow"]
    assert statuses == {"created"} | {each.name.lower() for each in TransferStatus if "OVERFLOWS" in each.name}
    assert plain["overflow"] == overflow()


def test_account_numbers_are_found_alike(plain) -> None:
    assert plain["slots"] == find_accounts() == [*range(1_500), *[-1] * 100]


def test_each_way_opens_the_folder_that_the_other_wrote(plain) -> None:
    assert plain["statuses"] == ["exists", "created"]
    assert pay(plain["folder"], 3) == ["exists", "exists", "overflows_debits_posted"]
