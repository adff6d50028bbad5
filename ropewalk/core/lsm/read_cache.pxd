cimport cython

cdef long long _ENTRY_BYTES, _UNIT_BYTES, _PROBATION_SHARE, _SECOND_CHANCES_MAX

@cython.final
cdef class _Queue:
    cdef object entries
    cdef long long units, removed

@cython.final
cdef class _KeyIndex:
    cdef dict entries
    cdef Py_ssize_t peak

@cython.final
cdef class ReadCache:
    cdef _Queue _probation, _main
    cdef object _ghosts
    cdef long long _units_max
    cdef readonly long long bytes_max, hits, misses, evictions

    @cython.locals(hashed=size_t, slot=size_t)
    cpdef bint has_ghost(self, key, bint leaves_one) except -1
    @cython.locals(probation=_Queue, main=_Queue, queue=_Queue, chances=int, size=Py_ssize_t)
    cdef bint _make_room(self, Py_ssize_t units) except -1

@cython.final
cdef class CacheTable:
    cdef readonly ReadCache cache
    cdef _KeyIndex _index

    cpdef get(self, key)
    cpdef bint has(self, key) except -1
    @cython.locals(cache=ReadCache, queue=_Queue, units=Py_ssize_t)
    cpdef add(self, key, value, Py_ssize_t size, bint trusts_ghost)
    @cython.locals(queue=_Queue, at=Py_ssize_t, units=Py_ssize_t)
    cpdef update(self, list keys, list values)

@cython.locals(queue=_Queue, index=_KeyIndex, units=Py_ssize_t, count=Py_ssize_t)
cdef _remove(entry)
