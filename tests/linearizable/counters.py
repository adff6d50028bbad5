"""Counters with a receipt for each increment. A call whose `home` is another counter may span partitions."""

from dataclasses import dataclass
from datetime import datetime

from ropewalk import App

app = App("counters")


@dataclass
class Counter:
    id: str
    value: int = 0
    changed: datetime | None = None


@dataclass
class Receipt:
    counter: str
    call: int
    value: int


counters = app.table(Counter)
receipts = app.table(Receipt, key=("counter", "call"))


@app.command(partition_by="home")
def increment(home: str, id: str, call: int) -> int:
    if id not in counters:
        counters.add(Counter(id))
    counters[id].value += 1
    # A call that runs twice must count twice, and not be refused.
    if (id, call) not in receipts:
        receipts.add(Receipt(id, call, counters[id].value))
    return counters[id].value


@app.command(partition_by="home")
def timed_increment(home: str, id: str, call: int) -> int:
    value, now = increment(home, id, call), app.now()
    # No order of calls explains this answer.
    if now < (counters[id].changed or now):
        return -1
    counters[id].changed = now
    return value


@app.query(partition_by="home")
def read(home: str, id: str) -> int:
    return counters[id].value if id in counters else 0


@app.query
def outcomes(id: str, calls: list[int]) -> dict[int, int]:
    return {call: receipts[id, call].value for call in calls if (id, call) in receipts}
