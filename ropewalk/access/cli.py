"""`ropewalk access`: create an access folder, and manage the keys and rights of a running node's callers.

Checked by: tests/access/test_clients.py
"""

import math
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote

import click
import msgspec

from ropewalk.access.limits import IMPORT_BYTES_MAX, LIFETIME_MAX_S
from ropewalk.cli_toolkit.app_option import target_options
from ropewalk.cli_toolkit.client import CommandClient, Json, json_with, print_json, print_result, with_client
from ropewalk.cli_toolkit.groups import Group
from ropewalk.cli_toolkit.input_files import INPUT_FILE, READ_ERRORS, content_of
from ropewalk.cli_toolkit.options import Seconds, stacked
from ropewalk.cli_toolkit.tables import print_rows
from ropewalk.cli_toolkit.terminal import reporting, say
from ropewalk.core.callers import ROLES
from ropewalk.errors import reason_of

# Only the commands for certificates need cryptography.
lazy from ropewalk.access import renewal, setup
lazy from ropewalk.access.setup import create_access_folders
lazy from ropewalk.net.security.access_folder import AccessFolder

_NEW_KEY: Final = json_with(name=str, key=str)
_IDENTITY: Final = json_with(name=str, roles=[str], only={str: str})
_CALLER: Final = json_with(name=str, roles=[str], only={str: str}, expires=str | None, revoked=bool)
_EXPORT: Final = json_with(callers=[dict])
_TITLES: Final = {"name": "name", "roles": "roles", "only": "only", "expires": "expires", "state": "state"}
_FOLDER: Final = click.Path(file_okay=False, path_type=Path)

_json_option: Final = click.option("--json", "as_json", is_flag=True, help="Print JSON.")

access = Group(
    "access",
    help=(
        "Manage API keys, certificates and the rights of callers.\n\n"
        "Begin with `ropewalk access init`. Commands that ask a node read ROPEWALK_API_KEY, ROPEWALK_CA and "
        "ROPEWALK_CLIENT_CERT."
    ),
)


def _as_limits(_: click.Context, __: click.Parameter, pairs: tuple[str, ...]) -> dict[str, str]:
    limits: dict[str, str] = {}
    for pair in pairs:
        kind, _equals, value = pair.partition("=")
        if not kind or not value:
            raise click.BadParameter(f"Invalid limit {pair!r}. Use KIND=VALUE, as in bank=991000122.")
        if kind in limits:
            raise click.BadParameter(f"{kind} is given twice. A caller has one value of each kind.")
        limits[kind] = value
    return limits


def _as_rate(_: click.Context, __: click.Parameter, rate: float | None) -> float | None:
    if rate is not None and not 0 <= rate < math.inf:
        raise click.BadParameter(f"{rate} is not a rate. Use requests a second, or 0 for no limit.")
    return rate


_rights_options: Final = stacked(
    click.option("--as", "acts_as", metavar="REF", default="", help="The person it stands for, as Practitioner/7."),
    click.option(
        "--rate",
        type=float,
        callback=_as_rate,
        metavar="N",
        help="Requests a second on each node; 0 is unlimited. Default: `rate` of access.toml.",
    ),
    click.option("--expires", type=Seconds(0, LIFETIME_MAX_S), help="Seconds until it expires. Default: never."),
    click.option(
        "--only",
        multiple=True,
        metavar="KIND=VALUE",
        callback=_as_limits,
        help="Limit it to its own objects, as in bank=991000122. May be repeated for other kinds.",
    ),
    click.option(
        "--role", "roles", type=click.Choice(sorted(ROLES)), multiple=True, required=True, help="May be repeated."
    ),
)


