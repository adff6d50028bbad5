cimport cython

from ropewalk.core.lsm.kernel cimport bisect_left, bisect_right, merge_rows
from ropewalk.core.lsm.memtable cimport Memtable
from ropewalk.core.lsm.sstable cimport Sstable

cdef Py_ssize_t _SPARE_ROWS

@cython.final
cdef class SortedRun:
    cdef public object tier, floor, inputs, steps
    cdef readonly list files, firsts, lasts

    @cython.locals(file=Sstable, first=Py_ssize_t, end=Py_ssize_t, number=Py_ssize_t, rows=tuple)
    cdef tuple _rows(self, start, stop, Py_ssize_t limit, bint reverse)

@cython.locals(run=SortedRun, file=Sstable, number=Py_ssize_t, hashed=size_t)
cpdef find(list runs, key, bint reads_blocks)

@cython.locals(
    run=SortedRun, memtable=Memtable, parts=list, keys=list, values=list, rows=tuple, is_narrowed=bint,
    in_memory=Py_ssize_t, count=Py_ssize_t, step=Py_ssize_t, number=Py_ssize_t, first=Py_ssize_t, end=Py_ssize_t,
)
cpdef tuple short_scan(list memtables, list runs, start, stop, Py_ssize_t limit, bint reverse)
