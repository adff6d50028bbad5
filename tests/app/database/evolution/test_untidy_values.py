"""Upgrades that move values, callers with their own spellings or types, and what a stamp must not tell."""

from copy import deepcopy
from dataclasses import dataclass
from datetime import timedelta
from decimal import Decimal
from enum import StrEnum
from functools import partial
from inspect import Parameter, Signature
from typing import Any

import msgspec
import pytest
from pydantic import AliasChoices, AliasPath, BaseModel, Field, RootModel, create_model, model_validator

from ropewalk import App, Flow, Refuse
from ropewalk.app import AppUsageError, Migration
from ropewalk.app.callables.calls.functions import Options
from ropewalk.app.database.evolution.stamps import decoded, undeclared
from ropewalk.errors import Failed, NotAccepted, Rejected, RopewalkError
from tests.app.database.evolution.test_matrix import (
    CENTS,
    HOUR,
    MONEY_CENTS,
    SETTLED,
    STATE,
    WorkflowUsageError,
    data,
    model,
    read_after_deploy,
    release,
    times_100,
)
from tests.app.state_machine.deploys.test_deploys import version


@dataclass
class Money:
    x: int


@dataclass
class Coin(Money):
    year: int = 0


class Color(StrEnum):
    RED = "red"


LINE = model("Line", n=int, note=(Any, None), fee=Money)
UNTYPED = {"decimal": Decimal("1.5"), "member": Color.RED, "tuple": (1, 2), "keys": {1: 2}}
LATER = Migration(2, "Money", convert=times_100), Migration(3, "State", renamed={"PAID": "SETTLED"})


def arrived(place, before, after, migrations=()):
    old, new = release(place, before, is_first=True), release(place, after, migrations, is_first=False)
    with old.app.test() as test:
        return read_after_deploy(place, old, new, test)[0]


@pytest.mark.parametrize("place", ["row", "job"])
def test_a_value_that_a_conversion_moves_stays_what_it_was(place):
    moves = {
        "subclass": (Coin, Coin(5), Coin, Coin(500)),
        "base": (Money, Coin(5, 7), Money, Coin(500, 7)),
        "member": (STATE, STATE.PAID, SETTLED, SETTLED.SETTLED),
        "union": (Color | str, Color.RED, Color | str, Color.RED),
        "untyped": (Any, UNTYPED, Any, UNTYPED),
        "typed": (Any, Decimal("1.5"), Decimal, Decimal("1.5")),
        "items": (Any, (Money(5),), list[Money], [Money(500)]),
        "dict_or_class": (Money | dict[str, int], {"x": 5}, Money | dict[str, int], {"x": 5}),
    }
    before, after = (
        model(**{prefix + name: each[at] for name, each in moves.items()})(
            **{prefix + name: each[at + 1] for name, each in moves.items()}
        )
        for prefix, at in (("old_", 0), ("new_", 2))
    )

    def convert(**fields):
        return {name.replace("old_", "new_"): each for name, each in fields.items()}

    convert.__signature__ = Signature(
        [Parameter(f"old_{name}", Parameter.KEYWORD_ONLY, annotation=each[0]) for name, each in moves.items()]
    )
    move = Migration(1, "Fee", convert=convert, dropped=[f"old_{name}" for name in moves])
    assert repr(arrived(place, before, after, [move, *LATER])) == repr(after)


def test_a_conversion_may_filter_repeat_and_copy_items():
    def convert(x: list[LINE]):
        return {"x": [x[1], x[1], x[1].model_copy(update={"n": 2}), deepcopy(x[1])]}

    fee, fields = model(x=list[LINE]), {"note": Decimal(25)}
    before = fee(x=[LINE(n=0, fee=Money(1)), LINE(n=1, fee=Money(5), **fields)])
    after = fee(x=[LINE(n=n, fee=Money(500), **fields) for n in (1, 1, 2, 1)])
    assert repr(arrived("row", before, after, [Migration(1, "Fee", convert=convert), *LATER])) == repr(after)


def test_a_conversion_s_output_may_equal_its_input():
    def convert(x: int, y: str):
        return {"x": x * 86_400, "y": y.upper()}

    after = model(x=timedelta, y=STATE)(x=0, y=STATE.PAID)
    assert arrived("row", model(x=int, y=str)(x=0, y="PAID"), after, [Migration(1, "Fee", convert=convert)]) == after


