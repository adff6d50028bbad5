"""The app of the stored samples. `python sample.py FOLDER` writes one, also under release 0.5.0."""

import os
import sys
import threading
import time
from dataclasses import make_dataclass
from datetime import timedelta
from enum import IntEnum
from types import SimpleNamespace

from ropewalk import App, Flow

WRITTEN_NS = 1_800_000_000 * 10**9


def shop(field="amount", states="NEW PAID", **options):
    app, mail, seen, has_slept = App("shop", **options), App("mail"), {}, threading.Event()
    state, money = IntEnum("State", states), make_dataclass("Money", [(field, int)])
    order = make_dataclass("Order", [("id", int), ("state", state), ("total", money)])
    orders = app.table(order)

    @app.command
    def note(place: str, value: order) -> None:
        seen[place] = value

    @app.job(reuse="same")
    async def echo(place: str, value: order) -> order:
        seen[place] = value
        return value

    @app.query
    def load() -> order:
        return orders[1]

    async def rest() -> None:
        has_slept.set()

    @app.workflow(reuse="same")
    async def child(flow: Flow) -> order:
        return await flow.do(load)

    @app.workflow
    async def fulfil(flow: Flow, given: order) -> None:
        values = {"input": given, "query": await flow.do(load), "child": await flow.do(child)}
        values["job step"] = await flow.do(echo, "earlier", given)
        values["answer"] = await flow.wait("order", timeout_s=60, type=order)
        await flow.do(rest)
        await flow.sleep(600)
        seen.update(values)

    @app.command
    def place() -> order:
        row, later = orders.add(order(1, state.PAID, money(12))), timedelta(minutes=10)
        note.using(after=later).enqueue("timer", row)
        echo.using(after=later).enqueue("job", row)
        fulfil.answer(fulfil.enqueue(row), "order", row)
        app.publish("placed", "1", row)
        return row

    @mail.subscribe(app, "placed")
    def on_placed(id: str, value: order) -> None:
        seen["event"] = value

    return SimpleNamespace(**locals())


def clock_from(start_ns):
    offset_ns = start_ns - time.monotonic_ns()
    return lambda: offset_ns + time.monotonic_ns()


if __name__ == "__main__":
    time.time_ns = clock_from(WRITTEN_NS)
    with (code := shop()).app.open(f"sqlite:{sys.argv[1]}"):
        code.echo.using(key="k").call_sync("earlier", code.place.using(key="k").call_sync())
        code.has_slept.wait()
        code.child.using(key="k").call_sync()
        # Without a snapshot, all records are replayed.
        os._exit(0)
