"""`ropewalk rewind`: resets a running service's time to the node's clock after it ran ahead.

Checked by: tests/runtime/cluster/test_rewind.py
"""

from datetime import timedelta
from typing import Final

import click

from ropewalk.cli_toolkit.client import CommandClient, json_with, print_result, with_client

_REWOUND: Final = json_with(partitions=[json_with(partition=str, ahead_s=int)])


@click.command()
@click.option("--dry-run", is_flag=True, help="Only check, and show what is ahead.")
@with_client
def rewind(client: CommandClient, *, dry_run: bool, as_json: bool) -> None:
    """Set the time of all services of a node back to its clock, after a wrong clock has left them ahead.

    Pending timers and leases keep the time that they have left, and request ids stay remembered. Timers that have
    fired are not undone. Times that a service has stored in its own values stay as they are.

    Correct the clocks and make a backup first: this can't be undone.
    """
    rewound = client.post("/cluster/rewind", {"dry_run": dry_run}, _REWOUND)
    verb = "would be" if dry_run else "was"
    lines = [
        f"{each['partition']} {verb} set back by {timedelta(seconds=each['ahead_s'])}."
        for each in rewound["partitions"]
    ]
    unchanged = "No partition is more than a minute ahead of the clock. Nothing was changed."
    print_result(rewound, "\n".join(lines) or unchanged, as_json=as_json)
