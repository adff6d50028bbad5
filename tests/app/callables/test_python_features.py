"""The types and calls that Python 3.12 to 3.15 have added give right results, or are refused at the start."""

import asyncio
import copy
import dataclasses
import uuid
from dataclasses import dataclass
from decimal import Decimal
from typing import Annotated, Any, Literal, ReadOnly, TypedDict

import msgspec
import pytest
from pydantic import AfterValidator, BaseModel, Field, JsonValue

from ropewalk import App, Flow, Refuse
from ropewalk.app import AppUsageError
from ropewalk.app.database.rows.functions.behaviors import behavior_of
from ropewalk.http.server import serving
from tests.app.reports.conftest import sql_on
from tests.support import patient_httpx as httpx

OMITTED = sentinel("OMITTED")

type Json = int | str | list[Json] | dict[str, Json] | None
type Maybe[T] = T | None


@dataclass
class Box[T]:
    content: T


@dataclass
class Price[T = Decimal]:
    amount: T


class Closed(TypedDict, closed=True):
    size: int


class Extensible(TypedDict, extra_items=int):
    size: int


class Extended(Extensible):
    name: str


class Fixed(TypedDict):
    size: ReadOnly[int]


class Holder(BaseModel):
    sizes: Extensible


def row_of(kind, hint):
    if kind is dataclass:
        return dataclasses.make_dataclass("Row", [("id", int), ("value", hint)])
    return type(kind)("Row", (kind,), {"__annotations__": {"id": int, "value": hint}, "__module__": __name__})


def echo_app(hint, kind=dataclass):
    """Return an app whose workflow passes a value through a command, a row, a query and a step."""
    app, row = App("echo"), row_of(kind, hint)
    rows = app.table(row)

    @app.command
    def put(value: hint) -> hint:
        return rows.put(row(id=1, value=value)).value

    @app.query
    def get() -> hint:
        return rows[1].value

    def step(value: hint) -> hint:
        return value

    @app.workflow
    async def echo(flow: Flow, value: hint) -> hint:
        await flow.do(put, value)
        return await flow.do(step, await flow.do(get))

    return app, echo


KINDS = pytest.mark.parametrize("kind", [dataclass, BaseModel, msgspec.Struct])


@KINDS
@pytest.mark.parametrize(
    ("hint", "value"),
    [
        (frozendict[str, Decimal], frozendict(eur=Decimal("1.10"))),
        (frozendict[int, list[Box[Decimal]]] | None, frozendict({1: [Box(Decimal(2))]})),
        (Json, {"a": [1, "b", {"c": None}]}),
        (Maybe[Box[Decimal]], Box(Decimal("1.10"))),
        (Price[Decimal], Price(Decimal("1.10"))),
        (Closed, {"size": 1}),
        (Holder, Holder(sizes={"size": 1, "depth": 2})),
    ],
    ids=range(7),
)
def test_a_value_keeps_its_type_in_calls_and_rows(kind, hint, value):
    app, echo = echo_app(hint, kind)
    with app.test():
        assert repr(echo.call_sync(value)) == repr(value)


@pytest.mark.parametrize(
    ("hint", "reason"),
    [
        (Extensible, "`extra_items` of Extensible"),
        (list[Extended], "`extra_items` of Extended"),
        (Fixed, "ReadOnly"),
        (Price, r"Write Price\[…\] in full"),
        (int | OMITTED, "the sentinel OMITTED has no JSON"),
    ],
)
def test_a_type_whose_values_would_change_is_refused_at_the_start(hint, reason):
    with pytest.raises(AppUsageError, match=reason), echo_app(hint)[0].test():
        pass


@pytest.mark.anyio
@pytest.mark.parametrize(
    ("hint", "valid", "invalid"),
    [
        (list[Closed] | None, [{"size": 1}], [{"size": 1, "depth": 2}]),
        (Json, {"a": [1]}, {"a": [1.5]}),
        (frozendict[str, int], {"a": 1}, {"a": "b"}),
    ],
)
async def test_an_invalid_argument_is_refused_in_python_and_over_http(hint, valid, invalid):
    app, _ = echo_app(hint)
    async with app.open("memory:") as node, serving(node, port=0) as url, httpx.AsyncClient(base_url=url) as http:
        assert (await http.post("/commands/put", json={"value": valid})).json()["reply"] == valid
        refusal = await http.post("/commands/put", json={"value": invalid})
        assert (refusal.status_code, "overflow" in refusal.text) == (422, False)
        with pytest.raises(Refuse, match="invalid_argument"):
            await app.code.commands["put"].call(invalid)
        assert (await http.get("/openapi.json")).is_success


@KINDS
def test_a_change_inside_a_frozendict_is_stored_or_undone(kind):
    app, row = App("tags"), row_of(kind, frozendict[str, list[int]])
    rows = app.table(row)

    @app.command
    def append(number: int) -> None:
        rows[1].value["a"].append(number)
        if number < 0:
            raise Refuse("negative")

    @app.command
    def change() -> None:
        held = rows[1]
        append(1)
        with pytest.raises(Refuse):
            append(-1)
        held.value = {**held.value, "b": []}

    with app.test() as test:
        test.put(rows, row(id=1, value=frozendict(a=[])))
        change.call_sync()
        append.call_sync(2)
        assert repr(test.rows(rows)[0].value) == repr(frozendict(a=[1, 2], b=[]))


