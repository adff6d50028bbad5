cimport cython

from ropewalk.core.lsm.kernel cimport bisect_left, bisect_right, merge_rows, total_bytes

cdef Py_ssize_t _CHUNK_KEYS

@cython.final
cdef class Memtable:
    cdef readonly dict rows
    cdef list _chunks, _bounds
    cdef Py_ssize_t _sorted_count

    @cython.locals(chunk=list, number=Py_ssize_t, at=Py_ssize_t)
    cpdef remove(self, key)
    @cython.locals(chunk=list, number=Py_ssize_t, at=Py_ssize_t)
    cpdef bint has_keys(self, start, stop) except -1
    @cython.locals(
        chunk=list, keys=list, low=Py_ssize_t, high=Py_ssize_t, number=Py_ssize_t, first=Py_ssize_t, end=Py_ssize_t
    )
    cpdef tuple between(self, start, stop, Py_ssize_t limit, bint reverse)
    cdef list _unsorted(self)
    @cython.locals(
        chunk=list, chunks=list, bounds=list, count=Py_ssize_t, first=Py_ssize_t, end=Py_ssize_t, number=Py_ssize_t,
        at=Py_ssize_t,
    )
    cdef _insert(self, list keys)
