"""The commands, timers, queries and replies of sagas.

Pure:       no I/O, clock or randomness.
Checked by: tests/coordination/sagas/test_machine.py
"""

from collections.abc import Mapping, Sequence
from typing import Final, Literal, TypeVar

import msgspec

from ropewalk.coordination.sagas.state import Happened, State, StepState
from ropewalk.core.refusals import Refused as Refused

T = TypeVar("T")

COMPLETED: Final = "completed"
COMPENSATED: Final = "compensated"
STUCK: Final = "stuck"
"""The kinds of event that a saga publishes, with its id as the subject."""

TASK: Final = "saga_task"
"""The kind of the event that announces a new task. Its data is a `TaskName`."""


NOT_STARTED: Final = 0
"""The `version` in the summary of a saga that was refused after a service had done its first steps."""


class Start(msgspec.Struct, frozen=True, tag=True, gc=False):
    """Start a saga by name. Repeating the same id and input starts nothing, and returns its summary."""

    id: str
    saga: str
    input: object = None


class StartWith(Start, frozen=True, tag=True, gc=False):
    """Start a saga from a service, in the same record in which the service performs the first steps.

    `done` holds those steps' replies, by step name. The service gets a reply only on a refusal, and then undoes the
    steps. A caller waiting for the saga then receives a compensated summary with the version `NOT_STARTED`.
    """

    done: Mapping[str, object] = {}


class Retry(msgspec.Struct, frozen=True, tag=True, gc=False):
    """An operator's command to retry a stuck saga."""

    id: str
    who: str
    why: str = ""


class Compensate(msgspec.Struct, frozen=True, tag=True, gc=False):
    """An operator's command to undo the steps of a running or completed saga."""

    id: str
    who: str
    why: str


class Resolve(msgspec.Struct, frozen=True, tag=True, gc=False):
    """An operator's command to mark a step as handled manually: it is undone, or doesn't need to be."""

    id: str
    step: str
    who: str
    why: str


class Answer(msgspec.Struct, frozen=True, tag=True, gc=False):
    """The result of a step's task, from a worker or a person. A duplicate changes nothing.

    `tries` is the number of the attempt being answered, or 0 for the current one.
    """

    id: str
    step: str
    reply: object = None
    tries: int = 0
    who: str = ""


class GoOn(msgspec.Struct, frozen=True, tag="saga_go_on", gc=False):
    """Resume a blocked saga after a restart, when its definition may have been added or fixed."""

    id: str


class Late(msgspec.Struct, frozen=True, tag="saga_step_late", gc=False):
    """A timer that fires when an attempt of a step times out."""

    id: str
    step: int
    tries: int


class Again(msgspec.Struct, frozen=True, tag="saga_step_again", gc=False):
    """A timer that fires when the pause before a step's next attempt is over."""

    id: str
    step: int
    tries: int


class Forget(msgspec.Struct, frozen=True, tag="saga_forget", gc=False):
    """A timer that deletes an ended saga when its retention period is over."""

    id: str
    ended_ns: int


class GetSaga(msgspec.Struct, frozen=True, tag=True, gc=False):
    """A query for one saga, with its steps and history."""

    id: str


class GetInputs(msgspec.Struct, frozen=True, tag=True, gc=False):
    """A query like `GetSaga`, whose history also has the input of each attempt."""

    id: str


class ListSagas(msgspec.Struct, frozen=True, tag=True, gc=False):
    """A query for a page of one partition's sagas, in id order, starting after `after`.

    `state` and `saga`, the name of a definition, are optional filters.
    """

    state: State | None = None
    after: str = ""
    limit: int = 100
    saga: str = ""


class ListHeldUp(msgspec.Struct, frozen=True, tag=True, gc=False):
    """A query for the ids of a partition's sagas that are blocked by a missing or faulty definition."""

    after: str = ""
    limit: int = 100


class ListTasks(msgspec.Struct, frozen=True, tag=True, gc=False):
    """A query for one partition's pending tasks, from up to `limit` sagas with ids after `after`."""

    kind: str | None = None
    after: str = ""
    limit: int = 100


