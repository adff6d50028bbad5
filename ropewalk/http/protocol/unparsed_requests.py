"""The direct requests that go to their leader unparsed: see `ropewalk.runtime.calls.unparsed_dispatch`.

    the client's process    checks the credential and the budget, reads the routing argument, and formats the response
    the leader              parses the arguments, checks a limited caller's ownership, and runs the call

A process that leads none of a service's partitions has time to spare. It parses its requests itself, and runs the
queries of its replicas. So does any process in a deploy, or for a client that has other code.

Promise:    the response is the one that the request would get if it were parsed here.
Checked by: tests/http/test_unparsed_requests.py
"""

from collections import defaultdict
from collections.abc import Callable, Sequence
from functools import partial
from time import monotonic
from typing import Any, cast

from ropewalk.http.protocol.direct_requests import STAMP_HEADER, DirectRequest, DirectRoute, DirectTerms
from ropewalk.runtime.calls.leader_protocol import UnparsedCall
from ropewalk.runtime.calls.parsers import PARSER, Parser
from ropewalk.runtime.calls.placed_partition import remote_leader_of, replica_of
from ropewalk.runtime.calls.remote_partition import RemotePartition, Returned
from ropewalk.runtime.node.node import Node
from ropewalk.runtime.service.handles import PartitionHandle, ServiceHandle

AddUnparsed = Callable[[DirectRequest, bytes, bytes], bool]
"""A function that takes a request with its arguments' text and its id, or returns False if it must be parsed here."""


class UnparsedRequests:
    """Requests with the same service and terms, for the partitions whose `leaders` take them unparsed."""

    def __init__(self, node: ServiceHandle, parser: Parser, terms: DirectTerms) -> None:
        self._node, self._parser, self.terms = node, parser, terms
        self.received: list[DirectRequest] = []
        self.calls: list[UnparsedCall] = []
        self.routed = defaultdict[PartitionHandle, list[int]](list)
        self.leaders: dict[PartitionHandle, RemotePartition] = {}
        self._numbers: dict[int, list[int] | None] = {-1: None}
        """The entry of `routed` by a partition's number, or None if its requests are parsed here."""

    def adder_for(self, route: DirectRoute) -> AddUnparsed | None:
        """Return the function that adds a route's requests, or None if they are all parsed here."""
        if route.is_parsed_until_s and monotonic() < route.is_parsed_until_s:
            return None
        name = f"{route.method} {route.path.removeprefix(route.below)}"
        partition_of = self._parser.router(name, self._node)
        return None if partition_of is None else partial(self._add, name, partition_of)

    def _add(
        self, route: str, partition_of: Callable[[bytes], int], request: DirectRequest, text: bytes, request_id: bytes
    ) -> bool:
        if request.is_returned or STAMP_HEADER in request.headers:
            return False
        number = partition_of(text)
        numbers = self._numbers[number] if number in self._numbers else self._look_up(number)
        if numbers is None:
            return False
        numbers.append(len(self.calls))
        self.calls.append((route, text, request_id))
        self.received.append(request)
        return True

    def _look_up(self, number: int) -> list[int] | None:
        partition, numbers = self._node.partitions[number], None
        leader = remote_leader_of(partition)
        if leader is not None and leader.takes_unparsed(self._parser.checksum, self.terms.deadline_s):
            self.leaders[partition], numbers = leader, self.routed[partition]
        self._numbers[number] = numbers
        return numbers


def unparsed_requests(node: ServiceHandle, terms: DirectTerms) -> UnparsedRequests | None:
    """Return an empty collection for a service, or None if this process parses all its requests."""
    if len(node.partitions) == 1:
        return None
    for partition in node.partitions:
        if (replica := replica_of(partition)) is not None and replica.leads:
            parser = PARSER.of(cast(Node, node).service)
            return None if parser is None else UnparsedRequests(node, parser, terms)
    return None


def take_back(
    received: Sequence[DirectRequest], outcomes: Sequence[tuple[int, Any]], add: Callable[[DirectRequest], None]
) -> bool:
    """If a leader has returned its requests, `add` them again to be parsed here, and return True."""
    if type(outcomes[0][1]) is not Returned:
        return False
    for number, _ in outcomes:
        received[number].is_returned = True
        add(received[number])
    return True
