"""Findings: how a machine or a background task says that it needs an operator.

A node collects them in its `observability.attention.AttentionList`.

Pure:       no I/O, clock or randomness.
Checked by: tests/runtime/node/test_attention.py
"""

from collections.abc import Iterable
from datetime import datetime
from typing import Final, Self

import msgspec

STALLED_S: Final = 30
"""How long work may fail to progress before it is listed. A failover or a restart takes less."""


class Finding(msgspec.Struct, frozen=True):
    """A problem as its source sees it now. `problem`, `reason` and `action` are whole sentences.

    `kind` is the type of task, and labels a metric. `subject` names the task, such as a log or a queue.

    Without `since_ns`, the problem began when it was first seen with this value of `progress`. It is listed once it
    has lasted for `patience_s`.

    A notice (`is_notice`) is shown, but needs attention only if the node's option `alert_on` names its kind.
    """

    kind: str
    subject: str
    problem: str
    reason: str = ""
    action: str = ""
    since_ns: int | None = None
    patience_s: int = 0
    progress: object = None
    is_notice: bool = False

    @classmethod
    def from_text(cls, kind: str, subject: str, text: str) -> Self:
        """Return the finding for a text whose first sentence is the problem, and whose others say what to do."""
        problem, period, action = text.partition(". ")
        return cls(kind, subject, problem + period.strip(), action=action)

    @property
    def text(self) -> str:
        """The problem, its reason and the action as one text."""
        return " ".join(filter(None, (self.problem, self.reason, self.action)))


class AttentionEntry(msgspec.Struct, frozen=True):
    """Something that needs an operator: the `problem`, `since` when, its `reason`, and the `action` to take.

    `kind` is the type of task, such as `jobs` or `archive`, and `subject` names the task. Where the data doesn't say
    when a problem began, `since` is when this process first saw it.
    """

    kind: str
    subject: str
    since: datetime
    problem: str
    reason: str = ""
    action: str = ""

    @property
    def text(self) -> str:
        """The entry as it appears in `warnings`."""
        return " ".join(filter(None, (self.problem, self.reason, self.action)))


def distinct_entries(entries: Iterable[AttentionEntry]) -> list[AttentionEntry]:
    """Return the oldest entry with each text, in the order of their first appearance."""
    oldest: dict[str, AttentionEntry] = {}
    for entry in entries:
        oldest[entry.text] = min(oldest.get(entry.text, entry), entry, key=lambda each: each.since)
    return list(oldest.values())


class ReportingMachine:
    """A base of the machines that add to the list. Every replica is asked, and its state must not change."""

    def findings(self, now_ns: int) -> Iterable[Finding]:
        """Return the present findings. It must be cheap."""
        raise NotImplementedError
