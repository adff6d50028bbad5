"""The app that the tests of a node's start run. Each call of `shop` stands for another process's copy."""

import threading
from dataclasses import dataclass
from types import SimpleNamespace

from fastapi import FastAPI

from ropewalk import App, Flow


@dataclass
class Item:
    id: str
    sold: int = 0


def shop():
    app = App("shop")
    items = app.table(Item)

    @app.command
    def sell(id: str) -> int:
        item = items.get(id) or items.add(Item(id))
        item.sold += 1
        return item.sold

    @app.command
    def sell_all(ids: list[str]) -> None:
        for each in ids:
            sell(each)

    @app.query
    def total() -> int:
        return sum(each.sold for each in items.all())

    @app.job
    async def double(number: int) -> int:
        return 2 * number

    @app.workflow
    async def quadruple(flow: Flow, number: int) -> int:
        return await flow.do(double, await flow.do(double, number))

    @app.job
    async def block_the_loop() -> None:
        threading.Event().wait()

    @app.command
    def hang() -> None:
        block_the_loop.enqueue()

    def api(lifespan=None):
        web = FastAPI(lifespan=lifespan)
        web.include_router(app.router(sell, hang))
        web.mount("/ops", app.asgi())
        return web

    return SimpleNamespace(**locals())


SHOP = shop()
app = SHOP.app
