"""Subscribers: their rate, their memory while they catch up, and the cost of retention for an app without any."""

import asyncio
import time
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from statistics import median

from benchmarks.measures import Measure, Result, Setting
from benchmarks.servers.serving import served
from ropewalk import App

_EVENTS = 1_000_000
_EVENTS_A_ROUND = 30_000
_EVENTS_A_COMMAND = 1_000
_CALLERS = 256


def run_between(setting: Setting) -> Result:
    """Measure how quickly an app on one server handles the events of an app on another."""
    count, rates = setting.scale.count(_EVENTS_A_ROUND), list[float]()
    serve = ["ropewalk", "serve", "--engine"]
    with (
        served(
            [*serve, f"sqlite:{setting.folder / 'orders'}", "benchmarks.events.teams:orders"], poll_s=0.1
        ) as orders,
        served(
            [*serve, f"sqlite:{setting.folder / 'billing'}", "benchmarks.events.teams:billing"],
            env={"BENCH_ORDERS": orders.url},
            poll_s=0.1,
        ) as subscriber,
    ):
        # The first round warms both up.
        for first in range(0, (1 + setting.scale.rounds) * count, count):
            began_s = time.monotonic()
            for start in range(first, first + count, _EVENTS_A_COMMAND):
                orders.post(
                    "/commands/place", {"start": start, "stop": min(first + count, start + _EVENTS_A_COMMAND)}
                )
            while subscriber.post("/queries/is_charged", {"id": first + count - 1})["answer"] is False:
                time.sleep(0.02)
            rates.append(count / (time.monotonic() - began_s))
            setting.tell(f"{rates[-1]:,.0f} events/s")
    return Result([Measure("events between two apps on their own servers", "events/s", median(rates[1:]))])


def run_backlog(setting: Setting) -> Result:
    """Compare the peak memory of a process with both apps, for two backlogs that grew without the subscriber."""
    large = setting.scale.count(_EVENTS)
    (small_mb, _), (large_mb, large_s) = _catch_up(setting, large // 4), _catch_up(setting, large)
    name = f"subscriber: memory to catch up on {large:,} events, against {large // 4:,}"
    details = {"small_mb": small_mb, "large_mb": large_mb, "events_per_s": large / large_s}
    return Result([Measure(name, "times", large_mb / small_mb, False, must=1.3, details=details)])


def _catch_up(setting: Setting, count: int) -> tuple[float, float]:
    source = [
        "ropewalk",
        "serve",
        "--engine",
        f"sqlite:{setting.folder / str(count)}",
        "benchmarks.events.billing:billing",
    ]
    with served(source, poll_s=0.1) as server:
        server.post("/events/0/cursor", {"reader": "books", "through": 0})
        for start in range(0, count, _EVENTS_A_COMMAND):
            server.post("/commands/bill", {"start": start, "stop": min(count, start + _EVENTS_A_COMMAND)})
    setting.tell(f"{count:,} events wait")
    with served([*source, "benchmarks.events.billing:books"], poll_s=0.1) as server:
        began_s = time.monotonic()
        while server.post("/books/queries/booked", {})["answer"] < count:
            time.sleep(0.25)
        return server.peak_mb(), time.monotonic() - began_s


def run_without(setting: Setting) -> Result:
    """Compare an app whose commands each publish an event with the same app without a history on disk, in turns."""
    ratio, rate = asyncio.run(_compare(setting))
    return Result(
        [
            Measure("app without subscribers: rate, against no retention on disk", "%", 100 * ratio, must=97),
            Measure("app without subscribers: commands that publish an event", "commands/s", rate),
        ]
    )


async def _compare(setting: Setting) -> tuple[float, float]:
    async with AsyncExitStack() as stack:
        default, bare = list[float](), list[float]()
        turns = [
            (await _open_billing(stack, setting, "default", has_history=True), default),
            (await _open_billing(stack, setting, "bare", has_history=False), bare),
        ]
        ends_s = time.monotonic() + setting.scale.rounds * setting.scale.seconds
        while time.monotonic() < ends_s:
            turns.reverse()
            for call, seconds in turns:
                began_s = time.perf_counter()
                await asyncio.gather(*(call(each, each + 1) for each in range(_CALLERS)))
                seconds.append(time.perf_counter() - began_s)
    return sum(bare) / sum(default), _CALLERS * len(default) / sum(default)


async def _open_billing(
    stack: AsyncExitStack, setting: Setting, name: str, *, has_history: bool
) -> Callable[[int, int], Awaitable[None]]:
    """Open an app whose memory is full of events, and return the call that publishes more."""
    app = App(name)

    @app.command
    def bill(start: int, stop: int) -> None:
        for number in range(start, stop):
            app.publish("issued", str(number), "x" * 100)

    node = await stack.enter_async_context(app.open(f"sqlite:{setting.folder / name}"))
    feed = node.replicas[0].partition.feed
    if not has_history:
        feed.older = None
    while feed.oldest_in_memory == 1:
        await bill.call(0, _EVENTS_A_COMMAND)
    return bill.call
