"""A subscriber warns of a wrong feed name, URL or kind, and goes on."""

from contextlib import asynccontextmanager

import pytest

from ropewalk import App
from ropewalk.systems.logistics.service import logistics
from ropewalk.systems.payments.service import payments
from tests.access.secured import secured
from tests.runtime.served import client_of, counters
from tests.systems.logistics.shipments.events import document, event
from tests.waiting import until

pytestmark = pytest.mark.anyio


@asynccontextmanager
async def subscribed(name, *kinds, at):
    app, subjects = App("depot"), []

    @app.subscribe(name, *kinds, at=str(at))
    def on_event(subject: str) -> None:
        remember.enqueue(subject)

    @app.job
    async def remember(subject: str) -> None:
        subjects.append(subject)

    async with app.open("memory:") as node:
        yield node, subjects


@pytest.mark.parametrize(
    ("name", "kind", "warning"),
    [
        ("logistics", "geofence.entered", ""),
        ("logistic", "geofence.entered", "subscribes to 'logistic', but the feed at its URL is named 'logistics'"),
        ("logistics", "geofence.enter", "subscribes to 'geofence.enter', but logistics publishes no such events"),
    ],
)
async def test_a_typo_is_logged_once_fires_no_alert_and_stops_nothing(name, kind, warning, caplog):
    async with (
        client_of(logistics) as (client, _),
        subscribed(name, kind, "shipment.status", at=client.base_url) as (node, subjects),
    ):
        await client.post("/epcis/capture", json=document(event("packing")))
        await until(lambda: subjects)
        report = node.cluster.attention.report()
    assert [warning in each for each in caplog.messages if "subscribes to" in each] == [True] * bool(warning)
    notices = ["subscriber_feed"] * (name == "logistic") + ["subscriber_kinds"] * (kind == "geofence.enter")
    assert [each.kind for each in report.notices] == notices
    assert report.attention == []


async def test_the_url_of_another_feed_is_logged(caplog):
    async with (
        client_of(logistics) as (client, _),
        subscribed("logistics", "geofence.entered", at=client.base_url.join("/tracks")),
    ):
        await until(lambda: "the feed at its URL is named 'tracks'" in caplog.text)


async def test_each_feed_of_payments_describes_only_its_own_kinds():
    async with client_of(payments) as (client, _):
        own, activity = [(await client.get(f"{path}/events?describe=true")).json() for path in ("", "/activity")]
    assert (own["name"], activity["name"]) == ("payments", "activity")
    assert own["kinds"]
    assert activity["kinds"]
    assert not set(own["kinds"]) & set(activity["kinds"])


async def test_a_subscriber_without_a_key_names_the_variable_for_it(tmp_path, monkeypatch, caplog):
    async with secured(counters(), tmp_path) as source:
        monkeypatch.setenv("ROPEWALK_CA", str(tmp_path / "ca.pem"))
        async with subscribed("counters", "added", at=source.url):
            await until(lambda: "A subscriber sends the one in ROPEWALK_API_KEY" in caplog.text)
