cimport cython
from libc.stdint cimport uint64_t

from ropewalk.core.lsm.kernel cimport Block, bisect_left, bisect_right, total_bytes
from ropewalk.core.lsm.read_cache cimport CacheTable

cdef int _MASK_SHIFT

@cython.locals(count=size_t, hashed=size_t, masks=list, words=list)
cdef bytes _bloom_filter(list keys)

cdef Py_ssize_t _last_before(list firsts, stop) except -2
cdef tuple _joined(tuple rows, tuple more, bint reverse)

@cython.final
cdef class RecentBlocks:
    cdef readonly dict blocks
    cdef Py_ssize_t count_max

@cython.final
cdef class _Section:
    cdef object words
    cdef readonly list firsts, extents

@cython.final
cdef class Sstable:
    cdef readonly object info
    cdef object _files
    cdef CacheTable _cached
    cdef RecentBlocks _recent
    cdef list _firsts, _extents, _masks
    cdef bint _is_obsolete

    @cython.locals(section=_Section, number=Py_ssize_t, word=uint64_t, mask=uint64_t)
    cpdef get(self, key, size_t hashed, bint reads_blocks)
    @cython.locals(
        section=_Section, firsts=list, more=tuple, number=Py_ssize_t, block=Py_ssize_t, step=Py_ssize_t,
        wanted=Py_ssize_t,
    )
    cpdef tuple extend(self, tuple rows, start, stop, Py_ssize_t limit, Py_ssize_t spare, bint reverse)
    cdef list _read_index(self)
    @cython.locals(section=_Section)
    cdef _Section _read_section(self, extent)
    @cython.locals(block=Block, recent=dict)
    cdef Block _block(self, extent, bint may_cache)
    cdef bytes _read(self, extent)
