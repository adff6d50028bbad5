"""Arguments and results are as in FastAPI, and the same on every route."""

import html
from dataclasses import dataclass
from datetime import date
from decimal import Decimal
from typing import Annotated, Any, Literal
from uuid import UUID, uuid4

import msgspec
import pytest
from pydantic import (
    AfterValidator,
    BaseModel,
    ConfigDict,
    Field,
    SecretStr,
    computed_field,
    field_serializer,
    field_validator,
)

from ropewalk import App, Flow, Page, Refuse
from ropewalk.app.callables.calls.functions import Options
from ropewalk.app.database.messages import value_in
from ropewalk.app.errors import AppUsageError


class Address(BaseModel):
    city: str | None = None
    street: str | None = None


class Patch(BaseModel):
    name: str | None = None
    state: Literal["new", "old"] = "new"
    tags: list[str] = Field(default_factory=list)
    address: Address = Field(default_factory=Address)


class Post(BaseModel):
    title: Annotated[str, AfterValidator(html.escape)]


class Price(BaseModel):
    amount: Decimal

    @field_serializer("amount")
    def rounded(self, amount):
        return f"{amount:.2f}"


class Cents(BaseModel):
    cents: int

    @field_validator("cents", mode="before")
    @classmethod
    def parsed(cls, euros):
        return round(float(euros) * 100)

    @field_serializer("cents")
    def shown(self, cents):
        return f"{cents / 100:.2f}"


class Tip(BaseModel):
    cents: int
    pin: int = Field(exclude=True)

    @field_serializer("cents")
    def shown(self, cents):
        return f"${cents}"


class Deposit(BaseModel):
    cents: int


class Withdrawal(BaseModel):
    cents: int


class Login(BaseModel):
    password: SecretStr
    salt: bytes = b""
    pin: int = Field(0, exclude=True)


class Cart(BaseModel):
    model_config = ConfigDict(extra="forbid")
    prices: list[int] = Field(alias="Prices")

    @computed_field
    def total(self) -> int:
        return sum(self.prices)


@dataclass
class Shipped:
    cents: int

    def __post_init__(self):
        self.cents += 500


@dataclass
class Profile:
    id: int
    rate: int = 19


@dataclass
class User(Profile):
    secret: str = "hash"


@dataclass
class Guest:
    id: int
    rate: int = 19


@dataclass(eq=False)
class Admin(User):
    def __eq__(self, other):
        return self.id == other.id

    __hash__ = None


class Team(BaseModel):
    members: list[Profile]
    post: Post | None = None


class SecretPost(Post):
    secret: str = "hash"


class Envelope(msgspec.Struct):
    patch: Patch


PATCH = Patch(name=None, address=Address(city="Oslo"))
PORTABLE = [
    (Patch, PATCH),
    (list[Patch], [PATCH, Patch()]),
    (Envelope, Envelope(PATCH)),
    (Price, Price(amount=Decimal("0.0049"))),
    (Cents, Cents(cents="12.50")),
    (Login, Login(password="secret", pin=7)),
    (Cart, Cart(Prices=[2, 3])),
    (dict[str, int], {"b": 1, "a": 2}),
]
LOCAL = [
    (Post, Post(title="a&b")),
    (dict[str, Post], {"b": Post(title="<"), "a": Post(title=">")}),
    (Shipped, Shipped(100)),
    (Deposit | Withdrawal, Withdrawal(cents=5)),
    (Profile | Guest, Guest(1)),
    (Login, Login(password="", salt=b"\xff")),
]


def described(value):
    unset = msgspec.to_builtins(value, enc_hook=lambda model: repr(model.model_dump(exclude_unset=True)))
    return repr(value), unset, value


