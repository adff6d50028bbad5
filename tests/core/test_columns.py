"""Rows by columns: whatever a command is, it comes back; and rows like those of a ledger take little room."""

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st
from hypothesis.extra.numpy import arrays

from ropewalk.core.columns import pack, unpack

WORDS = 4
ROW_BYTES = 8 * WORDS
CHOSEN = (0, 1, 255, 256, 65_535, 65_536, 2**32 - 1, 2**32, 2**63, 2**64 - 2, 2**64 - 1)
tables = arrays("<u8", st.tuples(st.integers(2, 9), st.just(WORDS)), elements=st.sampled_from(CHOSEN))


def rows_of(count: int, *columns: object) -> bytes:
    table = np.zeros((count, WORDS), "<u8")
    for word, column in enumerate(columns):
        table[:, word] = column
    return table.tobytes()


@given(tables, st.binary(max_size=ROW_BYTES - 1))
def test_rows_of_any_values_come_back(table: np.ndarray, prefix: bytes) -> None:
    command = prefix + table.tobytes()
    packed = pack(command, row_bytes=ROW_BYTES)
    assert packed is None or unpack(packed) == command


@given(st.binary(max_size=5 * ROW_BYTES))
def test_what_has_no_rows_comes_back_too(command: bytes) -> None:
    packed = pack(command, row_bytes=ROW_BYTES)
    assert packed is None or unpack(packed) == command


@pytest.mark.parametrize("first", [0, 7, 2**64 - 50])
def test_numbers_that_rise_evenly_take_no_room(first: int) -> None:
    rising = np.arange(1_000, dtype="<u8") * 3 + np.array([first], "<u8")
    command = b"c" + rows_of(1_000, rising, 5)
    packed = pack(command, row_bytes=ROW_BYTES)
    assert packed is not None
    assert unpack(packed) == command
    assert len(packed) < 100


@pytest.mark.parametrize(("most", "width"), [(255, 1), (256, 2), (65_535, 2), (65_536, 4), (2**32, 8)])
def test_a_column_takes_as_many_bytes_as_its_values_need(most: int, width: int) -> None:
    values = np.zeros(1_000, "<u8")
    values[::3] = most
    command = rows_of(1_000, values + np.uint64(2**40))
    packed = pack(command, row_bytes=ROW_BYTES)
    assert packed is not None
    assert unpack(packed) == command
    assert 1_000 * width < len(packed) < 1_000 * width + 100


def test_what_would_not_become_much_shorter_is_left_alone() -> None:
    assert pack(np.random.default_rng(1).bytes(100 * ROW_BYTES), row_bytes=ROW_BYTES) is None


def test_packed_rows_that_were_changed_are_refused() -> None:
    packed = pack(rows_of(1_000, np.arange(1_000) % 7), row_bytes=ROW_BYTES)
    assert packed is not None
    widths_at = 8 + 2 * ROW_BYTES
    for changed in (b"", packed[:5], packed[:40], packed[:-1], packed + b"0", b"\xff" * 4 + packed[4:]):
        with pytest.raises(ValueError, match=r"packed rows|buffer"):
            unpack(changed)
    three = packed[:widths_at] + b"\3" + packed[widths_at + 1 :] + bytes(2_000)
    with pytest.raises(ValueError, match="not what was written"):
        unpack(three)
    endless = b"\xff" * 4 + packed[4:widths_at] + bytes(WORDS)
    with pytest.raises(ValueError, match="not what was written"):
        unpack(endless)


@pytest.mark.parametrize("row_bytes", [12, 4_096, 80_000])
def test_rows_that_have_no_shorter_form_are_left_alone(row_bytes: int) -> None:
    assert pack(bytes(2 * row_bytes + row_bytes // 2), row_bytes=row_bytes) is None
