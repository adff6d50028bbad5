"""A rush: buyers arrive together, and each takes the first free seat, or the highest number plus one.

All figures are processor time for one sale, with the callers' own. The ratios are measured on `memory:`, so that no
disk hides the locks' cost. PostgreSQL is compared with `sqlite:`, since both are durable. Its buyers share 16
connections, and `SKIP LOCKED` gives each some free seat, which need not be the first.
"""

import asyncio
import gc
import time
from dataclasses import dataclass
from pathlib import Path
from statistics import median
from typing import Any

import psycopg

from benchmarks.measures import Measure, Result, Setting
from benchmarks.rows.postgresql import PROGRAMS, server
from benchmarks.servers.debian import program
from ropewalk import App, Refuse
from ropewalk.advice.measurement.postgresql import address

_BUYERS, _FEW_BUYERS, _CONNECTIONS = 1_000, 20, 16
_BUY = """
UPDATE seats SET buyer = %s
WHERE id = (SELECT id FROM seats WHERE buyer = '' ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED) RETURNING id
"""

app = App("hall")


@dataclass
class Seat:
    """A seat, which is free while it has no buyer."""

    id: int
    buyer: str = ""


@dataclass
class Ticket:
    """A ticket. The numbers have no gaps."""

    number: int
    buyer: str


seats, tickets = app.table(Seat), app.table(Ticket, key="number")
by_buyer = seats.index("buyer")


@app.command
def fill() -> None:
    """Add the free seats."""
    for number in range(_BUYERS):
        seats.add(Seat(number))


@app.command
def count_seats() -> int:
    """Count the seats under locks, and so after all partitions have them."""
    return len(seats)


@app.command
def take_seat(buyer: str) -> int:
    """Sell the first free seat."""
    if (seat := by_buyer.find("").first()) is None:
        raise Refuse("sold_out")
    seat.buyer = buyer
    return seat.id


@app.command
def take_number(buyer: str) -> int:
    """Sell the ticket with the highest number plus one."""
    last = tickets.all().reversed().first()
    return tickets.add(Ticket(last.number + 1 if last else 0, buyer)).number


def run(setting: Setting) -> Result:
    """Measure how a sale's cost grows with the buyers who wait, and with the partitions."""
    buyers, measures = setting.scale.count(_BUYERS), []
    for name, command in ("first free seat", take_seat), ("highest number plus one", take_number):
        one, few, many = (
            median(asyncio.run(_sale_us(command, "memory:", *sizes)) for _ in range(setting.scale.rounds))
            for sizes in ((1, buyers), (4, _FEW_BUYERS), (4, buyers))
        )
        details = {"one_partition_us": one, "few_buyers_us": few, "four_partitions_us": many}
        for compared, ratio, must, aim in (
            (f"four partitions, {buyers:,} buyers against {_FEW_BUYERS}", many / few, 1.5, 0.5),
            (f"{buyers:,} buyers, four partitions against one", many / one, 15, 3),
        ):
            title = f"rush: {name}, {compared}"
            measures.append(Measure(title, "times the processor time", ratio, False, must, aim, details=details))
    return Result(measures)


def run_postgresql(setting: Setting) -> Result:
    """Measure a durable sale of a seat here and in PostgreSQL."""
    buyers, rounds, costs = setting.scale.count(_BUYERS), range(setting.scale.rounds), {}
    with server(setting.folder, program("pgbench", package="postgresql-15", folder=PROGRAMS).parent):
        costs["PostgreSQL 15, SKIP LOCKED"] = [asyncio.run(_postgresql_us(setting.folder, buyers)) for _ in rounds]
    for name, partitions in ("one partition", 1), ("four partitions", 4):
        engines = [f"sqlite:{setting.folder / f'hall-{partitions}-{number}'}" for number in rounds]
        costs[name] = [asyncio.run(_sale_us(take_seat, engine, partitions, buyers)) for engine in engines]
    title = f"rush: first free seat on disk, {buyers:,} buyers"
    return Result(
        [Measure(f"{title}, {name}", "µs of processor time", median(each), False) for name, each in costs.items()]
    )


async def _sale_us(command: Any, engine: str, partitions: int, buyers: int) -> float:
    async with app.open(engine, partitions=partitions):
        await fill.call()
        # Its writes and releases in the other partitions must not count as sales.
        await count_seats.call()
        gc.collect()
        began_s = time.process_time()
        sold = await asyncio.gather(*[command.using(deadline_s=300).call(f"b{each}") for each in range(buyers)])
        return _checked_us(time.process_time() - began_s, sold, buyers)


async def _postgresql_us(folder: Path, buyers: int) -> float:
    pool = [await psycopg.AsyncConnection.connect(address(folder), autocommit=True) for _ in range(_CONNECTIONS)]
    await pool[0].execute("DROP TABLE IF EXISTS seats; CREATE TABLE seats (id int PRIMARY KEY, buyer text NOT NULL)")
    await pool[0].execute("INSERT INTO seats SELECT generate_series(0, %s::int), ''", (_BUYERS - 1,))
    await pool[0].execute("CREATE INDEX ON seats (buyer, id); ANALYZE seats")
    backends = [Path(f"/proc/{each.info.backend_pid}/schedstat") for each in pool]

    def used_s() -> float:
        return time.process_time() + sum(int(each.read_text().split()[0]) for each in backends) / 1e9

    async def buy(number: int) -> int:
        [(seat,)] = await (await pool[number % _CONNECTIONS].execute(_BUY, (f"b{number}",), prepare=True)).fetchall()
        return int(seat)

    began_s = used_s()
    sold = await asyncio.gather(*map(buy, range(buyers)))
    took_s = used_s() - began_s
    await asyncio.gather(*[each.close() for each in pool])
    return _checked_us(took_s, sold, buyers)


def _checked_us(took_s: float, sold: list[int], buyers: int) -> float:
    if sorted(sold) != list(range(buyers)):
        raise AssertionError(f"{buyers} buyers have not got the first {buyers} numbers, each once")
    return took_s / buyers * 1e6
