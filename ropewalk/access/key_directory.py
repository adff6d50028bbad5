"""A node's view of the key store, with a bound on its age.

Promise:    `is_confirmed` holds only while no revocation older than `CONFIRMED_FOR_S` can be missing from lookups.
Checked by: tests/access/test_revocation.py
"""

import asyncio
import logging
from collections.abc import Callable
from typing import Final

from ropewalk.access.key_store import (
    Command,
    FindKey,
    GetGrant,
    GetVersion,
    Grant,
    Query,
    Reply,
    Value,
    answer,
    apply,
)
from ropewalk.access.limits import CONFIRM_EVERY_S, CONFIRMED_FOR_S, ELECTION_S
from ropewalk.errors import RopewalkError
from ropewalk.host.tasks import is_set_within
from ropewalk.http.authorization import access_unknown
from ropewalk.http.companions import ask_as
from ropewalk.runtime.service.handles import ServiceHandle
from ropewalk.runtime.service.service import Service
from ropewalk.storage.ports.read_levels import STRONG, AtLeast, ReadLevel, Stale

LOG = logging.getLogger("ropewalk")

KEY_STORE: Final = Service.keyed(
    "ropewalk-access", commands=Command, value=Value, reply=Reply, queries=Query, apply=apply, answer=answer
)

UNCONFIRMED: Final = "This node can't confirm that its API keys are current. Retry, or use another node."

_READ_S: Final = 1.0
_RETRY_S: Final = 0.1


class KeyDirectory:
    """Lookups in the key store `store`. `on_change` is called when the store has changed."""

    def __init__(self, store: ServiceHandle) -> None:
        self.store = store
        self.on_change: Callable[[], None] = lambda: None
        self._now_s = asyncio.get_running_loop().time
        self._confirmed_until_s = self._now_s()
        self._confirmation = asyncio.Event()
        self._version = -1
        self._level: ReadLevel = STRONG

    @property
    def is_confirmed(self) -> bool:
        """True if the store was read recently enough."""
        return self._now_s() < self._confirmed_until_s

    @property
    def may_be_electing(self) -> bool:
        """True if the keys are not confirmed, but not for longer than an election takes."""
        return 0 <= self._now_s() - self._confirmed_until_s < ELECTION_S

    @property
    def version(self) -> int:
        """The number of changes that lookups include."""
        return self._version

    @property
    def confirmed_for_s(self) -> float:
        """The seconds for which `is_confirmed` still holds without another read."""
        return max(0.0, self._confirmed_until_s - self._now_s())

    async def confirm(self, *, age_s: float = 0.0) -> None:
        """Read the store's version, as it was at most `age_s` seconds ago. Raises if the store doesn't answer."""
        began_s = self._now_s()
        # Even a slow answer confirms the keys for the rest of this time.
        level, useful_s = Stale(age_s) if age_s else STRONG, CONFIRMED_FOR_S - age_s
        read = await self.store.ask(GetVersion(), level=level, deadline_s=useful_s)
        if isinstance(read.value, int) and read.value > self._version:
            self._version, self._level = read.value, AtLeast(read.token)
            self.on_change()
        self._confirmed_until_s = max(self._confirmed_until_s, began_s + useful_s)
        self._confirmation.set()
        self._confirmation = asyncio.Event()

    async def wait_confirmed(self, within_s: float) -> bool:
        """Wait for a confirmation, and return True if it came. Don't wait once the outage outlasts an election."""
        ends_s = min(self._now_s() + within_s, self._confirmed_until_s + ELECTION_S)
        while not self.is_confirmed and (left_s := ends_s - self._now_s()) > 0:
            await is_set_within(self._confirmation, left_s)
        return self.is_confirmed

    async def confirm_for_ever(self) -> None:
        """Keep the view confirmed, until cancelled."""
        has_warned = False
        while True:
            try:
                await self.confirm(age_s=CONFIRM_EVERY_S)
                has_warned = False
            except RopewalkError as error:
                if not self.is_confirmed and not has_warned:
                    LOG.warning("The API keys can't be confirmed, so only the admin key is accepted. %s", error)
                    has_warned = True
            is_behind = self.confirmed_for_s < CONFIRMED_FOR_S - 2 * CONFIRM_EVERY_S
            await asyncio.sleep(_RETRY_S if is_behind else CONFIRM_EVERY_S)

    async def find(self, query: FindKey | GetGrant, *, is_newest: bool = False) -> Grant | None:
        """Return a grant from the confirmed state, or from the newest. Raises Problem (503) if it can't be read."""
        try:
            level = STRONG if is_newest else self._level
            grant: Grant | None = await ask_as(self.store, query, Grant | None, level=level, deadline_s=_READ_S)
        except RopewalkError as error:
            raise access_unknown(UNCONFIRMED) from error
        return grant
