"""The protocol's profiles: the shop's own, and those that it fetches from agents.

    GET /.well-known/ucp                                        the shop's profile
    UCP-Agent: profile="https://agent.example/profile.json"     the agent's, which says where order events go

Profiles are fetched only from the hosts listed in the shop's settings.

Checked by: tests/systems/commerce/checkout/test_protocol.py, test_agents.py
"""

import asyncio
import logging
import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import cache
from http import HTTPStatus
from typing import Any, Final
from urllib.parse import urlsplit

import httpx
import msgspec
from starlette.requests import Request as HttpRequest

from ropewalk.access import ANONYMOUS, Caller, check_owner, verified_caller
from ropewalk.core import Finding
from ropewalk.errors import NotAccepted, RopewalkError
from ropewalk.events.webhooks import AddEndpoint, Begin, Endpoint, call_webhooks
from ropewalk.http import Problem, header
from ropewalk.net import PublicKey, is_local_host, new_httpx_client, tls_context_for
from ropewalk.runtime import ServiceHandle
from ropewalk.systems.commerce.checkout.documents import ORDER, ORDER_UCP, VERSION, Checkout, Order
from ropewalk.systems.commerce.checkout.limits import PROFILE_BYTES_MAX, PROFILE_S, TEXT_CHARS_MAX
from ropewalk.systems.commerce.checkout.machine import tag_of
from ropewalk.systems.commerce.checkout.messages import AGENTS, ListAgents, Look, Seen
from ropewalk.systems.commerce.checkout.payments import HANDLER, handlers

LOG = logging.getLogger("ropewalk")

AGENT: Final = b"ucp-agent"

OWNER: Final = "agent"
"""The kind of owner of checkouts and orders: `--only agent=PROFILE_URL`."""

_SITE: Final = f"https://ucp.dev/{VERSION}"
_SHOPPING: Final = "dev.ucp.shopping"
_EXTENDED: Final = f"{_SHOPPING}.checkout"
_CAPABILITIES: Final = {
    "checkout": None, "order": None, "discount": _EXTENDED, "fulfillment": _EXTENDED, "buyer_consent": _EXTENDED
}  # fmt: skip
_SIMULATION: Final = "dev.ropewalk.simulation"
_OUTSIDE: Final = "dev.ropewalk.outside"

_PROFILE: Final = re.compile(r'profile="([^"]*)"')
_AGENT_VERSION: Final = re.compile(r'version="([^"]*)"')

_ENCODER: Final = msgspec.json.Encoder()
_ORDER_UCP: Final = _ENCODER.encode(ORDER_UCP)

_AGAIN_S: Final = 60.0
"""How long to wait before a profile that can't be used is fetched again."""


_UNUSABLE: Final = (
    TimeoutError, httpx.HTTPError, httpx.InvalidURL, msgspec.MsgspecError, ValueError, RopewalkError
)  # fmt: skip
"""The errors raised if a profile can't be fetched or parsed, or its webhook endpoint is refused."""


class _Config(msgspec.Struct):
    webhook_url: str = ""


class _Capability(msgspec.Struct):
    config: _Config = msgspec.field(default_factory=_Config)


class _Ucp(msgspec.Struct):
    capabilities: dict[str, list[_Capability]] = {}


class AgentProfile(msgspec.Struct):
    """The parts of a shopping agent's profile that the shop uses."""

    ucp: _Ucp
    signing_keys: list[dict[str, Any]] = []


def shop_profile(url: str, keys: Sequence[PublicKey] = ()) -> dict[str, object]:
    """Return the UCP profile of the shop at `url`, with the public `keys` that sign its events."""
    capabilities = {
        f"{_SHOPPING}.{name}": [
            {
                "version": VERSION,
                "spec": f"{_SITE}/specification/{name.replace('_', '-')}",
                "schema": f"{_SITE}/schemas/shopping/{name}.json",
                **({} if extends is None else {"extends": extends}),
            }
        ]
        for name, extends in _CAPABILITIES.items()
    }
    rest = {
        "version": VERSION,
        "spec": f"{_SITE}/specification/overview",
        "transport": "rest",
        "schema": f"{_SITE}/services/shopping/rest.openapi.json",
        "endpoint": url,
    }
    return {
        "ucp": {
            "version": VERSION,
            "services": {_SHOPPING: [rest]},
            "capabilities": capabilities,
            "payment_handlers": _described(handlers()),
        },
        "signing_keys": keys,
    }


def with_ucp(document: Checkout | Order) -> bytes:
    """Encode a checkout or an order as JSON, with the protocol's `ucp` member first."""
    ucp = _ORDER_UCP if isinstance(document, Order) else _checkout_ucp(handlers())
    return b'{"ucp":' + ucp + b"," + _ENCODER.encode(document)[1:]


@cache
def _checkout_ucp(handlers: tuple[str, ...]) -> bytes:
    names = [f"{_SHOPPING}.{name}" for name in _CAPABILITIES if name != "order"]
    capabilities = {name: [{"version": VERSION}] for name in names}
    described = _described(handlers)
    return _ENCODER.encode({"version": VERSION, "capabilities": capabilities, "payment_handlers": described})


