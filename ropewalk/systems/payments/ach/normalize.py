"""Normalization of ACH files that editors, spreadsheets, Windows or mail have altered.

    the bytes ─► byte-order mark, UTF-16 ─► line ends, blank lines ─► one record per line ─► accents in names ─► plain

A file of plain ASCII lines is only scanned, and left unchanged. Every change is reported as a warning. Anything
uncertain is left for validation to report: an accented letter loses its accent in a name, and is refused in an
account number. `plain` takes a whole file, and `RecordStream` takes it block by block.

Promise:    the amount, the account and every other numeric field are read exactly as written, or the file is refused.
Checked by: tests/systems/payments/ach/test_normalize.py, test_incremental_reader.py
"""

import codecs
import re
import unicodedata
from collections.abc import Callable, Iterator
from typing import Final

import numpy as np

from ropewalk.systems.payments.ach import columns
from ropewalk.systems.payments.ach.codes import CLASS_CODES, ENTRY_CLASSES, UNKNOWN_CLASS
from ropewalk.systems.payments.ach.columns import Cells
from ropewalk.systems.payments.ach.layouts import BATCH_HEADER, FILE_HEADER, RECORD_LENGTH, Field, Layout
from ropewalk.systems.payments.ach.limits import PROBLEMS_MAX
from ropewalk.systems.payments.ach.lines import is_plain, split, split_irregular
from ropewalk.systems.payments.ach.problems import Code, Problem, Problems, Where, report
from ropewalk.systems.payments.ach.records import COR_CLASS, IAT_CLASS, layout_at
from ropewalk.systems.payments.rule_versions import ENDS_AND_CASES_VARY
from ropewalk.text import normalize

_WIDE: Final = (
    (b"\xff\xfe", "utf-16"),
    (b"\xfe\xff", "utf-16"),
    (b"1\x000\x001\x00", "utf-16-le"),
    (b"\x001\x000\x001", "utf-16-be"),
)
"""The possible first bytes of a UTF-16 file, with or without a byte-order mark."""

_MARK: Final = b"\xef\xbb\xbf"
_FILLER: Final = "\x1f"
"""A placeholder after a multi-byte letter in a line that was padded by bytes, so that its columns stay aligned."""

_UNKNOWN: Final = "\x7f"
"""A placeholder for a character that does not fit into one byte. It is invalid in every field."""

_HARD_BLANK: Final = "\u00a0"
"""The no-break space, which replaces some blanks in text copied from a web page or an email."""

_BLANK_LINE: Final = re.compile(rb"(?:^|\n)[ \t\r]*\n")
_EMPTY_LINE: Final = re.compile(rb"(?:^|\n)[ \t\r\x1a]*\n")
"""Any line that is removed along with blank ones. A block can't know whether another block has those."""

_ANY_LINE_END: Final = re.compile(rb"\r*\n|\r")
_LINE_END: Final = re.compile(rb"\r+\n|\r")
_EMPTY: Final = b" \t\r\n\x1a"

_FORMATS: Final = (
    (b"\x1f\x8b", "a gzip file: unpack it"),
    (b"PK\x03\x04", "a zip file or a workbook: unpack it, or export it as an ACH file"),
    (b"%PDF", "a PDF: ask for the ACH file itself"),
    ("101".encode("cp037"), "in EBCDIC: convert it to ASCII"),
    (b"<", "a web page or XML: it may be an error page of the site that it comes from"),
    (b'"101', "in quotation marks, as spreadsheets write lines: save it without them"),
)
"""The first bytes of formats that people mistake for ACH files, each with a description and advice."""

_END_MARKS: Final = b"\x00\x0c"
"""The trailing bytes that mainframes and print programs add."""

_PROSE: Final = ("name", "description", "location", "city", "address", "information", "discretionary")
"""Substrings that identify free-text fields by name. No program acts on these fields."""

_PLAIN_LETTERS: Final = str.maketrans(
    "ßØøŁłĐđÆæŒœÞþÐð\u2018\u2019\u201a\u201c\u201d\u201e\u2013\u2014", "sOoLlDdAaOoTtDd'''\"\"\"--"
)
"""ASCII replacements for typographic punctuation and for letters that Unicode can't decompose."""


