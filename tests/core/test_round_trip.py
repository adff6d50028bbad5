"""The limits on nesting are exact, and refuse nothing for its width."""

from typing import Any

import msgspec
import pytest

from ropewalk.core.limits import COMMAND_NESTING_MAX, VALUE_NESTING_MAX
from ropewalk.core.round_trip import check_nesting, check_value_nesting


class Place(msgspec.Struct, frozen=True):
    row: int


class Link(msgspec.Struct):
    a: Link | None


@pytest.mark.parametrize("level", [b"\x91", b"\x81\xa1a", b"\xdc\x00\x01"], ids=["list", "map", "long list"])
def test_one_level_too_many_is_refused(level: bytes) -> None:
    check_nesting(level * COMMAND_NESTING_MAX + b"\xcc\x91")
    with pytest.raises(ValueError, match="deeper than the limit of 900"):
        check_nesting(level * (COMMAND_NESTING_MAX + 1) + b"\x01")


def test_a_wide_command_is_accepted() -> None:
    places = [Place(row) for row in range(5_000)]
    for command in (places, dict.fromkeys(places, 1), b"\x91" * 5_000):
        check_nesting(msgspec.msgpack.encode(command))


@pytest.mark.parametrize("type_", [object, Any, dict[str, Any], Link, Link | None])
def test_a_value_with_one_level_too_many_is_refused(type_: object) -> None:
    decoder, value = msgspec.msgpack.Decoder(type_), b"\x81\xa1a" * VALUE_NESTING_MAX + b"\xc0"
    check_value_nesting(value, decoder)
    decoder.decode(value)
    with pytest.raises(ValueError, match="deeper than the limit of 10,000"):
        check_value_nesting(b"\x81\xa1a" + value, decoder)


def test_a_value_whose_type_bounds_its_depth_is_not_read() -> None:
    check_value_nesting(b"\x91" * 2 * VALUE_NESTING_MAX, msgspec.msgpack.Decoder(tuple[Place, list[Place]]))
