"""Routes to inspect a cluster and to transfer the leadership of partitions.

    GET  /cluster                                              {"members": [{"name": "host-a", "url": …, …}, …]}
    POST /cluster/move {"partition": "bank/2", "node": "host-b"}
    POST /cluster/home {"target": "bank", "region": "eu-west"}
    POST /cluster/home {"region": "eu-west", "fast_failover": true}
    POST /cluster/drain {"node": "host-a"}                     it hands over all that it leads
    POST /cluster/drain {"node": "host-a", "empty": true}      it also begins to give up its replicas
    POST /cluster/rewind {}                                    sets time that is ahead back to the clock
    POST /cluster/resume {}                                    ends the hold on restored or copied data
    GET  /cluster/replicas                                     {"equal": true, "partitions": […]}
    GET  /cluster/risks                                        {"risks": [{"id": "no_archive", …}, …], "nodes": […]}

Any node answers for all. A node without a cluster shows itself.

Checked by: tests/http/test_cluster_routes.py
"""

from collections.abc import Mapping, Sequence
from typing import Final

import msgspec

from ropewalk.http.endpoints import CallOptions, operations_of
from ropewalk.http.operator_actions import record_action
from ropewalk.http.router import NoFields, Router
from ropewalk.runtime.cluster import Member, Silent, Verified
from ropewalk.runtime.cluster.fast_failover import readiness
from ropewalk.runtime.cluster.rewind import Ahead, rewind
from ropewalk.runtime.cluster.risks import Risks, collect_risks
from ropewalk.runtime.node.node import Node


class ClusterView(msgspec.Struct, frozen=True):
    """The responding nodes, by name.

    `silent` lists nodes that responded in the last hour but no longer do. `placement` has the nodes that should have
    each partition, and `home_regions` the region that should lead it, if any. `fast_failover` has the partitions
    whose home has that option: true while they are led at home, and their logs in two other regions.
    """

    members: Sequence[Member]
    silent: Sequence[Silent] = ()
    placement: Mapping[str, Sequence[str]] = {}
    home_regions: Mapping[str, str] = {}
    fast_failover: Mapping[str, bool] = {}


class Move(msgspec.Struct, frozen=True):
    """Transfer a partition's leadership to a node. `partition` is its log name, such as `bank/2`."""

    partition: str
    node: str


class SetHome(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Make a region the lasting home of a partition such as `bank/2`, of a service, or by default of all services.

    Partitions with a home of their own keep it. A `region` of null removes all homes within the target. With
    `fast_failover`, the home's loss waits for no NATS election, but a commit takes two round trips instead of one.
    """

    region: str | None
    target: str | None = None
    fast_failover: bool = False


class TargetHomes(msgspec.Struct, frozen=True):
    """The home of each partition of the target that has one. `GET /cluster` shows when the leaders have moved."""

    home_regions: Mapping[str, str]


class Drain(msgspec.Struct, frozen=True):
    """Make a node hand over all partitions that it leads. With `drained` false, it may lead again.

    With `empty`, it also gives up its replicas until `drained` is false. It is empty once `GET /cluster` shows that
    it leads nothing, and has nothing in `adding` and `dropping`.
    """

    node: str
    drained: bool = True
    empty: bool = False


class Rewind(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Reset the time of partitions that are ahead of the system clock. `dry_run` only checks and lists."""

    dry_run: bool = False


class Rewound(msgspec.Struct, frozen=True):
    """The partitions whose time was ahead of the system clock."""

    partitions: Sequence[Ahead]


class Resume(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """End the hold. With `force`, do so even if the original still writes to the same archive, which ends that."""

    force: bool = False


class Resumed(msgspec.Struct, frozen=True):
    """Whether the data was held. Its background work now runs."""

    was_held: bool


class Replicas(msgspec.Struct, frozen=True):
    """The state of each partition's replicas, and whether all are `equal`."""

    equal: bool
    partitions: Sequence[Verified]


async def _members(node: Node, _: object, __: CallOptions) -> ClusterView:
    cluster = node.cluster
    nodes = await cluster.nodes()
    homes = cluster.homes.of_all(cluster.handles)
    fast = {log: home for log, home in homes.items() if cluster.homes.has_fast_failover(log)}
    return ClusterView(nodes, cluster.silent, cluster.placement, homes, readiness(fast, nodes))


async def _move(node: Node, body: Move, terms: CallOptions) -> ClusterView:
    await node.cluster.move(body.partition, body.node)
    return await _members(node, body, terms)


async def _set_home(node: Node, body: SetHome, _: CallOptions) -> TargetHomes:
    return TargetHomes(await node.cluster.set_home(body.target, body.region, fast_failover=body.fast_failover))


async def _drain(node: Node, body: Drain, terms: CallOptions) -> ClusterView:
    await node.cluster.drain(body.node, drained=body.drained, empty=body.empty)
    return await _members(node, body, terms)


async def _rewind(node: Node, body: Rewind, _: CallOptions) -> Rewound:
    return Rewound(await rewind(node.cluster, dry_run=body.dry_run))


async def _resume(node: Node, body: Resume, terms: CallOptions) -> Resumed:
    if was_held := await node.cluster.hold.resume(force=body.force):
        await record_action(node, terms, "resume", node.service.name, "The held data was resumed.")
    return Resumed(was_held)


async def _verify(node: Node, _: NoFields, __: CallOptions) -> Replicas:
    partitions = await node.cluster.verify()
    return Replicas(all(each.is_equal for each in partitions), partitions)


async def _risks(node: Node, _: NoFields, __: CallOptions) -> Risks:
    return await collect_risks(node.cluster)


_ROUTER: Final = Router(
    group="operation", read_terms=(), write_terms=(), empty_body=b"", read_needs="monitor", write_needs="operate"
)
GET_CLUSTER: Final = _ROUTER.endpoint(
    "/cluster", "Show every node that answers, and the partitions that it leads", NoFields, handler=_members
)
MOVE: Final = _ROUTER.endpoint("/cluster/move", "Make a node lead a partition", handler=_move, method="POST")
SET_HOME: Final = _ROUTER.endpoint(
    "/cluster/home", "Choose the region that leads a service or partition", handler=_set_home, method="POST"
)
DRAIN: Final = _ROUTER.endpoint(
    "/cluster/drain", "Make a node hand over all its partitions, before you stop it", handler=_drain, method="POST"
)
REWIND: Final = _ROUTER.endpoint(
    "/cluster/rewind",
    "Set the services' time back to the clock, after a wrong clock has left it ahead",
    handler=_rewind,
    method="POST",
)
# It can make the original's nodes exit.
RESUME: Final = _ROUTER.endpoint(
    "/cluster/resume",
    "Let restored or copied data take the original's place, and run its background work",
    handler=_resume,
    method="POST",
    needs="admin",
)
GET_REPLICAS: Final = _ROUTER.endpoint(
    "/cluster/replicas", "Compare the state of all replicas at the same record", handler=_verify, needs="operate"
)
# The answer tells where the access settings are weak.
GET_RISKS: Final = _ROUTER.endpoint(
    "/cluster/risks", "List the settings that are unsafe in production", handler=_risks, needs="admin"
)

CLUSTER_OPERATIONS: Final = operations_of(_ROUTER.endpoints)
"""The cluster operations, which every service has."""
