"""Compiled arithmetic on 128-bit integers as pairs of 64-bit words, and the index key of an id.

A key is the id with its bits spread by three rounds of a Feistel network, which is a bijection: two ids have the same
key if and only if they are equal, and whatever order ids arrive in, the high words of their keys are uniform. So the
high word serves as a hash, and tables sorted by it have no crowded places.

Not given:  resistance to someone who picks ids to collide on purpose; it would cost speed, never correctness.
Checked by: tests/systems/payments/ledger/test_uint128.py
"""

from typing import Any

import numpy as np

from ropewalk.systems.payments.jit import inlined

type Word = Any
"""An unsigned 64-bit integer in compiled code, which Numba's own type inference checks."""

type Index = Any
"""A signed 64-bit integer in compiled code."""

type Array = Any
"""An array in compiled code."""

type Row = Any
"""One row of a structured array in compiled code, its fields read and written by name: `row["flags"]`."""

U0 = np.uint64(0)
U1 = np.uint64(1)
U2 = np.uint64(2)

# Made once: in plain Python, making a NumPy scalar takes longer than calculating with it.
_GAMMA = np.uint64(0x9E3779B97F4A7C15)
_FACTOR_1 = np.uint64(0xBF58476D1CE4E5B9)
_FACTOR_2 = np.uint64(0x94D049BB133111EB)
_U27, _U30, _U31 = np.uint64(27), np.uint64(30), np.uint64(31)


@inlined
def add(a_low: Word, a_high: Word, b_low: Word, b_high: Word) -> tuple[Word, Word, bool]:
    """Add two 128-bit integers. Return the low and high words of the sum, and whether it overflowed."""
    low = a_low + b_low
    carry = U1 if low < a_low else U0
    high = a_high + b_high
    overflowed = high < a_high
    total = high + carry
    return low, total, overflowed or total < high


@inlined
def subtract(a_low: Word, a_high: Word, b_low: Word, b_high: Word) -> tuple[Word, Word]:
    """Return a - b, where a is at least b."""
    borrow = U1 if a_low < b_low else U0
    return a_low - b_low, a_high - b_high - borrow


@inlined
def less(a_low: Word, a_high: Word, b_low: Word, b_high: Word) -> bool:
    """Return whether the 128-bit integer a is less than b."""
    return bool(a_high < b_high or (a_high == b_high and a_low < b_low))


@inlined
def spread(low: Word, high: Word) -> tuple[Word, Word]:
    """Hash an id bijectively to its index key, as low and high words."""
    high = high ^ _mixed(low)
    low = low ^ _mixed(high)
    high = high ^ _mixed(low)
    return low, high


@inlined
def _mixed(word: Word) -> Word:
    """Apply splitmix64's output function (Steele, Lea, Flood 2014)."""
    word = word + _GAMMA
    word = (word ^ (word >> _U30)) * _FACTOR_1
    word = (word ^ (word >> _U27)) * _FACTOR_2
    return word ^ (word >> _U31)
