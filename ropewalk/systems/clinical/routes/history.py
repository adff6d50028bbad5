"""The history of a resource type and of the whole server, deletions included.

Versions are listed in the order in which this site applied them, newest first, and `_since` compares that time. So a
copy that polls also learns of a change that another site made long ago, while it was cut off.

The feed has the changes in that order. Where it has a gap, the history continues with a scan of the stored versions,
in key order. When those of other sites arrived is unknown, so `_since` leaves none of them out.

    _after=812.3         the feed, from the fourth version of event 812 back
    _after=57/Patient/9  the scan, after that key; the feed was listed back to event 57

Promise:    no version that is stored at the start is missing from the pages, unless a consent denies it.
Not given:  that a version is listed only once, if the feed has a gap.
Checked by: tests/systems/clinical/test_history.py
"""

import re
from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from http import HTTPStatus
from typing import Final
from urllib.parse import urlencode

from starlette.responses import Response

from ropewalk.access import may_not
from ropewalk.runtime import ServiceHandle
from ropewalk.systems.clinical.limits import BUNDLE_BYTES_MAX
from ropewalk.systems.clinical.machine.messages import Look
from ropewalk.systems.clinical.machine.versions import ResourceVersion, instant, mark_of
from ropewalk.systems.clinical.routes.routes import PAGING, history_paging
from ropewalk.systems.clinical.search.arrivals import first_written_ms
from ropewalk.systems.clinical.search.bundles import AFTER, history_page
from ropewalk.systems.clinical.site.disclosure import Disclosure, patients_in
from ropewalk.systems.clinical.site.feed import (
    Arrived,
    Gap,
    Stored,
    changes_back,
    feed_end,
    feed_time_ms,
    known_at,
    range_of,
    scan,
    stored_version,
)
from ropewalk.systems.clinical.site.outcomes import fhir_response, refused
from ropewalk.systems.clinical.site.queries import query_of
from ropewalk.systems.clinical.site.requests import FhirRequest, operation

_STEPS_MAX: Final = 50_000
"""The most changes or keys that one request examines. Its page is then shorter, or empty, and has a next one."""

_CURSOR: Final = re.compile(r"([0-9]{1,18})(?:\.([0-9]{1,9})|/([A-Za-z0-9./-]*))")

_Step = tuple[str, Sequence[Stored]]
"""One step of a history listing: the cursor that leads to it, and the versions found there."""


async def read_changes(caller: FhirRequest) -> Response:
    """Respond with a page of the history of the type in the path, or of all types."""
    if caller.only_patient:
        # Its pages and cursors would reveal how the records of others change.
        raise may_not(
            f"This caller is limited to {caller.only_patient}, and this history is not. Search with _since, or "
            "read the history of one resource."
        )
    pairs = query_of(caller.http).multi_items()
    query, prefix = dict(pairs), f"{caller.key}/" if caller.key else ""
    count, since_ms = history_paging(query)
    caller.ask_for(f"{prefix}_history?{urlencode(pairs)}".rstrip("?"))
    await caller.reach_token()
    time_ms = await feed_time_ms(caller.service)
    last, _ = await feed_end(caller.service)
    steps = _steps(caller.service, query.get(AFTER) or f"{last}.0", last=last, prefix=prefix, since_ms=since_ms)
    found, next_ = await _page(steps, count)
    found = await Disclosure(caller).permitted(found)
    keys = tuple(dict.fromkeys(key for key, _ in found))
    reply, token = await caller.tell(Look(caller.asked, keys, patients=patients_in(found)))
    current = dict(zip(keys, reply.found, strict=True))
    bundle = history_page(f"{prefix}_history", found, next_, base=caller.base, pairs=pairs, current=current)
    if not query.get(AFTER):
        bundle = {"resourceType": "Bundle", "meta": {"lastUpdated": instant(time_ms)}} | bundle
    return fhir_response(caller.tagged(bundle), token=token)


async def _page(steps: AsyncGenerator[_Step], count: int) -> tuple[list[Stored], str]:
    """Return the versions of a page, and the cursor of the next page or an empty string."""
    found, size, taken = list[Stored](), 0, 0
    async with aclosing(steps):
        async for cursor, versions in steps:
            if taken == _STEPS_MAX or (versions and (len(found) >= count or size >= BUNDLE_BYTES_MAX)):
                return found, cursor
            found += versions
            size += sum(len(each.content) for _, [each] in versions)
            taken += 1
    return found, ""


async def _steps(
    service: ServiceHandle, cursor: str, *, last: int, prefix: str, since_ms: int
) -> AsyncGenerator[_Step]:
    """Yield the history from a cursor on. Raises Refused if the cursor is invalid."""
    parts = _CURSOR.fullmatch(cursor)
    if parts is None or int(parts[1]) > last + (parts[2] is None):
        raise refused(
            HTTPStatus.BAD_REQUEST, f"Invalid {AFTER} {cursor!r}. Follow the link `next` of the page before."
        )
    number, after = int(parts[1]), parts[3] or ""
    if parts[2] is not None:
        async for change in changes_back(service, number, prefix=prefix):
            if isinstance(change, Gap):
                number = change.number
                break
            if change.time_ms < since_ms:
                return
            first = int(parts[2]) if change.number == number else 0
            for index in range(first, len(change.versions)):
                key, stamp = change.versions[index]
                version = await stored_version(service, key, stamp)
                yield f"{change.number}.{index}", [(key, (version,))] if version else []
            if not change.versions:
                yield f"{change.number}.0", ()
        else:
            return
    async for step in _before_gap(service, number, after, last=last, prefix=prefix, since_ms=since_ms):
        yield step


async def _before_gap(
    service: ServiceHandle, number: int, after: str, *, last: int, prefix: str, since_ms: int
) -> AsyncGenerator[_Step]:
    """Yield the stored versions that are older than the event `number`, in key order after the key `after`."""
    oldest = await anext(changes_back(service, number, prefix=prefix), None) if number <= last else None
    listed = {(key, each.id) for key, each in oldest.versions} if isinstance(oldest, Arrived) else set()
    own = mark_of((await known_at(service)).own)
    first_ms = await first_written_ms(service, after=number - 1)

    def is_due(version: ResourceVersion) -> bool:
        if version.site != own:
            return version.time_ms <= first_ms.get(version.site, version.time_ms)
        return version.time_ms >= since_ms and (not isinstance(oldest, Arrived) or version.time_ms <= oldest.time_ms)

    start, end = range_of(prefix)
    async for page in scan(service, max(after, start), end, wanted=lambda _: True):
        for place, versions in page:
            key = "/".join(place.split("/")[:2])
            older = [each for each in versions if is_due(each) and (key, each.id) not in listed]
            yield f"{number}/{after}", [(key, (each,)) for each in older]
            after = place


HISTORY_OPERATIONS: Final = (
    operation("GET", "/fhir/_history", "List the versions of all resources", "history-system", read_changes,
              more=PAGING),
    operation("GET", "/fhir/{type}/_history", "List the versions of all resources of a type", "history-type",
              read_changes, more=PAGING),
)  # fmt: skip
