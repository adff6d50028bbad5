"""A blocking client of a service, for code without asyncio, such as Flask, Django and scripts.

    library = BlockingClient("http://127.0.0.1:8080")           one for the whole program
    book = library.ask(LEND, LendBook("978-0142437247", "ada"), key="loan-42")
    for book in library.each(LIST_BOOKS, ListBooks()): ...

Requests run in a background thread, which starts with the first request. All threads of a program may share a client.
A forked process starts its own thread.

Promise:    endpoints, responses and errors are the same as in `ropewalk.http.clients.client`.
Checked by: tests/http/test_blocking_client.py
"""

from collections.abc import Callable, Coroutine, Iterator, Sequence
from concurrent.futures import CancelledError
from pathlib import Path
from typing import Any, TypeVar

import msgspec

from ropewalk.core.limits import DEADLINE_DEFAULT_S
from ropewalk.core.pagination import Page, Paged
from ropewalk.errors import OutcomeUnknown
from ropewalk.host.background_loop import BackgroundLoop
from ropewalk.http.clients.client import ServiceClient, connect
from ropewalk.http.clients.httpx_clients import ApiKey
from ropewalk.http.endpoints import Endpoint
from ropewalk.net.resilience.admission import DEFAULT_PRIORITY, Priority
from ropewalk.storage.ports.read_levels import STRONG, ReadLevel

A = TypeVar("A")
B = TypeVar("B", bound=msgspec.Struct)
P = TypeVar("P", bound=Paged)
R = TypeVar("R")


class BlockingClient:
    """A blocking, thread-safe client of a service at one or more URLs. Its credentials are as in `connect`."""

    def __init__(
        self,
        at: str | Sequence[str],
        *,
        api_key: ApiKey | None = None,
        ca: str | Path | None = None,
        client_cert: str | Path | None = None,
    ) -> None:
        self._thread = BackgroundLoop(
            lambda: connect(at, api_key=api_key, ca=ca, client_cert=client_cert), name="ropewalk client"
        )

    def __enter__(self) -> BlockingClient:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def ask(
        self,
        offer: Endpoint[B, A],
        body: B,
        *,
        key: str = "",
        level: ReadLevel = STRONG,
        deadline_s: float = DEADLINE_DEFAULT_S,
        priority: Priority = DEFAULT_PRIORITY,
    ) -> A:
        """Call an endpoint, as `ServiceClient.ask` does."""
        return self._result(
            lambda client: client.ask(offer, body, key=key, level=level, deadline_s=deadline_s, priority=priority)
        )

    def each(self, offer: Endpoint[P, Page[R]], body: P, *, level: ReadLevel = STRONG) -> Iterator[R]:
        """Yield the rows of a list, page after page."""
        while True:
            page = self.ask(offer, body, level=level)
            yield from page.items
            if page.next is None:
                return
            body = msgspec.structs.replace(body, after=page.next)

    @property
    def seen(self) -> ReadLevel:
        """A read level that includes every response this client has received with a consistency token."""
        return self._thread.resource().seen

    def close(self) -> None:
        """Close the connections and stop the background thread. A later request reconnects.

        Threads that are waiting for a response get OutcomeUnknown.
        """
        self._thread.close()

    def _result(self, ask: Callable[[ServiceClient], Coroutine[Any, Any, A]]) -> A:
        asked = self._thread.submit(ask)
        try:
            return asked.result()
        except CancelledError as error:
            raise OutcomeUnknown("The client was closed before the answer came.") from error
        finally:
            # An interrupted caller no longer wants the response.
            asked.cancel()
