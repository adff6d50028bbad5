"""Findings: how a machine or a background task says that it needs an operator.

A node collects them in its `observability.attention.AttentionList`.

Pure:       no I/O, clock or randomness.
Checked by: tests/observability/test_attention.py
"""

from typing import Final, Self

import msgspec

STALLED_S: Final = 30.0
"""How long work may fail to progress before it is listed. A failover or a restart takes less."""


class Finding(msgspec.Struct, frozen=True):
    """A problem as its source sees it now. `problem`, `reason` and `action` are whole sentences.

    `kind` is the type of task, and labels a metric. `subject` names the task, such as a log or a queue.

    Without `since_ns`, the problem began when it was first seen with this value of `progress`. It is listed once it
    has lasted for `patience_s`.
    """

    kind: str
    subject: str
    problem: str
    reason: str = ""
    action: str = ""
    since_ns: int | None = None
    patience_s: float = 0.0
    progress: object = None

    @classmethod
    def from_text(cls, kind: str, subject: str, text: str) -> Self:
        """Return the finding for a text whose first sentence is the problem, and whose others say what to do."""
        problem, period, action = text.partition(". ")
        return cls(kind, subject, problem + period.strip(), action=action)

    @property
    def text(self) -> str:
        """The problem, its reason and the action as one text."""
        return " ".join(filter(None, (self.problem, self.reason, self.action)))