@access.command()
@click.argument("folder", metavar="DIR", type=_FOLDER)
@click.option(
    "--host", "hosts", multiple=True, required=True, help="A name or address of the nodes. May be repeated."
)
@click.option("--no-tls", is_flag=True, help="Let the nodes speak plain HTTP, behind a proxy that does TLS.")
@_json_option
def init(*, folder: Path, hosts: tuple[str, ...], no_tls: bool, as_json: bool) -> None:
    """Create an authority, an admin key and the nodes' folders.

    DIR must be new or empty. Keep ca.key and admin.key to yourself, and copy DIR/node to each node.
    """
    with reporting():
        paths = create_access_folders(folder, hosts, tls=not no_tls)
    # A proxy's certificate comes from another authority.
    trust = "" if no_tls else f"ROPEWALK_CA={paths.ca} "
    words = (
        f"Start nodes with --access {paths.node}, and edge nodes with --access {paths.edge}.\n"
        f"Keep {paths.ca_key} and {paths.admin_key} secret. Back up {paths.node}/data.key: a restore needs it.\n"
        f"To call a node as the admin:\n  export {trust}ROPEWALK_API_KEY=$(cat {paths.admin_key})"
    )
    print_result(paths, words, as_json=as_json)


@access.command()
@click.argument("folder", metavar="FOLDER", type=_FOLDER)
@_json_option
def pack(*, folder: Path, as_json: bool) -> None:
    """Print a node's access folder as one secret line.

    For instances without a lasting disk: store the line as the secret ROPEWALK_ACCESS. It is valid wherever the
    folder is. FOLDER is DIR/node or DIR/edge of `ropewalk access init`.
    """
    with reporting():
        secret = AccessFolder(folder).pack()
    print_result({"secret": secret}, secret, as_json=as_json)


@access.command()
@click.argument("name")
@click.option("--folder", metavar="DIR", type=_FOLDER, required=True, help="The folder of `ropewalk access init`.")
@click.option("--host", "hosts", multiple=True, help="For a server: its name or address. May be repeated.")
@_json_option
def certify(*, name: str, folder: Path, hosts: tuple[str, ...], as_json: bool) -> None:
    """Issue a certificate for a client, or with --host a server.

    DIR/NAME.pem has the private key and the certificate. A client has no rights before `ropewalk access grant`.
    """
    with reporting():
        path = setup.certify(folder, name, hosts)
    then = "Copy it to each node's tls.pem." if hosts else f"Give it roles with `ropewalk access grant cert:{name}`."
    print_result({"path": str(path)}, f"Wrote {path}. {then}", as_json=as_json)


@access.command()
@click.argument("folders", metavar="DIR...", type=_FOLDER, nargs=-1, required=True)
@_json_option
def renew(*, folders: tuple[Path, ...], as_json: bool) -> None:
    """Renew the certificates of nodes, edge nodes and NATS.

    Each DIR is a folder of `ropewalk access init`, as in `renew acc nats`. Names and hosts stay the same. An
    authority that would end before the new certificates is extended.
    """
    with reporting():
        renewals = renewal.renew(folders)
    lines = [
        f"Renewed {each.path} until {each.expires:%Y-%m-%d}."
        if each.renewed
        else f"Skipped {each.path}, which another authority has issued. It ends on {each.expires:%Y-%m-%d}."
        for each in renewals
    ]
    if not any(each.renewed for each in renewals):
        raise click.ClickException(" ".join(["Found no certificate to renew.", *lines]))
    then = "Replace the copies of these files. Nodes follow within five seconds. Restart NATS servers one at a time."
    print_result({"certificates": renewals}, "\n".join([*lines, then]), as_json=as_json)


@access.command()
@click.argument("name")
@_rights_options
@with_client
def create(client: CommandClient, *, name: str, as_json: bool, **rights: Any) -> None:
    """Create an API key, and print it this once."""
    lost = (
        f"The key may exist. If `ropewalk access list{target_options()}` shows it, get a new one with "
        f"`ropewalk access rotate {name}{target_options()}`."
    )
    body = {"name": name, **_body_of(**rights)}
    _print_key(client.post_once("/access/keys", body, _NEW_KEY, if_unknown=lost), as_json=as_json)


@access.command()
@click.argument("name")
@click.option(
    "--keep",
    type=Seconds(0, LIFETIME_MAX_S),
    default=0,
    show_default=True,
    help="Seconds that the old key stays valid.",
)
@with_client
def rotate(client: CommandClient, *, name: str, keep: float, as_json: bool) -> None:
    """Replace an API key, and print the new one this once."""
    lost = "The key may have been replaced by one that is lost. Rotate it again."
    path = f"/access/keys/{quote(name, safe='')}/rotate"
    _print_key(client.post_once(path, {"keep": keep}, _NEW_KEY, if_unknown=lost), as_json=as_json)


