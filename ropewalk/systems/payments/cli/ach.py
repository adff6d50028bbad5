"""`ropewalk payments ach`: work with ACH files.

Checked by: tests/systems/payments/cli/test_ach_validate.py
"""

import sys
from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple, NoReturn

import click
import msgspec
from rich.console import Console
from rich.progress import Progress
from rich.text import Text

from ropewalk.cli import (
    ALL_VALID,
    ANY_INVALID,
    ANY_UNREADABLE,
    READ_ERRORS,
    CommandTable,
    LazyGroup,
    content_of,
    describe_read_error,
    error_console,
    open_console,
    print_table,
    say,
)
from ropewalk.systems.payments.ach import Code, Problem, Reading, layouts, read
from ropewalk.systems.payments.ach.entries import dollars
from ropewalk.systems.payments.ach.layouts import Field, Layout
from ropewalk.systems.payments.ach.limits import FILE_BYTES_MAX

_SHOWN_MAX: Final = 20
"""The most problems shown per file; `--json` lists them all."""

_SUMMARY_TITLES: Final = {
    "name": "file", "verdict": "verdict", "errors": "errors", "warnings": "warnings", "batches": "batches",
    "entries": "entries", "debits": "debits", "credits": "credits",
}  # fmt: skip

_LAYOUTS: Final = tuple(value for value in vars(layouts).values() if isinstance(value, Layout))

COMMANDS: Final[CommandTable] = {
    "validate": ("ropewalk.systems.payments.cli.ach:validate", "Check files against every rule of the standard."),
    "submit": ("ropewalk.systems.payments.cli.ach_service:submit", "Submit files to a running service."),
    "held": ("ropewalk.systems.payments.cli.ach_lists:held", "List files that are held because they repeat a batch."),
    "held-entries": (
        "ropewalk.systems.payments.cli.ach_lists:held_entries",
        "List returns and reversals that fit several entries.",
    ),
    "match": (
        "ropewalk.systems.payments.cli.ach_service:match",
        "Choose the original of a held entry, or reject it.",
    ),
    "release": ("ropewalk.systems.payments.cli.ach_service:release", "Release or discard a held file."),
    "settle": ("ropewalk.systems.payments.cli.ach_service:settle", "Settle now what is due next."),
    "deliveries": (
        "ropewalk.systems.payments.cli.ach_service:deliveries",
        "List and save the files of received entries.",
    ),
    "returns": ("ropewalk.systems.payments.cli.ach_service:returns", "List and save the return files of settlement."),
    "files": ("ropewalk.systems.payments.cli.ach_lists:files", "List accepted files."),
    "entries": ("ropewalk.systems.payments.cli.ach_lists:entries", "List the entries of an accepted file."),
    "windows": ("ropewalk.systems.payments.cli.ach_lists:windows", "List settlement windows."),
}

ach = LazyGroup("ach", COMMANDS, help="Validate, submit, settle and list ACH (NACHA) files.")


class Verdict(NamedTuple):
    """The validation result for one ACH file. `content` is None if the file could not be read."""

    name: str
    reading: Reading
    content: bytes | None


@click.command()
@click.argument("files", metavar="FILE...", nargs=-1, required=True)
@click.option("--json", "as_json", is_flag=True, help="Print JSON, one object per file.")
def validate(files: tuple[str, ...], *, as_json: bool) -> NoReturn:
    """Check files against every rule of the standard.

    A FILE may be gzipped; - is standard input.

    Exits with 0 if all are valid, 1 if any is not, and 2 if any can't be read.
    """
    verdicts = _verdicts(files)
    sys.exit(_print_json(verdicts) if as_json else _print_text(verdicts, count=len(files)))


def _verdicts(files: Iterable[str]) -> Iterator[Verdict]:
    for name in files:
        try:
            content = content_of(name, bytes_max=FILE_BYTES_MAX)
        except (*READ_ERRORS, ValueError) as error:
            yield Verdict(name, _unreadable(describe_read_error(error)), None)
        else:
            yield Verdict(name, _to_mend(read(content)), content)


def _to_mend(reading: Reading) -> Reading:
    """Turn an invalid file's warnings about blank required fields into errors.

    The sender must correct the file anyway, so the errors list everything to correct. These fields have the code
    `mandatory`, as in earlier releases, because programs look for it.
    """
    if reading.is_valid:
        return reading
    blank = [each for each in reading.warnings if each.code is Code.REQUIRED]
    errors = [*reading.errors, *(msgspec.structs.replace(each, code=Code.MANDATORY) for each in blank)]
    return msgspec.structs.replace(
        reading,
        errors=sorted(errors, key=lambda each: each.line),
        warnings=[each for each in reading.warnings if each.code is not Code.REQUIRED],
    )


