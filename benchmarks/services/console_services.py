"""Services with 64 partitions for the console to show: `serve benchmarks.services.console_services:TRIPS …:LOCKS`."""

from typing import Final

from ropewalk.coordination.locks.service import coordination
from ropewalk.testing.workloads.travel_services import travel

TRIPS: Final = travel(partitions=21)
"""Flights, their sagas and hotels."""

LOCKS: Final = coordination
