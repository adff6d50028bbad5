"""`ropewalk coordination counter`: counters that many programs share.

Checked by: tests/coordination/locks/test_cli.py
"""

import click

from ropewalk.cli_toolkit.client import client_options, print_result
from ropewalk.cli_toolkit.groups import Group
from ropewalk.coordination.locks.cli.connection import named, naming, tell_changes, watching, with_coordination
from ropewalk.coordination.locks.client import Coordination
from ropewalk.coordination.locks.messages import NamedCounter
from ropewalk.coordination.locks.requests import Change

counter = Group("counter", help="Read and change counters that programs share.\n\nA counter that was never set is 0.")


@counter.command()
@naming
@client_options
@with_coordination
async def get(coordination: Coordination, name: str, *, as_json: bool) -> None:
    """Print the value of a counter."""
    _print(name, await coordination.counters.get(name), as_json=as_json)


@counter.command(context_settings={"ignore_unknown_options": True})
@naming
@click.argument("amount", type=int, default=1)
@client_options
@with_coordination
async def add(coordination: Coordination, name: str, *, amount: int, as_json: bool) -> None:
    """Add AMOUNT to a counter, and print its new value.

    AMOUNT is 1 if left out, and may be negative.
    """
    _print(name, await coordination.counters.add(name, amount), as_json=as_json)


@counter.command("set", context_settings={"ignore_unknown_options": True})
@naming
@click.argument("value", type=int)
@click.option("--expected", type=int, help="Set it only if it has this value.")
@client_options
@with_coordination
async def set_(coordination: Coordination, name: str, *, value: int, expected: int | None, as_json: bool) -> None:
    """Set a counter, and print its new value."""
    _print(name, await coordination.counters.set(name, value, expected=expected), as_json=as_json)


@counter.command("list")
@click.argument("prefix", callback=named)
@client_options
@with_coordination
async def list_(coordination: Coordination, prefix: str, *, as_json: bool) -> None:
    """List the counters that begin with PREFIX, for example hits/.

    Counters that are 0 are not shown.
    """
    async for each in coordination.counters.list(prefix):
        print_result(each, f"{each.name} = {each.value}", as_json=as_json)


@counter.command()
@watching
@with_coordination
async def watch(coordination: Coordination, name: str, *, count: int | None, as_json: bool) -> None:
    """Print a counter, and then each change.

    If NAME ends with /, print all counters that begin with it.
    """

    def words(change: Change) -> str:
        return f"{change.name} = {change.value}"

    await tell_changes(coordination.watch(name, "counter"), words, count=count, as_json=as_json)


def _print(name: str, value: int, *, as_json: bool) -> None:
    print_result(NamedCounter(name, value), str(value), as_json=as_json)
