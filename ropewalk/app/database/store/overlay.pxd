cimport cython

from ropewalk.core.lsm.memtable cimport Memtable


cdef class Overlay:
    cdef public object below
    cdef public dict writes
    cdef Memtable _memtable

    @cython.locals(layer=Overlay)
    cpdef get(self, key)

    cpdef Memtable _sorted(self)


@cython.final
cdef class CommandOverlay(Overlay):
    cdef object _empty
    cdef dict _loops
    cdef public list overwritten

    cpdef put(self, key, value)
    cpdef update(self, writes)
