"""The background task of the shipments stage: it upgrades the items of earlier versions, and expires shipments.

Checked by: tests/systems/logistics/shipments/test_notations.py
"""

import asyncio
import logging
from typing import Final

from ropewalk.errors import NotAccepted, OutcomeUnknown
from ropewalk.http import ask_as
from ropewalk.runtime import ServiceHandle
from ropewalk.systems.logistics.shipments.limits import UPKEEP_ROWS
from ropewalk.systems.logistics.shipments.messages import (
    ExpireShipments,
    IsUpgraded,
    ListShipments,
    ShipmentRow,
    UpgradeItems,
)

LOG = logging.getLogger("ropewalk")

_DAY_S: Final = 86_400
_RETRY_S: Final = 5


async def keep_up(shipments: ServiceHandle, *, retention_days: int | None = None) -> None:
    """Upgrade the stored items, and then delete expired shipments daily, until cancelled."""
    while True:
        try:
            while not (await shipments.ask(IsUpgraded())).value:
                await shipments.call(UpgradeItems())
            if retention_days is not None:
                await _expire(shipments, retention_days)
        except (NotAccepted, OutcomeUnknown) as error:
            LOG.info("The upkeep of shipments is retried: %s", error)
            await asyncio.sleep(_RETRY_S)
        else:
            await asyncio.sleep(_DAY_S)


async def _expire(shipments: ServiceHandle, days: int) -> None:
    after = None
    while True:
        rows: list[ShipmentRow] = await ask_as(
            shipments, ListShipments(after=after, limit=UPKEEP_ROWS), list[ShipmentRow]
        )
        if not rows:
            return
        await shipments.call(ExpireShipments(tuple(row.id for row in rows), days))
        after = rows[-1].id