def plain(content: bytes, problems: Problems) -> bytes:
    """Normalize a file to one record per line, and to ASCII where its meaning is certain."""
    if is_plain(content):
        return content
    content = _narrow(content, problems)
    if problems.rules >= ENDS_AND_CASES_VARY:
        content = _without_end_marks(content, problems)
    body = content.rstrip(_EMPTY)
    content = _with_line_ends(content, body, problems)
    content = _without_blank_lines(content, problems)
    if _begins_with_several(content) and not _is_stream(content):
        content = _one_a_line(content, problems)
    return content if content.isascii() else b"\n".join(_spelled(content, problems))


class RecordStream:
    """A converter from the blocks of a file to the records that `plain`, `lines.split` and `upper_codes` give."""

    def __init__(self, problems: Problems) -> None:
        self._problems = problems
        self._has_begun = False
        self._decoder: codecs.IncrementalDecoder | None = None
        self._pending = b""
        """The end of the text so far, from its last record on, which may be incomplete."""
        self._lines = 0
        self._has_long_lines = False
        """Whether the first line has several records. Only then may the others."""
        self._batch_header = b""
        """The latest batch header. Its class decides which columns of an entry are names."""
        self._blank_lines = self._first_blank_line = 0

    def feed(self, block: bytes) -> Cells:
        """Take the next block, and return the records that are now complete."""
        is_first, self._has_begun = not self._has_begun, True
        if is_first and (encoding := _wide_encoding(block, self._problems)):
            self._decoder = codecs.getincrementaldecoder(encoding)("replace")
        if self._decoder is not None:
            block = self._decoder.decode(block).encode()
        text = block.removeprefix(_MARK) if is_first else self._pending + block
        end = self._complete_length(text)
        self._pending = text[end:]
        if not end:
            return np.empty((0, RECORD_LENGTH), np.uint8)
        return self._records(text[:end], Problems(self._problems.rules))

    def finish(self) -> Cells:
        """Return the last records."""
        text, self._pending = self._pending, b""
        if self._decoder is not None:
            text += self._decoder.decode(b"", final=True).encode()
        found = Problems(self._problems.rules)
        rows = self._records(_without_end_marks(text, found), found)
        if self._blank_lines:
            message = _blank_lines_message(self._blank_lines)
            _odd(self._problems, Code.LINES_BLANK, message, line=self._first_blank_line)
        return rows

    def _complete_length(self, text: bytes) -> int:
        """Return the length of the whole records in a text, without its last one and the blank lines before that."""
        end = len(text.rstrip(_EMPTY + _END_MARKS))
        last_line = max(text.rfind(b"\n", 0, end), text.rfind(b"\r", 0, end)) + 1
        if before := len(text[:last_line].rstrip(_EMPTY)):
            line_end = _ANY_LINE_END.search(text, before)
            return line_end.end() if line_end else 0
        may_be_stream = self._has_long_lines or (not self._lines and end > 2 * RECORD_LENGTH)
        # With other letters, only the length of the whole line tells whether a record has 94 bytes or characters.
        if may_be_stream and end and text.isascii() and b"\n" not in text and b"\r" not in text:
            return (end - 1) // RECORD_LENGTH * RECORD_LENGTH
        return 0

    def _records(self, text: bytes, found: Problems) -> Cells:
        """Return the records of some whole lines, and report their problems at the lines of the file."""
        rows = split(text, found)[0] if is_plain(text) and not self._has_long_lines else None
        if rows is None or _has_odd_line(rows):
            rows = self._normalized(text, found)
        if len(rows):
            rows = upper_codes(rows, found)
        headers = rows[rows[:, 0] == ord("5")]
        if len(headers):
            self._batch_header = headers[-1].tobytes()
        # A file gets these two kinds of warning only once.
        for warning in found.warnings:
            if warning.code is Code.LINE_ENDS and warning not in self._problems.warnings:
                self._problems.warning(warning)
            if warning.code is Code.LINES_BLANK and not self._first_blank_line:
                self._first_blank_line = self._lines + warning.line
        found.warnings = [each for each in found.warnings if each.code not in (Code.LINE_ENDS, Code.LINES_BLANK)]
        self._problems.extend(found, lines_before=self._lines)
        self._lines += len(rows)
        return rows

    def _normalized(self, text: bytes, found: Problems) -> Cells:
        if not text.strip(_EMPTY):
            return split(text, found)[0]
        lines = _with_line_ends(text, text.rstrip(_EMPTY), found)
        text = _without_blank_lines(lines, found, _EMPTY_LINE)
        self._blank_lines += lines.count(b"\n") - text.count(b"\n")
        if not self._lines:
            self._has_long_lines = _begins_with_several(text)
        if self._has_long_lines:
            if _is_stream(text):
                return split(text, found)[0]
            text = _one_a_line(text, found)
        if not text.isascii():
            _, *spelled = _spelled(self._batch_header + b"\n" + text, found, first_line=0)
            text = b"\n".join(spelled)
        return split_irregular(np.frombuffer(text, np.uint8), b"\r\n" if b"\r" in text else b"\n", found)[0]


