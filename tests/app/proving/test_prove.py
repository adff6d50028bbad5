"""`ropewalk prove` for an app."""

import enum
import json
from collections import Counter
from dataclasses import dataclass
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from typing import Annotated, Any, Literal
from uuid import UUID, uuid4

import msgspec
import pydantic
import pytest
from click.testing import CliRunner

from ropewalk import App, Refuse
from ropewalk.cli.proving.prove import prove
from ropewalk.errors import Rejected
from ropewalk.testing.simulation.user_app import run_app
from ropewalk.testing.verdict import SUCCEEDED, Passed, Violation


@dataclass
class Hold:
    id: UUID
    is_released: bool = False
    refunds: int = 0


def holds_app(mistake=""):
    app = App("holds")
    holds = app.table(Hold)

    @app.command
    def hold() -> Hold:
        row = holds.add(Hold(uuid4()))
        expire.using(after=timedelta(days=1)).enqueue(row.id)
        return row

    @app.command
    def release(id: UUID) -> None:
        if holds[id].is_released:
            raise Refuse("released")
        holds[id].is_released = True
        holds[id].refunds += 1
        if mistake == "deletes":
            del holds[id]

    @app.command(internal=True)
    def expire(id: UUID) -> None:
        if mistake == "refunds twice" or not holds[id].is_released:
            holds[id].is_released = True
            holds[id].refunds += 1

    @app.command
    def audit(password: str) -> None:
        raise Refuse("forbidden")

    @app.invariant
    def refunded_once() -> bool:
        return all(each.refunds <= 1 for each in holds.all())

    return app


sound, twice = holds_app(), holds_app("refunds twice")


def first_violation(app):
    return next(each for seed in range(10) if isinstance(each := run_app(app, seed), Violation))


def test_a_broken_invariant_is_cut_down_to_the_calls_that_matter_though_ids_are_random():
    found = first_violation(twice)
    assert "the invariant refunded_once returned False" in found.claim
    assert [line.partition("(")[0] for line in found.story] == ["hold", "release", "test.advance"]
    assert run_app(twice, found.seed) == found


def test_an_enqueued_command_that_refuses_is_a_mistake():
    found = first_violation(holds_app("deletes"))
    assert "in expire" in found.claim
    assert "dead letter" in found.claim


def test_keys_that_exist_are_reused():
    outcomes = sum((Counter(run_app(sound, seed).calls.get("release")) for seed in range(3)), Counter())
    assert outcomes[SUCCEEDED] > 10
    assert outcomes["not_found"] < outcomes.total() / 3


class Colour(enum.Enum):
    RED = "red"


class Line(pydantic.BaseModel):
    sku: Annotated[str, pydantic.Field(pattern=r"^[A-Z]{2}-\d{3}$")]
    price: Annotated[Decimal, pydantic.Field(gt=0, decimal_places=2)]
    parts: list["Line"] = []  # noqa: UP037


def test_arguments_are_made_for_every_kind_of_type():
    app = App("types")

    @app.command
    def plain(
        a: date, b: datetime, c: time, d: timedelta, e: UUID, f: Decimal, g: bytes, h: float, i: Any
    ) -> None: ...

    @app.command
    def nested(
        a: list[Line], b: dict[int, Colour], c: tuple[bool, Literal["x"]], d: set[str], e: Hold | None
    ) -> None: ...

    @app.command
    def narrow(
        a: Annotated[int, msgspec.Meta(ge=1990, lt=1993)], b: Annotated[float, msgspec.Meta(lt=-5)]
    ) -> None: ...

    verdict = run_app(app, 0)
    assert isinstance(verdict, Passed)
    assert {name: list(each) for name, each in verdict.calls.items()} == {
        name: [SUCCEEDED] for name in app.code.commands
    }


@pytest.mark.parametrize("examples", [None, ["DE89"]])
def test_a_value_that_only_a_validator_knows_needs_examples(examples):
    app = App("iban")
    validator = pydantic.AfterValidator(lambda text: text[text.index("DE") :])

    @app.command
    def pay(iban: Annotated[str, validator, pydantic.Field(examples=examples)]) -> None: ...

    if examples:
        assert run_app(app, 0).calls["pay"][SUCCEEDED]
    else:
        with pytest.raises(Rejected, match=r"test_prove.py, line \d+: No valid `iban` .* examples"):
            run_app(app, 0)


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ([f"{__name__}:sound", "--commands", f"{__name__}:holds_app"], "An app's calls are made from its signatures"),
        ([f"{__name__}:sound", "--access"], "--access needs --nodes 3"),
        (["payments", "--partitions", "4"], "--partitions needs an app"),
        (["payments", "--nodes", "3", "--access"], "--access needs an app"),
    ],
)
def test_an_option_that_does_not_apply_is_refused(words, message):
    result = CliRunner().invoke(prove, words)
    assert result.exit_code == 2
    assert message in result.output


def test_the_command_counts_the_calls_and_names_those_that_never_succeed():
    result = CliRunner().invoke(prove, [f"{__name__}:sound", "--seed", "0"])
    assert result.exit_code == 0, result.output
    assert "Hardly any call of audit succeeded" in result.output
    calls = json.loads(CliRunner().invoke(prove, [f"{__name__}:sound", "--seed", "0", "--json"]).output)["calls"]
    assert f"{calls['hold']['succeeded']} succeeded" in result.output
    assert list(calls["audit"]["refused"]) == ["forbidden"]