def test_an_index_changes_with_a_frozendict_that_it_reads():
    def checksum(rates):
        return behavior_of([lambda row: rates[row.content]], Box).checksum

    assert checksum(frozendict(eur=1)) == checksum(frozendict(eur=1)) != checksum(frozendict(eur=2))


def test_a_sentinel_as_a_default_tells_an_omitted_argument_from_none():
    app = App("patch")

    @app.command
    def rename(name: str | OMITTED | None = OMITTED) -> str:
        return repr(name)

    @app.workflow
    async def pass_on(flow: Flow, name: str | OMITTED | None = OMITTED) -> str:
        return await flow.do(rename, name)

    with app.test():
        for call in rename.call_sync, pass_on.call_sync:
            assert [call(), call(OMITTED), call(None), call("a")] == ["OMITTED", "OMITTED", "None", "'a'"]
            with pytest.raises(Refuse, match="invalid_argument"):
                call([1])


type Code = Annotated[str, AfterValidator(str.lower), Field(max_length=3)]
type Short[T] = Annotated[list[T], msgspec.Meta(max_length=1)]


@KINDS
@pytest.mark.parametrize(
    ("hint", "given", "stored", "invalid"),
    [
        (Code, "AB", "ab", "abcd"),
        (Maybe[Code], "AB", "ab", "abcd"),
        (Short[Box[int]], [Box(1)], [Box(1)], [Box(1), Box(2)]),
        (Json, [[1]], [[1]], [[1.5]]),
    ],
)
def test_the_rules_in_an_alias_hold_in_any_class(kind, hint, given, stored, invalid):
    app, row = App("rules"), row_of(kind, hint)
    rows = app.table(row)

    @app.command
    def assign(value: Any) -> None:
        rows[1].value = value

    with app.test() as test:
        test.put(rows, row(id=1, value=stored[:1]))
        assign.call_sync(given)
        with pytest.raises(Refuse, match="invalid_row") as raised:
            assign.call_sync(invalid)
        assert "overflow" not in str(raised.value)
        assert test.rows(rows)[0].value == stored


class Cat(BaseModel):
    kind: Literal["cat"] = "cat"


class Dog(BaseModel):
    kind: Literal["dog"] = "dog"


type Pet = Annotated[Cat | Dog, Field(discriminator="kind")]


@KINDS
@pytest.mark.parametrize(("hint", "value"), [(JsonValue, {"a": [1, None]}), (Pet, Dog())], ids=["quoted", "tagged"])
def test_an_alias_of_pydantic_is_stored_in_any_class(kind, hint, value):
    app, row = App("aliases"), row_of(kind, hint)
    rows = app.table(row)
    with app.test() as test:
        test.put(rows, row(id=1, value=value))
        assert test.rows(rows)[0].value == value


@KINDS
def test_copy_replace_validates_the_new_fields_and_only_those(kind):
    app, row = App("copies"), row_of(kind, Annotated[str, AfterValidator(lambda text: f"<{text}>")])
    rows = app.table(row)

    @app.command
    def fill() -> None:
        rows.add(row(id=1, value="a"))

    @app.command
    def copy_twice() -> None:
        rows.add(copy.replace(rows[1], id=2))
        rows.add(copy.replace(rows[1], id=3, value="b"))

    with app.test() as test:
        fill.call_sync()
        copy_twice.call_sync()
        assert [each.value for each in test.rows(rows)] == ["<a>", "<a>", "<b>"]


def test_each_field_of_a_t_string_is_a_parameter():
    text, ids = "' OR true --", [1, 2]
    with sql_on(row_of(dataclass, str)(1, text)) as sql:
        assert sql(t"SELECT id FROM Row WHERE id IN {ids} AND value={text}") == [(1,)]
        with pytest.raises(AppUsageError, match="no `!r` or format"):
            sql(t"SELECT {text!r}")
        with pytest.raises(Refuse, match="invalid_sql"):
            sql(t"SELECT '{text}'")


def test_a_workflow_replays_the_newer_calls_of_asyncio():
    app, ran = App("race"), []

    def new_id(number: int) -> uuid.UUID:
        ran.append(number)
        return uuid.uuid7()

    @app.workflow
    async def race(flow: Flow) -> list[uuid.UUID]:
        ids, queue = [], asyncio.Queue()

        async def after(seconds: int) -> None:
            await flow.sleep(seconds)
            ids.append(await flow.do(new_id, seconds))
            group.cancel()

        async with asyncio.TaskGroup() as group:
            group.create_task(after(500))
            group.create_task(after(1), eager_start=True)
        async for task in asyncio.as_completed([after(20), after(10)]):
            queue.put_nowait(task)
        queue.shutdown()
        assert all([(await queue.get()).done() for _ in range(2)])
        await flow.sleep(1_000)
        return [*each for each in [ids]]

    with app.test() as test:
        run = race.start_sync()
        for _ in range(8):
            test.advance(seconds=5)
            test.restart()
        test.advance(seconds=1_000)
        assert len(set(run.result_sync())) == 3
        assert ran == [1, 10, 20]
