"""Cluster-wide traces: each node stores its own spans, and a page collects them from all nodes.

    ROPEWALK_CONSOLE_SYSTEMS=bank=http://127.0.0.1:8081,carrier=http://127.0.0.1:8082     queries other systems too

Checked by: tests/console/test_traces.py
"""

import asyncio
import os
from typing import Final

import httpx
import msgspec

from ropewalk.console.limits import ROWS_PAGE, SILENT_S
from ropewalk.console.markup import link
from ropewalk.errors import RopewalkError
from ropewalk.http.clients.httpx_clients import ClientCredentials, OperatorAuth, login_of, without_login
from ropewalk.net.httpx_factory import new_httpx_client
from ropewalk.net.security.access_folder import AccessFolder
from ropewalk.net.urls import without_password
from ropewalk.observability.trace_buffer import KEPT, KeptSpan, TraceBuffer, TraceView
from ropewalk.runtime.cluster import Cluster

CONSOLE_SYSTEMS_VARIABLE: Final = "ROPEWALK_CONSOLE_SYSTEMS"
"""The environment variable that lists other local systems, as comma-separated NAME=URL pairs."""

HERE: Final = "here"
"""The `only` query value that stops a trace lookup from being forwarded to further systems."""

SPANS: Final = "spans"
"""The place below the console at which other systems fetch a trace's spans under access control."""

_ABOUT: Final = "console-traces"


class StepOf(msgspec.Struct, frozen=True):
    """A span, and the node that recorded it. For another system, `node` is its name and `at` its URL."""

    node: str
    span: KeptSpan
    at: str = ""


class _Asked(msgspec.Struct, frozen=True):
    trace: str = ""
    notable: bool = False


class _Told(msgspec.Struct, frozen=True):
    node: str
    spans: list[KeptSpan] = []
    traces: list[TraceView] = []


class Traces:
    """Queries over the traces stored on all nodes. With `access`, it asks other systems as their peer."""

    def __init__(self, cluster: Cluster, kept: TraceBuffer = KEPT, *, access: AccessFolder | None = None) -> None:
        self._access = access
        self._cluster = cluster
        self._kept = kept
        cluster.note(_ABOUT, self._tell)
        named = [each.strip().rpartition("=") for each in os.environ.get(CONSOLE_SYSTEMS_VARIABLE, "").split(",")]
        self._systems = {url.rstrip("/"): name or without_password(url) for name, _, url in named if url}

    async def find(self, trace: str, *, only_here: bool = False) -> list[StepOf]:
        """Return a trace's spans in start order, including those of other systems unless `only_here`."""
        steps = [StepOf(told.node, span) for told in await self._ask(_Asked(trace)) for span in told.spans]
        if self._systems and not only_here:
            tls = None if self._access is None else self._access.client_context()
            async with new_httpx_client(httpx.AsyncClient, timeout=SILENT_S, tls=tls) as http:
                found = await asyncio.gather(*[_elsewhere(http, at, trace, self._access) for at in self._systems])
            for (at, name), spans in zip(self._systems.items(), found, strict=True):
                steps += [StepOf(name, span, without_login(at)) for span in spans]
        return sorted(steps, key=lambda each: (each.span.start_ns, -each.span.end_ns))

    async def newest(self, *, notable: bool) -> list[TraceView]:
        """Return one summary for each recent trace, taken from the node where the trace started."""
        found: dict[str, TraceView] = {}
        for told in await self._ask(_Asked(notable=notable)):
            for each in told.traces:
                known = found.get(each.trace)
                if known is None or each.start_ns < known.start_ns:
                    found[each.trace] = each
        return sorted(found.values(), key=lambda each: -each.start_ns)[:ROWS_PAGE]

    async def _ask(self, asked: _Asked) -> list[_Told]:
        question = msgspec.msgpack.encode(asked)
        try:
            told = await self._cluster.notes(_ABOUT, question)
        except RopewalkError:
            told = [self._tell(question)]
        return [msgspec.msgpack.decode(each, type=_Told) for each in told]

    def _tell(self, question: bytes) -> bytes:
        asked = msgspec.msgpack.decode(question, type=_Asked)
        if asked.trace:
            return msgspec.msgpack.encode(_Told(self._cluster.name, [*self._kept.get(asked.trace)]))
        newest = [*self._kept.listed(ROWS_PAGE, notable=asked.notable)]
        return msgspec.msgpack.encode(_Told(self._cluster.name, traces=newest))


async def _elsewhere(http: httpx.AsyncClient, at: str, trace: str, access: AccessFolder | None) -> list[KeptSpan]:
    """Fetch a trace's spans from the system at URL `at`. Return an empty list on any failure."""
    address = f"{at}{link('traces', trace, only=HERE)}"
    headers = {"accept": "application/json"}
    if access is not None and at.startswith("https://"):
        address = f"{at}{link(SPANS, trace)}"
        headers["authorization"] = f"Bearer {access.node_credentials()[0]}"
    try:
        auth = login_of(address) if access else OperatorAuth(at, ClientCredentials(api_key=""))
        answer = await http.get(without_login(address), headers=headers, auth=auth)
        found = msgspec.json.decode(answer.content, type=list[StepOf]) if answer.is_success else []
    except httpx.HTTPError, httpx.InvalidURL, ValueError, RecursionError:
        return []
    return [each.span for each in found]
