"""`ropewalk coordination config`: reads, changes and watches shared configuration keys.

Checked by: tests/coordination/locks/test_cli.py
"""

import click

from ropewalk.cli_toolkit.client import client_options, print_result
from ropewalk.cli_toolkit.groups import Group
from ropewalk.coordination.locks.cli.connection import named, naming, tell_changes, watching, with_coordination
from ropewalk.coordination.locks.client import Coordination
from ropewalk.coordination.locks.messages import Kept
from ropewalk.coordination.locks.requests import Change

config = Group(
    "config",
    help=(
        "Read and change configuration that programs share.\n\n"
        "The coordination service keeps it, as keys with a value and a version.\n\n"
        "`ropewalk up coordination` starts one."
    ),
)


@config.command()
@naming
@client_options
@with_coordination
async def get(coordination: Coordination, name: str, *, as_json: bool) -> None:
    """Print the value of a key.

    Exits with 1 if there is no such key.
    """
    key = await coordination.config.get(name)
    if key.value is None:
        raise click.ClickException(f"There is no key {name!r}. Create it with `ropewalk coordination config set`.")
    print_result(key, key.value, as_json=as_json)


@config.command("set")
@naming
@click.argument("value")
@click.option("--version", type=int, help="Set it only if it has this version; 0 means only if there is no such key.")
@client_options
@with_coordination
async def set_(coordination: Coordination, name: str, *, value: str, version: int | None, as_json: bool) -> None:
    """Set a key, and print its new version."""
    kept = await coordination.config.set(name, value, version=version)
    print_result(Kept(kept), f"version {kept}", as_json=as_json)


@config.command()
@naming
@click.option("--version", type=int, help="Delete it only if it has this version.")
@client_options
@with_coordination
async def delete(coordination: Coordination, name: str, *, version: int | None, as_json: bool) -> None:
    """Delete a key."""
    kept = await coordination.config.delete(name, version=version)
    print_result(Kept(kept), f"version {kept}", as_json=as_json)


@config.command("list")
@click.argument("prefix", callback=named)
@client_options
@with_coordination
async def list_(coordination: Coordination, prefix: str, *, as_json: bool) -> None:
    """List the keys that begin with PREFIX, for example app/."""
    async for key in coordination.config.list(prefix):
        print_result(key, f"{key.name} = {key.value} (version {key.version})", as_json=as_json)


@config.command()
@watching
@with_coordination
async def watch(coordination: Coordination, name: str, *, count: int | None, as_json: bool) -> None:
    """Print a key, and then each change.

    If NAME ends with /, print all keys that begin with it.
    """

    def words(change: Change) -> str:
        value = "deleted" if change.value is None else f"= {change.value}"
        return f"{change.name} {value} (version {change.version})"

    await tell_changes(coordination.watch(name), words, count=count, as_json=as_json)
