"""The most ordinary right program that comes near each guard of an app's definitions and options passes it."""

import os
import sys
from dataclasses import dataclass, make_dataclass
from enum import StrEnum, auto
from unittest import mock

import pytest
from fastapi import FastAPI

from ropewalk import App
from ropewalk.app import AppUsageError, Migration
from tests.app.callables.test_ordinary_arguments import traced
from tests.app.embedding.test_web import TestClient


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
        with pytest.raises(
            AppUsageError, match=rf"test_ordinary_definitions\.py, line \d+: .*`link` in Site.*{variable}"
        ):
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


def test_a_router_without_access_serves_functions_that_need_no_caller_under_default_options(monkeypatch):
    @(app := App("shop")).query
    def hours() -> str:
        return "9 to 5"

    monkeypatch.setenv("ROPEWALK_RELEASE", "")
    api = FastAPI(lifespan=app.lifespan("memory:", no_access=None, work=None, check=False))
    api.include_router(app.router(hours))
    with TestClient(api) as client:
        assert "9 to 5" in client.get("/queries/hours").text
