"""The list of what needs attention on a node. `/health`, `ropewalk status`, the console and a metric show it.

    attention.watch(queues.findings)                      a source that is asked for its present findings
    with attention.reporting() as reporter:               a task that says when it fails and recovers
        reporter.report(Finding("subscriber", …))
        reporter.clear()

Nothing is stored: an entry leaves the list when its source no longer reports it.
Notices have a second list, which fires no alert. `alert_on` moves kinds of them to the first.

Checked by: tests/runtime/node/test_attention.py, tests/app/node/background/test_attention.py
"""

import asyncio
import logging
import re
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import contextmanager
from datetime import UTC, datetime
from threading import get_ident
from typing import Final, NamedTuple, NoReturn

import msgspec
from prometheus_client.core import GaugeMetricFamily
from prometheus_client.registry import Collector

from ropewalk.core.attention import AttentionEntry, Finding, distinct_entries
from ropewalk.observability.metrics import REGISTRY

LOG = logging.getLogger("ropewalk")

_REFRESH_S: Final = 5.0

_ENTRIES_PER_KIND_MAX: Final = 100
"""The list travels in messages between nodes. One further entry counts the rest."""

_INCIDENT_NS: Final = 24 * 3_600 * 1_000_000_000
"""How long a past incident is listed: long enough for a daily check to see it."""

_NUMBERS: Final = re.compile(r"[\d,.]+")

NOTICE_KINDS: Final = (
    "ach_discarded",
    "awaiting_deploy",
    "copy",
    "disputed_stand_ins",
    "dropped_runs",
    "emergency_access",
    "event_retention",
    "fhir_subscription",
    "held_jobs",
    "ignored_elements",
    "memory",
    "subscriber_feed",
    "subscriber_fields",
    "subscriber_kinds",
    "unread_signals",
    "webhook_kinds",
)
"""The kinds of Ropewalk's own notices. A user's system may have others."""

_ALL_KINDS: Final = "all"

FindingSource = Callable[[], Iterable[Finding | str]]
"""A cheap function that doesn't block. It runs on the event loop."""


class AttentionReport(NamedTuple):
    """The entries that need attention, and those that are only shown."""

    attention: list[AttentionEntry]
    notices: list[AttentionEntry]


class FindingReporter:
    """The present finding of one task, if it has one."""

    def __init__(self, now_ns: Callable[[], int]) -> None:
        self._now_ns = now_ns
        self._finding: Finding | None = None

    def report(self, finding: Finding) -> None:
        """Replace the finding. Unless it says otherwise, it dates from the first report since `clear`."""
        last = self._finding
        since_ns = last.since_ns if last and last.progress == finding.progress else self._now_ns()
        self._finding = msgspec.structs.replace(finding, since_ns=finding.since_ns or since_ns)

    def clear(self) -> None:
        """Take note that the task works again."""
        self._finding = None

    def findings(self) -> list[Finding]:
        """Return the finding, if there is one."""
        return [self._finding] if self._finding else []


