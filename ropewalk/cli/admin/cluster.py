"""`ropewalk status`, `move`, `drain` and `verify`: commands that manage a running cluster.

Checked by: tests/cli/test_nodes.py
"""

import time
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Final, NotRequired, TypedDict

import click

from ropewalk.cli.admin.home_regions import partition_of_key, set_home
from ropewalk.cli.admin.ignored_incidents import are_only_refusals, ignored_steps
from ropewalk.cli.admin.replica_map import ADDING, DROPPING, FAILED, FOLLOWS, LEADS, Marks, in_order, replica_map
from ropewalk.cli_toolkit.app_option import target_options
from ropewalk.cli_toolkit.client import NotDone, client_options, open_command_client, print_json
from ropewalk.cli_toolkit.tables import print_table
from ropewalk.cli_toolkit.terminal import open_console, say
from ropewalk.core.placement import REPLICAS


class _Partition(TypedDict):
    log: str
    leads: bool
    position: int
    program: NotRequired[list[int]]
    copies: NotRequired[Sequence[Sequence[str]]]
    write_failure: NotRequired[str | None]
    snapshot_failure: NotRequired[str | None]
    only_shows: NotRequired[bool]
    has_ended: NotRequired[bool]
    stopped_because: NotRequired[str | None]
    log_leader: NotRequired[str]


class _Entry(TypedDict):
    kind: str
    subject: str
    since: str
    problem: str
    reason: NotRequired[str]
    action: NotRequired[str]


class _Member(TypedDict):
    name: str
    url: str | None
    drained: bool
    unverified: Sequence[str]
    partitions: Sequence[_Partition]
    region: NotRequired[str]
    server: NotRequired[str]
    warnings: NotRequired[Sequence[str]]
    attention: NotRequired[Sequence[_Entry]]
    notices: NotRequired[Sequence[_Entry]]
    adding: NotRequired[Sequence[str]]
    dropping: NotRequired[Sequence[str]]
    emptied: NotRequired[bool]
    compiled: NotRequired[bool]
    why_uncompiled: NotRequired[str]
    release: NotRequired[str]


class _Verified(TypedDict):
    log: str
    position: int
    digests: dict[str, str]
    missing: dict[str, str]
    damaged: dict[str, str]
    unread: dict[str, str]


class _Replicas(TypedDict):
    equal: bool
    partitions: Sequence[_Verified]


class _Silent(TypedDict):
    name: str
    url: str | None
    silent_s: int
    region: NotRequired[str]


class _Cluster(TypedDict):
    members: Sequence[_Member]
    silent: NotRequired[Sequence[_Silent]]
    placement: NotRequired[Mapping[str, Sequence[str]]]
    home_regions: NotRequired[Mapping[str, str]]
    fast_failover: NotRequired[Mapping[str, bool]]


_UNTOLD: Final = [0, 0]
_MINUTES_FROM_S: Final = 120
_LOOK_S: Final = 0.5
_ROWS_MAX: Final = 12
"""The most partitions that get a row each, if nodes have different ones. More are shown as a map."""

_TITLES: Final = {"partition": "partition", "leader": "leader", "position": "position", "behind": "replicas behind"}
_REPLICAS: Final = {
    "partition": "partition",
    "position": "position",
    "replicas": "replicas",
    "state": "state",
    "missing": "no answer",
}
_NODES: Final = {"name": "node", "url": "URL", "leads": "leads"}
_COUNT: Final = {"replicas": "replicas"}
_REGION: Final = {"region": "region"}
_COPIES: Final = {"copies": "copies in"}


