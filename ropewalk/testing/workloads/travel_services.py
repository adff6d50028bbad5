"""Independent flight and hotel services, and a trip saga that needs both.

Checked by: tests/coordination/sagas/test_service.py
"""

from collections.abc import Mapping
from typing import Final

import msgspec

from ropewalk.coordination.sagas.definition import Replies, Saga, Step, Task
from ropewalk.coordination.sagas.service import with_sagas
from ropewalk.core.companions import Call
from ropewalk.core.effects import Publish
from ropewalk.core.keyed import Applied, Entry
from ropewalk.errors import invariant
from ropewalk.runtime.service.service import Service


class House(msgspec.Struct, frozen=True):
    """A bookable flight or hotel: its free seats or rooms, the trips booked, and whether it is closed."""

    free: int = 0
    booked: tuple[str, ...] = ()
    is_closed: bool = False


class Stock(msgspec.Struct, frozen=True, tag=True):
    """Set the number of free seats or rooms."""

    house: str
    free: int


class Close(msgspec.Struct, frozen=True, tag=True):
    """Close a flight or hotel to bookings and cancellations, or reopen it."""

    house: str
    is_closed: bool = True


class Book(msgspec.Struct, frozen=True, tag=True):
    """Book a seat or room for a trip."""

    house: str
    trip: str


class Cancel(msgspec.Struct, frozen=True, tag=True):
    """Cancel a trip's booking."""

    house: str
    trip: str


def apply(houses: Mapping[str, House], entry: Entry[Stock | Close | Book | Cancel]) -> Applied[House]:
    """Apply a command. A double booking, or cancelling a missing one, stops the partition."""
    command = entry.command
    house = houses.get(command.house, House())
    match command:
        case Stock(name, free):
            return Applied("stocked", {name: House(free, house.booked, house.is_closed)})
        case Close(name, is_closed):
            return Applied("done", {name: House(house.free, house.booked, is_closed)})
        case _ if house.is_closed:
            return Applied("closed")
        case Book(name, trip):
            invariant(trip not in house.booked, "a step is done once", trip=trip)
            if house.free == 0:
                return Applied("sold_out")
            return Applied("booked", {name: House(house.free - 1, (*house.booked, trip))})
        case Cancel(name, trip):
            invariant(trip in house.booked, "only what was done is undone", trip=trip)
            left = tuple(each for each in house.booked if each != trip)
            return Applied("cancelled", {name: House(house.free + 1, left)})


def houses(name: str, partitions: int) -> Service:
    """Return a booking service, for flights or hotels."""
    return Service.keyed(
        name,
        commands=Stock | Close,
        messages=Book | Cancel,
        value=House,
        reply=str,
        apply=apply,
        key=lambda command: command.house,
        partitions=partitions,
    )


class Trip(msgspec.Struct, frozen=True):
    """The input of a trip saga. An empty `hotel` skips that step."""

    id: str
    flight: str
    hotel: str


def book(service: str, house: str, trip: Trip) -> Call:
    """Return the saga call that books a seat or room."""
    return Call(service, house, Book(house, trip.id))


def cancel(service: str, house: str, trip: Trip) -> Call:
    """Return the call that cancels a booking."""
    return Call(service, house, Cancel(house, trip.id))


def tell(trip: Trip, replies: Replies) -> Publish:
    """Return the event that announces a booked trip."""
    return Publish("trip_booked", trip.id, replies)


TRIP: Final = Saga(
    "trip",
    input=Trip,
    steps=[
        Step(
            "flight",
            do=lambda trip, _: book("flights", trip.flight, trip),
            done="booked",
            undo=lambda trip, _: cancel("flights", trip.flight, trip),
            undone="cancelled",
            timeout_s=10,
        ),
        Step(
            "hotel",
            do=lambda trip, _: book("hotels", trip.hotel, trip) if trip.hotel else None,
            done="booked",
            undo=lambda trip, _: cancel("hotels", trip.hotel, trip),
            undone="cancelled",
            timeout_s=10,
            retries=1,
            pause_s=2,
        ),
        Step("mail", do=tell),
    ],
)


def charge(trip: Trip, _: Replies) -> Task:
    """Return the task for an external worker to charge the card."""
    return Task("charge", trip.id)


def refund(trip: Trip, _: Replies) -> Task:
    """Return the task for an external worker to refund the card."""
    return Task("refund", trip.id)


PAID: Final = Saga(
    "paid_trip",
    input=Trip,
    steps=[
        Step("card", do=charge, done="charged", undo=refund, undone="refunded", timeout_s=10, retries=1, pause_s=2),
        *TRIP.steps[:2],
    ],
)


def travel(*sagas: Saga, partitions: int = 1) -> Service:
    """Return the flights service with its sagas (by default `TRIP` and `PAID`) and the hotels service."""
    return with_sagas(houses("flights", partitions), *(sagas or (TRIP, PAID)), others=[houses("hotels", partitions)])
