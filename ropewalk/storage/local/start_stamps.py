"""Counts a service's starts in a SQLite folder, to notice a partition from an older copy, or a lost service.

    starts.json          {"bank": 7}
    bank/0000/start      7
    bank/0001/start      5              this folder has missed two starts

Partitions are stamped first, so a crash leaves none behind the total. A partition without a stamp proves nothing: a
restore, a split or an earlier release has made it.

Checked by: tests/runtime/replicas/test_older_partitions.py
"""

from collections.abc import Collection, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

from ropewalk.errors import RopewalkError
from ropewalk.host.folders import write_private
from ropewalk.storage.local.sqlite import partitions_in

_TOTALS: Final = "starts.json"


def missed_starts(folder: Path) -> dict[tuple[str, int], int]:
    """Return how many of its service's starts each stamped partition has missed."""
    totals, missed = _totals(folder), {}
    for service, number in partitions_in(folder):
        with suppress(OSError, ValueError):
            missed[service, number] = max(
                0, totals.get(service, 0) - int(_stamp(folder, service, number).read_text())
            )
    return missed


def older_among(missed: Mapping[tuple[str, int], int], services: Collection[str]) -> list[tuple[str, int]]:
    """Return the partitions of these services, which run together, that are older than another of them."""
    own = {place: count for place, count in missed.items() if place[0] in services}
    if not all(own.values()):
        return [place for place, count in own.items() if count]
    # A companion may have been left out of some starts, so only the counts of one service are comparable.
    least = {name: min((own[each] for each in own if each[0] == name), default=0) for name in services}
    return [place for place, count in own.items() if count > least[place[0]]]


def lost_services(folder: Path) -> set[str]:
    """Return the services that had data at the last start, and have no partition now."""
    return _totals(folder).keys() - {service for service, _ in partitions_in(folder)}


def stamp_start(folder: Path, services: Collection[str]) -> None:
    """Count a start of these services, unless the disk is full."""
    before, stored = _totals(folder), partitions_in(folder)
    totals = {service: before.get(service, 0) + (service in services) for service, _ in stored}
    with suppress(OSError, RopewalkError):
        if behind := {service for (service, _), count in missed_starts(folder).items() if count} & {*services}:
            # Or a crash between two stamps would make a part of an accepted copy look older than the rest.
            write_private(folder / _TOTALS, msgspec.json.encode(before | dict.fromkeys(behind, 0)))
        for service, number in stored:
            if service in services:
                write_private(_stamp(folder, service, number), b"%d\n" % totals[service])
        write_private(folder / _TOTALS, msgspec.json.encode(totals))


def _totals(folder: Path) -> dict[str, int]:
    with suppress(OSError, ValueError):
        return msgspec.json.decode((folder / _TOTALS).read_bytes(), type=dict[str, int])
    return {}


def _stamp(folder: Path, service: str, number: int) -> Path:
    return folder / service / f"{number:04}" / "start"
