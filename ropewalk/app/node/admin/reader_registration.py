"""The call that stores what a reader of an app's events uses, from any node.

Checked by: tests/app/node/background/test_event_contracts.py
"""

from ropewalk.app.database.transactions.registered_readers import registration_call
from ropewalk.app.node.admin.repair_calls import send_built_in
from ropewalk.core.event_fields import Reads
from ropewalk.core.machine import NO_ID
from ropewalk.runtime.node.node import Node


async def store_reads(node: Node, reader: str, reads: Reads) -> None:
    """Replace a reader's registration."""
    await send_built_in(node, registration_call(reader, reads), NO_ID, None)
