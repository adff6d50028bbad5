"""A periodic task deletes old sessions in small batches, and enqueues itself for the rest (after Celery)."""

from datetime import datetime, timedelta

import msgspec

from ropewalk import App
from tests.app.ordinary.world import done, mail

app = App("cleanup")


class Session(msgspec.Struct):
    id: str
    user: str
    seen: datetime


sessions = app.table(Session)
by_seen = sessions.index("seen")
sessions.index("user")

goodbye = app.job(mail)


@app.command
def sign_in(user: str) -> None:
    sessions.put(Session(user, user, app.now()))


@app.schedule("0 */6 * * *")
@app.command(internal=True)
def sweep() -> None:
    old = [
        item for item in by_seen.between(None, None).page(limit=2).items if item.seen < app.now() - timedelta(days=1)
    ]
    for item in old:
        del sessions[item.id]
        goodbye.enqueue(item.user, "Your session has ended.")
    if old:
        sweep.enqueue()


def begin(test):
    for name in "ada", "ben", "cy", "eve":
        sign_in.call_sync(name)


def meanwhile(test):
    sign_in.call_sync("flo")


def end(test):
    assert (done("mail"), test.rows(sessions)) == (["ada", "ben", "cy", "eve", "flo"], [])
