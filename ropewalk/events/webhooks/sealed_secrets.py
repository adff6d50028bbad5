"""The secrets of webhook endpoints under access control: sealed in commands and state, opened only to sign or show.

Checked by: tests/access/test_secrets.py
"""

from contextlib import suppress
from typing import Final

from msgspec import Struct
from msgspec.structs import astuple, replace

from ropewalk.access.encryption import SEALED, access_of, seal, unseal
from ropewalk.errors import Rejected
from ropewalk.events.webhooks.messages import AddEndpoint, Endpoint, Refused, RotateSecret, SealedSupply, Supply
from ropewalk.events.webhooks.signatures import secret_key
from ropewalk.http.problems import refusal
from ropewalk.runtime.service.handles import ServiceHandle

_PURPOSE: Final = "webhook secret"


def sealed_command(node: ServiceHandle, command: Struct) -> Struct:
    """Return a command with its secrets as they are stored. Raises Problem (422) if one to be sealed is invalid."""
    match command:
        case AddEndpoint(endpoint):
            secrets = tuple(_sealed(node, each) for each in endpoint.secrets)
            return replace(command, endpoint=replace(endpoint, secrets=secrets))
        case RotateSecret(secret=secret) if secret:
            return replace(command, secret=_sealed(node, secret))
    return command


def sealed_supply(node: ServiceHandle, supply: Supply) -> Supply:
    """Return a supply with its secret as it is stored."""
    if access_of(node) is None:
        return supply
    return SealedSupply(*astuple(replace(supply, secret=_sealed(node, supply.secret))))


def open_secrets(node: ServiceHandle, endpoint: Endpoint) -> tuple[str, ...]:
    """Return an endpoint's secrets in the clear. Raises Rejected if this node can't open the newest.

    Older ones that it can't open are left out, so that a rotation recovers from a lost key.
    """
    secrets = [unseal(node, each, purpose=_PURPOSE) for each in endpoint.secrets[:1]]
    for older in endpoint.secrets[1:]:
        with suppress(Rejected):
            secrets.append(unseal(node, older, purpose=_PURPOSE))
    return tuple(secrets)


def _sealed(node: ServiceHandle, secret: str) -> str:
    # The machine can't check a secret that is sealed, or that looks so.
    if access_of(node) is not None or secret.startswith(SEALED):
        try:
            secret_key(secret)
        except Rejected as error:
            raise refusal(Refused("invalid_secret", str(error)), {}) from None
    return seal(node, secret, purpose=_PURPOSE)
