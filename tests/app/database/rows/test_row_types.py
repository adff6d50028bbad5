"""Rows of any class are read as they were written, and each new value is validated once."""

import dataclasses
import html
import random
from collections import deque
from contextlib import contextmanager
from copy import deepcopy
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum, Flag
from ipaddress import IPv4Address
from pathlib import Path
from typing import Annotated, Any, Generic, Literal, NamedTuple, TypeVar
from uuid import UUID
from zoneinfo import ZoneInfo

import msgspec
import pydantic
import pytest
from pydantic import (
    AfterValidator,
    BaseModel,
    BeforeValidator,
    Field,
    PlainSerializer,
    field_validator,
    model_validator,
)
from typing_extensions import TypedDict

from ropewalk import App, Flow, Refuse
from ropewalk.app.database.rows.codec import RowCodec
from tests.app import serialized_rows

KINDS = ("pydantic", "dataclass", "struct")
PRAGUE = ZoneInfo("Europe/Prague")
Colour, Right = Enum("Colour", {"RED": "red", "ONE": "1"}), Flag("Right", "READ WRITE")
Escaped = Annotated[str, AfterValidator(lambda text: html.escape(text, quote=False))]
T = TypeVar("T")
SCALARS = {
    str: ["", "1", "a&b", "red", "$ropewalk", "$value", "2020-01-02", "null", "ž\0"],
    int: [0, 1, -(2**70)],
    bool: [True, False],
    float: [1.0, 0.1, -1e300],
    Decimal: [Decimal("0.0049"), Decimal(1), Decimal("1.10")],
    bytes: [b"", b"abcd", b"\xff\x80"],
    date: [date(2020, 1, 2)],
    datetime: [datetime(2020, 1, 2, tzinfo=UTC), datetime(2025, 10, 26, 2, 30, fold=1, tzinfo=PRAGUE)],
    time: [time(9), time(9, tzinfo=PRAGUE)],
    timedelta: [timedelta(days=400, microseconds=1), timedelta(seconds=-1)],
    UUID: [UUID(int=7)],
    Colour: list(Colour),
    Right: [Right.READ | Right.WRITE],
}


def class_of(kind, name, fields, hook=None):
    if kind == "pydantic":
        hooks = {"hook": model_validator(mode="after")(lambda row: hook(row) or row)} if hook else {}
        return pydantic.create_model(name, __validators__=hooks, **{key: (each, ...) for key, each in fields.items()})
    make = dataclasses.make_dataclass if kind == "dataclass" else msgspec.defstruct
    return make(name, list(fields.items()), namespace={"__post_init__": hook} if hook else {})


def generated(rng, kind, depth):
    """Return a type, and a function that makes values of it."""
    shape = rng.choice(
        ["scalar", "set", "list", "tuple", "dict", "union", "optional", "any", "row"] if depth else "s"
    )
    scalar = rng.choice(list(SCALARS))
    if shape == "set":
        return set[scalar], lambda: set(SCALARS[scalar])
    if shape in ("s", "scalar"):
        return scalar, lambda: rng.choice(SCALARS[scalar])
    (one, make), (other, make_other) = generated(rng, kind, depth - 1), generated(rng, kind, depth - 1)
    if shape == "row":
        twins = [class_of(kind, f"Row{rng.getrandbits(40)}", {"x": one}) for _ in range(2)]
        return twins[0] | twins[1], lambda: rng.choice(twins)(x=make())
    return {
        "list": (list[one], lambda: [make() for _ in range(rng.randrange(3))]),
        "tuple": (tuple[one, other], lambda: (make(), make_other())),
        "dict": (dict[scalar, one], lambda: {key: make() for key in SCALARS[scalar]}),
        "union": (one | other, lambda: rng.choice([make, make_other])()),
        "optional": (one | None, lambda: rng.choice([None, make()])),
        "any": (Any, make),
    }[shape]


def typed(value):
    if isinstance(value, dict):
        return [(typed(key), typed(each)) for key, each in value.items()]
    if isinstance(value, list | tuple | set):
        return type(value), type(value)(map(typed, value))
    return type(value), typed(value.x) if hasattr(value, "x") else value


@contextmanager
def table_of(row_type, **options):
    """Yield a table, a function that runs code in a command, and one that reads row 1 after a crash."""
    app, work = App("rows"), []
    table = app.table(row_type, **options)

    @app.command
    def run() -> None:
        work.append(work.pop()())

    @app.query
    def look() -> None:
        work.append(table.all().first())

    def do(function=None, **fields):
        work.append(function or (lambda: [setattr(table[1], *each) for each in fields.items()]))
        run.call_sync()
        return work.pop()

    def read():
        test.restart()
        look.call_sync()
        return work.pop()

    with app.test() as test:
        yield table, do, read


