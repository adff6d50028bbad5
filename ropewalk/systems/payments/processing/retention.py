"""Deletion of ACH files, deliveries, return files and the XML of instant payments after the retention period.

The period counts from the last day on which one of a file's entries settled or was returned. The ledger's transfers
and the windows' net positions stay.

Promise:    no unsettled file is deleted, and a deleted file that is submitted again is refused.
Checked by: tests/systems/payments/processing/test_archive.py
"""

from ropewalk.systems.payments.processing.archive import Expiring, Table, delete_under, end_of, last_numbers
from ropewalk.systems.payments.processing.calendar import DAY_NS
from ropewalk.systems.payments.processing.limits import FILES_DELETED_STEP, ROWS_DELETED_STEP
from ropewalk.systems.payments.processing.state import State
from ropewalk.systems.payments.rule_versions import ACH_STEPS_ARE_SHORT


def expiry_due_ns(state: State) -> int | None:
    """Return when to look for expired files next, or None. An open window or a submission may need them."""
    if not state.retention_days or state.windows.current is not None or state.divided.asked or state.buffer:
        return None
    return (state.expired_before_day + state.retention_days + 1) * DAY_NS


def expire_step(state: State, *, time_ns: int) -> None:
    """Delete some expired files, if any are due."""
    due_ns = expiry_due_ns(state)
    if due_ns is None or due_ns > time_ns:
        return
    kept_from_day = time_ns // DAY_NS - state.retention_days
    if _delete_documents(state, kept_from_day):
        return
    entries = 0
    rows = state.archive.page(Table.EXPIRY.key(), Table.EXPIRY.key(kept_from_day), limit=FILES_DELETED_STEP)
    if not rows:
        state.expired_before_day = kept_from_day
    for key, _ in rows:
        kind, number = last_numbers(key, 2)
        if kind == Expiring.ANSWERS and state.rules >= ACH_STEPS_ARE_SHORT and _delete_deliveries(state, number):
            return
        state.archive.delete(key)
        if kind == Expiring.ANSWERS:
            for table in (Table.ANSWERS, Table.DELIVERIES, Table.DELIVERED_ROWS):
                delete_under(state.archive, table.key(number))
            continue
        file = state.files[number]
        state.notices.delete_of(file)
        state.held_entries.delete_of(number)
        state.files.delete(number)
        entries += file.record.entries
        if entries >= state.steps.entries:
            return


def _delete_documents(state: State, kept_from_day: int) -> bool:
    """Delete some expired XML of instant payments. Return False if there is none."""
    end = Table.DOCUMENTS_BY_DAY.key(kept_from_day)
    rows = state.archive.page(Table.DOCUMENTS_BY_DAY.key(), end, limit=ROWS_DELETED_STEP)
    for key, _ in rows:
        state.archive.delete(key)
        state.archive.delete(Table.DOCUMENTS.key(key[len(end) :]))
    return bool(rows)


def _delete_deliveries(state: State, window: int) -> bool:
    """Delete some rows of a window's deliveries. Return False if there are none.

    The first to go is the mark that the window has deliveries, so no bank gets a partial file.
    """
    for table in (Table.DELIVERIES, Table.DELIVERED_ROWS, Table.DELIVERED_LINES):
        prefix = table.key(window)
        if rows := state.archive.page(prefix, end_of(prefix), limit=ROWS_DELETED_STEP):
            for key, _ in rows:
                state.archive.delete(key)
            return True
    return False
