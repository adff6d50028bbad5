"""What `App.open` returns: a context manager for `async with`, and for `with` by way of a background thread.

Checked by: tests/app/embedding/test_running.py
"""

import asyncio
import threading
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from importlib import import_module
from typing import Any

from ropewalk.errors import RopewalkError
from ropewalk.host.background_loop import BackgroundLoop
from ropewalk.host.own_loops import claim_loop


class Opening[T]:
    """An app that is about to run in this process. Use `async with`, `with`, or `start()`."""

    def __init__(self, opening: Callable[[], AbstractAsyncContextManager[T]]) -> None:
        self._opening = opening
        self._entered: list[AbstractAsyncContextManager[T]] = []
        self._thread = BackgroundLoop(self._on_own_loop, name="ropewalk app")

    def _on_own_loop(self) -> AbstractAsyncContextManager[T]:
        claim_loop(asyncio.get_running_loop())
        return self._opening()

    async def __aenter__(self) -> T:
        manager = self._opening()
        try:
            opened = await manager.__aenter__()
        except RopewalkError as error:
            raise _without_frames(error) from error.__cause__
        self._entered.append(manager)
        return opened

    async def __aexit__(self, *raised: Any) -> None:
        await self._entered.pop().__aexit__(*raised)

    def __enter__(self) -> T:
        try:
            return self._thread.resource()
        except RopewalkError as error:
            raise _without_frames(error) from error.__cause__

    def __exit__(self, *_: object) -> None:
        self._thread.close()

    def start(self) -> None:
        """Run the app in a background thread until the process exits. For a WSGI module, which has no block."""
        self.__enter__()
        # Closing an engine needs thread pools. They stop before `atexit` runs, by a hook that their module registers
        # in this way. The hook that is registered last runs first.
        import_module("concurrent.futures.thread")
        threading._register_atexit(self._thread.close)  # type: ignore[attr-defined]


def _without_frames(error: RopewalkError) -> RopewalkError:
    """Drop the hundred lines of Ropewalk's own frames that would bury a start's message. A cause keeps its frames."""
    return error.with_traceback(None)
