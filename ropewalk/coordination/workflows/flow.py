"""The API for writing workflow functions.

    async def order(flow: Flow, order: Order) -> str:
        await flow.do(charge, order.card, order.cents, undo=refund)
        await flow.sleep(86_400)
        return await flow.wait("approve", timeout_s=3_600)

    async def charge(card: str, cents: int) -> str:
        return await provider.charge(card, cents, idempotency_key=this_step().key)

A workflow function may await only `flow`'s methods, directly or in asyncio groups. Anything nondeterministic belongs
in a step: I/O, the time, random numbers.

Checked by: tests/coordination/workflows/
"""

import math
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextvars import ContextVar
from datetime import timedelta
from functools import lru_cache
from typing import Any, Final, NoReturn, Protocol, TypeVar, overload
from uuid import UUID

import msgspec

from ropewalk.coordination.jobs.limits import OUTAGE_PAUSE_MAX_S, OUTAGE_S, TRIES_DEFAULT
from ropewalk.coordination.jobs.messages import Enqueue, Stamped
from ropewalk.coordination.workflows.limits import WAIT_MAX_S
from ropewalk.coordination.workflows.state import RunTerms
from ropewalk.core.codec import checksum
from ropewalk.core.signatures import signature_of
from ropewalk.errors import Rejected
from ropewalk.runtime.service.handles import ServiceHandle

R = TypeVar("R")
R_co = TypeVar("R_co", covariant=True)

Function = Callable[..., Awaitable[Any]]

_S: Final = 10**9

_PAUSE_MAX_S: Final = 60.0
"""The longest pause between two tries of a step, unless they are to outlast an outage."""

_OPTIONS: Final = ("key", "undo", "tries", "pause_s", "after_archive")

_OUTAGE_PAUSE_MIN_S: Final = 0.001
"""A first pause of zero would never grow."""


class WorkflowUsageError(Exception):
    """A workflow function misused `flow`. The run gets stuck, and nothing is undone."""


class GaveUp(Rejected):
    """A step has used its tries. The message has its last error."""


class Child(msgspec.Struct, frozen=True):
    """A run of `workflow` to start as a step. Its `input` is plain data."""

    workflow: str
    input: object
    stamp: bytes = b""
    terms: RunTerms | None = None


class DirectForm(msgspec.Struct, frozen=True):
    """A cheaper first attempt of a step whose job only makes a call that is deduplicated by the job's id.

    `attempt` gets that id, and makes the call on a node. So any mix of direct and queued attempts takes effect once.
    `repeat` returns the job for a step whose worker may have died in such an attempt. That job accepts the earlier
    outcome, even if the arguments have changed.

        journal of a step    if the direct attempt ends it    otherwise
        without an undo      DONE                             ENQUEUED, DONE
        with an undo         BEGUN, DONE                      BEGUN, ENQUEUED, DONE
    """

    attempt: Callable[[str], Awaitable[Stamped]]
    repeat: Callable[[], Enqueue]


class Call[R_co](msgspec.Struct, frozen=True):
    """A step that is not a plain function: a job, a child run, or a function that returns its result as JSON.

    `arguments` are only hashed, to notice changed code. `decode` turns the JSON of the result into the step's value.
    `spellings` yields equal arguments, which earlier code may have hashed. If it `is_deduplicated`, as a command is,
    its refusal proves that no attempt has taken effect. `module` is where an app's plain function is defined.
    The parameters of the `source` function name the arguments for people.
    """

    name: str
    arguments: bytes
    target: Enqueue | Child | Callable[[], Awaitable[bytes | Stamped]]
    decode: Callable[[bytes], R_co]
    spellings: Callable[[], Iterable[bytes]] = tuple
    is_deduplicated: bool = False
    module: str = ""
    direct: DirectForm | None = None
    source: Callable[..., Any] | None = None


