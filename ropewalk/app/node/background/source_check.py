"""Warnings about a subscription that doesn't fit its source: a wrong feed name, URL or kind of event.

Nothing is refused. A source may be renamed on purpose, and a handler may be deployed before its events.

Checked by: tests/app/test_source_check.py
"""

import logging
from collections.abc import Sequence, Set
from typing import Final

import msgspec

from ropewalk.core.attention import Finding
from ropewalk.http.event_routes import Feeds

LOG: Final = logging.getLogger("ropewalk")


class SourceCheck:
    """A comparison of an app's handlers for one source with that source's description of itself."""

    def __init__(self, app: str, source: str, kinds: Set[str]) -> None:
        self._app, self._source, self._kinds = app, source, kinds
        self._notices: list[Finding] = []
        """The notice about unknown kinds, if the latest description lacks any."""
        self._logged: set[str] = set()
        """The warnings of the latest description, so that the next poll doesn't repeat them."""

    def compare(self, feeds: Feeds) -> None:
        """Log each new difference."""
        self._notices = [] if feeds.kinds is msgspec.UNSET else self._unknown_kinds(feeds.kinds)
        warnings = {notice.text for notice in self._notices}
        if feeds.name not in (msgspec.UNSET, self._source):
            warnings.add(
                f"{self._app} subscribes to {self._source!r}, but the feed at its URL is named {feeds.name!r}. "
                "Check the URL. If it is right, keep the name or start with empty data: under a new name, all "
                "events would take effect again."
            )
        for warning in sorted(warnings - self._logged):
            LOG.warning("%s", warning)
        self._logged = warnings

    def findings(self) -> Sequence[Finding]:
        """Return the present notices."""
        return self._notices

    def _unknown_kinds(self, declared: Sequence[str]) -> list[Finding]:
        unknown = ", ".join(repr(kind) for kind in sorted(self._kinds) if kind not in declared)
        if not unknown:
            return []
        problem = f"{self._app} subscribes to {unknown}, but {self._source} publishes no such events."
        action = f"Check the feed's URL, or use one of {', '.join(map(repr, declared))}."
        subject = f"{self._app} of {self._source}"
        return [Finding("subscriber_kinds", subject, problem, action=action, is_notice=True)]