def generated_row_type(kind, seed):
    rng = random.Random(seed)
    hint, make = generated(rng, kind, 3)
    if kind == "pydantic" and rng.random() < 0.5:
        hint = Annotated[hint, PlainSerializer(lambda _: "****"), AfterValidator(deepcopy)]
    hook = rng.choice([None, lambda row: setattr(row, "cents", row.cents * 100)])
    return class_of(kind, "Row", {"id": int, "cents": int, "likes": int, "x": hint}, hook), make


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("seed", range(40))
def test_generated_row_types_come_back_equal(kind, seed):
    row_type, make = generated_row_type(kind, seed)
    with table_of(row_type, derived=[]) as (table, do, read):
        codec = table.definition.codec
        for _ in range(3):
            row = row_type(id=1, cents=250, likes=0, x=make())
            expected, json = (row.cents, typed(row)), codec.dump(row)
            do(lambda row=row: table.put(row))
            do(likes=1)
            migrated = codec.load(codec.adopt(msgspec.json.decode(json), json))
            for found in (do(lambda: table[1]), read(), migrated):
                assert (found.cents, typed(found)) == expected


def received(hint, values):
    """Yield each value with its copies by `call`, `enqueue`, a job, and a workflow and its steps, across a crash."""
    app, seen, work = App("calls"), [], []

    def note(value: hint) -> None:
        seen.append(value)

    command, job = app.command(note), app.job(name="job")(note)

    async def echo(value: hint) -> hint:
        return value

    @app.workflow
    async def workflow(flow: Flow, value: hint) -> None:
        value = await flow.do(echo, value)
        await flow.sleep(1)
        await flow.do(command, value)

    @app.command
    def send() -> None:
        for each in (command, job):
            each.using(after=timedelta(seconds=1)).enqueue(work[-1])
        workflow.enqueue(work[-1])

    with app.test() as test:
        for value in values:
            work.append(value)
            command.call_sync(value)
            job.call_sync(value)
            send.call_sync()
            test.restart()
            test.advance(seconds=2)
            assert len(seen) == 5
            while seen:
                yield value, seen.pop(0)


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("seed", range(40))
def test_generated_values_arrive_equal_as_arguments(kind, seed, monkeypatch):
    # A workflow refuses longer integers.
    monkeypatch.setitem(SCALARS, int, [0, 1, -(2**63)])
    row_type, make = generated_row_type(kind, seed)
    for sent, found in received(row_type, [row_type(id=1, cents=250, likes=0, x=make()) for _ in range(2)]):
        assert (found.cents, typed(found)) == (sent.cents, typed(sent))


class Point(NamedTuple):
    left: Decimal
    top: int


class Options(TypedDict):
    day: date


class Deposit(BaseModel):
    cents: int


class Cheque(Deposit):
    number: Escaped


class Tree(BaseModel):
    name: Escaped
    children: list["Tree"] = []  # noqa: UP037


class Open(BaseModel, extra="allow", use_enum_values=True, frozen=True, strict=True):
    colour: Colour
    hidden: int = Field(exclude=True, alias="h")


@dataclasses.dataclass
class Box(Generic[T]):  # noqa: UP046
    item: T


@pydantic.dataclasses.dataclass
class Label:
    text: Escaped


Cat, Dog = (pydantic.create_model(name, type=(Literal[name], name)) for name in ("Cat", "Dog"))


@pytest.mark.parametrize(
    ("hint", "value"),
    [
        (Deposit, Cheque(cents=5, number="&")),
        (Tree, {"name": "&", "children": [{"name": "<"}]}),
        (Open, Open(colour=Colour.RED, h=4, more=Decimal(2))),
        (Annotated[Cat | Dog, Field(discriminator="type")], Dog()),
        (Box[Decimal], {"item": "1.5"}),
        (Label, Label("&")),
        (Point, ("1.5", 2)),
        (Options, {"day": "2020-01-02"}),
        (deque[int], [1]),
        (pydantic.RootModel[list[Escaped]], ["&"]),
        (pydantic.SecretStr, "secret"),
        (pydantic.HttpUrl, "https://example.org/a"),
        (pydantic.Base64Str, "WVdKag=="),
        (pydantic.Json[list[int]], "[1]"),
        (pydantic.JsonValue, {"a": [1, None]}),
        (pydantic.AwareDatetime, "2020-01-02T00:00:00Z"),
        (IPv4Address | Path, Path("a")),
        (Annotated[list[str], BeforeValidator(lambda text: text.split(","))], "a,b"),
    ],
)
def test_pydantic_types_are_kept(hint, value):
    row_type = class_of("pydantic", "Row", {"id": int, "likes": int, "x": hint})
    expected = row_type(id=1, likes=1, x=deepcopy(value))
    with table_of(row_type) as (table, do, read):
        do(lambda: table.add(row_type(id=1, likes=0, x=value)))
        do(likes=1)
        assert read() == expected


