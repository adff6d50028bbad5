r"""Frames: a query that repeats an earlier request of its HTTP connection, with other arguments.

    POST /queries/customer                     ──►
    Connection: ropewalk-frames                ◄──    200 OK
                                                      Ropewalk-Frames: HANDLE
    \0, HANDLE, length, \r\n\r\n, arguments    ──►
                                               ◄──    \0, two lengths, token, result;  or any HTTP response

As with a prepared statement, neither side formats or parses headers again. The server handles a frame as the request
that its handle names, so that request's credential, permissions and limits are checked each time.

A proxy removes the `Connection` header (RFC 9110, 7.6.1), and release 0.10.0 ignores it, so neither gets a frame. A
proxy that passes it on refuses the first frame at its empty line. Handles are random, because such a proxy may send
the requests of several clients over one connection.

Checked by: tests/http/test_frames.py
"""

from struct import Struct
from typing import Final

FRAMES: Final = b"ropewalk-frames"
"""The connection option that asks for a handle, and the name of the response header that has it."""

MARK: Final = b"\0"
"""The first byte of a frame, with which no HTTP message begins."""

EMPTY_LINE: Final = b"\r\n\r\n"
HANDLE_BYTES: Final = 24

QUERY_HEAD: Final = Struct(f"!c{HANDLE_BYTES}sH4s")
"""The `MARK`, a handle, the length of the arguments, and an `EMPTY_LINE`."""

ANSWER_HEAD: Final = Struct("!cHI")
"""The `MARK`, and the lengths of the token and of the result's JSON."""

ARGUMENT_BYTES_MAX: Final = 8_192
"""Larger arguments go by HTTP, where they count in their caller's budget while they arrive."""
