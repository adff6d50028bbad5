"""The encoding of a whole key. `key_kernel.pyx` replaces it in a compiled install, and writes into one buffer.

Checked by: tests/app/database/store/test_key_kernel.py
"""

from typing import Final

from ropewalk.app.database.store.keys import ENCODERS

_encode_integer: Final = ENCODERS[int]


def encode_values(values: tuple[object, ...]) -> bytes:
    """Return the concatenated encodings of a key's values. Raises InvalidKey."""
    encoded = b""
    for each in values:
        encoded += _encode_integer(each) if type(each) is int else ENCODERS[type(each)](each)
    return encoded
