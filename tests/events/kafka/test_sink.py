"""An app or a system sends each event to a topic at least once, in the order of its subject."""

import asyncio
import json
import re
from dataclasses import replace
from datetime import datetime
from shutil import copytree, rmtree

import pytest
from click.testing import CliRunner
from confluent_kafka import KafkaError

from ropewalk import App
from ropewalk.cli.main import main as cli
from ropewalk.cli.main import main as command_line
from ropewalk.errors import NotAccepted, Rejected
from ropewalk.events.cloudevents import Origin, attributes_of
from ropewalk.events.kafka import KafkaTopic, with_kafka
from ropewalk.events.kafka.headers import headers_of
from ropewalk.http.server import serving
from ropewalk.runtime.calls.event_readers import cursor_of, list_readers
from ropewalk.runtime.service.event_feeds import read_ends
from ropewalk.storage.local.memory import MemoryEngine
from tests.cli.running import ropewalk, running
from tests.events.kafka.apps import call, expect, problem_of, reader_of, writer_to
from tests.support import patient_httpx as httpx
from tests.support.splitting import split
from tests.support.waiting import until, until_sync


def numbers_in(kafka, topic):
    """Return the first copy of each event, by subject."""
    numbers = {}
    for message in {dict(each.headers())["ce_id"]: each for each in kafka.messages(topic)}.values():
        numbers.setdefault(message.key().decode(), []).append(json.loads(message.value()))
    return numbers


async def has_sent_all(node):
    readers = [await list_readers(each) for each in node.partitions]
    return all(each and not each[-1].behind for each in readers)


def test_an_event_is_a_cloud_event_in_binary_mode(kafka):
    topic = kafka.topic()
    app = with_kafka(App("shop"), topic, kinds={"paid", "closed"})

    @app.command
    def pay() -> None:
        app.publish("paid", "zoë", {"cents": 5})
        app.publish("checked", "zoë")
        app.publish("closed", "")

    async def main():
        async with app.open("memory:") as node:
            await pay.call()
            await until(lambda: has_sent_all(node))
            return (await node.partitions[0].read_events(0)).events[0].time_ns

    time_ns = asyncio.run(main())
    paid, closed = kafka.messages(topic)
    headers = {name: value.decode() for name, value in paid.headers()}
    assert datetime.fromisoformat(headers.pop("ce_time")).timestamp() == pytest.approx(time_ns / 1e9, abs=1e-3)
    assert re.fullmatch("shop-[0-9a-f]{32}", headers.pop("ce_id"))
    assert headers == {
        "ce_specversion": "1.0",
        "ce_source": "/shop/0",
        "ce_type": "paid",
        "ce_subject": "zoë",
        "ce_sequence": "00000000000000000001",
        "content-type": "application/json",
    }
    assert (paid.key().decode(), paid.value()) == ("zoë", b'{"cents":5}')
    assert closed.value() == b"null"
    assert "ce_subject" not in dict(closed.headers())


def test_a_traced_event_has_the_headers_of_cloud_events_and_of_opentelemetry():
    event = attributes_of(Origin("shop/0", 1, 0), kind="paid", subject="", data=b"", trace={"traceparent": "00-1"})
    traced = {name: value for name, value in headers_of(event).items() if "trace" in name}
    assert traced == {"ce_traceparent": "00-1", "traceparent": "00-1"}


def test_a_subject_keeps_its_order_across_partitions_a_split_and_an_outage(mock, tmp_path):
    topic, subjects = mock.topic(3), ["ada", "ben", "cy"]
    app = writer_to(topic)

    async def publish(rounds):
        for number in range(rounds):
            await asyncio.gather(*(call(app, "publish", f"account-{number}", each) for each in subjects))

    async def main():
        with mock.down():
            async with app.open(f"sqlite:{tmp_path}") as node:
                await publish(5)
                await split(node, partitions=3)
                await publish(15)
        async with app.open(f"sqlite:{tmp_path}") as node:
            await publish(5)
            await until(lambda: has_sent_all(node))

    asyncio.run(main())
    assert numbers_in(mock, topic) == {each: [*range(25)] for each in subjects}


def test_events_that_have_left_memory_wait_on_disk_for_kafka(mock, tmp_path):
    topic = mock.topic(8)
    app = with_kafka(App("shop"), topic, kinds={"small"})

    @app.command
    def publish(kind: str, size: int) -> None:
        app.publish(kind, "ada", "x" * size)

    async def main():
        with mock.down():
            async with app.open(f"sqlite:{tmp_path}") as node:
                await until(lambda: list_readers(node.partitions[0]))
                await publish.call("small", 1)
                for _ in range(24):
                    await publish.using(deadline_s=60).call("large", 900_000)
                assert (await list_readers(node.partitions[0]))[0].backlog_bytes
        async with app.open(f"sqlite:{tmp_path}") as node:
            await until(lambda: has_sent_all(node))

    asyncio.run(main())
    assert numbers_in(mock, topic) == {"ada": ["x"]}


