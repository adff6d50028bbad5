"""Sealed secrets: those that a service stores are encrypted with `data.key` before they enter a command.

    stored = seal(service, "whsec_…", purpose="webhook secret")       "aes-siv:…"
    unseal(service, stored, purpose="webhook secret")                 "whsec_…"

AES-SIV (RFC 5297) is deterministic, so a retry is the same command. Without access control nothing is sealed, and a
secret that was stored in the clear stays usable.

Promise:    `unseal` returns the secret that was sealed for this purpose, or raises.
Not given:  hiding that two sealed secrets are equal.
Checked by: tests/access/test_secrets.py
"""

from base64 import b64decode, b64encode
from typing import TYPE_CHECKING, Final

lazy from cryptography.exceptions import InvalidTag
lazy from cryptography.hazmat.primitives.ciphers.aead import AESSIV

from ropewalk.errors import Rejected
from ropewalk.runtime.service.handles import ServiceHandle

if TYPE_CHECKING:
    from ropewalk.net.security.access_folder import AccessFolder

SEALED: Final = "aes-siv:"
"""The prefix of a sealed secret."""


def access_of(service: ServiceHandle) -> "AccessFolder | None":
    """Return the access folder of the process that runs a service, or None without access control."""
    return getattr(service, "access", None)


def seal(service: ServiceHandle, secret: str, *, purpose: str) -> str:
    """Return the form in which a service stores a secret: sealed under access control, else unchanged."""
    access = access_of(service)
    if access is None:
        return secret
    if access.data_key is None:
        raise Rejected(f"The {purpose} can't be sealed: {access.path} has no data.key.")
    return SEALED + b64encode(AESSIV(access.data_key).encrypt(secret.encode(), [purpose.encode()])).decode()


def unseal(service: ServiceHandle, stored: str, *, purpose: str) -> str:
    """Return a stored secret in the clear. Raises Rejected if this node lacks the key that sealed it."""
    if not stored.startswith(SEALED):
        return stored
    access = access_of(service)
    if access is None or access.data_key is None:
        raise Rejected(
            f"The {purpose} is sealed, and this node has no data.key. Start it with --access and the folder that "
            f"has the original key, or replace the {purpose}."
        )
    try:
        return AESSIV(access.data_key).decrypt(b64decode(stored.removeprefix(SEALED)), [purpose.encode()]).decode()
    except InvalidTag, ValueError:
        raise Rejected(
            f"The {purpose} was sealed with another data.key than this node's. Restart the node with the original "
            f"key, or replace the {purpose}."
        ) from None
