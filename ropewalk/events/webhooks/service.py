"""Webhooks for a service: its events are sent to endpoints that can be added at runtime.

    orders = with_webhooks(Service.keyed("orders", …))
    POST /webhooks {"url": "https://example.org/hook"}

They have a log of their own, `orders-webhooks`, on the same engine.

Checked by: tests/events/webhooks/test_deliveries.py
"""

import os
from collections.abc import Callable, Mapping, Set
from functools import partial
from typing import Final
from urllib.parse import urlsplit

from ropewalk.access.encryption import access_of
from ropewalk.core.codec import decode_value, encode_value
from ropewalk.core.machine import Machine
from ropewalk.events.webhooks.deliveries import DeliveryEnvironment, deliver
from ropewalk.events.webhooks.machine import VERSION, answer, apply, check
from ropewalk.events.webhooks.messages import Command, ForgetSecret, ForgetUpload, ListEndpoints, Reply, State, Value
from ropewalk.events.webhooks.routes import webhook_operations
from ropewalk.events.webhooks.sources import COMPANION_KINDS
from ropewalk.host.system import now_ns, random_below
from ropewalk.http.builtin_routes.event_routes import DECLARED_KINDS
from ropewalk.http.companions import at_each_site
from ropewalk.net.http_client.client import HttpSender
from ropewalk.net.http_client.egress_policy import PUBLIC_ONLY
from ropewalk.net.http_client.sender import Sender
from ropewalk.net.urls import is_local_host
from ropewalk.runtime.replicas.features import attachable
from ropewalk.runtime.service.extensions import INTERNAL_EVENTS, extend
from ropewalk.runtime.service.handles import ServiceHandle
from ropewalk.runtime.service.retained_data import INVENTORY, RetainedData
from ropewalk.runtime.service.service import Companion, Service
from ropewalk.storage.indexes.event_history import UNTIL_READ

_ALL_NETWORKS: Final = ("0.0.0.0/0", "::/0")
_NO: Final = ("0", "false", "no", "off")
_SUFFIX: Final = "-webhooks"


@attachable
@at_each_site
def with_webhooks(
    service: Service,
    *,
    kinds: Set[str] | None = None,
    internal: Set[str] = frozenset(),
    companion_kinds: Mapping[str, Set[str]] | None = None,
    sender: Callable[[], Sender] | None = None,
    through: Callable[[ServiceHandle, Sender], Sender] | None = None,
    proxy: str | None = None,
    public_only: bool | None = None,
    clock_ns: Callable[[], int] = now_ns,
    draw: Callable[[int], int] = random_below,
) -> Service:
    """Return the service or app with a companion that sends its events as webhooks, and routes under /webhooks.

    Events of `internal` kinds go only to endpoints that name their kind. Requests use the `proxy` URL, or HTTP_PROXY
    and HTTPS_PROXY. `public_only` blocks private addresses. Its default is ROPEWALK_WEBHOOKS_PUBLIC_ONLY, or else
    whether the node listens beyond loopback. A custom `sender` must handle proxies and addresses itself.
    `through(service, sender)` returns a wrapped sender, for example to add another kind of signature.

    `kinds` are all kinds of events that endpoints can get. An endpoint or subscribing app that names another one
    gets a warning.
    `companion_kinds` maps names of companions to kinds of their events, which endpoints also get by naming them.

    Under access control, private addresses are always blocked, except those in `webhook_networks`.

    With several sites, each site sends the events that happened there.
    """
    if of_features := INTERNAL_EVENTS.of(service):
        internal = internal | of_features

    async def follow(followed: ServiceHandle, own: ServiceHandle) -> None:
        def to_send() -> Sender:
            made = webhook_sender(own, proxy=proxy, public_only=public_only) if sender is None else sender()
            return made if through is None else through(followed, made)

        await deliver(followed, own, DeliveryEnvironment(to_send, clock_ns, draw), internal=internal)

    if kinds is not None:
        service = extend(service, DECLARED_KINDS.to({*kinds, *internal}))
    if companion_kinds:
        service = extend(service, COMPANION_KINDS.to(companion_kinds))
    own = endpoint_service(service.name)
    return extend(
        service,
        companions=[Companion(own, follow)],
        operations=webhook_operations(own.name, internal=internal, kinds=kinds),
    )


def webhook_sender(node: ServiceHandle, *, proxy: str | None = None, public_only: bool | None = None) -> HttpSender:
    """Return a sender that keeps the rules of `with_webhooks` for proxies and addresses. Close it after use."""
    if (access := access_of(node)) is not None:
        return HttpSender(proxy=proxy, public_only=True, networks=lambda: access.settings.webhook_networks)
    if public_only is None and (setting := os.environ.get(PUBLIC_ONLY)):
        public_only = setting.lower() not in _NO
    if public_only is None:
        return HttpSender(proxy=proxy, public_only=True, networks=partial(_default_networks, node))
    return HttpSender(proxy=proxy, public_only=public_only)


def _default_networks(node: ServiceHandle) -> tuple[str, ...]:
    """Allow private addresses unless other machines can add endpoints. A node listens only after it has opened."""
    url: str | None = getattr(node.cluster, "url", None)
    return _ALL_NETWORKS if url is None or is_local_host(urlsplit(url).hostname or "") else ()


def endpoint_service(owner: str) -> Service:
    """Return the service that holds the webhook endpoints of the service `owner`."""
    own = Service.keyed(
        f"{owner}{_SUFFIX}",
        commands=Command,
        messages=ForgetSecret | ForgetUpload,
        value=Value,
        reply=Reply,
        queries=ListEndpoints,
        events_kept=UNTIL_READ,
        answer=answer,
        apply=apply,
        check=check,
        version=VERSION,
    )
    return extend(own, INVENTORY.to(_dead_messages))


async def _dead_messages(machine: Machine) -> list[RetainedData]:
    states = decode_value(machine.read(encode_value(ListEndpoints())), list[State])
    count = sum(len(each.progress.dead) for each in states)
    return [RetainedData("dead webhook messages", count, removed_by="ropewalk webhooks drop")]
