"""A query that names anything which may differ between two processes with equal code stays on the node."""

import logging
import math
import os
from dataclasses import dataclass, field
from datetime import UTC, datetime
from decimal import Decimal
from functools import cache
from os import getenv
from types import SimpleNamespace
from zoneinfo import ZoneInfo

from pydantic import BaseModel

from ropewalk import App
from ropewalk.app.node.local_reads.portable_queries import portable_queries
from ropewalk.runtime.determinism.code_fingerprint import code_fingerprint

LOG = logging.getLogger(__name__)
BERLIN = ZoneInfo("Europe/Berlin")
TAXES = {"de": Decimal("0.19")}
SETTINGS = SimpleNamespace(currency="EUR")
SHOPS = [SETTINGS]
RATES = {}


@dataclass
class Order:
    id: str
    lines: list[str] = field(default_factory=list)


class Customer(BaseModel):
    id: str

    @property
    def tax(self) -> Decimal:
        return TAXES["de"]


class Price(BaseModel):
    id: str

    @property
    def currency(self) -> str:
        return SETTINGS.currency


@cache
def cached() -> str:
    return ""


def helper() -> str:
    return os.environ["CURRENCY"]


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
    def filled_later() -> int:
        return len(RATES)

    @app.query
    def remembered() -> str:
        return cached()

    assert portable_queries(app.code) == {"plain", "nested"}
    app.table(Price)
    assert not portable_queries(app.code)


def test_a_fingerprint_tells_time_zones_apart():
    assert code_fingerprint(BERLIN) != code_fingerprint(ZoneInfo("Europe/Paris"))
