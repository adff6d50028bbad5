"""Sends the counts and errors of a worker in a process of its own to a node, which shows them with its own.

Not given:  delivery. A report that no node accepts within its deadline is dropped.
Checked by: tests/console/test_app_pages.py
"""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Annotated, Final, cast

import msgspec

from ropewalk.app.callables.calls.deploy_waits import FUNCTIONS_MAX
from ropewalk.app.callables.registry import APP_CODE, Registry
from ropewalk.app.state_machine.deploys.release_name import name_release
from ropewalk.errors import RopewalkError
from ropewalk.host.tasks import background_tasks
from ropewalk.http.clients.client import ServiceClient, connect
from ropewalk.http.endpoints import CallOptions
from ropewalk.http.router import Router
from ropewalk.observability.error_groups import ErrorGroup, FunctionKey, add_group
from ropewalk.observability.function_meters import CallCounts
from ropewalk.runtime.node.node import Node
from ropewalk.runtime.service.handles import ServiceHandle
from ropewalk.runtime.service.operations import DEADLINE_PARAMETER

_EVERY_S: Final = 2.0
_GROUPS_MAX: Final = 8
"""The error groups in one report, which keeps it below the size limit of a request. Others wait for the next."""

_Name = Annotated[str, msgspec.Meta(max_length=256)]


class WorkerReport(msgspec.Struct, frozen=True, omit_defaults=True):
    """A worker's calls and errors since its last report, and the functions whose calls are `awaiting_deploy`."""

    counts: list[tuple[FunctionKey, CallCounts]] = []
    errors: Annotated[list[ErrorGroup], msgspec.Meta(max_length=_GROUPS_MAX)] = []
    awaiting_deploy: Annotated[list[_Name], msgspec.Meta(max_length=FUNCTIONS_MAX)] = []


@asynccontextmanager
async def reporting_to(urls: Sequence[str], code: Registry) -> AsyncIterator[None]:
    """Report to one of these nodes during the block, and when it ends."""

    async def repeat() -> None:
        while True:
            await asyncio.sleep(_EVERY_S)
            await _send(client, code)

    name_release(code)
    async with connect(urls) as client:
        async with background_tasks(repeat()):
            yield
        await _send(client, code)


async def _send(client: ServiceClient, code: Registry) -> None:
    meters, awaiting = code.meters, code.deploy_waits.take()
    errors = [meters.errors.pop(id_) for id_ in [*meters.errors][:_GROUPS_MAX]]
    if (counts := meters.take_counts()) or errors or awaiting:
        # A lost report costs only figures in the console.
        with suppress(RopewalkError):
            await client.ask(REPORT, WorkerReport([*counts.items()], errors, awaiting), deadline_s=_EVERY_S)


async def _receive(node: ServiceHandle, report: WorkerReport, _: CallOptions) -> bool:
    code = cast(Registry, APP_CODE.of(cast(Node, node).service))
    for key, counts in report.counts:
        code.meters.of(*key).add(counts)
    for group in report.errors:
        add_group(code.meters.errors, group)
    for function in report.awaiting_deploy:
        code.deploy_waits.note(function)
    return True


REPORT: Final = Router(group="jobs", write_terms=(DEADLINE_PARAMETER,), write_needs="work").endpoint(
    "/job-leases/report", "For workers: report calls and errors to the console", handler=_receive, method="POST"
)
