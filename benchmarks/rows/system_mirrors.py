"""`ropewalk mirror --once` on payments: a refresh after 100 transfers, with many and with few stored."""

import os
import sqlite3
import subprocess
import sys
import time
from contextlib import ExitStack, closing
from pathlib import Path
from statistics import median

from benchmarks.measures import Measure, Result, Setting
from benchmarks.servers.serving import ROOT, Served, served

_ACCOUNTS = 1_000
_STORED = 100_000
_ADDED = 100
_TRANSFERS_A_REQUEST = 5_000


class _Bank:
    """A served ledger and its mirror. Each transfer moves one unit."""

    def __init__(self, server: Served, folder: Path) -> None:
        self._server = server
        self._folder = folder
        self._count = 0
        server.post("/ledger/accounts", [{"id": str(at + 1), "ledger": 1, "code": 1} for at in range(_ACCOUNTS)])

    def transfer(self, count: int) -> None:
        numbers = range(self._count + 1, self._count + count + 1)
        for start in range(0, count, _TRANSFERS_A_REQUEST):
            self._server.post("/ledger/transfers", [*map(_transfer, numbers[start : start + _TRANSFERS_A_REQUEST])])
        self._count += count

    def refresh(self) -> tuple[float, float]:
        """Run the command, check its result, and return its seconds and its peak memory in MB."""
        file = self._folder / "mirror.db"
        words = ["mirror", "--once", "--url", self._server.url, "--to", f"sqlite:{file}"]
        environment = os.environ | {"XDG_CACHE_HOME": str(self._folder)}
        began_s = time.perf_counter()
        command = [sys.executable, "-m", "ropewalk", *words]
        with subprocess.Popen(command, cwd=ROOT, env=environment, stdout=subprocess.DEVNULL) as process:
            _, status, usage = os.wait4(process.pid, 0)
        seconds = time.perf_counter() - began_s
        with closing(sqlite3.connect(file)) as database:
            [[total]] = database.execute("SELECT sum(amount_posted) FROM transfers")
        if status or total != self._count:
            raise AssertionError(f"The mirror ended with {status}, and has {total} of {self._count} transfers.")
        return seconds, usage.ru_maxrss / 1_000


def _transfer(number: int) -> dict[str, object]:
    return {
        "id": str(number),
        "debit_account_id": str(number % _ACCOUNTS + 1),
        "credit_account_id": str((number + 1) % _ACCOUNTS + 1),
        "amount": "1",
        "ledger": 1,
        "code": 1,
    }


def run(setting: Setting) -> Result:
    """Refresh two mirrors in turn. The times are those of the whole command, with its start."""
    small = setting.scale.count(_STORED)
    details: dict[str, float] = {}
    banks = {}
    with ExitStack() as stack:
        for size, count in ("small", small), ("large", 10 * small):
            folder = setting.folder / size
            server = stack.enter_context(served(["ropewalk", "up", "payments", "--engine", f"sqlite:{folder}/data"]))
            bank = banks[size] = _Bank(server, folder)
            bank.transfer(count)
            details[f"{size}_first_copy_s"], details[f"{size}_first_copy_mb"] = bank.refresh()
            setting.tell(f"{count:,} transfers are mirrored")
        seconds: dict[str, list[float]] = {size: [] for size in banks}
        for _ in range(setting.scale.rounds):
            for size, bank in banks.items():
                bank.transfer(_ADDED)
                seconds[size].append(bank.refresh()[0])
    details |= {f"{size}_s": median(each) for size, each in seconds.items()}
    name = f"mirror of payments: a refresh after {_ADDED} transfers, {10 * small:,} stored against {small:,}"
    return Result([Measure(name, "times", details["large_s"] / details["small_s"], False, must=1.5, details=details)])
