"""The most ordinary right program that comes near each guard of arguments passes it."""

import functools
from collections import deque
from dataclasses import make_dataclass

import pydantic
import pytest
from fastapi import Depends, FastAPI

from ropewalk import App, Refuse
from ropewalk.app import Stored
from ropewalk.app.node.serving.routes import path_of
from tests.app.embedding.test_web import TestClient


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
