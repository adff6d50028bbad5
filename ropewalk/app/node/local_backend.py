"""An app that runs inside the calling process: the node, and the calls that reach it from any thread or event loop.

Checked by: tests/app/state_machine/test_calls.py
"""

import asyncio
import os
import random
from collections.abc import Awaitable, Callable, Coroutine
from typing import TYPE_CHECKING, Any, Final, cast

from ropewalk.app.callables.calls.functions import Function, Options, Query, request_id_for
from ropewalk.app.callables.calls.watchers import Subscriptions, Updates
from ropewalk.app.callables.jobs import QueuedFunction
from ropewalk.app.callables.registry import Registry
from ropewalk.app.database import messages
from ropewalk.app.database.messages import Call
from ropewalk.app.errors import AppUsageError
from ropewalk.app.node.live.feed import subscribe
from ropewalk.app.node.turn_batches import TurnBatcher
from ropewalk.core.callers import Caller
from ropewalk.core.limits import DEADLINE_DEFAULT_S
from ropewalk.core.machine import NO_ID
from ropewalk.core.vector_clock import VectorClock
from ropewalk.errors import NotAccepted, OutcomeUnknown, Rejected
from ropewalk.host.handoff import run_blocking
from ropewalk.net.resilience.deadlines import Deadline
from ropewalk.net.resilience.retries import Failure, Idempotency, persistent_pause_s
from ropewalk.runtime.service.handles import ServiceHandle

if TYPE_CHECKING:
    from starlette.types import ASGIApp, Receive, Scope, Send

    from ropewalk.app.callables.calls.router_callers import Identify
    from ropewalk.runtime.node.node import Node


_ATTEMPT_MIN_S: Final = 0.01
_HELD_PATIENCE_S: Final = 2.0
"""How long a write to held data is retried: enough to learn that another process has resumed the data."""


class EmbeddedBackend:
    """A `functions.Backend` for a node on the running event loop.

    `routes` is the node's ASGI application, which `is_guarded` if it checks credentials. `identify` then returns
    the caller of a request to `App.router`. `probe` answers `is_ready` for a node that may be in another worker.
    """

    def __init__(
        self,
        node: ServiceHandle,
        routes: ASGIApp | None = None,
        *,
        is_guarded: bool = False,
        identify: Identify | None = None,
        probe: Callable[[], Awaitable[bool]] | None = None,
    ) -> None:
        self._probe = probe
        self._identify = identify
        self.node, self.routes, self.is_guarded = node, routes, is_guarded
        self._loop = asyncio.get_running_loop()
        self._batcher = TurnBatcher(self._loop)
        self._pid = os.getpid()
        self.subscriptions = Subscriptions()

    def for_companion(self, name: str) -> EmbeddedBackend:
        """Return the backend of an app that was opened together with this one. It identifies callers alike."""
        backend = EmbeddedBackend(
            self.node.companions[name], is_guarded=self.is_guarded, identify=self._identify, probe=self._probe
        )
        backend.subscriptions = self.subscriptions
        return backend

    async def call(self, function: Function[Any, Any], call: Call, options: Options) -> bytes:
        """Send a command or query, with retries."""
        return (await self._send(function, call, options))[0]

    async def call_with_token(self, function: Function[Any, Any], call: Call, options: Options) -> tuple[bytes, str]:
        """Do as `call` does, and return the token too."""
        reply, token = await self._send(function, call, options)
        return reply, str(token)

    def _send(
        self, function: Function[Any, Any], call: Call, options: Options
    ) -> Awaitable[tuple[bytes, VectorClock]]:
        # The pipeline derives the id of a command that has a key.
        request_id = NO_ID if options.key or isinstance(function, Query) else request_id_for(options)

        # In quotes, or each call would evaluate it.
        def attempt(left_s: float) -> Awaitable[tuple[bytes, VectorClock]]:
            if isinstance(function, QueuedFunction):
                if type(call) is Call and function.arguments.declared.is_held and _is_in_job():
                    return _held_start(function.name)
                return _without_token(function.send(self.node, call, options, deadline_s=left_s))
            return self._batcher.send(self.node, function, call, options, request_id=request_id, deadline_s=left_s)

        if asyncio.get_running_loop() is self._loop:
            return retrying(attempt, function, self.node, deadline_s=options.deadline_s)
        self._check_process()
        return _on(self._loop, retrying(attempt, function, self.node, deadline_s=options.deadline_s))

    def call_sync(self, function: Function[Any, Any], call: Call, options: Options) -> bytes:
        """Send a command or query from another thread, and block until it is answered."""
        return self.call_with_token_sync(function, call, options)[0]

    def call_with_token_sync(self, function: Function[Any, Any], call: Call, options: Options) -> tuple[bytes, str]:
        """Do as `call_sync` does, and return the token too."""
        if asyncio._get_running_loop() is self._loop:
            raise AppUsageError(
                f"`call_sync` would block the event loop that must answer it. Use `await {function.name}.call(…)`."
            )
        self._check_process()
        return run_blocking(self.call_with_token(function, call, options), self._loop)

    def watch(self, function: Function[Any, Any], call: Call, options: Options) -> Updates:
        """Subscribe to a query from any event loop."""
        self._check_process()
        return self.subscriptions.updates(
            lambda watcher: asyncio.run_coroutine_threadsafe(
                subscribe(
                    cast("Node", self.node), function, call, options.caller, watcher, deadline_s=options.deadline_s
                ),
                self._loop,
            )
        )

    async def serve_http(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Answer an ASGI request from any event loop."""
        if self.routes is None:
            raise no_node("was opened without its routes")
        if (loop := asyncio.get_running_loop()) is self._loop:
            await self.routes(scope, receive, send)
        else:
            self._check_process()
            await _on(
                self._loop, self.routes(scope, lambda: _on(loop, receive()), lambda each: _on(loop, send(each)))
            )

    async def caller_of(self, scope: Scope, *, is_public: bool) -> Caller | None:
        """Return the result of `identify`, from any event loop. Raises Problem as `Guard.identify` does."""
        if self._identify is None:
            return None
        if asyncio.get_running_loop() is self._loop:
            return await self._identify(scope, is_public)
        self._check_process()
        return await _on(self._loop, self._identify(scope, is_public))

    async def is_ready(self) -> bool:
        """Return whether the node's `/health` would be 200, from any event loop."""
        from ropewalk.http.builtin_routes.health import is_serving

        if asyncio.get_running_loop() is not self._loop:
            self._check_process()
            return await _on(self._loop, self.is_ready())
        if self._probe is None:
            return is_serving(cast("Node", self.node))
        return await self._probe()

    def is_ready_sync(self) -> bool:
        """Return `is_ready` from another thread."""
        if asyncio._get_running_loop() is self._loop:
            raise AppUsageError("`is_ready_sync` would block the app's event loop. Use `await app.is_ready()`.")
        self._check_process()
        return run_blocking(self.is_ready(), self._loop)

    def _check_process(self) -> None:
        if os.getpid() != self._pid:
            raise AppUsageError(
                "The app was opened before this process was forked, and runs only in the parent. Open it after the "
                "fork (gunicorn: without --preload, or in `post_worker_init`), or use `app.connect(url)`."
            )


async def _without_token(reply: Awaitable[bytes]) -> tuple[bytes, VectorClock]:
    return await reply, VectorClock()


async def _held_start(name: str) -> tuple[bytes, VectorClock]:
    reason = f"The leader lacks a migration that the arguments of {name} may have had."
    return messages.later(reason + messages.AWAITS_DEPLOY), VectorClock()


async def _on[T](loop: asyncio.AbstractEventLoop, work: Awaitable[T]) -> T:
    """Await `work` on another thread's event loop."""

    async def run() -> T:
        return await work

    # A wrapper that is cancelled before its first step would leave a coroutine that was never awaited.
    coroutine = work if isinstance(work, Coroutine) else run()
    return await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(coroutine, loop))