class StepTarget(Protocol[R_co]):
    """An object that `Flow.do` takes in place of a function, such as an app's job."""

    def as_call(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Call[R_co]:
        """Return the step for these arguments. This is part of the workflow function, so it does no I/O."""
        ...


_Undo = Callable[..., Any] | StepTarget[Any] | None


class Do(msgspec.Struct, frozen=True):
    """A request to run a step: call `function` with `args` and `kwargs`."""

    function: Function | Call[Any]
    args: tuple[Any, ...]
    undo: Function | Call[Any] | None
    tries: int
    pause_s: float
    kwargs: Mapping[str, Any] = {}
    after_archive: bool = False
    is_numbered: bool = False
    """True if it has no key, so that a repeat gets a number."""
    outlasts_outages: bool = False
    """True if it has an app's default tries, with long pauses."""
    misuse: str = ""
    """Why the step must not begin. One that is in the journal replays all the same."""

    def pause_after(self, failures: int, named_ms: int | None = None) -> float:
        """Return the seconds to wait after so many failed attempts, the last of which may have named its pause."""
        if named_ms is not None:
            return named_ms / 1_000
        return _pause_s(self.pause_s, failures, OUTAGE_PAUSE_MAX_S if self.outlasts_outages else _PAUSE_MAX_S)


class Wait(msgspec.Struct, frozen=True):
    """A request to wait up to `wait_ns` for an answer, or to sleep if `is_sleep` is set."""

    wait_ns: int
    is_sleep: bool = False
    is_numbered: bool = False
    signal: str = ""
    """The name that it waits for, if that is queued. The scheduler sets it."""


class StepScheduler(Protocol):
    """The interface through which a `Flow` requests steps and gets their results."""

    version: int
    outlasts_outages: bool

    async def ask(self, name: str, what: Do | Wait) -> Any:
        """Return the result of a step. Raises Rejected if it was refused."""
        ...

    def continue_as_new(self, input_: object, stamp: bytes = b"") -> NoReturn:
        """End the function, so that the next run begins with this input."""
        ...


class Flow:
    """The handle through which a workflow function runs steps, sleeps and waits. `id` is the run's id."""

    __slots__ = ("_asks", "id")

    def __init__(self, id_: str, asks: StepScheduler) -> None:
        self.id = id_
        self._asks = asks

    @property
    def version(self) -> int:
        """The `version` of the code that has started this run. It never changes."""
        return self._asks.version

    @overload
    async def do(
        self, function: StepTarget[R] | Callable[..., Awaitable[R]], *args: Any, key: str = "",
        undo: _Undo = None, tries: int | None = None, pause_s: float = 1, after_archive: bool = False, **kwargs: Any,
    ) -> R: ...  # fmt: skip

    @overload
    async def do(
        self, function: Callable[..., R], *args: Any, key: str = "",
        undo: _Undo = None, tries: int | None = None, pause_s: float = 1, after_archive: bool = False, **kwargs: Any,
    ) -> R: ...  # fmt: skip

    async def do(
        self,
        function: StepTarget[R] | Callable[..., Any],
        *args: Any,
        key: str = "",
        undo: _Undo = None,
        tries: int | None = None,
        pause_s: float = 1,
        after_archive: bool = False,
        **kwargs: Any,
    ) -> R:
        """Run a function as a step, with retries, and return its result.

        A finished step is not called again after a restart. A function raises Rejected to say that it had no effect,
        and this call then raises Rejected too. After any other exception, the function is retried.

        Args:
            function: An async function, a job or a workflow. A job runs in its queue, with its own tries and limits.
                A workflow runs as a child. An app can also pass a command, a query, or a plain `def`, which runs in a
                thread.
            *args: The function's arguments. Pass one here if its parameter has the name of an option.
            key: Names one of several steps of a function. With `key="tea"`, the journal names a step `pack/tea`. It
                then keeps its entry and its idempotency key if a deploy adds or removes other steps of that function.
                Default: none. The journal then numbers the steps: `poll`, `poll#2`, and in a task `poll#task2`.
                Example: `await flow.do(pack, item, key=item)`
                - A run gets stuck if it uses the same function with the same key twice, or two lambdas without keys.
                - A run also gets stuck if it repeats a step without a key, with the same arguments, although the
                  first call may have taken effect. Raise `tries` instead, or pass a key if a second effect is
                  harmless.
            undo: Names a function, job or command that reverses the step if the run is compensated. It gets the
                step's arguments. Inside it, `this_step().result` is the step's result, `this_step().undoes` is the
                step's idempotency key, and `this_step().key` is its own.
                Default: none, so the step's effect stays. That holds for a completed child workflow too.
                Example: `await flow.do(charge, order, undo=refund)`
                - The undo is also called if the step's outcome is unknown, so it must handle the case that there is
                  nothing to undo. `this_step().result` is then `None`: ask your provider whether it has seen the key
                  in `this_step().undoes`.
                - A step that raises `Refuse` at its first attempt is not undone, and neither is a command that
                  refuses.
                - The run gets stuck if an undo uses up its tries or is refused.
                - If the undo is a job, define the step's function at the top level of a module, so that the job can
                  decode its result.
                - You can add an undo without a new `version`. If you remove one, or a deploy changes its
                  arguments, a run that needs it gets stuck until `ropewalk workflow retry --accept`. To skip an undo
                  in all runs, replace its body with `pass`.
            tries: Sets the number of attempts of the step, and of its undo. They are counted across restarts. After
                the step's last one, the workflow's `on_failure` decides what happens.
                Default: as many as fit into about eight hours. It is 10 in a `Service`, and in a run whose schedule
                lacks `overlap="allow"`.
                Example: `await flow.do(print_label, order, tries=3)`
                - `tries` and `pause_s` don't apply to the attempts of a job, an internal command or a child workflow.
                  A job has its own. If you set them only for an internal command, the run gets stuck.
            pause_s: Sets the pause after the first failed attempt of the step or its undo, in seconds. The pause then
                doubles up to a minute, or up to ten minutes if the step tries for eight hours. During a long pause,
                the run occupies no worker.
                Example: `await flow.do(poll_carrier, order, tries=20, pause_s=5)`
                - An attempt that raises `RetryAfter` names its own pause.
                - The option applies to the same steps as `tries`.
            after_archive: Delays each attempt of the step and its undo until the archive has the run's journal. See
                `App.job`.
            **kwargs: The function's keyword arguments.
        """
        given = key != "", undo is not None, tries is not None, pause_s != 1, after_archive
        outlasts_outages = tries is None and self._asks.outlasts_outages
        if tries is None:
            tries = TRIES_DEFAULT
        if tries < 1 or not 0 <= pause_s < math.inf:
            raise WorkflowUsageError(
                f"Can't try {tries} times with pauses of {pause_s} s. Use at least one try, and no negative time."
            )
        if outlasts_outages:
            pause_s = max(pause_s, _OUTAGE_PAUSE_MIN_S)
            tries = _tries_for_outage(pause_s)
        step = _step_of(function, args, kwargs)
        undoing = None if undo is None else _step_of(undo, args, kwargs)
        if isinstance(step, Call) and isinstance(step.target, Enqueue) and step.target.settings:
            after_archive = after_archive or step.target.settings.after_archive
        what = Do(
            step,
            args,
            undoing,
            tries,
            pause_s,
            kwargs,
            after_archive,
            is_numbered=key == "",
            outlasts_outages=outlasts_outages,
            misuse=_swallowed_argument(step, len(args), given) if any(given) else "",
        )
        result: R = await self._asks.ask(_name_of(step, key), what)
        return result

    async def sleep(self, seconds: float | timedelta, *, key: str = "") -> None:
        """Sleep for `seconds`. The timer survives restarts, and downtime counts."""
        await self._asks.ask(_with("sleep", key), Wait(_ns(seconds), is_sleep=True, is_numbered=key == ""))

    @overload
    async def wait(self, name: str, *, timeout_s: float | timedelta, type: type[R]) -> R | None: ...

    @overload
    async def wait(self, name: str, *, timeout_s: float | timedelta, type: Any = ...) -> Any: ...

    async def wait(self, name: str, *, timeout_s: float | timedelta, type: Any = Any) -> Any:
        """Return the first answer given to `name`, as a `type` or else as JSON data, or None after `timeout_s`.

        If the name is in the workflow's `queued=`, each wait takes the next answer instead.
        Raises Rejected if the answer doesn't fit the type.
        """
        read = self._answer_reader(name, type)
        answer = await self._asks.ask(name, Wait(_ns(timeout_s)))
        return None if answer is None else read(answer)

    def continue_as_new(self, *args: Any, **kwargs: Any) -> NoReturn:
        """End this run, and begin the workflow again with these arguments, an empty journal and the current version.

        The next run has the same id, and gets the unread signals and any cancellation. A caller or parent gets the
        last run's result. Earlier steps are never undone. This call doesn't return, so it needs no `await`.

        The run gets stuck if a step or child is unfinished. Raises Rejected if the run is cancelled.
        """
        if len(args) != 1 or kwargs:
            raise WorkflowUsageError("Give `flow.continue_as_new` one argument: the next run's input.")
        self._asks.continue_as_new(args[0])

    def _answer_reader(self, name: str, type_: Any) -> Callable[[object], Any]:
        def read(answer: object) -> Any:
            try:
                return msgspec.convert(answer, type_, str_keys=True)
            except msgspec.ValidationError as error:
                raise Rejected(f"The answer to {name} is invalid: {error}.") from error

        return read


class StepIdentity(msgspec.Struct, frozen=True, gc=False):
    """A step of one run, or without a `step` a job of its own."""

    run: str
    incarnation: int | None
    step: str = ""
    is_undo: bool = False


class StepContext(msgspec.Struct, frozen=True, omit_defaults=True, gc=False):
    """The `context` of a step's job: its workflow's queue, and its run's number and `Replay.input_digest`.

    The job's `this_step().key` ends with `key_suffix`.
    """

    queue: str
    run_number: int
    input_digest: bytes = b""
    key_suffix: str = ""


class UndoneStep(msgspec.Struct, frozen=True, gc=False):
    """The `context` of an undo's job: its step's key and function, and that step's result as JSON, if it has one."""

    key: str
    module: str
    function: str
    result: bytes
    stamp: bytes
    input_digest: bytes = b""
    key_suffix: str = ""


class Step(msgspec.Struct, frozen=True):
    """The context of the running step.

    `key` is the same on every attempt: pass it to other systems as an idempotency key. `call` identifies the step
    across all runs, including earlier runs with the same id. In an undo, `undoes` is the `key` of its step.
    """

    key: str
    node: ServiceHandle
    call: str
    undoes: str | None = None
    _identity: StepIdentity | None = None
    _read_result: Callable[[], Any] | None = None
    _on_sharing_identity: Callable[[], None] | None = None

    @property
    def result(self) -> Any:
        """In an undo, its step's result, or None if that step's outcome is unknown. Elsewhere it is None."""
        return None if self._read_result is None else self._read_result()

    @property
    def request_id(self) -> bytes:
        """Return a request id that deduplicates one call to `node` across retries of the step."""
        return checksum(self.call.encode())

    def once_in(
        self, connection: object, function: Callable[..., R], /, *args: Any, key: str | int | UUID = "", **kwargs: Any
    ) -> R:
        """Call a function, and record its result in the connection's PostgreSQL transaction.

        If an earlier attempt has committed, return its result instead. `connection` is as for `enqueue_in`: if it is
        async, await the result. Each use in one job or step needs its own `key`. See `ropewalk link`.
        """
        del connection, function, args, key, kwargs
        raise WorkflowUsageError("`once_in` works only in the jobs and workflows of an App.")


STEP: Final[ContextVar[Step]] = ContextVar("workflow_step")


def this_step() -> Step:
    """Return the context of the current workflow step. Raises Rejected outside a step."""
    step = STEP.get(None)
    if step is None:
        raise Rejected("`this_step()` works only in a function that a workflow calls with `flow.do`.")
    return step


def _pause_s(first_s: float, failures: int, max_s: float) -> float:
    return min(first_s * 2.0 ** min(failures - 1, 64), max_s)


@lru_cache(64)
def _tries_for_outage(first_pause_s: float) -> int:
    tries = 1
    paused_s = 0.0
    while paused_s < OUTAGE_S:
        paused_s += _pause_s(first_pause_s, tries, OUTAGE_PAUSE_MAX_S)
        tries += 1
    return tries


def _step_of(function: Any, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Function | Call[Any]:
    step: Function | Call[Any] = function.as_call(args, kwargs) if hasattr(function, "as_call") else function
    return step


def _swallowed_argument(step: Function | Call[Any], positional: int, given: tuple[object, ...]) -> str:
    """Return a message if one of the `given` `_OPTIONS` may be meant for the step, which would get its default."""
    source = step.source if isinstance(step, Call) else step
    # A child's first parameter is its flow.
    skipped = positional + (isinstance(step, Call) and isinstance(step.target, Child))
    for name in _open_parameters(source, skipped) if source else ():
        if given[_OPTIONS.index(name)]:
            return (
                f"`{name}=` is an option of `flow.do`, so the parameter `{name}` of {function_name(step)} would get "
                "its default. Pass the step's argument by position, or rename its parameter."
            )
    return ""


@lru_cache(4_096)
def _open_parameters(function: Callable[..., Any], positional: int) -> list[str]:
    """Return the parameters with a default and an option's name that so many positional arguments don't fill."""
    try:
        parameters = signature_of(function).parameters.values()
    except TypeError, ValueError:
        # Some built-in functions have no signature.
        return []
    return [
        each.name
        for at, each in enumerate(parameters)
        if each.name in _OPTIONS
        and each.default is not each.empty
        and (each.kind is each.KEYWORD_ONLY or (each.kind is each.POSITIONAL_OR_KEYWORD and at >= positional))
    ]


def function_name(function: Function | Call[Any]) -> str:
    """Return the name of a step's or an undo's function, or an empty string."""
    return function.name if isinstance(function, Call) else getattr(function, "__name__", "")


def _name_of(function: Function | Call[Any], key: str) -> str:
    if not (name := function_name(function)):
        raise WorkflowUsageError(f"{function!r} has no name. Call it in an async function, and do that.")
    return _with(name, key)


def _with(name: str, key: str) -> str:
    return f"{name}/{key}" if key else name


def _ns(duration: float | timedelta) -> int:
    seconds = duration.total_seconds() if isinstance(duration, timedelta) else duration
    if seconds is None or not seconds <= WAIT_MAX_S:
        raise WorkflowUsageError(f"Can't wait for {seconds} s. Use up to {WAIT_MAX_S}.")
    # A deadline may have passed.
    return max(1, int(max(seconds, 0) * _S))
