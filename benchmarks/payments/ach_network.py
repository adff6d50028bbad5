"""A client that acts as the banks of an ACH network, for a payments node in a process of its own."""

import json
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import httpx
import numpy as np

from ropewalk.systems.payments.ach.balance import EMPTY_BATCH_CONTROL, assemble, put_field
from ropewalk.systems.payments.ach.builder import BatchBuilder, build, header
from ropewalk.systems.payments.ach.columns import routing_of
from ropewalk.systems.payments.ach.layouts import ENTRY
from ropewalk.systems.payments.ach.reader import write
from ropewalk.systems.payments.processing.return_files import OPERATOR_ROUTING

_ROOT = Path(__file__).parents[2]
_BATCH_ENTRIES = 500
_LINE_BYTES = 95
_POLL_S = 0.25


class Network:
    """A node's process id, card port and HTTP client."""

    def __init__(self, pid: int, cards: str, http: httpx.Client) -> None:
        self.pid, self.cards, self.http = pid, cards, http

    def call(self, method: str, path: str, **body: Any) -> Any:
        response = self.http.request(method, path, **body)
        if not response.is_success:
            raise AssertionError(f"{method} {path}: {response.text}")
        return response.json()

    def open_banks(self, count: int, *, own_books: bool = True) -> list[str]:
        """Open banks, and return their routing numbers. Those without their own books have no accounts."""
        banks = [routing_of((99_300_000 if own_books else 99_400_000) + number) for number in range(count)]
        for bank in banks:
            body = {"routing": bank, "name": "BANK", "own_books": own_books, "debit_cap_cents": None}
            self.call("POST", "/institutions", json=body)
        return banks

    def submit(self, content: bytes) -> None:
        self.call("POST", "/files", content=content)

    def settle(self) -> int:
        """Settle all entries, and return the number of the closed window."""
        number: int = self.call("POST", "/windows", json={"through_ns": 4 * 10**18})["window"]
        while not self.call("GET", f"/windows/{number}")["closed_ns"]:
            time.sleep(_POLL_S)
        return number

    def download(self, window: int, kind: str, *, entries: int) -> None:
        """Download all of a window's `deliveries` or `returns`, and check that they have so many entries."""
        path, found = f"/windows/{window}/{kind}", 0
        for file in self.call("GET", path):
            with self.http.stream("GET", f"{path}/{file['routing']}/{file['part']}") as response:
                chunks = response.raise_for_status().iter_bytes(1_000 * _LINE_BYTES)
                found += sum(chunk[::_LINE_BYTES].count(b"6") for chunk in chunks)
        if found != entries:
            raise AssertionError(f"{path} has {found} entries instead of {entries}")


@contextmanager
def network(folder: Path) -> Iterator[Network]:
    """Run a node on SQLite, with a card port."""
    command = [sys.executable, "-m", "ropewalk", "up", "payments", "--port", "0", "--cards-port", "0", "--json"]
    command += ["--engine", f"sqlite:{folder / 'data'}", "--cards-key", str(folder / "card.key")]
    with subprocess.Popen(command, stdout=subprocess.PIPE, cwd=_ROOT) as server:
        try:
            started = json.loads(server.stdout.readline() if server.stdout else b"")
            with httpx.Client(base_url=started["url"], timeout=300, headers={"ropewalk-deadline": "60"}) as http:
                yield Network(server.pid, started["beside"]["cards"], http)
        finally:
            server.terminate()


def payroll(number: int, sender: str, receivers: Sequence[str], *, entries: int) -> bytes:
    """Return a file of credits to random banks among `receivers`. Each file of a node needs its own `number`."""
    batch = batch_of(number, sender)
    batch.add(transaction_code=22, routing_number=sender, account="1", amount_cents=100, individual_name="ADA")
    template = build(header_of(number, sender), [batch]).rows
    random, rows, places = (
        np.random.default_rng(number),
        np.repeat(template[2:3], entries, axis=0),
        np.arange(entries),
    )
    routings = random.choice(np.array(receivers).astype("u8"), entries)
    for name, values in (
        ("receiving_dfi_identification", routings // 10),
        ("check_digit", routings % 10),
        ("dfi_account_number", random.integers(1, 10**10, entries)),
        ("trace_number", int(sender[:8]) * 10**7 + 1 + places),
    ):
        put_field(rows, places, ENTRY[name], values=values.astype("u8"))
    control = np.frombuffer(EMPTY_BATCH_CONTROL, "u1")
    starts = range(0, entries, _BATCH_ENTRIES)
    batches = [np.vstack([template[1], rows[start : start + _BATCH_ENTRIES], control]) for start in starts]
    return write(assemble(template[0].tobytes(), batches, is_adv=False))


def batch_of(company: int, sender: str) -> BatchBuilder:
    return BatchBuilder(
        "PPD",
        odfi=sender[:8],
        company_name="ROPE WORKS",
        company_identification=f"1{company:09}",
        company_entry_description="PAYROLL",
        effective_entry_date="260105",
    )


def header_of(number: int, sender: str) -> bytes:
    letter, minute = divmod(number, 24 * 60)
    return header(
        destination=OPERATOR_ROUTING,
        origin=sender,
        creation_date="260105",
        creation_time=f"{minute // 60:02}{minute % 60:02}",
        file_id_modifier=chr(ord("A") + letter),
    )
