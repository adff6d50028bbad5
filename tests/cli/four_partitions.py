"""Counters on four partitions, for `ropewalk serve --workers` to find."""

from ropewalk.runtime import ON_EVERY_NODE, extend
from tests.runtime.served import counters

SERVICE = counters(partitions=4)

PINNED = extend(SERVICE, ON_EVERY_NODE.to(True))
