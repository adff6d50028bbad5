"""Saga definitions: ordered steps, each with an action, a compensation, a timeout and retries.

    trip = Saga(
        "trip",
        input=Trip,
        steps=[
            Step("flight", do=book_flight, done="booked", undo=cancel_flight, undone="cancelled", timeout_s=30),
            Step("hotel", do=book_hotel, done="booked", undo=cancel_hotel, undone="cancelled", retries=3),
            Step("card", do=lambda trip, replies: Task("charge", trip), done=lambda reply: reply["charged"]),
            Step("mail", do=lambda trip, replies: Publish("trip_booked", trip.id, replies)),
        ],
    )

`do` and `undo` are pure functions of the saga's input and the earlier steps' replies. A running saga records the name
and version of its definition, and continues only with that definition. If you change the steps, give the definition a
new version, and keep the old one for as long as any saga needs it.

Pure:       no I/O, clock or randomness.
Checked by: tests/coordination/sagas/test_machine.py
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

import msgspec

from ropewalk.coordination.sagas.limits import RETRIES_MAX, STEP_TIMEOUT_MAX_S, STEPS_MAX
from ropewalk.core.companions import Call
from ropewalk.core.effects import Publish
from ropewalk.errors import Rejected

Replies = Mapping[str, Any]
"""The replies of the completed steps, by step name."""


class Task(msgspec.Struct, frozen=True):
    """External work for a worker or a person, who then answers with the result.

    A task is handed out until it is answered, so it may be started more than once: see
    `ropewalk.coordination.sagas.worker`.
    """

    kind: str
    data: object = None


Action = Callable[[Any, Replies], Call | Publish | Task | None]
"""A step's `do` or `undo`: a function of the saga's input and the replies so far.

It returns a command for a key, an event to publish, an external task, or None if there is nothing to do.
"""


class Step(msgspec.Struct, frozen=True):
    """One step of a saga.

    `done` and `undone` are the replies that mean success, or predicates on the reply. Any other reply is a refusal. A
    refused step or undo is retried `retries` times, first after `pause_s` seconds, doubling each time.
    `undo_retries` sets another number for the undo.

    A step that gets no reply within `timeout_s` is abandoned, and is undone if a successful reply arrives later. The
    default timeout is a minute for a service and a day for a worker. An undo is sent only for a step that succeeded.
    """

    name: str
    do: Action
    done: object = "done"
    undo: Action | None = None
    undone: object = "undone"
    timeout_s: int | None = None
    retries: int = 0
    pause_s: int = 1
    undo_retries: int | None = None

    def __post_init__(self) -> None:
        for retries in (self.retries, self.undo_retries or 0):
            if not 0 <= retries <= RETRIES_MAX:
                raise Rejected(f"Step {self.name!r} has {retries} retries. Use 0 to {RETRIES_MAX}.")
        if self.timeout_s is not None and not 1 <= self.timeout_s <= STEP_TIMEOUT_MAX_S:
            raise Rejected(f"Step {self.name!r} has a timeout of {self.timeout_s} s. Use 1 to {STEP_TIMEOUT_MAX_S}.")
        if self.pause_s < 1:
            raise Rejected(f"Step {self.name!r} has a pause of {self.pause_s} s. Use 1 or more.")


class Saga(msgspec.Struct, frozen=True):
    """A saga definition: its name, steps, input type and version."""

    name: str
    steps: Sequence[Step]
    input: object = object
    version: int = 1

    def __post_init__(self) -> None:
        names = [step.name for step in self.steps]
        if not 1 <= len(names) <= STEPS_MAX:
            raise Rejected(f"Saga {self.name!r} has {len(names)} steps. Use 1 to {STEPS_MAX}.")
        if len({*names}) < len(names):
            raise Rejected(f"Saga {self.name!r} has two steps with the same name ({', '.join(names)}). Rename one.")


Definitions = Mapping[tuple[str, int], Saga]

MISTAKES: Final = (ArithmeticError, AttributeError, LookupError, TypeError, ValueError)
"""The exceptions that a definition's function raises when a value has an unexpected shape."""


def definitions_of(sagas: Sequence[Saga]) -> Definitions:
    """Index definitions by name and version. Raises Rejected on a duplicate."""
    found = {(saga.name, saga.version): saga for saga in sagas}
    if len(found) < len(sagas):
        listed = ", ".join(f"{saga.name} {saga.version}" for saga in sagas)
        raise Rejected(
            f"Two definitions have the same name and version ({listed}). Give the newer one another version."
        )
    return found


def newest(definitions: Definitions, name: str) -> Saga | None:
    """Return the latest version of the named definition, which new sagas use, or None."""
    versions = [saga for (each, _), saga in definitions.items() if each == name]
    return max(versions, key=lambda saga: saga.version, default=None)


def says(expected: object, reply: object) -> bool:
    """Return True if a reply equals `expected`, or satisfies it if it is a predicate."""
    return bool(expected(reply)) if callable(expected) else reply == expected
