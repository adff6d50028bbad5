"""Each message of a topic takes effect once and in order, or its partition stops loudly."""

import asyncio
from dataclasses import replace

import pytest

from ropewalk import App, Flow
from ropewalk.coordination.workflows.limits import SIGNALS_MAX
from ropewalk.events.kafka import KafkaTopic
from ropewalk.observability.metrics import REGISTRY
from tests.app.teams import placed_with
from tests.cli.running import asked, ropewalk, running
from tests.events.kafka.apps import expect, numbered, problem_of, reader_of
from tests.events.kafka.brokers import REAL_SERVERS
from tests.harness.requirements import skip_as_impossible
from tests.support import patient_httpx as httpx
from tests.support.splitting import split
from tests.support.waiting import until, until_sync


@pytest.fixture
def engine(tmp_path):
    return f"sqlite:{tmp_path}"


def run_until(topic, engine, journals, **options):
    async def main():
        async with app.open(engine) as node:
            await expect(app, journals)
            assert "subscriber" not in [each.kind for each in node.cluster.attention.entries()]

    app = reader_of(topic, **options)
    asyncio.run(main())


def run_into_problem(topic, engine, journals, **options):
    async def main():
        async with app.open(engine) as node:
            problem = await problem_of(node)
            await expect(app, journals)
            return problem

    app = reader_of(topic, **options)
    return asyncio.run(main())


async def has_read(node, topic, partition, offset):
    return await node.partitions[0].last_accepted(f"events:{topic.label}/{partition}@") > offset


@pytest.mark.parametrize("ordered_by", ["partition", "key"])
def test_messages_take_effect_once_and_in_order_through_a_restart_and_a_split(kafka, engine, ordered_by):
    topic, keys = kafka.topic(3, ordered_by=ordered_by), [f"key-{each}" for each in range(12)]
    kafka.produce(topic, [(key, str(number)) for number in range(100) for key in keys])
    run_until(topic, engine, {key: [*range(100)] for key in keys})
    app = reader_of(topic)

    async def main():
        async with app.open(engine) as node:
            later = [(key, str(number)) for number in range(100, 130) for key in keys]
            await asyncio.gather(asyncio.to_thread(kafka.produce, topic, later), split(node, partitions=3))
            kafka.produce(topic, [(key, "130") for key in keys])
            await expect(app, {key: [*range(131)] for key in keys})

    asyncio.run(main())


def test_a_split_app_keeps_the_order_between_the_keys_of_a_partition(kafka):
    topic = kafka.topic()
    kafka.produce(topic, [(f"key-{number % 7}", str(number)) for number in range(40)])
    app = reader_of(topic, journal="all")

    async def main():
        async with app.open("memory:", partitions=3):
            await expect(app, {"all": [*range(40)]})

    asyncio.run(main())


def test_the_group_and_the_metrics_follow_the_position_but_do_not_decide_it(kafka, tmp_path):
    topic = kafka.topic()
    kafka.produce(topic, numbered("ada", range(3)))
    app, labels = reader_of(topic), {"service": "reader", "log": f"{topic.label}/0"}
    with app.open(f"sqlite:{tmp_path}/first"):
        until_sync(lambda: kafka.committed(topic, "ropewalk.reader") == 3, every_s=0.3)
        until_sync(lambda: REGISTRY.get_sample_value("ropewalk_subscriber_events_behind", labels) == 0)
    run_until(topic, f"sqlite:{tmp_path}/second", {"ada": [0, 1, 2]})


def test_start_and_after_choose_where_it_begins(kafka, engine):
    topic = kafka.topic(start="latest")
    kafka.produce(topic, numbered("ada", range(3)))

    async def begin():
        async with reader_of(topic).open(engine) as node:
            await until(lambda: has_read(node, topic, 0, 3))

    asyncio.run(begin())
    kafka.produce(topic, numbered("ada", [3]))
    run_until(topic, engine, {"ada": [3]})
    run_until(topic, engine, {"ada": [3, 2, 3]}, after={f"{topic.name}/0": 1})
    # Neither its removal nor a number that was used before moves the position again.
    kafka.produce(topic, numbered("ada", [4]))
    run_until(topic, engine, {"ada": [3, 2, 3, 4]})
    run_until(topic, engine, {"ada": [3, 2, 3, 4, 4]}, after={f"{topic.name}/0": 3})
    kafka.produce(topic, numbered("ada", [5]))
    run_until(topic, engine, {"ada": [3, 2, 3, 4, 4, 5]}, after={f"{topic.name}/0": 1})


