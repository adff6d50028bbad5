"""`benchmarks.scale_out.players`, whose replicas also write a checkpoint when the benchmark requests one.

A busy replica writes one about every 20 seconds, which are minutes on the slow clock. A round is shorter, and so gets
one on request. That counts the cost for each call as usual, and the fixed cost of a checkpoint too often.
"""

from collections.abc import Callable
from weakref import WeakKeyDictionary

from benchmarks.scale_out.players import CLOCK, app
from ropewalk.runtime.partition.checkpoints import Checkpoints

__all__ = ["app"]

_is_due: Callable[[Checkpoints], bool] = vars(Checkpoints)["is_due"].fget
_requests_seen = WeakKeyDictionary[Checkpoints, int]()


def _is_due_or_requested(checkpoints: Checkpoints) -> bool:
    if CLOCK is not None and _requests_seen.get(checkpoints, 0) < CLOCK.checkpoints:
        _requests_seen[checkpoints] = CLOCK.checkpoints
        checkpoints.make_due()
    return _is_due(checkpoints)


Checkpoints.is_due = property(_is_due_or_requested)  # type: ignore[assignment, method-assign]
