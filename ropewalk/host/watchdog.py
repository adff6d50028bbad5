"""A watchdog for synchronous functions: it logs the stack of a slow one, and interrupts one that exceeds its limit.

    Watch("close_month", limit_s=10).run(work)

One thread watches all functions of the process. The main thread is interrupted by a signal, which also ends a sleep,
a blocking call and a regular expression's match. Another thread gets an asynchronous exception at its next bytecode.
Neither is raised inside a `protected` module, whose state other functions share. A finalizer or a callback of the
garbage collector, which would swallow the exception, gets a grace period.

Promise:    `Interrupted` is raised only inside `run`; a function that exceeds its limit never returns a result.
Not given:  interrupting native code that doesn't check for signals, or a loop that catches every BaseException.
Checked by: tests/app/database/transactions/test_timeouts.py
"""

import ctypes
import gc
import logging
import operator
import os
import signal
import sys
import threading
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cache, partial
from itertools import compress
from math import inf
from time import monotonic
from types import CodeType, FrameType
from typing import Final, TypeVar

import msgspec

LOG = logging.getLogger("ropewalk")

T = TypeVar("T")

STACK_AFTER_S: Final = 1.0
"""Duration at which a running function's stack is first logged. It is logged again at each tenfold of that."""

_TICK_S: Final = 0.02
_IDLE_TICKS: Final = 50
"""Ticks without a running function after which the thread ends."""

_UNWIND_S: Final = 0.1
"""Time for an interrupted function's `finally` blocks, before it is interrupted again."""

_FINALIZE_S: Final = 1.0
"""Grace period for a `__del__`, which may be closing another function's resource, and for the collector's callbacks.

It is bounded since a callback is known only by its code, which all functions with the same decorator share.
"""

_SIGNAL: Final = signal.SIGVTALRM
"""Programs and test runners use SIGALRM, and profilers SIGPROF."""

_ALWAYS_PROTECTED: Final = (
    "logging",
    "importlib",
    "_frozen_importlib",
    # The garbage collector runs their callbacks, and would swallow the exception.
    "weakref",
    "_weakrefset",
    "bdb",
    "pydevd",
    "_pydev",
    "ropewalk.host.suspendable",
)


class Interrupted(BaseException):
    """A function has exceeded its time limit. It passes an `except Exception`."""


