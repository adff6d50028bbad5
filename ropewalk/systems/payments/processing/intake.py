"""Validation and acceptance of a submitted file: its parties, settlement times and errors.

    valid by every rule of the standard, its institutions and originators known ─► it can be accepted
    anything else ─► refused, with each error at its line

A file may have batches of institutions on other shards. Each shard parses the whole file, but checks and accepts only
its own batches (`cross_shard_files`).

Promise:    a file that was once acceptable stays so, since institutions and originators are never removed.
Checked by: tests/systems/payments/processing/test_submission.py, test_cross_shard_files.py
"""

from collections.abc import Sequence
from datetime import date
from typing import Final, NamedTuple

import msgspec
import numpy as np
from numpy.typing import NDArray

from ropewalk.systems.payments.ach.columns import Cells, check_digit, texts
from ropewalk.systems.payments.ach.layouts import BATCH_HEADER, FILE_HEADER
from ropewalk.systems.payments.ach.lines import split
from ropewalk.systems.payments.ach.model import File as Contents
from ropewalk.systems.payments.ach.model import Reading, entry_class_code, forward_batches
from ropewalk.systems.payments.ach.normalize import beginning, plain
from ropewalk.systems.payments.ach.problems import Problem, Problems
from ropewalk.systems.payments.banks.directory import Originator
from ropewalk.systems.payments.ledger.layout import Rows
from ropewalk.systems.payments.processing.calendar import MINUTE_NS, eastern
from ropewalk.systems.payments.processing.duplicates import REPEAT_DAYS, Repeated, is_same
from ropewalk.systems.payments.processing.files import File, FileKey, FileRecord, Totals
from ropewalk.systems.payments.processing.held_files import HeldFile
from ropewalk.systems.payments.processing.ignored import ignored_fields
from ropewalk.systems.payments.processing.incoming_files import BEGINNING_BYTES as BEGINNING_BYTES
from ropewalk.systems.payments.processing.incoming_files import IncomingFile
from ropewalk.systems.payments.processing.layouts import BATCH
from ropewalk.systems.payments.processing.limits import ERRORS_TOLD_MAX
from ropewalk.systems.payments.processing.messages import FileAccepted, FileError, FileRefused
from ropewalk.systems.payments.processing.remittance import text_of
from ropewalk.systems.payments.processing.schedule import due, return_due, same_day_cents_max
from ropewalk.systems.payments.processing.screening import unsupported_fields
from ropewalk.systems.payments.processing.state import State
from ropewalk.systems.payments.rule_versions import (
    ACH_FILES_ARE_SCREENED,
    BANKS_ARE_ISOLATED,
    ENDS_AND_CASES_VARY,
    FILES_ARE_READ_IN_PARTS,
    HELD_FILES_ARE_KEPT,
    IGNORED_FIELDS_ARE_REPORTED,
    REPEATS_SHARE_A_REFERENCE,
    SAVED_ANYHOW,
)

_DAY_NS: Final = 24 * 60 * MINUTE_NS

_REVERSAL: Final = np.frombuffer(b"REVERSAL  ", "u1")
"""The company entry description of a batch that reverses entries."""


class Judged(NamedTuple):
    """A validated ACH file: this shard's batches, their parties, and all shards that have batches in it.

    `errors` lists unknown parties. Without any, the file can be accepted here.
    """

    contents: Contents
    batches: Rows
    errors: list[FileError]
    whole: Totals
    shards: list[int]
    warnings: list[FileError]
    unsupported: list[FileError]
    """The errors of `screening`, in all shards' batches. Only the home shard refuses a file for them."""
    fingerprints: NDArray[np.uint64] | None = None
    """The fingerprints of this shard's batches, if they were computed ahead."""


