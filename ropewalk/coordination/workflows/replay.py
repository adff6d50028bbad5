"""Replay of a workflow function against the journal of one run.

    function ──requests steps──► Replay ◄──entries, one by one── journal

The function runs until all its branches wait. Then it receives the next result in journal order, and so on. Old and
new entries are treated alike, so a restart, which feeds the same entries in the same order, brings the function to
the same point.

Promise:    a function that matches its journal requests the same steps each time; a mismatch is detected before the
            function requests anything new; a value that the function has received is not kept here.
Not given:  determinism for a function that reads the clock, or state that other functions change.
Checked by: tests/coordination/workflows/test_branches.py, test_changes.py, test_crashes.py
"""

import asyncio
import inspect
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from copy import deepcopy
from functools import lru_cache
from math import inf
from types import CodeType
from typing import Any, Final, NamedTuple, NoReturn, cast, get_type_hints

import msgspec

from ropewalk.coordination.jobs.limits import VALUE_BYTES_MAX
from ropewalk.coordination.jobs.messages import RELEASE_BYTES, Enqueue, Stamped
from ropewalk.coordination.jobs.value_sizes import size_problem
from ropewalk.coordination.workflows.call_sites import call_sites_of
from ropewalk.coordination.workflows.event_loop import UnavailableInWorkflow, WorkflowEventLoop, WorkflowTask
from ropewalk.coordination.workflows.flow import Call, Child, Do, Flow, Function, GaveUp, Wait, WorkflowUsageError
from ropewalk.coordination.workflows.lean_digests import DIGEST_BYTES, lean_digest
from ropewalk.coordination.workflows.limits import STEP_CHARS_MAX, STEPS_MAX, WORDS_CHARS_MAX
from ropewalk.coordination.workflows.messages import Note
from ropewalk.coordination.workflows.repeated_starts import Comparison
from ropewalk.coordination.workflows.signal_queues import SignalQueues
from ropewalk.coordination.workflows.state import (
    ACCEPTED,
    BEGUN_DIRECTLY,
    HAS_UNDO,
    INTERRUPTED,
    JSON,
    LATER_ATTEMPT,
    NO_OUTLINE,
    PAUSE_ENDED,
    TRIES_USED,
    WITH_UNDO,
    Arrival,
    AttemptDetails,
    Entry,
    RunTerms,
    What,
    as_json,
    terms_in,
    times_discarded,
)
from ropewalk.coordination.workflows.step_changes import StepChanges
from ropewalk.coordination.workflows.step_names import StepNames
from ropewalk.coordination.workflows.step_requests import StepRequest
from ropewalk.core.codec import checksum, decode_value, encode_value
from ropewalk.core.sealed_values import SEALED_START, input_checksum
from ropewalk.core.signatures import signature_of
from ropewalk.errors import Bug, Rejected, described, sentence
from ropewalk.observability.function_meters import FunctionMeters

_UNWRITABLE: Final = (ValueError, TypeError, OverflowError, AttributeError, RecursionError)
"""Errors that msgspec raises when it can't encode a value or decode it as its type."""

UNCHANGING: Final = frozenset({bool, bytes, float, int, str, type(None)})
"""Immutable types, whose values need not be copied."""

_ANYTHING: Final = msgspec.msgpack.Decoder()

_FRAMES_TO_CALLER: Final = 3
"""`_call_site` is called by `ask`, which is called by a method of `Flow`."""

_KEPT_RESULT_BYTES_MAX: Final = 1_024
"""The largest result that stays in memory for its step's undo. A larger one is read from the journal again."""

_UNANSWERED_WAITS_MAX: Final = 100
"""A run's end lists so many waits without an answer, since one may arrive just before the end is written."""

_GOES_ON: Final = (
    "The function waits for a signal, or returns, after `flow.continue_as_new`. Don't catch BaseException around it."
)


UNDO_KEYS: Final = JSON + b'{"undo_keys":true}'
"""The value of BEGUN and COMPENSATING entries. Release 0.9.0 could leave it empty.

If such an entry lacks it, a compensation that 0.10.0 or earlier has begun gives each undo its step's key.
"""

OWN_UNDO_KEYS: Final = b"own"
"""The `digest` of a COMPENSATING entry before which no undo was sent. So its undos have their own keys."""


class Workflow(msgspec.Struct, frozen=True):
    """A workflow definition: its name, its async function, and its input type.

    `encode_refusal` returns JSON that is stored with a refusal, or empty bytes. `decode_refusal` restores the error.
    `differences` names the fields in which two values differ, as in `Replay.varying_fields`.

    Only an app's workflow has `terms`. It continues the runs from the version `oldest` up to that of its terms. If it
    `sticks`, a step that uses up its tries makes the run stuck.
    """

    name: str
    function: Function
    input: Any
    encode_refusal: Callable[[Rejected], bytes] = lambda _: b""
    decode_refusal: Callable[[bytes], Rejected] | None = None
    differences: Callable[[Any, Any], set[str]] = lambda *_: set()
    terms: RunTerms | None = None
    oldest: int = 1
    sticks: bool = False
    meters: FunctionMeters = msgspec.field(default_factory=FunctionMeters)
    """Counts runs and steps, and logs their exceptions."""
    reports_retries: bool = False
    """True if operators see its runs as `retrying`."""
    drops_unread: bool = False
    """True if a continuation makes incidents of the unread signals whose names are not queued."""
    compare_inputs: Comparison = lambda *_: False
    kept_s: int = 0
    """How long its ended runs are kept, or 0 for as long as the journal keeps any."""
    source: Callable[..., Any] | None = None
    """The user's function, if `function` only wraps it."""
    open_digest: Callable[[bytes], bytes] = bytes
    """Undoes `Replay.seal_digest`, or returns no bytes if it lacks the key."""

    def __post_init__(self) -> None:
        # Now, since a deploy may replace the source file while this code still runs.
        if self.body:
            call_sites_of(self.body)

    @property
    def body(self) -> CodeType | None:
        """The code of the user's function."""
        return getattr(inspect.unwrap(self.source or self.function), "__code__", None)

    @property
    def __name__(self) -> str:
        return self.name

    def version_misfit(self, version: int) -> str:
        """Return why this code can't continue a run of a version, or an empty string."""
        if version < self.oldest:
            return f"A run of {self.name} has version {version}, but this code has oldest={self.oldest}."
        if self.terms and version > self.terms.version:
            return f"A run of {self.name} has version {version}, but this code has version={self.terms.version}."
        return ""

    def stored_refusal(self, error: Rejected) -> bytes:
        """Return the value of the journal entry for a refusal."""
        encoded = self.encode_refusal(error)
        return JSON + encoded if encoded else b""


