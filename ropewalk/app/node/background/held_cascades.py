"""The steps of large cascades on held data, whose timers don't run. Their rows are hidden already.

Checked by: tests/app/database/constraints/test_large_cascades.py
"""

import asyncio
from contextlib import suppress
from typing import Final, cast

from ropewalk.app.database.transactions.deletions import Deletion, stored_deletions
from ropewalk.app.database.transactions.expiry import step_call
from ropewalk.app.node.admin.repair_calls import send_built_in
from ropewalk.app.state_machine.state import AppState
from ropewalk.core.machine import NO_ID
from ropewalk.errors import RopewalkError
from ropewalk.runtime.node.node import Node

_POLL_S: Final = 1.0


async def continue_held_cascades(node: Node) -> None:
    """Take the steps of the pending deletions until the hold ends. Data that takes no writes takes none."""
    hold = node.cluster.hold
    while hold.is_held:
        leaders = [each for each in node.local_replicas if each.identity.partition == 0 and each.leads]
        machines = [] if hold.refusal() else [cast(AppState, each.partition.machine) for each in leaders]
        has_stepped = False
        for deletion in [each for machine in machines for each in _runnable(machine)]:
            with suppress(RopewalkError):
                await send_built_in(node, step_call(deletion), NO_ID, None)
                has_stepped = True
        if not has_stepped:
            await asyncio.sleep(_POLL_S)


def _runnable(machine: AppState) -> list[Deletion]:
    """Return the pending deletions, except in tables that only a later release defines."""
    unknown = {name for name, table in machine.schema.tables.items() if table.is_unknown}
    return sorted(each for each in stored_deletions(machine.store) if each.referrer not in unknown)