def judge(
    state: State, content: bytes | IncomingFile, *, home: int, rules: int | None = None
) -> Judged | FileRefused:
    """Validate an ACH file submitted to the shard `home`. Return this shard's part, or a refusal.

    `rules` defaults to those of the current record.
    """
    content = IncomingFile.of(content)
    reading = content.read(state.shelf, rules=rules or state.rules)
    contents = reading.file
    if contents is None or not reading.is_valid:
        return _invalid(reading)
    if contents.is_adv:
        line = int(contents.batch_columns["header_line"][0])
        detail = "accounting advices come from an ACH operator and move no money: they are not submitted"
        return refused("advices", [_batch_error(line, "standard_entry_class_code", code="advices", message=detail)])
    shards = state.shards_of(contents.batch_columns["odfi"])
    if shards[0] != home:
        return refused("other_shard", [_other_shard(contents.batch_columns[0], int(shards[0]))])
    is_own = shards == state.place.partition
    own = _part_of(contents, is_own)
    batches, errors = _parties(state, own)
    whole = Totals(reading.batches, reading.entries, reading.debit_cents, reading.credit_cents)
    warnings = [_told(problem) for problem in reading.warnings[:ERRORS_TOLD_MAX]]
    if state.rules >= IGNORED_FIELDS_ARE_REPORTED:
        warnings = [*ignored_fields(contents, rules=state.rules), *warnings]
    fingerprints = None if content.ahead is None else content.ahead.fingerprints[is_own]
    unsupported = unsupported_fields(contents) if state.rules >= ACH_FILES_ARE_SCREENED else []
    return Judged(own, batches, errors, whole, np.unique(shards).tolist(), warnings, unsupported, fingerprints)


def take_in(
    state: State,
    content: bytes | IncomingFile,
    judged: Judged,
    *,
    time_ns: int,
    parts: tuple[int, ...] = (),
    bank: str = "",
) -> File:
    """Store this shard's part of an ACH file under the next number, and set its entries' due times."""
    content = IncomingFile.of(content)
    contents, batches = judged.contents, judged.batches
    _register_companies(state, contents, batches)
    _set_due(contents, batches, time_ns=time_ns)
    columns = contents.batch_columns
    record = FileRecord(
        number=len(state.files),
        key=key_of(content.beginning, rules=state.rules, bank=bank),
        checksum=content.checksum,
        time_ns=time_ns,
        batches=columns.size,
        entries=contents.entries.size,
        debit_cents=int(columns["debit_cents"].sum()),
        credit_cents=int(columns["credit_cents"].sum()),
        control_line=contents.control_line,
        whole=judged.whole,
        parts=parts,
    )
    drafts = None if content.ahead is None else content.ahead.reader.drafts
    file = state.files.add(record, contents, batches, drafts=drafts)
    is_in_parts = state.rules >= FILES_ARE_READ_IN_PARTS
    contents_of = state.files.contents_of if state.rules >= REPEATS_SHARE_A_REFERENCE else None
    state.files.repeats.add(
        record.number, contents, judged.fingerprints, only_forward=is_in_parts, contents_of=contents_of
    )
    if not is_in_parts:
        state.files.index_traces(file, 0, record.entries)
    file.state["due_minute"] = _due_minutes(contents, batches, same_day_cents_max(time_ns, rules=state.rules))
    return file


def _due_minutes(contents: Contents, batches: Rows, same_day_limit_cents: int) -> NDArray[np.uint32]:
    """Return the minute in which each entry is due."""
    columns = contents.batch_columns
    minutes: NDArray[np.uint32] = np.repeat(batches["same_day_minute"], columns["entry_count"])
    # The totals often spare a pass over all entries.
    if (columns["debit_cents"] + columns["credit_cents"] > same_day_limit_cents).any():
        large = np.flatnonzero(contents.entries["amount_cents"] > same_day_limit_cents)
        minutes[large] = batches["next_day_minute"][contents.entries["batch"][large]]
    return minutes


def repeats_of(
    state: State, contents: Contents, *, time_ns: int, fingerprints: NDArray[np.uint64] | None = None
) -> list[FileError]:
    """Return an error for each batch that duplicates one in another recent file."""

    def is_repeat(candidate: Repeated) -> bool:
        file = state.files[candidate.file]
        if time_ns - file.record.time_ns > REPEAT_DAYS * _DAY_NS:
            return False
        return is_same(contents, file.contents, candidate, by_references=state.rules >= REPEATS_SHARE_A_REFERENCE)

    found = []
    for candidates in state.files.repeats.find(contents, fingerprints):
        if (repeated := next(filter(is_repeat, candidates), None)) is None:
            continue
        earlier = state.files[repeated.file]
        batch, day = contents.batch_columns[repeated.place], eastern(earlier.record.time_ns)[0]
        first = earlier.contents.batch_columns[repeated.earlier]
        # Its sender knows a file of several shards by the number that it has at its home.
        file = state.number_of(repeated.file) if earlier.is_at_home else earlier.record.parts[0]
        message = (
            f"batch {batch['number']} is the same as batch {first['number']} of file {file}, which came on {day}:"
            " company, day, trace numbers, accounts and amounts"
        )
        line = int(batch["header_line"])
        found.append(_batch_error(line, "batch_number", code="repeated_batch", message=message))
        if len(found) == ERRORS_TOLD_MAX:
            break
    return found