@click.command()
@click.option("--all", "has_rows", is_flag=True, help="Show a row for each partition, however many there are.")
@click.option("--check", is_flag=True, help="Exit with 1 if anything needs attention.")
@click.option(
    "--ignore",
    "ignored",
    metavar="KIND",
    multiple=True,
    help="With --check: pass despite warnings of this kind, such as workflow_incidents. refused_step:STEP "
    "leaves out only the refusals of one step. May be repeated.",
)
@client_options
def status(*, has_rows: bool, check: bool, ignored: Sequence[str], url: str, as_json: bool) -> None:
    """Show the nodes of a cluster, who leads each partition, and how far replicas are behind.

    If nodes have different partitions, it also shows where the replicas are, and which are moving. It says
    which release of Ropewalk the nodes run, and whether compiled or as plain Python.

    Nodes that have stopped answering are listed for an hour. Warnings follow, for example why a partition is down,
    or that a function keeps raising. With --check, a warning, a silent node or a partition without a leader makes
    the exit code 1. A notice doesn't, unless the node's --alert-on makes it a warning.
    """
    steps = ignored_steps(ignored)
    with open_command_client(url) as client:
        found = client.get("/cluster", _Cluster)
    _print(found, as_json=as_json, has_rows=has_rows)
    entries = [each for member in found["members"] for each in member.get("attention", ())]
    accepted = tuple(each["problem"] for each in entries if each["kind"] in ignored)
    if check and steps:
        incidents = [each for each in entries if each["kind"] == "workflow_incidents"]
        harmless = {log for log in {each["subject"] for each in incidents} if are_only_refusals(url, log, steps)}
        accepted += tuple(each["problem"] for each in incidents if each["subject"] in harmless)
    warnings = [each for each in _warnings(found["members"]) if not each.startswith(accepted)]
    if check and (found.get("silent") or warnings or _unled(found) or any(_replica_warnings(found))):
        raise click.exceptions.Exit(1)


@click.command()
@click.argument("partition", required=False)
@click.argument("node", required=False)
@click.option("--region", help="Make this region the lasting home of the leader, in place of naming a NODE.")
@click.option(
    "--fast-failover",
    is_flag=True,
    help="With --region: let two other regions lead the logs, so that the home's loss waits for no NATS election. "
    "A commit then takes two round trips instead of one.",
)
@click.option("--anywhere", is_flag=True, help="Remove the home region: any node may lead again.")
@click.option("--key", help="Move the partition that `ropewalk split --key` gave to this key, such as a tenant.")
@click.option("--table", help="Read --key as the type of this table's first key field.")
@client_options
def move(
    *,
    partition: str | None,
    node: str | None,
    region: str | None,
    fast_failover: bool,
    anywhere: bool,
    key: str | None,
    table: str | None,
    url: str,
    as_json: bool,
) -> None:
    """Make NODE, or a region, lead PARTITION, for example `bank/2`. No call fails meanwhile.

    With --region or --anywhere, PARTITION may also be a service, or left out for all services. A home region outlasts
    restarts. While it is lost another region leads, and then the lead returns. Replicas stay in other regions too, so
    this is not data residency.
    """
    if (node is not None) + (region is not None) + anywhere != 1:
        raise click.UsageError("Give exactly one of NODE, --region and --anywhere.")
    if fast_failover and region is None:
        raise click.UsageError("--fast-failover needs --region.")
    if table is not None and key is None:
        raise click.UsageError("--table needs --key.")
    with open_command_client(url) as client:
        if key is not None:
            partition = partition_of_key(client, partition, key, table)
        if node is not None:
            found = client.post("/cluster/move", {"partition": partition, "node": node}, _Cluster)
        else:
            set_home(client, partition, region, fast_failover=fast_failover)
            found = client.get("/cluster", _Cluster)
    _print(found, as_json=as_json)


