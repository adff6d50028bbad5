"""An app that notes the numbers of the topic INPUT, and publishes each to the topic OUTPUT."""

import os

from ropewalk import App
from ropewalk.events.kafka import KafkaTopic, with_kafka
from tests.events.kafka.apps import Journal

app = with_kafka(App("relay"), KafkaTopic(os.environ["OUTPUT"], os.environ["SERVERS"]))
journals = app.table(Journal)


@app.subscribe(KafkaTopic(os.environ["INPUT"], os.environ["SERVERS"]))
def relay(key: str, number: int) -> None:
    (journals.get(key) or journals.add(Journal(key))).numbers.append(number)
    app.publish("relayed", key, number)


@app.query
def read() -> dict[str, list[int]]:
    return {each.id: each.numbers for each in journals.all()}