class Watch(msgspec.Struct, eq=False):
    """One run of a function. `protected` has the prefixes of the modules and classes that must not be interrupted.

    `on_overdue` is called from another thread, for a function that can also be stopped cooperatively.
    """

    name: str
    limit_s: float = inf
    protected: tuple[str, ...] = ()
    on_overdue: Callable[[], None] | None = None
    took_s: float = 0.0
    _began_s: float = msgspec.field(default_factory=monotonic)
    _spared_until_s: float = 0.0
    _finalizing_since_s: float = inf
    _stacks_logged: int = 0
    _has_signal: bool = False
    _resumed_after_s: float = 0.0
    """Its running time at the end of its last wait in `unwatched`."""
    _longest_stretch_s: float = 0.0

    def run(self, work: Callable[..., T], *arguments: object) -> T:
        """Return the result of `work`. Raises Interrupted if it took too long, whatever it returned or raised."""
        thread, running = threading.get_ident(), _WATCHDOG.running
        if self.limit_s < inf:
            self._has_signal = _WATCHDOG.ticking == thread or _start_ticks(thread)
        running[thread] = self
        try:
            if not _WATCHDOG.is_watching:
                _WATCHDOG.start()
            result = work(*arguments)
        except Exception as error:
            if monotonic() - self._began_s < self.limit_s:
                raise
            raise Interrupted().with_traceback(error.__traceback__) from None
        finally:
            running.pop(thread, None)
            if self._has_signal and thread not in _WATCHDOG.in_series:
                _stop_ticks()
            self.took_s = monotonic() - self._began_s
        if self.took_s >= self.limit_s:
            raise Interrupted
        return result

    @property
    def blocked_s(self) -> float:
        """The longest time for which the finished function has run without a wait in `unwatched`."""
        return max(self._longest_stretch_s, self.took_s - self._resumed_after_s)

    @property
    def _interrupt_at_s(self) -> float:
        return max(self._began_s + self.limit_s, self._spared_until_s)

    def _inspect(self, thread: int) -> None:
        """Log or interrupt the function if that is due. The watchdog's thread calls this."""
        now_s = monotonic()
        resumed_s = self._began_s + self._resumed_after_s
        if now_s < min(self._interrupt_at_s, resumed_s + STACK_AFTER_S * 10**self._stacks_logged):
            return
        frame = sys._current_frames().get(thread)
        if _WATCHDOG.running.get(thread) is not self:
            return
        if now_s < self._interrupt_at_s:
            self._stacks_logged += 1
            lines = [(each, each.f_lineno or 0) for each in reversed(_frames_of_work(frame))]
            LOG.warning(
                "%s has run for %.0f s, and all other calls wait. Its stack:\n%s",
                self.name,
                now_s - resumed_s,
                "".join(traceback.StackSummary.extract(lines).format()).rstrip(),
            )
            return
        if self.on_overdue is not None:
            self.on_overdue()
        if self._has_signal:
            signal.pthread_kill(thread, _SIGNAL)
        elif self._may_interrupt(frame) and _raise_in(thread, frame):
            self._spared_until_s = now_s + _UNWIND_S

    def _may_interrupt(self, frame: FrameType | None) -> bool:
        frames = _frames_of_work(frame)
        codes = [each.f_code for each in frames]
        if any(each.co_name == "__del__" for each in codes) or any(_code_of(each) in codes for each in gc.callbacks):
            self._finalizing_since_s = min(self._finalizing_since_s, now_s := monotonic())
            if now_s < self._finalizing_since_s + _FINALIZE_S:
                return False
        names = [f"{each.f_globals.get('__name__')}.{each.f_code.co_qualname}" for each in frames]
        protected = (__name__, *_ALWAYS_PROTECTED, *self.protected)
        return bool(names) and not any(each.startswith(protected) for each in names)


def limit_running(limit_s: float) -> None:
    """Give this thread's running function `limit_s` from now, if it has no limit."""
    if (watch := _WATCHDOG.running.get(threading.get_ident())) is not None and watch.limit_s == inf:
        watch.limit_s = monotonic() - watch._began_s + limit_s


def time_left_s() -> float:
    """Return the rest of the time limit of this thread's running function, which may be infinite."""
    watch = _WATCHDOG.running.get(threading.get_ident())
    return inf if watch is None else max(0.0, watch._began_s + watch.limit_s - monotonic())


@contextmanager
def unwatched() -> Iterator[None]:
    """Stop the clock of this thread's running function during the block. Raises Interrupted if it is overdue."""
    watch, began_s = _WATCHDOG.running.pop(threading.get_ident(), None), monotonic()
    try:
        # A function that runs in short slices may release the GIL only here, so the watchdog never finds it running.
        if watch is not None and began_s >= watch._interrupt_at_s:
            raise Interrupted
        yield
    finally:
        if watch is not None:
            ran_s = began_s - watch._began_s
            watch._longest_stretch_s = max(watch._longest_stretch_s, ran_s - watch._resumed_after_s)
            watch._resumed_after_s = ran_s
            watch._began_s += monotonic() - began_s
            _WATCHDOG.running[threading.get_ident()] = watch
            _WATCHDOG.start()


class WatchSeries:
    """A block of consecutive runs in one thread. They share a timer, which saves two system calls for each."""

    def __enter__(self) -> None:
        _WATCHDOG.in_series.add(threading.get_ident())

    def __exit__(self, *_: object) -> None:
        _WATCHDOG.in_series.discard(thread := threading.get_ident())
        if _WATCHDOG.ticking == thread:
            _stop_ticks()


def allowed_until_s() -> float:
    """Return the `time.monotonic` at which a running function's limit ends, or 0 if none with a limit runs."""
    watches = _WATCHDOG.running.copy().values()
    return max((each._began_s + each.limit_s for each in watches if each.limit_s < inf), default=0.0)


