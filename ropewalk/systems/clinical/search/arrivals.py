"""The meaning of `_since`: the versions that have reached this site since a time, whenever they were written.

A site's changes arrive in the order of their times. So one time for each other site describes all that came late:
that of its first change in the feed after `_since`.

Promise:    no version that has arrived since the time is left out.
Not given:  that all others are. If the feed has a gap since then, every version of another site is included.
Checked by: tests/systems/clinical/test_arrivals.py
"""

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from ropewalk.runtime import ServiceHandle
from ropewalk.storage import IndexHit
from ropewalk.systems.clinical.fhir.outcomes import Problem
from ropewalk.systems.clinical.machine.versions import ResourceVersion, mark_of
from ropewalk.systems.clinical.search.search import Screen
from ropewalk.systems.clinical.site.feed import Gap, changes_after, changes_back, feed_end, last_before, values_at

_UNKNOWN: Final = (
    "This site doesn't know when some records of other sites arrived, so they are included even if you have them. "
    "Compare meta.versionId."
)


class Arrivals(NamedTuple):
    """The versions that have arrived from `since_ms` on.

    `late_ms` has the earlier time from which a site's versions count, by the site's mark. It is 0 if unknown.
    """

    since_ms: int
    late_ms: Mapping[str, int] = {}

    def includes(self, version: ResourceVersion) -> bool:
        """Return True if a version has arrived since the time, or may have."""
        return version.time_ms >= self.late_ms.get(version.site, self.since_ms)

    @property
    def earliest_ms(self) -> int:
        """The time before which no included version was written."""
        return min(self.late_ms.values(), default=self.since_ms)

    @property
    def remarks(self) -> list[Problem]:
        """The issue that tells a caller why it may get old records, if it may."""
        return [Problem("", "informational", _UNKNOWN, "information")] if 0 in self.late_ms.values() else []


async def arrivals_since(service: ServiceHandle, since_ms: int) -> Arrivals:
    """Return the versions that have arrived at a site from this time on."""
    if since_ms <= 0:
        return Arrivals(0)
    last, known = await feed_end(service)
    others = [mark_of(each.site) for each in known.heads if each.site != known.own]
    if not others:
        return Arrivals(since_ms)
    before = await last_before(service, since_ms, last=last)
    first_ms = await first_written_ms(service, after=before)
    # Last, since events may expire while they are read.
    if isinstance(await anext(changes_back(service, before), None), Gap):
        return Arrivals(since_ms, dict.fromkeys(others, 0))
    return Arrivals(since_ms, {site: time_ms for site, time_ms in first_ms.items() if time_ms < since_ms})


async def first_written_ms(service: ServiceHandle, *, after: int) -> dict[str, int]:
    """Return when each other site wrote its first change after the event `after`, by its mark, if it has one."""
    last, known = await feed_end(service)
    awaited = {each.site: each.number for each in known.heads if each.site != known.own}
    first_ms: dict[str, int] = {}
    while awaited and after < last:
        changes, after = await changes_after(service, after)
        for change in changes:
            if awaited.pop(change.site, None) is not None:
                first_ms[mark_of(change.site)] = change.written_ms
            # A change follows its causes. If a site's newest change is among them, no further one comes.
            awaited = {site: newest for site, newest in awaited.items() if change.seen.get(site, 0) < newest}
    return first_ms


class ArrivalScreen:
    """A search's filter that passes the matches among `arrivals` on to the screen of `consents`."""

    def __init__(self, service: ServiceHandle, arrivals: Arrivals, consents: Screen | None) -> None:
        self._service = service
        self._arrivals = arrivals
        self._consents = consents

    async def permitted(self, hits: Sequence[IndexHit]) -> list[IndexHit]:
        """Return the hits that have a new version and that the caller may see, in order."""
        keys: set[str] = set()
        async for page in values_at(self._service, [each.key for each in hits]):
            keys.update(key for key, versions in page if any(map(self._arrivals.includes, versions)))
        arrived = [each for each in hits if each.key in keys]
        return await self._consents.permitted(arrived) if self._consents else arrived

    async def count_hidden(self, type_: str, *, limit: int) -> int | None:
        """Return None: the matches must be examined one by one."""
        del type_, limit
        return None