def _unreadable(reason: str) -> Reading:
    problem = Problem(0, "file", "", Code.UNREADABLE, f"the file can't be read: {reason}")
    return Reading(file=None, errors=[problem], warnings=[], batches=0, entries=0, debit_cents=0, credit_cents=0)


def _print_json(verdicts: Iterable[Verdict]) -> int:
    code = ALL_VALID
    for verdict in verdicts:
        reading = verdict.reading
        row = {
            "file": verdict.name,
            "valid": reading.is_valid,
            "errors": reading.errors,
            "warnings": reading.warnings,
            "batches": reading.batches,
            "entries": reading.entries,
            "debit_cents": reading.debit_cents,
            "credit_cents": reading.credit_cents,
        }
        say(msgspec.json.encode(row))
        code = max(code, _exit_code(verdict))
    return code


def _print_text(verdicts: Iterable[Verdict], *, count: int) -> int:
    console = open_console()
    code = ALL_VALID
    rows = []
    with Progress(transient=True, console=error_console(), disable=not sys.stderr.isatty()) as progress:
        task = progress.add_task("validating", total=count)
        for verdict in verdicts:
            show(console, verdict.name, reading=verdict.reading, content=verdict.content or b"")
            rows.append((verdict.name, verdict.reading))
            code = max(code, _exit_code(verdict))
            progress.advance(task)
    if count > 1:
        say()
        show_summary(rows)
    return code


def _exit_code(verdict: Verdict) -> int:
    if verdict.content is None:
        return ANY_UNREADABLE
    return ALL_VALID if verdict.reading.is_valid else ANY_INVALID


def show(console: Console, name: str, *, reading: Reading, content: bytes) -> None:
    """Print whether an ACH file is valid, and each problem with the offending line from `content`."""
    problems = [*((problem, "red") for problem in reading.errors), *((each, "yellow") for each in reading.warnings)]
    lines = content.split(b"\n") if problems else []
    mark = Text("✓ valid  ", "bold green") if reading.is_valid else Text("✗ refused", "bold red")
    console.print(mark, Text(name, "bold"), Text(_totals(reading), "dim"))
    for problem, color in problems[:_SHOWN_MAX]:
        _show_problem(console, problem, color=color, reading=reading, lines=lines)
    if len(problems) > _SHOWN_MAX:
        console.print(Text(f"  and {len(problems) - _SHOWN_MAX:,} more; --json lists all", "dim"))


def show_summary(readings: Iterable[tuple[str, Reading]]) -> None:
    """Print a summary table of all files."""
    print_table(
        _SUMMARY_TITLES,
        [
            {
                "name": name,
                "verdict": "valid" if reading.is_valid else "refused",
                "errors": len(reading.errors),
                "warnings": len(reading.warnings),
                "batches": reading.batches,
                "entries": reading.entries,
                "debits": dollars(reading.debit_cents),
                "credits": dollars(reading.credit_cents),
            }
            for name, reading in readings
        ],
    )


def _totals(reading: Reading) -> str:
    return (
        f"{_counted(reading.batches, 'batch', 'batches')}, {_counted(reading.entries, 'entry', 'entries')},"
        f" debits {dollars(reading.debit_cents)}, credits {dollars(reading.credit_cents)}"
    )


def _counted(count: int, one: str, many: str) -> str:
    return f"{count:,} {one if count == 1 else many}"


def _show_problem(console: Console, problem: Problem, *, color: str, reading: Reading, lines: list[bytes]) -> None:
    place = f"  line {problem.line:,}" if problem.line else "  file"
    about = ", ".join(word.replace("_", " ") for word in (problem.record, problem.field) if word)
    console.print(Text(place, "bold"), Text(about), Text(problem.code, color))
    field = _field(problem, reading)
    record = _record(problem.line, reading, lines)
    if record and field is not None:
        quoted = record.decode("ascii", "replace")
        console.print(Text("    " + "".join(letter if letter.isprintable() else "�" for letter in quoted), "dim"))
        console.print(Text("    " + " " * field.start + "^" * field.length, color))
    console.print(Text(f"    {problem.message}"))


def _record(line: int, reading: Reading, lines: list[bytes]) -> bytes:
    """Return the record at a line number, preferring the parsed rows: a file may have no line endings."""
    if reading.file is not None and 0 < line <= len(reading.file.rows):
        return reading.file.data(line)
    return lines[line - 1] if 0 < line <= len(lines) else b""


def _field(problem: Problem, reading: Reading) -> Field | None:
    """Return the field that a problem refers to, or None if no layout has it."""
    if not problem.field:
        return None
    if reading.file is not None and 0 < problem.line <= len(reading.file.rows):
        layout = reading.file.record(problem.line).layout
        if problem.field in layout:
            return layout[problem.field]
    named = (layout for layout in _LAYOUTS if layout.name == problem.record and problem.field in layout)
    return next((layout[problem.field] for layout in named), None)