def test_deleted_offsets_stop_only_their_partition_until_they_may_be_missed(kafka, engine):
    topic = kafka.topic(2)
    for number in range(2):
        kafka.produce(topic, numbered("ada", [number]), partition=0)
    kafka.delete_records(topic, 0, before=1)
    run_until(topic, engine, {"ada": [1]})
    # Partition 1 was empty at the first start.
    for number in range(3):
        kafka.produce(topic, numbered("ben", [number]), partition=1)
    kafka.delete_records(topic, 1, before=2)
    kafka.produce(topic, numbered("ada", [2]), partition=0)
    problem = run_into_problem(topic, engine, {"ada": [1, 2]})
    assert f"{topic.label}/1" in problem
    assert "deleted the unread offsets 0 to 1" in problem

    async def catch_up():
        async with (app := reader_of(topic, accept_missed=True)).open(engine) as node:
            await expect(app, {"ada": [1, 2], "ben": [2]})
            await until(lambda: node.partitions[0].last_accepted(f'events:mark:["waived","{topic.label}/1"]'))

    asyncio.run(catch_up())
    # The option is left in the code.
    kafka.produce(topic, numbered("ben", [3]), partition=1)
    kafka.delete_records(topic, 1, before=4)
    assert "an earlier loss" in run_into_problem(topic, engine, {"ada": [1, 2], "ben": [2]}, accept_missed=True)


def test_the_markers_of_transactions_are_gaps_and_no_loss_when_they_are_deleted(kafka, engine):
    # The mock gives a marker no checksum.
    topic = kafka.topic(settings={"check.crcs": bool(REAL_SERVERS)})
    for number in range(2):
        kafka.transact(topic, numbered("ada", [number]))

    async def read_all():
        async with reader_of(topic).open(engine) as node:
            await until(lambda: has_read(node, topic, 0, 4))

    asyncio.run(read_all())
    kafka.delete_records(topic, 0, before=4)
    kafka.produce(topic, numbered("ada", [2]))
    run_until(topic, engine, {"ada": [0, 1, 2]})


def test_a_batch_that_fails_its_checksum_is_not_skipped(mock):
    topic = mock.topic()
    # The mock gives the marker of a transaction no checksum.
    for number in range(2):
        mock.transact(topic, numbered("ada", [number]))
    app = reader_of(topic)

    async def main():
        async with app.open("memory:") as node:
            assert "failed CRC32C check" in await problem_of(node)
            await until(lambda: mock.committed(topic, "ropewalk.reader") == 1, every_s=0.3)
            await expect(app, {"ada": [0]})

    asyncio.run(main())


def test_an_aborted_transaction_takes_no_effect(kafka, engine):
    if not REAL_SERVERS:
        skip_as_impossible("the mock cluster delivers aborted transactions; set KAFKA_SERVERS")
    topic = kafka.topic()
    for number in range(3):
        kafka.transact(topic, numbered("ada", [number]), commits=number != 1)
    run_until(topic, engine, {"ada": [0, 2]})


def test_a_recreated_topic_stops_until_it_has_a_new_alias(kafka, engine):
    topic = kafka.topic()
    kafka.produce(topic, numbered("ada", range(2)), timestamp=2 * 10**12 if not REAL_SERVERS else 0)
    run_until(topic, engine, {"ada": [0, 1]})
    kafka.delete(topic.name)
    kafka.create(topic.name, 1)
    kafka.produce(topic, numbered("ben", range(3)), timestamp=2 * 10**12 if not REAL_SERVERS else 0)
    assert "another id" in run_into_problem(topic, engine, {"ada": [0, 1]})
    run_until(replace(topic, alias="second"), engine, {"ada": [0, 1], "ben": [0, 1, 2]})


