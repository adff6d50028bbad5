"""Read-only queries about ACH files, entries and settlement windows.

Checked by: tests/systems/payments/processing/test_machine.py
"""

import numpy as np

from ropewalk.errors import Rejected
from ropewalk.systems.payments.ach.model import Category, entry_class_code
from ropewalk.systems.payments.banks.queries import answer as about
from ropewalk.systems.payments.banks.queries import checked_limit
from ropewalk.systems.payments.processing import messages, views
from ropewalk.systems.payments.processing.background_work import announced_windows, taking
from ropewalk.systems.payments.processing.calendar import MINUTE_NS, day_of
from ropewalk.systems.payments.processing.cross_shard_files import submission
from ropewalk.systems.payments.processing.deliveries import list_pieces, write_pieces
from ropewalk.systems.payments.processing.files import NO_MINUTE, File, credit_side
from ropewalk.systems.payments.processing.held_entries import HeldEntry
from ropewalk.systems.payments.processing.held_files import HeldFile
from ropewalk.systems.payments.processing.layouts import EntryState, Marks, reason_name
from ropewalk.systems.payments.processing.refusals import INSUFFICIENT
from ropewalk.systems.payments.processing.remittance import individual_of, purpose_of, text_of
from ropewalk.systems.payments.processing.return_files import return_files, write_return_file
from ropewalk.systems.payments.processing.returns import NO_LIMIT_DAY, last_return_day
from ropewalk.systems.payments.processing.state import State
from ropewalk.systems.payments.processing.windows import Window


def answer(state: State, query: messages.AnyQuery) -> object:
    """Answer a query. Raises Rejected if it names something that is not there."""
    match query:
        case messages.ListFiles(after, limit):
            return [file_view(state, each) for each in state.files.page(*page_bounds(state, after, limit))]
        case messages.GetFile():
            return file_view(state, file_named(state, query.file))
        case messages.GetSubmission():
            return submission(state, query.checksum, repeated=False)
        case messages.ListHeld():
            behind = [each for each in state.held if state.number_of(each.number) > query.after]
            return [held_view(state, each) for each in behind[: checked_limit(query.limit)]]
        case messages.ListHeldEntries(after, limit):
            return [_held_entry(state, each) for each in state.held_entries.page(*page_bounds(state, after, limit))]
        case messages.ListEntries():
            return entry_views(file_named(state, query.file), query)
        case messages.GetPurposes():
            return _purposes(state, query)
        case messages.ListWindows():
            return window_views(state, query)
        case messages.GetWindow():
            return window_view(state, window_named(state, query.window))
        case messages.ListReturnFiles():
            return return_file_views(state, query.window)
        case messages.GetReturnFile():
            return _return_file(state, query)
        case messages.ListPieces():
            return list_pieces(state, _closed_window(state, query.window), query)
        case messages.GetPieces():
            return write_pieces(state, _closed_window(state, query.window), query)
        case messages.ListNotices(after, limit):
            return [notice_view(state, each) for each in state.notices.page(*page_bounds(state, after, limit))]
        case messages.GetProgress():
            return _progress(state)
        case about_banks:
            return about(state, about_banks)


_ENDED_BADLY = (EntryState.RETURNED, EntryState.REJECTED)


def page_bounds(state: State, after: int, limit: int) -> tuple[int, int]:
    """Return the first shard-local number after a cursor, and the validated limit."""
    return state.local(after) + 1, checked_limit(limit)


def file_named(state: State, number: int) -> File:
    """Return the file with a global number. Raises Rejected if this shard has none."""
    local = state.local(number)
    file = state.files.find(local) if state.number_of(local) == number else None
    if file is None:
        raise unknown_file(number)
    return file


def unknown_file(number: int) -> Rejected:
    """Return the error for a file number that names no file."""
    return Rejected(f"There is no file {number}. The list of files has their numbers.")


def file_view(state: State, file: File) -> views.FileView:
    """Return a file's header, totals and entry counts."""
    record, key = file.record, file.record.key
    states = {state.name.lower(): views.StateCount(*file.tally[state].tolist()) for state in EntryState}
    return views.FileView(
        state.number_of(record.number), key.origin, key.destination, key.created, key.modifier,
        record.checksum.hex(), record.time_ns, record.batches, record.entries, record.debit_cents,
        record.credit_cents, states, _due_ns(file.next_due_minute), record.parts,
    )  # fmt: skip