@click.command()
@click.argument("node")
@click.option("--empty", is_flag=True, help="Also move its replicas to other nodes, and wait until it has none.")
@click.option("--back", is_flag=True, help="End this: the node may lead partitions again, and gets replicas.")
@client_options
def drain(*, node: str, empty: bool, back: bool, url: str, as_json: bool) -> None:
    """Move the leadership of all partitions off NODE, before you stop its machine.

    Use --empty to remove a node for good. It stays empty after a restart, until --back. If you interrupt the command,
    the replicas continue to move: run it again to wait for them.
    """
    if empty and back:
        raise click.UsageError("Use --empty or --back, not both.")
    with open_command_client(url) as client:
        found = client.post("/cluster/drain", {"node": node, "drained": not back, "empty": empty}, _Cluster)
        if empty:
            found = _wait_empty(node, found, lambda: client.get("/cluster", _Cluster))
    _print(found, as_json=as_json)
    if empty and not as_json:
        undo = f"ropewalk drain {node} --back{target_options()}"
        say(f"{node} is empty, and may be switched off. `{undo}` gives it replicas again.")


def _wait_empty(node: str, found: _Cluster, look: Callable[[], _Cluster]) -> _Cluster:
    """Poll until a node is empty, and report progress and obstacles on standard error."""
    if (left := sum(not each.get("emptied") and each["name"] != node for each in found["members"])) < REPLICAS:
        say(
            f"Warning: only {left} of the other nodes can take replicas, so a partition has fewer than {REPLICAS}. "
            f"Add a node, or undo this with `ropewalk drain {node} --back{target_options()}`.",
            err=True,
        )
    shown: Sequence[str] = ()
    while True:
        members = {member["name"]: member for member in found["members"]}
        lines = [f"{node} does not answer. Waiting for it."]
        if (member := members.get(node)) is not None:
            if not member.get("emptied"):
                raise click.ClickException(f"{node} is not being emptied any more: it was put back into service.")
            if not (logs := _left_on(member)):
                return found
            lines = [f"Replicas left on {node}: {len(logs)}."]
            for name in sorted({name for log in logs for name in found["placement"].get(log, ())}):
                if name not in members:
                    lines.append(f"Waiting for {name}, which does not answer, to return or be replaced.")
                else:
                    lines += [f"Warning from {name}: {each}" for each in members[name].get("warnings", ())]
            if member["partitions"] and all(each["drained"] for each in members.values()):
                lines.append("All nodes are drained, so none takes over. Use `ropewalk drain NODE --back` on one.")
        for line in lines:
            if line not in shown:
                say(line, err=True)
        shown = lines
        time.sleep(_LOOK_S)
        found = look()


def _left_on(member: _Member) -> set[str]:
    """Return the partitions that an emptied node must still give up."""
    led = [each["log"] for each in member["partitions"] if each["leads"]]
    return {*led, *member.get("adding", ()), *member.get("dropping", ())}


@click.command()
@client_options
def verify(*, url: str, as_json: bool) -> None:
    """Compare the replicas of every partition while they run, and look for damage in their logs.

    The checkpoints that NATS or PostgreSQL holds are read too, and a damaged one is uploaded again.

    Exits with 1 if two replicas differ or something is damaged, and with 75 if the nodes still read a log or a
    partition could not be compared. Then run it again later for the result.
    """
    with open_command_client(url) as client:
        found = client.get_slow("/cluster/replicas", _Replicas)
    if as_json:
        print_json(found)
    else:
        rows = [
            {
                "partition": each["log"],
                "position": each["position"],
                "replicas": len(each["digests"]),
                "state": _state_of(each),
                "missing": ", ".join(each["missing"]),
            }
            for each in found["partitions"]
        ]
        print_table(_REPLICAS, rows)
    if not any(each["digests"] for each in found["partitions"]):
        raise click.ClickException(
            "Nothing was compared: this node is alone. Start others with --nodes 3 or nats://."
        )
    if any(_is_wrong(each) for each in found["partitions"]):
        raise click.exceptions.Exit(1)
    if skipped := ", ".join(each["log"] for each in found["partitions"] if not each["digests"]):
        raise NotDone(f"No replica of {skipped} answered. See `ropewalk status`, then try again.", "not_accepted")
    if not found["equal"]:
        silent = ", ".join(sorted({node for each in found["partitions"] for node in each["missing"]}))
        also = f", and there is no answer from {silent}" if silent else ""
        raise NotDone(f"Some nodes have not read all logs yet{also}. Run this again later.", "not_accepted")


