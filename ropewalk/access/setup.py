"""Creation of access folders and certificates, for `ropewalk access init` and `certify`.

    acc/ca.pem  ca.key  admin.key                                 these stay with the operator
    acc/node/   access.toml  tls.pem  ca.pem  group.key  data.key
    acc/edge/   access.toml  tls.pem  ca.pem  group.key

Checked by: tests/access/test_folder.py
"""

import json
import re
import secrets
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import msgspec

from ropewalk.access.credentials import hash_of, new_api_key
from ropewalk.errors import Rejected
from ropewalk.host.folders import make_folder, write_private
from ropewalk.net.security import access_folder as files
from ropewalk.net.security.certificates import ACCESS_KEY_FILE, Authority
from ropewalk.net.security.tls_files import CA_FILE, TLS_FILE, read_pem

_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._@-]{0,63}")

_SETTINGS: Final = """\
# Changes count within five seconds, except those of TLS on or off. Keep this file the same on all nodes.

# The names under which callers reach the nodes. Addresses are always accepted.
hosts = {hosts}

# Set this to false behind a proxy that does TLS.
tls = {tls}

# The roles of callers without a credential, such as ["guest"] for a public catalogue.
anonymous = []

# Requests a second for each caller, on each node. 0 is unlimited.
rate = 0

# To replace a lost admin key, put the SHA-256 of a new one here.
admin_key_sha256 = "{admin}"
"""


class AccessPaths(msgspec.Struct, frozen=True):
    """The files and folders that `create_access_folders` has written."""

    ca: str
    ca_key: str
    admin_key: str
    node: str
    edge: str


def create_access_folders(folder: Path, hosts: Sequence[str], *, tls: bool = True) -> AccessPaths:
    """Create an authority, an admin key, and the folders of nodes and edge nodes that serve `hosts`.

    Without `tls`, the nodes leave TLS to a proxy. Raises Rejected if `folder` is not empty, or can't be written to.
    """
    _check_hosts(hosts)
    if not hosts:
        raise Rejected(
            "A certificate needs at least one host: a name or address under which callers reach the nodes."
        )
    authority, admin_key = Authority.create(), new_api_key()
    settings = _SETTINGS.format(hosts=json.dumps(list(hosts)), tls=json.dumps(tls), admin=hash_of(admin_key))
    shared = {
        files.SETTINGS_FILE: settings.encode(),
        CA_FILE: authority.certificate_pem,
        files.GROUP_KEY_FILE: _new_key(files.GROUP_KEY_BYTES),
    }
    contents = {
        CA_FILE: authority.certificate_pem,
        ACCESS_KEY_FILE: authority.key_pem,
        "admin.key": f"{admin_key}\n".encode(),
        f"node/{files.DATA_KEY_FILE}": _new_key(files.DATA_KEY_BYTES),
    }
    for part in ("node", "edge"):
        contents[f"{part}/{TLS_FILE}"] = authority.issue(part, hosts=hosts)
        contents |= {f"{part}/{name}": content for name, content in shared.items()}
    try:
        if folder.exists() and any(folder.iterdir()):
            raise Rejected(f"{folder} is not empty. Use a new folder: the keys in this one may be in use.")
        make_folder(folder)
        # Of two commands at once, only one creates this.
        (folder / "node").mkdir(mode=0o700)
        make_folder(folder / "edge")
        for name, content in contents.items():
            write_private(folder / name, content)
    except OSError as error:
        raise Rejected(f"Can't write to {folder}: {error.strerror}.") from error
    return AccessPaths(*(str(folder / name) for name in (CA_FILE, ACCESS_KEY_FILE, "admin.key", "node", "edge")))


def certify(folder: Path, name: str, hosts: Sequence[str] = ()) -> Path:
    """Issue a client certificate for `name`, or with `hosts` a server's, and return its file in `folder`."""
    if not _NAME.fullmatch(name) or name.lower() == "ca":
        raise Rejected(f"Invalid name {name!r}. Use up to 64 letters, digits and . _ @ -, and not `ca`.")
    _check_hosts(hosts)
    file = folder / f"{name}.pem"
    try:
        write_private(file, read_authority(folder).issue(name, hosts=hosts))
    except OSError as error:
        raise Rejected(f"Can't write a certificate to {folder}: {error.strerror}.") from error
    return file


def read_authority(folder: Path) -> Authority:
    """Return the authority in a folder of `create_access_folders`. Raises Rejected if it is missing or invalid."""
    if not (folder / ACCESS_KEY_FILE).exists():
        raise Rejected(f"{folder} has no {ACCESS_KEY_FILE}. Use the folder that `ropewalk access init` has created.")
    try:
        return Authority.parse(read_pem(folder / ACCESS_KEY_FILE))
    except (ValueError, TypeError) as error:
        raise Rejected(
            f"{folder / ACCESS_KEY_FILE} is not an authority that Ropewalk has created ({error})."
        ) from error


def _check_hosts(hosts: Sequence[str]) -> None:
    try:
        for host in hosts:
            files.check_host(host)
    except ValueError as error:
        raise Rejected(f"{error}.") from error


def _new_key(size: int) -> bytes:
    return f"{secrets.token_hex(size)}\n".encode()