def held_view(state: State, file: HeldFile) -> views.HeldView:
    """Return a held file's header, totals and decision."""
    key, whole = file.key, file.whole
    return views.HeldView(
        state.number_of(file.number), key.origin, key.destination, key.created, key.modifier, file.time_ns,
        whole.batches, whole.entries, whole.debit_cents, whole.credit_cents, file.state, file.who, file.why,
        file.decided_ns, None if file.file < 0 else file.file, file.repeats,
    )  # fmt: skip


def _held_entry(state: State, held: HeldEntry) -> views.HeldEntryView:
    outcome = "rejected" if held.original is None else "matched"
    is_suspect = [(each.file, each.row) for each in held.candidates] == [(state.number_of(held.file), held.row)]
    return views.HeldEntryView(
        state.number_of(held.number), state.number_of(held.file), _entry(state.files[held.file], held.row),
        _day(held.day), held.candidates, outcome if held.decided_ns else "waiting", held.original, held.who, held.why,
        held.decided_ns, is_suspect,
    )  # fmt: skip


def _purposes(state: State, query: messages.GetPurposes) -> list[views.PurposeView]:
    checked_limit(len(query.entries))
    purposes = []
    for number, row in query.entries:
        if 0 <= state.local(number) < len(state.files) and state.files.find(state.local(number)) is None:
            # A statement outlives the files that the retention period deletes.
            continue
        file = file_named(state, number)
        if not 0 <= row < file.record.entries:
            raise Rejected(f"file {number} has {file.record.entries} entries, and no row {row}")
        purposes.append(purpose_of(file, row, number=number))
    return purposes


def entry_views(file: File, query: messages.ListEntries) -> list[views.EntryView]:
    """Return a page of an ACH file's entries. Raises Rejected for an unknown state filter."""
    first, limit = max(query.after + 1, 0), checked_limit(query.limit)
    if not query.state:
        rows = range(first, min(file.record.entries, first + limit))
        return [_entry(file, row) for row in rows]
    state = EntryState.__members__.get(query.state.upper())
    if state is None:
        names = ", ".join(each.name.lower() for each in EntryState)
        raise Rejected(f"Unknown state {query.state!r}. Use one of {names}.")
    chosen = first + np.flatnonzero(file.state["state"][first:] == state)[:limit]
    return [_entry(file, row) for row in chosen.tolist()]


def _entry(file: File, row: int) -> views.EntryView:
    entry, state = file.entries[row], file.state_of(row)
    batch = file.contents.batch_columns[entry["batch"]]
    now = EntryState(state["state"])
    return views.EntryView(
        row=row,
        line=int(entry["line"]),
        trace=f"{entry['trace']:015}",
        entry_class=entry_class_code(int(batch["entry_class"])),
        company_id=text_of(batch["company_id"]),
        transaction_code=int(entry["transaction_code"]),
        kind=Category(entry["category"]).name.lower(),
        side="credit" if credit_side(file.entries[row : row + 1])[0] else "debit",
        rdfi=f"{entry['rdfi']:08}{entry['check_digit']}",
        account=text_of(entry["account"]),
        individual_id=text_of(entry["individual_id"]),
        name=individual_of(file, entry),
        amount_cents=int(entry["amount_cents"]),
        state=now.name.lower(),
        reason=reason_name(int(state["code"])) if now in _ENDED_BADLY else "",
        due_ns=int(state["due_minute"]) * MINUTE_NS,
        settled=_day(state["settled_day"]),
        answered=_day(state["answered_day"]),
        return_by=_return_by(state),
        marks=[mark.name.lower() for mark in Marks if state["marks"] & mark and mark.name],
    )


def _return_by(state: np.void) -> str:
    """Return an entry's return deadline: for its actual reason if returned, else for R01."""
    if not state["settled_day"] or state["state"] == EntryState.REJECTED:
        return ""
    reason = int(state["code"]) if state["state"] == EntryState.RETURNED else INSUFFICIENT
    last = last_return_day(reason, int(state["settled_day"]))
    return _day(last) if last < NO_LIMIT_DAY else ""


