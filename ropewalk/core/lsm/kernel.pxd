cimport cython

cdef struct Span:
    unsigned int offset, size

cpdef Py_ssize_t bisect_left(list keys, key) except -1
cpdef Py_ssize_t bisect_right(list keys, key) except -1
cpdef tuple merge_rows(list parts)
cpdef Py_ssize_t total_bytes(items) except -1

@cython.final
cdef class Block:
    cdef bytes _content
    cdef Span* _spans
    cdef Py_ssize_t _count
    cdef readonly Py_ssize_t memory_bytes

    cpdef get(self, key)
    cpdef tuple rows(self, start, stop, Py_ssize_t limit, bint reverse)
    cdef Py_ssize_t _bisect(self, key) except -1
    cdef bytes _item(self, Py_ssize_t at)
