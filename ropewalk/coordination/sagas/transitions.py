"""Saga state transitions: a saga handles one event at a time, then advances until it has to wait.

    step state      event                                new state
    waiting         its turn comes                       doing: its `do` is sent; skipped if there is nothing to do
    doing           the reply says done                  done    (a command's reply, or the answer to a task)
    doing           another reply, with retries left     paused, then waiting
    doing           another reply, with none left        refused, and the saga compensates
    doing           no reply in time                     late, and the saga compensates
    doing, paused   an operator compensates              late, refused
    late            the reply says done, or another      done, so it is undone; refused
    done            the saga compensates                 undoing: its `undo` is sent; kept if it has none
    undoing         the reply says undone                undone
    undoing         another reply, with retries left     undo_paused, then done
    undoing         another reply, with none left        failed, and the saga is stuck
    failed          an operator retries                  done
    failed, late,   an operator resolves                 resolved
    undoing, undo_paused

Steps run one at a time, and are undone one at a time in reverse order. A late step blocks no others, and is undone
when its reply arrives. A compensating saga ends when no step is late, done, undoing or failed.

Pure:       no I/O, clock or randomness.
Checked by: tests/coordination/sagas/test_machine.py, test_machine_exhaustive.py
"""

from collections.abc import Callable
from typing import Final, NamedTuple, cast

import msgspec

from ropewalk.coordination.sagas.definition import MISTAKES, Saga, Step, Task, says
from ropewalk.coordination.sagas.limits import (
    HISTORY_MAX,
    PAUSE_MAX_S,
    SAGA_WORDS_CHARS_MAX,
    STEP_TIMEOUT_S,
    TASK_DATA_BYTES_MAX,
    TASK_KIND_CHARS_MAX,
    TASK_TIMEOUT_S,
)
from ropewalk.coordination.sagas.messages import TASK, Again, Late, TaskName
from ropewalk.coordination.sagas.state import Asked, Happened, Run, StepRun, StepState, Unread
from ropewalk.core.codec import encode_value, read_back
from ropewalk.core.companions import Call, Neighbours, plain, refusal, send, words_of
from ropewalk.core.effects import At, Effect, Publish
from ropewalk.errors import Damaged, described, invariant

_S: Final = 10**9
_DO, _UNDO = "do", "undo"

_UNDER_WAY: Final = {_DO: (StepState.DOING, StepState.LATE), _UNDO: (StepState.UNDOING,)}
_OPEN: Final = (StepState.FAILED, StepState.LATE, StepState.UNDOING, StepState.UNDO_PAUSED)
WERE_DONE: Final = (
    StepState.DONE, StepState.UNDOING, StepState.UNDO_PAUSED, StepState.FAILED, StepState.UNDONE, StepState.KEPT,
)  # fmt: skip
_HOLDS_UP: Final = (
    StepState.DOING, StepState.PAUSED, StepState.UNDOING, StepState.UNDO_PAUSED, StepState.FAILED,
)  # fmt: skip


class Tag(NamedTuple):
    """The correlation tag that ties a reply to one attempt of a saga's step."""

    kind: str
    step: int
    tries: int
    id: str

    def __str__(self) -> str:
        return f"{self.kind}/{self.step}/{self.tries}/{self.id}"

    @staticmethod
    def of(id_: str, index: int, step: StepRun) -> Tag:
        """Return the tag of a step's current attempt."""
        return Tag(_UNDO if step.state is StepState.UNDOING else _DO, index, step.tries, id_)

    @staticmethod
    def parse(text: str) -> Tag:
        """Parse a tag from its string form."""
        kind, step, tries, id_ = text.split("/", 3)
        return Tag(kind, int(step), int(tries), id_)


class Context(NamedTuple):
    """The context of a turn. Without a `definition`, the saga only records the event and doesn't advance.

    `error` is what a function of the definition raised when the turn was first run; the saga is then stuck. Older
    releases compensated instead. Their logs have `notes_programs` false, and replay the same way.
    """

    id: str
    now_ns: int
    neighbours: Neighbours
    definition: Saga | None
    error: str = ""
    notes_programs: bool = True


