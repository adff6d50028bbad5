"""A visit to a demonstration's page, in place of the wait for Ctrl-C."""

import asyncio
import re
from collections.abc import Callable
from io import StringIO
from types import ModuleType

import pytest
from rich.console import Console

from tests.systems.logistics.map.browser import Page, opened


def visit_at_the_end(demo: ModuleType, browse: Callable[[Page], None], patch: pytest.MonkeyPatch) -> Console:
    """Return a demonstration's console. When it waits for Ctrl-C, its last link is opened, and then it stops."""
    output = StringIO()

    def visit() -> None:
        with opened(re.findall(r"http://\S+", output.getvalue())[-1]) as page:
            browse(page)

    class Visited(asyncio.Event):
        def __init__(self) -> None:
            super().__init__()
            self._visit = asyncio.get_running_loop().run_in_executor(None, visit)

        async def wait(self):
            await asyncio.shield(self._visit)
            self.set()

    patch.setattr(demo, "stop_signal", Visited)
    return Console(file=output, width=200)
