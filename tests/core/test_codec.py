"""Records as bytes: what is read is what was written, or an error that says where."""

from pathlib import Path
from typing import Annotated

import msgspec
import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from ropewalk.core import codec, columns
from ropewalk.core.chain import Head, Position
from ropewalk.core.codec import (
    HEADER_BYTES,
    Checksum,
    Kind,
    Record,
    bytes_of,
    checksum,
    decode_record,
    decode_value,
    encode_record,
    encode_value,
)
from ropewalk.core.machine import NO_ID, Request
from ropewalk.core.mailbox import Delivery, Envelope
from ropewalk.core.trace_context import Traced
from ropewalk.errors import Damaged

ids = st.binary(min_size=16, max_size=16)
some_traces = st.lists(st.builds(Traced, st.integers(1, 9), st.integers(1, 9), ids), min_size=1, max_size=3)
traces = st.just(()) | some_traces
letters = st.lists(st.builds(Envelope, st.binary(max_size=9)), max_size=3)
logs = st.sampled_from(["a/0", "b/0"])
deliveries = (
    st.builds(Delivery, logs, logs, st.integers(1, 9), letters)
    | st.builds(Delivery, logs, logs, st.integers(1, 9), letters, st.just([]), st.just(0), some_traces)
    | st.builds(Delivery, logs, logs, st.just(1), letters, st.just([2, 3, 5]), st.just(7), traces)
)
records = st.builds(
    Record,
    kind=st.sampled_from(Kind),
    machine_version=st.integers(0, 3),
    term=st.integers(0, 2**64 - 1),
    time_ns=st.integers(0, 2**64 - 1),
    follows=st.builds(Head, st.integers(0, 2**64 - 1).map(Position), ids),
    writer=ids,
    requests=st.lists(st.builds(Request, ids, st.binary(max_size=40)), max_size=4),
    notes=st.just(()) | st.lists(deliveries, min_size=1, max_size=3),
    traces=traces,
)
RECORD = Record(Kind.BATCH, 1, 2, 3, Head(Position(4), b"f" * 16), b"w" * 16, [Request(b"r" * 16, b"command")])


@given(records)
def test_a_record_is_read_back(record: Record) -> None:
    payload, digest = encode_record(record)
    stored = decode_record(Position(9), payload, machine_version_max=3)
    assert stored.record == record
    assert stored.link == (9, digest, record.follows)


