"""Edge node support for a service.

    shop = with_edges(shop, Cached({"/books": "", "/books/{isbn}": "{isbn}"}))

`ropewalk serve` then lets edge nodes join its node, and `ropewalk edge URL` starts one.

Call `with_edges` last. It tells edge nodes which other paths of the service resemble cached ones, so that they
forward those.

Checked by: tests/replication/caches/test_edge_node.py
"""

from collections.abc import Sequence

import msgspec

from ropewalk.http.application import all_operations_of
from ropewalk.http.endpoints import operations_of
from ropewalk.replication.caches.changes import Cached, changes_offer
from ropewalk.replication.caches.group import Group, edges_endpoint
from ropewalk.runtime.replicas.features import refuse_apps
from ropewalk.runtime.service.extensions import SERVERS, WORKER_SERVERS, extend
from ropewalk.runtime.service.service import Service


def with_edges(service: Service, cached: Cached) -> Service:
    """Return the service with gossip, and with endpoints for the change feed and the list of edge nodes."""
    refuse_apps("Read from a nearby replica with `query.using(level=…)`.", service)
    group = Group()
    cached = _with_others(cached, [each.path for each in all_operations_of(service)])
    return extend(
        service,
        SERVERS.to({**SERVERS.of(service), "gossip": group.joined_by}),
        WORKER_SERVERS.to(WORKER_SERVERS.of(service) | {"gossip"}),
        operations=operations_of([edges_endpoint(group), changes_offer(cached)]),
    )


def _with_others(cached: Cached, paths: Sequence[str]) -> Cached:
    """Mark as uncached the service's other paths that a cached pattern could match, in routing order."""
    begins = [_fixed_part(path) for path in cached.about if "{" in path]

    def may_match(path: str) -> bool:
        begin = _fixed_part(path)
        return any(begin.startswith(each) or ("{" in path and each.startswith(begin)) for each in begins)

    others = {path: None for path in paths if path in cached.about or may_match(path)}
    return msgspec.structs.replace(cached, about={**others, **cached.about})


def _fixed_part(path: str) -> str:
    """Return a path up to its first parameter."""
    return path.partition("{")[0]
