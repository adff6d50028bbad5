"""The most ordinary right program that comes near each guard of tables, calls and options passes it."""

import functools
import itertools
import mimetypes
import os
import sys
from collections import deque
from dataclasses import dataclass, field, make_dataclass, replace
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from enum import StrEnum, auto
from typing import Annotated, Any
from unittest import mock
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import pydantic
import pytest
import sqlmodel
from fastapi import Depends, FastAPI

from ropewalk import App, Refuse
from ropewalk.app import AppUsageError, Migration, Stored
from ropewalk.app.node.serving.routes import path_of
from ropewalk.app.state_machine.machine import AppMachine
from ropewalk.errors import Bug
from tests.app.database.constraints.test_rules import running
from tests.app.embedding.test_web import TestClient

NOW = datetime(2027, 1, 1, tzinfo=UTC)

# Keys and indexes.


class Guest(sqlmodel.SQLModel, table=True):
    __tablename__ = "ordinary_guest"
    __table_args__ = (sqlmodel.CheckConstraint("nights >= 0"),)
    id: int | None = sqlmodel.Field(default=None, primary_key=True)
    email: str | None = sqlmodel.Field(default=None, unique=True, index=True)
    nights: int = 0
    host_id: int | None = sqlmodel.Field(default=None, foreign_key="ordinary_guest.id")


def test_a_sqlmodel_with_usual_constraints_needs_only_its_ids():
    guests = (app := App("hotel")).table(Guest)
    with running(app) as (test, run):
        run(lambda: guests.add(Guest(id=0)), lambda: guests.put(Guest(id=1, host_id=0)))
        for write in guests.add, guests.put:
            with pytest.raises(Refuse, match="The key `id` of this Guest is None"):
                run(lambda write=write: write(Guest(email="ada@example.org")))
        assert [each.id for each in test.rows(guests)] == [0, 1]


def test_a_row_that_is_stored_under_none_can_be_changed_and_given_an_id_but_not_replaced():
    (earlier := App("hotel")).table(Guest).definition.numbered_key = ()
    guests = (app := App("hotel")).table(Guest)

    @app.command
    def renumber(replaces: bool) -> None:
        guests[None].nights += 1
        guests.put(Guest(nights=9) if replaces else guests[None])
        guests.add(Guest(id=1, nights=guests[None].nights))
        del guests[None]

    with earlier.test() as test:
        test.put(type(guests)(earlier.code.tables["Guest"]), Guest(nights=2))
        test.restart(app)
        with pytest.raises(Refuse, match="is None"):
            renumber.call_sync(replaces=True)
        renumber.call_sync(replaces=False)
        assert [(each.id, each.nights) for each in test.rows(guests)] == [(1, 3)]


def test_an_index_takes_times_of_several_zones_and_none():
    row = make_dataclass("Visit", [("id", int), ("at", datetime | None)])
    by_time = (visits := (app := App("visits")).table(row)).index("at")
    times = [NOW.replace(tzinfo=ZoneInfo("America/Lima")), None, NOW]
    with running(app) as (_, run):
        for id_, at in enumerate(times):
            run(lambda id_=id_, at=at: visits.add(row(id_, at)))
        assert run(lambda: [each.id for each in by_time.find()]) == [1, 2, 0]


def test_a_lookup_by_uuid_finds_it_in_a_field_of_uuids_or_of_texts():
    row, id_ = make_dataclass("Token", [("id", UUID), ("text", str)]), uuid4()
    by_text = (tokens := (app := App("tokens")).table(row)).index("text")
    with running(app) as (_, run):
        run(lambda: tokens.add(row(id_, str(id_))))
        assert run(lambda: (str(id_) in tokens, by_text.find(id_).count())) == (True, 1)


def test_a_field_that_a_serializer_only_formats_is_indexed():
    class Contact(pydantic.BaseModel):
        id: int
        phone: Annotated[
            str,
            pydantic.AfterValidator(lambda text: text.replace(" ", "")),
            pydantic.PlainSerializer(lambda text: f"{text[:3]} {text[3:]}"),
        ]

    by_phone = (contacts := (app := App("contacts")).table(Contact)).unique("phone")
    with running(app) as (_, run):
        run(lambda: contacts.add(Contact(id=1, phone="030 1234567")))
        assert run(lambda: by_phone.get("0301234567").id) == 1