def warnings_of(judged: Judged, repeats: list[FileError]) -> list[FileError]:
    """Return an accepted file's warnings, duplicate batches first."""
    advice = "If it was exported twice, its money moves twice: send a reversal"
    advised = [msgspec.structs.replace(each, message=f"{each.message}. {advice}") for each in repeats]
    return [*advised, *judged.warnings][:ERRORS_TOLD_MAX]


def hold(
    state: State,
    content: bytes | IncomingFile,
    name: bytes,
    *,
    whole: Totals,
    repeats: Sequence[FileError],
    time_ns: int,
    bank: str = "",
) -> FileRefused:
    """Hold an ACH file for an operator's decision, if there is room.

    Return a refusal that lists its duplicate batches.
    """
    answer = refused("held", repeats)
    if state.rules < HELD_FILES_ARE_KEPT:
        return answer
    key = key_of(IncomingFile.of(content).beginning, rules=state.rules, bank=bank)
    file = HeldFile(-1, key, name, time_ns, whole, repeats)
    waits = state.held.waiting(name) or state.held.keep(file, content, per_bank=state.rules >= BANKS_ARE_ISOLATED)
    return answer if waits is None else msgspec.structs.replace(answer, held=state.number_of(waits.number))


def accepted(state: State, record: FileRecord, *, repeated: bool, warnings: Sequence[FileError] = ()) -> FileAccepted:
    """Build the reply for an accepted file."""
    whole = record.whole
    return FileAccepted(
        state.number_of(record.number),
        whole.batches,
        whole.entries,
        whole.debit_cents,
        whole.credit_cents,
        repeated,
        record.parts,
        warnings or msgspec.UNSET,
    )


def key_of(content: bytes, *, rules: int, bank: str = "") -> FileKey:
    """Return an ACH file's identity, read from its header record."""
    if rules >= SAVED_ANYHOW:
        content = beginning(content, records=1)

    def field(name: str) -> str:
        at = FILE_HEADER[name]
        return content[at.start : at.stop].decode("latin-1").strip()

    modifier = field("file_id_modifier")
    return FileKey(
        origin=field("immediate_origin"),
        destination=field("immediate_destination"),
        created=field("file_creation_date") + field("file_creation_time"),
        modifier=modifier.upper() if rules >= ENDS_AND_CASES_VARY else modifier,
        bank=bank,
    )


def senders_of(content: bytes) -> list[str]:
    """Return the routing numbers of the banks that send a file's batches, each once, in order of appearance.

    The file is not validated: a field that is not a number is returned as it is.
    """
    return senders_in(split(plain(content, Problems()), Problems())[0])


def senders_in(rows: Cells) -> list[str]:
    """Return the senders of the batch headers among some records, as `senders_of` does."""
    field = BATCH_HEADER["originating_dfi_identification"]
    cells = rows[rows[:, 0] == ord("5"), field.start : field.stop]
    named = [each.decode("latin-1") for each in dict.fromkeys(row.tobytes() for row in cells)]
    return [f"{each}{check_digit(each)}" if each.isascii() and each.isdigit() else each for each in named]


def _part_of(contents: Contents, chosen: NDArray[np.bool_]) -> Contents:
    """Return an ACH file with only the chosen batches, keeping the original lines and their numbers."""
    if chosen.all():
        return contents
    columns = contents.batch_columns[chosen]
    entries = contents.entries.compress(np.repeat(chosen, contents.batch_columns["entry_count"]))
    entries["batch"] = np.repeat(np.arange(columns.size), columns["entry_count"])
    columns["entry_first"] = np.cumsum(columns["entry_count"]) - columns["entry_count"]
    return Contents(
        contents.rows, form=contents.form, entries=entries, batch_columns=columns, control_line=contents.control_line
    )


