"""`ropewalk readers`: list and forget the subscribers and webhook endpoints that a service keeps events for.

Checked by: tests/events/test_readers.py
"""

from typing import Final

import click

from ropewalk.cli_toolkit.client import CommandClient, Json, json_with, print_result, with_client
from ropewalk.cli_toolkit.groups import Group
from ropewalk.cli_toolkit.tables import moment, print_rows

_TITLES: Final = {
    "reader": "reader", "log": "source", "through": "at event", "behind": "behind", "missed": "missed",
    "disk": "on disk", "moved": "last moved",
}  # fmt: skip

readers = Group("readers", help="List and forget the readers that events are kept for.")


@readers.command("list")
@with_client
def list_(client: CommandClient, *, as_json: bool) -> None:
    """List subscribers and webhook endpoints, with their backlog."""
    print_rows(
        _TITLES, client.get("/event-readers", json_with(readers=list))["readers"], as_json=as_json, shown=_shown
    )


def _shown(row: Json) -> Json:
    log, disk = f"{row['service']}/{row['partition']}", f"{row['backlog_bytes'] / 2**20:,.1f} MiB"
    return {**row, "log": log, "disk": disk, "moved": moment(row["moved_ns"])}


@readers.command()
@click.argument("reader")
@click.option("--service", help="The source, if the reader has several at this URL.")
@with_client
def forget(client: CommandClient, *, reader: str, service: str | None, as_json: bool) -> None:
    """Keep no more events for READER.

    The events on disk that only it needs are deleted. A reader that still runs registers again.
    """
    result = client.post("/event-readers/forget", {"reader": reader, "service": service}, json_with(partitions=int))
    print_result(result, f"No more events are kept for {reader}.", as_json=as_json)