@pytest.mark.parametrize(("count", "sign"), [(1, "ends at offset 1"), (3, "another message has the offset 1")])
def test_a_recreated_topic_is_noticed_without_ids(mock, engine, count, sign):
    mock.show_ids(False)
    topic = mock.topic()
    mock.produce(topic, numbered("ada", range(2)), timestamp=1_000)
    run_until(topic, engine, {"ada": [0, 1]})
    mock.delete(topic.name)
    mock.create(topic.name, 1)
    mock.produce(topic, numbered("ben", range(count)), timestamp=2_000)
    assert sign in run_into_problem(topic, engine, {"ada": [0, 1]})


@pytest.mark.parametrize(
    ("kept", "sign"), [(1, "truncation detected"), (2, "another message has the offset 2"), (3, "")]
)
def test_a_new_leader_is_followed_unless_it_has_replaced_messages_that_were_read(mock, engine, kept, sign):
    mock.show_ids(False)
    topic = mock.topic()
    mock.produce(topic, numbered("ada", range(3)), timestamp=1_000)
    run_until(topic, engine, {"ada": [0, 1, 2]})
    # The mock can't truncate. Here the topic gets its first messages again, and then others with the same timestamp.
    mock.delete(topic.name)
    mock.create(topic.name, 1)
    mock.produce(topic, numbered("ada", range(kept)), timestamp=1_000)
    mock.set_leader(topic, 0, 1)
    mock.produce(topic, numbered("ben", range(3)), timestamp=1_000)
    if sign:
        assert sign in run_into_problem(topic, engine, {"ada": [0, 1, 2]})
    options = {"after": {f"{topic.name}/0": kept - 1}} if sign else {}
    run_until(topic, engine, {"ada": [0, 1, 2], "ben": [0, 1, 2]}, **options)


def test_a_topic_that_is_recreated_while_it_is_read_stops(kafka):
    topic = kafka.topic()
    kafka.produce(topic, numbered("ada", range(5)))
    app = reader_of(topic)

    async def main():
        async with app.open("memory:") as node:
            await expect(app, {"ada": [*range(5)]})
            kafka.delete(topic.name)
            kafka.create(topic.name, 1)
            assert "recreated" in await problem_of(node)

    asyncio.run(main())


def test_a_new_partition_is_read_from_its_start(kafka):
    topic = kafka.topic(start="latest")
    app = reader_of(topic)

    async def main():
        async with app.open("memory:") as node:
            await until(lambda: has_read(node, topic, 0, 0))
            if REAL_SERVERS:
                kafka.grow(topic.name, 2)
            else:
                kafka.delete(topic.name)
                kafka.create(topic.name, 2)
            kafka.produce(topic, numbered("ben", range(2)), partition=1)
            await expect(app, {"ben": [0, 1]})

    if not REAL_SERVERS:
        # The mock can't add a partition. Without ids, an empty topic with more of them looks the same.
        kafka.show_ids(False)
    asyncio.run(main())


@pytest.mark.parametrize("start", ["earliest", "latest"])
def test_a_missing_topic_is_named_and_not_created(kafka, caplog, start):
    topic = KafkaTopic(f"{kafka.topic().name}-later", kafka.servers, start=start)
    app = reader_of(topic)

    async def main():
        async with app.open("memory:"):
            await until(lambda: f"has no topic {topic.name}" in caplog.text)
            kafka.create(topic.name, 1)
            kafka.produce(topic, numbered("ada", [0]))
            await expect(app, {"ada": [0]})

    asyncio.run(main())


def test_the_log_advises_no_retry_of_an_unreadable_message(kafka, caplog):
    topic = kafka.topic()
    kafka.produce(topic, [("ada", "{")])

    async def main():
        async with reader_of(topic).open("memory:"):
            await until(lambda: "send it again, and discard" in caplog.text)

    asyncio.run(main())
    assert "dead-letters retry" not in caplog.text