class JsonResult(bytes):
    """A workflow's result that the journal stores as this JSON, with its keys in order."""


class _Continued(BaseException):
    """Unwinds a function that continues as new. `except Exception` doesn't catch it."""


class Failures(NamedTuple):
    """How many attempts of a step, or of its undo, have failed, and the last one's error and time."""

    attempts: int = 0
    why: str = ""
    time_ns: int = 0
    is_due: bool = False
    """True if an operator has ended the pause since."""
    pause_ms: int | None = None
    """The pause that the last attempt has named."""


def workflow_of(function: Function | Workflow) -> Workflow:
    """Build a `Workflow` from a function. Raises Rejected if the function is unsuitable."""
    if isinstance(function, Workflow):
        return function
    name = getattr(function, "__name__", repr(function))
    if not (inspect.iscoroutinefunction(function) and hasattr(function, "__name__")):
        raise Rejected(f"{name} can't be a workflow. Define it with `async def`.")
    parameters = list(signature_of(function).parameters)
    if len(parameters) != 2:
        raise Rejected(f"{name} can't be a workflow. Give it two parameters: the flow, and the input.")
    return Workflow(name, function, _hints(function).get(parameters[1], object))


def missing(name: str) -> str:
    """Return the message that explains a stuck run whose workflow is not defined in this program."""
    return f"There is no workflow {name!r} in this program. Start the program that has it, and retry."


