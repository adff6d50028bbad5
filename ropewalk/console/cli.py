"""`ropewalk console`: commands that manage the users of a running node's console.

Under access control they need an admin's API key. Otherwise they work only on the node's machine, and for the system
user that runs it: see `ropewalk.console.local_key`.

Checked by: tests/console/test_cli.py
"""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final
from urllib.parse import quote, urlsplit

import click

from ropewalk.cli_toolkit.client import (
    CommandClient,
    client_options,
    json_with,
    open_command_client,
    print_json,
    print_result,
)
from ropewalk.cli_toolkit.groups import Group
from ropewalk.cli_toolkit.options import signed
from ropewalk.cli_toolkit.tables import moment, print_rows
from ropewalk.cli_toolkit.terminal import reporting, say
from ropewalk.console.limits import INVITATION_S
from ropewalk.console.local_key import NodeKey, key_at
from ropewalk.console.messages import Role
from ropewalk.errors import Rejected

_TITLES: Final = {
    "name": "name", "role": "role", "invited_by": "invited by", "seen": "last sign-in", "sessions": "browsers",
}  # fmt: skip

_signed: Final = signed("the list of actions")


console = Group("console", help="Invite people to the console of a running node.")


@contextmanager
def open_admin_client(url: str, who: str) -> Iterator[CommandClient]:
    """Yield a client with the node's local key, or else the user's credential. Raises ClickException without both."""
    with reporting(Rejected):
        own = _local_key(url)
    if own is None:
        with open_command_client(url) as client:
            yield client
        return
    headers = {"Authorization": f"Bearer {own.key}", "Ropewalk-Who": quote(who)}
    # `localhost` may lead to a program of another user, and a proxy would read the key.
    with open_command_client(own.url + urlsplit(url).path.rstrip("/"), headers=headers, is_direct=True) as client:
        yield client


def _local_key(url: str) -> NodeKey | None:
    """Return the node's local key, or None if it has none and the user has a credential for access control."""
    try:
        return key_at(url)
    except Rejected:
        if any(map(os.environ.get, ("ROPEWALK_API_KEY", "ROPEWALK_CLIENT_CERT", "ROPEWALK_CA"))):
            return None
        raise


@console.command()
@click.argument("name")
@click.option(
    "--role",
    type=click.Choice([each.value for each in Role]),
    default=Role.VIEWER.value,
    show_default=True,
    help="Viewers look, operators also act, admins also invite.",
)
@_signed
@client_options
def invite(*, name: str, role: str, who: str, url: str, as_json: bool) -> None:
    """Print a link that signs NAME in, or change the role of NAME.

    The link works once, within 10 minutes.
    """
    with open_admin_client(url, who) as client:
        found = client.post("/console/users", {"name": name, "role": role}, json_with(link=str))
    if as_json:
        print_json(found)
        return
    say(found["link"])
    say(f"It signs {name} in once, within {INVITATION_S // 60} minutes.", err=True)


@console.command()
@_signed
@client_options
def users(*, who: str, url: str, as_json: bool) -> None:
    """List the users of the console."""
    with open_admin_client(url, who) as client:
        found = client.rows("/console/users", json_with(name=str, role=str, seen_ns=int))
    print_rows(
        _TITLES,
        found,
        as_json=as_json,
        shown=lambda each: {**each, "seen": moment(each["seen_ns"]) if each["seen_ns"] else "not yet"},
    )


@console.command()
@_signed
@client_options
def actions(*, who: str, url: str, as_json: bool) -> None:
    """List who did what in the console, newest first.

    Backups don't have this log. Save the output of --json with them.
    """
    rows, after = [], 0
    shape = json_with(actions=[json_with(time_ns=int)], next=int | None)
    with open_admin_client(url, who) as client:
        while after is not None:
            page = client.get(f"/console/actions?after={after}", shape)
            rows += page["actions"]
            after = page["next"]
    titles = {name: name for name in ("time", "who", "what", "subject", "why", "result")}
    print_rows(titles, rows, as_json=as_json, shown=lambda each: {**each, "time": moment(each["time_ns"])})


@console.command()
@click.argument("name")
@_signed
@client_options
def remove(*, name: str, who: str, url: str, as_json: bool) -> None:
    """Remove a user, and sign out all browsers of that user at once."""
    with open_admin_client(url, who) as client:
        done = client.post("/console/users/remove", {"name": name}, dict[str, str])
    print_result(done, f"{name} was removed, and is signed out everywhere.", as_json=as_json)