def _has_odd_line(rows: Cells) -> bool:
    """Return True if a line of full length may be blank, or has a control character, such as a line ending."""
    return bool(len(rows) and (rows.min() < columns.BLANK or rows[:, 0].min() == columns.BLANK))


def other_format(content: bytes) -> str:
    """Describe a file's format, with advice, if it is a known non-ACH format. Otherwise return an empty string."""
    start = content[:64].lstrip(_EMPTY)
    return next((what for beginning, what in _FORMATS if start.startswith(beginning)), "")


def beginning(content: bytes, *, records: int) -> bytes:
    """Return the start of a file, normalized by `plain`, with at least its first `records` records."""
    # Two bytes a character in UTF-16, and some for marks and line ends.
    return plain(content[: 2 * records * (RECORD_LENGTH + 4)], Problems())


def upper_codes(rows: Cells, problems: Problems) -> Cells:
    """Uppercase the codes in the header records: `ppd` becomes PPD, and `Reversal` REVERSAL."""
    if problems.rules >= ENDS_AND_CASES_VARY:
        rows = _upper_modifier(rows, problems)
    places = np.flatnonzero(rows[:, 0] == ord("5"))
    entry_class, described = BATCH_HEADER["standard_entry_class_code"], BATCH_HEADER["company_entry_description"]
    changed = rows
    for field in (entry_class, described):
        found = columns.cells(rows[places], field)
        is_small = (found >= ord("a")) & (found <= ord("z"))
        raised = np.where(is_small, found - np.uint8(32), found)
        wrong = is_small.any(axis=1)
        if field is described:
            wrong &= np.isin(columns.texts(raised), _DESCRIPTIONS)
        if not wrong.any():
            continue
        changed = changed.copy() if changed is rows else changed
        changed[places[wrong], field.start : field.stop] = raised[wrong]
        shown = columns.texts(raised[wrong])
        report(
            problems.warning,
            Code.LETTER_CASE,
            Where(BATCH_HEADER.name, field.name),
            places=places[wrong],
            message=_raised(shown),
        )
    return changed


def _upper_modifier(rows: Cells, problems: Problems) -> Cells:
    """Return the records with the file id modifier in capitals."""
    field = FILE_HEADER["file_id_modifier"]
    found = int(rows[0, field.start])
    if rows[0, 0] != ord("1") or not ord("a") <= found <= ord("z"):
        return rows
    changed = rows.copy()
    changed[0, field.start] = found - 32
    message = f"{chr(found - 32)} must be written in capitals; it was read so"
    problems.warning(Problem(1, FILE_HEADER.name, field.name, Code.LETTER_CASE, message))
    return changed


def _raised(texts: np.ndarray[tuple[int], np.dtype[np.bytes_]]) -> Callable[[int], str]:
    return lambda number: f"{texts[number].decode('latin-1')} must be written in capitals; it was read so"


_DESCRIPTIONS: Final = [
    b"REVERSAL",
    *(each.description.encode() for each in ENTRY_CLASSES.values() if each.description),
]
"""The company entry descriptions that affect how a batch is processed."""


def _odd(problems: Problems, code: Code, message: str, *, line: int = 1) -> None:
    problems.warning(Problem(line, "file", "", code, message))


