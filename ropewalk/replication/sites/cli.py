"""`ropewalk sites`: commands to inspect replication between sites, cut links, and manage keys.

Checked by: tests/replication/sites/test_cli.py
"""

import time
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Final, TypedDict
from urllib.parse import quote

import click
from click.core import ParameterSource

from ropewalk.cli_toolkit.client import (
    CommandClient,
    client_options,
    open_command_client,
    print_json,
    print_result,
    with_client,
)
from ropewalk.cli_toolkit.groups import Group
from ropewalk.cli_toolkit.tables import print_table
from ropewalk.cli_toolkit.terminal import reporting, say
from ropewalk.net.security.certificates import create_certificates, revoke_certificates
from ropewalk.net.security.keys import create_keys
from ropewalk.replication.sites.names import KNOWN_SITES, PRIVATE_KEY, check_site_name
from ropewalk.runtime.service.operations import BYTES

_REACH_S: Final = 10.0
"""How long `cut` and `join` wait for a site to reach a peer. Sites retry at least once a second."""
_POLL_S: Final = 0.1


class _Peer(TypedDict):
    site: str
    url: str
    open: bool
    position: int
    lag: int | None
    waiting: int | None
    error: str


class _Exchange(TypedDict):
    site: str
    position: int
    peers: Sequence[_Peer]


_TITLES: Final = {
    "site": "site", "state": "link", "position": "position", "lag": "lag", "waiting": "waiting", "url": "URL",
}  # fmt: skip


class _Sites(Group):
    """A command group that passes its options to subcommands: `ropewalk sites --url URL cut A B`."""

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Resolve the subcommand, and prepend the group's options to its arguments."""
        name, command, rest = super().resolve_command(ctx, args)
        takes_url = command is not None and any(each.name == "url" for each in command.params)
        is_given = ctx.get_parameter_source("url") is ParameterSource.COMMANDLINE
        url = ["--url", ctx.params["url"]] if takes_url and is_given else []
        return name, command, [*url, *(["--json"] if ctx.params.get("as_json") else []), *rest]


@click.group(
    "sites",
    cls=_Sites,
    invoke_without_command=True,
    help=(
        "Show how a site exchanges changes with the others.\n\n"
        "POSITION is how many changes of a site have arrived, LAG how many it has that are not here yet, and WAITING "
        "how many are here that it lacks."
    ),
)
@client_options
@click.pass_context
def sites(context: click.Context, *, url: str, as_json: bool) -> None:
    """Show the peers of a site."""
    if context.invoked_subcommand is not None:
        return
    with open_command_client(url) as client:
        found = client.get("/exchange", _Exchange)
    if as_json:
        print_json(found)
        return
    say(f"{found['site']} has made {found['position']} changes.")
    print_table(_TITLES, map(_row, found["peers"]))


@sites.command()
@click.argument("one")
@click.argument("other")
@client_options
def cut(*, one: str, other: str, url: str, as_json: bool) -> None:
    """Cut the link between two sites, in both directions.

    Changes may still pass through a third site.
    """
    _set_link(one, other, is_open=False, url=url, as_json=as_json)


@sites.command()
@click.argument("one")
@click.argument("other")
@client_options
def join(*, one: str, other: str, url: str, as_json: bool) -> None:
    """Restore the link between two sites.

    It is restored whichever of them has cut it.
    """
    _set_link(one, other, is_open=True, url=url, as_json=as_json)


@sites.command()
@with_client
def conflicts(client: CommandClient, *, as_json: bool) -> None:
    """List keys with conflicting versions to resolve."""
    for key in client.items("/conflicts", str, member="keys"):
        print_result({"key": key}, key, as_json=as_json)


@sites.command()
@click.argument("names", nargs=-1, required=True, metavar="SITE...")
@click.option("--json", "as_json", is_flag=True, help="Print JSON, one object per line.")
def keys(*, names: Sequence[str], as_json: bool) -> None:
    """Create keys, so that each site writes in its own name only.

    Give each site its private key in ROPEWALK_SITE_KEY, and all of them the public keys in ROPEWALK_KNOWN_SITES.
    For a further site, run the command again, and add its public key to the others.
    """
    with reporting():
        for name in names:
            check_site_name(name)
    created = {name: create_keys(name) for name in names}
    if as_json:
        for name, each in created.items():
            print_json({"site": name, "private": each.private, "public": each.public})
        return
    say(f"# At all sites:\n{KNOWN_SITES}={','.join(each.public for each in created.values())}")
    for name, each in created.items():
        say(f"# Only at {name}:\n{PRIVATE_KEY}={each.private}")