def _is_wrong(verified: _Verified) -> bool:
    return len({*verified["digests"].values()}) > 1 or bool(verified.get("damaged"))


def _state_of(verified: _Verified) -> str:
    if damaged := sorted({*verified.get("damaged", {}).values()}):
        return f"DAMAGED: {' '.join(damaged)}"
    if _is_wrong(verified):
        return f"DIFFERENT: {verified['digests']}"
    if not verified["digests"]:
        return "not compared"
    return "equal, log not checked" if verified.get("unread") else "equal"


def _print(found: _Cluster, *, as_json: bool, has_rows: bool = False) -> None:
    if as_json:
        print_json(found)
        return
    members = found["members"]
    regions = {member.get("server", ""): region for member in members if (region := member.get("region", ""))}
    rows: list[dict[str, object]] = [
        {
            "name": member["name"],
            "url": member["url"] or "",
            "region": member.get("region", ""),
            "leads": sum(each["leads"] for each in member["partitions"]),
            "replicas": len(member["partitions"]),
            "state": ", ".join(
                [
                    _node_state(member),
                    *_stopped_count(member),
                    *(["older program: update it"] if _is_older(member, members) else []),
                    *(f"unverified: {each}" for each in member["unverified"]),
                ]
            ),
        }
        for member in members
    ]
    rows += [
        {
            "name": each["name"],
            "url": each["url"] or "",
            "region": each.get("region", ""),
            "leads": "",
            "state": f"NO ANSWER for {_lasting(each['silent_s'])}",
        }
        for each in found.get("silent", ())
    ]
    marks = _marks(found)
    names = sorted({*(member["name"] for member in members), *(name for each in marks.values() for name in each)})
    is_moving = any(member.get("adding") or member.get("dropping") for member in members)
    is_spread = "placement" in found and (is_moving or any(len(each) < len(names) for each in marks.values()))
    titles = {"name": "node"} | (_REGION if regions else {}) | _NODES | (_COUNT if is_spread else {})
    print_table(titles | {"state": "state"}, sorted(rows, key=lambda row: str(row["name"])))
    homes = _homes(found, regions)
    rows = [
        _row(log, members)
        | {"copies": _copies(log, members, regions), "nodes": _nodes_of(marks[log]), "home": homes.get(log, "")}
        for log in sorted(marks, key=in_order)
    ]
    if is_spread and len(rows) > _ROWS_MAX and not has_rows:
        say("\n".join(replica_map(marks, names, width=open_console().width)))
        if (slowest := max(rows, key=lambda row: int(str(row["behind"] or 0))))["behind"]:
            say(f"Furthest behind: a replica of {slowest['partition']}, by {slowest['behind']:,} records.")
        for home, count in sorted(Counter(homes.values()).items()):
            say(f"Partitions with the home {home}: {count}.")
    else:
        titles = _TITLES | ({"home": "home"} if homes else {})
        print_table(titles | ({"nodes": "replicas on"} if is_spread else {}) | (_COPIES if regions else {}), rows)
    for line in (*_releases(members), *_builds(members)):
        say(line)
    for line in _replica_warnings(found) if is_spread else ():
        say(line)
    for reason, logs in _unled(found).items():
        if not any(reason in each for each in _warnings(members)):
            more = f" and {len(logs) - 1} more" if len(logs) > 1 else ""
            say(f"Warning: No node leads {logs[0]}{more}. {reason}")
    entries = [each for member in members for each in member.get("attention", ())]
    for warning, senders in _warnings(members).items():
        times = [each["since"] for each in entries if warning.startswith(each["problem"])]
        say(f"Warning from {', '.join(senders)}: {warning}" + (f" Since {min(times)}." if times else ""))
    for line in dict.fromkeys(_notice_line(each) for member in members for each in member.get("notices", ())):
        say(line)


