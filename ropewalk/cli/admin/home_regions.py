"""The part of `ropewalk move` that sets a home region, and waits until the leaders are there.

Checked by: tests/cli/test_home_regions.py
"""

import time
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

import click

from ropewalk.cli_toolkit.client import CommandClient, Json, NotDone, json_with
from ropewalk.cli_toolkit.terminal import say

_CLUSTER: Final = json_with(members=[json_with(partitions=list)])
_CHANGED: Final = json_with(home_regions={str: str})
_SPLIT_PLAN: Final = json_with(service=str, state=str, partition=int)

_LOOK_S: Final = 0.25
_STALLED_S: Final = 60.0
"""How long the command waits without progress, unless a node in the region is loading a replica."""


def set_home(client: CommandClient, target: str | None, region: str | None, *, fast_failover: bool = False) -> None:
    """Set or remove the home region of a partition, a service or all services, and wait for the moves."""
    request: dict[str, object] = {"target": target, "region": region}
    if fast_failover:
        request["fast_failover"] = True
    homes = client.post("/cluster/home", request, _CHANGED)["home_regions"]
    fast = client.get("/cluster", _CLUSTER).get("fast_failover", {})
    kept = [
        f"{log} ({home}{', fast failover' if log in fast else ''})"
        for log, home in homes.items()
        if home != region or (log in fast) != fast_failover
    ]
    if kept:
        say(f"These keep a home of their own: {', '.join(kept)}.", err=True)
    if region is not None:
        wait_home([log for log in homes if homes[log] == region], region, lambda: client.get("/cluster", _CLUSTER))


def partition_of_key(client: CommandClient, service: str | None, key: str, table: str | None) -> str:
    """Return the partition that a key has to itself. A shared one is refused, since other keys would move too."""
    request = {"service": service, "key": key, "table": table, "dry_run": True}
    plan = client.post("/cluster/split", request, _SPLIT_PLAN)
    if plan["state"] != "done":
        raise click.ClickException(
            f"{key!r} has no partition of its own yet. Run `ropewalk split --key` with it first."
        )
    return f"{plan['service']}/{plan['partition']}"


def wait_home(logs: Sequence[str], region: str, look: Callable[[], Json], *, stalled_s: float = _STALLED_S) -> None:
    """Poll until the partitions are led in a region and their logs are placed. Progress goes to standard error."""
    fewest, progress_s = len(logs) + 1, time.monotonic()
    while True:
        view = look()
        ready = view.get("fast_failover", {})
        members = [each for each in view["members"] if each.get("region") == region]
        servers = {each["server"] for each in members}
        led = [each for member in members for each in member["partitions"] if each["leads"]]
        arrived = {each["log"] for each in led if ready.get(each["log"], _is_log_placed(each, servers))}
        if not (left := [log for log in logs if log not in arrived]):
            return
        if len(left) < fewest:
            say(f"Partitions left to move to {region}: {len(left)}.", err=True)
        is_loading = any(each.get("adding") and not _cant_add_replicas(each) for each in members)
        if len(left) < fewest or is_loading:
            fewest, progress_s = min(fewest, len(left)), time.monotonic()
        if time.monotonic() - progress_s >= stalled_s:
            raise NotDone(
                f"The home is stored, but {left[0]} has not finished moving to {region} after {stalled_s:g} s. The "
                "nodes keep trying: see `ropewalk status`.",
                "not_accepted",
            )
        time.sleep(_LOOK_S)


def _is_log_placed(partition: Json, servers: set[str]) -> bool:
    """Return True if one of the servers leads a partition's log, or they lack a copy and so can't."""
    copies = partition.get("copies")
    return not copies or partition.get("log_leader") in servers or any(map(servers.isdisjoint, copies))


def _cant_add_replicas(member: Mapping[str, Any]) -> bool:
    return any(each["kind"] == "replicas" for each in member.get("attention", ()))
