"""How many units of an order were sent, according to its fulfillment events.

A parcel is reported several times: shipped, in transit, delivered. So the units of each event type are added up, and
the largest sum counts. `canceled` and `returned_to_sender` reverse the earlier events of their parcel, which the
tracking number identifies. An `undeliverable` parcel is still with the carrier, and counts until it is returned.

Pure:       no I/O, clock or randomness.
Checked by: tests/systems/commerce/checkout/test_fulfillment.py
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from datetime import UTC, datetime
from typing import Any, Final

import msgspec

from ropewalk.systems.commerce.checkout.documents import OrderLine, Units

_PROCESSING: Final = "processing"
_REVERSALS: Final = ("canceled", "returned_to_sender")
_NOT_SENT: Final = (_PROCESSING, "failed_attempt", "undeliverable", *_REVERSALS)

_Parcels = dict[str, Counter[str]]
"""The units of one line, by tracking number and event type."""


def sent_units(events: Sequence[Mapping[str, Any]], *, counts_reversals: bool = True) -> Counter[str]:
    """Return the sent units by line id. Before version 3, reversals did not count."""
    lines: dict[str, _Parcels] = defaultdict(lambda: defaultdict(Counter))
    has_reversal = counts_reversals and any(event["type"] in _REVERSALS for event in events)
    for event in sorted(events, key=_time_of) if has_reversal else events:
        kind, tracking = event["type"], str(event.get("tracking_number") or "")
        for some in event["line_items"]:
            if has_reversal and kind in _REVERSALS:
                _reverse(lines[some["id"]], kind, tracking, some["quantity"])
            else:
                lines[some["id"]][tracking][kind] += some["quantity"]
    return Counter({line: _sent(parcels.values()) for line, parcels in lines.items()})


def sent_since(events: Sequence[Mapping[str, Any]], time: datetime) -> Counter[str]:
    """Return the units that have left from a time on, less those that have come back, by line id."""
    units = sent_units(events)
    units.subtract(sent_units([each for each in events if _time_of(each) < time]))
    return units


def _time_of(event: Mapping[str, Any]) -> datetime:
    time = msgspec.convert(event["occurred_at"], datetime)
    return time if time.tzinfo else time.replace(tzinfo=UTC)


def _sent(parcels: Iterable[Counter[str]]) -> int:
    totals = sum(parcels, Counter[str]())
    return max((units for kind, units in totals.items() if kind not in _NOT_SENT), default=0)


def _reverse(parcels: _Parcels, kind: str, tracking: str, units: int) -> None:
    """Take units out of the parcel with this tracking number or, if there is none, out of the newest parcels."""
    if tracking and tracking in parcels:
        candidates = [parcels[tracking]]
    elif kind == "canceled":
        # Units that were only being packed go first. An unknown number is a label that was never used.
        packed = sum(each[_PROCESSING] for each in parcels.values()) - _sent(parcels.values())
        unpacked = max(0, min(units, packed))
        _subtract(parcels.values(), _PROCESSING, unpacked)
        units -= unpacked
        candidates = [parcels[""]] if tracking else list(reversed(parcels.values()))
    else:
        candidates = list(reversed(parcels.values()))
    for name in sorted({name for each in candidates for name in each} - {_PROCESSING}):
        _subtract(candidates, name, units)
    _subtract(parcels.values(), _PROCESSING, units)


def _subtract(parcels: Iterable[Counter[str]], kind: str, units: int) -> None:
    for parcel in parcels:
        removed = min(units, parcel[kind])
        parcel[kind] -= removed
        units -= removed


def counted_line(line: OrderLine, *, total: int, fulfilled: int) -> OrderLine:
    """Return a line with these quantities, and their status."""
    fulfilled = max(0, min(total, fulfilled))
    units = Units(line.quantity.original, total, fulfilled)
    return msgspec.structs.replace(line, quantity=units, status=status_of(total, fulfilled))


def status_of(total: int, fulfilled: int) -> str:
    """Return the status of a line or an order."""
    if total == 0:
        return "removed"
    if fulfilled == total:
        return "fulfilled"
    return "partial" if fulfilled else "processing"