def _is_in_job() -> bool:
    from ropewalk.coordination.workflows.flow import STEP

    return STEP.get(None) is not None


def no_node(why: str) -> Rejected:
    """Return the error for an HTTP request that only a node in this process could answer."""
    from ropewalk.http.problems import not_found

    return not_found(f"This path needs a node, but the app {why}.")


async def retrying[T](
    attempt: Callable[[float], Awaitable[tuple[bytes, T]]],
    function: Function[Any, Any] | None = None,
    node: ServiceHandle | None = None,
    *,
    deadline_s: float,
) -> tuple[bytes, T]:
    """Repeat an attempt, which gets the seconds that are left, until it is answered or the deadline would pass.

    Raises OutcomeUnknown if any attempt may have taken effect, and else NotAccepted. Gives up early while the data
    of `node` refuses writes, since only an operator can change that.
    """
    now_s = asyncio.get_running_loop().time
    ends_s, attempts = now_s() + deadline_s, 0
    unknown: OutcomeUnknown | None = None
    while True:
        # Only attempts with equal deadlines share a batch.
        left_s = ends_s - now_s() if attempts else float(deadline_s)
        try:
            answered = await attempt(max(left_s, _ATTEMPT_MIN_S))
            if answered[0].startswith(messages.RESULT):
                return answered
            if function and messages.awaits_deploy(answered[0]) and _is_in_job() and deadline_s == DEADLINE_DEFAULT_S:
                # A job waits for the end of the deploy, and so uses no try.
                cast(Registry, function.code).deploy_waits.note(function.name)
                ends_s = now_s() + deadline_s
            messages.check_accepted(answered[0])
        except (NotAccepted, OutcomeUnknown) as error:
            unknown = error if isinstance(error, OutcomeUnknown) else unknown
            attempts += 1
            has_waited = now_s() - (ends_s - deadline_s) >= _HELD_PATIENCE_S
            if has_waited and unknown is None and not isinstance(function, Query) and _refuses_writes(node):
                raise
            failure = Failure(error, Idempotency.REPEATABLE_WRITE, attempts, Deadline(ends_s))
            if (pause_s := persistent_pause_s(failure, now_s=now_s(), draw=random.random())) is None:
                raise (unknown or error) from None
            await asyncio.sleep(pause_s)
        else:
            return answered


def _refuses_writes(node: ServiceHandle | None) -> bool:
    from ropewalk.runtime.node.node import Node

    return isinstance(node, Node) and bool(node.cluster.hold.refusal())
