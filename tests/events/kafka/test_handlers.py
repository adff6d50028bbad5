"""A message becomes a handler's typed arguments, or a dead letter that says why not."""

import json
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any

import pytest

from ropewalk import App, Refuse
from ropewalk.app.database.limits import KAFKA_MESSAGE_BYTES_MAX
from ropewalk.app.errors import AppUsageError
from ropewalk.events.kafka import KafkaTopic

TOPIC = KafkaTopic("payments", "localhost:1")


@dataclass
class Payment:
    cents: int


def subscriber(key_type, value_type, *kinds, topic=TOPIC):
    app, taken = App("billing"), []

    @app.subscribe(topic, *kinds)
    def take(key: key_type, value: value_type) -> None:
        app.publish("taken", "")
        taken.append((key, value))

    return app, taken


@pytest.mark.parametrize(
    ("key_type", "value_type", "key", "value", "expected"),
    [
        (str, Payment, "zoë", b'{"cents": 5, "new": 1}', ("zoë", Payment(5))),
        (str, Payment, "ada", b'\xef\xbb\xbf {"cents": 5}\r\n', ("ada", Payment(5))),
        (int, Payment | None, "-17", None, (-17, None)),
        (str | None, list[int], None, b"[1]", (None, [1])),
        (bytes, bytes, b"\xff\0", b"\0not json", (b"\xff\0", b"\0not json")),
        (bytes | None, bytes | None, None, None, (None, None)),
        pytest.param(str, str, "ada", b'"\\"%s"' % (b"[" * 99), ("ada", '"' + "[" * 99), id="brackets"),
        (str, Any, "ada", None, ("ada", None)),
        (str, bytes | None, "", b"", ("", b"")),
    ],
)
def test_a_handler_gets_the_key_and_the_value_by_its_annotations(key_type, value_type, key, value, expected):
    app, taken = subscriber(key_type, value_type)
    with app.test() as test:
        test.receive_message(TOPIC, key, value)
    assert taken == [expected]


@pytest.mark.parametrize(
    ("key", "value", "reason"),
    [
        ("ada", b'{"cents": "five"}', "cents"),
        ("ada", None, r"offset 0 of payments/0 is a tombstone. .* add `\| None`"),
        (None, b'{"cents": 1}', "`key`"),
        (b"\xff", b'{"cents": 1}', "offset 0 of payments/0 .* key is not UTF-8"),
        (b"\0\0\0\0\1\6ada", b'{"cents": 1}', "key is binary"),
        pytest.param("ada", b'{"a": %s%s, "a": "]", "cents": 1}' % (b"[" * 64, b"]" * 64), "nested", id="repeated"),
        ("ada", b"", "not JSON.* send it again, and discard"),
        ("ada", b'{"cents": 1}, "key": "ben"', "not JSON"),
        ("ada", b'{"cents": 1, "name": "\xe9"}', "not JSON"),
        ("ada", b'\0\0\0\0\1{"cents": 1}', "schema registry"),
        pytest.param("ada", b"[" * 900 + b"]" * 900, "nested deeper|not JSON", id="deep"),
        pytest.param("ada", b"[" * 100_000, "not JSON", id="deeper"),
        pytest.param("ada", json.dumps({"cents": 1, "more": "x" * 2**20}).encode(), "over the limit", id="large"),
    ],
)
def test_an_invalid_message_fails_with_its_reason_and_stops_no_later_one(key, value, reason):
    app, taken = subscriber(str, Payment)
    with app.test() as test:
        with pytest.raises(Refuse, match=reason):
            test.receive_message(TOPIC, key, value)
        test.receive_message(TOPIC, "ben", Payment(2))
    assert taken == [("ben", Payment(2))]


@pytest.mark.parametrize("partitions", [1, 3])
def test_the_largest_message_takes_effect(partitions):
    app, taken = subscriber(str, str)
    value = "x" * (KAFKA_MESSAGE_BYTES_MAX - len('{"key":"a","value":""}'))
    with app.test(partitions=partitions) as test:
        test.receive_message(TOPIC, "a", value)
    assert taken == [("a", value)]


