"""Decryption of OwnTracks payloads: a nonce and a libsodium secret box, in Base64.

https://owntracks.org/booklet/features/encrypt/ describes the keys, which the apps pad with zero bytes.

Checked by: tests/systems/logistics/devices/test_owntracks_keys.py
"""

import os
from base64 import b64decode
from collections.abc import Mapping
from functools import lru_cache
from importlib.util import find_spec
from typing import Final

import msgspec

from ropewalk.errors import Rejected
from ropewalk.extras import OWNTRACKS, install_command
from ropewalk.http import bad_request

VARIABLE: Final = "ROPEWALK_OWNTRACKS_KEYS"
_KEY_BYTES: Final = 32
_TOPIC_CHARS_MAX: Final = 512


def key_of(topic: str) -> bytes | None:
    """Return the key of a topic's longest prefix, or None if its messages are not encrypted."""
    keys = configured_keys()
    # Each step copies the prefix, and a message can name a topic of any length.
    prefix = topic[: _TOPIC_CHARS_MAX + 1] if keys else ""
    while prefix and prefix not in keys:
        prefix = prefix.rpartition("/")[0]
    return keys.get(prefix or "*")


def decrypt(data: str, topic: str) -> bytes:
    """Decrypt a payload with the topic's key. Raises Problem (400) if that fails."""
    key = key_of(topic)
    if key is None:
        shown = topic[:_TOPIC_CHARS_MAX] or "*"
        raise bad_request(f"The message is encrypted, and {VARIABLE} has no key for {shown!r}. Add its key.")
    from nacl.exceptions import CryptoError
    from nacl.secret import SecretBox

    try:
        plain: bytes = SecretBox(key).decrypt(b64decode(data))
    except CryptoError, ValueError:
        raise bad_request(f"The message is damaged, or encrypted with another key than {VARIABLE} has.") from None
    return plain


def configured_keys() -> Mapping[str, bytes]:
    """Return the environment's keys by topic. Raises Rejected if they are invalid, or PyNaCl is missing."""
    return _parse(os.environ.get(VARIABLE) or "{}")


@lru_cache(1)
def _parse(text: str) -> Mapping[str, bytes]:
    try:
        keys = msgspec.json.decode(text, type=dict[str, str])
    except msgspec.DecodeError, UnicodeError:
        raise Rejected(f'Invalid {VARIABLE}. Use JSON like {{"owntracks/jane": "KEY", "*": "KEY"}}.') from None
    for topic, key in keys.items():
        if len(topic) > _TOPIC_CHARS_MAX:
            raise Rejected(f"A topic in {VARIABLE} has more than {_TOPIC_CHARS_MAX} characters. Use a prefix of it.")
        if not 1 <= len(key.encode()) <= _KEY_BYTES:
            raise Rejected(f"The key of {topic!r} in {VARIABLE} must have 1 to {_KEY_BYTES} bytes.")
    if keys and find_spec("nacl") is None:
        raise Rejected(f"{VARIABLE} needs PyNaCl. Install it with: {install_command(*OWNTRACKS)}")
    return {topic: key.encode().ljust(_KEY_BYTES, b"\0") for topic, key in keys.items()}