def test_invalid_messages_are_dead_letters_that_a_deploy_can_mend(kafka, tmp_path):
    topic = kafka.topic()
    kafka.produce(topic, [("ada", "0"), ("ada", "{"), ("ada", '"one"'), ("ada", "1" * 1_000_001), ("ada", "2")])
    kafka.produce(topic, [("ada", None), ("ada", "3")])
    source = f"""
from ropewalk import App
from ropewalk.events.kafka import KafkaTopic
app = App("reader")
@app.subscribe(KafkaTopic({topic.name!r}, {kafka.servers!r}))
def take(key: str, value: TYPE) -> None:
    app.publish("taken", key, value)
"""
    for name, type_ in ("before", "int"), ("after", "int | str | None"):
        (tmp_path / f"{name}.py").write_text(source.replace("TYPE", type_))

    def taken(server):
        return [each["data"] for each in httpx.get(f"{server.url}/events/0").json()["events"]]

    with running("serve", "before:app", "--engine", "sqlite:data", folder=tmp_path) as server:
        until_sync(
            lambda: (
                [each.get("holds") for each in httpx.get(f"{server.url}/aside").json()["items"]] == [None, 3, None]
            )
        )
        assert taken(server) == [0]
        letters = str(asked(server, "dead-letters", "list"))
        assert f"offset 1 of {topic.name}/0" in letters
        assert f"offset 3 of {topic.name}/0" in letters
        server.stop()
    with running("serve", "after:app", "--engine", "sqlite:data", folder=tmp_path) as server:
        ropewalk("dead-letters", "retry", "--url", server.url)
        until_sync(lambda: taken(server) == [0, "one", 2, None, 3])


def test_a_renamed_member_is_a_dead_letter_after_a_restart(kafka, tmp_path):
    topic, app, tips = kafka.topic(), App("reader"), []

    @app.subscribe(topic)
    def take(key: str, sale: placed_with("tip")) -> None:
        tips.append(sale.tip)

    async def read(value, is_done):
        kafka.produce(topic, [("ada", value)])
        async with app.open(f"sqlite:{tmp_path}") as node:
            await until(lambda: is_done(node))

    asyncio.run(read('{"euros": 10, "tip": 5}', lambda _: tips))
    asyncio.run(read('{"euros": 10, "gratuity": 5}', lambda node: 0 in tips or node.replicas[0].partition.aside))
    assert {*tips} == {5}


def test_a_header_whose_name_is_not_utf_8_makes_only_its_message_a_dead_letter(mock, caplog):
    topic = mock.topic()
    # Enough for the interpreter to specialize the call that reads headers.
    mock.produce(topic, numbered("ada", range(50)))
    mock.produce_with_header(topic, b"ben", b"0", "größe".encode("latin-1"))
    mock.produce(topic, numbered("ada", [50]))
    run_until(topic, "memory:", {"ada": [*range(51)]})
    assert "The name of a header is not UTF-8" in caplog.text


def test_a_kind_that_never_comes_is_a_notice_if_others_are_skipped(kafka):
    topic, app = kafka.topic(), App("reader")
    kafka.produce(topic, numbered("ada", range(2)), headers={"ce_type": "order.paid"})

    @app.subscribe(topic, "order.payed")
    def ship(order: str) -> None: ...

    async def main():
        async with app.open("memory:") as node:
            return await until(lambda: [each.text for each in node.cluster.attention.report().notices])

    [notice] = asyncio.run(main())
    assert "'order.payed'" in notice
    assert "2 messages of the kinds 'order.paid'" in notice


def test_a_backlog_waits_for_the_workflow_that_it_signals(kafka):
    topic, app, count = kafka.topic(), App("meters"), SIGNALS_MAX + 100
    kafka.produce(topic, numbered("meter-1", range(count)))

    @app.workflow(queued=["reading"], reuse="never")
    async def meter(flow: Flow, total: int = 0, left: int = count) -> int:
        for _ in range(100):
            total += await flow.wait("reading", timeout_s=3_600, type=int)
        if left > 100:
            flow.continue_as_new(total, left - 100)
        return total

    @app.subscribe(topic)
    def take(id: str, value: int) -> None:
        meter.answer(id, "reading", value)

    async def main():
        async with app.open("memory:"):
            return await (await meter.using(key="meter-1").start()).result(timeout_s=120)

    assert asyncio.run(main()) == sum(range(count))
