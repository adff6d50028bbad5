"""The comparison of a node's card key with the keys that the stored cards were issued with.

A shard records a key's fingerprint with its first card, and issues none with another key. So a node recognises all of
a shard's cards, or none. A node with another key is refused at its start. If the first card is issued after that,
the node needs attention, and issues no cards.

Under access control, the shards store the key sealed with `data.key`. So backups and archives have it, and a node
without the file takes it from there.

Checked by: tests/systems/payments/cards/test_key_watch.py
"""

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, suppress
from typing import Final, NoReturn

from ropewalk.access import access_of, seal, unseal
from ropewalk.core import NO_ID, Finding, Request, decode_value
from ropewalk.errors import NotAccepted, Rejected, RopewalkError
from ropewalk.host import open_tasks
from ropewalk.runtime import Node, PartitionHandle, ServiceHandle, ask_each
from ropewalk.storage import ANY_STALENESS, STRONG
from ropewalk.systems.payments.cards.commands import (
    GetSealedKey,
    ListKeyFingerprints,
    StoreSealedKey,
    encode_command,
    encode_query,
)
from ropewalk.systems.payments.cards.tokens import CardKey, CardKeyFile

_PURPOSE: Final = "card key"

_POLL_S: Final = 2.0
"""How often to ask a shard without cards, since another node may issue the first."""

_ANSWER_S: Final = 3.0
"""How long a comparison waits for a shard. A node must start while one is down."""

_CREATION_S: Final = 60.0
"""How long a node without a key waits for all shards, which may be electing their first leaders."""


async def admit_key(service: ServiceHandle, key: CardKeyFile) -> None:
    """Restore a missing key, or create it if no shard has cards. Raises Rejected if the cards have another key."""
    shards = await _fingerprints(service, deadline_s=_ANSWER_S if key.is_open else _CREATION_S)
    recorded = [each for shard in shards for each in shard or ()]
    advice = "Copy the key file of the node that issued them, and name it with --cards-key FILE."
    if key.is_open:
        if recorded and key.check not in recorded:
            raise Rejected(
                f"The card key in {key.path} is not the one that the stored cards were issued with. Its fingerprint "
                f"is {key.check.hex()}, and theirs {recorded[0].hex()}. {advice}"
            )
    elif (restored := await _stored_key(service, recorded)) is not None:
        key.open(restored)
    elif recorded:
        raise Rejected(f"There is no card key in {key.path.absolute()}, but the data has cards. {advice}")
    elif None in shards:
        raise Rejected(
            f"There is no card key in {key.path.absolute()}, and a shard that may have cards does not answer. Copy "
            "the key file of another node, or start again when all shards answer."
        )
    else:
        key.open()


async def _stored_key(service: ServiceHandle, recorded: list[bytes]) -> CardKey | None:
    """Return the sealed key that has one of the `recorded` fingerprints, if this node can open it."""
    for shard in service.partitions if recorded and access_of(service) else ():
        with suppress(RopewalkError):
            read = await shard.read(encode_query(GetSealedKey()), level=STRONG, deadline_s=_ANSWER_S)
            if sealed := decode_value(read.answer, str):
                key = CardKey(bytes.fromhex(unseal(service, sealed, purpose=_PURPOSE)))
                if key.check in recorded:
                    return key
    return None


async def _store_key(service: ServiceHandle, shard: PartitionHandle, key: CardKey) -> None:
    """Store the sealed key in a shard that lacks it. Held data refuses that."""
    sealed = seal(service, key.hex(), purpose=_PURPOSE)
    read = await shard.read(encode_query(GetSealedKey()), level=ANY_STALENESS)
    if decode_value(read.answer, str) != sealed:
        await shard.submit([Request(NO_ID, encode_command(StoreSealedKey(sealed, key.check)))], deadline_s=_ANSWER_S)


async def is_other_key(service: ServiceHandle, key: CardKey) -> bool:
    """Return True if the shards that answer have cards, and none of them was issued with `key`."""
    recorded = [each for shard in await _fingerprints(service, deadline_s=_ANSWER_S) for each in shard or ()]
    return bool(recorded) and key.check not in recorded


async def _fingerprints(service: ServiceHandle, *, deadline_s: float) -> list[list[bytes] | None]:
    """Return each shard's fingerprints, or None if it does not answer."""

    async def ask(shard: int) -> list[bytes] | None:
        query = encode_query(ListKeyFingerprints())
        try:
            read = await service.partitions[shard].read(query, level=STRONG, deadline_s=deadline_s)
        except NotAccepted:
            return None
        fingerprints: list[bytes] = decode_value(read.answer, list[bytes])
        return fingerprints

    return await ask_each(service.partitions, ask)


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
            polling = tasks.create_task(_poll(service, key, recorded))
            yield
            polling.cancel()


async def _poll(service: ServiceHandle, key: CardKey, recorded: dict[str, list[bytes]]) -> NoReturn:
    query, settled, offered = encode_query(ListKeyFingerprints()), set[str](), set[str]()
    while True:
        for shard in service.partitions:
            if (log := shard.log_name) in settled:
                continue
            # The shard may be down.
            with suppress(RopewalkError):
                read = await shard.read(query, level=ANY_STALENESS)
                recorded[log] = decode_value(read.answer, list[bytes])
                # Once before the first card, so that no backup has a card without its key.
                if access_of(service) and (key.check in recorded[log] or not (recorded[log] or log in offered)):
                    await _store_key(service, shard, key)
                    offered.add(log)
                if recorded[log]:
                    settled.add(log)
        await asyncio.sleep(_POLL_S)
