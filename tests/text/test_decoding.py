"""Text is read by its byte-order mark, or in the named encoding, or as UTF-8. No encoding is guessed."""

import pytest

from ropewalk.text import UnreadableText, decode, decode_blocks, split_lines

TEXT = "town\r\nŁódź\rOslo\u2028\n\nBergen"


def lines(content: bytes, encoding: str | None = None, *, size: int = 1) -> list[str]:
    blocks = (content[at : at + size] for at in range(0, len(content), size))
    return list(split_lines(decode_blocks(blocks, encoding, option="--encoding ")))


@pytest.mark.parametrize("size", [1, 2, 7, 99])
@pytest.mark.parametrize(
    ("saved", "named"), [("utf-8", None), ("utf-8-sig", "cp1250"), ("utf-16", None), ("utf-16-be", "utf-16-be")]
)
def test_lines_are_the_same_in_any_blocks_and_without_padding(saved: str, named: str | None, size: int) -> None:
    found = lines(f"{TEXT}\x1a".encode(saved), named, size=size)
    assert found == ["town\r\n", "Łódź\r", "Oslo\u2028\n", "\n", "Bergen"]


@pytest.mark.parametrize(
    ("text", "saved", "named"), [("Łódź", "cp1250", "windows-1250"), ("5 €", "cp1252", "latin-1")]
)
def test_the_named_encoding_is_used(text: str, saved: str, named: str) -> None:
    assert decode(f"{text}\r\n\x1a".encode(saved), named) == text


@pytest.mark.parametrize("size", [4, 99])
@pytest.mark.parametrize(
    ("content", "named", "cause"),
    [
        ("a\nb\nŁódź".encode("cp1250"), None, "0xa3 on line 3 is not UTF-8.* --encoding"),
        ("a\né".encode()[:-1], None, "line 2"),
        (b"a\n\x81", "cp1252", "line 2 is not CP1252"),
        ("a,b".encode("utf-16-le"), None, "--encoding utf-16-le"),
        (b"PK\x03\x04", None, "workbook"),
        (b"a", "punycode", "unknown"),
        (b"a", "zlib", "unknown"),
    ],
)
def test_other_bytes_are_refused_with_the_cause(content: bytes, named: str | None, cause: str, size: int) -> None:
    with pytest.raises(UnreadableText, match=cause):
        lines(content, named, size=size)
