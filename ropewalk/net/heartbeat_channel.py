"""The port through which a process with a blocked event loop shows the others that it is alive.

Heartbeats pass through the engine's servers. So a process that is cut off from its logs is not heard.

Not given:  delivery. A heartbeat that can't be sent at once is dropped.
Checked by: tests/runtime/cluster/test_busy_leaders.py
"""

from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from typing import Protocol, runtime_checkable

SendHeartbeat = Callable[[bytes], Awaitable[None]]


@runtime_checkable
class HeartbeatChannel(Protocol):
    """An engine that broadcasts messages of up to 3,900 bytes to all processes of its cluster."""

    heartbeat_listeners: list[Callable[[bytes], None]]
    """The functions that the engine calls on its event loop with each heartbeat, once a partition is open."""

    def heartbeat_sender(self) -> AbstractAsyncContextManager[SendHeartbeat]:
        """Open a separate connection, for the event loop of another thread. Failures raise RopewalkError."""
        ...