def _day(number: np.uint16 | int) -> str:
    return f"{day_of(int(number))}" if number else ""


def _due_ns(minute: int) -> int | None:
    return None if minute == NO_MINUTE else minute * MINUTE_NS


def window_named(state: State, number: int) -> Window:
    """Return a settlement window. Raises Rejected if there is none with this number."""
    windows = _windows(state, number, 1)
    if number < 0 or not windows:
        raise Rejected(f"There is no window {number}. The list of windows has their numbers.")
    return windows[0]


def _windows(state: State, first: int, limit: int) -> list[Window]:
    announced = [each for each in announced_windows(state) if each.number >= first]
    return [*state.windows.page(first, limit), *announced][:limit]


def _closed_window(state: State, number: int) -> Window:
    window = window_named(state, number)
    if not window.closed_ns:
        raise Rejected(f"Window {number} is not closed yet. Ask again.")
    return window


def window_views(state: State, query: messages.ListWindows) -> list[views.WindowView]:
    """Return a page of settlement windows. A window has the same number in all shards."""
    return [window_view(state, each) for each in listed_windows(state, query)]


def listed_windows(state: State, query: messages.ListWindows) -> list[Window]:
    """Return the windows on the requested page."""
    return _windows(state, max(query.after + 1, 0), checked_limit(query.limit))


def window_view(state: State, window: Window) -> views.WindowView:
    """Return a settlement window with this shard's positions."""
    institutions = state.directory.institutions
    positions = [
        views.PositionView(
            institutions[each.institution].routing,
            institutions[each.institution].name,
            each.owed_cents,
            each.due_cents,
            each.net_cents,
        )
        for each in window.positions
    ]
    return views.WindowView(
        window.number, window.by_hand, window.asked_ns, window.through_minute * MINUTE_NS, window.closed_ns,
        f"{day_of(window.day)}", window.posted, window.returned, window.rejected, window.answers, positions,
    )  # fmt: skip


def return_file_views(state: State, number: int, *, bank: int | None = None) -> list[views.ReturnFileView]:
    """List a window's return files, or only one institution's. Raises Rejected unless it is closed."""
    institutions, window = state.directory.institutions, _closed_window(state, number)
    return [
        views.ReturnFileView(window.number, institutions[file.recipient].routing, file.part, file.entries)
        for file in return_files(state, window, bank=bank)
    ]


def _return_file(state: State, query: messages.GetReturnFile) -> bytes:
    window = _closed_window(state, query.window)
    recipient = state.directory.find_institution(query.routing)
    content = write_return_file(state, window, recipient=recipient, part=query.part) if recipient >= 0 else b""
    if not content:
        raise Rejected(f"window {query.window} has no part {query.part} for {query.routing!r}: list its files")
    return content


def notice_view(state: State, number: int) -> views.NoticeView:
    """Return a notification of change by its shard-local number."""
    notice = state.notices[number]
    file = state.files[notice.file]
    entry = file.entries[notice.row]
    company = file.contents.batch_columns["company_id"][entry["batch"]].decode("latin-1").strip()
    return views.NoticeView(
        state.number_of(number), state.number_of(notice.file), notice.row, f"{entry['trace']:015}", company,
        notice.change_code, notice.corrected_data, notice.time_ns, notice.refused_code,
    )  # fmt: skip


def _progress(state: State) -> views.Progress:
    window, windows = taking(state), len(state.windows) + len(announced_windows(state))
    unsettled = state.files.unsettled.values()
    return views.Progress(
        files=state.files.at_home,
        entries_to_reserve=sum(file.record.entries - file.reserved for file in unsettled),
        entries_pending=sum(int(file.tally[EntryState.PENDING, 0]) for file in unsettled),
        windows=windows,
        windows_open=windows - state.windows.closed,
        next_due_ns=_due_ns(state.files.earliest_due()),
        next_window=len(state.windows) if window is None else window.number,
        entries_held=state.held_entries.waiting,
    )