class Replay:
    """One execution of a workflow function, driven by journal entries.

    `new` lists requested steps that are not in the journal yet. Once `is_over` is true, `result` is the encoded
    result, or `refusal` says why the run must be undone, or `misfit` why it can't continue. Without any of these,
    it continues as new. `cancelled` says who cancelled the run, and why.

    `failures` has the failed attempts, by step and whether it was its undo. `undoing` names the steps whose undo is a
    job that has not failed. `serial` counts the entries of both kinds.
    """

    def __init__(self, id_: str, workflow: Workflow) -> None:
        self.asked: dict[str, StepRequest] = {}
        self.new: list[StepRequest] = []
        self.result: bytes | None = None
        self.error: BaseException | None = None
        """The exception that has ended the function."""
        self.next_input: Stamped | None = None
        """The argument of `continue_as_new`. From that call on, signals are left to the next run."""
        self.refusal: str | None = None
        self.stored_refusal = b""
        self.mistakes: list[Rejected] = []
        """The refusals that the function has got for a mistake in code, and not as a business decision."""
        self.mistake: Rejected | None = None
        """The error behind the `refusal`, if it is one of those."""
        self.failures: dict[tuple[str, bool], Failures] = {}
        self.receipts: dict[tuple[str, bool], bytes] = {}
        """The receipts of those attempts. Unlike `failures`, they outlast an operator's retry."""
        self.undoing: set[str] = set()
        self.reruns: dict[str, int] = {}
        """How often an operator has discarded each step."""
        self.serial = 0
        self.has_undo_keys = True
        self.compares_arguments = True
        """False once the function has got a migrated value, from which its recorded steps' arguments may derive."""
        self.changed_steps: list[str] = []
        """The recorded steps that have had other arguments since then."""
        self.changes = StepChanges()
        self.varying_fields: set[str] = set()
        """The fields of the input and of recorded results that have another value at each replay."""
        self.answers: dict[str, Entry] = {}
        """The end of each wait, and under a queued name the signal that was taken last. Values are left out."""
        self.signals: SignalQueues | None = None
        self.input_stamp = self.step_stamp = self.result_stamp = b""
        """The stamps of the input, of the step's result that is being decoded, and of the `result`."""
        self.input_digest = b""
        """A checksum of the stored input, which tells this run from one that a restore has lost."""
        self.seal_digest: Callable[[bytes], bytes] = bytes
        """Returns a digest in its stored form, which is sealed once the function has used a secret."""
        self.newer: tuple[bytes, ...] = ()
        self.lease = "", 0
        self.workflow_name, self.run_number = workflow.name, 1
        """The id and attempt of the activation's job."""
        self.release = b""
        """The id of this code, unless it has started the run."""
        self._has_newer_entries = False
        self.is_declined = False
        """True if the `misfit` is a value or step of the `newer` releases, whose workers can continue the run."""
        self.misfit = ""
        self.is_cancellable = False
        """True if a cancellation would remove the `misfit`."""
        self.is_over = False
        self.cancelled = ""
        self.terms: RunTerms | None = None
        self.version = 1
        self.outlasts_outages = False
        """True if steps that declare no `tries` keep trying for hours."""
        self.newly_cancelled: dict[str, StepRequest] = {}
        """The steps that the function has cancelled, until the journal says so."""
        self.accepts_changed_undos = False
        self.dropped_step = ""
        """The step that the `misfit` is about, if an attempt of it may have taken effect."""
        self._dropped: dict[str, Entry] = {}
        """The failed attempts that match no step. A later retry may accept them."""
        self._is_compensating = False
        self._exhausted: dict[BaseException, tuple[str, int]] = {}
        """The errors of steps that have used up their tries, with the number of steps that were requested by then."""
        self._cause: BaseException | None = None
        self._id = id_
        self._workflow = workflow
        self._early: dict[str, Entry] = {}
        self._open_waits: set[str] = set()
        self._names = StepNames()
        self._last_calls: dict[tuple[str, str, str, bytes], StepRequest] = {}
        """The last step without a key of each function and digest."""
        self._misused: list[StepRequest] = []
        self._body = workflow.body
        self._call_sites = call_sites_of(self._body) if self._body else {}
        self._rejected_asks = 0
        self._is_closed = False
        self._turns = WorkflowEventLoop()
        self._delivered = self._turns.create_future()
        """The finished future that replaces each one whose result the function has received."""
        self._delivered.set_result(None)
        self._main: asyncio.Task[Any] | None = None
        self._waits_for = 0
        self._second: Replay | None = None
        self._unchecked: list[Entry] | None = []
        """The entries that `_second` has not had yet, or None once it is known that none is needed."""

    def take(self, entry: Entry) -> None:
        """Feed the next journal entry to the function and resume it. The first entry starts it."""
        if self.misfit:
            return
        if self._unchecked is not None:
            self._unchecked.append(entry)
        if entry.digest.startswith(SEALED_START):
            entry = with_digests(entry, self._workflow.open_digest)
            if not entry.digest and entry.step in self.asked and entry.what is not What.STUCK:
                # As after a migration, the step's arguments can't be compared any more.
                entry = msgspec.structs.replace(entry, digest=self.asked[entry.step].digest)
        if entry.what in (What.BEGUN, What.COMPENSATING):
            self.has_undo_keys = entry.digest == OWN_UNDO_KEYS or (self.has_undo_keys and entry.value == UNDO_KEYS)
        if self.newer and entry.stamp:
            self._has_newer_entries |= entry.stamp[:RELEASE_BYTES] in self.newer
        match entry.what:
            case What.DONE | What.REFUSED | What.GAVE_UP | What.SLEPT:
                if ask := self._found(entry):
                    ask.ended = entry.what
                    ask.is_doubtful |= entry.who == LATER_ATTEMPT
                    # A step without `undo` has no entry for its beginning. Newer code may have an `undo` for it.
                    ask.begun = ask.begun or entry.number
                    if entry.what is What.DONE:
                        if isinstance(ask.what, Do) and ask.what.undo is not None:
                            ask.done = entry if len(entry.value) <= _KEPT_RESULT_BYTES_MAX else _without_value(entry)
                    elif entry.what is not What.SLEPT and not _has_used_tries(ask, entry):
                        self._exhausted.clear()
                    self._resolve(ask, entry)
            case What.STARTED:
                self.input_stamp, self.input_digest = entry.stamp or b"", input_checksum(entry.value)
                self.terms = terms_in(entry)
                if any(each and each.queued for each in (self.terms, self._workflow.terms)):
                    self.signals = SignalQueues()
                self.version = self.terms.version if self.terms else 1
                if why := self._workflow.version_misfit(self.version):
                    self.is_declined = True
                    self._fail(why)
                else:
                    self._start(entry.value)
            case What.BEGUN | What.SLEEPING | What.WAITING:
                if ask := self._found(entry):
                    ask.begun, ask.has_begun_directly = entry.number, entry.why == BEGUN_DIRECTLY
                    ask.had_undo = entry.what is What.BEGUN
                    length_ns = (entry.outline or NO_OUTLINE).length_ns
                    if length_ns and length_ns.to_bytes(8) != ask.fingerprint:
                        self.changes.take_edit(ask, entry, length_ns.to_bytes(8))
                    # An answer may come early. It is none to a step, or a sleep, that has the same name.
                    if entry.what is What.WAITING and (early := self._early.pop(entry.step, None)):
                        self._resolve(ask, early)
                    elif self.signals and isinstance(ask.what, Wait) and ask.what.signal:
                        self.signals.add_wait(ask.what.signal, ask.name)
                        self._deliver(self.signals, ask.what.signal)
            case What.SIGNALLED if self.signals:
                self.signals.add_signal(entry)
                self._deliver(self.signals, entry.step)
            case What.RECEIVED if self.signals:
                self.signals.unreported.pop(entry.step, None)
                if self.signals.taken.get(entry.step) != int.from_bytes(entry.digest):
                    self._mismatch(f"The wait {entry.step} has received a signal that the code here doesn't give it.")
            case What.ENQUEUED | What.CHILD_STARTED:
                if ask := self._found(entry):
                    ask.begun, ask.is_delegated = ask.begun or entry.number, True
                    self.serial += ask.has_failed_job
                    is_job_with_undo = entry.what is What.ENQUEUED and entry.value == HAS_UNDO
                    ask.had_undo = is_job_with_undo or entry.why == WITH_UNDO or ask.has_begun_directly
            case What.ATTEMPT_FAILED | What.UNDO_FAILED:
                key = entry.step, entry.what is What.UNDO_FAILED
                if entry.what is What.ATTEMPT_FAILED:
                    self._match_attempt(entry)
                if entry.value != INTERRUPTED:
                    attempts, details = self.failures.get(key, Failures()).attempts + 1, AttemptDetails.of(entry)
                    if details.receipts:
                        self.receipts[key] = details.receipts
                    self.failures[key] = Failures(attempts, entry.why, entry.time_ns, pause_ms=details.pause_ms)
                self.undoing.discard(entry.step)
                self.serial += 1
            case What.UNDO_ENQUEUED:
                self.undoing.add(entry.step)
                self.serial += 1
            case What.RETRIED if entry.value == PAUSE_ENDED:
                self.failures |= {key: each._replace(is_due=True) for key, each in self.failures.items()}
            case What.STUCK | What.RETRIED:
                # After a retry, steps have all their tries again.
                self.failures.clear()
                if entry.what is What.STUCK:
                    self.changes.take_stuck(entry)
                elif entry.value == ACCEPTED:
                    self.changes.accept()
                    self._dropped.clear()
                    self.accepts_changed_undos = self._is_compensating
                    if self._is_compensating:
                        self._skip_lost_undo()
            case What.STEP_CANCELLED:
                self.newly_cancelled.pop(entry.step, None)
                self._exhausted.clear()
                if (ask := self._found(entry)) and not (ask.is_cancelled or self.is_over):
                    self._mismatch(f"Step {entry.step} was cancelled, but the code here waits for it.")
            case What.ANSWERED | What.TIMED_OUT:
                self.answers[entry.step] = _without_value(entry)
                waiting = self.asked.get(entry.step)
                if waiting is not None and waiting.begun and isinstance(waiting.what, Wait):
                    self._resolve(waiting, entry)
                else:
                    self._early[entry.step] = entry
            case What.UNDONE:
                if ask := self._found(entry):
                    ask.is_undone = True
            case What.CANCELLED:
                self._cancel(entry)
            case What.COMPENSATING if self.refusal is None:
                self._mismatch(f"The run is being undone ({entry.why}), but the code here does not refuse it.")
            case What.COMPENSATING:
                self._is_compensating = True
            case What.DISCARDED:
                if times := times_discarded(entry):
                    self.reruns[entry.step] = times
                elif not entry.who:
                    self.changes.take_note(entry)
                return
            case _:
                return
        self._go_on()

    def _skip_lost_undo(self) -> None:
        """Skip the next undo if the code no longer has it. An operator has seen only that one."""
        if ask := next((each for each in self.to_undo() if each.had_undo or cast(Do, each.what).undo), None):
            ask.had_undo = False

    def _deliver(self, signals: SignalQueues, name: str) -> None:
        """Give the next queued signal of a name to the oldest open wait, if there are both."""
        if self.is_over or self.next_input is not None:
            return
        if match := signals.take(name, lambda step: not self.asked[step].future.done()):
            step, signal = match
            self.answers[step] = self.answers[name] = _without_value(signal)
            self._resolve(self.asked[step], signal)

    def is_queued(self, name: str) -> bool:
        """Return True if the next wait for a name takes a queued signal.

        A run from before the declaration keeps the old rule for its first wait, which may be in its journal.
        """
        if self.terms and name in self.terms.queued:
            return True
        declared = self._workflow.terms
        return declared is not None and name in declared.queued and name in self.asked

    def _match_attempt(self, entry: Entry) -> None:
        """Match a failed attempt with its step. Its arguments may differ, since they may be what was mended."""
        ask = self.asked.get(entry.step)
        if self._workflow.terms and (ask is None or ask.is_delegated != is_job_or_child(ask.what)):
            self._dropped[entry.step] = entry
        if ask is not None:
            if ask.is_reworded:
                self.changes.refuse(ask)
            elif entry.digest and entry.digest != ask.digest:
                self.changes.take_edit(ask, entry, entry.digest)
            ask.is_attempted, ask.first_digest = True, ask.first_digest or entry.digest
            if ask.is_delegated:
                ask.is_delegated, ask.has_failed_job = False, True
                if ask not in self.new:
                    self.new.append(ask)

    def check_changes(self) -> None:
        """Fail if the code has changed a step that may have taken effect. Call it at the journal's end."""
        if self.misfit:
            return
        if self.changes.reworded:
            self._check_reworded()
        if not (self.is_over or self.cancelled):
            self.changes.check_new(self.new)
        if self._dropped:
            step = self.dropped_step = next(iter(self._dropped))
            change = "gives it another key" if step in self.asked else "doesn't ask for it at that point"
            self._mismatch(
                f"An attempt of step {step} may have taken effect, but the code here {change}. Restore the step, or "
                "settle its effect and use `ropewalk workflow retry --accept`."
            )
        elif self.changes.problem:
            self._mismatch("")
        elif self._misused:
            misused, self._misused = self._misused, []
            if ask := next((each for each in misused if each.is_new), None):
                self._fail(cast(Do, ask.what).misuse)
        if self.misfit:
            self._go_on()

    def _check_reworded(self) -> None:
        """Refuse the reworded steps whose arguments differ in a second replay: they have a time or a random value."""
        second = self._second_replay()
        for ask in self.changes.reworded:
            other = second.asked.get(ask.name) if second else None
            if other is None or other.fingerprint != ask.fingerprint:
                self.changes.refuse(ask)
            elif ask.is_reworded:
                # The note has a checksum of this.
                is_secret = self.seal_digest(ask.fingerprint) != ask.fingerprint
                self.changes.unnoted[ask.name] = b"" if is_secret else ask.fingerprint
        self.changes.reworded.clear()

    def _second_replay(self) -> Replay | None:
        """Return another replay of the entries so far, or None if those are no longer kept."""
        if self._unchecked is None:
            return None
        second = self._second = self._second or Replay(self._id, self._workflow)
        for entry in self._unchecked:
            second.take(entry)
        self._unchecked.clear()
        return second

    def check_refusal(self) -> None:
        """Fail if a mistake in code would undo the run. A later entry may have cancelled it, or begun that."""
        if self.mistake and not (self.misfit or self.cancelled or self._is_compensating):
            self.is_cancellable = True
            self._fail(f"The function didn't catch {text_of(self.mistake)}")

    def _start(self, input_: bytes) -> None:
        try:
            given = decode_value(input_, self._workflow.input)
        except _UNWRITABLE as error:
            self._fail(f"The input can't be read any more: {error}")
        else:
            function = _awaited(self._workflow.function, Flow(self._id, self), given)
            self._main = self._turns.create_task(function)

    def fail(self, why: str) -> None:
        """Stop the function, and record `why` as the reason it can't continue."""
        self._fail(why)
        self._go_on()

    def check_new_steps(self) -> None:
        """Fail if the function has put a value of `varying_fields` into a step that is about to run.

        A second replay shows that. An object that merely has such a field passes, since its step may not read it.
        """
        if self._main is not None and not self.varying_fields:
            # Later entries come from today's code.
            self._unchecked = None
        if not self.new or self.is_over or self.cancelled or (second := self._second_replay()) is None:
            return
        for ask in self.new:
            if isinstance(ask.what, Do) and ask.ended is None and not ask.is_delegated:
                other = second.asked.get(ask.name)
                if other is None or self._workflow.differences(ask.arguments, other.arguments) - self.varying_fields:
                    fields = ", ".join(sorted(self.varying_fields))
                    advice = "Declare a constant default, or a deterministic `upgrade`, and retry."
                    self.fail(
                        f"Step {ask.name} would differ at each replay: the run has stored no {fields}. {advice}"
                    )
                    return

    def misread(self, why: str) -> WorkflowUsageError:
        """Return an error to raise inside the function. The run is stuck even if the function catches it."""
        self._fail(why)
        return WorkflowUsageError(why)

    def close(self) -> None:
        """Cancel all branches that are still waiting."""
        if not self._is_closed:
            self._is_closed = True
            with suppress(UnavailableInWorkflow, SystemExit):
                self._turns.close()
            if self._second is not None:
                self._second.discard()

    def discard(self) -> None:
        """Close, and drop the steps. They may refer to this replay, so only the garbage collector would free it."""
        self.close()
        self.asked, self.new, self._main, self._unchecked = {}, [], None, None
        self.newly_cancelled, self._exhausted, self._cause = {}, {}, None
        self.mistakes, self._last_calls, self._misused = [], {}, []

    def racing_names(self) -> set[str]:
        """Return the names of the waits that are about to begin, if there are several."""
        names = {
            ask.what.signal or ask.name
            for ask in self.new
            if isinstance(ask.what, Wait) and not (ask.what.is_sleep or ask.begun)
        }
        return names if len(names) > 1 else set()

    def take_new(self, run_number: int, backlog: Mapping[str, Arrival | None]) -> list[StepRequest]:
        """Return and clear `new`. A wait takes an early answer as it begins, so these are in order of arrival.

        `backlog` has the arrival of the first signal that each of the `racing_names` has there.
        """

        def arrival_of(ask: StepRequest) -> tuple[float, ...]:
            name, early = ask.name, self._early.get(ask.name)
            if self.signals and isinstance(ask.what, Wait) and ask.what.signal:
                name, early = ask.what.signal, self.signals.oldest(ask.what.signal)
            if early is not None:
                return early.arrival_in(run_number)
            return backlog.get(name) or (inf,)

        new, self.new = self.new, []
        if len(new) > 1 and (self._early or self.signals or backlog):
            new.sort(key=arrival_of)
        return new

    def to_undo(self) -> Iterator[StepRequest]:
        """Yield the steps that are to be undone, newest first."""
        begun = [ask for ask in self.asked.values() if ask.begun and isinstance(ask.what, Do)]
        for ask in sorted(begun, key=lambda ask: ask.begun, reverse=True):
            if (ask.ended is not What.REFUSED or ask.is_doubtful) and not ask.is_undone:
                yield ask

    def result_of(self, what: Do | Wait, done: Entry | None) -> object:
        """Return a fresh copy of a step's result, or None if it has none."""
        if done is None:
            return None
        self.step_stamp = done.value_stamp
        return _result_of(what, done.value)

    def retriable_step(self) -> str:
        """Return the step whose failure has ended the run, if a retry could continue as though it had not.

        No step may have begun, been refused or been cancelled since, and none been undone. An ended run drops timers.
        """
        step, steps = self._exhausted.get(self._cause, ("", 0)) if self._cause else ("", 0)
        is_final = steps != len(self.asked) or any(
            ask.is_undone or (isinstance(ask.what, Wait) and ask.begun and not ask.ended and name not in self.answers)
            for name, ask in self.asked.items()
        )
        return "" if is_final else step

    async def ask(self, name: str, what: Do | Wait) -> Any:
        """Request a step for the function, and return its result once the journal has it."""
        if self._is_closed or self.misfit:
            raise asyncio.CancelledError
        function = name
        try:
            if what.is_numbered:
                name = self._names.next_name(function, cast(WorkflowTask, asyncio.current_task()))
            elif self.signals and isinstance(what, Wait) and not what.is_sleep and self.is_queued(name):
                what = msgspec.structs.replace(what, signal=name)
                name = self.signals.next_step(name)
            args, digest = self._checked(name, what)
            if isinstance(what, Do) and what.kwargs:
                what = msgspec.structs.replace(what, kwargs=deepcopy(what.kwargs))
            ask = StepRequest(name, what, args, digest, self._turns.create_future())
            if isinstance(what, Do) and what.is_numbered and not self.cancelled:
                self._check_repeat(function, ask, what)
        except WorkflowUsageError as error:
            # The function may catch it.
            self._fail(str(error))
            raise
        if self.cancelled:
            # A loop that catches this must still end.
            self._rejected_asks += 1
            raise Rejected(self.cancelled)
        if what.is_numbered and self._call_sites:
            ask.call_site = self._call_site()
        if isinstance(what, Do) and what.misuse:
            self._misused.append(ask)
        self.asked[name] = ask
        self.new.append(ask)
        self._waits_for += 1
        if isinstance(what, Wait) and not (what.is_sleep or what.signal):
            self._open_waits.add(name)
        try:
            result = await ask.future
        except asyncio.CancelledError:
            if self.terms and not self._is_closed and isinstance(what, Do) and ask.ended is None:
                ask.is_cancelled, self.newly_cancelled[ask.name] = True, ask
            raise
        finally:
            self._waits_for -= 1
        self._open_waits.discard(name)
        self._release_values(ask)
        return result

    def _release_values(self, ask: StepRequest) -> None:
        """Drop a delivered result, and the step's arguments unless an undo or a deploy's check needs them."""
        ask.future, what = self._delivered, ask.what
        if isinstance(what, Do) and what.undo is None and not (ask.had_undo or ask.is_changed):
            ask.args = ()
            ask.what = _finished_step(what.function.name if isinstance(what.function, Call) else "")

    def continue_as_new(self, input_: object, stamp: bytes = b"") -> NoReturn:
        """Keep the next run's input, and unwind the function. Its `finally` blocks may still run steps."""
        if self._is_closed or self.misfit:
            raise asyncio.CancelledError
        if asyncio.current_task() is not self._main:
            raise self.misread("`flow.continue_as_new` is called in a task. Call it in the workflow's own function.")
        if self.cancelled:
            raise Rejected(self.cancelled)
        if why := self._unfinished_steps():
            raise self.misread(why)
        encoded = encoded_result(input_, "The input of `flow.continue_as_new`")
        try:
            decode_value(encoded, self._workflow.input)
        except _UNWRITABLE as error:
            raise WorkflowUsageError(f"The input of `flow.continue_as_new` is invalid: {error}.") from error
        self.next_input = Stamped(encoded, stamp)
        raise _Continued

    def _unfinished_steps(self) -> str:
        """Return a message if steps that have not ended keep the run from continuing, else an empty string."""
        names = [
            name
            for name, ask in self.asked.items()
            if isinstance(ask.what, Do) and ask.ended is None and not (self.terms and ask.future.cancelled())
        ]
        if self._turns.has_unstarted_task():
            # A TaskGroup would cancel it before it has requested its step.
            names.append("a task that has not begun")
        if not names:
            return ""
        listed = ", ".join(names)
        return f"`flow.continue_as_new` is called with unfinished steps or children. Await them first: {listed}."

    def open_waits(self) -> tuple[str, ...]:
        """Return the waits that the function has left without their result. Those that have one come first."""
        waits = sorted(self._open_waits, key=lambda name: (name not in self.answers, name))
        return tuple(waits[: len(self._open_waits & self.answers.keys()) + _UNANSWERED_WAITS_MAX])

    def _check_repeat(self, function: str, ask: StepRequest, what: Do) -> None:
        """Raise WorkflowUsageError if a step without a key equals an earlier one that may have taken effect."""
        source = what.function.source if isinstance(what.function, Call) else what.function
        call = function, getattr(source, "__module__", ""), getattr(source, "__qualname__", ""), ask.digest
        # No equal step can follow such a one, so it is the last.
        if (last := self._last_calls.get(call)) and _has_unknown_outcome(last):
            raise WorkflowUsageError(
                f"Step {last.name} may have taken effect, and its repeat would have another idempotency key. Give it "
                "more `tries`, or pass `key=` if a second effect is harmless."
            )
        self._last_calls[call] = ask

    def _call_site(self) -> bytes:
        """Return the call site of the step that is being requested, if the workflow's own function awaits it."""
        frame = sys._getframe(_FRAMES_TO_CALLER)
        if frame.f_code is not self._body and frame.f_back is not None:
            # An app's `Flow` adds a frame.
            frame = frame.f_back
        return self._call_sites.get(frame.f_lasti, b"") if frame.f_code is self._body else b""

    def _checked(self, name: str, what: Do | Wait) -> tuple[tuple[Any, ...], bytes]:
        """Return a copy of a step's arguments, and their digest.

        Raises WorkflowUsageError for an invalid step.
        """
        if name in self.asked:
            is_wait = isinstance(what, Wait) and not what.is_sleep
            remedy = "Give each wait its own name" if is_wait else "Tell them apart with `key=`"
            if is_wait and self._workflow.terms:
                remedy += f", or let each take the next signal: @app.workflow(queued=[{name!r}])"
            raise WorkflowUsageError(f"The run has two steps named {name!r}. {remedy}.")
        if readable(name) != name:
            raise WorkflowUsageError(f"The name of step {readable(name)} is not valid Unicode. Use another key.")
        if not 1 <= len(name) <= STEP_CHARS_MAX:
            raise WorkflowUsageError(f"A step's name has {len(name)} characters. Use 1 to {STEP_CHARS_MAX}.")
        if len(self.asked) + self._rejected_asks >= STEPS_MAX:
            raise WorkflowUsageError(
                f"The run has {STEPS_MAX} steps, which is the limit. Call `flow.continue_as_new(…)` before that, to "
                "go on with an empty journal."
            )
        if isinstance(what, Wait):
            if self.next_input is not None and not what.is_sleep and asyncio.current_task() is self._main:
                raise WorkflowUsageError(_GOES_ON)
            return (), b""
        for function in (what.function, what.undo):
            if function is not None and not isinstance(function, Call) and not _is_async(function):
                raise WorkflowUsageError(
                    f"{name} calls {function!r}, which is not async. Define it with `async def`."
                )
        if isinstance(what.undo, Call) and isinstance(what.undo.target, Child):
            raise WorkflowUsageError(f"The undo of {name} is a workflow. Use a function, a job or a command.")
        if isinstance(what.function, Call):
            return copy_of(what.args), checksum(what.function.arguments)[:DIGEST_BYTES]
        try:
            reader_of(what.function)
        except Rejected as error:
            raise WorkflowUsageError(str(error)) from error
        try:
            arguments = (what.args, what.kwargs) if what.kwargs else what.args
            return copy_of(what.args), checksum(encode_value(arguments))[:DIGEST_BYTES]
        except _UNWRITABLE as error:
            raise WorkflowUsageError(
                f"The arguments of {name} can't be encoded ({error}). Pass plain data."
            ) from error

    def _found(self, entry: Entry) -> StepRequest | None:
        """Return the step request that matches a journal entry. Fail the replay if there is none."""
        ask = self.asked.get(entry.step)
        if ask is None:
            new = ", ".join([each.name for each in self.new if each.ended is None and not each.begun])
            instead = f"asks for {new}" if new else "asks for nothing more"
            self._mismatch(f"The journal has step {entry.step} next, but the code here {instead}.")
            return None
        if entry.digest != ask.digest and not _has_equal_arguments(ask, entry):
            if not self.compares_arguments:
                self.changed_steps.append(entry.step)
                self.changes.unnoted[entry.step] = b""
                ask.is_changed = True
                self.changes.take_edit(ask, entry, entry.digest)
            elif entry.digest and ask.digest:
                self.changes.take_other_arguments(ask, entry)
            else:
                self._mismatch(f"The journal and the code here disagree on whether {entry.step} is a wait.")
                return None
        if ask.is_reworded:
            self.changes.check_reworded(ask, entry)
        ask.digest, ask.first_digest = entry.digest, ask.first_digest or entry.digest
        if self._dropped:
            # Earlier releases wrote no digest for an attempt, and went on without its step.
            self._dropped = {step: each for step, each in self._dropped.items() if each.digest}
        return ask

    def _resolve(self, ask: StepRequest, entry: Entry) -> None:
        """Deliver a step's outcome, unless the function has ended or stopped waiting for it."""
        if self.is_over or ask.future.done():
            return
        if self.next_input is not None and entry.what in (What.ANSWERED, What.TIMED_OUT):
            return
        match entry.what:
            case What.REFUSED if entry.value and self._workflow.decode_refusal is not None:
                ask.future.set_exception(self._workflow.decode_refusal(as_json(entry.value)))
            case What.REFUSED | What.GAVE_UP:
                kind = GaveUp if entry.what is What.GAVE_UP else Rejected
                ask.future.set_exception(failure := kind(f"{ask.name}: {entry.why}"))
                if _has_used_tries(ask, entry):
                    self._exhausted[failure] = ask.name, len(self.asked)
            case What.SLEPT | What.TIMED_OUT:
                ask.future.set_result(None)
            case _:
                self.step_stamp = entry.value_stamp
                try:
                    ask.future.set_result(_result_of(ask.what, entry.value))
                except _UNWRITABLE as error:
                    self._fail(f"The result of {ask.name} can't be read any more: {error}")

    def _cancel(self, entry: Entry) -> None:
        self.cancelled = f"Cancelled by {entry.who}" + (f": {entry.why}" if entry.why else "")
        if self.next_input is not None and not self.asked:
            # The next run, which would get the cancellation, may never call `flow` either.
            self.refusal = self.cancelled[:WORDS_CHARS_MAX]
        for ask in self.asked.values():
            if isinstance(ask.what, Wait) and not ask.future.done() and not self.is_over:
                ask.future.set_exception(Rejected(self.cancelled))

    def _go_on(self) -> None:
        """Run the function until it blocks, and check whether it has ended."""
        if not self.is_over and self._main is not None:
            try:
                self._turns.run()
            except UnavailableInWorkflow as error:
                self._fail(str(error))
            except SystemExit:
                # It would end the node, and after each restart again.
                self._fail("The function calls `sys.exit`. Return instead, or raise Rejected.")
            if self._main.done():
                self._conclude(self._main)
            elif self._waits_for == 0:
                self._fail("The function waits for something else than `flow`. Do that in a step.")
        if self.is_over:
            # Branches that nobody waits for begin nothing more.
            self.close()

    def _conclude(self, main: asyncio.Task[Any]) -> None:
        if main.cancelled():
            self._fail("The function has cancelled itself.")
            return
        error = main.exception()
        if error is None:
            self._return(main.result())
            return
        leaves = [each for each in _leaves(error) if not isinstance(each, _Continued)]
        if not leaves:
            if why := self._unfinished_steps():
                self._fail(why)
            self.is_over = True
        elif all(isinstance(each, Rejected) for each in leaves):
            self.refusal = "; ".join(dict.fromkeys(map(text_of, leaves)))[:WORDS_CHARS_MAX]
            self.error = leaves[0]
            self.mistake = next((each for each in self.mistakes if each in leaves), None)
            self.stored_refusal = self._workflow.stored_refusal(cast(Rejected, leaves[0]))
            self._cause = leaves[0] if all(isinstance(each, GaveUp) for each in leaves) else None
            self.is_over = True
        else:
            mistake = self.error = next(each for each in leaves if not isinstance(each, Rejected))
            self._fail(f"The function failed: {described(mistake)}")

    def _return(self, value: object) -> None:
        if self.next_input is not None:
            self._fail(_GOES_ON)
            return
        if isinstance(value, Stamped):
            self.result_stamp, value = value.stamp, value.value
        try:
            self.result = encoded_result(value, f"The result of {self._workflow.name}")
            self.is_over = True
        except WorkflowUsageError as error:
            self._fail(str(error))

    def _mismatch(self, why: str) -> None:
        """Fail because the journal has other steps. If newer code has written to it, the run waits for that."""
        self.is_declined |= self._has_newer_entries
        self._fail(why)

    def _fail(self, why: str) -> None:
        if not self.misfit:
            if changed := self.changes.problem:
                # The change is the likely cause of whatever has followed.
                self.is_declined |= self._has_newer_entries
                why = f"{changed} {why}".rstrip()
            self.misfit = readable(why)[:WORDS_CHARS_MAX]
            self.is_over = True


