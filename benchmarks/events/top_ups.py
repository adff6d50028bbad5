"""An app that takes the same top-up as a command over HTTP, and as a message from the Kafka of BENCH_KAFKA."""

import os
from dataclasses import dataclass

from ropewalk import App
from ropewalk.events.kafka import KafkaTopic

app = App("top-ups")


@dataclass
class TopUp:
    cents: int
    reference: str


@dataclass
class Wallet:
    id: str
    cents: int = 0


wallets = app.table(Wallet)


def _credit(customer: str, top_up: TopUp) -> None:
    (wallets.get(customer) or wallets.add(Wallet(customer))).cents += top_up.cents


app.command(name="credit")(_credit)
app.subscribe(KafkaTopic("top-ups", os.environ["BENCH_KAFKA"]), name="on_top_up")(_credit)


@app.query
def total() -> int:
    return sum(each.cents for each in wallets.all())