@given(st.integers(0, 8 * len(encode_record(RECORD)[0]) - 1))
def test_every_changed_bit_is_found(bit: int) -> None:
    payload = bytearray(encode_record(RECORD)[0])
    payload[bit // 8] ^= 1 << bit % 8
    with pytest.raises(Damaged, match="record at position 9"):
        decode_record(Position(9), bytes(payload), machine_version_max=3)


@given(st.integers(0, len(encode_record(RECORD)[0]) - 1))
def test_a_record_that_was_cut_off_is_found(length: int) -> None:
    with pytest.raises(Damaged, match="record at position 9"):
        decode_record(Position(9), encode_record(RECORD)[0][:length], machine_version_max=3)


def test_a_newer_version_is_refused_with_what_to_do() -> None:
    payload, _ = encode_record(msgspec.structs.replace(RECORD, machine_version=4))
    with pytest.raises(Damaged, match=r"machine version 4.*Start the newer program"):
        decode_record(Position(9), payload, machine_version_max=3)


def test_an_unknown_kind_or_format_is_refused_and_not_guessed() -> None:
    payload, _ = encode_record(RECORD)
    for place, what in ((4, "format 77"), (5, "kind 77")):
        changed = bytearray(payload)
        changed[place] = 77
        fields = HEADER_BYTES - 16
        changed[fields:HEADER_BYTES] = checksum(bytes(changed[:fields]), bytes(changed[HEADER_BYTES:]))
        with pytest.raises(Damaged, match=what):
            decode_record(Position(9), bytes(changed), machine_version_max=3)


@given(st.dictionaries(st.text(max_size=4), st.integers(-(2**63), 2**63), max_size=6))
def test_equal_values_have_equal_bytes(value: dict[str, int]) -> None:
    backwards = dict(reversed(value.items()))
    assert encode_value(value) == encode_value(backwards)


@given(st.lists(st.binary(max_size=20)))
def test_a_checksum_in_pieces_is_that_of_the_whole(pieces: list[bytes]) -> None:
    state = Checksum()
    for piece in pieces:
        state.update(piece)
    assert state.digest() == checksum(*pieces) == checksum(b"".join(pieces))


@pytest.mark.parametrize("kind", [int | str, list[int], Annotated[int, msgspec.Meta(ge=0)], Annotated[int, []]])
def test_a_value_is_read_as_any_type_that_msgspec_reads(kind: object) -> None:
    value = [1] if kind == list[int] else 1
    assert [decode_value(encode_value(value), kind) for _ in range(2)] == [value, value]
    with pytest.raises(msgspec.ValidationError):
        decode_value(encode_value(None), kind)


def test_what_msgspec_does_not_know_is_a_type_error() -> None:
    with pytest.raises(TypeError):
        decode_value(encode_value(1), int | str | complex | bytes | list | tuple)


TABLE = b"c" + np.stack([np.arange(900), np.arange(900) % 7, np.zeros(900)], axis=1).astype("<u8").tobytes()


def test_long_commands_that_end_with_rows_take_less_room() -> None:
    record = msgspec.structs.replace(RECORD, requests=[*RECORD.requests, Request(b"q" * 16, TABLE)])
    payload, digest = encode_record(record, row_bytes=24)
    assert len(payload) < len(TABLE) / 10
    stored = decode_record(Position(9), payload, machine_version_max=3)
    assert (stored.record, stored.link.checksum) == (record, digest)
    assert bytes_of(stored, payload) > len(TABLE)


@given(
    st.lists(
        st.tuples(st.sampled_from([NO_ID, b"r" * 16]), st.sampled_from([b"", b"c", b"d"]), st.integers(0, 40)),
        max_size=12,
    )
)
def test_requests_with_rows_come_back_in_their_order(asked: list[tuple[bytes, bytes, int]]) -> None:
    requests = [
        Request(request_id, begin + np.arange(3 * rows).astype("<u8").tobytes()) for request_id, begin, rows in asked
    ]
    record = msgspec.structs.replace(RECORD, requests=requests)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(codec, "_PACKED_FROM_BYTES", 48)
        payload, _ = encode_record(record, row_bytes=24)
    assert decode_record(Position(9), payload, machine_version_max=3).record == record


def test_many_commands_of_one_row_are_packed_together() -> None:
    requests = [Request(NO_ID, b"c" + TABLE[at : at + 24]) for at in range(1, len(TABLE), 24)]
    record = msgspec.structs.replace(RECORD, requests=requests)
    payload, _ = encode_record(record, row_bytes=24)
    assert len(payload) < len(TABLE) / 10
    assert decode_record(Position(9), payload, machine_version_max=3).record == record


def test_a_record_without_rows_is_written_as_before() -> None:
    noise = Request(b"q" * 16, np.random.default_rng(1).bytes(9_000))
    for record in (RECORD, msgspec.structs.replace(RECORD, requests=[noise])):
        payload, _ = encode_record(record)
        assert encode_record(record, row_bytes=24)[0] == payload
        assert bytes_of(decode_record(Position(9), payload, machine_version_max=3), payload) == len(payload)


def test_packed_rows_that_cannot_be_unpacked_are_damaged(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(columns, "pack", lambda command, row_bytes: command[: row_bytes * 9])
    record = msgspec.structs.replace(RECORD, requests=[Request(b"q" * 16, TABLE)])
    payload, _ = encode_record(record, row_bytes=24)
    with pytest.raises(Damaged, match=r"position 9 has a correct checksum, but its body can't be read"):
        decode_record(Position(9), payload, machine_version_max=3)


def test_packed_records_of_the_first_release_that_wrote_them_are_read() -> None:
    payload = bytes.fromhex((Path(__file__).parent / "stored" / "packed.txt").read_text())
    stored = decode_record(Position(9), payload, machine_version_max=3)
    singles = [Request(NO_ID, b"c" + TABLE[at : at + 24]) for at in range(1, len(TABLE), 24)]
    assert stored.record.requests == [*RECORD.requests, Request(b"q" * 16, TABLE), *singles]
