"""Arguments, signals and results keep their types and their encodings, as rows do."""

import base64
import os
from collections import deque
from dataclasses import dataclass
from datetime import date, datetime, timedelta
from decimal import Decimal
from typing import Annotated, Any
from uuid import UUID
from zoneinfo import ZoneInfo

import msgspec
import pytest
from pydantic import BaseModel

from ropewalk import App, Flow, Refuse
from ropewalk.app import Encoded
from ropewalk.app.callables.calls import functions
from ropewalk.app.callables.calls.sealed_replies import opened
from ropewalk.app.callables.json_types import with_types
from ropewalk.app.database.messages import RESULT_OUTDATED
from ropewalk.app.database.rows.codec import RowCodec
from ropewalk.app.database.rows.models.forms import same
from ropewalk.app.database.rows.serialization.data_keys import opened_json
from ropewalk.app.database.rows.serialization.encodings import EncodingError
from ropewalk.app.errors import AppUsageError
from ropewalk.events.webhooks import limits as webhook_limits
from ropewalk.events.webhooks import with_webhooks
from tests.events.webhooks.receiver import answer, receiving
from tests.events.webhooks.shop import Shop
from tests.support.waiting import until

SECRET = "pancreatic carcinoma"
CIPHER = Encoded(lambda plain: os.urandom(4) + base64.b16encode(plain), lambda stored: base64.b16decode(stored[4:]))


@dataclass
class Patient:
    id: int
    diagnosis: Annotated[str, CIPHER]


class PatientModel(BaseModel):
    id: int
    diagnosis: Annotated[str, CIPHER]


def on_disk(folder):
    return [each for each in folder.rglob("*") if each.is_file() and SECRET.encode() in each.read_bytes()]


def clinic(row_type=Patient):
    app, seen = App("clinic"), []
    patients = app.table(row_type)

    @app.job(reuse="same")
    def letter(patient: row_type) -> row_type:
        seen.append(patient.diagnosis)
        return patient

    @app.job
    def untyped(data: dict[str, Any]) -> Any:
        seen.append(data["patient"].diagnosis)
        return data

    @app.command(internal=True)
    def remind(patient: row_type) -> list[row_type]:
        seen.append(patient.diagnosis)
        return [patient]

    def copy(patient: row_type) -> row_type:
        return patient

    @app.workflow(reuse="never")
    async def treat(flow: Flow, patient: row_type) -> row_type:
        [patient] = await flow.do(remind, await flow.do(letter, await flow.do(copy, patient)))
        return patient

    @app.command
    def admit(id: int, diagnosis: str) -> row_type:
        patient = patients.add(row_type(id=id, diagnosis=diagnosis))
        for other in range(1, 4):
            patients.get(id + other)
        letter.using(key="first").enqueue(patient)
        letter.using(key="first").enqueue(patient)
        untyped.enqueue({"patient": patient})
        remind.enqueue(patient)
        return patient

    return app, seen


@pytest.mark.parametrize(("row_type", "partitions"), [(Patient, 1), (PatientModel, 3)])
@pytest.mark.anyio
async def test_no_encoded_field_reaches_the_disk_in_plain_text(tmp_path, row_type, partitions):
    (app, seen), patient = clinic(row_type), row_type(id=1, diagnosis=SECRET)
    admit, letter, treat = (app.code.functions[name] for name in ("admit", "letter", "treat"))
    async with app.open(f"sqlite:{tmp_path}", partitions=partitions):
        assert [await admit.using(key="once").call(1, SECRET) for _ in range(2)] == [patient] * 2
        await until(lambda: len(seen) == 3)
        assert await (await letter.using(key="first").start(patient)).result() == patient
        assert await (await treat.start(patient)).result() == patient
        assert seen == [SECRET] * 5
        assert not on_disk(tmp_path)


