"""Calls that an instance forwards to its leader through PostgreSQL, beside calls that it forwards directly.

Each route has two instances of `benchmarks.app_calls.credits` and its own database. wrk calls the one that doesn't
lead.
"""

from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from pathlib import Path
from statistics import median

import psycopg
from prometheus_client.parser import text_string_to_metric_families

from benchmarks.app_calls.credits_client import CUSTOMERS
from benchmarks.measures import Measure, Result, Setting
from benchmarks.rows.http import Done
from benchmarks.servers.serving import CONNECTIONS, Served, served
from ropewalk.advice.measurement.postgresql import USER, address, installed, server

_ROUTES = {"direct": "", "relayed": "&listen=off"}
_SCRIPTS = {"command": "app_calls/credits.lua", "query": "app_calls/credits_reads.lua"}
_LONE_S = 1.0


def run(setting: Setting) -> Result:
    """Measure commands and strong queries on both routes in turn, from a lone caller and from many."""
    measures = []
    with server(setting.folder, installed()) as sockets, ExitStack() as stack:
        followers = {route: stack.enter_context(_follower(setting, sockets, route)) for route in _ROUTES}
        for kind, script in _SCRIPTS.items():
            setting.tell(kind)
            busy = _rounds(setting, followers, script, setting.scale.seconds, CONNECTIONS)
            direct, relayed = (median(each.per_second for each in busy[route]) for route in _ROUTES)
            measures += _compared(f"{kind}, {CONNECTIONS} callers", "calls/s", direct, relayed, aim_ratio=0.5)

            lone = _rounds(setting, followers, script, _LONE_S, 1)
            direct, relayed = (median(each.p50_us for each in lone[route]) / 1e3 for route in _ROUTES)
            measures += _compared(f"{kind}, a lone caller's latency", "ms", direct, relayed, aim_ratio=2)
    return Result(measures)


def _compared(name: str, unit: str, direct: float, relayed: float, *, aim_ratio: float) -> list[Measure]:
    is_rate = unit.endswith("/s")
    yardstick = Measure(f"direct {name}", unit, direct, is_rate)
    against = {yardstick.name: relayed}
    return [yardstick, Measure(f"relayed {name}", unit, relayed, is_rate, aim=aim_ratio * direct, against=against)]


@contextmanager
def _follower(setting: Setting, sockets: Path, route: str) -> Iterator[Served]:
    """Run two instances, and yield the second once both are warm."""
    with psycopg.connect(address(sockets), autocommit=True) as connection:
        connection.execute(f"CREATE DATABASE {route}")
    url = f"postgresql://{USER}@/{route}?host={sockets}&ephemeral=on{_ROUTES[route]}&folder={setting.folder / route}"
    serve = ["ropewalk", "serve", "benchmarks.app_calls.credits:app", "--engine"]
    with served([*serve, f"{url}-a"], poll_s=0.1) as leader:
        for first in range(0, CUSTOMERS, 50):
            leader.post("/commands/register", {"first": first, "count": 50})
        with served([*serve, f"{url}-b"], poll_s=0.1) as follower:
            follower.load(_SCRIPTS["command"], setting.scale.seconds, {"customers": CUSTOMERS})
            yield follower


def _rounds(
    setting: Setting, followers: Mapping[str, Served], script: str, seconds: float, callers: int
) -> dict[str, list[Done]]:
    """Load the routes in turn. Raises AssertionError if a round's calls took another route."""
    rounds: dict[str, list[Done]] = {route: [] for route in followers}
    for _ in range(setting.scale.rounds):
        for route, follower in followers.items():
            before = _counters(follower)
            done = follower.load(script, seconds, {"customers": CUSTOMERS}, callers)
            added = {name: total - before.get(name, 0) for name, total in _counters(follower).items()}
            is_forwarded = added["ropewalk_rpc_requests"] >= done.requests / callers
            is_relayed = added["ropewalk_rpc_relayed_bytes"] >= added["ropewalk_rpc_requests"]
            if not is_forwarded or is_relayed != (route == "relayed"):
                raise AssertionError(f"{done.requests} calls were not all {route}: {added}")
            rounds[route].append(done)
    return rounds


def _counters(instance: Served) -> dict[str, float]:
    families = text_string_to_metric_families(instance.read("/metrics").decode())
    return {each.name: each.samples[0].value for each in families if each.name.startswith("ropewalk_rpc_")}
