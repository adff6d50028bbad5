"""Limits of HTTP connections, each with its reason. The relations between them are checked on import.

Checked by: tests/http/test_connections.py
"""

from typing import Final

from ropewalk.errors import invariant

HEAD_BYTES_MAX: Final = 32_768  # Browsers and proxies send a few kilobytes.
"""Maximum size of the request line and headers; larger ones get status 431."""

PIECE_BYTES: Final = 4_096
"""Bytes of a connection that are parsed at a time, except within a body.

Parsing pauses while requests are queued, which slows a fast sender down.
"""

CONNECTIONS_MAX: Final = 8_192
"""Maximum number of open connections, or fewer if the process's open-file limit is lower.

Beyond it, a new connection evicts those that have been idle longest. If none is idle, it gets status 503. Set
it with ROPEWALK_CONNECTIONS.
"""

BUFFERED_BYTES_MAX: Final = 512 * 1_048_576
"""Bodies, unread responses and live results that one process holds for all callers. Set it with ROPEWALK_BUFFER_MB.

With their copies, they can take about three times as much memory.
"""

UNCOUNTED_BYTES: Final = 16_384
"""Size up to which a body or response counts in no budget. The number of connections bounds those."""

LIMITED_PERCENT: Final = 50
"""A tenant's share of the requests and bytes that others leave free, and each of its callers' share of that.

So one limited key gets about 1,900 open requests and 120 MiB. Set it with ROPEWALK_LIMITED_PERCENT.
"""

UNLIMITED_PERCENT: Final = 90
"""The share of a caller that has no owner limit, which is often a whole program."""

RESERVED_PERCENT: Final = 3
"""The share of connections that is kept for `/health` and `/metrics`. Admins have as much again to themselves."""

FILES_KEPT: Final = 256
"""File descriptors reserved for logs, snapshots and blobs, which connections may not use."""

REFUSED_MAX: Final = 128
"""Number of connections over the limit that still get status 503. Further ones are closed at once."""

FIRST_REQUEST_S: Final = 30.0
"""How long a new connection may send nothing. Browsers open some in advance."""

REQUEST_S: Final = 30.0
"""Base timeout for receiving a request, extended by `REQUEST_BYTES_PER_S`. Slower requests get 408."""

REQUEST_BYTES_PER_S: Final = 8_192
"""Minimum upload rate. A request that arrives at least this fast never times out, whatever its size."""

IDLE_S: Final = 620.0
"""Keep-alive timeout of an idle connection.

A proxy must close it first, or it may send a request on a closed connection. nginx and AWS close after 60 s, Oracle
Cloud after 300 s, and Google Cloud after 600 s.
"""

UNREAD_S: Final = 30.0
"""How long a client may take no byte of its answer before the connection is closed."""

LINGER_S: Final = 2.0
"""How long a refused connection is still read before it is closed. Otherwise the client might lose the refusal.

A request that is refused for its content gets `REQUEST_S` to finish sending.
"""

FORWARDED_BYTES_MAX: Final = 67_108_864
"""Maximum size of a request or response body that an edge node or proxy forwards.

For anything larger, such as a backup, call the node directly.
"""

HELD_BYTES_MAX: Final = 4 * FORWARDED_BYTES_MAX
"""Maximum total size of the request bodies buffered by an edge node or proxy. Beyond it, status 503.

Bodies larger than a command may use only half of it.
"""

FORWARDED_RUNNING_MAX: Final = 4_096
"""Maximum concurrent requests from an edge node or proxy to one node, including long polls."""

invariant(PIECE_BYTES <= HEAD_BYTES_MAX, "a head may be larger than a piece")
invariant(IDLE_S > FIRST_REQUEST_S, "a connection that was used is kept longer than one that was not")
invariant(FORWARDED_BYTES_MAX <= HELD_BYTES_MAX // 2, "there is room for the largest body")
