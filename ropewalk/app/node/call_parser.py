"""An app's `runtime.calls.parsers.Parser`: which calls travel to their leader unparsed, and how it parses them.

A sender parses a call itself if the app's code takes part in that. Such code may change the routing argument, or give
another result when a retry is parsed again. So it does for a query without a routing argument, which any replica of
its partition may run.

Checked by: tests/http/test_unparsed_requests.py
"""

from collections import defaultdict
from collections.abc import Callable, Iterable
from functools import cached_property
from typing import Any, cast

from ropewalk.app.callables.calls.functions import Command, Function
from ropewalk.app.callables.registry import Registry
from ropewalk.app.database.key_placement.routing import VALIDATED
from ropewalk.app.node.router.routes import FunctionRoute, PartitionCache
from ropewalk.app.node.serving.routes import path_of
from ropewalk.app.state_machine.deploys.release_name import installation_checksum
from ropewalk.core.machine import AttributedRequest, Request
from ropewalk.core.partitioning import Partitioning
from ropewalk.runtime.calls.leader_protocol import ReadUnparsed, SubmitUnparsed
from ropewalk.runtime.node.node import Node
from ropewalk.runtime.service.handles import ServiceHandle
from ropewalk.runtime.service.operations import Operation


class CallParser:
    """The parser of an app's commands and queries, by the handlers of their `operations`."""

    def __init__(self, code: Registry, operations: Iterable[Operation]) -> None:
        self._code = code
        functions = {path_of(each): each for each in (*code.commands.values(), *code.queries.values())}
        self._routes: dict[str, tuple[Function[Any, Any], Any]] = {
            f"{each.method} {each.path}": (functions[each.path], each.handler) for each in operations
        }
        self._partitioning: Partitioning = 1
        self._routers: dict[str, Callable[[bytes], int] | None] = {}
        self._caches = defaultdict[str, PartitionCache](PartitionCache)

    @cached_property
    def checksum(self) -> bytes:
        """The checksum of this process's code."""
        return installation_checksum(self._code)

    def router(self, route: str, node: ServiceHandle) -> Callable[[bytes], int] | None:
        """Return the function that guesses a call's partition from its text, or None if the sender must parse it."""
        if (partitioning := cast(Node, node).partitioning) != self._partitioning:
            self._partitioning, self._routers = partitioning, {}
            self._caches.clear()
        if route not in self._routers:
            self._routers[route] = self._new_router(route)
        return self._routers[route]

    def _new_router(self, route: str) -> Callable[[bytes], int] | None:
        if route not in self._routes:
            return None
        function = self._routes[route][0]
        rule = function.routing_rule
        if not function.arguments.is_plain or rule.kind == VALIDATED:
            return None
        if not rule.parameter and not isinstance(function, Command):
            return None
        router = FunctionRoute(rule, self._partitioning, self._caches[rule.kind])
        return router.partition_of_url if route.startswith("GET") else router.partition_of_body

    def requests(self, batch: SubmitUnparsed, node: ServiceHandle, partition: int) -> list[Request] | None:
        """Return a batch's requests, or None if one is invalid or belongs to another partition."""
        partitioning, caller = cast(Node, node).partitioning, batch.caller
        requests: list[Request] = []
        try:
            for route, text, request_id in batch.calls:
                function, handler = self._routes[route]
                if function.home_of(call := handler.parse(text), partitioning) != partition:
                    return None
                command = handler.encode(call)
                if caller is None:
                    requests.append(Request(request_id, command))
                else:
                    requests.append(AttributedRequest(request_id, command, caller))
        except Exception:  # noqa: BLE001 - the sender finds the same fault, and reports it
            return None
        return requests

    def queries(self, batch: ReadUnparsed) -> list[bytes] | None:
        """Return a batch's encoded queries, or None if one is invalid or not permitted."""
        if batch.parses_as != self.checksum:
            return None
        caller, queries = batch.caller, []
        try:
            for route, text, _ in batch.calls:
                handler = self._routes[route][1]
                call = handler.parse(text, "")
                if caller is not None and caller.only:
                    handler.check_owner(caller, call)
                queries.append(handler.encode(call, caller, batch.deadline_s))
        except Exception:  # noqa: BLE001 - the sender finds the same fault, and reports it
            return None
        return queries
