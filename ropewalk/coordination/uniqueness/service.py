"""Values that are unique across all partitions of a service: card prefixes, article numbers, device names.

    shop = with_unique(shop)

    async with claimed(service, "article", number, owner=seller, terms=terms):
        return await SHOP.submit(service, AddArticle(seller, number), terms)

Use this for values other than the key. Keys are already unique, because each belongs to one partition. Owners are
stored in a separate log, `shop-unique`. If the block is refused, the value is released. If its outcome is unknown,
the value stays with the owner, who can retry.

Promise:    one of several concurrent claims for a value wins, whatever fails meanwhile.
Not given:  uniqueness against values that the service had before: check for those inside the block.
Checked by: tests/coordination/uniqueness/test_service.py, tests/systems/payments/routes/test_cards.py
"""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from http import HTTPStatus
from typing import Final

from ropewalk.coordination.uniqueness.machine import Claim, Command, Owned, Settle, apply
from ropewalk.errors import NotAccepted, OutcomeUnknown, Rejected
from ropewalk.host.system import random_bytes
from ropewalk.http.companions import companion_of, with_companions
from ropewalk.http.endpoints import CallOptions
from ropewalk.http.problems import Problem
from ropewalk.runtime.replicas.features import refuse_apps
from ropewalk.runtime.service.handles import ServiceHandle
from ropewalk.runtime.service.service import Service

SUFFIX: Final = "-unique"

_ATTEMPT_BYTES: Final = 8


def with_unique(service: Service, *, partitions: int = 1) -> Service:
    """Return the service with a companion that stores the owner of each unique value."""
    refuse_apps("Use a unique index.", service)
    own = Service.keyed(
        f"{service.name}{SUFFIX}",
        commands=Command,
        value=Owned,
        reply=str,
        apply=apply,
        key=lambda about: about.value,
        partitions=partitions,
        rewound=lambda value, _: value,
    )
    return with_companions(service, own)


def has_unique(service: ServiceHandle) -> bool:
    """Return True if the service was built with `with_unique`, so that values can be claimed."""
    return f"{service.name}{SUFFIX}" in service.companions


@asynccontextmanager
async def claimed(
    service: ServiceHandle,
    kind: str,
    value: str,
    *,
    owner: str,
    terms: CallOptions,
    taken: str = "{value} belongs to {owner} already",
    is_prefix: bool = False,
) -> AsyncIterator[None]:
    """Reserve a value of `kind` for `owner` during the block, and permanently if the block succeeds.

    Raises Problem (409) with the text `taken` if another owner has it. With `is_prefix`, it also does if one of two
    owners' values begins with the other. Of two such claims at the same time, both may be refused.
    """
    name = f"{kind}/{value}"
    own = companion_of(service, SUFFIX, made_by="with_unique")
    attempt = random_bytes(_ATTEMPT_BYTES).hex()
    known = (await own.call(Claim(name, owner, attempt), deadline_s=terms.left_s)).value
    if known != owner:
        raise Problem(HTTPStatus.CONFLICT, "exists", taken.format(value=value, owner=known))
    try:
        if is_prefix:
            # Each claim is stored before it looks for others, so the later of two finds the earlier.
            for other in await _overlapping(own, kind, value, terms):
                owned = (await own.get(f"{kind}/{other}", deadline_s=terms.left_s)).value
                if isinstance(owned, Owned) and owned.owner != owner:
                    raise Problem(HTTPStatus.CONFLICT, "exists", taken.format(value=other, owner=owned.owner))
        yield
    except Rejected, NotAccepted:
        # After any other error it may be used, so it stays with its owner.
        await _settle(own, Settle(name, attempt, is_used=False))
        raise
    await _settle(own, Settle(name, attempt, is_used=True))


async def _overlapping(own: ServiceHandle, kind: str, value: str, terms: CallOptions) -> list[str]:
    """Return a value's prefixes, and the claimed values that begin with it."""
    values = [value[:length] for length in range(1, len(value))]
    name = f"{kind}/{value}"
    after: str | None = name
    while after is not None and after.startswith(name):
        page = await own.keys(after=after, deadline_s=terms.left_s)
        values += [key.removeprefix(f"{kind}/") for key in page.keys if key.startswith(name)]
        after = page.next
    return values


async def _settle(own: ServiceHandle, settled: Settle) -> None:
    # Without it the value stays with its owner, which is safe.
    with suppress(NotAccepted, OutcomeUnknown):
        await own.call(settled)
