"""Copying whether each SKU is sold out from the stock to the catalogue, whose answers edge nodes cache.

The copy starts with a comparison of all SKUs, and then follows the stock's events. So it needs no cursor, and is
right after an upgrade, a restore or a split.

Not given:  that an available variant can be bought: only a reservation decides that.
Checked by: tests/systems/commerce/edges/test_edges.py
"""

import asyncio
import logging
from collections.abc import Mapping
from typing import Final

import msgspec

from ropewalk.core import encode_message
from ropewalk.errors import NotAccepted, OutcomeUnknown, Rejected
from ropewalk.host import open_tasks
from ropewalk.http import ask_as
from ropewalk.runtime import ServiceHandle
from ropewalk.storage import STRONG
from ropewalk.systems.commerce.catalogue.limits import BATCH_ROWS
from ropewalk.systems.commerce.catalogue.messages import GetSoldOut, SetAvailability
from ropewalk.systems.commerce.stock.messages import AVAILABILITY, ListAvailability
from ropewalk.systems.commerce.stock.service import NAME as STOCK

LOG = logging.getLogger("ropewalk")

_WAIT_S: Final = 30.0
_RETRY_S: Final = 1.0
_PAUSE_S: Final = 0.1
"""The pause between two copies. A SKU that is reserved and released in a rush would otherwise flush all caches."""

_decode: Final = msgspec.msgpack.Decoder(dict[str, bool]).decode


async def copy_availability(shop: ServiceHandle, catalogue: ServiceHandle) -> None:
    """Keep the catalogue's availability equal to the stock's, until cancelled."""
    stock = shop.companions[STOCK]
    async with open_tasks() as tasks:
        for partition in range(len(stock.partitions)):
            tasks.create_task(_keep_copying(stock, partition, catalogue))


async def _keep_copying(stock: ServiceHandle, partition: int, catalogue: ServiceHandle) -> None:
    while True:
        try:
            await _copy(stock, partition, catalogue)
        except (NotAccepted, OutcomeUnknown, Rejected) as error:
            LOG.debug("The catalogue's availability is compared with the stock again: %s", error)
            await asyncio.sleep(_RETRY_S)


async def _copy(stock: ServiceHandle, number: int, catalogue: ServiceHandle) -> None:
    partition = stock.partitions[number]
    last_event, query = (await partition.read_events(None)).last, ListAvailability("", BATCH_ROWS)
    while skus := _decode((await partition.read(encode_message(query), level=STRONG)).answer):
        await _update(catalogue, skus)
        query = ListAvailability(max(skus), BATCH_ROWS)
        await asyncio.sleep(0)
    while True:
        page, skus = await partition.read_events(last_event, wait_s=_WAIT_S), {}
        for each in page.events:
            last_event = each.number
            if each.event.kind == AVAILABILITY:
                skus |= _decode(each.event.data)
        await _update(catalogue, skus)
        await asyncio.sleep(_PAUSE_S if last_event >= page.last else 0)


async def _update(catalogue: ServiceHandle, available: Mapping[str, bool]) -> None:
    names = list(available)
    for start in range(0, len(names), BATCH_ROWS):
        skus = names[start : start + BATCH_ROWS]
        sold_out: set[str] = await ask_as(catalogue, GetSoldOut(skus), set[str])
        if wrong := {sku: available[sku] for sku in skus if available[sku] == (sku in sold_out)}:
            await catalogue.call(SetAvailability(wrong))
