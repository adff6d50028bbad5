"""`ropewalk coordination limit`: changes a semaphore's permit count, even while it is in use.

Checked by: tests/coordination/locks/test_cli.py
"""

import click
import msgspec

from ropewalk.cli_toolkit.client import client_options, print_result
from ropewalk.cli_toolkit.options import actor_options
from ropewalk.coordination.locks.cli.connection import coordinated, naming
from ropewalk.coordination.locks.client import Coordination
from ropewalk.coordination.locks.limits import PERMITS_MAX


class Limited(msgspec.Struct, frozen=True):
    """The output of `--json`: the semaphore's name and its new limit, or None if removed."""

    name: str
    permits: int | None


@click.command()
@naming
@click.argument("permits", type=click.IntRange(1, PERMITS_MAX), required=False)
@click.option("--remove", is_flag=True, help="Remove the limit: the number that programs give counts again.")
@actor_options(must_say_why=True)
@client_options
def limit(name: str, permits: int | None, *, remove: bool, who: str, why: str, url: str, as_json: bool) -> None:
    """Set the number of permits of the semaphore NAME.

    It applies at once, whatever number the programs give that use the semaphore. If they hold more permits than that,
    no more are granted until enough are given back. `ropewalk coordination claims who` shows who set it, and why.
    """
    if (permits is None) != remove:
        raise click.UsageError("Give the number of PERMITS, or --remove.")

    async def work(coordination: Coordination) -> None:
        await coordination.set_limit(name, permits, who=who, why=why)
        words = f"{name} has {permits} permits" if permits else f"{name} has no limit of its own any more"
        print_result(Limited(name, permits), words, as_json=as_json)

    coordinated(url, work)