def test_a_key_is_not_reused_with_another_secret():
    app, _ = clinic()
    letter = app.code.functions["letter"].using(key="k")
    with app.test():
        assert letter.start_sync(Patient(1, "flu")).id == letter.start_sync(Patient(1, "flu")).id
        with pytest.raises(Refuse, match="key_reused"):
            letter.start_sync(Patient(1, "cold"))


def ward(received_as):
    app, mail, seen = App("ward"), App("mail"), []

    @app.command
    def admit(diagnosis: str) -> None:
        app.publish("admitted", "1", Patient(1, diagnosis))

    @app.workflow(reuse="same")
    async def stay(flow: Flow) -> str:
        patient = await flow.wait("seen", type=received_as, timeout_s=3_600)
        await flow.wait("left", timeout_s=3_600)
        seen.append(patient)
        return ""

    @mail.subscribe("ward", "admitted")
    def on_admitted(subject: str, patient: received_as) -> None:
        seen.append(patient)

    return app, mail, seen


@pytest.mark.parametrize(
    ("received_as", "patient"), [(Patient, Patient(1, SECRET)), (dict, vars(Patient(1, SECRET)))]
)
@pytest.mark.anyio
async def test_events_and_signals_are_stored_encoded_and_read_in_the_clear(tmp_path, received_as, patient):
    app, mail, seen = ward(received_as)
    async with app.open(f"sqlite:{tmp_path}", together=[mail]):
        await app.code.functions["admit"].call(SECRET)
        run = await app.code.functions["stay"].start()
        for _ in range(2):
            await run.answer("seen", Patient(1, SECRET))
        with pytest.raises(Refuse, match="answered"):
            await run.answer("seen", Patient(1, "flu"))
        await run.answer("left", True)
        await until(lambda: len(seen) == 2)
        assert seen == [patient] * 2
        assert not on_disk(tmp_path)


@pytest.mark.anyio
async def test_a_failed_webhook_is_stored_encoded_and_repeated_in_the_clear(tmp_path, monkeypatch):
    monkeypatch.setattr(webhook_limits, "RETRY_DELAYS_S", (0,))
    app = with_webhooks(ward(Patient)[0])
    async with receiving() as receiver, app.open(f"sqlite:{tmp_path}") as node:
        receiver.answers = lambda _: answer(500 if len(receiver.got) == 1 else 200)
        await Shop(node).add(receiver)
        await app.code.functions["admit"].call(SECRET)
        await until(lambda: len(receiver.got) == 2)
        assert [each.event["data"] for each in receiver.got] == [{"id": 1, "diagnosis": SECRET}] * 2
        assert not on_disk(tmp_path)


def test_an_outbox_has_no_encoded_field_in_plain_text(monkeypatch):
    (app, seen), rows = clinic(), []
    letter = app.code.functions["letter"]
    monkeypatch.setattr(functions, "run_in_test", lambda _, deliver: (rows.extend(deliver.args), deliver()))
    with app.test() as test:
        for _ in range(2):
            letter.using(key="k").enqueue_in(None, Patient(1, SECRET))
        assert seen == [SECRET]
        assert len(rows) == 2
        assert SECRET.encode() not in b"".join(rows) + msgspec.msgpack.encode(test._logs)


def test_a_sealed_value_is_opened_after_its_class_is_renamed_and_only_with_its_key():
    sample = (
        b'{"$sealed":"MDAwMDVCMjIzMDMzMzc2MzM5MzIzMTM0NjU2NTY2MzczNDYzNjMzMzM4MzgzNzY2'
        b'MzM2MTM0NjYzMDM4MzU2MjM0NjUzMTM3MjIyQzdCMjI2OTY0MjIzQTMxN0Q1RA==","by":["gone:Patient"]}'
    )
    other = Encoded(bytes, lambda stored: stored[::-1])
    assert opened_json(sample, [other, CIPHER]) == b'{"id":1}'
    with pytest.raises(EncodingError, match="Patient"):
        opened_json(sample, [other])