def receivers(kind, seen):
    app = App("shop")

    def receive(value: kind) -> None:
        seen.append(value)

    command, job = app.command(receive), app.job(name="job")(receive)
    internal = app.command(name="internal", internal=True)(receive)

    @app.workflow
    async def steps(flow: Flow, value: kind) -> None:
        for each in command, internal, job:
            await flow.do(each, value)

    @app.command
    def later(value: kind) -> None:
        for each in command, job, steps:
            each.enqueue(value)

    return app, command, job, steps, later


@pytest.mark.parametrize(("kind", "value"), PORTABLE + LOCAL)
def test_an_argument_arrives_unchanged_on_every_route(kind, value):
    app, *functions = receivers(kind, seen := [])
    with app.test():
        for each in functions:
            each.call_sync(value)
    assert [described(each) for each in seen] == [described(value)] * 10


@pytest.mark.parametrize(("kind", "value"), PORTABLE)
def test_a_server_gets_what_a_connected_caller_has_passed(kind, value):
    command = receivers(kind, [])[1]
    body = command.arguments.for_server(command._call_of((value,), {}).arguments)
    assert described(command.arguments_in(command.call_from(body).arguments)["value"]) == described(value)


@pytest.mark.parametrize(("kind", "value"), LOCAL)
def test_no_caller_of_a_server_skips_its_validators(kind, value):
    app, command, *_ = receivers(kind, [])
    with app.connect("http://127.0.0.1:1"), pytest.raises(AppUsageError, match="would get another value"):
        command.call_sync(value)
    with pytest.raises(Refuse, match=r"`\$validated` is unknown"):
        command.call_from(command._call_of((value,), {}).arguments)


def test_clearing_a_field_is_another_call_than_leaving_it():
    app, command, *_ = receivers(Address, [])
    with app.test():
        command.using(key="k").call_sync(Address())
        with pytest.raises(Refuse, match="key_reused"):
            command.using(key="k").call_sync(Address(city=None))


def test_plain_data_and_assigned_fields_are_validated_once():
    class Member(BaseModel):
        email: Annotated[str, AfterValidator(str.lower), Field(min_length=3)]

    app, command, *_, later = receivers(Post, seen := [])
    with app.test():
        later.call_sync({"title": "&"})
    assert {each.title for each in seen} == {"&amp;"}
    app, command, *_ = receivers(Member, seen)
    with app.test():
        command.call_sync(Member.model_construct(email="A@B"))
        with pytest.raises(Refuse, match="invalid_argument"):
            command.call_sync(Member.model_construct(email="A"))
    assert seen[-1].email == "a@b"


def test_a_waiting_run_keeps_its_random_defaults_and_outlives_its_dates():
    app, today, seen = App("shop"), [date(2027, 1, 1)], []

    def future(day):
        assert day > today[0]
        return day

    class Visit(BaseModel):
        id: UUID = Field(default_factory=uuid4)
        day: Annotated[date, AfterValidator(future)]

    @app.job
    def note(visit: Visit) -> None:
        seen.append(visit)

    @app.workflow
    async def attend(flow: Flow, visit: Visit) -> None:
        await flow.do(note, visit)
        await flow.sleep(60)
        await flow.do(note, visit, key="again")

    with app.test() as test:
        test.call_sync(attend, attend.call_from(b'{"visit": {"day": "2027-01-02"}}'), Options(key="k"))
        today[0] = date(2028, 1, 1)
        test.advance(hours=1)
    assert seen == [seen[0]] * 2


