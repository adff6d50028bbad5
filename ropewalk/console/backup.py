"""The console's part of a backup: its users and its audit log.

Promise:    a backup has no session or invitation, so a restore lets no removed user in again.
Checked by: tests/console/test_backup.py
"""

from functools import partial
from typing import Final

import msgspec

from ropewalk.console.messages import Action, ListActions, ListUsers, Restore, User
from ropewalk.console.service import CONSOLE, FOLDER
from ropewalk.host.retry_loops import retry
from ropewalk.http.companions import ask_as
from ropewalk.runtime.node.node import Node
from ropewalk.runtime.node.system_services import open_system_service
from ropewalk.storage.ports.engine import Engine
from ropewalk.storage.transfer.backup_format import Head

_PAGE: Final = 100
"""The number of actions in one response or command, which keeps it far below their size limits."""

_PATIENCE_S: Final = 30.0
"""How long a restore waits for the engine's servers to elect a leader."""


async def export_console(own: Node) -> bytes:
    """Encode the users and actions. Return empty bytes if the console was never used."""
    users = [msgspec.structs.replace(each, sessions=()) for each in await ask_as(own, ListUsers(), list[User])]
    actions: list[Action] = []
    while page := await ask_as(own, ListActions(actions[-1].number if actions else 0, _PAGE), list[Action]):
        actions += page
    return msgspec.json.encode(Restore(users, actions)) if actions else b""


async def restore_console(engine: Engine, head: Head) -> None:
    """Store a backup's users and actions, unless the engine still has an audit log of its own."""
    if not head.console:
        return
    saved = msgspec.json.decode(head.console, type=Restore)
    pages = [Restore(actions=saved.actions[start : start + _PAGE]) for start in range(0, len(saved.actions), _PAGE)]
    async with open_system_service(CONSOLE, engine, folder=FOLDER) as own:
        newest = partial(ask_as, own, ListActions(limit=1), list[Action])
        if not await retry(newest, pause_s=1.0, within_s=_PATIENCE_S):
            for command in (Restore(saved.users), *pages):
                await retry(partial(own.call, command), pause_s=1.0, within_s=_PATIENCE_S)
