cimport cython

from ropewalk.core.lsm.empty_ranges cimport EmptyRanges
from ropewalk.core.lsm.kernel cimport bisect_right
from ropewalk.core.lsm.memtable cimport Memtable
from ropewalk.core.lsm.read_cache cimport CacheTable
from ropewalk.core.lsm.sorted_run cimport find, short_scan


cdef class StoreReader:
    cdef public object expired, redact, read_error, _hides
    cdef public Memtable _memtable
    cdef public list _flushes, _runs
    cdef public EmptyRanges _empty, _gaps
    cdef readonly CacheTable _cached_rows
    cdef object _empty_under
    cdef size_t _misses
    cdef bint _caches_rows

    @cython.locals(memtable=Memtable)
    cdef _get_older(self, key)
    cdef _note_miss(self, key)
    @cython.locals(at=Py_ssize_t)
    cdef list _runs_for(self, start, stop)
