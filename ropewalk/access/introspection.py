"""The route at which edge nodes have a node verify their callers' credentials, after RFC 7662.

    POST /access/introspect     {"authorization": "Bearer rwk_…", "address": "203.0.113.7"}
                                {"anonymous": [], "caller": {"name": "key:harbor", …}, "valid_s": 1.0}

It needs the node credential. So an error status is about the edge node, and a refusal of its caller is in the body.

Checked by: tests/access/test_edge_nodes.py
"""

import time
from collections.abc import Awaitable, Callable
from typing import Final

import msgspec

from ropewalk.access.credentials import Verified
from ropewalk.access.key_directory import KeyDirectory
from ropewalk.access.limits import EDGE_TRUSTS_S
from ropewalk.core.callers import Caller
from ropewalk.http.endpoints import CallOptions, operation_of
from ropewalk.http.problems import Problem
from ropewalk.http.router import Router
from ropewalk.net.security.access_folder import AccessFolder
from ropewalk.runtime.service.operations import Operation

INTROSPECT_PATH: Final = "/access/introspect"


class Introspect(msgspec.Struct, frozen=True):
    """The Authorization and Ropewalk-Who headers of a request, and the address that it came from."""

    authorization: bytes | None = None
    who: bytes = b""
    address: str = ""


class Denial(msgspec.Struct, frozen=True):
    """The problem with which a node would refuse a credential."""

    status: int
    name: str
    detail: str
    headers: dict[str, str]


class Introspection(msgspec.Struct, frozen=True):
    """A node's roles for anonymous callers and, if it was sent a credential, its `caller` or a `denial`.

    The caller may be trusted for `valid_s` seconds from when the request was sent.
    """

    anonymous: tuple[str, ...]
    caller: Caller | None = None
    valid_s: float = 0.0
    rate: float | None = None
    denial: Denial | None = None


def introspection_operation(
    access: AccessFolder, directory: KeyDirectory, verify: Callable[[bytes, bytes, str], Awaitable[Verified]]
) -> Operation:
    """Return the route. `verify` takes the members of an `Introspect`, and raises Problem for a bad credential."""

    async def introspect(_: object, asked: Introspect, __: CallOptions) -> Introspection:
        anonymous = access.settings.anonymous
        if asked.authorization is None:
            return Introspection(anonymous)
        # An edge node must not trust the keys for longer than this node may.
        confirmed_s = directory.confirmed_for_s
        try:
            verified = await verify(asked.authorization, asked.who, asked.address)
        except Problem as problem:
            return Introspection(
                anonymous, denial=Denial(problem.status, problem.name, str(problem), problem.headers)
            )
        valid_s = min(EDGE_TRUSTS_S, confirmed_s, verified.until_s - time.time())
        return Introspection(anonymous, verified.caller, valid_s, verified.rate)

    endpoint = Router(group="operation", write_terms=()).endpoint(
        INTROSPECT_PATH, "Verify a credential, for edge nodes", handler=introspect, method="POST", changes=False,
        needs="peer",
    )  # fmt: skip
    return operation_of(endpoint)