def test_a_decimal_field_takes_a_float_as_people_write_it():
    row = make_dataclass("Item", [("id", int), ("price", Decimal)])
    items = (app := App("shop")).table(row)
    with running(app) as (test, run):
        run(lambda: items.add(row(1, Decimal(1))), lambda: setattr(items[1], "price", round(19.99 * 1.19, 2)))
        assert test.rows(items) == [row(1, Decimal("23.79"))]


# Hooks.


@pytest.mark.parametrize("decorate", [dataclass, pydantic.dataclasses.dataclass], ids=["plain", "pydantic"])
def test_a_command_counts_down_a_field_whose_first_value_is_from_the_post_init(decorate):
    @decorate
    class Card:
        id: int
        visits: int
        left: int = field(init=False)
        spare: int = 0

        def __post_init__(self):
            self.left = self.spare = self.visits

    cards = (app := App("gym")).table(Card, derived=[])
    with running(app) as (test, run):
        run(lambda: cards.add(Card(1, 10)))
        for _ in range(3):
            run(lambda: setattr(cards[1], "left", cards[1].left - 1))
        run(lambda: setattr(cards[1], "visits", 20))
        test.restart()
        assert [(each.visits, each.left) for each in test.rows(cards)] == [(20, 7)]
        with pytest.raises(Refuse, match=r"`spare`.*init=False.*discards a command's value"):
            run(lambda: setattr(cards[1], "spare", 1))


def test_hooks_normalize_stamp_and_count_beside_a_derived_field():
    ticks = itertools.count()

    @dataclass
    class Post:
        id: int
        title: str
        tags: list[str]
        url: str = ""
        version: int = 0
        created: int = 0

        def __post_init__(self):
            self.created, self.version = next(ticks), self.version + 1
            self.url = f"/{self.id}/{self.title.lower()}"

    posts = (app := App("blog")).table(Post, derived=["url", "version"])
    with running(app) as (test, run):
        run(lambda: posts.add(Post(1, "One", [])))
        run(lambda: setattr(posts[1], "title", "Two"), lambda: posts[1].tags.append("new"))
        assert [(each.url, each.version, each.created) for each in test.rows(posts)] == [("/1/two", 2, 0)]


def test_an_item_is_appended_to_a_list_that_a_hook_keeps_sorted_in_an_untyped_field():
    row = make_dataclass("Box", [("id", int), ("content", Any)])
    boxes = (app := App("boxes")).table(row)
    with running(app) as (test, run):
        run(lambda: boxes.add(row(1, Labels(["b"]))))
        run(lambda: boxes[1].content.names.append("a"))
        assert sorted(test.rows(boxes)[0].content.names) == ["a", "b"]


@dataclass
class Labels:
    names: list[str]

    def __post_init__(self):
        self.names = sorted(each.strip() for each in self.names)


# Arguments.


def traced(function):
    @functools.wraps(function)
    def wrapper(*arguments, **keywords):
        return function(*arguments, **keywords)

    return wrapper


def test_a_model_whose_methods_have_filled_private_caches_is_an_argument():
    class Cart(pydantic.BaseModel):
        prices: list[int]
        _total: int | None = None
        _largest: int | None = None

        @traced
        def total(self):
            self._total = self._total or sum(self.prices)
            return self._total

        @functools.cached_property
        def largest(self):
            self._largest = max(self.prices)
            return self._largest

    @(app := App("carts")).command
    def pay(cart: Cart) -> int:
        return cart.total() + cart.largest

    with app.test():
        cart = Cart(prices=[1, 2])
        assert cart.total() + cart.largest == pay.call_sync(cart) == 5


@pytest.mark.parametrize("config", [{"extra": "ignore"}, {}])
def test_a_model_that_says_so_ignores_a_field_that_resembles_its_own(config):
    line = pydantic.create_model("Line", quantity=(int, 1))
    mail = pydantic.create_model("Mail", __config__=config, cc=(str, ""), lines=(list[line], []))

    @(app := App("mail")).command
    def send(mails: list[mail]) -> int:
        return len(mails)

    with app.test():
        assert send.call_sync([{"subject": "Hello", "cc2": "", "line": 1}]) == 1
        with pytest.raises(Refuse, match="Did you mean `quantity`"):
            send.call_sync([{"lines": [{"quantitiy": 2}]}])
        if config:
            assert send.call_sync([{"bcc": "ada@example.org"}]) == 1
        else:
            with pytest.raises(Refuse, match=r'Did you mean `cc`.*extra="ignore"'):
                send.call_sync([{"bcc": "ada@example.org"}])


