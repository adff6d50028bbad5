"""The options that an app must declare, because no default is right for all programs."""

from dataclasses import make_dataclass

import msgspec
import pytest
from pydantic import BaseModel, field_validator, model_validator

from ropewalk import App, Flow
from ropewalk.app import AppUsageError


def asks_for(word):
    return pytest.raises(AppUsageError, match=rf"test_declarations\.py, line \d+: .*{word}")


async def nothing(flow: Flow) -> None: ...


def send(to: str = "") -> None: ...


def test_a_schedule_that_a_stuck_run_would_hold_up_asks_for_on_failure():
    app = App("shop")
    with asks_for("on_failure"):
        app.schedule("0 2 * * *")(app.workflow(nothing))
    app.schedule("0 2 * * *")(app.workflow(nothing, name="declared", on_failure="stuck"))
    app.schedule("0 2 * * *", overlap="allow")(app.workflow(nothing, name="overlapping"))
    assert [*app.code.schedules] == ["declared", "overlapping"]


@pytest.mark.parametrize(("define", "function"), [(App.job, send), (App.workflow, nothing)])
def test_a_key_asks_for_reuse_unless_it_comes_from_outside(define, function):
    app = App("shop")
    undeclared = define(app, function)
    declared = [define(app, function, name=each, reuse=each) for each in ("same", "new", "never")]
    with asks_for("reuse"):
        undeclared.using(priority=1).using(key="a")
    with app.test():
        assert [each.using(key="a").start_sync().id for each in declared] == ["same:a", "new:a", "never:a"]
        assert undeclared._with_delivered_key("a").using(priority=1).start_sync().id.endswith(":a")


def test_a_test_logs_an_enqueue_that_is_refused_for_its_key(caplog):
    app = App("shop")
    job, workflow = app.job(send, reuse="same"), app.workflow(nothing, reuse="never")

    @app.command
    def place(to: str) -> None:
        job.using(key="a").enqueue(to)
        workflow.using(key="a").enqueue()

    with app.test() as test:
        place.call_sync("ada")
        place.call_sync("ada")
        assert "enqueue" not in caplog.text
        place.call_sync("ben")
        assert "used before with other arguments" in caplog.text
        test.advance(days=2)
        place.call_sync("ada")
        assert "has had its run" in caplog.text


class Private(BaseModel):
    id: str
    _cache: int = 0

    @field_validator("id")
    @classmethod
    def lower(cls, value):
        return value.lower()


class PrivateChild(Private):
    _other: int = 0


class PostInit(Private):
    def model_post_init(self, _): ...


class Validated(Private):
    @model_validator(mode="after")
    def check(self):
        return self


class Constructed(Private):
    def __init__(self, **fields):
        super().__init__(**fields)


class Struct(msgspec.Struct):
    id: str

    def __post_init__(self): ...


@pytest.mark.parametrize("is_nested", [False, True])
@pytest.mark.parametrize("row", [PostInit, Validated, Constructed, Struct])
def test_a_table_with_hooks_asks_for_derived(row, is_nested):
    app = App("shop")
    if is_nested:
        row = make_dataclass("Outer", [("id", str), ("parts", list[row] | None)])
    with asks_for("derived"):
        app.table(row)
    app.table(row, derived=[])


def test_field_validators_private_attributes_and_followed_tables_need_no_derived():
    app = App("shop")
    app.table(Private)
    app.table(PrivateChild)
    app.table(Struct, follows="structs")
    assert len(app.code.tables) == 3