def replayed(id_: str, workflow: Workflow, journal: Iterable[Entry], newer: tuple[bytes, ...] = ()) -> Replay:
    """Replay a journal, and return the resulting `Replay`."""
    replay = Replay(id_, workflow)
    replay.newer = newer
    for entry in journal:
        replay.take(entry)
    return replay


def with_digests[T: (Entry, Note)](entry: T, convert: Callable[[bytes], bytes]) -> T:
    """Return a step's entry or note with both digests of its arguments converted."""
    if (digest := convert(entry.digest)) == entry.digest:
        return entry
    outline = entry.outline and msgspec.structs.replace(entry.outline, lean_digest=convert(entry.outline.lean_digest))
    return msgspec.structs.replace(entry, digest=digest, outline=outline)


def copy_of(args: tuple[Any, ...]) -> tuple[Any, ...]:
    """Deep-copy arguments, unless all are immutable."""
    return args if UNCHANGING.issuperset(map(type, args)) else deepcopy(args)


def encoded_result(value: object, name: str = "The result") -> bytes:
    """Encode a value for the journal. Raises WorkflowUsageError if it is unencodable or too large."""
    try:
        encoded = value if isinstance(value, JsonResult) else encode_value(value)
    except _UNWRITABLE as error:
        raise WorkflowUsageError(f"{name} can't be encoded ({error}). Return plain data.") from error
    if len(encoded) > VALUE_BYTES_MAX:
        raise WorkflowUsageError(size_problem(name, len(encoded)))
    return JSON + encoded if isinstance(value, JsonResult) else encoded