def test_a_deque_and_a_stored_row_are_arguments():
    row = make_dataclass("Log", [("id", int), ("last", list[int])])
    logs, batch_class = (app := App("logs")).table(row), pydantic.create_model("Batch", numbers=(deque[int], ...))

    @app.command(needs="admin")
    def restore(log: Stored[row]) -> None:
        logs.put(log)

    @app.command
    def extend(batch: batch_class) -> None:
        logs[1].last += batch.numbers

    with app.test() as test:
        restore.call_sync(row(1, [1]))
        extend.call_sync(batch_class(numbers=deque([2, 3])))
        assert test.rows(logs) == [row(1, [1, 2, 3])]


def test_a_keyed_command_is_enqueued_twice_while_it_waits():
    app, runs = App("search"), []

    @app.command
    def reindex(id: int, fields: set[str]) -> None:
        runs.append(id)

    @app.command
    def edit(id: int) -> None:
        for fields in {"title", "body"}, {"body", "title"}:
            reindex.using(key=str(id)).enqueue(id, fields)

    with app.test():
        edit.call_sync(1)
        assert runs == [1]


@pytest.mark.parametrize("place", ["program", "inclusion", "router", None])
def test_a_login_takes_a_url_parameter_with_an_argument_s_name(place):
    def login(tenant: str) -> None: ...

    @(app := App("shop")).command
    def order(tenant: str = "") -> None: ...

    @app.job
    async def mail(tenant: str = "") -> None: ...

    def options(of):
        return {"dependencies": [Depends(login)]} if of == place else {}

    api = FastAPI(**options("program"))
    api.include_router(app.router(order, mail, **options("router")), **options("inclusion"))
    with app.test():
        client = TestClient(api)
        responses = [client.post(f"{path}?tenant=north", json={}) for path in ("/commands/order", path_of(mail))]
    assert [each.status_code for each in responses] == [200 if place else 422] * 2


# Definitions.


def wipe() -> None: ...


@pytest.mark.parametrize("kind", ["command", "query", "job"])
def test_a_wrapper_belongs_below_the_app_s_decorator(kind, monkeypatch):
    function = getattr(app := App("shop"), kind)(traced(wipe))
    for above in function, mock.Mock(wraps=function), mock.create_autospec(function), traced(print), None:
        monkeypatch.setattr(sys.modules[__name__], "wipe", above)
        app.service()
    monkeypatch.setattr(sys.modules[__name__], "wipe", traced(traced(function)))
    with pytest.raises(AppUsageError, match="wipe has a decorator above the app's"):
        app.service()


class Login(StrEnum):
    PASSPHRASE = auto()


@pytest.mark.parametrize(
    ("variable", "value", "is_secret"),
    [
        ("RESET_TOKEN_URL", "https://shop.example/{}", False),
        ("STRIPE_PUBLISHABLE_KEY", "pk_{}", False),
        ("RESET_TOKEN_URL", "https://shop.example/?token={}", True),
        ("SECRET_HOOK_URL", "https://shop.example/{}", True),
        ("DATABASE_URL", "mysql://ada:{}@db/shop", True),
        ("SECRET_KEY_BASE", "{}", True),
    ],
)
def test_a_default_is_refused_only_if_it_comes_from_a_secret(variable, value, is_secret, monkeypatch):
    monkeypatch.setenv("POSTGRES_PASSWORD", "postgres")
    monkeypatch.setenv("DB_PASSWORD", Login.PASSPHRASE)
    monkeypatch.setenv(variable, value.format("x" * 12))

    @dataclass
    class Site:
        id: int
        kind: str = "postgres"
        login: Login = Login.PASSPHRASE
        link: str = os.environ[variable]

    (app := App("sites")).table(Site)
    if is_secret:
        with pytest.raises(AppUsageError, match=rf"test_ordinary_calls\.py, line \d+: .*`link` in Site.*{variable}"):
            app.service()
    else:
        app.service()


