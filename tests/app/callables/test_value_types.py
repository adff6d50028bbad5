"""Subclasses of text and numbers are values, answers get their declared types, and `Stored` does no harm."""

from decimal import Decimal
from typing import Any

import pytest
from pydantic import BaseModel, field_validator

from ropewalk import App, Flow, Refuse
from ropewalk.access import Caller
from ropewalk.app import Stored
from tests.app.database.rows.test_row_types import KINDS, Escaped, class_of
from tests.app.database.rows.test_value_origins import received, returned


class Rendered(str):
    __slots__ = ()

    def __str__(self):
        return self


class Masked(str):
    __slots__ = ()

    def __str__(self):
        return "***"


class Cents(int):
    def __str__(self):
        return "0.05"


class Ratio(float):
    pass


VALUES = [(str, Rendered("Hello")), (str, Masked("Hello")), (int, Cents(5)), (float, Ratio(0.5))]


@pytest.mark.parametrize(("base", "value"), VALUES)
def test_a_subclass_is_an_argument_and_a_result(base, value):
    for hint, given in (base, value), (Any, [value]), (dict[base, base | None], {value: value}):
        assert [each for _, each in received(hint, [given])] == [given] * 5
        assert returned(hint, given) == given


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize(("base", "value"), VALUES)
def test_a_subclass_is_a_key_and_a_field(kind, base, value):
    hints = {"id": base, "either": base | None, "items": list[base], "pairs": dict[base, base], "extra": Any}
    app, row = App("values"), class_of(kind, "Row", hints)
    fields = {"id": value, "either": value, "items": [value], "pairs": {value: value}, "extra": value}
    table = app.table(row)
    index = table.index("either")

    @app.command
    def add(given: row) -> row:
        table.add(given)
        for name, each in fields.items():
            setattr(table[value], name, each)
        app.publish("added", Rendered("subject"), value)
        return index.between(value, value).first()

    @app.query
    def read() -> row:
        return table[value]

    with app.test():
        assert add.call_sync(row(**fields)) == row(**fields)
        assert read.call_sync() == row(**fields)


def test_an_idempotency_key_is_its_text():
    app = App("keys")

    @app.job(reuse="same")
    def send() -> None:
        pass

    with app.test():
        assert {send.using(key=kind("k")).start_sync().id for kind in (str, Rendered)} == {"send:k"}


class Offer(BaseModel):
    price: Decimal


@pytest.mark.parametrize(
    ("hint", "answer", "outcome"),
    [
        (Decimal, Decimal("1.10"), Decimal("1.10")),
        (list[Offer], [Offer(price=2)], [Offer(price=2)]),
        (Offer, {"price": "much"}, "invalid_answer"),
        (Offer, None, None),
        (Any, {"a": [1]}, {"a": [1]}),
        (Any, Decimal("1.10"), Decimal("1.10")),
        (dict, {"a": Decimal(1)}, {"a": Decimal(1)}),
    ],
)
def test_an_answer_has_the_type_of_its_wait(hint, answer, outcome):
    app = App("offers")

    @app.workflow
    async def haggle(flow: Flow) -> str:
        try:
            return repr(await flow.wait("offer", timeout_s=60, type=hint))
        except Refuse as refusal:
            return repr(refusal.code)

    with app.test():
        run = haggle.start_sync()
        if answer is not None:
            run.answer_sync("offer", answer)
        assert run.result_sync() == repr(outcome)


class Note(BaseModel):
    text: Escaped

    @field_validator("text")
    @classmethod
    def check(cls, text):
        if not text:
            raise ValueError("empty")
        return text


def test_a_client_stores_an_invalid_row_if_the_command_says_so():
    app = App("notes")

    @app.command(needs="write")
    def restore(row: Stored[Note]) -> str:
        return row.text

    with app.test():
        assert restore.using(caller=Caller("ada", ("client",))).call_sync(Note.model_construct(text="")) == ""