def _notice_line(entry: _Entry) -> str:
    sentences = filter(None, (entry["problem"], entry.get("reason"), entry.get("action")))
    return f"Notice ({entry['kind']}): {' '.join(sentences)}"


def _unled(found: _Cluster) -> Mapping[str, Sequence[str]]:
    """Return the partitions without a leader, by the reason."""
    replicas: dict[str, list[_Partition]] = {log: [] for log in sorted(_marks(found), key=in_order)}
    for member in found["members"]:
        for each in member["partitions"]:
            replicas[each["log"]].append(each)
    logs: dict[str, list[str]] = {}
    for log, own in replicas.items():
        if not any(each["leads"] for each in own):
            # A follower that waits for an election still says that another process leads.
            reasons = [each.get("stopped_because") for each in own if each.get("has_ended") or each.get("only_shows")]
            default = "Its replicas have not elected one yet." if own else "Start the nodes that are down."
            logs.setdefault(next(filter(None, reasons), default), []).append(log)
    return logs


def _stopped_count(member: _Member) -> Iterator[str]:
    if count := sum(each.get("has_ended", False) for each in member["partitions"]):
        yield f"{count} of {len(member['partitions'])} replicas STOPPED"


def _releases(members: Sequence[_Member]) -> Iterator[str]:
    """Yield a line for each release of Ropewalk. A node of 0.9 passes on none."""
    names: dict[str, list[str]] = {}
    for member in members:
        if "release" in member:
            names.setdefault(member["release"], []).append(member["name"])
    for release, nodes in names.items():
        subject = "Release" if len(nodes) == len(members) else f"Release of {', '.join(nodes)}"
        yield f"{subject}: Ropewalk {release}."


def _builds(members: Sequence[_Member]) -> Iterator[str]:
    """Yield a line for the nodes that run compiled, and one for each reason not to."""
    names: dict[str, list[str]] = {}
    for member in members:
        if "compiled" in member:
            build = "compiled" if member["compiled"] else f"plain Python ({member['why_uncompiled']})"
            names.setdefault(build, []).append(member["name"])
    for build, nodes in names.items():
        yield f"Build: {build}." if len(nodes) == len(members) else f"Build of {', '.join(nodes)}: {build}."


def _homes(found: _Cluster, regions: Mapping[str, str]) -> Mapping[str, str]:
    """Format each partition's home region, with a note if it or its log is led elsewhere. `regions` is by server."""
    homes = found.get("home_regions", {})
    notes = dict.fromkeys(homes, " (away)")
    for member in found["members"]:
        for each in member["partitions"]:
            if each["leads"] and (home := homes.get(each["log"])) == member.get("region", ""):
                server = each.get("log_leader")
                notes[each["log"]] = " (log away)" if server and regions.get(server) != home else ""
    for log, is_ready in found.get("fast_failover", {}).items():
        if notes[log] != " (away)":
            notes[log] = " (fast failover)" if is_ready else " (fast failover not ready)"
    return {log: homes[log] + notes[log] for log in homes}


def _node_state(member: _Member) -> str:
    if member.get("emptied"):
        return f"emptying ({len(logs)} left)" if (logs := _left_on(member)) else "empty"
    moves = [f"{what} {len(logs)}" for what, logs in _moves_of(member).items() if logs]
    return ", ".join(["drained" if member["drained"] else "up", *moves])


def _moves_of(member: _Member) -> Mapping[str, Sequence[str]]:
    return {"adding": member.get("adding", ()), "dropping": member.get("dropping", ())}


def _marks(found: _Cluster) -> Marks:
    """Return the state of every replica that exists, or that the placement asks for."""
    answering = {member["name"] for member in found["members"]}
    marks = {
        log: {name: ADDING if name in answering else FAILED for name in names}
        for log, names in found.get("placement", {}).items()
    }
    for member in found["members"]:
        for log in member.get("adding", ()):
            marks.setdefault(log, {})[member["name"]] = ADDING
        for each in member["partitions"]:
            mark = DROPPING if each["log"] in member.get("dropping", ()) else FOLLOWS
            mark = FAILED if each.get("has_ended") else LEADS if each["leads"] else mark
            marks.setdefault(each["log"], {})[member["name"]] = mark
    return marks