@sites.command()
@click.argument("names", nargs=-1, required=True, metavar="SITE...")
@click.option(
    "--folder", type=click.Path(file_okay=False, path_type=Path), required=True, help="Folder for the certificates."
)
@click.option("--archive", is_flag=True, help="Let these sites pass on what others wrote without their signatures.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON, one object per line.")
def certify(*, names: Sequence[str], folder: Path, archive: bool, as_json: bool) -> None:
    """Create certificates, so that sites write in their names only.

    Give each site its file SITE.pem in ROPEWALK_SITE_CERTIFICATE. Keep authority.key.pem away from all sites: it
    issues further certificates.
    """
    with reporting():
        for name in names:
            check_site_name(name)
        files = create_certificates(folder, names, is_archive=archive)
    for name, file in zip(names, files, strict=True):
        print_result({"site": name, "certificate": str(file)}, f"{file} is for {name}", as_json=as_json)


@sites.command()
@click.argument("names", nargs=-1, required=True, metavar="SITE...")
@click.option(
    "--folder",
    type=click.Path(file_okay=False, path_type=Path),
    required=True,
    help="Folder in which the certificates were created.",
)
@client_options
def revoke(*, names: Sequence[str], folder: Path, url: str, as_json: bool) -> None:
    """Take sites out for good by revoking their certificates.

    No other site exchanges changes with them any more. The site at --url refuses them at once, and notifies the rest.
    A site that was revoked by mistake, or whose key was stolen, needs a new certificate.
    """
    with reporting():
        file = revoke_certificates(folder, names)
    try:
        with open_command_client(url) as client:
            client.exchange("/changes/revoked", file.read_bytes(), media=BYTES)
    except click.ClickException:
        say(f"{file} lists the revoked certificates, but no site has it. Run the command again.", err=True)
        raise
    for name in names:
        print_result({"site": name, "revoked": True}, f"{name} is revoked.", as_json=as_json)


def _set_link(one: str, other: str, *, is_open: bool, url: str, as_json: bool) -> None:
    """Open or cut the link between two sites, at the site behind `url` or at a peer that it knows."""
    with ExitStack() as stack:
        client = stack.enter_context(open_command_client(url))
        here = client.get("/exchange", _Exchange)
        asked, about = (other, one) if here["site"] == other else (one, other)
        if here["site"] != asked:
            here = _wait_for_peer(client, asked, needs_url=True)
            if not (there := _url_of(here, asked)):
                raise click.ClickException(f"{here['site']} knows no URL of {asked}. Set --url to that of {asked}.")
            client = stack.enter_context(open_command_client(there, sends_key=False))
        known = _wait_for_peer(client, about, needs_url=is_open and not _url_of(here, about))
        peer = client.put(f"/exchange/{quote(about, safe='')}", {"open": is_open}, _Peer)
    if is_open and (other_end := peer["url"] or _url_of(here, about)):
        _open_other_end(about, asked, url=other_end)
    elif is_open and _has_unreached_peers(known):
        say(f"{asked} has not reached {about}. If the link was cut there, run this command there too.", err=True)
    print_result(peer, f"The link between {asked} and {about} is {'open' if is_open else 'cut'}.", as_json=as_json)


def _wait_for_peer(client: CommandClient, site: str, *, needs_url: bool) -> _Exchange:
    """Poll until the replication status lists `site`, and return the status.

    Gives up once all peers are reached, or at the deadline. A site learns a peer's name from its first response,
    which takes a retry if the peer started later.
    """
    deadline_s = time.monotonic() + _REACH_S
    while True:
        exchange = client.get("/exchange", _Exchange)
        is_listed = any(each["site"] == site and (each["url"] or not needs_url) for each in exchange["peers"])
        if is_listed or not _has_unreached_peers(exchange) or time.monotonic() >= deadline_s:
            return exchange
        time.sleep(_POLL_S)


def _has_unreached_peers(exchange: _Exchange) -> bool:
    # Just after its start a site lists no peers at all.
    return not exchange["peers"] or any(not each["site"] for each in exchange["peers"])


def _url_of(exchange: _Exchange, site: str) -> str:
    return next((each["url"] for each in exchange["peers"] if each["site"] == site), "")


def _open_other_end(site: str, peer: str, *, url: str) -> None:
    """Reopen the link from `site` to `peer` if `site` has cut it.

    Only warns if the request fails, since the site may belong to another organisation.
    """
    try:
        with open_command_client(url, sends_key=False) as client:
            there = client.get("/exchange", _Exchange)
            if there["site"] == site and any(each["site"] == peer and not each["open"] for each in there["peers"]):
                client.put(f"/exchange/{quote(peer, safe='')}", {"open": True}, _Peer)
    except click.ClickException:
        say(f"{site} can't be asked at {url}. If the link was cut there, run this command there too.", err=True)


def _row(peer: _Peer) -> dict[str, Any]:
    state = "cut" if not peer["open"] else peer["error"] or ("open" if peer["lag"] is not None else "not heard yet")
    unknown = {name: "unknown" for name in ("lag", "waiting") if peer[name] is None}
    return {**peer, **unknown, "state": state}
