"""The console's synchronous searches for events, which need the partitions' replicas in this process.

Checked by: tests/compat/test_old_functions.py
"""

from ropewalk.console.limits import EVENTS_LOOKED_MAX
from ropewalk.console.pages.events import EventRow, local_events
from ropewalk.runtime.node import Node


def newest_about(node: Node, key: str) -> list[EventRow]:
    """Return a service's newest events for a key."""
    return local_events(node.replicas[node.partition_of(key)], key, looked=EVENTS_LOOKED_MAX)


def has_events_about(node: Node, key: str) -> bool:
    """Return True if a service has recently published an event for a key."""
    looked = EVENTS_LOOKED_MAX // len(node.replicas) or 1
    return any(local_events(each, key, looked=looked) for each in node.replicas)