@pytest.mark.parametrize(
    "data", [Decimal(12), {"days": [date(2027, 1, 1)], "n": 2, "price": Decimal(12)}, {"text": "12"}]
)
def test_an_untyped_event_keeps_its_types(data):
    shop, books, seen = App("shop"), App("books"), []

    @shop.command
    def sell() -> None:
        shop.publish("sold", "1", data)

    @books.subscribe("shop", "sold")
    def on_sold(subject: str, sale: Any) -> None:
        seen.append(sale)

    with shop.test(together=[books]):
        sell.call_sync()
    assert same(seen, [data])


def test_stored_samples_are_read():
    app, _ = clinic()
    reply = b'="admit:MDAwMDdCMjI2OTY0MjIzQTMxN0Q=" \n'
    assert opened(app.code.commands, reply) == b'={"id":1}'
    assert opened({}, reply) == RESULT_OUTDATED
    arguments = (
        b'{"$validated":{"patient":{"id":1,"diagnosis":{"$ropewalk":"encoded","$value":"MDAwMDIyNjY2Qzc1MjI="}}},'
        b'"patient":{"id":1,"$checksum":"00"}}'
    )
    assert app.code.functions["letter"].arguments.decode(arguments) == {"patient": Patient(1, "flu")}
    types = ["members", {"a": ["each", "set", "Decimal"], "b": ["entries", "int", "date"]}]
    restored = with_types({"a": ["1.0"], "b": {"7": "2027-01-02"}}, RowCodec(Any).forms[0], types)
    assert same(restored, {"a": {Decimal("1.0")}, "b": {7: date(2027, 1, 2)}})


def test_a_plain_call_of_an_earlier_release_is_recognized_by_its_encoded_retry():
    arguments = clinic()[0].code.functions["letter"].arguments
    stored = b'{"patient":{"id":1,"diagnosis":"flu"}}'
    stamp = arguments.stamp_of(stored)
    assert arguments.is_retry_of(stored, arguments.sealed(stored), stamp)
    assert not arguments.is_retry_of(stored, arguments.sealed(stored.replace(b"flu", b"cold")), stamp)


VALUES = [
    Decimal("12.50"),
    [date(2027, 1, 2), None, "2027-01-02"],
    (1, UUID(int=7), b"\xff", timedelta(hours=1)),
    {1: Decimal(1), 2: "1"},
    {"at": datetime(2027, 3, 22, 9, tzinfo=ZoneInfo("Europe/Berlin")), "tags": {"a"}},
    {"plain": [1, 2.5, True]},
]


@pytest.mark.parametrize("value", VALUES)
def test_untyped_arguments_and_signals_keep_their_types(value):
    app, seen = App("shop"), []

    @app.job
    def job(data: dict[str, Any]) -> None:
        seen.append(data["value"])

    @app.command
    def timer(data: Any) -> None:
        seen.append(data)

    def note(*values):
        seen.extend(values)

    @app.workflow(reuse="never")
    async def run(flow: Flow, data: Any) -> None:
        first, second = await flow.wait("a", timeout_s=9), await flow.wait("b", timeout_s=9, type=dict[str, Any])
        await flow.do(note, data, first, second["value"])

    @app.command
    def send() -> None:
        job.enqueue({"value": value})
        timer.enqueue(value)
        run.using(key="k").enqueue(value)
        run.answer("k", "a", value)
        run.answer("k", "b", {"value": value})

    with app.test():
        send.call_sync()
    assert same(seen, [value] * 5)


def test_a_bounded_deque_is_not_sent_as_json():
    app = App("shop")

    class Recent(BaseModel):
        items: deque[int]

    @app.command
    def keep(recent: Recent) -> None:
        pass

    def sent(recent):
        return keep.arguments.for_server(keep.arguments.encode({"recent": Recent(items=recent)}, is_stored=False)[0])

    assert sent(deque([1])) == b'{"recent":{"items":[1]}}'
    with pytest.raises(AppUsageError, match="`maxlen`"):
        sent(deque([1], 3))