def test_an_http_caller_s_spelling_is_upgraded_or_refused():
    def upgraded(alias, json):
        fee = model(x=(int, Field(1, validation_alias=alias)))()
        old, new = release("job", fee, is_first=True), release("job", fee, CENTS, is_first=False)
        with old.app.test() as test:
            test.call_sync(old.function, old.function.call_from(b'{"value":%b}' % json), Options(after=HOUR))
            test.restart(new.app)
            test.advance(hours=2)
        return new.seen[0].x

    assert upgraded(AliasChoices("a", "b"), b'{"b":"5"}') == 500
    for spelling in (AliasPath("a", 0), b'{"a":[5]}'), (None, b'{"x":"05"}'):
        with pytest.raises(Rejected, match="Migration 1"):
            upgraded(*spelling)


def test_an_old_client_reads_a_result_in_which_a_new_field_has_a_former_name():
    before, rename = data(x=int)(1), Migration(1, "Fee", renamed={"x": "y"})
    assert arrived("client_result", before, data(y=int, x=int)(1, 9), [rename]) == before


def test_a_client_with_its_own_types_is_read_as_its_json_says():
    def received(sent, declared, tables=()):
        client, server = (release("client", each, is_first=False) for each in (sent, declared))
        for each in tables:
            server.app.table(each, key="x")
        json = client.function._call_of((sent,), {}).arguments
        with server.app.test() as test:
            server.function.call_sync(declared)
            call = server.function.call_from(json, client.function.contracts.for_server())
            test.call_sync(server.function, call, Options())
        return server.seen[1]

    assert received(model(x=(int, 0), y=(int, 0))(x=5), {}) == {"x": 5}
    assert received(data("Money", x=int, y=int)(5, 6), Money(0), [Money]) == Money(5)
    assert received(create_model("Money", __module__="client", x=int, y=int)(x=5, y=6), Money(0)) == Money(5)
    assert received(RootModel[dict[str, int]]({"x": 5}), Money(0)) == Money(5)
    assert received(msgspec.defstruct("Fee", [], tag=True)(), model(type=str)(type="")).type == "Fee"
    with pytest.raises(Refuse, match="invalid_argument"):
        received("green", Color.RED)
    with pytest.raises(NotAccepted, match="newer"):
        received(StrEnum("Color", "RED GREEN").GREEN, Color.RED)


def test_an_event_s_stamp_lacks_the_defaults_of_excluded_fields():
    event = model(x=(str, "shown"), key=(str, Field("secret", exclude=True)))()
    assert decoded(undeclared(App("shop").code).stamp_of(event)).shapes["Fee"].defaults == {"x": '"shown"'}


def test_two_apps_do_not_both_upgrade_a_class_that_they_share():
    first = version(("x", int))
    new = version(("x", int), options={"migrations": [Migration(1, "Row", convert=times_100)]})
    mail = App("mail")
    next_mail = App("mail", migrations=[Migration(1, "Row", convert=partial(times_100))])
    job, _ = mail.job(first.job.function), next_mail.job(new.job.function)
    with mail.test(together=[first.app]) as test:
        job.using(after=HOUR).start_sync(first.row(1, 5))
        test.of(first.app).restart(new.app)
        with pytest.raises(Rejected, match="would upgrade its Row"):
            test.restart(next_mail)


def test_an_unchanged_handler_gets_an_event_that_fits_two_members_of_its_union():
    app, sold, other, seen = App("shop"), model("Sold", x=int), model("Other", x=int), []

    @app.subscribe(app, "sold")
    def handle(subject: str, event: other | sold) -> None:
        seen.append(event)

    @app.command
    def sell() -> None:
        app.publish("sold", "ada", sold(x=5))

    with app.test():
        sell.call_sync()
    assert seen == [sold(x=5)]


@pytest.mark.parametrize("place", ["job_result", "run_result", "job_step", "child_step", "plain_step", "event"])
def test_a_class_inside_any_is_upgraded(place):
    value = arrived(place, fee := data(x=Any)([Money(5), {"x": 5}]), fee, MONEY_CENTS)
    assert msgspec.to_builtins(value.x) == [{"x": 500}, {"x": 5}]


@pytest.mark.parametrize("holding", [data(x=Any), lambda x: {"x": x}])
def test_a_reply_is_outdated_only_if_a_migrated_class_is_inside_its_any(holding, caplog):
    for inner, migration in ({"x": 5}, MONEY_CENTS[0]), (Money(5), Migration(1, "Coin", convert=times_100)):
        assert arrived("reply", holding(inner), holding(inner), [migration]) == holding({"x": 5})
    for inner in Money(5), [Coin(5)], LINE(n=1, fee=Money(5)):
        with pytest.raises(Refuse, match="result_outdated"):
            arrived("reply", holding(inner), holding(inner), MONEY_CENTS)
    assert "Migration 1 can't reach the Money" in caplog.text


