"""The key kernel that runs agrees with the encoders of single values."""

from datetime import date
from decimal import Decimal
from http import HTTPMethod, HTTPStatus
from random import Random

import pytest

from ropewalk.app.database.store.key_kernel import encode_values
from ropewalk.app.database.store.keys import InvalidKey, encode_key

EDGES = [*(10**power for power in range(22)), 2**31, 2**32, 2**63, 2**64, 10_203_000]
VALUES = [
    *(sign * (edge + step) for edge in EDGES for step in (-1, 0, 1) for sign in (1, -1)),
    *("", "a", "\0", "a\0b", "\x7f", "é", "€", "😀", *("x" * size for size in range(220, 260))),
    *(None, True, 1.5, Decimal(7), b"\0", date(2027, 1, 1), (1, "a"), HTTPMethod.GET, HTTPStatus.OK),
]


def test_a_key_is_the_concatenation_of_its_encoded_values():
    random = Random(1)
    keys = [tuple(random.choices(VALUES, k=count % 7)) for count in range(3_000)]
    for key in keys + [(each,) * count for each in VALUES for count in (1, 40)]:
        assert encode_values(key) == b"".join(map(encode_key, key)), key


@pytest.mark.parametrize("value", [float("nan"), object(), {1}])
def test_a_value_without_an_order_is_invalid(value):
    with pytest.raises(InvalidKey):
        encode_values((1, value, "a"))
