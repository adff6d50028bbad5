"""The listening socket of a TCP or HTTP server.

Checked by: tests/http/test_server.py
"""

import asyncio
import errno
import socket

from ropewalk.errors import Rejected
from ropewalk.net.urls import is_local_host


def check_exposure(host: str, *, is_decided: bool) -> None:
    """Raise Rejected if other machines could reach `host`, and nobody has chosen or declined access control."""
    if not is_decided and not is_local_host(host):
        raise Rejected(
            f"On {host or 'all addresses'}, other machines could read and change all data. To secure it, run "
            "`ropewalk access init acc --host NAME` with this machine's name, and add `--access acc/node`. "
            "To serve everybody who reaches the port, add --no-access. "
            "In Python, pass `access=` or `no_access=True`."
        )


def open_listener(host: str, port: int, *, is_shared: bool = False) -> socket.socket:
    """Open a listening TCP socket on `host` and `port`. Raises Rejected if that fails.

    With `is_shared`, the port is one of `reserve_port`, and the system spreads its connections over its listeners.
    """
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    try:
        listener = socket.create_server((host, port), family=family, reuse_port=is_shared)
    except OSError as error:
        why = "it is in use" if error.errno == errno.EADDRINUSE else str(error.strerror)
        other = "host" if error.errno == errno.EADDRNOTAVAIL else "port"
        raise Rejected(f"Can't listen on {host}, port {port}: {why}. Use another {other}.") from error
    # Its connections inherit this. asyncio leaves it out, since `create_server` does not say that it makes TCP, and
    # without it the second part of each answer waits 40 ms for the client to confirm the first.
    listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return listener


async def close_server(server: asyncio.Server) -> None:
    """Stop accepting connections, and close the server's sockets.

    asyncio creates a connection's transport one turn after accepting it. If the server is closed in between, the
    connection is neither served nor closed.
    """
    loop = asyncio.get_running_loop()
    try:
        if isinstance(loop, asyncio.SelectorEventLoop):
            for listener in server.sockets:
                loop.remove_reader(listener.fileno())
            # One turn for the transports, and one for their protocols' `connection_made`.
            await asyncio.sleep(0)
            await asyncio.sleep(0)
    finally:
        server.close()


def reserve_port(host: str, port: int) -> socket.socket:
    """Return a socket that accepts no connections, but keeps a port for shared listeners. It needs Linux.

    Raises Rejected if the port is in use, even by shared listeners, or is reserved.
    """
    # The system would take back a port of its own choice when the listener stops, so another socket holds it first.
    with socket.socket() as holder:
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        holder.bind(("", 0))
        reserved = open_listener(host, port or holder.getsockname()[1])
    reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 0)
    reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
    reserved.shutdown(socket.SHUT_RD)
    return reserved