def _described(handlers: tuple[str, ...]) -> dict[str, object]:
    """Return payment handlers in the protocol's format, keyed by their kind."""
    kinds = {name: _SIMULATION if name == HANDLER else _OUTSIDE for name in handlers}
    return {kind: [{"id": name, "version": VERSION}] for name, kind in kinds.items()}


def own_agent(caller: Caller | None) -> str | None:
    """Return the shopping agent that a caller is limited to, or None."""
    return None if caller is None else caller.only.get(OWNER)


def is_shop(caller: Caller | None) -> bool:
    """Return True for the shop's own programs: callers that have a credential, and are not limited to an agent."""
    return caller is not None and caller.name != ANONYMOUS and own_agent(caller) is None


def agent_of(http: HttpRequest) -> str:
    """Return the shopping agent of a request: the caller's own, or else the one that UCP-Agent names.

    Raises Problem: 422 for an unsupported protocol version, 403 if the header names another than the caller's.
    """
    named, caller = named_agent(http), verified_caller(http)
    if named:
        check_owner(caller, OWNER, named)
    return named or own_agent(caller) or ""


def named_agent(http: HttpRequest) -> str:
    """Return the shopping agent's profile URL from the UCP-Agent header, or an empty string.

    Raises Problem (422) for an unsupported protocol version.
    """
    said = header(http, AGENT) or ""
    version = _AGENT_VERSION.search(said)
    if version is not None and version[1] != VERSION:
        detail = f"Version {version[1]} of the protocol is not served. Use {VERSION}."
        raise Problem(HTTPStatus.UNPROCESSABLE_ENTITY, "version_unsupported", detail)
    profile = _PROFILE.search(said)
    return profile[1][:TEXT_CHARS_MAX] if profile else ""


async def introduce_agents(shop: ServiceHandle, webhooks: ServiceHandle) -> None:
    """Register a webhook for each shopping agent's order events, at the URL in its profile, until cancelled.

    An agent whose profile can't be used is retried each minute. Its events wait in the log.
    """
    introduced, waiting = set[str](), 0
    async with shop.partitions[0].subscribe(AGENTS) as heard:
        with shop.cluster.attention.watching(lambda: _agent_findings(shop.name, waiting)):
            while True:
                listed = msgspec.convert((await shop.ask(ListAgents())).value, tuple[str, ...])
                seen = msgspec.convert((await shop.ask(Look())).value, Seen)
                for agent in listed:
                    if agent not in introduced and await introduce(shop, agent, webhooks, hosts=seen.shop.agents):
                        introduced.add(agent)
                waiting = sum(is_of(each, seen.shop.agents) for each in listed if each not in introduced)
                with suppress(NotAccepted):
                    await heard.event(deadline_s=_AGAIN_S)


def _agent_findings(shop: str, waiting: int) -> Iterator[Finding]:
    if waiting:
        yield Finding(
            "agents",
            shop,
            f"Agents that get no order events: {waiting:,}.",
            "Their profiles can't be fetched or used.",
            "The node's log names them. Tell their operators, or remove their hosts from the setting `agents`.",
        )


async def introduce(shop: ServiceHandle, agent: str, webhooks: ServiceHandle, *, hosts: tuple[str, ...]) -> bool:
    """Add an agent's webhook endpoint, if its profile is on one of `hosts`. Return True if no retry is needed."""
    if not is_of(agent, hosts):
        return False
    try:
        capabilities = (await profile_of(agent)).ucp.capabilities
        url = next((each.config.webhook_url for each in capabilities.get(ORDER, [])), "")
        if url:
            endpoint = Endpoint(tag_of(agent), url, (), subject_prefix=f"{tag_of(agent)}/", is_plain=True)
            await call_webhooks(shop, webhooks.name, AddEndpoint(endpoint, begin=Begin.OLDEST))
    except _UNUSABLE as error:
        LOG.warning("The profile of agent %s can't be used, so its order events wait: %r", agent, error)
        return False
    return True


def is_of(agent: str, hosts: tuple[str, ...]) -> bool:
    """Return True if a shopping agent's profile URL is an HTTP(S) URL on one of `hosts`."""
    try:
        parts = urlsplit(agent)
        return parts.scheme in ("http", "https") and parts.hostname in hosts
    except ValueError:
        return False


def has_safe_url(agent: str) -> bool:
    """Return whether a profile URL is safe from tampering in transit: it uses https, or a loopback host."""
    try:
        parts = urlsplit(agent)
        return parts.scheme == "https" or (parts.scheme == "http" and is_local_host(parts.hostname or ""))
    except ValueError:
        return False


async def profile_of(agent: str) -> AgentProfile:
    """Fetch the profile at a URL. Raises various errors if it is missing, invalid, too large or too slow."""
    body = b""
    async with (
        asyncio.timeout(PROFILE_S),
        new_httpx_client(httpx.AsyncClient, timeout=PROFILE_S, tls=tls_context_for(agent)) as client,
        client.stream("GET", agent, headers={"accept": "application/json"}) as answer,
    ):
        answer.raise_for_status()
        async for piece in answer.aiter_bytes():
            body += piece
            if len(body) > PROFILE_BYTES_MAX:
                raise httpx.DecodingError(f"the profile has more than {PROFILE_BYTES_MAX} bytes")
    return msgspec.json.decode(body, type=AgentProfile)