def test_a_request_that_is_resent_to_an_earlier_copy_gives_its_events_the_same_ids(mock, tmp_path):
    topic = mock.topic()
    app = with_kafka(App("shop"), topic)

    @app.command
    def pay(cents: int) -> None:
        app.publish("paid", "ada", cents)
        app.publish("paid", "ada", cents)

    async def run(folder, *calls):
        async with app.open(f"sqlite:{folder}") as node:
            for key, cents in calls:
                await pay.using(key=key).call(cents)
            if calls:
                await until(lambda: has_sent_all(node))

    data = tmp_path / "data"
    asyncio.run(run(data))
    copytree(data, tmp_path / "earlier")
    asyncio.run(run(data, ("a", 5), ("b", 5)))
    for each in data.iterdir():
        rmtree(each) if each.is_dir() else each.unlink()
    copytree(tmp_path / "earlier", data, dirs_exist_ok=True)
    assert CliRunner().invoke(command_line, ["resume", "--engine", f"sqlite:{data}"]).exit_code == 0
    asyncio.run(run(data, ("b", 5), ("a", 6)))
    ids = [dict(each.headers())["ce_id"] for each in mock.messages(topic)]
    assert (ids[4:6], len(set(ids))) == (ids[2:4], 6)


def test_no_event_passes_one_that_the_broker_refuses(mock, caplog):
    topic = mock.topic(settings={"batch.num.messages": 2})
    app = writer_to(topic)

    async def main():
        async with app.open("memory:") as node:
            mock.refuse_next_batch(KafkaError.MSG_SIZE_TOO_LARGE)
            await asyncio.gather(*(call(app, "publish", "a", "ada") for _ in range(10)))
            await until(lambda: has_sent_all(node))

    asyncio.run(main())
    assert numbers_in(mock, topic) == {"ada": [*range(10)]}
    # The client may raise its fatal error before it reports the message. Then only a further refusal names the event.
    assert "too large" in caplog.text


def test_an_event_that_is_too_large_even_when_compressed_waits_until_it_is_skipped(mock, tmp_path):
    topic, engine = mock.topic(), f"sqlite:{tmp_path}"

    async def main():
        for _ in range(100):
            mock.refuse_next_batch(KafkaError.MSG_SIZE_TOO_LARGE)
        async with (app := writer_to(topic)).open(engine) as node:
            await call(app, "publish", "a", "ada")
            [id_] = re.findall(r"skip=\{\W+([\w-]+)", await problem_of(node))
        mock.accept_batches()
        async with (app := writer_to(topic, skip={id_})).open(engine) as node:
            await call(app, "publish", "a", "ada")
            await until(lambda: has_sent_all(node))

    asyncio.run(main())
    assert numbers_in(mock, topic) == {"ada": [1]}


def test_purged_events_stop_the_sink_until_they_may_be_missed(kafka, tmp_path):
    topic, engine = kafka.topic(), f"sqlite:{tmp_path}"

    async def main():
        async with writer_to(topic).open(engine) as node:
            await until(lambda: has_sent_all(node))
        app = writer_to(KafkaTopic(topic.name, topic.servers, alias="other"), kinds={"none"})
        async with app.open(engine) as node:
            await call(app, "publish", "a", "ada")
            await until(lambda: node.replicas[0].partition.feed.readers.known.get("kafka:other"))
            await until(lambda: node.replicas[0].partition.feed.readers.known["kafka:other"].cursor.through)
            with pytest.raises(NotAccepted, match=f"read by {topic.label}"):
                await node.cluster.purge(within_s=0)
            # As a purge of release 0.9.0 did.
            await node.partitions[0].forget_before(node.replicas[0].partition.time_ns + 1)
            await call(app, "publish", "a", "ada")
        async with writer_to(topic).open(engine) as node:
            assert "events 1 to 1 of writer/0 are no longer kept" in await problem_of(node)
        assert numbers_in(kafka, topic) == {}
        async with writer_to(topic, accept_missed=True).open(engine) as node:
            await until(lambda: has_sent_all(node))

    asyncio.run(main())
    assert numbers_in(kafka, topic) == {"ada": [1]}


