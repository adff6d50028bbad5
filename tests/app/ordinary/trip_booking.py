"""A saga books a trip's parts, and cancels them if one is sold out (after Temporal)."""

from dataclasses import dataclass
from datetime import timedelta

from ropewalk import App, Flow, Refuse
from tests.app.ordinary.world import done, mail, request

app = App("booking")


class SoldOut(Refuse):
    def __init__(self, part: str) -> None:
        super().__init__("sold_out", f"No {part} is left.")
        self.part = part


@dataclass
class Trip:
    id: str
    parts: list[str]
    state: str = "new"


trips = app.table(Trip)
trips.index("state")


def book(trip: Trip, part: str) -> str:
    if part == "yacht":
        raise SoldOut(part)
    request(part, trip.id)
    return f"{part}-{trip.id}"


def cancel(trip: Trip, part: str) -> None:
    request(f"cancel {part}", trip.id)


@app.workflow(reuse="never")
async def book_trip(flow: Flow, trip: Trip) -> None:
    await flow.do(mail, trip.id, "Your trip is being booked.")
    try:
        for item in trip.parts:
            await flow.do(book, trip, item, undo=cancel)
            await flow.sleep(timedelta(hours=5))
    except SoldOut as error:
        await flow.do(mail, trip.id, f"Your {error.part} is sold out.")
        raise


@app.command
def order(trip: Trip) -> None:
    book_trip.using(key=trips.add(trip).id).enqueue(trip)


def begin(test):
    order.call_sync(Trip("ada", ["car", "hotel"]))
    order.call_sync(Trip("ben", ["car", "hotel", "yacht"]))


def meanwhile(test):
    order.call_sync(Trip("cy", ["car", "yacht"]))


def end(test):
    assert done("car") == ["ada", "ben", "cy"]
    assert (done("cancel car"), done("cancel hotel")) == (["ben", "cy"], ["ben"])
    assert done("mail") == ["ada", "ben", "ben", "cy", "cy"]
