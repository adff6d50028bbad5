cimport cython

from ropewalk.app.node.router cimport routes

cdef Py_ssize_t _BATCH_MAX, _PAUSE_BATCH_MIN
cdef double _HOLD_MAX_S
cdef object _encode

@cython.final
cdef class LinkTable:
    cdef bint is_closing
    cdef readonly Py_ssize_t batch_min
    cdef Py_ssize_t _turn, _arrivals
    cdef list _links, _usable, _rotation
    cdef dict _apps, _leaders, _routes

    @cython.locals(link=NodeLink, entry=tuple, route=routes.FunctionRoute, leaders=list, partition=Py_ssize_t)
    cpdef NodeLink send(self, request, requester)
    @cython.locals(link=NodeLink, calls=Py_ssize_t)
    cdef resize_batches(self)
    @cython.locals(link=NodeLink)
    cpdef _end_turn(self)
    cdef bint has_route(self, target) except -1

@cython.final
cdef class NodeLink:
    cdef LinkTable _table
    cdef readonly object transport, greeted, status
    cdef readonly bint is_silent, is_behind
    cdef object _loop, _timer, _unread
    cdef object _batch
    cdef Py_ssize_t unsent
    cdef list _signals, _silent_numbers
    cdef dict calls, _others
    cdef bint is_due
    cdef long long _number, _old_number, _ticks, _quiet_ticks, _timed_number
    cdef double _timed_since_s, round_trip_s

    @cython.locals(number=object)
    cdef add(self, request, requester, bint is_call)
    cdef flush_soon(self)
