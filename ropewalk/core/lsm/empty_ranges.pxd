cimport cython

from ropewalk.core.lsm.kernel cimport bisect_left, bisect_right

@cython.final
cdef class EmptyRanges:
    cdef readonly list bounds

    @cython.locals(bounds=list, at=Py_ssize_t)
    cpdef tuple trimmed(self, start, stop)
    @cython.locals(rows=list, at=Py_ssize_t, leading=Py_ssize_t)
    cpdef list live_rows(self, list keys, list values, start, stop, bint reverse, expired)
