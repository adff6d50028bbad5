"""A page that shows seats being taken. Open it in two windows.

pip install fastapi
uvicorn examples.seats:api        then open http://127.0.0.1:8000
"""

import os
from dataclasses import dataclass
from pathlib import Path

from fastapi import FastAPI
from fastapi.responses import FileResponse

from ropewalk import App, Refuse

SEATS = [f"{row}{number}" for row in "ABCDE" for number in range(1, 9)]


@dataclass
class Ticket:
    show: str
    seat: str
    guest: str


app = App("seats")
tickets = app.table(Ticket, key=("show", "seat"))


@app.command
def take(show: str, seat: str, guest: str) -> None:
    """Take a free seat."""
    if seat not in SEATS:
        raise Refuse("no_such_seat", "The hall has no such seat.", 404)
    if (show, seat) in tickets:
        raise Refuse("taken", f"Somebody else has just taken {seat}.")
    tickets.add(Ticket(show, seat, guest))


@app.query
def seats(show: str) -> dict[str, str | None]:
    """Return each seat with its guest."""
    guests = {each.seat: each.guest for each in tickets.find(show)}
    return {seat: guests.get(seat) for seat in SEATS}


api = FastAPI(lifespan=app.lifespan(os.environ.get("SEATS_ENGINE", "memory:")))
api.include_router(app.router(take, seats))


@api.get("/")
def page() -> FileResponse:
    """Return the page."""
    return FileResponse(Path(__file__).with_name("index.html"))
