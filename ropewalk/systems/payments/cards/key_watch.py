"""The comparison of a node's card key with the keys that the stored cards were issued with.

A shard records a key's fingerprint with its first card, and issues none with another key. So a node recognises all of
a shard's cards, or none. The comparison only reads: a node that starts with a new key leaves no trace in the data.

Checked by: tests/systems/payments/cards/test_key_watch.py
"""

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, suppress
from typing import Final, NoReturn

from ropewalk.core import Finding, decode_value
from ropewalk.errors import RopewalkError
from ropewalk.host import open_tasks
from ropewalk.runtime import Node, ServiceHandle
from ropewalk.storage import ANY_STALENESS
from ropewalk.systems.payments.cards.commands import ListKeyFingerprints, encode_query
from ropewalk.systems.payments.cards.tokens import CardKey

_POLL_S: Final = 2.0
"""How often to ask a shard without cards, since another node may issue the first."""


@asynccontextmanager
async def watching_key(service: ServiceHandle, key: CardKey) -> AsyncIterator[None]:
    """List the shards whose cards `key` can't recognise as needing attention, until the block ends."""
    node = service.cluster.name if isinstance(service, Node) else "this node"
    recorded: dict[str, list[bytes]] = {}

    def findings() -> Iterator[Finding]:
        for log, fingerprints in recorded.items():
            if fingerprints and key.check not in fingerprints:
                expected = " or ".join(each.hex() for each in fingerprints)
                yield Finding(
                    "card_key",
                    log,
                    f"The card key of {node} is not the one that the cards in {log} were issued with.",
                    f"The node declines them as unknown. Its key has the fingerprint {key.check.hex()}, and theirs "
                    f"{expected}.",
                    "Copy the key file of the node that issued them, and restart this node with --cards-key FILE.",
                )

    with service.cluster.attention.watching(findings):
        async with open_tasks() as tasks:
            polling = tasks.create_task(_poll(service, recorded))
            yield
            polling.cancel()


async def _poll(service: ServiceHandle, recorded: dict[str, list[bytes]]) -> NoReturn:
    query = encode_query(ListKeyFingerprints())
    while True:
        for shard in service.partitions:
            if recorded.get(shard.log_name):
                continue
            # The shard may be down.
            with suppress(RopewalkError):
                read = await shard.read(query, level=ANY_STALENESS)
                recorded[shard.log_name] = decode_value(read.answer, list[bytes])
        await asyncio.sleep(_POLL_S)
