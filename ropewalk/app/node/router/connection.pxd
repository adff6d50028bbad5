cimport cython

from ropewalk.app.node.router cimport links
from ropewalk.http.protocol cimport connections

@cython.final
cdef class _SharedParser:
    cdef RouterConnection connection
    cdef object parser

@cython.final
cdef class _SmallCycle:
    cdef public bint keep_alive, response_started, response_complete, disconnected
    cdef readonly object scope

cdef class RouterConnection(connections.Connection):
    cdef links.LinkTable _table
    cdef links.NodeLink _link
    cdef _SharedParser _shared
    cdef _SmallCycle _small_cycle
    cdef list _idle_parsers
    cdef public bytes encoded_request
    cdef object _small, _upload
    cdef bytes _body, _peer
    cdef bint _may_upload, _has_head, _is_parser_clean
    cdef long long _number, _unacknowledged

    @cython.locals(shared=_SharedParser)
    cdef _new_parser(self)
    cdef _parse(self, data)
    cpdef on_message_begin(self)
    cpdef on_headers_complete(self)
    cpdef on_body(self, bytes body)
    cpdef on_message_complete(self)
    cdef _new_request(self, method, path, query_string, version, headers)
    cdef _send(self, request)

@cython.locals(hosts=int, name=bytes, value=bytes)
cdef list _headers_if_small(list headers)
cdef list _end_to_end(list headers)
