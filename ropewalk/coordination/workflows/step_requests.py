"""A step that a workflow function has requested, as one replay has it.

Checked by: tests/coordination/workflows/
"""

import asyncio
from typing import Any

from ropewalk.coordination.workflows.flow import Call, Do, Wait
from ropewalk.coordination.workflows.lean_digests import lean_digest
from ropewalk.coordination.workflows.state import Entry, Outline, What


class StepRequest:
    """A step that the function has requested, and its progress in the journal.

    `args` is a copy, so every attempt and the undo get the original arguments. `begun` is the number of the step's
    first entry, or 0. `ended` is how it ended, or None. `is_delegated` says that its job or child was sent.
    `had_undo` says that the code which began it had an undo. For `is_doubtful`, see `Note`.

    `done` is the entry with its result, if it has an undo. A large value is left out. It `is_attempted` once the
    journal has a failed attempt, and `has_failed_job` if that was a job's last. It `is_cancelled` once the function
    has cancelled its task, and `is_changed` if a deploy has changed its arguments. For `has_begun_directly`, see
    `DirectForm`, and for `is_reworded`, see `step_changes`.

    `fingerprint` stands for the arguments, or the length of a sleep, in today's code. `digest` becomes that of the
    journal, and `first_digest` that of its first entry.
    """

    __slots__ = (
        "args",
        "begun",
        "call_site",
        "digest",
        "done",
        "ended",
        "fingerprint",
        "first_digest",
        "future",
        "had_undo",
        "has_begun_directly",
        "has_failed_job",
        "is_attempted",
        "is_cancelled",
        "is_changed",
        "is_delegated",
        "is_doubtful",
        "is_reworded",
        "is_undone",
        "name",
        "what",
    )

    def __init__(
        self, name: str, what: Do | Wait, args: tuple[Any, ...], digest: bytes, future: asyncio.Future[Any]
    ) -> None:
        self.name = name
        self.what = what
        self.args = args
        self.digest = digest
        self.fingerprint = what.wait_ns.to_bytes(8) if isinstance(what, Wait) else digest
        self.first_digest = self.call_site = b""
        self.future = future
        self.begun = 0
        self.ended: What | None = None
        self.is_undone = False
        self.is_delegated = False
        self.is_doubtful = False
        self.is_changed = self.is_reworded = False
        self.had_undo = False
        self.done: Entry | None = None
        self.is_attempted = self.has_begun_directly = self.has_failed_job = self.is_cancelled = False

    @property
    def arguments(self) -> object:
        """The positional and the named arguments."""
        return (self.args, self.what.kwargs) if isinstance(self.what, Do) else ()

    @property
    def outline(self) -> Outline:
        """The facts that its first entries keep for later code."""
        length_ns = self.what.wait_ns if isinstance(self.what, Wait) and self.what.is_sleep else 0
        return Outline(self.call_site, length_ns, lean_digest(self.what))

    @property
    def is_new(self) -> bool:
        """True if the journal has nothing of the step, and the function still waits for it."""
        return not (self.begun or self.is_attempted or self.is_cancelled)

    @property
    def is_repeatable(self) -> bool:
        """True for a function or a job without an undo. Nothing says that running it again would do harm."""
        what = self.what
        if not isinstance(what, Do) or what.undo is not None:
            return False
        return not (isinstance(what.function, Call) and what.function.is_deduplicated)

    @property
    def lost_undo(self) -> str:
        """A message if the step began with an undo that the code no longer has, else an empty string."""
        if self.had_undo and isinstance(self.what, Do) and self.what.undo is None:
            return (
                f"Step {self.name} began with an undo, but has none here. Restore it, or skip it with "
                "`ropewalk workflow retry --accept`."
            )
        return ""
