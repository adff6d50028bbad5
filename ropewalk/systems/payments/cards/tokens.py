"""Card tokens: keyed hashes that replace card numbers in all stored data.

There are only a billion card numbers per issuer prefix, so a plain hash could be reversed by brute force. The key is
32 bytes in a file that only its owner can read, and is stored elsewhere only sealed. Without it, no card is
recognised. Its fingerprint, `check`, distinguishes keys without revealing them.

Checked by: tests/systems/payments/cards/test_tokens.py
"""

import hashlib
import os
import secrets
from contextlib import suppress
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import Final

from ropewalk.errors import Rejected
from ropewalk.storage import make_folder, sync_path

_KEY_BYTES: Final = 32
_TOKEN_BYTES: Final = 16


class CardKey:
    """A secret key for computing card tokens."""

    __slots__ = ("_key", "check")

    def __init__(self, key: bytes) -> None:
        self._key = key
        self.check = hashlib.blake2b(b"check", key=key, digest_size=8, person=b"cards.check").digest()

    def token(self, card_number: str) -> bytes:
        """Return the token of a card number: 16 bytes."""
        return hashlib.blake2b(card_number.encode(), key=self._key, digest_size=_TOKEN_BYTES).digest()

    def hex(self) -> str:
        """Return the key as its file has it."""
        return self._key.hex()

    def __repr__(self) -> str:
        return f"CardKey({self.check.hex()})"


class CardKeyFile(CardKey):
    """The card key in a file. A missing file is not created until `open`, and its key can't be used before."""

    __slots__ = ("is_open", "path")

    def __init__(self, path: Path) -> None:
        self.path, self.is_open = path, False
        if os.path.lexists(path):
            self.open()

    def open(self, restored: CardKey | None = None) -> None:
        """Load the key. A missing file gets the `restored` key, or a new one. Raises Rejected if it is unusable."""
        super().__init__(open_key(self.path, restored)._key)
        self.is_open = True

    def __repr__(self) -> str:
        return f"CardKeyFile({self.path})"


def open_key(path: Path, restored: CardKey | None = None) -> CardKey:
    """Load the card key from a file, creating it if missing. Raises Rejected if unreadable or invalid."""
    try:
        if not path.exists():
            _create(path, restored or new_key())
        text = path.read_text(encoding="ascii")
    except (OSError, UnicodeDecodeError) as error:
        raise Rejected(f"can't use the card key in {path} ({error}): name another file with --cards-key") from error
    digits = text.strip()
    if len(digits) != 2 * _KEY_BYTES or digits.strip("0123456789abcdef"):
        raise Rejected(
            f"{path} holds no card key ({2 * _KEY_BYTES} hexadecimal digits): name another file, or a new one"
        )
    return CardKey(bytes.fromhex(digits))


def _create(path: Path, key: CardKey) -> None:
    """Write a key, unless another process does so first. No process sees a part of the file."""
    make_folder(path.parent)
    with NamedTemporaryFile("w", dir=path.parent) as draft:
        draft.write(f"{key.hex()}\n")
        draft.flush()
        # The log will hold tokens that are useless without this key.
        sync_path(Path(draft.name))
        with suppress(FileExistsError):
            os.link(draft.name, path)
    sync_path(path.parent)


def new_key() -> CardKey:
    """Return a random key that is not stored, for services without persistence."""
    return CardKey(secrets.token_bytes(_KEY_BYTES))


def is_card_number(text: str) -> bool:
    """Return True for 12 to 19 digits with a valid Luhn check digit."""
    if not (text.isascii() and text.isdigit() and 12 <= len(text) <= 19):
        return False
    doubled = (2 * int(digit) for digit in text[-2::-2])
    return (sum(map(int, text[-1::-2])) + sum(each - 9 * (each > 9) for each in doubled)) % 10 == 0


def card_number(first_digits: str) -> str:
    """Append the Luhn check digit to the leading digits of a card number."""
    return next(f"{first_digits}{digit}" for digit in range(10) if is_card_number(f"{first_digits}{digit}"))