class AttentionList:
    """The findings of all sources in the process `node`."""

    def __init__(self, node: str, now_ns: Callable[[], int]) -> None:
        self._node, self.now_ns = node, now_ns
        self.sources: list[FindingSource] = []
        self._first_seen: dict[tuple[str, str, str], tuple[object, int]] = {}
        self._incidents: dict[tuple[str, str], Finding] = {}
        """The newest incident of each kind and subject, oldest first."""
        self._failed: list[FindingSource] = []
        self._counts = Counter[str]()
        self.notice_counts = Counter[str]()
        """The number of notices of each kind, at the last refresh."""
        self._alerting_kinds = frozenset[str]()
        self.expected_kinds = frozenset[str]()
        """The kinds of findings that are in neither list, because the node's options cause them."""
        self._thread = get_ident()

    def alert_on(self, kinds: Collection[str]) -> None:
        """Make the notices of these kinds need attention. The word `all` stands for every kind."""
        self._alerting_kinds = frozenset(kinds)
        for kind in sorted(self._alerting_kinds - {_ALL_KINDS, *NOTICE_KINDS}):
            LOG.warning(
                "Ropewalk has no notice of the kind %r to alert on. Unless your own code reports it, use %s or all.",
                kind,
                ", ".join(NOTICE_KINDS),
            )

    def watch(self, source: FindingSource) -> None:
        """Ask a source for as long as the node runs."""
        self.sources.append(source)

    def watch_texts(self, kind: str, source: Callable[[], Iterable[str]]) -> None:
        """Ask a source of texts about the node itself: see `Finding.from_text`."""
        self.watch(lambda: [Finding.from_text(kind, self._node, text) for text in source()])

    def add_incident(self, finding: Finding) -> None:
        """List something that has just happened, for a day. It replaces an earlier one of its kind and subject."""
        key = finding.kind, finding.subject
        self._incidents.pop(key, None)
        self._incidents[key] = msgspec.structs.replace(finding, since_ns=self.now_ns())
        if len(self._incidents) > _ENTRIES_PER_KIND_MAX:
            del self._incidents[next(iter(self._incidents))]

    @contextmanager
    def watching(self, source: FindingSource) -> Iterator[None]:
        """Ask a source until the block ends."""
        self.watch(source)
        try:
            yield
        finally:
            self.sources.remove(source)

    @contextmanager
    def reporting(self) -> Iterator[FindingReporter]:
        """Yield a task's reporter. Its finding leaves the list when the block ends."""
        reporter = FindingReporter(self.now_ns)
        with self.watching(reporter.findings):
            yield reporter

    def entries(self) -> list[AttentionEntry]:
        """Ask all sources, and return the entries that need attention."""
        return self.report().attention

    def report(self) -> AttentionReport:
        """Ask all sources, and return both lists."""
        now_ns = self.now_ns()
        entries: list[AttentionEntry] = []
        notices: list[AttentionEntry] = []
        seen_before, self._first_seen = self._first_seen, {}
        for each in self._findings():
            if each.kind in self.expected_kinds:
                continue
            # A problem stays the same one while its figures change.
            key = each.kind, each.subject, _NUMBERS.sub("", each.problem)
            seen = seen_before.get(key)
            seen = self._first_seen[key] = seen if seen and seen[0] == each.progress else (each.progress, now_ns)
            since_ns = min(now_ns, seen[1] if each.since_ns is None else each.since_ns)
            if now_ns - since_ns >= each.patience_s * 1e9:
                is_notice = each.is_notice and self._alerting_kinds.isdisjoint((each.kind, _ALL_KINDS))
                (notices if is_notice else entries).append(entry_of(each, since_ns))
        entries, notices = distinct_entries(entries), distinct_entries(notices)
        self._counts = Counter(each.kind for each in entries)
        self.notice_counts = Counter(each.kind for each in notices)
        return AttentionReport(list(self._shortened(entries)), list(self._shortened(notices)))

    def _findings(self) -> Iterator[Finding]:
        oldest_ns = self.now_ns() - _INCIDENT_NS
        yield from (each for each in self._incidents.values() if (each.since_ns or 0) > oldest_ns)
        failed_before, self._failed = self._failed, []
        for source in self.sources:
            try:
                for each in source():
                    yield Finding.from_text("node", self._node, each) if isinstance(each, str) else each
            except Exception as error:
                # Damaged data must not take /health and the cluster's membership down with it.
                self._failed.append(source)
                if source not in failed_before:
                    LOG.exception("A health check failed.")
                problem, reason = "This list is incomplete.", f"A check has raised {type(error).__name__}."
                yield Finding("node", self._node, problem, reason, "See the node's log.")

    def _shortened(self, entries: Sequence[AttentionEntry]) -> Iterator[AttentionEntry]:
        passed = Counter[str]()
        for each in entries:
            if passed[each.kind] < _ENTRIES_PER_KIND_MAX:
                yield each
            elif passed[each.kind] == _ENTRIES_PER_KIND_MAX:
                more = sum(entry.kind == each.kind for entry in entries) - _ENTRIES_PER_KIND_MAX
                yield AttentionEntry(each.kind, self._node, each.since, f"Entries of this kind not shown: {more:,}.")
            passed[each.kind] += 1

    def counts(self) -> Counter[str]:
        """Return the number of entries of each kind. An exporter's thread gets those of the last refresh."""
        if get_ident() == self._thread:
            self.entries()
        return self._counts

    @contextmanager
    def exported(self) -> Iterator[None]:
        """Count the entries in this process's metrics until the block ends."""
        _COLLECTOR.lists.append(self)
        try:
            yield
        finally:
            _COLLECTOR.lists.remove(self)

    async def refresh_for_ever(self) -> NoReturn:
        """Notice when problems begin and end, also while nobody asks."""
        while True:
            await asyncio.sleep(_REFRESH_S)
            self.entries()


def entry_of(finding: Finding, since_ns: int) -> AttentionEntry:
    """Return the entry of a finding that began at this time."""
    since = datetime.fromtimestamp(since_ns // 10**9, UTC)
    return AttentionEntry(finding.kind, finding.subject, since, finding.problem, finding.reason, finding.action)


class _AttentionCollector(Collector):
    def __init__(self) -> None:
        self.lists: list[AttentionList] = []

    def collect(self) -> list[GaugeMetricFamily]:
        text = "Entries of each `kind` on the list of what needs attention, which `/health` shows."
        family = GaugeMetricFamily("ropewalk_attention_entries", text, labels=["kind"])
        text = "Notices of each `kind`. Those that `--alert-on` names count as entries that need attention instead."
        notices = GaugeMetricFamily("ropewalk_notices", text, labels=["kind"])
        # One series always exists, so that an empty list differs from a missing metric.
        counts = Counter(node=0)
        notice_counts = Counter(node=0)
        for each in list(self.lists):
            counts.update(each.counts())
            notice_counts.update(each.notice_counts)
        for kind, count in counts.items():
            family.add_metric([kind], count)
        for kind, count in notice_counts.items():
            notices.add_metric([kind], count)
        return [family, notices]


REGISTRY.register(_COLLECTOR := _AttentionCollector())
