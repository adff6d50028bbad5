"""A file that is read part by part gives what it gives when it is read whole."""

import re
from random import Random

import pytest

from ropewalk.storage.local.memory import MemorySegmentStore
from ropewalk.systems.payments.ach import samples
from ropewalk.systems.payments.ach.builder import returned
from ropewalk.systems.payments.ach.incremental_reader import IncrementalReader
from ropewalk.systems.payments.ach.model import Reading
from ropewalk.systems.payments.ach.problems import Code
from ropewalk.systems.payments.ach.reader import read
from tests.systems.payments.processing.town import MEADOW, batch_of, file_of


def mixed() -> bytes:
    """A file with forward entries of two layouts, and returns."""
    batches = [batch_of(each) for each in ("PPD", "CIE", "PPD")]
    for batch in batches:
        for number in range(1, 6):
            addenda = [returned("R03", trace=991000120000001, rdfi=99200023)] * (batch is batches[-1])
            batch.add(
                transaction_code=22 - len(addenda), routing_number=MEADOW, account=f"{number}", amount_cents=number,
                individual_name="RENE", identification_number="7", addenda=addenda,
            )  # fmt: skip
    return file_of(*batches)


def in_parts(content: bytes, block_bytes: int) -> Reading:
    reader = IncrementalReader(MemorySegmentStore(), block_bytes=block_bytes)
    for start in range(0, len(content), 701):
        reader.feed(content[start : start + 701])
    return reader.finish()


def outcome(reading: Reading) -> tuple[object, ...]:
    file = reading.file
    columns = file and (file.rows.tobytes(), file.entries.tobytes(), file.batch_columns.tobytes(), file.control_line)
    totals = reading.batches, reading.entries, reading.debit_cents, reading.credit_cents
    return sorted(map(repr, reading.errors)), sorted(map(repr, reading.warnings)), totals, columns


SAVED = {
    "plain": lambda text: text.encode(),
    "CRLF": lambda text: text.replace("\n", "\r\n").encode(),
    "CR": lambda text: text.replace("\n", "\r").encode(),
    "CR twice": lambda text: text.replace("\n", "\r\r\n").encode(),
    "no last line end": lambda text: text[:-1].encode(),
    "no line ends": lambda text: text.replace("\n", "").encode(),
    "one line": lambda text: text.replace("\n", "").encode() + b"\r\n",
    "one line with accents": lambda text: text.replace("\n", "").replace("RENE", "RENÉ").encode(),
    "blocks of ten": lambda text: re.sub("(.{940})", "\\1\n", text.replace("\n", "")).encode(),
    "stripped": lambda text: re.sub(" +\n", "\n", text).encode(),
    "padded": lambda text: text.replace("\n", "  \n").encode(),
    "blank lines": lambda text: text.replace("\n6", "\n \n6").encode() + b"\n\n\x1a",
    "Ctrl-Z lines": lambda text: b"\n" + text.replace("\n5", "\n\x1a\n5").encode(),
    "end marks": lambda text: text.encode() + bytes(900),
    "small letters": lambda text: text.replace("PPD", "ppd").encode(),
    "UTF-8": lambda text: text.replace("RENE", "RENÉ").encode("utf-8-sig"),
    "UTF-16": lambda text: text.replace("RENE", "RENÉ").encode("utf-16"),
    "Windows-1252": lambda text: text.replace("RENE", "RENÉ").encode("cp1252"),
}


@pytest.mark.parametrize("how", SAVED)
def test_it_does_not_matter_how_a_file_was_saved(how: str) -> None:
    content = SAVED[how](mixed().decode())
    whole = read(content)
    assert whole.is_valid
    for block_bytes in (287, 940):
        assert outcome(in_parts(content, block_bytes)) == outcome(whole)


@pytest.mark.parametrize("name", samples.SAMPLES)
def test_every_sample_gives_the_same(name: str) -> None:
    content = samples.SAMPLES[name]()
    assert outcome(in_parts(content, len(content) // 7)) == outcome(read(content))


@pytest.mark.parametrize("content", [b"", b" \n" * 400, b"%PDF" + b"text\n" * 3_000], ids=["empty", "blank", "PDF"])
def test_what_is_no_ach_file_gets_the_same_error(content: bytes) -> None:
    assert outcome(in_parts(content, 500)) == outcome(read(content))


def test_rules_that_span_slices_are_checked() -> None:
    lines = mixed().splitlines(keepends=True)
    lines[3], lines[4] = lines[4], lines[3].replace(b"RENE", "REN中".encode())
    lines[8] = lines[1]
    del lines[19]
    whole = read(content := b"".join(lines))
    found = {each.code for each in whole.errors + whole.warnings}
    assert found >= {Code.TRACE_ORDER, Code.BATCH_NUMBER_ORDER, Code.CATEGORIES_MIXED, Code.HEADER_CONTROL}
    assert outcome(in_parts(content, 95)) == outcome(whole)


@pytest.mark.parametrize("seed", range(30))
def test_a_damaged_file_gets_the_same_errors(seed: int) -> None:
    random, lines = Random(seed), mixed().splitlines(keepends=True)
    place, column = random.randrange(1, len(lines)), random.randrange(94)
    changed = lines[place][:column] + bytes([random.choice(b"05679 X")]) + lines[place][column + 1 :]
    lines[place] = random.choice([changed, changed, b"", random.choice(lines), lines[place][:column]])
    content = b"".join(lines[: random.choice([None, None, None, place + 1])])
    whole, found = read(content), in_parts(content, random.randrange(95, 900))
    if whole.file is None:
        assert found.file is None
        assert set(whole.errors) <= set(found.errors)
    else:
        assert outcome(found) == outcome(whole)