@pytest.mark.parametrize("validates_assignment", [False, True])
def test_a_password_is_hashed_once_however_it_is_set(validates_assignment):
    seen = []

    class User(BaseModel, validate_assignment=validates_assignment):
        id: int = 1
        password: Annotated[
            str, Field(max_length=3), AfterValidator(lambda text: seen.append(text) or f"hash:{text}")
        ]
        logins: int = Field(0, ge=0)

    def assigned():
        user = User(password="e")
        user.password = "f"
        return user

    with table_of(User) as (table, do, read):
        for change in (
            lambda: table.add(User(password="a")),
            lambda: setattr(table[1], "password", "b"),
            lambda: table.put(table[1].model_copy(update={"password": "c"})),
            lambda: table.put(User.model_construct(password="d")),
            lambda: table.put(assigned()),
            lambda: table.put(table[1].model_copy(update={"logins": 7})),
        ):
            do(change)
            do(logins=3)
            assert read().password == f"hash:{seen[-1]}"
        for fields in ({"logins": -1}, {"password": "long"}, {"logins": "many"}):
            with pytest.raises(Refuse, match="invalid_row"):
                do(**fields)
    assert "".join(seen) == "abcdef"


def test_only_new_items_and_nested_values_are_validated():
    post = class_of("pydantic", "Post", {"id": int, "tags": list[Escaped], "tree": Tree})
    with table_of(post) as (table, do, read):
        do(lambda: table.add(post(id=1, tags=["&"], tree=Tree(name="&", children=[Tree(name="&")]))))
        do(lambda: (table[1].tags.insert(0, "<"), table[1].tree.children.insert(0, Tree(name="<"))))
        do(lambda: setattr(table[1].tree, "name", ">"))
        assert read() == post(id=1, tags=["<", "&"], tree=Tree(name=">", children=[Tree(name="<"), Tree(name="&")]))


@pytest.mark.parametrize("kind", KINDS)
def test_a_hook_checks_normalizes_and_derives_at_each_change(kind):
    def hook(row):
        if row.count > 9:
            raise ValueError("too many")
        row.code, row.total, row.note = row.code.upper(), row.count * 5, html.escape(row.note)

    line = class_of(kind, "Line", {"id": int, "code": str, "count": int, "total": int, "note": str}, hook)
    with table_of(line, derived=["code", "total"]) as (table, do, read):
        do(lambda: table.add(line(id=1, code="a", count=1, total=0, note="&")))
        do(code="b", count=2)
        with pytest.raises(Refuse, match="too many"):
            do(count=10)
        assert read() == line(id=1, code="B", count=2, total=10, note="&")
        with pytest.raises(Refuse, match="changes `note`"):
            do(note="<")


def test_a_field_validator_sees_the_change_of_another_field():
    class Stay(BaseModel):
        id: int
        start: int
        end: int

        @field_validator("end")
        @classmethod
        def after_start(cls, end, info):
            assert end > info.data["start"]
            return end

    with table_of(Stay) as (table, do, _):
        do(lambda: table.add(Stay(id=1, start=1, end=2)))
        for change in (
            lambda: setattr(table[1], "start", 5),
            lambda: table.put(table[1].model_copy(update={"start": 5})),
        ):
            with pytest.raises(Refuse, match="`end`"):
                do(change)


def test_attributes_are_derived_at_a_read():
    square = class_of("dataclass", "Square", {"id": int, "side": int}, lambda row: setattr(row, "area", row.side**2))
    with table_of(square, derived=[]) as (table, do, read):
        do(lambda: table.add(square(1, 2)))
        do(side=3)
        assert read().area == 9


def test_a_sqlmodel_table_class_is_a_row():
    import sqlmodel

    class Hero(sqlmodel.SQLModel, table=True):
        id: int | None = sqlmodel.Field(default=None, primary_key=True)
        name: Annotated[str, AfterValidator(lambda text: text.title())]
        born: date
        age: int = sqlmodel.Field(default=0, ge=0)

    with table_of(Hero) as (table, do, read):
        do(lambda: table.add(Hero(id=1, name="ada", born="2020-01-02")))
        do(age=3)
        with pytest.raises(Refuse, match="age"):
            do(age=-1)
        assert read().model_dump() == {"id": 1, "name": "Ada", "born": date(2020, 1, 2), "age": 3}


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize(
    ("hint", "largest", "beyond"),
    [
        (Decimal, Decimal("1e1000"), Decimal("1e1001")),
        (Any, *(msgspec.json.decode("[" * n + "]" * n) for n in (63, 64))),
    ],
)
def test_nesting_and_exponents_have_limits(kind, hint, largest, beyond):
    row_type = class_of(kind, "Row", {"id": int, "x": hint})
    with table_of(row_type) as (table, do, read):
        do(lambda: table.add(row_type(id=1, x=largest)))
        with pytest.raises(Refuse, match="limit of"):
            do(x=beyond)
        assert read().x == largest


@pytest.mark.parametrize(("json", "row"), serialized_rows.SAMPLES)
def test_stored_samples_are_read_and_migrated(json, row):
    codec = RowCodec(type(row))
    assert codec.load(json) == codec.load(codec.adopt(msgspec.json.decode(json), json)) == row
