"""The key store's part of a backup's header: all grants, which have only the hashes of keys, and the data's marks.

Not given:  revocations from after a backup, or after the end of an archive.
Checked by: tests/access/test_data_marks.py
"""

from collections.abc import Sequence
from functools import partial
from typing import Final

import msgspec

from ropewalk.access.data_marks import FOLDER, PATIENCE_S, RESTORED, SECURED, confirmed_marks, storing_marks
from ropewalk.access.key_directory import KEY_STORE, KeyDirectory
from ropewalk.access.key_store import Grant, ImportGrants, ListGrants
from ropewalk.access.limits import CONFIRM_EVERY_S, CONFIRMED_FOR_S
from ropewalk.core.pagination import ROWS_MAX
from ropewalk.core.refusals import Refused
from ropewalk.errors import Rejected
from ropewalk.host.retry_loops import retry
from ropewalk.http.companions import ask_as
from ropewalk.runtime.node.system_services import open_system_service
from ropewalk.storage.ports.engine import Engine
from ropewalk.storage.transfer.backup_format import Head

_RESTORED_AT_ONCE: Final = 100


class _SavedKeys(msgspec.Struct, frozen=True):
    grants: list[Grant]
    marks: list[str]


class KeyExporter:
    """The source of `Head.keys` on a node with access control. It reads the grants only after a change."""

    def __init__(self, directory: KeyDirectory) -> None:
        self._directory, self._version, self._saved = directory, -1, b""

    async def export(self, *, is_newest: bool) -> bytes:
        """Return the newest keys, or those that this node has confirmed. Raises if the key store doesn't answer."""
        directory = self._directory
        if is_newest:
            await directory.confirm()
        if (version := directory.version) != self._version:
            grants: list[Grant] = []
            while page := await ask_as(
                directory.store,
                ListGrants(grants[-1].name if grants else "", ROWS_MAX),
                list[Grant],
                deadline_s=CONFIRMED_FOR_S,
            ):
                grants += page
            saved = _SavedKeys(grants, sorted(await confirmed_marks(directory)))
            self._version, self._saved = version, msgspec.json.encode(saved)
        return self._saved


def with_later_revocations(keys: bytes, later: Sequence[bytes]) -> bytes:
    """Return a `Head.keys` with the revocations and rotations of later ones, which are given oldest first."""
    saved = msgspec.json.decode(keys, type=_SavedKeys)
    grants = {each.name: each for each in saved.grants}
    for encoded in later:
        for grant in msgspec.json.decode(encoded, type=_SavedKeys).grants:
            if grant.is_revoked:
                # Even a caller without a grant is refused, whatever roles its token has.
                grants[grant.name] = msgspec.structs.replace(grants.get(grant.name, grant), is_revoked=True)
            elif grant.name in grants:
                grants[grant.name] = msgspec.structs.replace(grants[grant.name], keys=grant.keys)
    return msgspec.json.encode(_SavedKeys([*grants.values()], saved.marks))


def may_have_grants(head: Head) -> bool:
    """Return True unless a backup is known to come from a node without access control. 0.3.0 didn't record that."""
    return head.release.startswith("0.3.") if head.access is None else head.access != "open"


async def restore_keys(engine: Engine, head: Head) -> None:
    """Give the keys and marks to an engine that is about to receive a backup. Its own revocations stay."""
    if not may_have_grants(head):
        return
    commands: list[msgspec.Struct] = [storing_marks({RESTORED, SECURED} if head.access == "secured" else {RESTORED})]
    if head.keys:
        saved = msgspec.json.decode(head.keys, type=_SavedKeys)
        starts = range(0, len(saved.grants), _RESTORED_AT_ONCE)
        commands += [ImportGrants(saved.grants[start : start + _RESTORED_AT_ONCE]) for start in starts]
        # Last, so that an interrupted restore admits nobody whose revocation it lacks.
        commands.append(storing_marks({SECURED, *saved.marks}))
    async with open_system_service(KEY_STORE, engine, folder=FOLDER) as store:
        for command in commands:
            reply = await retry(partial(store.call, command), pause_s=CONFIRM_EVERY_S, within_s=PATIENCE_S)
            if isinstance(reply.value, Refused):
                raise Rejected(f"The engine has API keys of its own, which conflict with the backup's: {reply.value}")
