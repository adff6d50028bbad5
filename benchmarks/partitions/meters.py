"""An app whose rows count the commands that have changed them, so that a lost or repeated one shows."""

from dataclasses import dataclass

from ropewalk import App

app = App("meters")


@dataclass
class Meter:
    id: int
    address: str
    ticks: int = 0


meters = app.table(Meter)


def new_meter(id: int) -> Meter:
    return Meter(id, f"{id * 7_919 % 100_003} Ropemakers' Street, flat {id % 97}, 20457 Hamburg")


@app.command
def install(start: int, stop: int) -> None:
    for id in range(start, stop):
        meters.add(new_meter(id))


@app.command
def tick(id: int, others: list[int]) -> list[int]:
    rows = [meters[each] for each in (id, *others)]
    for row in rows:
        row.ticks += 1
    return [row.ticks for row in rows]


@app.query
def ticks(id: int) -> list[int]:
    return [meters[id].ticks]


@app.query
def count() -> int:
    return len(meters)


@app.query
def survey(after: str | None, limit: int) -> tuple[list[tuple[int, int]], str | None]:
    page = meters.all().page(after=after, limit=limit)
    return [(row.id, row.ticks) for row in page.items], page.next
