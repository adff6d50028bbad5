"""A message goes through the first provider that works (after DBOS)."""

from dataclasses import dataclass
from datetime import timedelta

from ropewalk import App, Flow, Refuse
from tests.app.ordinary.world import done, mail, request

app = App("fallback")


@dataclass
class Delivery:
    id: str
    provider: str


deliveries = app.table(Delivery)
deliveries.index("provider")


def send(provider: str, to: str) -> Delivery:
    request(provider, "dan" if provider == "sms" and to != "ada" else to)
    return Delivery(to, provider)


@app.command
def record(delivery: Delivery) -> None:
    deliveries.add(delivery)


@app.workflow(on_failure="compensate")
async def notify(flow: Flow, to: str) -> None:
    for item in "sms", "push":
        try:
            delivery = await flow.do(send, item, to, tries=3, pause_s=60)
        except Exception:  # noqa: BLE001 - any failure leads to the next provider
            continue
        await flow.do(mail, to, f"Your code was sent by {item}.")
        await flow.sleep(timedelta(days=1))
        return await flow.do(record, delivery)
    raise Refuse("undeliverable")


STUCK_IF_REWORDED = True


def begin(test):
    for name in "ada", "ben", "dan":
        notify.start_sync(name)


def meanwhile(test):
    notify.start_sync("cy")


def end(test):
    assert [(row.id, row.provider) for row in test.rows(deliveries)] == [
        ("ada", "sms"),
        ("ben", "push"),
        ("cy", "push"),
    ]
    assert done("push") == ["ben", "cy"]
