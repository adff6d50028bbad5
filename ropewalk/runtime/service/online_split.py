"""The operator's interface to the split of a running service. Apps implement it, in `app.node.split_control`.

Checked by: tests/cli/test_online_split.py
"""

from collections.abc import Callable, Sequence
from typing import Any, Final, Literal, Protocol

import msgspec

from ropewalk.core.callers import Caller
from ropewalk.runtime.service.extensions import ExtensionKey


class SplitRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Grow an app to a number of `partitions`, or give the rows whose key begins with `key` their own partition.

    `table` selects the type of `key`, if tables differ in that. `service` selects one of several apps on a node.
    `dry_run` only runs the checks.
    """

    partitions: int | None = None
    key: str | None = None
    table: str | None = None
    service: str | None = None
    dry_run: bool = False


class SplitPlan(msgspec.Struct, frozen=True):
    """A split to a number of `partitions`. `partition` is that of the requested key.

    The `state` is `running` or `done` if an earlier request has started it, and `possible` after a dry run.
    `disk_bytes` estimates the space that a new split needs on each node.
    """

    service: str
    state: Literal["possible", "started", "running", "done"]
    partitions: int
    partition: int | None = None
    disk_bytes: int = 0
    warnings: Sequence[str] = ()


class SplitStatus(msgspec.Struct, frozen=True):
    """The progress of a split to `partitions`. Without a split, the `phase` is `done`.

    `percent` is that of the phase, if it is known. `waits_for` describes what holds the split up. If the
    last split `is_cancelled`, `partitions` is the number that remains.
    """

    service: str
    partitions: int
    phase: Literal["copying", "switching", "cleaning", "cancelling", "done"]
    percent: int | None = None
    waits_for: Sequence[str] = ()
    is_cancelled: bool = False


class Splitter(Protocol):
    """The split operations of one running `service`."""

    service: str

    async def begin(self, request: SplitRequest, caller: Caller | None) -> SplitPlan:
        """Start a split, unless it is running or done. Raises Rejected, with the cause, before anything changes."""
        ...

    async def cancel(self, caller: Caller | None) -> bool:
        """Cancel the split, or return False if it is cancelled. Raises Rejected if none runs, or it has switched."""
        ...

    async def status(self) -> SplitStatus:
        """Return the progress of the current split."""
        ...


SPLITTER: Final = ExtensionKey[Callable[[Any], Splitter] | None]("ropewalk.splitter", default=None)
"""A function of the service's node. Without it, the service can only be split offline."""