class BadAnswer(Exception):
    """A task's answer that the definition can't read. The machine's `failed` turns it into a refusal."""


class StepRaises(Exception):
    """A function of a definition raised. The machine's `failed` marks the saga stuck with this message."""


class Turn:
    """A saga's handling of one command, reply or timer. `run` is the new state; `effects` the side effects."""

    def __init__(self, run: Run, context: Context) -> None:
        self.run = self._before = run
        self.effects: list[Effect] = []
        self._context = context
        self._steps = list(run.steps)
        self._noted: list[Happened] = []

    def take_answer(self, index: int, reply: object, *, who: str) -> None:
        """Handle the answer to a step's task."""
        self.take_reply(Tag.of(self._context.id, index, self._steps[index]), reply, who=who)

    def take_reply(self, tag: Tag, reply: object, *, who: str = "") -> None:
        """Handle the reply to a step's `do` or `undo`, or hold it for later if the definition is missing."""
        if self._context.definition is None and self.run.ended_ns is None:
            self.run = msgspec.structs.replace(
                self.run, unread=(*self.run.unread, Unread(str(tag), read_back(reply), who))
            )
            return
        if tag.step >= len(self._steps) or tag.tries > self._steps[tag.step].tries:
            raise Damaged(
                f"Saga {self._context.id} got an answer that version {self.run.version} of {self.run.saga!r} "
                "never asked for. The log was written by a release that did not note versions. Nothing was "
                "changed. Start that release with its program, stop it normally, and then start this one."
            )
        step = self._steps[tag.step]
        self.note(step.name, f"{tag.kind}_answered", detail=_words(reply), who=who)
        if step.tries != tag.tries or step.state not in _UNDER_WAY[tag.kind]:
            # An operator has resolved it meanwhile.
            return
        if tag.kind == _DO:
            self._take_done(tag.step, reply)
        else:
            self._take_undone(tag.step, reply)

    def be_late(self, index: int, tries: int) -> None:
        """Handle a step's timeout: start compensating if that attempt is still waiting for its reply."""
        step = self._steps[index]
        if step.state is StepState.DOING and step.tries == tries:
            self.note(step.name, "late")
            self.turn_back(f"{step.name} was not answered in time")

    def end_pause(self, index: int, tries: int) -> None:
        """End a step's pause, so that its `do` or `undo` is retried."""
        step = self._steps[index]
        if step.tries == tries and step.state is StepState.PAUSED:
            self._set(index, StepState.WAITING)
        if step.tries == tries and step.state is StepState.UNDO_PAUSED:
            self._set(index, StepState.DONE)

    def turn_back(self, why: str) -> None:
        """Start compensating. A step in flight is awaited, so that it can be undone too."""
        if self.run.is_turned_back:
            return
        self.run = msgspec.structs.replace(self.run, is_turned_back=True, why=why, ended_ns=None)
        self.note("", "turned_back", detail=why)
        for index, step in enumerate(self._steps):
            if step.state is StepState.DOING:
                self._set(index, StepState.LATE)
            if step.state is StepState.PAUSED:
                self._set(index, StepState.REFUSED)

    def catch_up(self) -> None:
        """Process the replies that arrived while the definition was missing, if it is available again."""
        unread = self.run.unread
        if self._context.definition is None or not unread:
            return
        self.run = msgspec.structs.replace(self.run, unread=())
        for each in unread:
            self.take_reply(Tag.parse(each.tag), each.reply, who=each.who)

    def retry(self) -> None:
        """Reset the failed steps, so that their undo is retried."""
        for index, step in enumerate(self._steps):
            if step.state is StepState.FAILED:
                self._set(index, StepState.DONE, retried=0)

    @staticmethod
    def is_open(run: Run, step: StepRun) -> bool:
        """Return True if an operator may mark the step as resolved."""
        return step.state in _OPEN or (run.is_turned_back and bool(run.stuck) and step.state is StepState.DONE)

    def resolve(self, index: int) -> None:
        """Mark an open step as resolved by an operator."""
        self._set(index, StepState.RESOLVED)

    def note(self, step: str, what: str, *, detail: str = "", who: str = "") -> None:
        """Add an entry to the saga's history."""
        self._noted.append(Happened(self._context.now_ns, step, what, detail, who))

    def go_on(self) -> None:
        """Advance the saga as far as possible without waiting, and store the result in `run`."""
        before = self._before
        while self.run.ended_ns is None and self._context.definition is not None and self._moves():
            pass
        stuck = self._stuck()
        if stuck and not before.stuck:
            self.note("", "stuck", detail=stuck)
        happened = (*self.run.history, *self._noted)
        kept = happened[-HISTORY_MAX:]
        forgotten = self.run.forgotten + len(happened) - len(kept)
        after = msgspec.structs.replace(
            self.run, steps=tuple(self._steps), stuck=stuck, history=kept, forgotten=forgotten
        )
        if not self._noted and after == before:
            self.run = before
            return
        # Notes that come behind its end don't change when that was.
        has_ended = before.ended_ns is not None and after.ended_ns == before.ended_ns
        changed_ns = before.changed_ns if has_ended else self._context.now_ns
        self.run = msgspec.structs.replace(after, changed_ns=changed_ns)

    def _moves(self) -> bool:
        """Start the next `do` or `undo` and return True; else return False, ending the saga if it is done."""
        is_back = self.run.is_turned_back
        begins, is_over = (StepState.DONE, StepState.UNDONE) if is_back else (StepState.WAITING, StepState.DONE)
        for index in reversed(range(len(self._steps))) if is_back else range(len(self._steps)):
            state = self._steps[index].state
            if state is is_over:
                continue
            if state is begins:
                self._begin(index, _UNDO if is_back else _DO)
                return True
            if state in _HOLDS_UP:
                return False
        if all(step.state is not StepState.LATE for step in self._steps):
            self.run = msgspec.structs.replace(self.run, ended_ns=self._context.now_ns)
            self.note("", self.run.state.value)
        return False

    def _begin(self, index: int, kind: str) -> None:
        """Start a step's `do` or `undo`."""
        step = self._steps[index]
        try:
            action = called(kind, step.name, lambda: self._action(index, kind))
        except StepRaises as error:
            if self._context.notes_programs or not isinstance(error.__cause__, MISTAKES):
                raise
            self._give_up(index, kind, f"its `{kind}` raised {type(error.__cause__).__name__}")
            return
        match action:
            case None:
                self._set(index, StepState.SKIPPED if kind == _DO else StepState.KEPT)
            case Publish():
                self.effects.append(action)
                self.note(step.name, f"{kind}_published", detail=plain(action.kind))
                self._set(index, StepState.DONE if kind == _DO else StepState.UNDONE)
            case Call() | Task():
                self._ask(index, kind, action)

    def _action(self, index: int, kind: str) -> Call | Publish | Task | None:
        defined = self._defined(index)
        function = defined.do if kind == _DO else defined.undo
        if function is None:
            return None
        replies = {step.name: step.reply for step in self._steps if step.state in WERE_DONE}
        action = function(self._input(), replies)
        if not isinstance(action, Call | Publish | Task | None):
            raise TypeError(f"it returned {type(action).__name__} instead of a Call, a Publish, a Task or None")
        # What can't be written must be found out here, where it is this saga's fault alone.
        encode_value(action)
        return action

    def _input(self) -> object:
        definition = cast(Saga, self._context.definition)
        return msgspec.msgpack.decode(self.run.input, type=cast(type, definition.input))

    def _ask(self, index: int, kind: str, action: Call | Task) -> None:
        """Send a call to another service, or issue a task, and wait for its reply in a later turn."""
        context, step = self._context, self._steps[index]
        why = refusal(context.neighbours, action) if isinstance(action, Call) else _refusal_of(action)
        if why:
            self._give_up(index, kind, why)
            return
        tries, asked = step.tries + 1, None
        if isinstance(action, Call):
            tag = Tag(kind, index, tries, context.id)
            self.effects.append(send(context.neighbours, action, tag=str(tag)))
            self.note(step.name, f"{kind}_sent", detail=_words(f"{action.service} {action.key}"))
        else:
            asked = Asked(plain(action.kind), encode_value(action.data))
            self.effects.append(Publish(TASK, context.id, TaskName(action.kind, context.id, step.name, tries)))
            self.note(step.name, f"{kind}_asked", detail=_words(action.kind))
        self._set(index, StepState.DOING if kind == _DO else StepState.UNDOING, tries=tries, asked=asked)
        if kind == _DO:
            # Releases that noted no programs gave a task as long as a service.
            usual_s = TASK_TIMEOUT_S if isinstance(action, Task) and context.notes_programs else STEP_TIMEOUT_S
            self._at(self._defined(index).timeout_s or usual_s, Late(context.id, index, tries))

    def _take_done(self, index: int, reply: object) -> None:
        step, defined = self._steps[index], self._defined(index)
        if called("done", step.name, lambda: says(defined.done, reply)):
            self._set(index, StepState.DONE, reply=read_back(reply), retried=0)
        elif step.state is StepState.DOING and step.retried < defined.retries:
            self._pause(index, StepState.PAUSED)
        else:
            self._give_up(index, _DO, _words(reply))

    def _take_undone(self, index: int, reply: object) -> None:
        step, defined = self._steps[index], self._defined(index)
        if called("undone", step.name, lambda: says(defined.undone, reply)):
            self._set(index, StepState.UNDONE, why="")
        elif step.retried < (defined.retries if defined.undo_retries is None else defined.undo_retries):
            self._pause(index, StepState.UNDO_PAUSED)
        else:
            self._give_up(index, _UNDO, _words(reply))

    def _pause(self, index: int, state: StepState) -> None:
        """Schedule a step's retry with exponential backoff."""
        step, defined = self._steps[index], self._defined(index)
        self._set(index, state, retried=step.retried + 1)
        self._at(min(defined.pause_s << step.retried, PAUSE_MAX_S), Again(self._context.id, index, step.tries))

    def _give_up(self, index: int, kind: str, why: str) -> None:
        """Give up on a step: a refused `do` starts compensation, and a refused `undo` makes the saga stuck."""
        if kind == _UNDO:
            self._set(index, StepState.FAILED, why=why)
            return
        self._set(index, StepState.REFUSED, why=why)
        self.turn_back(f"{self._steps[index].name}: {why}")

    def _stuck(self) -> str:
        """Return the reason why the saga is stuck, or an empty string."""
        if self.run.ended_ns is not None:
            return ""
        if self._context.error:
            return self._context.error
        if self._context.definition is None:
            return stuck_without(self.run)
        failed = [f"{step.name} is not undone: {step.why}" for step in self._steps if step.state is StepState.FAILED]
        return failed[-1] if failed else ""

    def _defined(self, index: int) -> Step:
        definition = self._context.definition
        invariant(definition is not None, "only a definition moves a saga", id=self._context.id)
        return cast(Saga, definition).steps[index]

    def _set(self, index: int, state: StepState, **changes: object) -> None:
        self._steps[index] = msgspec.structs.replace(self._steps[index], state=state, **changes)

    def _at(self, seconds: int, timer: msgspec.Struct) -> None:
        self.effects.append(At(self._context.now_ns + seconds * _S, timer))


def stuck_without(run: Run) -> str:
    """Return the stuck reason of a saga whose definition is missing."""
    return f"there is no definition of {run.saga!r} with version {run.version} and these steps"


def called[T](name: str, step: str, function: Callable[[], T]) -> T:
    """Call a definition's function. Wrap any exception in StepRaises, so that it affects only its saga."""
    try:
        return function()
    except Exception as error:
        text = f"`{name}` of step {step} raised {described(error)}"
        raise StepRaises(text[:SAGA_WORDS_CHARS_MAX]) from error


def _words(reply: object) -> str:
    return words_of(reply, chars_max=SAGA_WORDS_CHARS_MAX)


def _refusal_of(task: Task) -> str:
    """Return the reason why a task is invalid, or an empty string."""
    if not 1 <= len(task.kind) <= TASK_KIND_CHARS_MAX:
        return f"The kind of a task must have 1 to {TASK_KIND_CHARS_MAX} characters."
    size = len(encode_value(task.data))
    return (
        f"The task has {size} bytes of data. The limit is {TASK_DATA_BYTES_MAX}."
        if size > TASK_DATA_BYTES_MAX
        else ""
    )
