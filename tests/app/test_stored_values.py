"""Arguments, signals and results keep their types and their encodings, as rows do."""

import base64
import os
from dataclasses import dataclass
from datetime import date, datetime, timedelta
from decimal import Decimal
from typing import Annotated, Any
from uuid import UUID
from zoneinfo import ZoneInfo

import pytest
from pydantic import BaseModel

from ropewalk import App, Flow, Refuse
from ropewalk.app import Encoded
from ropewalk.app.callables.answer_types import with_types
from ropewalk.app.callables.calls.sealed_replies import opened
from ropewalk.app.database.messages import RESULT_OUTDATED
from ropewalk.app.database.rows.codec import RowCodec
from ropewalk.app.database.rows.forms import same
from ropewalk.app.errors import AppUsageError
from tests.waiting import until

SECRET = "pancreatic carcinoma"
CIPHER = Encoded(lambda plain: os.urandom(4) + base64.b16encode(plain), lambda stored: base64.b16decode(stored[4:]))


@dataclass
class Patient:
    id: int
    diagnosis: Annotated[str, CIPHER]


class PatientModel(BaseModel):
    id: int
    diagnosis: Annotated[str, CIPHER]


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
        assert not [each for each in tmp_path.rglob("*") if each.is_file() and SECRET.encode() in each.read_bytes()]


def test_a_key_is_not_reused_with_another_secret():
    app, _ = clinic()
    letter = app.code.functions["letter"].using(key="k")
    with app.test():
        assert letter.start_sync(Patient(1, "flu")).id == letter.start_sync(Patient(1, "flu")).id
        with pytest.raises(Refuse, match="key_reused"):
            letter.start_sync(Patient(1, "cold"))


def test_events_and_signals_refuse_an_encoded_field():
    app, _ = clinic()

    @app.command
    def publish() -> None:
        app.publish("admitted", "1", [Patient(1, SECRET)])

    @app.command
    def signal() -> None:
        app.code.functions["treat"].answer("1", "seen", Patient(1, SECRET))

    with app.test():
        for command in publish, signal:
            with pytest.raises(AppUsageError, match="`diagnosis` of Patient"):
                command.call_sync()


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
