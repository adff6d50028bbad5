"""Runs access control for the services of one process.

    async with open_guarded_nodes([orders], engine, access="acc/node") as nodes, serving(nodes) as url:
        ...

The key store has its own log. It is left out of backups, so a restore revives no revoked key.

Promise:    if the key store can't be opened, the node doesn't start. Nor does a node without an access folder that
            finds a running node with one.
Checked by: tests/access/test_keys.py, test_revocation.py
"""

import hmac
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager, nullcontext, suppress
from pathlib import Path
from typing import Any, Final

from ropewalk.access.authenticator import Authenticator
from ropewalk.access.key_directory import KEY_STORE, UNCONFIRMED, KeyDirectory
from ropewalk.errors import Rejected, RopewalkError
from ropewalk.host.tasks import background_tasks
from ropewalk.net.rpc import Blocked, RpcTransport
from ropewalk.net.security.access_folder import DATA_KEY_FILE, AccessFolder
from ropewalk.runtime.extensions import ACCESS_REFUSAL
from ropewalk.runtime.node import Node, open_nodes
from ropewalk.runtime.service import Service
from ropewalk.runtime.system_services import open_system_service
from ropewalk.runtime.worker import Stage
from ropewalk.storage.engine import Engine

FOLDER: Final = ".access"

_DATA_KEY_NOTE: Final = "access/data-key"

_GUARDED: Final = "access-control"
"""The RPC name that all nodes with access control serve, and no others."""

_ASK_S: Final = 2.0
_TRIES: Final = 5


def node_folder(path: str | Path) -> AccessFolder:
    """Read the access folder of a node. Raises Rejected if it is invalid, or that of an edge node."""
    access = AccessFolder(path)
    if access.data_key is None:
        raise Rejected(f"{access.path} has no {DATA_KEY_FILE}. A node needs the folder `node`, not `edge`.")
    return access


@asynccontextmanager
async def open_guarded_nodes(
    services: Sequence[Service], engine: Engine, *, access: AccessFolder | str | Path | None, **options: Any
) -> AsyncIterator[Mapping[str, Node]]:
    """Run services as `open_nodes` does. With an `access` folder, every HTTP request needs a caller and a permission.

    Calls within the program are not checked.
    """
    folder = node_folder(access) if isinstance(access, str | Path) else access
    for service in services if folder is not None else ():
        if reason := ACCESS_REFUSAL.of(service):
            raise Rejected(reason)
    async with (
        open_nodes(services, engine, access=folder, **options) as nodes,
        nullcontext() if folder is None else guarding(nodes, engine, folder),
    ):
        if folder is None:
            await _check_none_guarded(engine)
        yield nodes


@asynccontextmanager
async def guarding(nodes: Mapping[str, Node], engine: Engine, folder: AccessFolder) -> AsyncIterator[None]:
    """Run the key store, and give a guard to nodes that were opened with `access=folder`, until the block ends."""
    await _check_same_data_key(next(iter(nodes.values())), folder)
    worker = next(iter(nodes.values())).cluster.worker
    transport: RpcTransport | None = getattr(engine, "switchboard", None)
    async with (
        open_system_service(KEY_STORE, engine, folder=FOLDER, worker=worker) as store,
        nullcontext() if transport is None else transport.answering(_GUARDED, _confirm),
    ):
        directory = KeyDirectory(store)
        guard = Authenticator(folder, directory)
        if worker is not None:
            await worker.barrier(Stage.GUARDED)
        with suppress(RopewalkError):
            await directory.confirm()
        for node in nodes.values():
            node.guard = guard
        next(iter(nodes.values())).cluster.warning_sources.append(
            lambda: [*folder.warnings, *guard.tokens.warnings, *([] if directory.is_confirmed else [UNCONFIRMED])]
        )
        async with background_tasks(
            directory.confirm_for_ever(), guard.review_for_ever(), guard.tokens.refresh_for_ever()
        ):
            yield


async def _confirm(_: bytes) -> bytes:
    return b"yes"


async def _check_none_guarded(engine: Engine) -> None:
    """Raise Rejected if a running node of the cluster has access control, which this one would bypass."""
    transport: RpcTransport | None = getattr(engine, "switchboard", None)
    if transport is not None and await _is_any_guarded(transport):
        raise Rejected(
            "Another running node of this cluster has access control, and this node would admit everybody to the "
            "same data. Add --access FOLDER. To switch access control off, stop all nodes first."
        )


async def _is_any_guarded(transport: RpcTransport) -> bool:
    # A node that is slow to respond looks like no node, so one try is too few.
    for _ in range(_TRIES):
        try:
            await transport.ask(_GUARDED, b"", deadline_s=_ASK_S)
        except Blocked:
            return True  # On PostgreSQL, it refuses connections without its group key.
        except RopewalkError:
            continue
        return True
    return False


async def _check_same_data_key(node: Node, folder: AccessFolder) -> None:
    """Raise Rejected if a running node of the cluster has the folder of another `access init`."""
    own = hmac.digest(folder.data_key or b"", b"ropewalk data key fingerprint", "sha256")
    node.cluster.note(_DATA_KEY_NOTE, lambda _: own)
    fingerprints: Sequence[bytes] = ()
    # This guards against a mistake, so a cluster that can't be asked now doesn't stop the start.
    with suppress(RopewalkError):
        fingerprints = await node.cluster.notes(_DATA_KEY_NOTE, b"")
    if any(each != own for each in fingerprints):
        raise Rejected(
            f"Another running node has a different {DATA_KEY_FILE} than {folder.path}. Copy its access folder."
        )
