"""The port by which a leader parses the calls that other processes forward to it as their clients sent them.

Apps implement it in `ropewalk.app.node.call_parser`. The senders are in `runtime.calls.unparsed_dispatch`.
"""

from collections.abc import Callable
from typing import Final, Protocol

from ropewalk.core.machine import Request
from ropewalk.runtime.calls.leader_protocol import ReadUnparsed, SubmitUnparsed
from ropewalk.runtime.service.extensions import ExtensionKey
from ropewalk.runtime.service.handles import ServiceHandle


class Parser(Protocol):
    """The parsing of a service's calls. A call's `route` is the method and the path of its operation."""

    @property
    def checksum(self) -> bytes:
        """A value that is equal in two processes only if they parse each call alike, at any time."""
        ...

    def router(self, route: str, node: ServiceHandle) -> Callable[[bytes], int] | None:
        """Return the function that guesses a call's partition from its text, or None if the sender must parse it."""
        ...

    def requests(self, batch: SubmitUnparsed, node: ServiceHandle, partition: int) -> list[Request] | None:
        """Return a batch's requests, or None if one is invalid or belongs to another partition."""
        ...

    def queries(self, batch: ReadUnparsed) -> list[bytes] | None:
        """Return a batch's encoded queries, or None if one is invalid or not permitted."""
        ...


PARSER: Final = ExtensionKey[Parser | None]("ropewalk.parser", default=None)
