"""FHIR Bundles, for responses with several resources.

Checked by: tests/systems/clinical/test_routes.py
"""

from collections.abc import Mapping, Sequence
from typing import Any, Final
from urllib.parse import urlencode

import msgspec

from ropewalk.systems.clinical.fhir.codec import Resource
from ropewalk.systems.clinical.fhir.outcomes import Problem as Issue
from ropewalk.systems.clinical.fhir.outcomes import outcome
from ropewalk.systems.clinical.machine.messages import Found
from ropewalk.systems.clinical.machine.versions import Versions, instant, is_conflict, version_id
from ropewalk.systems.clinical.search.search import Matches
from ropewalk.systems.clinical.site.resources import add_conflict_tag, resource_in

AFTER: Final = "_after"
"""The query parameter in a `next` link that says where the page begins."""

HISTORY: Final = "/_history/"
"""What separates a resource's key from a version in a reference."""


def history_of(
    key: str,
    found: Found,
    *,
    current: Versions = (),
    base: str,
    path: str = "_history",
    pairs: Sequence[tuple[str, str]] = (),
) -> Resource:
    """Return one page of a resource's versions as a history Bundle. `pairs` are the request's parameters."""
    versions = [(key, each) for each in found.found]
    return history_page(f"{key}/{path}", versions, found.next, current={key: current}, base=base, pairs=pairs)


def history_page(
    path: str,
    found: Sequence[tuple[str, Versions]],
    next_: str,
    *,
    base: str,
    pairs: Sequence[tuple[str, str]],
    current: Mapping[str, Versions] = {},
) -> Resource:
    """Return the history Bundle at `path` with these keys and versions. `next_` is the next page's cursor.

    A version is tagged as a conflict while it is one of its record's `current` versions, and these differ.
    """
    given = [(name, value) for name, value in pairs if name != AFTER]
    url = f"{base}/{path}"
    links = [{"relation": "self", "url": f"{url}?{urlencode(given)}".rstrip("?")}]
    if next_:
        links.append({"relation": "next", "url": f"{url}?{urlencode([*given, (AFTER, next_)])}"})
    bundle: Resource = {"resourceType": "Bundle", "type": "history", "link": links}
    if found:
        bundle["entry"] = [_version(key, versions, current.get(key, ()), base=base) for key, versions in found]
    return bundle


def searchset(
    matches: Matches,
    found: Mapping[str, Resource | msgspec.Raw],
    *,
    base: str,
    links: Resource,
    more: Sequence[Issue] = (),
) -> Resource:
    """Build a searchset Bundle of the matches and included resources that are present in `found`."""
    entries: list[Resource] = [
        {"fullUrl": f"{base}/{key.partition(HISTORY)[0]}", "resource": found[key], "search": {"mode": mode}}
        for mode, keys in (("match", [each.key for each in matches.found]), ("include", matches.included))
        for key in keys
        if key in found
    ]
    if more:
        entries.append({"resource": outcome(more), "search": {"mode": "outcome"}})
    bundle: Resource = {"resourceType": "Bundle", "type": "searchset"}
    if matches.total is not None:
        bundle["total"] = matches.total
    bundle["link"] = [{"relation": relation, "url": url} for relation, url in links.items()]
    if entries:
        bundle["entry"] = entries
    return bundle


def _version(key: str, versions: Versions, current: Versions, *, base: str) -> Resource:
    [version] = versions
    is_first, is_deleted = version.number == 1, not version.content
    method, status = ("DELETE", "204") if is_deleted else ("PUT", "201" if is_first else "200")
    entry: dict[str, Any] = {"fullUrl": f"{base}/{key}"}
    if not is_deleted:
        entry["resource"] = resource_in(versions)
        if version in current and is_conflict(current):
            add_conflict_tag(entry["resource"])
    entry["request"] = {"method": method, "url": key}
    entry["response"] = {
        "status": status,
        "etag": f'W/"{version_id(versions)}"',
        "lastModified": instant(version.time_ms),
    }
    return entry