def _nodes_of(marks: Mapping[str, str]) -> str:
    notes = {ADDING: " (adding)", DROPPING: " (dropping)", FAILED: " (down)"}
    return ", ".join(name + notes.get(marks[name], "") for name in sorted(marks))


def _replica_warnings(found: _Cluster) -> Iterator[str]:
    """Yield a warning for the partitions without a working replica, and one for those with too few."""
    marks, placement = _marks(found), found.get("placement", {})
    working = {log: sum(mark not in (ADDING, FAILED) for mark in marks[log].values()) for log in placement}
    for what, logs in (
        ("No working replica", [log for log in working if not working[log]]),
        ("Too few replicas", [log for log in working if 0 < working[log] < len(placement[log])]),
    ):
        if logs:
            more = f" and {len(logs) - 1} more" if len(logs) > 1 else ""
            down = ", ".join(sorted({name for log in logs for name, mark in marks[log].items() if mark == FAILED}))
            advice = f"Check {down}." if down else "Nodes are adding them."
            yield f"Warning: {what} of {logs[0]} ({working[logs[0]]} of {len(placement[logs[0]])}){more}. {advice}"


def _warnings(members: Sequence[_Member]) -> Mapping[str, Sequence[str]]:
    """Map each warning to the nodes that report it. Only a node's first failing partition is detailed."""
    names: dict[str, list[str]] = {}
    for member in members:
        warnings = [*member.get("warnings", ())]
        # A node lists failed writes only once they persist.
        is_listed = any(each["kind"] == "writes" for each in member.get("attention", ()))
        for field, what in (("write_failure", "the log"), ("snapshot_failure", "snapshots")):
            if not is_listed and (failed := [each for each in member["partitions"] if each.get(field)]):
                more = f" and {len(failed) - 1} more" if len(failed) > 1 else ""
                warnings.append(f"Can't write {what} of {failed[0]['log']}{more}: {failed[0].get(field)}")
        for warning in warnings:
            names.setdefault(warning, []).append(member["name"])
    return names


def _lasting(seconds: int) -> str:
    """Format a duration in seconds or minutes."""
    return f"{seconds} s" if seconds < _MINUTES_FROM_S else f"{seconds // 60} min"


def _is_older(member: _Member, members: Sequence[_Member]) -> bool:
    """Return True if another node runs a newer program, which writes different records."""
    newest: dict[str, list[int]] = {}
    for each in [each for other in members for each in other["partitions"]]:
        service, _ = in_order(each["log"])
        newest[service] = max(newest.get(service, _UNTOLD), each.get("program", _UNTOLD))
    return any(each.get("program", _UNTOLD) < newest[in_order(each["log"])[0]] for each in member["partitions"])


def _row(log: str, members: Sequence[_Member]) -> dict[str, object]:
    there = [(member["name"], each) for member in members for each in member["partitions"] if each["log"] == log]
    if not there:
        return {"partition": log, "leader": "nobody", "position": None, "behind": None}
    leaders = [name for name, each in there if each["leads"]]
    newest = max(each["position"] for _, each in there)
    behind = max(newest - each["position"] for _, each in there)
    return {"partition": log, "leader": ", ".join(leaders) or "nobody", "position": newest, "behind": behind}


def _copies(log: str, members: Sequence[_Member], regions: Mapping[str, str]) -> str:
    """Format the regions of the servers that hold a log's replicas.

    A server with no node on its host is shown by name. For a log on two streams, both lists are shown only if they
    differ.
    """
    streams = [
        ", ".join(sorted(regions.get(server, server) for server in servers))
        for member in members
        for each in member["partitions"]
        if each["log"] == log and each["leads"]
        for servers in each.get("copies", ())
    ]
    return "; ".join(dict.fromkeys(streams))
