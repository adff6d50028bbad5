"""The limit on a command's nesting is exact, and refuses no command for its width."""

import msgspec
import pytest

from ropewalk.core.limits import COMMAND_NESTING_MAX
from ropewalk.core.round_trip import check_nesting


class Place(msgspec.Struct, frozen=True):
    row: int


@pytest.mark.parametrize("level", [b"\x91", b"\x81\xa1a", b"\xdc\x00\x01"], ids=["list", "map", "long list"])
def test_one_level_too_many_is_refused(level: bytes) -> None:
    check_nesting(level * COMMAND_NESTING_MAX + b"\xcc\x91")
    with pytest.raises(ValueError, match="deeper than the limit of 900"):
        check_nesting(level * (COMMAND_NESTING_MAX + 1) + b"\x01")


def test_a_wide_command_is_accepted() -> None:
    places = [Place(row) for row in range(5_000)]
    for command in (places, dict.fromkeys(places, 1), b"\x91" * 5_000):
        check_nesting(msgspec.msgpack.encode(command))
