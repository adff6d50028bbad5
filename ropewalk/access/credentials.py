"""API keys, and the parsing of the credential that a request carries.

Checked by: tests/access/test_keys.py
"""

import binascii
import secrets
from base64 import b64decode
from hashlib import sha256
from typing import Final, NamedTuple

from ropewalk.core.callers import Caller
from ropewalk.http.authorization import bad_credential

API_KEY_PREFIX: Final = "rwk_"

ADMIN_NAME: Final = "key:admin"
"""The name of the key whose hash is in `access.toml`."""


class Verified(NamedTuple):
    """A caller, the time (seconds since 1970) until which its credential is valid, and its own rate, if any."""

    caller: Caller
    until_s: float = float("inf")
    rate: float | None = None


def new_api_key() -> str:
    """Return an API key with 256 random bits."""
    return f"{API_KEY_PREFIX}{secrets.token_hex(32)}"


def hash_of(key: str) -> str:
    """Return the stored form of a key. A plain hash is enough, since a key can't be guessed."""
    return sha256(key.encode()).hexdigest()


def token_in(authorization: bytes) -> str:
    """Return the bearer token, or Basic's password, of an Authorization header. Raises Problem (401) otherwise."""
    scheme, _, value = authorization.strip().partition(b" ")
    try:
        match scheme.lower():
            case b"bearer":
                return value.strip().decode("ascii")
            case b"basic":
                return b64decode(value.strip(), validate=True).partition(b":")[2].decode("ascii")
    except binascii.Error, UnicodeDecodeError:
        pass
    raise bad_credential("The Authorization header can't be read. Send `Bearer KEY`, or the key as Basic's password.")
