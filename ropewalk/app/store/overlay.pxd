cimport cython


cdef class Overlay:
    cdef public object below
    cdef public dict writes
    cdef object _memtable

    @cython.locals(layer=Overlay)
    cpdef get(self, key)

    cdef _sorted(self)


@cython.final
cdef class CommandOverlay(Overlay):
    cdef object _empty
    cdef dict _loops

    cpdef update(self, writes)
