"""Waiting for a reservation's changes to reach the SKUs on other partitions.

Checked by: tests/systems/commerce/checkout/test_refund_saga.py
"""

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from typing import Final

from ropewalk.errors import NotAccepted, OutcomeUnknown, Rejected
from ropewalk.http import CallOptions
from ropewalk.runtime import ServiceHandle

_POLL_S: Final = 0.002
_POLL_MAX_S: Final = 0.1


async def wait_until_settled(stock: ServiceHandle, reservation: str, skus: Iterable[str], terms: CallOptions) -> None:
    """Wait until the SKUs show what has happened to a reservation.

    The change is durable and will arrive, so a partition that is down must not turn it into a failure. The wait
    therefore ends quietly after half of the caller's time.
    """
    home = stock.partition_of(reservation)
    if others := sorted({*map(stock.partition_of, skus)} - {home}):
        with suppress(TimeoutError, NotAccepted, OutcomeUnknown, Rejected):
            async with asyncio.timeout(terms.left_s / 2):
                for other in others:
                    await wait_for_messages(stock, home, other)


async def wait_for_messages(stock: ServiceHandle, sender: int, receiver: int) -> None:
    """Wait until one partition has applied all that another has sent it so far. The caller sets a timeout."""
    source, target = stock.partitions[sender], stock.partitions[receiver]
    sent, pause_s = await source.last_sent(target.log_name), _POLL_S
    while sent and await target.last_accepted(source.log_name) < sent:
        await asyncio.sleep(pause_s)
        pause_s = min(2 * pause_s, _POLL_MAX_S)
