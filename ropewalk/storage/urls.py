"""Engine URLs, which say where a service stores its logs.

    memory:          nothing survives the process
    sqlite:FOLDER    one machine; durable; one process at a time
    nats://A,B,C     a cluster: NATS JetStream on several machines
    postgresql://    a database, for one node or several

Any other scheme is looked up in the entry point group `ropewalk.engines`.

Checked by: tests/runtime/node/test_node.py, tests/package/test_plugins.py
"""

from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple
from urllib.parse import parse_qsl

from ropewalk.errors import Rejected
from ropewalk.extras import NATS, POSTGRESQL, install_command
from ropewalk.net.urls import without_password
from ropewalk.plugins import ENGINES_GROUP, entry_points, load
from ropewalk.storage import nats, postgresql
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.storage.local.sqlite import SqliteEngine
from ropewalk.storage.ports.engine import Engine
from ropewalk.storage.postgresql.instances import INSTANCE_OPTION, instance_folder, is_ephemeral

_FOLDERS: Final = {"nats": nats.FOLDER, "postgresql": postgresql.FOLDER, "postgres": postgresql.FOLDER}
"""The default local folder of a node, for each engine scheme that several nodes can share."""

_BUILT_IN: Final = frozenset({"memory", "sqlite", *_FOLDERS})


class EnginePlugin(NamedTuple):
    """An engine plug-in, registered as an entry point that is named after its URL scheme.

    `open` opens a whole URL, or raises Rejected. `is_shared` and `folder_of` supply the results of this module's
    functions of the same names.
    """

    open: Callable[[str], Engine]
    is_shared: bool = False
    folder_of: Callable[[str], Path | None] = lambda _: None


def is_shared(url: str) -> bool:
    """Return True if several nodes can use this engine together."""
    # `open_engine` reports a broken plug-in.
    with suppress(Rejected):
        if plugin := _plugin_for(url):
            return plugin.is_shared
    return url.partition(":")[0] in _FOLDERS


def folder_of(url: str) -> Path | None:
    """Return the local folder of an engine's URL, or None if the engine stores nothing locally."""
    with suppress(Rejected):
        if plugin := _plugin_for(url):
            return plugin.folder_of(url)
    scheme, _, place = url.partition(":")
    usual = _FOLDERS.get(scheme)
    if usual is not None:
        # Not `urlsplit`, whose errors can quote a password.
        if not is_ephemeral(url):
            place = place.partition("#")[0]
        query = place.partition("?")[2]
        options = dict(parse_qsl(query))
        folder = Path(options.get("folder", usual))
        return instance_folder(folder, options[INSTANCE_OPTION]) if INSTANCE_OPTION in options else folder
    return Path(place) if scheme == "sqlite" and place else None


def open_engine(url: str) -> Engine:
    """Open the engine at `url`. Raises Rejected if the URL is invalid, or another process has locked its folder."""
    scheme, colon, place = url.partition(":")
    match scheme:
        case "memory" if colon:
            return MemoryEngine()
        case "sqlite" if place:
            return SqliteEngine(Path(place))
        case "nats" if place:
            # Imported where it is needed: its client is an extra.
            try:
                from ropewalk.storage.nats.engine import open_nats
            except ModuleNotFoundError as error:
                raise Rejected(
                    f"{without_password(url)} needs the NATS client. Install it with: {install_command(*NATS)}"
                ) from error
            return open_nats(url)
        case "postgresql" | "postgres" if place:
            try:
                from ropewalk.storage.postgresql.engine import open_postgresql
            except ModuleNotFoundError as error:
                raise Rejected(
                    f"postgresql:// needs the client psycopg. Install it with: {install_command(*POSTGRESQL)}"
                ) from error
            return open_postgresql(url)
    if plugin := _plugin_for(url):
        return plugin.open(url)
    others = sorted({f"{name}:" for name, _ in entry_points(ENGINES_GROUP) if name not in _BUILT_IN})
    added = f" Plug-ins add these schemes: {' '.join(others)}" if others else ""
    if url.startswith(("http://", "https://")):
        added = " To call a running server, use `app.connect(url)`."
    raise Rejected(
        f"Unknown engine {without_password(url)!r}. Use memory:, sqlite:FOLDER, nats://HOST,HOST,HOST or "
        f"postgresql://HOST/DATABASE.{added}"
    )


def _plugin_for(url: str) -> EnginePlugin | None:
    """Return the plug-in for a URL whose scheme is not built in. Raises Rejected if it is broken."""
    scheme, colon, _ = url.partition(":")
    if not colon or scheme in _BUILT_IN:
        return None
    reference = next((each for name, each in entry_points(ENGINES_GROUP) if name == scheme), None)
    return None if reference is None else load(scheme, reference, EnginePlugin)