@pytest.mark.parametrize(
    ("kind", "result", "json", "received"),
    [
        (Profile, Admin(1), {"id": 1, "rate": 19}, Profile(1)),
        (list[Tip], [Tip(cents=3, pin=7)], [{"cents": "$3"}], [Tip.model_construct(cents="$3")]),
        (Profile, User(1), {"id": 1, "rate": 19}, Profile(1)),
        (Profile, {"id": 1, "secret": "hash"}, {"id": 1, "rate": 19}, Profile(1)),
        (
            Page[Profile],
            Page([User(1)], None),
            {"items": [{"id": 1, "rate": 19}], "next": None},
            Page([Profile(1)], None),
        ),
        (
            tuple[Shipped, Profile],
            (Shipped(1), User(1)),
            [{"cents": 501}, {"id": 1, "rate": 19}],
            (Shipped(1), Profile(1)),
        ),
        (
            Team,
            Team(members=[User(1)]),
            {"members": [{"id": 1, "rate": 19}], "post": None},
            Team(members=[Profile(1)]),
        ),
        (Post, SecretPost(title="&"), {"title": "&amp;"}, Post(title="&")),
        (Post | Deposit, SecretPost(title="&"), {"title": "&amp;"}, Post(title="&")),
        (
            Page[Post],
            Page([SecretPost(title="&")], None),
            {"items": [{"title": "&amp;"}], "next": None},
            Page([Post(title="&")], None),
        ),
        (Cart, Cart(Prices=[2, 3]), {"prices": [2, 3], "total": 5}, ...),
        (Page[Cart], Page([Cart(Prices=[2])], None), {"items": [{"prices": [2], "total": 2}], "next": None}, ...),
        (Cents, Cents(cents="12.50"), {"cents": "12.50"}, ...),
        (Login, Login(password="x", pin=7), {"password": "*" * 10, "salt": ""}, Login(password="*" * 10)),
        (Deposit | Withdrawal, Deposit(cents=5), {"cents": 5}, ...),
        (Deposit | Withdrawal, Withdrawal(cents=5), {"cents": 5, "$ropewalk": "Withdrawal"}, ...),
    ],
)
def test_a_result_has_its_declared_and_computed_fields(kind, result, json, received):
    app = App("shop")

    def give() -> kind:
        return result

    query, job = app.query(give), app.job(name="job")(give)
    with app.test() as test:
        assert msgspec.json.decode(value_in(test.call_sync(query, query.call_from(b"{}"), Options()))) == json
        assert query.call_sync() == job.call_sync() == (result if received is ... else received)


def test_a_plain_step_s_result_is_not_serialized():
    app = App("shop")

    async def price() -> Price:
        return Price(amount=Decimal("0.0049"))

    @app.workflow
    async def bill(flow: Flow) -> Decimal:
        return (await flow.do(price)).amount

    with app.test():
        assert bill.call_sync() == Decimal("0.0049")


@pytest.mark.parametrize("kind", [Decimal, Annotated[Decimal, Field(gt=0)]])
def test_a_decimal_keeps_its_digits_and_has_a_bounded_exponent(kind):
    app, command, _, steps, _ = receivers(kind, seen := [])
    with app.test() as test:
        for each in command, steps:
            test.call_sync(each, each.call_from(b'{"value": 1.123456789012345678}'), Options(key="k"))
    assert seen == [Decimal("1.123456789012345678")] * 4
    with pytest.raises(Refuse, match="exponent"):
        command.call_from(b'{"value": "1e100000"}')


@pytest.mark.parametrize("depth", [70, 100_000])
def test_deep_nesting_is_refused(depth):
    with pytest.raises(Refuse, match="invalid_argument"):
        receivers(Any, [])[1].call_from(b'{"value": %b}' % (b"[" * depth + b"]" * depth))


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        (rb'"\ud800"}', r"\\ud800, which is half of a character"),
        (rb'"a \uDC00 b"}', r"\\uDC00, which is half of a character"),
        (rb'"\\\ud83d\ud83d\ude00"}', r"\\ud83d, which is half of a character"),
        (rb'"\\ud800 \ud83d\ude00"', "truncated"),
    ],
)
def test_half_of_a_surrogate_pair_is_named(text, reason):
    app = App("texts")

    @app.query
    def echo(text: str) -> str:
        return text

    with app.test(), pytest.raises(Refuse, match=reason):
        echo.arguments.decode(b'{"text":' + text)
