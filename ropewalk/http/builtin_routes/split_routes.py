"""Routes to split a running app. Any node answers, and a repeated request starts nothing new.

A split can't be undone, so it needs an admin.

    POST /cluster/split {"partitions": 8}       {"state": "started", "partitions": 8, …}
    POST /cluster/split {"key": "acme"}         {"state": "started", "partitions": 9, "partition": 8, …}
    GET  /cluster/split                         {"phase": "copying", "percent": 40, "waits_for": [], …}
    POST /cluster/split/cancel {}               {"phase": "cancelling", "is_cancelled": true, …}

Checked by: tests/cli/test_online_split.py
"""

import logging
from typing import Final

import msgspec

from ropewalk.errors import Rejected
from ropewalk.http.endpoints import CallOptions, operations_of
from ropewalk.http.problems import bad_request
from ropewalk.http.router import Router
from ropewalk.runtime.node.node import Node
from ropewalk.runtime.service.online_split import SPLITTER, SplitPlan, SplitRequest, SplitStatus, Splitter

LOG = logging.getLogger("ropewalk")


class GetSplit(msgspec.Struct, frozen=True):
    """`service` selects one of several apps on a node."""

    service: str | None = None


class CancelSplit(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """`service` selects one of several apps on a node."""

    service: str | None = None


async def _begin(node: Node, body: SplitRequest, options: CallOptions) -> SplitPlan:
    if (body.partitions is None) == (body.key is None) or (body.table is not None and body.key is None):
        raise bad_request("Give either `partitions`, or `key` and perhaps its `table`.")
    plan = await _splitter(node, body.service).begin(body, options.caller)
    if plan.state == "started":
        # The key may be personal data, and a purge doesn't reach these logs.
        await _audit(node, options, plan.service, "started", f" into {plan.partitions} partitions")
    return plan


async def _cancel(node: Node, body: CancelSplit, options: CallOptions) -> SplitStatus:
    splitter = _splitter(node, body.service)
    if await splitter.cancel(options.caller):
        await _audit(node, options, splitter.service, "cancelled")
    return await splitter.status()


async def _audit(node: Node, options: CallOptions, service: str, verb: str, detail: str = "") -> None:
    who = "An operator" if options.caller is None else options.caller.name
    LOG.warning("%s has %s a split of %s%s.", who, verb, service, detail)
    if node.record_action is not None:
        await node.record_action(who, "split", service, f"{verb.capitalize()} a split of {service}{detail}.")


async def _status(node: Node, body: GetSplit, _: CallOptions) -> SplitStatus:
    return await _splitter(node, body.service).status()


def _splitter(node: Node, name: str | None) -> Splitter:
    nodes = node.siblings or [node]
    if not (named := [each for each in nodes if name in (None, each.name)]):
        if name and name in node.colocated and SPLITTER.of(node.colocated[name].service):
            raise Rejected(f"{name} was opened with `together=`. To split it, run the apps with `ropewalk serve`.")
        raise Rejected(f"This node runs {', '.join(each.name for each in nodes)}, and no service {name!r:.100}.")
    apps = {each.name: splitter(each) for each in named if (splitter := SPLITTER.of(each.service))}
    if not apps:
        raise Rejected(
            f"Only an App can be split while it runs, and {named[0].name} is not one. To split it offline, stop it "
            "and use `ropewalk split SERVICE --folder FOLDER`, or in a cluster `ropewalk restore --partitions`."
        )
    if len(apps) > 1:
        raise Rejected(f"This node runs several apps. Name the service to split: {' or '.join(apps)}.")
    return apps.popitem()[1]


_ROUTER: Final = Router(
    group="operation",
    meanings={"service": "The app's name, if the node runs several."},
    read_terms=(),
    write_terms=(),
    read_needs="monitor",
    write_needs="admin",
)
_ROUTER.endpoint("/cluster/split", "Show the progress of an app's split", handler=_status)
_ROUTER.endpoint("/cluster/split", "Add partitions to a running app", handler=_begin, method="POST")
_ROUTER.endpoint("/cluster/split/cancel", "Cancel an app's split before its switch", handler=_cancel, method="POST")

SPLIT_OPERATIONS: Final = operations_of(_ROUTER.endpoints)
