"""Stock as a service: a companion of commerce, or run by itself.

Checked by: tests/systems/commerce/stock/test_routes.py, test_partitions.py
"""

from functools import lru_cache, partial
from typing import Final

import msgspec

from ropewalk import Service
from ropewalk.core import Machine, PartitionId
from ropewalk.storage import SegmentStore
from ropewalk.systems.commerce.stock.machine import answer, apply, check
from ropewalk.systems.commerce.stock.messages import RULES, WAITS_FOR_RESUME, Answer, Command, Message, Query
from ropewalk.systems.commerce.stock.state import Value, name_in

NAME: Final = "stock"


def stock_of(partitions: int = 1) -> Service:
    """Return the stock service with this number of partitions."""

    def machine(shelf: SegmentStore, place: PartitionId) -> Machine:
        return _at(place).machine(shelf, place)

    return msgspec.structs.replace(_at(PartitionId(NAME, 0, partitions)), machine=machine)


@lru_cache  # Defining a service checks its types, which costs more than to start its machine.
def _at(place: PartitionId) -> Service:
    """Return the service bound to one partition id, so that its machine knows which SKUs are local."""
    return Service.keyed(
        NAME,
        commands=Command,
        messages=Message,
        value=Value,
        reply=Answer,
        queries=Query,
        apply=partial(apply, place=place),
        answer=answer,
        check=partial(check, place=place),
        partition_key=name_in,
        key=_name,
        partitions=place.partitions,
        version=RULES,
        holds_timers_from=WAITS_FOR_RESUME,
        exact=True,
        on_disk=True,
        cached=True,
    )


def _name(about: Command | Message | Query) -> str:
    """Return the SKU or the reservation that a message is about."""
    sku: str | None = getattr(about, "sku", None)
    return about.id if sku is None else sku  # type: ignore[union-attr]