@pytest.mark.parametrize(("place", "error"), [("command_step", Rejected), ("client_result", Refuse)])
def test_a_reply_with_a_migrated_class_inside_any_reaches_no_other_release(place, error):
    fee = data(x=Any)
    assert arrived(place, fee({"x": 5}), fee({"x": 5}), MONEY_CENTS).x == {"x": 5}
    with pytest.raises(error, match="can't reach the Money"):
        arrived(place, fee(Money(5)), fee(Money(5)), MONEY_CENTS)


@pytest.mark.parametrize("place", ["answer", "event"])
def test_an_undeclared_rename_is_refused_in_a_class_that_has_moved(place, caplog):
    before, after = data(x=(int, 0))(5), data(y=(int, 0))()
    type(before).__module__, type(after).__module__ = "tests.app.gone", __name__
    with pytest.raises((RopewalkError, ValueError, WorkflowUsageError)) as refusal:
        arrived(place, before, after)
    assert "renames or drops `x`" in f"{refusal.value} {caplog.text}"


@pytest.mark.parametrize("place", ["row", "job", "event", "answer", "job_result", "plain_step"])
def test_a_dict_with_the_keys_of_a_class_in_its_union_is_not_upgraded(place):
    either = dict[str, int] | Money
    fee = model(x=either, y=list[either], z=Money)
    before, after = (fee(x={"x": 5}, y=[{"x": 5}], z=Money(each)) for each in (5, 500))
    assert arrived(place, before, after, MONEY_CENTS) == after


def test_a_reply_that_may_be_a_dict_or_a_migrated_class_is_outdated():
    fee = model(x=dict[str, int] | Money)
    assert arrived("reply", fee(x={"y": 5}), fee(x={}), MONEY_CENTS).x == {"y": 5}
    with pytest.raises(Refuse, match="result_outdated"):
        arrived("reply", fee(x={"x": 5}), fee(x={}), MONEY_CENTS)


@pytest.mark.parametrize("place", ["job", "run"])
def test_an_upgrade_gets_input_as_its_validator_has_reshaped_it(place):
    class Fee(BaseModel):
        x: int = 0

        @model_validator(mode="before")
        @classmethod
        def unwrap(cls, given):
            return given.get("data", given)

    old, new = release(place, Fee(), is_first=True), release(place, Fee(), CENTS, is_first=False)
    with old.app.test() as test:
        for _ in range(2):
            call = old.function.call_from(b'{"value":{"data":{"x":5}}}')
            assert test.call_sync(old.function, call, Options("k", after=HOUR)).startswith(b"=")
        test.restart(new.app)
        test.advance(hours=2)
    assert new.seen == [Fee(x=500)]


def test_another_class_of_the_same_name_is_read_as_its_json_says():
    app, own, seen = App("shop"), model(id=int, code=int, note=(str, "")), []
    other = create_model("Fee", __module__="api", id=int, code=str, comment=str)
    app.table(own)

    @app.subscribe(app, "sold")
    def handle(subject: str, event: own) -> None:
        seen.append(event)

    @app.workflow
    async def ask(flow: Flow) -> None:
        seen.append(await flow.wait("fee", timeout_s=60, type=own))

    with app.test() as test:
        test.receive(app, "sold", "ada", sent := other(id=1, code="042", comment="hi"))
        ask.start_sync().answer_sync("fee", sent)
        with pytest.raises(Failed, match="invalid_answer"):
            ask.start_sync().answer_sync("fee", other(id=1, code="none", comment=""))
    assert seen == [own(id=1, code=42)] * 2


def test_a_default_from_the_environment_is_kept_like_any_other_unless_it_is_a_secret(monkeypatch):
    monkeypatch.setenv("API_KEY", secret := "sk_test_0123456789")
    fee = model(x=(int, 5), header=(str, f"Bearer {secret}"))

    @(app := App("shop")).job
    def charge(value: fee, key: str = secret) -> None: ...

    with pytest.raises(AppUsageError, match="The default of `header`") as raised, app.test():
        pass
    assert secret not in str(raised.value)
    monkeypatch.delenv("API_KEY")
    monkeypatch.setenv("REGION", secret)
    rotated = model(x=(int, 5), header=(str, "Bearer new"))
    assert arrived("job", fee(), rotated(), CENTS) == rotated(x=500, header=f"Bearer {secret}")
