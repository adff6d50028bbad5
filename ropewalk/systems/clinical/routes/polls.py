"""Searches that poll for changes: by arrival with `_since`, or by the time of writing with `_lastUpdated`.

Checked by: tests/systems/clinical/test_arrivals.py
"""

from http import HTTPStatus
from typing import Final

from msgspec.structs import replace

from ropewalk.systems.clinical.fhir.outcomes import Problem
from ropewalk.systems.clinical.fhir.search import Pairs, Search, parse
from ropewalk.systems.clinical.machine.versions import instant
from ropewalk.systems.clinical.routes.routes import since_in
from ropewalk.systems.clinical.search.arrivals import Arrivals
from ropewalk.systems.clinical.search.search import EVENT
from ropewalk.systems.clinical.site.outcomes import refused
from ropewalk.systems.clinical.site.requests import FhirRequest

SINCE: Final = "_since"

_LAST_UPDATED: Final = "_lastUpdated"
_LOWER_BOUNDS: Final = ("gt", "ge", "sa")
_LATEST_MS: Final = 253_402_300_799_999
"""The end of the year 9999 in UTC. A time in another zone can be later, and has no FHIR instant."""

_MISSES: Final = (
    "_lastUpdated compares the time of writing, so a poll misses the changes that arrive late from other sites. "
    "Poll with _since instead, in this search or in _history."
)


def polled_since_ms(type_: str, pairs: Pairs) -> int | None:
    """Return the time in a search's `_since`, or None. Raises Refused if it is invalid."""
    times = [value for name, value in pairs if name == SINCE]
    # Audit events are not in the feed, so for them it is an unknown parameter.
    if not times or type_ == EVENT:
        return None
    if len(times) > 1:
        raise refused(HTTPStatus.BAD_REQUEST, f"This search has {SINCE} {len(times)} times. Give it once.")
    return min(since_in({SINCE: times[0]}), _LATEST_MS)


def narrowed(search: Search, arrivals: Arrivals) -> Search:
    """Limit a search to the candidates for `arrivals`. If some came late, an `ArrivalScreen` must decide."""
    recent = parse(search.type, [(_LAST_UPDATED, f"ge{instant(arrivals.earliest_ms)}")])
    return replace(search, conditions=(*search.conditions, *recent.conditions))


async def poll_warnings(caller: FhirRequest, type_: str, pairs: Pairs) -> list[Problem]:
    """Return a warning if a search by `_lastUpdated` has no upper bound, and the site has peers.

    A search for a closed period is a report, which does ask for the time of writing.
    """
    conditions = [value.split(",") for name, value in pairs if name == _LAST_UPDATED]
    # The values of one parameter are alternatives, so a single lower bound leaves it open.
    is_poll = all(any(each.startswith(_LOWER_BOUNDS) for each in values) for values in conditions)
    if caller.homes is None or type_ == EVENT or not conditions or not is_poll:
        return []
    has_peers = caller.behind or await caller.homes.sites(caller.service)
    return [Problem("", "incomplete", _MISSES, "warning")] if has_peers else []
