"""A task delivers a webhook, and tries again later while its receiver is busy (after Celery)."""

from dataclasses import dataclass
from datetime import timedelta

from ropewalk import App, RetryAfter
from tests.app.ordinary.world import done, request

app = App("retries")


@dataclass
class Hook:
    id: str
    state: str = "pending"


hooks = app.table(Hook)
hooks.index("state")


@app.command
def mark(id: str, state: str) -> None:
    item = hooks[id]
    item.state = state


@app.query
def is_receiver_open() -> bool:
    return app.now().hour >= 20


@app.job(tries=20, rate="10/m")
def deliver(hook: Hook, text: str) -> None:
    if not is_receiver_open.call_sync():
        raise RetryAfter(timedelta(hours=2))
    request("receiver", hook.id, text)
    mark.call_sync(hook.id, "delivered")


@app.command
def emit(id: str) -> None:
    deliver.enqueue(hooks.add(Hook(id)), "Your order has shipped.")


def begin(test):
    emit.call_sync("ada")
    emit.call_sync("ben")


def meanwhile(test):
    emit.call_sync("cy")


def end(test):
    assert (
        done("receiver") == [row.id for row in test.rows(hooks) if row.state == "delivered"] == ["ada", "ben", "cy"]
    )
