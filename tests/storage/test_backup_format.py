"""The frames of a backup: what is read is what was written, or it is said where not."""

import bz2
import gzip
import lzma
from collections.abc import Iterator, Sequence

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from ropewalk.core.chain import Position
from ropewalk.core.consistent_cut import Reached
from ropewalk.core.mailbox import MailCounts
from ropewalk.errors import Damaged, Rejected, RopewalkError
from ropewalk.storage.transfer.backup_format import (
    FORMAT,
    MAGIC,
    Broken,
    Content,
    End,
    Frame,
    FrameWriter,
    Head,
    Part,
    PartitionAt,
    Piece,
    Records,
    read_frames,
)

AT = PartitionAt("bank", 0, 1, Position(3), Reached(Position(5), MailCounts({}, {}, {}), b"results"))
HEAD = Head(FORMAT, "0.1.0", 1, "bank", {"bank/0": AT})
FRAMES = [HEAD, Part("bank/0"), Records([b"four", b"five"]), Content("", 5), Piece(b"state"), End()]


def written(frames: Sequence[Frame] = FRAMES) -> bytes:
    writer = FrameWriter()
    return b"".join([writer.encode(frame) for frame in frames])


def read(content: bytes, *, size: int = 1_000) -> list[Frame]:
    def pieces() -> Iterator[bytes]:
        for start in range(0, len(content), size):
            yield content[start : start + size]

    return list(read_frames(pieces(), where="FILE"))


@given(st.integers(1, 600))
def test_it_is_read_in_pieces_of_any_size(size: int) -> None:
    assert read(written(), size=size) == FRAMES


def test_wherever_it_is_cut_off_the_place_is_said() -> None:
    whole = written()
    for end in range(len(MAGIC), len(whole)):
        with pytest.raises(Damaged, match=f"FILE is cut off: it ends at byte {end:,}, "):
            read(whole[:end])


@given(st.data())
def test_every_changed_bit_is_noticed(data: st.DataObject) -> None:
    content = bytearray(written())
    content[data.draw(st.integers(0, len(content) - 1))] ^= 1 << data.draw(st.integers(0, 7))
    with pytest.raises(RopewalkError, match=r"^FILE "):
        read(bytes(content))


def test_a_frame_that_is_missing_or_in_another_place_is_noticed() -> None:
    writer = FrameWriter()
    encoded = [writer.encode(frame) for frame in FRAMES]
    with pytest.raises(Damaged, match="FILE is damaged between bytes"):
        read(b"".join([*encoded[:2], *encoded[3:]]))
    with pytest.raises(Damaged, match="FILE is damaged between bytes"):
        read(b"".join([*encoded[:2], encoded[3], encoded[2], *encoded[4:]]))


def test_why_a_backup_broke_off_is_said() -> None:
    with pytest.raises(Damaged, match="FILE is incomplete: the disk is gone"):
        read(written([*FRAMES[:3], Broken("the disk is gone")]))


def test_what_is_behind_the_end_is_noticed() -> None:
    whole = written()
    with pytest.raises(Damaged, match=f"FILE has extra data after its end, at byte {len(whole):,}"):
        read(whole + b"x")


@pytest.mark.parametrize("content", [b"", b"ropewalk", b"PK\3\4 and so on and so forth"])
def test_another_file_is_refused(content: bytes) -> None:
    with pytest.raises(Rejected, match="FILE is not a Ropewalk backup"):
        read(content)


@pytest.mark.parametrize("compress", [gzip.compress, bz2.compress, lzma.compress])
def test_a_compressed_file_is_refused_with_a_hint(compress) -> None:
    with pytest.raises(Rejected, match="decompress it first"):
        read(compress(b"ropewalk backup\n"))


def test_a_backup_of_a_newer_release_is_refused() -> None:
    with pytest.raises(Rejected, match=r"FILE has format 3, but this release reads up to 2\. Use a newer release"):
        read(written([msgspec.structs.replace(HEAD, format=3), *FRAMES[1:]]))


def test_a_backup_without_a_head_is_refused() -> None:
    with pytest.raises(Rejected, match="FILE has format None"):
        read(written([End()]))