def stop_watchdog() -> None:
    """End the watchdog's thread now, unless a function runs. The next function starts another."""
    _WATCHDOG.stop()


class _Watchdog:
    """The running functions by thread, and the thread that inspects them."""

    def __init__(self) -> None:
        self.reset()
        os.register_at_fork(after_in_child=self.reset)

    def reset(self) -> None:
        self.running: dict[int, Watch] = {}
        self.in_series: set[int] = set()
        self.ticking: int | None = None
        """The main thread's id while its timer is set."""
        self.is_watching = False
        self._lock, self._stopping = threading.Lock(), threading.Event()
        self._thread: threading.Thread | None = None

    def start(self) -> None:
        with self._lock:
            if not self.is_watching:
                self._thread = threading.Thread(target=self._watch, name="ropewalk watchdog", daemon=True)
                self._thread.start()
                self.is_watching = True

    def stop(self) -> None:
        with self._lock:
            thread = self._thread
        while thread is not None and thread.is_alive() and not self.running:
            self._stopping.set()
            thread.join(_TICK_S)

    def _watch(self) -> None:
        idle_ticks = 0
        while idle_ticks < _IDLE_TICKS or not self._ends():
            if self._stopping.wait(_TICK_S):
                self._stopping.clear()
                idle_ticks = _IDLE_TICKS
            idle_ticks = 0 if self.running else idle_ticks + 1
            for thread, watch in self.running.copy().items():
                watch._inspect(thread)

    def _ends(self) -> bool:
        with self._lock:
            # In this order: `run` registers its function first, and then reads the flag.
            self.is_watching = False
            self.is_watching = bool(self.running)
            return not self.is_watching


_WATCHDOG: Final = _Watchdog()


def _start_ticks(thread: int) -> bool:
    """Set the timer and return True, if this thread can be interrupted by a signal."""
    if thread != threading.main_thread().ident or not _has_handler():
        return False
    # `re` and big integers hold the GIL, but run signal handlers, during which other threads get it.
    signal.setitimer(signal.ITIMER_VIRTUAL, _TICK_S, _TICK_S)
    _WATCHDOG.ticking = thread
    return True


def _stop_ticks() -> None:
    _WATCHDOG.ticking = None
    signal.setitimer(signal.ITIMER_VIRTUAL, 0)


@cache
def _has_handler() -> bool:
    """Install the signal handler and return True, unless the program has its own."""
    if signal.getsignal(_SIGNAL) is not signal.SIG_DFL:
        return False
    try:
        signal.signal(_SIGNAL, _on_signal)
    except ValueError:
        # A subinterpreter, as under mod_wsgi.
        return False
    return True


def _on_signal(_: int, frame: FrameType | None) -> None:
    watch = _WATCHDOG.running.get(threading.get_ident())
    if watch is not None and monotonic() >= watch._interrupt_at_s and watch._may_interrupt(frame):
        watch._spared_until_s = monotonic() + _UNWIND_S
        raise Interrupted


def _raise_in(thread: int, frame: FrameType | None) -> bool:
    """Raise Interrupted in another thread, and return True, if it is still in this frame."""
    # Built-in iterators run no bytecode, so the GIL is held from the comparison to the call.
    innermost = map(operator.methodcaller("get", thread), map(operator.call, [sys._current_frames]))
    threads = compress([ctypes.c_ulong(thread)], map(operator.is_, innermost, [frame]))
    return any(map(ctypes.pythonapi.PyThreadState_SetAsyncExc, threads, [ctypes.py_object(Interrupted)]))


def _code_of(function: object) -> CodeType | None:
    """Return the code of a function, method, partial or callable object, or None if it is native."""
    while isinstance(function, partial):
        function = function.func
    return getattr(function, "__code__", None) or getattr(type(function).__call__, "__code__", None)


def _frames_of_work(frame: FrameType | None) -> list[FrameType]:
    """Return the frames that `Watch.run` has called, innermost first."""
    frames = []
    while frame is not None and frame.f_code is not Watch.run.__code__:
        frames.append(frame)
        frame = frame.f_back
    return [] if frame is None else frames
