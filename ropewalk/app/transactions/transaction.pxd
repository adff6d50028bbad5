cimport cython

from ropewalk.app.rows.plan cimport TablePlan
from ropewalk.app.rows.row_tracking cimport TrackedRow
from ropewalk.app.store.overlay cimport CommandOverlay

cdef Py_ssize_t _ROW_OVERHEAD_BYTES, _JSON_AT
cdef unsigned char _MARK_BYTE, _TAG_START
cdef object _encode_integer
cdef int _FLUSH, _PUT, _COMMIT


cdef class Transaction:
    cdef public CommandOverlay store
    cdef public object tables, place, time_ns, line, id, caller, view, call, events, sent, enqueued, first_enqueued
    cdef public object origins, reason, migrated, seed, seeded_calls, home_key, inherited_bytes, expired_ns
    cdef public bint has_ended
    cdef list _replaced
    cdef dict _rows, _detectors
    cdef Py_ssize_t _read_bytes, _check_at_bytes, _writes, _check_at_writes
    cdef object _failure
    cdef public list before_commit

    cpdef table(self, definition)
    cpdef check_writable(self, action)

    @cython.locals(plan=TablePlan, encoded=bytes)
    cpdef bytes encode_key(self, table, key)

    @cython.locals(rows=dict, tracked=TrackedRow)
    cpdef TrackedRow track(self, table, bytes key, bytes stored=*)

    @cython.locals(tracked=TrackedRow)
    cpdef add(self, definition, row, bint replaces)

    @cython.locals(plan=TablePlan)
    cpdef put(self, table, TrackedRow tracked, row)

    @cython.locals(tracked=TrackedRow, rows=dict)
    cpdef bint has_row(self, row) except -1

    @cython.locals(plan=TablePlan, tracked=TrackedRow)
    cdef _check_unchanged(self, table, rows)

    @cython.locals(plan=TablePlan, json=bytes)
    cpdef TrackedRow _read(self, table, bytes key, bytes stored)

    @cython.locals(
        plan=TablePlan, tracked=TrackedRow, changes=list, json=bytes, is_valid=bint, is_settled=bint, keeps_entries=bint
    )
    cdef _write(self, table, rows, int stage)

    @cython.locals(plan=TablePlan, tracked=TrackedRow, writes=dict, json=bytes, entries=list, added=Py_ssize_t)
    cdef _write_changes(self, table, list changes, bint is_final)

    cdef _delete_entries(self, table, TrackedRow tracked, list entries, dict writes)
    cdef _add_entries(self, table, TrackedRow tracked, list entries, dict writes)
    cdef list _entries(self, table, row, bytes key, bint checks_key)


@cython.locals(transaction=Transaction)
cpdef current(action)

@cython.locals(transaction=Transaction)
cpdef look_up(definition, key)