class ListTaskNames(msgspec.Struct, frozen=True, tag=True, gc=False):
    """An internal, unpaginated query for the names of a partition's tasks that this program can handle."""


class GetTasks(msgspec.Struct, frozen=True, tag=True, gc=False):
    """A query for the named tasks. It returns only those that wait for an answer and whose definition is here."""

    names: Sequence[TaskName]


class TaskName(msgspec.Struct, frozen=True, gc=False):
    """A task's identity: its kind, saga id, step and attempt number."""

    kind: str
    id: str
    step: str
    tries: int


class Summary(msgspec.Struct, frozen=True, tag=True, gc=False):
    """A saga's summary.

    `why` is the reason for compensating it, `stuck` the reason why it can't continue, and `waits_for` the steps that
    it is waiting for.
    """

    id: str
    saga: str
    version: int
    state: State
    why: str
    stuck: str
    waits_for: Sequence[str]
    began_ns: int
    changed_ns: int


class Listed(Summary, frozen=True, tag="Summary", gc=False):
    """A saga's summary in a list.

    `stuck_ns` is when it got stuck, if it is stuck. A late reply updates `changed_ns`, but not `stuck_ns`.
    """

    stuck_ns: int | None = None

    @property
    def since_ns(self) -> int:
        """Return when the saga got stuck, or when it last changed if it is not stuck."""
        return self.changed_ns if self.stuck_ns is None else self.stuck_ns


class StepView(msgspec.Struct, frozen=True, gc=False):
    """A saga step's state, number of attempts and reply.

    `why` is the reason if it was refused or failed. `task` is the kind of task that it is waiting for, if any.
    """

    name: str
    state: StepState
    tries: int
    reply: object
    why: str
    task: str = ""


class View(msgspec.Struct, frozen=True, gc=False):
    """A saga's full details. `forgotten` counts the oldest history entries, which were dropped."""

    summary: Summary
    input: object
    steps: Sequence[StepView]
    history: Sequence[Happened]
    forgotten: int


class Tried(Happened, frozen=True, gc=False):
    """A history entry. For an attempt of a step, `input` is its command, or its task's or event's data."""

    input: object = None


class ViewWithInputs(View, frozen=True, gc=False):
    """A saga's full details, with the input of each attempt where it is known."""

    history: Sequence[Tried]


class TaskView(msgspec.Struct, frozen=True, gc=False):
    """A task that is waiting for an answer: its saga, step and attempt, and the work to do.

    `undoes` is true if the task is to undo the step. `key` is the same each time this attempt is handed out: use it
    as the idempotency key of the requests that you make for the task. `attempts` counts how often it was handed to a
    worker, including this time.

    `trace` holds the `traceparent` and `tracestate` headers if a traced request caused the task. Send them with the
    requests that you make for it, and with its answer.
    """

    key: str
    id: str
    saga: str
    step: str
    tries: int
    undoes: bool
    kind: str
    data: object
    attempts: int = 1
    trace: Mapping[str, str] = {}

    @property
    def name(self) -> TaskName:
        """The task's identity, as used to extend its lease."""
        return TaskName(self.kind, self.id, self.step, self.tries)

    def data_as(self, kind: type[T]) -> T:
        """Convert the task's data to the type `kind`. Raises `msgspec.ValidationError` if it doesn't match."""
        return msgspec.convert(self.data, kind)


Reason = Literal[
    "unknown", "unknown_saga", "bad_id", "bad_input", "bad_words", "id_used", "full", "unknown_definition",
    "not_stuck", "not_running", "unknown_step", "not_open", "not_asked", "too_large", "bad_answer",
]  # fmt: skip


Command = Start | Retry | Compensate | Resolve | Answer | GoOn
Timer = Late | Again | Forget
Message = Timer | StartWith
Query = GetSaga | GetInputs | ListSagas | ListHeldUp | ListTasks | ListTaskNames | GetTasks
Reply = Summary | Refused
