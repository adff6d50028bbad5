"""A topic's settings pass through, unless they would break a promise, and their secrets are never shown."""

import asyncio
import logging
from traceback import format_exception

import pytest
from prometheus_client import generate_latest

from ropewalk.errors import Rejected
from ropewalk.events.kafka import KafkaTopic, with_kafka
from ropewalk.events.kafka.admin import open_admin
from ropewalk.observability.metrics import REGISTRY
from tests.events.kafka.apps import reader_of
from tests.support.waiting import until

SECRET = "hunter2"


@pytest.mark.parametrize(
    "settings",
    [
        {"isolation.level": "read_uncommitted"},
        {"auto.offset.reset": "earliest"},
        {"topic.auto.offset.reset": "latest"},
        {"enable.auto.commit": True},
        {"acks": 1},
        {"request.required.acks": 0},
        {"enable.idempotence": "false"},
        {"delivery.timeout.ms": 1_000},
        {"transactional.id": "a"},
        {"partitioner": "random"},
        {"sasl.password": None},
    ],
)
def test_a_setting_that_would_break_a_promise_is_refused(settings):
    with pytest.raises(Rejected, match=next(iter(settings))):
        KafkaTopic("orders", "localhost:1", settings=settings)


def test_a_setting_may_repeat_what_is_fixed():
    settings = {"acks": "all", "enable.idempotence": "true", "isolation.level": "read_committed"}
    assert KafkaTopic("orders", ["a:1", " [::1]:2"], settings=settings).servers == "a:1,[::1]:2"


def test_a_definition_shows_no_secret():
    assert SECRET not in repr(KafkaTopic("orders", "localhost:1", settings={"sasl.password": SECRET}))
    with pytest.raises(Rejected, match="Put credentials in `settings`") as caught:
        KafkaTopic("orders", f"ada:{SECRET}@localhost:1")
    assert SECRET not in str(caught.value)


@pytest.mark.parametrize(
    ("settings", "shown"),
    [
        ({"sasl.pasword": SECRET}, "sasl.pasword"),
        ({"sasl.password": SECRET, "security.protocol": SECRET}, 'Invalid value "***"'),
        ({"security.protocol": "SSL", "ssl.key.pem": SECRET}, "ssl.key.pem"),
        (
            {
                "security.protocol": "SASL_PLAINTEXT",
                "sasl.mechanism": "OAUTHBEARER",
                "enable.sasl.oauthbearer.unsecure.jwt": True,
                "sasl.oauthbearer.config": f"principal=ada token={SECRET}",
            },
            "***",
        ),
    ],
)
def test_an_error_of_the_client_names_its_cause_without_the_secret(mock, caplog, capfd, settings, shown):
    topic = mock.topic(settings={**settings, "debug": "all"})
    app = with_kafka(reader_of(topic), topic)
    caplog.set_level(logging.DEBUG, "ropewalk")

    @app.command
    def publish() -> None:
        app.publish("sold", "ada")

    async def main():
        async with app.open("memory:") as node:
            await publish.call()
            await until(lambda: len(node.cluster.attention.entries()) == 2)
            health = str(node.cluster.attention.entries())
        with pytest.raises(Rejected) as caught:
            async with open_admin(topic) as admin:
                await admin.describe()
        return health, "".join(format_exception(caught.value))

    health, traceback = asyncio.run(main())
    assert shown in health
    assert SECRET not in health + traceback + caplog.text + "".join(capfd.readouterr())
    assert SECRET.encode() not in generate_latest(REGISTRY)
