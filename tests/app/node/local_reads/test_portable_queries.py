"""A query that names anything which may differ between two processes with equal code stays on the node."""

import gettext
import json
import logging
import math
import os
import socket
from configparser import ConfigParser
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from datetime import UTC, datetime
from decimal import Decimal
from enum import Enum
from functools import cache, cached_property, partial
from os import getenv
from pathlib import Path
from types import ModuleType, SimpleNamespace
from typing import Annotated, ClassVar, NamedTuple
from zoneinfo import ZoneInfo

import msgspec
import pytest
from pydantic import AfterValidator, BaseModel, Field, PrivateAttr

from ropewalk import App
from ropewalk.app.node.local_reads.portable_queries import PortableQueries
from ropewalk.runtime.determinism.code_fingerprint import code_fingerprint

LOG = logging.getLogger(__name__)
BERLIN = ZoneInfo("Europe/Berlin")
TAXES = (("de", Decimal("0.19")),)
PRICES = {"tea": 3}
price_of = PRICES.get
rate = discount = 1
SETTINGS = SimpleNamespace(currency="EUR")
SHOPS = (SETTINGS,)


@dataclass
class Order:
    id: str
    lines: list[str] = field(default_factory=list)


class Customer(BaseModel):
    id: str

    @property
    def tax(self) -> Decimal:
        return dict(TAXES)["de"]


class Price(BaseModel):
    id: str

    @property
    def currency(self) -> str:
        return SETTINGS.currency


class Limits:
    SEATS = 4
    _MARGIN = 1
    BY_SHOP: ClassVar = {"a": 1}


@asynccontextmanager
async def lifespan(_):
    global rate
    rate = 2
    yield


@cache
def cached() -> str:
    return ""


def helper() -> str:
    return os.environ["CURRENCY"]


def scaled() -> None:
    pass


scaled.margin = 1


def test_only_queries_on_tables_and_constants_are_portable():
    app = App("shop")
    orders, customers = app.table(Order), app.table(Customer)

    @app.query
    def plain(id: str) -> tuple[Order, Customer]:
        LOG.debug("%s %s %s", math.pi, app.now().astimezone(BERLIN), datetime(2027, 1, 1, tzinfo=UTC))
        return orders[id], customers[id]

    @app.query
    def nested() -> str:
        return plain("")[0].id + str(TAXES)

    @app.query(timeout_s=1)
    def limited() -> None:
        pass

    @app.query
    def environment() -> str:
        return helper()

    @app.query
    def nested_environment() -> str:
        return environment()

    @app.query
    def variable() -> str:
        return getenv("CURRENCY", "")

    @app.query
    def setting() -> str:
        return SETTINGS.currency

    @app.query
    def listed_setting() -> str:
        return SHOPS[0].currency

    @app.query
    def mutable() -> int:
        return PRICES["tea"]

    @app.query
    def remembered() -> str:
        return cached()

    @app.query
    def bound_method() -> int:
        return price_of("tea")

    @app.query
    def assigned() -> int:
        return rate

    @app.query
    def class_attribute() -> int:
        return Limits.BY_SHOP["a"]

    @app.query
    def imported() -> str:
        from os import environ

        return environ["CURRENCY"]

    assert PortableQueries(app.code, []).names == {"plain", "nested"}
    app.table(Price)
    assert not PortableQueries(app.code, []).names


@pytest.mark.parametrize("name", ["discount", "Limits.SEATS"])
def test_an_assignment_from_outside_is_noticed(name, monkeypatch):
    app = App("shop")

    @app.query
    def seats() -> int:
        return Limits.SEATS * discount

    before = PortableQueries(app.code, [])
    assert (before.names, before.is_current) == ({"seats"}, True)
    monkeypatch.setattr(f"{__name__}.{name}", 7)
    assert not before.is_current
    assert PortableQueries(app.code, []).fingerprint != before.fingerprint


def test_a_fingerprint_tells_time_zones_apart():
    assert code_fingerprint(BERLIN) != code_fingerprint(ZoneInfo("Europe/Paris"))


@pytest.mark.parametrize("name", ["Limits._MARGIN", "scaled.margin", "math.tau"])
def test_each_constant_that_a_query_names_is_in_the_fingerprint(name, monkeypatch):
    app = App("shop")

    @app.query
    def margin() -> float:
        return Limits._MARGIN * math.tau * scaled.margin

    fingerprints = set()
    for value in 7, 7, 8:
        monkeypatch.setattr(f"{__name__}.{name}", value)
        portable = PortableQueries(app.code, [])
        assert portable.names == {"margin"}
        fingerprints.add(portable.fingerprint)
    assert len(fingerprints) == 2


def test_a_query_that_reaches_settings_without_naming_them_stays_on_the_node():
    app, config = App("shop"), ModuleType("config")
    config.currency = helper

    class Made(BaseModel):
        currency: str = Field(default_factory=helper)

    class Converted(BaseModel):
        price: Annotated[int, AfterValidator(lambda price: price * PRICES["tea"])]

    class Packed(msgspec.Struct):
        currency: str = msgspec.field(default_factory=helper)

    class Plain(BaseModel):
        id: Annotated[str, AfterValidator(lambda text: text.strip())] = Field(default_factory=str)

    @app.query
    def by_text() -> float:
        return getattr(math, "margin", 1)

    @app.query
    def by_closure() -> str:
        return config.currency()

    @app.query
    def by_factory() -> Made:
        return Made()

    @app.query
    def by_struct_factory() -> Packed:
        return Packed()

    @app.query
    def by_validator() -> Converted:
        return Converted(price=1)

    @app.query
    def plain() -> Plain:
        return Plain()

    assert PortableQueries(app.code, []).names == {"plain"}


@pytest.mark.parametrize("kind", ["property", "cached", "method", "nested", "attribute", "partial", "enum", "tuple"])
@pytest.mark.parametrize("reads_settings", [True, False])
def test_the_code_behind_private_members_and_constants_is_inspected(kind, reads_settings):
    app, read = App("shop"), (lambda *_: PRICES["tea"]) if reads_settings else (lambda *_: 3)

    class Private(BaseModel):
        _price: int = PrivateAttr(default_factory=read)

    class Partial(BaseModel):
        price: int = Field(default_factory=partial(PRICES.get, "tea") if reads_settings else partial(read))

    class Drink(Enum):
        TEA = 1
        price = property(read)

    class Item(NamedTuple):
        price = property(read)

    members = {"property": property(read), "cached": cached_property(read), "method": cache(read)}
    members["nested"] = type("Prices", (), {"of": read})
    others = {"attribute": Private, "partial": Partial, "enum": Drink.TEA, "tuple": Item()}
    source = others[kind] if kind in others else type("Cart", (), {"_price": members[kind]})

    @app.query
    def price() -> str:
        return str(source)

    assert PortableQueries(app.code, []).names == (set() if reads_settings else {"price"})


def test_a_query_that_names_a_library_which_reads_files_or_settings_stays_on_the_node():
    app = App("shop")

    class Settings(ConfigParser):
        pass

    @app.query
    def by_class() -> str:
        return Path("rates.txt").read_text()

    @app.query
    def by_base_class() -> list[str]:
        return Settings().read("shop.ini")

    @app.query
    def by_function() -> str:
        return gettext.gettext("Tea")

    @app.query
    def by_builtin() -> str:
        return socket.gethostname()

    @app.query
    def computed() -> str:
        return json.dumps([math.sqrt(2), str(Decimal(1)), datetime.fromisoformat("2027-01-01").year])

    assert PortableQueries(app.code, []).names == {"computed"}
