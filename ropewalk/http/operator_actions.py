"""The record of an action that an operator has requested through the API, for the console's "Who did what".

Not given:  a record if the node stops just after the action, or can't write the console's log. It logs the latter.
Checked by: tests/console/test_api_actions.py
"""

from ropewalk.http.endpoints import CallOptions
from ropewalk.runtime.node.node import Node
from ropewalk.runtime.service.handles import ServiceHandle


async def record_action(
    node: ServiceHandle, options: CallOptions, what: str, subject: str, result: str, *, who: str = "", why: str = ""
) -> None:
    """Record an action that was done, if the node has a console. A verified caller's name replaces `who`."""
    if isinstance(node, Node) and node.record_action is not None:
        who = options.caller.name if options.caller is not None else who or "An operator"
        await node.record_action(who, what, subject, result, why, options.request_id)
