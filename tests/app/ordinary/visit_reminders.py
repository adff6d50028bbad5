"""A reminder is due a day before a visit, and is moved or revoked with it (after Celery)."""

from dataclasses import dataclass
from datetime import datetime, timedelta

from ropewalk import App
from tests.app.ordinary.world import done, mail

app = App("reminders")


@dataclass
class Visit:
    id: str
    at: datetime


visits = app.table(Visit)
visits.index("at")


@app.job
def send(visit: Visit, text: str) -> None:
    mail(visit.id, text)


@app.command(internal=True)
def remind(visit: Visit, text: str) -> None:
    send.enqueue(visit, text)


@app.command
def book(id: str, hours: int) -> None:
    item = Visit(id, app.now() + timedelta(hours=hours))
    visits.put(item)
    remind.using(at=item.at - timedelta(days=1), key=id, replace=True).enqueue(item, "Your visit is tomorrow.")


@app.command
def revoke(id: str) -> None:
    del visits[id]
    remind.cancel(id)


def begin(test):
    for name, hours in ("ada", 2), ("ben", 48), ("cy", 48), ("eve", 48):
        book.call_sync(name, hours)


def meanwhile(test):
    book.call_sync("ben", 72)
    revoke.call_sync("cy")


def end(test):
    assert done("mail") == ["ada", "ben", "eve"]
