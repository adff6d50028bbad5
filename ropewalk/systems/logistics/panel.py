"""The console panel of logistics: how many devices there are, and which have stopped reporting.

Checked by: tests/console/test_systems.py
"""

from typing import Final

from ropewalk.console import pluralize
from ropewalk.host import now_ns
from ropewalk.runtime import Fact, Panel, Rows, ServiceHandle, ask_all_stale
from ropewalk.systems.logistics.timestamps import time_of
from ropewalk.systems.logistics.tracks.messages import GetSilent, Silent
from ropewalk.systems.logistics.tracks.service import NAME as TRACKS

SILENT_MINUTES: Final = 30
"""After this long without a fix, a device counts as silent. Most report every few minutes while they move."""

_LISTED: Final = 20


async def show(service: ServiceHandle) -> Panel:
    """Return the panel of logistics."""
    tracks = service.companions.get(TRACKS)
    if tracks is None:
        return Panel("Runs other stages", f"The stage {TRACKS} runs on another node.")
    before_ms = now_ns() // 10**6 - SILENT_MINUTES * 60_000
    found = await ask_all_stale(tracks.partitions, GetSilent(before_ms, _LISTED), Silent)
    devices, silent = sum(each.devices for each in found), sum(each.silent for each in found)
    latest = sorted([(time_ms, name) for each in found for name, time_ms in each.latest], reverse=True)[:_LISTED]
    rows = [(name, f"{time_of(time_ms):%Y-%m-%d %H:%M:%S}") for time_ms, name in latest]
    facts = [
        Fact("Devices", f"{devices:,}"),
        Fact("Silent", f"{silent:,}", f"for {SILENT_MINUTES} minutes or longer"),
    ]
    tables = [Rows("Fallen silent last", ("Device", "Last fix (UTC)"), rows, "None.")]
    fleet = pluralize(devices, "device")
    headline = f"{silent:,} of {fleet} silent" if silent else f"{fleet} reporting"
    return Panel(headline, f"A device is silent after {SILENT_MINUTES} minutes without a fix.", facts, tables)