def readable(text: str) -> str:
    """Escape invalid Unicode in a text, so that it can be encoded."""
    return text.encode(errors="backslashreplace").decode()


def text_of(error: BaseException) -> str:
    """Return an exception's message, even if formatting or encoding it fails."""
    return described(error).partition(": ")[2]


@lru_cache(4_096)
def reader_of(function: Function) -> msgspec.msgpack.Decoder[Any]:
    """Return a decoder for a step's annotated return type. Raises Rejected if the type is unsupported."""
    kind = _hints(function).get("return", Any)
    try:
        return msgspec.msgpack.Decoder(kind)
    except TypeError as error:
        raise Rejected(
            f"A result of the type {kind} can't be read back: {sentence(error)} Annotate another."
        ) from error


@lru_cache(4_096)
def _hints(function: Function) -> Mapping[str, Any]:
    try:
        return get_type_hints(inspect.unwrap(function))
    except (NameError, TypeError) as error:
        raise Rejected(f"The annotations of {function!r} can't be read: {error}. Import their types.") from error


@lru_cache(4_096)
def _is_async(function: Function) -> bool:
    return inspect.iscoroutinefunction(inspect.unwrap(function))


@lru_cache(4_096)
def _finished_step(name: str) -> Do:
    """Return the request that stands for all finished steps of a function. It holds no arguments."""
    return Do(Call(name, b"", _never_called, bytes), (), None, tries=0, pause_s=0)


