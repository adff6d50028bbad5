"""`ropewalk purge`: removes deleted data from the files of all replicas.

Checked by: tests/access/test_purge.py
"""

from collections.abc import Iterator
from datetime import UTC, datetime
from typing import Final

import click

from ropewalk.app.data_tools.sql.cache import remove_unused_entries
from ropewalk.cli_toolkit.client import CommandClient, Json, json_with, print_result, with_client

_PURGED: Final = json_with(partitions=[json_with(partition=str, trimmed=int, nodes=[str], blobs_kept=int)])

_WAIT_S: Final = 6 * 3_600.0
"""How long the command waits: every node rewrites all its data."""


def _parse_time(_: click.Context, __: click.Parameter, text: str) -> str:
    if text == "now":
        return text
    try:
        time = datetime.fromisoformat(text)
    except ValueError:
        raise click.BadParameter(f"Invalid time {text!r}. Use `now`, 2027-03-01 or 2027-03-01T12:00:00Z.") from None
    return (time if time.tzinfo else time.replace(tzinfo=UTC)).isoformat()


@click.command()
@click.option(
    "--before",
    required=True,
    metavar="TIME",
    callback=_parse_time,
    help="Forget events and stored replies from before this time: `now`, or ISO 8601, by default in UTC.",
)
@with_client
def purge(client: CommandClient, *, before: str, as_json: bool) -> None:
    """Remove deleted and overwritten data from the files of every replica, for all services of a node.

    Use a time after the delete. A retry of a request from before that time is then refused. The purge waits until
    the known readers have the earlier events, and fails if one stays behind. Older backups keep everything, and so
    does an archive until --archive-keep has passed. Jobs, runs, timers and dead letters stay too: the output lists
    them, and says until when.

    It needs an admin's key, or without --access the local key. All nodes must be up.
    They go on serving. This can't be undone.
    """
    remove_unused_entries()
    purged = client.post("/access/purge", {"before": before}, _PURGED, within_s=_WAIT_S)
    lines = [line for each in purged["partitions"] for line in _described(each)]
    if any(each.get("kept") for each in purged["partitions"]):
        lines.append("Their arguments and results remain in files and new backups. Purge again when they are gone.")
    print_result(purged, "\n".join(lines), as_json=as_json)


def _described(log: Json) -> Iterator[str]:
    blobs = f" Files in the service's own format are unchanged: {log['blobs_kept']}." if log["blobs_kept"] else ""
    yield f"{log['partition']} is purged through position {log['trimmed']} on {', '.join(log['nodes'])}.{blobs}"
    for each in log.get("kept") or ():
        until = each["until"] or (f"`{each['removed_by']}` removes them" if each["removed_by"] else "they have ended")
        yield f"  It keeps {each['kind']} ({each['count']:,}) until {until}."