def _parties(state: State, contents: Contents) -> tuple[Rows, list[FileError]]:
    """Look up each batch's institution and originator. Also return errors for unknown ones."""
    columns = contents.batch_columns
    batches = np.zeros(columns.size, BATCH)
    batches["odfi"] = state.directory.find_institutions(columns["odfi"])
    forward = forward_batches(contents)
    pairs = zip(batches["odfi"][forward].tolist(), columns["company_id"][forward].tolist(), strict=True)
    batches["originator"] = -1
    batches["originator"][forward] = [
        state.directory.find_originator(odfi, text_of(company)) for odfi, company in pairs
    ]
    description = BATCH_HEADER["company_entry_description"]
    shown = contents.rows[columns["header_line"] - 1, description.start : description.stop]
    batches["is_reversal"] = forward & (shown == _REVERSAL).all(axis=1)
    is_checked = forward & ~np.isin(batches["odfi"], list(state.directory.omnibus))
    unknown = np.flatnonzero((batches["odfi"] < 0) | (is_checked & (batches["originator"] < 0)))
    return batches, [_unknown_party(columns[place], odfi=int(batches["odfi"][place])) for place in unknown.tolist()]


def _register_companies(state: State, contents: Contents, batches: Rows) -> None:
    """Add the new companies of banks with their own books, since returns and reversals are matched by company."""
    directory = state.directory
    places = np.flatnonzero(forward_batches(contents) & (batches["originator"] < 0))
    columns, field = contents.batch_columns[places], BATCH_HEADER["company_name"]
    names = texts(contents.rows[columns["header_line"] - 1, field.start : field.stop])
    names[columns["is_iat"]] = b""
    companies = (places, batches["odfi"][places], columns["company_id"], names)
    for place, bank, company, name in zip(*(each.tolist() for each in companies), strict=True):
        company_id = text_of(company)
        if (index := directory.find_originator(bank, company_id)) < 0:
            index = directory.add_originator(Originator(company_id, name.decode(), bank, directory.omnibus[bank]))
        batches["originator"][place] = index


def _other_shard(batch: np.void, shard: int) -> FileError:
    message = (
        f"institution {batch['odfi']:08} is kept in shard {shard}: submit the file where its first batch is kept"
    )
    line = int(batch["header_line"])
    return _batch_error(line, "originating_dfi_identification", code="other_shard", message=message)


def _unknown_party(batch: np.void, *, odfi: int) -> FileError:
    line = int(batch["header_line"])
    if odfi < 0:
        message = f"There is no institution {batch['odfi']:08}. Open it first."
        return _batch_error(line, "originating_dfi_identification", code="unknown_institution", message=message)
    message = f"{text_of(batch['company_id'])!r} is not an originator of that institution. Open it first."
    return _batch_error(line, "company_identification", code="unknown_originator", message=message)


def _set_due(contents: Contents, batches: Rows, *, time_ns: int) -> None:
    """Set the settlement times of each batch."""
    columns = contents.batch_columns
    kinds = columns["effective_date"].astype("S8").view("<u8") << np.uint64(8) | columns["entry_class"]
    _, firsts, of_kind = np.unique(kinds, return_index=True, return_inverse=True)
    times = [
        due(time_ns, effective=_date(day), standard_entry_class=entry_class_code(entry_class))
        for day, entry_class in columns[firsts][["effective_date", "entry_class"]].tolist()
    ]
    minutes = np.array(times)[of_kind.reshape(-1)] // MINUTE_NS
    forward, answered = forward_batches(contents), return_due(time_ns) // MINUTE_NS
    batches["same_day_minute"] = np.where(forward, minutes[:, 0], answered)
    batches["next_day_minute"] = np.where(forward, minutes[:, 1], answered)


def _date(text: bytes) -> date | None:
    """Parse a YYMMDD date, or return None."""
    digits = text.decode("latin-1")
    try:
        return date(2000 + int(digits[:2]), int(digits[2:4]), int(digits[4:6]))
    except ValueError:
        return None


def _invalid(reading: Reading) -> FileRefused:
    return refused("invalid", [_told(problem) for problem in reading.errors])


def _told(problem: Problem) -> FileError:
    return FileError(problem.line, problem.record, problem.field, str(problem.code), problem.message)


def refused(reason: str, errors: Sequence[FileError]) -> FileRefused:
    """Return the refusal of an ACH file, with its first errors."""
    return FileRefused(reason, errors[:ERRORS_TOLD_MAX], len(errors))


def _batch_error(line: int, field: str, *, code: str, message: str) -> FileError:
    return FileError(line, "batch_header", field, code, message)
