"""`ropewalk dead-letters`: list, retry and discard the messages and timers that failed in a running service.

Checked by: tests/cli/test_dead_letters.py
"""

from typing import Final

import click

from ropewalk.cli_toolkit.app_option import add_app_option, target_options
from ropewalk.cli_toolkit.client import (
    CommandClient,
    Json,
    default_limit_option,
    json_with,
    print_result,
    with_client,
)
from ropewalk.cli_toolkit.groups import Group
from ropewalk.cli_toolkit.tables import moment, print_rows
from ropewalk.cli_toolkit.terminal import say

_TITLES: Final = {
    "service": "service", "partition": "partition", "number": "number", "since": "since", "attempts": "tried",
    "error": "error", "what": "command",
}  # fmt: skip


dead_letters = Group(
    "dead-letters",
    help=(
        "List, retry and discard failed messages and timers.\n\n"
        "A message or timer fails when the service's code raises an exception for it. In an app, a failed event "
        "holds the later events of its subject until you retry or discard it."
    ),
)


@dead_letters.command("list")
@default_limit_option
@with_client
def list_(client: CommandClient, *, limit: int, as_json: bool) -> None:
    """List the messages and timers that wait for a retry."""
    rows = client.items("/aside", json_with(time_ns=int, command=object), count_max=limit)
    print_rows(_TITLES, rows, as_json=as_json, shown=_shown)


def _shown(row: Json) -> Json:
    what = str(row.get("call") or row["command"])
    if row.get("is_cancelled"):
        what = f"(cancelled) {what}"
    if holds := row.get("holds"):
        what = f"(holds {holds} later event{'s' * (holds != 1)}) {what}"
    return {**row, "since": moment(row["time_ns"]), "what": what}


@dead_letters.command()
@click.option("--service", help="Only those of this service, which may be any on the same node.")
@click.option("--partition", type=click.IntRange(0), help="Only those of this partition.")
@click.argument("numbers", type=click.IntRange(1), nargs=-1)
@with_client
def retry(
    client: CommandClient, *, service: str | None, partition: int | None, numbers: tuple[int, ...], as_json: bool
) -> None:
    """Retry all of them, or those with NUMBERS.

    Numbers belong to a partition, so they need --partition too. A cancelled one is retried only by its number.
    """
    if numbers and partition is None:
        raise click.UsageError("Numbers belong to a partition. Add --partition.")
    body = {"service": service, "partition": partition, "numbers": list(numbers)}
    result: dict[str, int] = {"tried": 0, "left": 0}
    progress: Json | None = {}
    while progress is not None:
        batch = dict(client.post("/aside/retry", body | {"progress": progress}, json_with(tried=int, left=int)))
        progress = batch.pop("progress", None)
        if result["tried"] and batch["tried"] and not as_json:
            say(f"{result['tried'] + batch['tried']:,} retried so far", err=True)
        result |= {name: result.get(name, 0) + count for name, count in batch.items()}
    text = f"{result['tried']} retried, {result['left']} failed again and wait"
    if pending := result.get("pending"):
        text += f", {pending} may not have run yet. Check `ropewalk dead-letters list{target_options()}` later."
    if skipped := result.get("skipped"):
        text += f"\n{skipped} skipped as cancelled. Retry or discard those by their numbers."
    print_result(result, text, as_json=as_json)


@dead_letters.command()
@click.option("--service", help="Their service, if another on the same node has these numbers too.")
@click.option("--partition", type=click.IntRange(0), help="Their partition, if another has these numbers too.")
@click.option("--why", default="", help="The reason, for the node's log and the console's audit log.")
@click.argument("numbers", type=click.IntRange(1), nargs=-1, required=True)
@with_client
def discard(
    client: CommandClient,
    *,
    service: str | None,
    partition: int | None,
    why: str,
    numbers: tuple[int, ...],
    as_json: bool,
) -> None:
    """Delete those with NUMBERS, so that no retry runs them.

    This can't be undone. Nothing is deleted if a number is unknown or ambiguous.
    """
    body = {"service": service, "partition": partition, "numbers": list(numbers), "why": why}
    result = client.post("/aside/discard", body, json_with(service=str, partition=int, discarded=int))
    print_result(
        result, f"{result['discarded']} discarded in {result['service']}/{result['partition']}", as_json=as_json
    )


add_app_option(*dead_letters.commands.values())