@access.command()
@click.argument("name")
@_rights_options
@with_client
def grant(client: CommandClient, *, name: str, as_json: bool, **rights: Any) -> None:
    """Set the rights of a caller, such as cert:till-7.

    They replace all its earlier rights, and each removed limit is named.
    NAME begins with key:, cert:, jwt: or proxy:.
    """
    caller = client.put(_path_of(name), _body_of(**rights), _CALLER)
    removed = [f"Removed the limit: {each}" for each in caller.get("removed", ())]
    print_result(caller, "\n".join([_described(caller), *removed]), as_json=as_json)


@access.command()
@click.argument("name")
@with_client
def revoke(client: CommandClient, *, name: str, as_json: bool) -> None:
    """Refuse a caller on every node, within five seconds.

    NAME begins with key:, cert:, jwt: or proxy:.
    """
    caller = client.post(f"{_path_of(name)}/revoke", {}, _CALLER)
    print_result(caller, f"{caller['name']} is revoked", as_json=as_json)


@access.command("list")
@with_client
def list_(client: CommandClient, *, as_json: bool) -> None:
    """List the callers and their rights."""
    print_rows(_TITLES, client.items("/access/callers", _CALLER), as_json=as_json, shown=_shown)


@access.command()
@with_client
def export(client: CommandClient, *, as_json: bool) -> None:
    """Print all rights, revocations and hashes of keys, as JSON.

    `ropewalk access import` reads the output.
    """
    exported = client.get("/access/export", _EXPORT)
    if as_json:
        print_json(exported)
    else:
        say(msgspec.json.format(msgspec.json.encode(exported)))


@access.command("import")
@click.argument("file", type=INPUT_FILE, required=False)
@click.option(
    "--empty",
    is_flag=True,
    help="After the restore of a backup without keys: state that there were no grants or revocations.",
)
@with_client
def import_(client: CommandClient, *, file: Path | None, empty: bool, as_json: bool) -> None:
    """Add the callers and revocations of an export.

    Known callers keep their rights, and revoked ones stay revoked. After the restore of a backup without keys, this
    admits tokens again.
    """
    if empty == (file is not None):
        raise click.UsageError("Give either FILE or --empty.")
    try:
        exported = (
            {"callers": []} if empty else msgspec.json.decode(content_of(str(file), bytes_max=IMPORT_BYTES_MAX))
        )
    except (*READ_ERRORS, ValueError, RecursionError) as error:
        raise click.ClickException(f"{file} is not a file of `ropewalk access export`: {reason_of(error)}") from error
    counts = client.post("/access/export", exported, json_with(added=int, revoked=int, kept=int))
    words = f"{counts['added']} added, {counts['revoked']} revoked, {counts['kept']} known already"
    print_result(counts, words, as_json=as_json)


@access.command()
@with_client
def whoami(client: CommandClient, *, as_json: bool) -> None:
    """Show the name and the rights of your credential."""
    identity = client.get("/access/me", _IDENTITY)
    print_result(identity, _described(identity), as_json=as_json)


def _body_of(*, acts_as: str, **rights: Any) -> Json:
    return {**rights, "as": acts_as}


def _path_of(name: str) -> str:
    return f"/access/callers/{quote(name, safe=':')}"


def _print_key(created: Json, *, as_json: bool) -> None:
    """Print only the key on standard output, so that a script can capture it."""
    print_result(created, created["key"], as_json=as_json)
    if not as_json:
        say(f"That is the key of {created['name']}. It is not shown again.", err=True)


def _limits_of(caller: Json) -> str:
    return ", ".join(f"{kind}={value}" for kind, value in caller["only"].items())


def _described(caller: Json) -> str:
    limits = _limits_of(caller)
    return f"{caller['name']}: {', '.join(caller['roles']) or 'no role'}{limits and f'; only {limits}'}"


def _shown(caller: Json) -> Json:
    return {
        "name": caller["name"],
        "roles": ", ".join(caller["roles"]),
        "only": _limits_of(caller),
        "expires": caller["expires"] or "never",
        "state": "revoked" if caller["revoked"] else "",
    }
