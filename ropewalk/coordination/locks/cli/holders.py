"""`ropewalk coordination claims`: shows and watches the holders and waiters of claims.

Checked by: tests/coordination/locks/test_cli.py
"""

from collections.abc import Iterator
from typing import Final, get_args

import click

from ropewalk.cli_toolkit.client import client_options, print_result
from ropewalk.cli_toolkit.groups import Group
from ropewalk.coordination.locks.cli.connection import named, naming, tell_changes, watching, with_coordination
from ropewalk.coordination.locks.client import Coordination
from ropewalk.coordination.locks.messages import Claims, Kind
from ropewalk.coordination.locks.requests import Change

claims = Group("claims", help="Show who holds a lock, permits or leadership, and who waits.")


of_kind: Final = click.option(
    "--kind", type=click.Choice(get_args(Kind)), default="lock", show_default=True, help="Kind of claim."
)


@claims.command()
@naming
@of_kind
@client_options
@with_coordination
async def who(coordination: Coordination, name: str, *, kind: Kind, as_json: bool) -> None:
    """Show who holds NAME, and who waits for it, in order."""
    found = await coordination.claims(name, kind)
    print_result(found, "\n".join(_words(found)) or "nobody has it", as_json=as_json)


@claims.command("list")
@click.argument("prefix", callback=named)
@of_kind
@client_options
@with_coordination
async def list_(coordination: Coordination, prefix: str, *, kind: Kind, as_json: bool) -> None:
    """List who holds the names that begin with PREFIX."""
    async for each in coordination.list_claims(prefix, kind):
        print_result(each, "\n".join([f"{each.name}: {words}" for words in _words(each.claims)]), as_json=as_json)


@claims.command()
@of_kind
@watching
@with_coordination
async def watch(coordination: Coordination, name: str, *, kind: Kind, count: int | None, as_json: bool) -> None:
    """Print who holds NAME, and then each change.

    If NAME ends with /, print this for all names that begin with it.
    """

    def words(change: Change) -> str:
        return f"{change.name}: {change.what} by {change.value or change.session} (token {change.version})"

    await tell_changes(coordination.watch(name, kind), words, count=count, as_json=as_json)


def _words(found: Claims) -> Iterator[str]:
    if found.limit is not None:
        yield f"{found.limit.permits} permits, set by {found.limit.who}: {found.limit.why}"
    for told, claimants in (("has it", found.held), ("waits", found.queue)):
        for each in claimants:
            token = f" (token {each.token})" if each.token else ""
            takes = f", {each.takes} of {found.permits} permits" if found.permits > 1 else ""
            differs = told == "waits" and found.limit is None and each.permits not in (0, found.permits)
            until = f" until nobody has a permit, since it wants {each.permits} in all" if differs else ""
            yield f"{each.value or each.session} {told}{until}{token}{takes}"
