"""A group of tasks runs in parallel, and a callback gets all their results (after Celery)."""

import asyncio
from dataclasses import dataclass
from datetime import timedelta
from decimal import Decimal

from ropewalk import App, Flow
from tests.app.ordinary.world import done, mail, request

app = App("chord")


@dataclass
class Total:
    id: str
    amount: Decimal


totals = app.table(Total)
totals.index("amount")


@app.job(at_once=2)
def count_sales(shop: str) -> Total:
    request("warehouse", shop)
    return Total(shop, Decimal(len(shop)))


@app.job
def announce(to: str, text: str) -> None:
    mail(to, text)


@app.command
def save(report: str, parts: list[Total]) -> None:
    totals.add(Total(report, sum(item.amount for item in parts)))


@app.workflow
async def chord(flow: Flow, report: str, shops: list[str]) -> None:
    parts = await asyncio.gather(*[flow.do(count_sales, shop) for shop in shops])
    await flow.do(announce, report, "Your report comes tomorrow.")
    await flow.sleep(timedelta(days=1))
    await flow.do(save, report, parts)


def begin(test):
    chord.start_sync("north", ["ada", "ben", "cy", "cy"])


def meanwhile(test):
    chord.start_sync("south", ["eve", "ben"])


def end(test):
    assert [(row.id, row.amount) for row in test.rows(totals)] == [("north", 10), ("south", 6)]
    assert done("warehouse") == ["ada", "ben", "ben", "cy", "cy", "eve"]