def test_a_finished_migration_outlasts_a_renamed_local_and_the_removal_of_its_class():
    def first(euros: int) -> dict:
        cents = euros * 100
        return {"cents": cents}

    def second(euros: "int") -> dict[str, int]:  # noqa: UP037
        """Convert."""
        amount = euros * 100
        return {"cents": amount}

    def release(convert, name):
        entries = [Migration(1, "Price", convert=convert, dropped=["euros"])] if convert else []
        app, row = App("shop", migrations=entries, dropped=[] if name else ["Price"]), None
        if name:
            row = make_dataclass("Price", [("id", int), (name, int)])
        return app, row, row and app.table(row)

    (old, row, prices), (new, new_row, new_prices) = release(None, "euros"), release(second, "cents")
    with old.test() as test:
        test.put(prices, row(1, 2))
        test.restart(release(first, "cents")[0])
        test.restart(new)
        assert test.rows(new_prices) == [new_row(1, 200)]
        test.restart(release(second, "")[0])


# Events.


def test_a_subscriber_reads_a_part_of_declared_events_whose_source_gains_fields_and_kinds():
    placed, seen = make_dataclass("Placed", [("cents", int), ("weight", float), ("tip", int, 0)]), []

    def release(event_class, *kinds):
        event = (app := App("sales")).event("placed", event_class)
        for kind in kinds:
            app.event(kind)

        @app.command
        def place() -> None:
            event.publish("ada", event_class(5, 0.1 + 0.2))

        return app, place

    old, new = release(placed), release(make_dataclass("Placed", [("coupon", str, "")], bases=(placed,)), "paid")
    bill = make_dataclass("Bill", [("cents", int), ("tip", int, 0), ("never_sent", str, "")])

    @(billing := App("billing")).subscribe("sales", "placed")
    def charge(customer: str, data: bill) -> None:
        seen.append(data)

    with old[0].test(together=[billing]) as test:
        old[1].call_sync()
        test.restart(new[0])
        new[1].call_sync()
    assert seen == [bill(5)] * 2


# Access and options.


def test_a_router_without_access_serves_functions_that_need_no_caller_under_default_options(monkeypatch):
    @(app := App("shop")).query
    def hours() -> str:
        return "9 to 5"

    monkeypatch.setenv("ROPEWALK_RELEASE", "")
    api = FastAPI(lifespan=app.lifespan("memory:", no_access=None, work=None, check=False))
    api.include_router(app.router(hours))
    with TestClient(api) as client:
        assert "9 to 5" in client.get("/queries/hours").text


# Tests.


def test_a_command_reads_a_regular_file_in_a_test_but_opens_no_other(tmp_path):
    (template := tmp_path / "mail.txt").write_text("Dear {}")
    os.mkfifo(pipe := tmp_path / "pipe")
    with running(App("mail")) as (_, run):
        for _ in range(2):
            assert run(template.read_text) == "Dear {}"
        assert run(lambda: mimetypes.MimeTypes([template]).guess_type("van.jpg")[0]) == "image/jpeg"
        with pytest.raises(FileNotFoundError):
            run((tmp_path / "missing").read_text)
        for opening in lambda: template.open("r+"), lambda: os.open(template, os.O_WRONLY), pipe.read_text:
            with pytest.raises(AppUsageError, match="must not use files"):
                run(opening)
    template.write_text("")


def test_a_test_checks_the_indexes_of_a_large_table_less_often_and_at_its_end(monkeypatch):
    checks, shift, check = [], [0], AppMachine.check
    monkeypatch.setattr(AppMachine, "check", lambda machine: checks.append(check(machine)))
    row = make_dataclass("Seat", [("id", int), ("taken", timedelta)])
    seats = (app := App("hall")).table(row)
    seats.index(name="impure", key=lambda seat: seat.id + shift[0])

    def main():
        with running(app) as (test, run):
            test.put(seats, *(row(each, timedelta(0)) for each in range(1_000)))
            checks.clear()
            for _ in range(40):
                run(lambda: seats.put(replace(seats[0], taken=seats[0].taken + timedelta(1))))
            assert 0 < len(checks) < 5
            shift[0] = 1

    with pytest.raises(Bug, match="an index agrees with its rows"):
        main()
