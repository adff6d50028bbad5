"""Entries in the console's audit log for the dead letters that commands have cancelled or replaced.

Checked by: tests/app/database/transactions/test_cancelled_timers.py
"""

import asyncio
from collections import Counter, defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Final

from ropewalk.app.callables.registry import Registry

if TYPE_CHECKING:
    from ropewalk.runtime.node.node import Node

_NAMED_MAX: Final = 10
"""The calls that one entry names. The node's log has them all."""


@contextmanager
def recording_discards(code: Registry, node: Node) -> Iterator[None]:
    """Record the discards of this node's leaders until the block ends."""
    recorder = _DiscardRecorder(node)
    code.discard_recorders.append(recorder.add)
    try:
        yield
    finally:
        code.discard_recorders.remove(recorder.add)
        recorder.close()


class _DiscardRecorder:
    """A writer of one entry at a time. The discards that come meanwhile share the next."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._counts = Counter[str]()
        self._names = defaultdict[str, list[str]](list)
        self._task: asyncio.Task[None] | None = None

    def add(self, log: str, name: str) -> None:
        if self._node.record_action is None:
            return
        self._counts[log] += 1
        if self._counts[log] <= _NAMED_MAX:
            self._names[log].append(name)
        if self._task is None or self._task.done():
            self._task = asyncio.create_task(self._write())

    def close(self) -> None:
        if self._task is not None:
            self._task.cancel()

    async def _write(self) -> None:
        while self._counts and self._node.record_action is not None:
            log, count = self._counts.popitem()
            names = self._names.pop(log)
            if count > len(names):
                names.append(f"and {count - len(names)} more")
            result = f"Discarded failed calls that were cancelled or replaced: {', '.join(names)}."
            await self._node.record_action("A command", "discard", log, result)
