cimport cython

cdef object _encode


@cython.final
cdef class TablePlan:
    cdef readonly object row_type, read, values_of
    cdef readonly bytes prefix, generation
    cdef readonly list encoding
    cdef readonly Py_ssize_t key_fields
    cdef readonly bint tracks_origins, is_flat
    cdef dict _getters
    cdef frozenset _constants
    cdef set _indexed
    cdef object _dump_valid
    cdef list _plain_types

    cpdef bytes dump_valid(self, row)
    cpdef tuple snapshot(self, row)

    @cython.locals(values=tuple, at=Py_ssize_t)
    cpdef compare(self, row, tuple snapshot)

    @cython.locals(snapshots=list, constants=frozenset, at=Py_ssize_t)
    cdef tuple _snapshots(self, values, int depth)

    @cython.locals(parts=tuple, earlier=tuple, at=Py_ssize_t)
    cdef bint _matches(self, value, tuple snapshot) except -1

    cdef tuple _parts(self, value)


cdef class PlannedTable:
    cdef readonly TablePlan plan
    cdef readonly Py_ssize_t own_indexes
    cdef readonly bytes count_key


@cython.locals(at=Py_ssize_t)
cdef bint _have_types(tuple values, list types) except -1
