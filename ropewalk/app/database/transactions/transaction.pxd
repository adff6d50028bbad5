cimport cython

from ropewalk.app.database.rows.changes.object_states cimport states_of
from ropewalk.app.database.rows.tables.plan cimport PlannedTable, TablePlan
from ropewalk.app.database.rows.changes.row_tracking cimport TrackedRow
from ropewalk.app.database.store.key_kernel cimport encode_values
from ropewalk.app.database.store.overlay cimport CommandOverlay

cdef Py_ssize_t _ROW_OVERHEAD_BYTES, _JSON_AT, _CHECKPOINT_ROWS, _CHECKED_ROWS
cdef unsigned char _MARK_BYTE, _TAG_START
cdef int _FLUSH, _PUT, _COMMIT


cdef class Transaction:
    cdef public CommandOverlay store
    cdef public object tables, place, time_ns, line, id, caller, view, call, events, sent, enqueued, first_enqueued
    cdef public object origins, reason, migrated, seed, seeded_calls, home_key, inherited_bytes, expired_ns
    cdef public object deletions, cascade_bytes
    cdef public bint has_ended
    cdef list _replaced
    cdef dict _rows, _detectors
    cdef public dict unfit_marks
    cdef Py_ssize_t _read_bytes, _check_at_bytes, _writes, _check_at_writes
    cdef object _failure
    cdef public object pacer
    cdef Py_ssize_t _rows_to_checkpoint, _unchecked_bytes
    cdef public list before_commit
    cdef list _undo
    cdef Py_ssize_t _savepoint, _savepoints

    @cython.locals(table=PlannedTable)
    cpdef PlannedTable table(self, definition)
    cpdef check_writable(self, action)
    cpdef checkpoint(self)

    @cython.locals(plan=TablePlan, encoded=bytes)
    cpdef bytes encode_key(self, PlannedTable table, key)

    @cython.locals(rows=dict, tracked=TrackedRow)
    cpdef TrackedRow track(self, PlannedTable table, bytes key, bytes stored=*)

    @cython.locals(table=PlannedTable, tracked=TrackedRow)
    cpdef add(self, definition, row, bint replaces)

    @cython.locals(plan=TablePlan)
    cpdef put(self, PlannedTable table, TrackedRow tracked, row)

    @cython.locals(
        store=CommandOverlay, outer=Py_ssize_t, undo=Py_ssize_t, written=Py_ssize_t, overwritten=Py_ssize_t,
        events=Py_ssize_t, sent=Py_ssize_t, replaced=Py_ssize_t, waiting=Py_ssize_t,
    )
    cpdef run_nested(self, function, tuple args, dict kwargs)
    cdef _save(self, PlannedTable table, TrackedRow tracked)

    @cython.locals(tracked=TrackedRow, rows=dict)
    cpdef bint has_row(self, row) except -1

    @cython.locals(table=PlannedTable, rows=dict)
    cpdef commit(self)

    @cython.locals(plan=TablePlan, tracked=TrackedRow, number=Py_ssize_t)
    cdef _check_unchanged(self, PlannedTable table, rows)

    @cython.locals(plan=TablePlan, json=bytes)
    cpdef TrackedRow _read(self, PlannedTable table, bytes key, bytes stored)

    @cython.locals(
        plan=TablePlan, tracked=TrackedRow, changes=list, json=bytes, is_valid=bint, is_settled=bint, keeps_entries=bint
    )
    cdef _write(self, PlannedTable table, rows, int stage)

    @cython.locals(plan=TablePlan, tracked=TrackedRow, writes=dict, json=bytes, entries=list, added=Py_ssize_t)
    cdef _write_changes(self, PlannedTable table, list changes, bint is_final)

    cdef _delete_entries(self, PlannedTable table, TrackedRow tracked, list entries, dict writes)
    cdef _add_entries(self, PlannedTable table, TrackedRow tracked, list entries, dict writes)
    cdef list _entries(self, PlannedTable table, row, bytes key, bint checks_key)


@cython.locals(transaction=Transaction)
cpdef Transaction current(action)
