"""A check that a machine's results don't depend on its batches."""

from collections.abc import Callable, Sequence

from ropewalk.core.chain import Position
from ropewalk.core.machine import Batch, Machine, Outcome, Received, Request
from ropewalk.errors import invariant

_BEGIN_NS = 1_700_000_000_000_000_000


def check_batching(
    make: Callable[[], Machine], requests: Sequence[Request], *, messages: Sequence[Received] = ()
) -> None:
    """Check that a machine's replies, messages, events and state don't depend on how input is batched.

    Not every machine promises this: timers fire between batches, and a reply may include its batch's position.
    """
    together, apart = make(), make()
    whole = together.apply(Batch(Position(1), _BEGIN_NS, requests, messages))
    singly = [apart.apply(Batch(Position(1), _BEGIN_NS, [], [message])) for message in messages]
    singly += [apart.apply(Batch(Position(1), _BEGIN_NS, [request])) for request in requests]
    invariant(_told([whole]) == _told(singly), "what is told does not depend on the batch that a request is in")
    invariant(together.digest() == apart.digest(), "the state does not depend on how requests are batched")


def _told(outcomes: Sequence[Outcome]) -> list[list[object]]:
    """Return the replies, sent messages and events of a machine's batches, as three ordered lists."""
    kinds = ("replies", "sent", "events")
    return [[each for outcome in outcomes for each in getattr(outcome, kind)] for kind in kinds]
