"""The card port of `ropewalk up payments`: the card operations and the ISO 8583 listener.

Checked by: tests/systems/payments/cli/test_cards.py
"""

from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from pathlib import Path

import msgspec

from ropewalk import Service
from ropewalk.cli import ExtraListener, reporting
from ropewalk.errors import Rejected
from ropewalk.runtime import BACKUP_OMITS, ServiceHandle, extend
from ropewalk.systems.payments.cards.key_watch import admit_key
from ropewalk.systems.payments.cards.server import Terms, serving_cards
from ropewalk.systems.payments.cards.specification import load_specification
from ropewalk.systems.payments.cards.tokens import CardKeyFile
from ropewalk.systems.payments.routes.cards import card_operations


class CardsPort(msgspec.Struct, frozen=True):
    """The card port's address, key file and message specification. With access control, it `seals_key`."""

    host: str
    port: int
    key_path: str
    specification: str
    seals_key: bool = False


def with_cards(service: Service, opened: CardsPort) -> tuple[Service, Mapping[str, ExtraListener]]:
    """Return the service with card operations added, and its card listener.

    Raises ClickException if the key file or the specification is invalid. The listener raises Rejected if the
    stored cards need another key.
    """
    with reporting(Rejected):
        key = CardKeyFile(Path(opened.key_path))
        terms = Terms(key, load_specification(opened.specification))

    @asynccontextmanager
    async def listening(payments: ServiceHandle) -> AsyncIterator[str]:
        await admit_key(payments, key)
        async with serving_cards(payments, terms, host=opened.host, port=opened.port) as (host, port):
            yield f"{host}:{port}"

    omitted = BACKUP_OMITS.to(() if opened.seals_key else (f"the card key, {opened.key_path}",))
    return extend(service, omitted, operations=card_operations(terms.key)), {"cards": listening}
