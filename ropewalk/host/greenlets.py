"""Keeps an event loop to its own greenlet, where gevent has turned threads into greenlets.

asyncio notes the running loop for each system thread. All other greenlets would seem to run inside that loop: Django
would refuse their queries, and `asyncio.run` would fail. So the loop is hidden whenever its greenlet is switched out.

Checked by: tests/app/callables/frameworks/test_gunicorn.py
"""

import asyncio
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final

_HIDDEN: Final[dict[object, tuple[asyncio.AbstractEventLoop | None, asyncio.Task[Any] | None, Any]]] = {}
"""For each isolated greenlet, the loop, task and hooks for async generators that its next switch puts in force."""


def has_green_threads() -> bool:
    """Return True if gevent has patched `threading`."""
    monkey = sys.modules.get("gevent.monkey")
    return monkey is not None and bool(monkey.is_module_patched("threading"))


@contextmanager
def isolated_loop() -> Iterator[None]:
    """Hide a loop that runs in this block from other greenlets, and theirs from the block."""
    if not has_green_threads():
        yield
        return
    greenlet = sys.modules["greenlet"]
    if not isinstance(previous := greenlet.gettrace(), _Tracer):
        greenlet.settrace(_Tracer(previous))
    _HIDDEN[current := greenlet.getcurrent()] = None, None, (None, None)
    tracer = greenlet.gettrace()
    tracer.isolated.add(current)
    _swap(current)
    try:
        yield
    finally:
        _swap(current)
        tracer.isolated.remove(current)
        del _HIDDEN[current]


class _Tracer:
    """A callback for greenlet's switches, which passes them on to the one that it has replaced."""

    def __init__(self, previous: Any) -> None:
        self._previous, self.isolated = previous, set[object]()

    def __call__(self, event: str, origin_and_target: tuple[object, object]) -> None:
        for each in origin_and_target:
            if each in self.isolated:
                _swap(each)
        if self._previous is not None:
            self._previous(event, origin_and_target)


def _swap(greenlet: object) -> None:
    loop, task, hooks = _HIDDEN[greenlet]
    old_loop, old_task = asyncio._get_running_loop(), None
    # The current task belongs to the system thread too.
    if old_loop is not None and (old_task := asyncio.current_task()) is not None:
        asyncio._leave_task(old_loop, old_task)
    _HIDDEN[greenlet] = old_loop, old_task, sys.get_asyncgen_hooks()
    asyncio._set_running_loop(loop)
    if loop is not None and task is not None:
        asyncio._enter_task(loop, task)
    sys.set_asyncgen_hooks(*hooks)