def test_a_handler_can_ask_for_what_else_a_message_has():
    app, taken = App("billing"), []

    @app.subscribe(TOPIC, "paid")
    def paid(key: str, *, headers: dict[str, str], partition: int, offset: int, kind: str, time: datetime) -> None:
        taken.append((headers["raw"], partition, offset, kind, time))

    @app.subscribe(TOPIC)
    def other(key: str, *, headers: dict[str, bytes], trace: dict[str, str], time: datetime) -> None:
        taken.append((headers["raw"], trace, time))

    with app.test() as test:
        test.receive_message(TOPIC, "a", 1, headers={"raw": b"\xff", "traceparent": "00-1", "ce_time": "soon"})
        headers = {"raw": b"\xc3\xa9\xff", "ce_type": "paid", "ce_time": "2026-01-02T03:04:05.000006000Z"}
        test.receive_message(TOPIC, "a", 1, headers=headers, partition=3)
        assert taken == [
            (b"\xff", {"traceparent": "00-1"}, test.now.replace(microsecond=test.now.microsecond // 1_000 * 1_000)),
            ("é\\xff", 3, 1, "paid", datetime(2026, 1, 2, 3, 4, 5, 6, UTC)),
        ]


def test_a_message_without_a_kind_fails_if_all_handlers_name_one():
    app, _ = subscriber(str, int, "paid")
    with app.test() as test, pytest.raises(Refuse, match="lacks the header ce_type"):
        test.receive_message(TOPIC, "ada", 1)


@pytest.mark.parametrize("partitions", [1, 3])
def test_the_repeat_of_a_cloud_event_is_dropped_for_a_day(partitions):
    app, _ = subscriber(str, int)
    with app.test(partitions=partitions) as test:

        def receive(source, id_, partition=0):
            test.receive_message(TOPIC, "ada", 1, headers={"ce_source": source, "ce_id": id_}, partition=partition)
            return len(test.events)

        assert [receive("/a", "1"), receive("/a", "2"), receive("/b", "1"), receive("/a", "1")] == [1, 2, 3, 3]
        test.split(partitions=4)
        test.restart()
        test.advance(hours=23)
        assert receive("/a", "1", partition=5) == 3
        test.advance(hours=2)
        assert receive("/a", "1") == 4


@pytest.mark.parametrize(("key", "value"), [("ben", 1), ("ada", 2)])
def test_another_message_with_a_known_id_is_a_dead_letter(key, value):
    app, taken = subscriber(str, int)
    headers = {"ce_source": "/a", "ce_id": "1"}
    with app.test() as test:
        test.receive_message(TOPIC, "ada", 1, headers=headers)
        with pytest.raises(Refuse, match="deduplicate_s=0"):
            test.receive_message(TOPIC, key, value, headers=headers)
    assert taken == [("ada", 1)]


STRUCTURED = {"content-type": "Application/CloudEvents+json; charset=UTF-8"}
ENVELOPE = {"specversion": "1.0", "id": "1", "source": "/a", "type": "paid", "subject": None, "tries": 2}


@pytest.mark.parametrize(
    ("value_type", "members", "expected"),
    [
        (Payment, {"data": {"cents": 5}}, Payment(5)),
        (Payment, {"data_base64": b'{"cents": 5}'}, Payment(5)),
        (Payment | None, {}, None),
        (str, {"data": "five", "datacontenttype": "application/vnd.pay+json"}, "five"),
        (bytes, {"data": "<five/>", "datacontenttype": "application/xml"}, b"<five/>"),
    ],
)
def test_a_structured_cloud_event_has_its_kind_its_data_and_its_id(value_type, members, expected):
    app, taken = subscriber(str, value_type, "paid")
    with app.test() as test:
        for _ in range(2):
            test.receive_message(TOPIC, "ada", ENVELOPE | members, headers=STRUCTURED)
    assert taken == [("ada", expected)]


@pytest.mark.parametrize(
    ("value", "headers", "reason"),
    [
        ({"cents": 5}, STRUCTURED, "lacks `specversion`"),
        (b"[" * 100_000, STRUCTURED, "value is invalid"),
        ([ENVELOPE], {"content-type": "application/cloudevents-batch+json"}, "another format"),
    ],
    ids=["no envelope", "deep", "batch"],
)
def test_an_envelope_that_can_not_be_opened_is_a_dead_letter(value, headers, reason):
    app, _ = subscriber(str, Any)
    with app.test() as test, pytest.raises(Refuse, match=reason):
        test.receive_message(TOPIC, "ada", value, headers=headers)


@pytest.mark.parametrize("text", ["2016-12-31t23:59:59.999999z", "2016-12-31T15:59:60.5-08:00"])
def test_each_form_of_rfc_3339_is_a_time(text):
    app, taken = App("billing"), []

    @app.subscribe(TOPIC)
    def take(key: str, *, time: datetime) -> None:
        taken.append(time)

    with app.test() as test:
        test.receive_message(TOPIC, "ada", 1, headers={"ce_time": text})
    assert taken == [datetime(2016, 12, 31, 23, 59, 59, 999_999, UTC)]


def test_a_failed_event_does_not_drop_its_repeat():
    app, taken = subscriber(str, int)
    with app.test() as test:
        with pytest.raises(Refuse):
            test.receive_message(TOPIC, "ada", "one", headers={"ce_source": "/a", "ce_id": "1"})
        test.receive_message(TOPIC, "ada", 1, headers={"ce_source": "/a", "ce_id": "1"})
    assert taken == [("ada", 1)]


def test_deduplication_can_be_turned_off():
    topic = KafkaTopic("payments", "localhost:1", deduplicate_s=0)
    app, taken = subscriber(str, int, topic=topic)
    with app.test() as test:
        for _ in range(2):
            test.receive_message(topic, "ada", 1, headers={"ce_source": "/a", "ce_id": "1"})
    assert len(taken) == 2


@pytest.mark.parametrize(
    ("arguments", "options", "mistake"),
    [
        ([TOPIC], {}, "take already handles 'payments'"),
        ([TOPIC, "paid"], {"accept_missed": True}, "the same KafkaTopic"),
        ([KafkaTopic("payments", "localhost:2"), "paid"], {}, "the same KafkaTopic"),
        ([TOPIC, "paid"], {"at": "http://localhost:1"}, "takes only `after`"),
        ([TOPIC, "paid"], {"after": {"orders/0": 1}}, "maps partitions to offsets"),
        ([TOPIC, Payment], {}, "ce_type"),
        ([TOPIC, "paid"], {}, "`headers`, `partition`, `offset`"),
    ],
)
def test_a_mistake_in_a_definition_is_named(arguments, options, mistake):
    app, _ = subscriber(str, int)

    def second(key: str, *, topic: str) -> None: ...

    with pytest.raises(AppUsageError, match=mistake):
        app.subscribe(*arguments, **options)(second)
