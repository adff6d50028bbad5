cimport cython


@cython.final
cdef class TablePlan:
    cdef readonly object row_type, read, dump_valid, values_of
    cdef readonly bytes prefix, generation
    cdef readonly list encoding
    cdef readonly Py_ssize_t key_fields
    cdef readonly bint tracks_origins, is_flat
    cdef dict _getters
    cdef frozenset _constants
    cdef set _indexed

    cpdef tuple snapshot(self, row)

    @cython.locals(values=tuple, at=Py_ssize_t)
    cpdef compare(self, row, tuple snapshot)

    @cython.locals(snapshots=list, constants=frozenset, at=Py_ssize_t)
    cdef tuple _snapshots(self, values, int depth)

    @cython.locals(parts=tuple, earlier=tuple, at=Py_ssize_t)
    cdef bint _matches(self, value, tuple snapshot) except -1

    cdef tuple _parts(self, value)
