"""Those who wait for long at a service at a URL, when their connection falls silent: the next one tells them."""

import asyncio
from contextlib import aclosing
from functools import partial

import pytest

from ropewalk import open_engine, open_node
from ropewalk.coordination.locks import watches
from ropewalk.coordination.locks.client import connected
from ropewalk.coordination.locks.service import coordination
from ropewalk.events import subscriptions
from ropewalk.events.subscriptions import following
from ropewalk.http.clients import transport
from ropewalk.http.server import serving
from tests.events.test_subscriptions import counting, sales, sell_all, wait_until_counted
from tests.support.relay import relaying


@pytest.fixture(autouse=True)
def _soon(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(transport, "_SILENT_S", 0.1)
    monkeypatch.setattr(watches, "WAIT_S", 0.1)
    monkeypatch.setattr(subscriptions, "_WAIT_S", 0.1)


def test_a_watch_goes_on_and_misses_nothing() -> None:
    async def main() -> None:
        async with (
            open_node(coordination, open_engine("memory:")) as node,
            serving(node, port=0) as url,
            relaying(url) as relay,
            connected(node) as here,
            connected(relay.url) as there,
            aclosing(there.watch("app/")) as changes,
        ):
            await here.config.set("app/limit", "0")
            assert (await anext(changes)).value == "0"
            for value in ("1", "2", "3"):
                async with asyncio.TaskGroup() as tasks:
                    waiting = tasks.create_task(anext(changes))  # type: ignore[arg-type]
                    await relay.wait_until(partial(bool, relay.connections))
                    relay.fall_silent()
                    await here.config.set("app/limit", value)
                assert waiting.result().value == value

    asyncio.run(main())


def test_a_subscriber_hears_each_event_once() -> None:
    async def main() -> None:
        async with (
            open_node(sales(1), open_engine("memory:")) as source,
            serving(source, port=0) as url,
            relaying(url) as relay,
            open_node(counting(), open_engine("memory:")) as own,
            following(own, "sales", at=relay.url),
        ):
            total = 0
            for amount in range(1, 5):
                await sell_all(source, range(amount, amount + 1))
                total += amount
                await wait_until_counted(own, total)
                relay.fall_silent()

    asyncio.run(main())