def _narrow(content: bytes, problems: Problems) -> bytes:
    """Strip a byte-order mark, and convert UTF-16 to UTF-8."""
    if encoding := _wide_encoding(content, problems):
        content = content.decode(encoding, "replace").encode()
    return content.removeprefix(_MARK)


def _wide_encoding(content: bytes, problems: Problems) -> str | None:
    """Return the name of a file's encoding if it is UTF-16. Warn about that, and about a byte-order mark."""
    if content.startswith(_MARK):
        _odd(problems, Code.ENCODING, "the file begins with a byte-order mark, which was ignored: save it as ASCII")
    encoding = next((name for mark, name in _WIDE if content.startswith(mark)), None)
    if encoding is not None:
        _odd(problems, Code.ENCODING, "the file is in UTF-16 and was read as that: save it as ASCII")
    return encoding


def _without_end_marks(content: bytes, problems: Problems) -> bytes:
    """Return the file without the NUL and form feed characters that follow its last record."""
    end = len(content.rstrip(_EMPTY + _END_MARKS))
    rest = content[end:].translate(None, _END_MARKS)
    if len(rest) == len(content) - end:
        return content
    line = content.count(b"\n", 0, end) + 1
    message = "NUL or form feed characters follow the last record; they were ignored"
    problems.warning(Problem(line, "file", "", Code.LINES_BLANK_AT_END, message))
    return content[:end] + rest


def _with_line_ends(content: bytes, body: bytes, problems: Problems) -> bytes:
    """Return the file with only LF or CRLF line endings."""
    if content.count(b"\r") == content.count(b"\r\n") and b"\r\r" not in content:
        return content
    if b"\r" in body.replace(b"\r\n", b""):
        _odd(problems, Code.LINE_ENDS, "lines end with a carriage return alone, or with two; they were read as lines")
    return _LINE_END.sub(b"\n", content)


def _without_blank_lines(content: bytes, problems: Problems, first_blank: re.Pattern[bytes] = _BLANK_LINE) -> bytes:
    """Remove the blank lines before the last record, if one of them matches a pattern."""
    end = len(content.rstrip(_EMPTY))
    found = first_blank.search(content, 0, end)
    if found is None:
        return content
    lines = content[:end].split(b"\n")
    kept = [line for line in lines if line.strip(_EMPTY)]
    first = content.count(b"\n", 0, found.end() - 1) + 1
    _odd(problems, Code.LINES_BLANK, _blank_lines_message(len(lines) - len(kept)), line=first)
    return b"\n".join(kept) + content[end:]


def _blank_lines_message(count: int) -> str:
    return (
        f"blank lines stand between the records, {count:,} in all: they were ignored, and lines are counted without"
        " them"
    )


def _begins_with_several(content: bytes) -> bool:
    """Return True if the first line has more than one record."""
    width = content.find(b"\n")
    return bool(content[RECORD_LENGTH : width if width >= 0 else len(content)].strip())


def _one_a_line(content: bytes, problems: Problems) -> bytes:
    """Split lines that hold several whole records into one record per line."""
    records: list[bytes] = []
    for line in content.rstrip(_EMPTY).split(b"\n"):
        pieces = _records_of(line.rstrip(b"\r"))
        if pieces is None:
            return content
        records += pieces
    _odd(problems, Code.LINE_ENDS, "lines hold several records each; they were read one by one")
    return b"\n".join(records) + b"\n"


def _is_stream(content: bytes) -> bool:
    """Return whether the file is records without any line endings, which `lines.split` accepts as it is."""
    return b"\n" not in content and content.isascii() and len(content) % RECORD_LENGTH == 0


def _records_of(line: bytes) -> list[bytes] | None:
    """Split a line into records. Return None if it does not consist of whole ones."""
    text, is_utf8 = _read(line)
    by_character = is_utf8 and (len(text) % RECORD_LENGTH == 0 or len(line) % RECORD_LENGTH != 0)
    length = len(text) if by_character else len(line)
    if length % RECORD_LENGTH:
        # The last record may have lost its trailing blanks.
        text, line = text.ljust(length + -length % RECORD_LENGTH), line.ljust(length + -length % RECORD_LENGTH)
    starts = range(0, length, RECORD_LENGTH)
    if by_character:
        pieces = [text[start : start + RECORD_LENGTH].encode() for start in starts]
    else:
        pieces = [line[start : start + RECORD_LENGTH] for start in starts]
    return pieces if all(piece[:1] in b"156789" for piece in pieces) else None


