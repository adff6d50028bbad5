"""The apps that offer local reads, and the callers who get them.

Under `ropewalk serve`, a reader may run the queries that the direct path would answer for its credential. That leaves
out a rate limit, a wrapped handler, and a node that traces all requests. The workers of `App.open` call each other
without a credential.

Checked by: tests/app/node/local_reads
"""

import logging
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import cast
from urllib.parse import urlsplit

from starlette.types import Scope

from ropewalk.app.callables.registry import APP_CODE, Registry
from ropewalk.app.node.local_reads.leader import Admission, ReaderSessions
from ropewalk.app.node.local_reads.protocol import IS_SUPPORTED, Hello, Permit, address_of
from ropewalk.app.node.optimistic.store_copy import PublishingStore
from ropewalk.app.state_machine.machine import AppMachine
from ropewalk.errors import RopewalkError
from ropewalk.http.authorization import UNCOUNTED, VERIFIED
from ropewalk.http.protocol.direct_requests import DirectRoute, QueryHandler
from ropewalk.runtime.calls.placed_partition import replica_of
from ropewalk.runtime.node.node import Node

LOG = logging.getLogger("ropewalk")


@contextmanager
def offered_at_url(node: Node, url: str, routes: Sequence[DirectRoute]) -> Iterator[None]:
    """Offer local reads to the processes that are connected to an app's own port."""
    routes = [each for each in routes if each.node is node and each.method == "POST"]
    routes = [each for each in routes if isinstance(each.handler, QueryHandler)]
    if not routes:
        yield
        return
    parts = urlsplit(url)
    admission = _ByCredential(node, parts.hostname or "", routes)
    with _offered(node, address_of(node.name, parts.port, routes[0].below), admission):
        yield


@contextmanager
def offered_in_folder(node: Node, folder: Path) -> Iterator[None]:
    """Offer local reads to the processes that have opened the same data folder."""
    with _offered(node, address_in(folder, node.name), _Workers(cast(Registry, APP_CODE.of(node.service)))):
        yield


def address_in(folder: Path, app_name: str) -> str:
    """Return the address of an app's offer to the workers that share a folder."""
    status = folder.stat()
    return address_of(app_name, status.st_dev, status.st_ino)


@contextmanager
def _offered(node: Node, address: str, admission: Admission) -> Iterator[None]:
    code, partition = APP_CODE.of(node.service), replica_of(node.partitions[0])
    # The keys of `Encoded` fields may be only on the node, and a decoder need not raise without them.
    if not IS_SUPPORTED or code is None or code.encodings or partition is None:
        yield
        return
    machine = cast(AppMachine, partition.partition.machine)
    with ExitStack() as stack:
        store = machine.store
        if machine.is_only_replica and not machine.is_split and isinstance(store, PublishingStore) and store.folder:
            try:
                sessions = ReaderSessions(code, partition, store.folder, admission)
                stack.enter_context(sessions.listening(address))
            except OSError as error:
                LOG.info("%s offers no local reads: %s", node.name, error)
            else:
                if node.guard is not None:
                    node.guard.on_change.append(sessions.revoke)
                    stack.callback(node.guard.on_change.remove, sessions.revoke)
        # A recovery replaces the machine, which must then be freed.
        del machine, store
        yield


class _Workers:
    """The admission of processes that share the node. They check their callers themselves."""

    def __init__(self, code: Registry) -> None:
        self._names = {*code.queries}

    async def permit(self, hello: Hello) -> Permit:
        return Permit(self._names, None, hello.permit_s)


class _ByCredential:
    """The admission of connected processes to a node that listens on `host`."""

    def __init__(self, node: Node, host: str, routes: Sequence[DirectRoute]) -> None:
        self._guard, self._host = node.guard, host
        self._routes = {each.path.removeprefix(f"{each.below}/queries/"): each for each in routes}

    async def permit(self, hello: Hello) -> Permit:
        if self._host not in (hello.host, "::" if ":" in hello.host else "0.0.0.0"):
            return Permit()
        if self._guard is None:
            return Permit({*self._routes}, None, hello.permit_s)
        # Without this header, a certificate or a cookie would decide.
        if all(name != b"authorization" for name, _ in hello.headers):
            return Permit()
        scope: Scope = {"type": "http", "headers": hello.headers, "query_string": b"", UNCOUNTED: True}
        try:
            # It caches the credential, without which no route admits it.
            await self._guard.identify(scope, is_public=True)
        except RopewalkError:
            return Permit()
        names = {name for name, each in self._routes.items() if each.admits is not None and each.admits(scope)}
        return Permit(names, scope.get(VERIFIED), min(hello.permit_s, self._guard.trusted_for_s(hello.headers)))
