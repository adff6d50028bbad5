"""Checks that an encoded command or value can be decoded again."""

import gc
from typing import Final

import msgspec

from ropewalk.core.limits import COMMAND_NESTING_MAX

UNREADABLE: Final = (ValueError, RecursionError)
"""Errors of decoding with msgspec: its own, invalid UTF-8, and too deep nesting."""

UNWRITABLE: Final = (*UNREADABLE, TypeError, OverflowError, AttributeError)
"""Decoding errors plus those of encoding: unknown types, integers beyond 64 bits, and non-string keys."""

FLAT_BYTES: Final = 256
"""The size below which a command or value can't be nested too deeply, so its depth is not checked."""

LEVELS_LEFT: Final = b"\x91" * 64
"""A prefix of 64 nested lists, used to test that a value leaves headroom in nesting depth.

The depth that msgspec can decode depends on the call stack. Written values must decode with this prefix.
"""

ANYTHING: Final = msgspec.msgpack.Decoder(msgspec.Raw)

_PLAIN: Final = msgspec.msgpack.Decoder()

_OPENS_NOTHING: Final = bytes((*range(0x80), *range(0xA0, 0xDC), *range(0xE0, 0x100)))
"""The bytes that can't begin an array or a map of MessagePack."""


def check_nesting(command: bytes) -> None:
    """Raise one of `UNREADABLE` if an encoded command has more than `COMMAND_NESTING_MAX` levels.

    msgspec goes as deep as the thread's stack allows. So what it decodes here may fail where the command is applied.
    """
    if len(command) <= COMMAND_NESTING_MAX or len(command.translate(None, _OPENS_NOTHING)) <= COMMAND_NESTING_MAX:
        return
    try:
        level = [_PLAIN.decode(command)]
    except TypeError, ValueError:
        # Only its own type can decode it, such as a map whose keys are structs.
        return
    for _ in range(COMMAND_NESTING_MAX):
        # The items of all containers of a level, without a loop in Python.
        if not (level := gc.get_referents(*level)):
            return
    if any(isinstance(each, list | tuple | dict) for each in level):
        raise ValueError(f"It is nested deeper than the limit of {COMMAND_NESTING_MAX} levels.")