async def _never_called() -> NoReturn:
    raise Bug("A finished step is called again.")


def _without_value(entry: Entry) -> Entry:
    return msgspec.structs.replace(entry, value=b"")


def is_job_or_child(what: Do | Wait) -> bool:
    """Return True for a step that a job or a child run does."""
    return (
        isinstance(what, Do) and isinstance(what.function, Call) and isinstance(what.function.target, Enqueue | Child)
    )


def _has_unknown_outcome(ask: StepRequest) -> bool:
    """Return True if a step that the function has awaited may have taken effect without a result."""
    if isinstance(ask.what, Wait):
        return False
    if ask.future.cancelled() or (ask.future.done() and isinstance(ask.future.exception(), GaveUp)):
        return True
    # Only an app's child says whether a step that gave up has ended it.
    return ask.ended is What.REFUSED and ask.is_delegated and not isinstance(ask.what.function, Call)


def _has_used_tries(ask: StepRequest, end: Entry) -> bool:
    return end.what is What.GAVE_UP and (end.value == TRIES_USED or not ask.is_delegated)


def _has_equal_arguments(ask: StepRequest, entry: Entry) -> bool:
    """Return True if a step's recorded digest differs only because a class has gained, lost or renamed a field."""
    what = ask.what
    if not (isinstance(what, Do) and isinstance(what.function, Call)):
        return False
    if ((entry.outline or NO_OUTLINE).lean_digest or entry.digest) == (lean_digest(what) or ask.fingerprint):
        return True
    return any(entry.digest == checksum(each)[:DIGEST_BYTES] for each in what.function.spellings())


def _result_of(what: Do | Wait, value: bytes) -> object:
    if isinstance(what, Wait):
        return _ANYTHING.decode(value)
    if isinstance(what.function, Call):
        return what.function.decode(as_json(value))
    return reader_of(what.function).decode(value)


async def _awaited(function: Function, flow: Flow, given: object) -> object:
    return await function(flow, given)


def _leaves(error: BaseException) -> Iterator[BaseException]:
    if isinstance(error, BaseExceptionGroup):
        for each in error.exceptions:
            yield from _leaves(each)
    else:
        yield error
