"""Seats that are held and then confirmed by a job, with a schedule and an invariant. For `ropewalk prove`."""

from dataclasses import dataclass
from uuid import UUID, uuid4

from ropewalk import App, Refuse

app = App("holds")


@dataclass
class Show:
    name: str
    free: int = 5


@dataclass
class Hold:
    id: UUID
    show: str
    is_confirmed: bool = False


shows, holds = app.table(Show, key="name"), app.table(Hold)


@app.command
def add_show(name: str) -> Show:
    return shows.add(Show(name))


@app.command
def hold(show: str) -> Hold:
    if shows[show].free == 0:
        raise Refuse("sold_out", f"{show} has no free seat.")
    shows[show].free -= 1
    row = holds.add(Hold(uuid4(), show))
    charge.enqueue(row.id)
    return row


@app.command
def confirm(id: UUID) -> None:
    holds[id].is_confirmed = True


@app.job
async def charge(id: UUID) -> None:
    print(f"Charging for {id}")
    await confirm.call(id)


@app.schedule("* * * * *")
@app.job
async def report() -> None:
    print("Sending the report")


@app.invariant
def every_seat_is_free_or_held() -> bool:
    return sum(show.free for show in shows.all()) + len(holds) == 5 * len(shows)