def _read(line: bytes) -> tuple[str, bool]:
    """Decode a line as UTF-8, or else as Windows-1252. Return the text, and whether it was UTF-8."""
    try:
        return normalize("NFC", line.decode()), True
    except UnicodeDecodeError:
        return line.decode("cp1252", "replace"), False


def _spelled(content: bytes, problems: Problems, *, first_line: int = 1) -> Iterator[bytes]:
    """Yield the file's lines with accents removed from names. Other non-ASCII characters become invalid bytes."""
    entry_class, is_iat = UNKNOWN_CLASS, False
    for number, line in enumerate(content.split(b"\n"), start=first_line):
        if line[:1] == b"5":
            codes = [line[50:53].decode("latin-1").upper(), _read(line)[0][50:53].upper()]
            code = next((code for code in codes if code in CLASS_CODES), "")
            entry_class = CLASS_CODES.index(code) if code in CLASS_CODES else UNKNOWN_CLASS
            is_iat = entry_class == IAT_CLASS or (entry_class == COR_CLASS and line[4:10] == b"IATCOR")
        if line.isascii():
            yield line
            continue
        text, is_utf8 = _read(line.rstrip(b"\r"))
        if is_utf8 and len(text) != RECORD_LENGTH == len(line.rstrip(b"\r")):
            text = "".join(letter + _FILLER * (len(letter.encode()) - 1) for letter in line.rstrip(b"\r").decode())
        if _HARD_BLANK in text:
            _odd(problems, Code.ENCODING, "no-break spaces were read as blanks", line=number)
            text = text.replace(_HARD_BLANK, " ")
        layout = layout_at(text.encode("latin-1", "replace"), entry_class=entry_class, is_iat=is_iat)
        fields = [_field(text, field, layout=layout, line=number, problems=problems) for field in layout.fields]
        rest = text[RECORD_LENGTH:]
        yield ("".join(fields) + _bytes_of(rest)).encode("latin-1") + line[len(line.rstrip(b"\r")) :]


def _field(text: str, field: Field, *, layout: Layout, line: int, problems: Problems) -> str:
    """Return one field of a line, with accents removed if it is a free-text field."""
    found = text[field.start : field.stop]
    if found.isascii() and _FILLER not in found:
        return found
    if len(problems.letters) < PROBLEMS_MAX:
        strange = {field.start + place + 1: letter for place, letter in enumerate(found) if ord(letter) >= 256}
        problems.letters |= {(line, column): letter for column, letter in strange.items()}
    if not any(word in field.name for word in _PROSE):
        return _bytes_of(found)
    read = "".join(_plain_letter(letter) for letter in found)
    if read.isascii():
        message = f"{found.replace(_FILLER, '').strip()!r} was read as {read.replace(_FILLER, '').strip()!r}"
        where = f"{message}: only ASCII is allowed"
        problems.warning(Problem(line, layout.name, field.name, Code.LETTER, where))
    return _bytes_of(read.replace(_FILLER, "").ljust(len(found)))


def in_ascii(text: str) -> str:
    """Convert a text to printable ASCII for an ACH file: remove accents, and replace anything else with `?`."""
    letters = map(_plain_letter, normalize("NFC", text))
    return "".join(letter if " " <= letter <= "~" else "?" for letter in letters)


def _plain_letter(letter: str) -> str:
    """Return a character's ASCII equivalent, or the character itself if it has none."""
    base = unicodedata.normalize("NFKD", letter.translate(_PLAIN_LETTERS))[:1]
    return base if base.isascii() and (letter.isalpha() or letter.translate(_PLAIN_LETTERS) != letter) else letter


def _bytes_of(text: str) -> str:
    """Replace each character that does not fit into one byte with `_UNKNOWN`."""
    return "".join(letter if ord(letter) < 256 else _UNKNOWN for letter in text)
