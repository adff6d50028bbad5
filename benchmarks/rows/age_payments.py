"""Payments after 20,000 ACH files in 500 days, against 2,000, with a retention period of 90 days.

Every six hours nine companies each send five debits, all numbered from 1, and one of an earlier file is returned. The
scheduled windows settle them. The ledger keeps every transfer, so the ACH files' share of the disk is measured apart.
"""

import asyncio
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path

from msgspec.structs import replace

from benchmarks.loads.aging import Step, Workload, compare_ages
from benchmarks.measures import Measure, Result, Setting
from ropewalk import open_engine, open_node
from ropewalk.errors import invariant
from ropewalk.http import ServiceClient
from ropewalk.systems.payments import client as bank
from ropewalk.systems.payments.ach.builder import BatchBuilder, build, header, returned
from ropewalk.systems.payments.ach.reader import write
from ropewalk.systems.payments.banks.messages import OpenOriginator
from ropewalk.systems.payments.processing.messages import GetProgress
from ropewalk.systems.payments.routes.ach import GET_PROGRESS, OPEN_ORIGINATOR
from ropewalk.systems.payments.service import payments_with

_SENDER, _RECEIVER, _OPERATOR = "991000122", "992000231", "990000013"
_COMPANIES = "ABCDEFGHI"
_CUSTOMERS = ("ann", "bob", "cy", "dee", "eve")
_STEP_S = 6 * 3_600
_SETTLED_STEPS = 28
"""After a week a file has settled, whatever the holidays."""


def run(setting: Setting) -> Result:
    """Compare the ages, and the disk space of the ACH files in the second half with that in the first."""
    sizes_mb: dict[int, float] = {}
    workload = Workload(
        system="Payments", unit="ACH files", open=partial(_open, time.time(), sizes_mb), steps=200,
        operations_per_step=len(_COMPANIES) + 1, step_s=_STEP_S,
    )  # fmt: skip
    *measures, disk = compare_ages(setting, workload).measures
    sizes = list(sizes_mb.values())
    first, second = max(sizes[: len(sizes) // 2]), max(sizes[len(sizes) // 2 :])
    name, details = disk.name.replace("disk", "disk of the ACH files"), {"MB in the second half": second}
    files = Measure(name, "times", second / first if first else 1, more_is_better=False, must=1.2, details=details)
    return Result([*measures, files, replace(disk, note="with the ledger, which has no retention period")])


@asynccontextmanager
async def _open(
    began_s: float, sizes_mb: dict[int, float], folder: Path, clock_ns: Callable[[], int]
) -> AsyncIterator[Step]:
    async with open_node(
        payments_with(retention_days=90), open_engine(f"sqlite:{folder}"), clock_ns=clock_ns
    ) as node:
        client = ServiceClient(node)

        async def step(number: int) -> None:
            if number == 0:
                await _open_banks(client)
            for company in _COMPANIES:
                await client.ask(bank.SUBMIT_FILE, bank.AchFile(_file(began_s, number, company)))
            # The first week sends debits instead. A return of a file that was never sent would match a later debit.
            content = _file(began_s, number - _SETTLED_STEPS, _COMPANIES[0], is_return=number >= _SETTLED_STEPS)
            accepted = await client.ask(bank.SUBMIT_FILE, bank.AchFile(content))
            await _until_settled(client, clock_ns())
            if number >= 2 * _SETTLED_STEPS and number % 20 == 0:
                earlier = await client.ask(
                    bank.GET_FILE, bank.GetFile(accepted.file - _SETTLED_STEPS * (len(_COMPANIES) + 1))
                )
                invariant(earlier.states["posted"].entries == 1, "a valid return is posted", file=earlier)
            if number % 20 == 0:
                with suppress(FileNotFoundError):
                    sizes_mb.setdefault(number, sum(each.stat().st_size for each in folder.rglob("ach*.blob")) / 1e6)

        yield step


async def _until_settled(client: ServiceClient, time_ns: int) -> None:
    while True:
        progress = await client.ask(GET_PROGRESS, GetProgress())
        if not progress.windows_open and (progress.next_due_ns is None or progress.next_due_ns > time_ns):
            return
        await asyncio.sleep(0.02)


async def _open_banks(client: ServiceClient) -> None:
    for routing, numbers in ((_SENDER, _COMPANIES), (_RECEIVER, _CUSTOMERS)):
        await client.ask(bank.OPEN_INSTITUTION, bank.OpenInstitution(routing, "BANK"))
        accounts = [bank.NewAccount(routing, each, overdraft=True) for each in numbers]
        await client.ask(bank.OPEN_ACCOUNTS, bank.NewAccounts(accounts))
    for each in _COMPANIES:
        await client.ask(OPEN_ORIGINATOR, OpenOriginator(_SENDER, each, each, each))


def _file(began_s: float, step: int, company: str, *, is_return: bool = False) -> bytes:
    """Return a company's debits of one step, or the return of the first of them."""
    day, minute = time.strftime("%y%m%d %H%M", time.gmtime(began_s + step * _STEP_S)).split()
    sender, receiver = (_RECEIVER, _SENDER) if is_return else (_SENDER, _RECEIVER)
    batch = BatchBuilder(
        "PPD", odfi=sender[:8], company_name=company, company_identification=company,
        company_entry_description="DUES", effective_entry_date=day,
    )  # fmt: skip
    addenda = [returned("R10", trace=int(_SENDER[:8]) * 10**7 + 1, rdfi=int(_RECEIVER[:8]))] if is_return else []
    for customer in _CUSTOMERS[:1] if is_return else _CUSTOMERS:
        batch.add(
            transaction_code=26 if is_return else 27, routing_number=receiver, account=customer,
            amount_cents=1_000 + step % 4, individual_name=customer, addenda=addenda,
        )  # fmt: skip
    head = header(
        destination=_OPERATOR, origin=sender, creation_date=day, creation_time=minute, file_id_modifier=company
    )
    return write(build(head, [batch]))
