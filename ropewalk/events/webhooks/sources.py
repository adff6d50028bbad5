"""The feeds that a webhook endpoint gets: the main one, and each companion's or derived one of which it names a kind.

Checked by: tests/systems/commerce/stock/test_feed.py, tests/systems/payments/routes/test_activity.py
"""

from collections.abc import Collection, Mapping, Set
from typing import Final, cast

from ropewalk.events.webhooks.messages import State
from ropewalk.runtime.service.derived_feeds import DERIVED_FEED, DerivedFeed
from ropewalk.runtime.service.event_feeds import read_feeds
from ropewalk.runtime.service.extensions import ExtensionKey
from ropewalk.runtime.service.handles import FeedPage, ServiceHandle
from ropewalk.runtime.service.service import Service

COMPANION_KINDS: Final = ExtensionKey[Mapping[str, Set[str]]]("ropewalk.webhooks.companion_kinds", default={})
"""The kinds of events that webhooks can get from a service's companions, by the companion's name."""


def companion_kinds(node: ServiceHandle) -> Mapping[str, Set[str]]:
    """Return a running service's `COMPANION_KINDS`."""
    service = cast(Service | None, getattr(node, "service", None))
    return {} if service is None else COMPANION_KINDS.of(service)


def named_companions(node: ServiceHandle, kinds: Collection[str]) -> list[ServiceHandle]:
    """Return the companions that publish any of an endpoint's `kinds`."""
    return [node.companions[name] for name, own in companion_kinds(node).items() if not own.isdisjoint(kinds)]


def named_derived_feed(node: ServiceHandle, kinds: Collection[str]) -> DerivedFeed | None:
    """Return the service's derived feed, if it has any of an endpoint's `kinds`."""
    service = cast(Service | None, getattr(node, "service", None))
    feed = None if service is None else DERIVED_FEED.of(service)
    if feed is None or feed.kinds.isdisjoint(kinds):
        return None
    return feed


def followed_kinds(node: ServiceHandle, state: State) -> tuple[str, ...]:
    """Return an endpoint's kinds, without the derived feed's if it named them before that feed existed."""
    kinds = state.endpoint.kinds
    feed = named_derived_feed(node, kinds)
    if feed is None or any(log in state.progress.after for log in feed.log_names(node)):
        return kinds
    return tuple(each for each in kinds if each not in feed.kinds)


async def companion_feeds(node: ServiceHandle, kinds: Collection[str]) -> dict[str, FeedPage]:
    """Return the range of events in each log of the `named_companions`, and of the `named_derived_feed`."""
    feeds: dict[str, FeedPage] = {}
    for companion in named_companions(node, kinds):
        feeds.update(await read_feeds(companion))
    derived = named_derived_feed(node, kinds)
    if derived is not None:
        feeds.update(await derived.read_ranges(node))
    return feeds
