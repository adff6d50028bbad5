"""Bytes as text: by their byte-order mark, else in the encoding that someone has named, else as UTF-8.

Promise:    no encoding is guessed, and no byte is replaced. Other bytes are refused with their line.
Checked by: tests/text/test_decoding.py
"""

import codecs
import io
import re
from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Final

import webencodings

_PADDING: Final = "\x00\x1a"
"""The characters that old programs leave at the end of a file."""

_WORKBOOKS: Final = (b"PK\x03\x04", b"\xd0\xcf\x11\xe0")
_NOT_CHARSETS: Final = ("idna", "punycode", "unicode-escape", "raw-unicode-escape")
_XML_DECLARATION: Final = re.compile(rb"""\s*<\?xml\s[^>]*encoding\s*=\s*["'](?!(?i:utf))([\w.-]{1,40})["']""")


class UnreadableText(ValueError):
    """Bytes are not text in their encoding, or that is unknown. `line` is 0 if no line is at fault."""

    def __init__(self, message: str, line: int = 0) -> None:
        super().__init__(message)
        self.line = line


def decode(content: bytes, encoding: str | None = None, *, option: str = "") -> str:
    """Return a text without its trailing white space and padding. Raises UnreadableText, which names `option`."""
    return "".join(decode_blocks([content], encoding, option=option)).rstrip(f"{_PADDING} \t\r\n")


def decode_blocks(blocks: Iterable[bytes], encoding: str | None = None, *, option: str = "") -> Iterator[str]:
    """Yield the text of each block. Raises UnreadableText, which names the `option` that gives an encoding."""
    decoder, line = webencodings.IncrementalDecoder(_codec_named(encoding or "utf-8"), errors="strict"), 1

    def advice(example: str) -> str:
        return "Save it as UTF-8" + (f", or name its encoding, as in {option}{example}." if option else ".")

    for number, block in enumerate(chain(filter(None, blocks), [b""])):
        if not number and block.startswith(_WORKBOOKS):
            raise UnreadableText("This is a workbook or an archive. Save the sheet as CSV.")
        try:
            text = decoder.decode(block, final=not block)
        except UnicodeDecodeError as error:
            line += error.object[: error.start].decode(decoder.encoding.codec_info.name, "replace").count("\n")
            fault = (
                f"The byte 0x{error.object[error.start]:02x} on line {line} is not {decoder.encoding.name.upper()}"
            )
            raise UnreadableText(f"{fault}. {advice('cp1252')}", line) from None
        except UnicodeError as error:
            raise UnreadableText(f"This is not {encoding}: {error}. {advice('utf-16-le')}", line) from None
        if not number and "\0" in text[:2]:
            raise UnreadableText(f"Line 1 has NUL bytes, as UTF-16 does. {advice('utf-16-le')}", 1)
        line += text.count("\n")
        yield text


def split_lines(texts: Iterable[str], *, chars_max: float = float("inf")) -> Iterator[str]:
    """Yield the lines of a text in pieces, with their ends. Raises UnreadableText for a very long one."""
    rest, size = list[str](), 0
    for text in texts:
        # The second character of a line's end may be in the next piece.
        if end := text.rfind("\n") + 1 or text.rfind("\r", 0, -1) + 1:
            # Not `str.splitlines`, which also splits at characters that cells may have.
            yield from io.StringIO("".join([*rest, text[:end]]), newline="")
            rest, size = [], 0
        rest.append(text[end:])
        if (size := size + len(text) - end) > chars_max:
            raise UnreadableText(f"A line has more than {chars_max} characters. Save the file as CSV.")
    yield from io.StringIO("".join(rest).rstrip(_PADDING), newline="")


def xml_encoding(beginning: bytes) -> str | None:
    """Return the encoding that an XML document declares. Those of Unicode are left to the byte-order mark."""
    declared = _XML_DECLARATION.match(beginning)
    return declared[1].decode() if declared else None


def _codec_named(name: str) -> webencodings.Encoding:
    try:
        "a".encode(name)
        codec = codecs.lookup(name)
    except LookupError, ValueError:
        codec = None
    if codec is None or codec.name in _NOT_CHARSETS:
        raise UnreadableText(f"The encoding {name[:40]!r} is unknown. Use a name such as utf-8, cp1251 or shift_jis.")
    # Windows labels its own superset as ISO-8859-1, so browsers read it as that too.
    return webencodings.Encoding(name, codecs.lookup("cp1252") if codec.name == "iso8859-1" else codec)
