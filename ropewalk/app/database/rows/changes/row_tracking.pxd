cimport cython


@cython.final
cdef class TrackedRow:
    cdef public object row, is_expired, unknown
    cdef public bytes key, json, legacy
    cdef public tuple snapshot
    cdef public list entries
    cdef public bint is_valid
    cdef public Py_ssize_t saved_for