def test_a_new_sink_can_begin_after_the_latest_event_and_a_subscriber_drops_repeats(kafka, tmp_path):
    topic, engine = kafka.topic(), f"sqlite:{tmp_path}"

    async def main():
        for alias, start in ("first", "earliest"), ("second", "latest"), ("third", "earliest"):
            app = writer_to(KafkaTopic(topic.name, topic.servers, alias=alias, start=start))
            async with app.open(engine) as node:
                await until(lambda: is_at(node, alias, 0))  # noqa: B023
                await call(app, "publish", "a", "ada")
                last = (await node.partitions[0].read_events(None)).last
                await until(lambda: is_at(node, alias, last))  # noqa: B023
        async with (reader := reader_of(topic)).open("memory:"):
            await expect(reader, {"ada": [0, 1, 2]})

    async def is_at(node, alias, number):
        readers = await list_readers(node.partitions[0])
        return any(each.reader == f"kafka:{alias}" and each.through >= number for each in readers)

    asyncio.run(main())
    assert [each.value() for each in kafka.messages(topic)] == [b"0", b"1", b"0", b"1", b"2"]


def test_a_new_sink_skips_no_event_from_between_its_start_and_its_registration(kafka, monkeypatch):
    topic, engine, has_published = kafka.topic(start="latest"), MemoryEngine(), asyncio.Event()

    async def read_ends_late(feed):
        await has_published.wait()
        return await read_ends(feed)

    async def main():
        async with (app := writer_to(replace(topic, alias="other"), kinds={"none"})).open(engine):
            for _ in range(3):
                await call(app, "publish", "a", "ada")
        monkeypatch.setattr("ropewalk.events.kafka.sink.read_ends", read_ends_late)
        async with (app := writer_to(topic)).open(engine) as node:
            for _ in range(2):
                await call(app, "publish", "a", "ada")
            has_published.set()
            await until(lambda: has_passed(node.partitions[0], 5))

    async def has_passed(partition, number):
        return (await cursor_of(partition, topic.label)).through == number

    asyncio.run(main())
    assert numbers_in(kafka, topic) == {"ada": [3, 4]}


@pytest.mark.parametrize("workers", ["1", "2"])
def test_a_system_sends_its_feed(kafka, tmp_path, workers):
    topic = kafka.topic()
    (tmp_path / "sinks.py").write_text(f"""
from ropewalk.events.kafka import KafkaTopic, with_kafka
def estimates(service):
    return with_kafka(service, KafkaTopic({topic.name!r}, {kafka.servers!r}), kinds=["shipment.eta"])
""")
    options = "--engine", "sqlite:data", "--workers", workers, "--with", "sinks:estimates"
    with running("up", "logistics", *options, folder=tmp_path) as server:
        shipment = {"device": "van", "stop": 1, "to": {"lat": 52.55, "lon": 13.4, "metres": 50}}
        httpx.put(f"{server.url}/shipments/parcel-7", json=shipment).raise_for_status()
        httpx.get(f"{server.url}/?id=van&lat=52.5&lon=13.4&timestamp=2026-01-01T09:00:00Z").raise_for_status()
        assert "eta" in until_sync(numbers_in, kafka, topic, every_s=0.3)["parcel-7"][0]
        server.stop()


def test_a_restore_lists_the_sink_whose_events_get_new_ids(kafka, tmp_path):
    topic = kafka.topic()

    async def main():
        async with writer_to(topic).open("memory:") as node, serving(node, port=0) as url:
            await until(lambda: has_sent_all(node))
            await asyncio.to_thread(CliRunner().invoke, cli, ["backup", f"{tmp_path}/backup", "--url", url])

    asyncio.run(main())
    restored = CliRunner().invoke(cli, ["restore", f"{tmp_path}/backup", "--engine", f"sqlite:{tmp_path}/copy"])
    assert f"its data is the same:\n  writer, events to {topic.alias}\n" in restored.output


@pytest.mark.parametrize(
    ("feature", "mistake"), [("json:missing", "no function missing"), ("builtins:id", "must return the service")]
)
def test_a_wrong_feature_is_named(feature, mistake):
    done = ropewalk("up", "coordination", "--engine", "memory:", "--port", "0", "--with", feature)
    assert done.returncode
    assert mistake in done.stderr


def test_a_mistake_in_a_definition_is_named():
    topic = KafkaTopic("orders", "localhost:1")
    with pytest.raises(Rejected, match="already sends to orders"):
        with_kafka(writer_to(topic), topic)
    with pytest.raises(Rejected, match="lists at least one kind"):
        writer_to(topic, kinds="paid")
    with pytest.raises(Rejected, match="KafkaTopic"):
        writer_to("orders")
