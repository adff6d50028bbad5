"""The progress of a long command, on standard error: a bar in a terminal, and else a line every few seconds.

Checked by: tests/cli/test_terminal.py
"""

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

from rich.progress import Progress

from ropewalk.cli_toolkit.terminal import error_console, say

LINE_EVERY_S: Final = 5.0


class ProgressLines:
    """Progress for a log. Work that ends within `LINE_EVERY_S` prints nothing."""

    def __init__(self) -> None:
        self._shown_s = time.monotonic()

    def show(self, activity: str, done: int, total: int | None, unit: str = "") -> None:
        """Print a line if one is due."""
        if time.monotonic() < self._shown_s + LINE_EVERY_S:
            return
        self._shown_s = time.monotonic()
        count = f"{done:,} of {total:,}" if total else f"{done:,}"
        say(f"{activity}: {count} {unit}".rstrip(), err=True)


@contextmanager
def showing_progress(
    activity: str, total: int | None, unit: str, *, done: int = 0, quiet: bool = False
) -> Iterator[Callable[[int], None]]:
    """Yield a function that adds to the number of finished units."""
    console, lines = error_console(), ProgressLines()
    has_bar = console.is_terminal and not quiet
    with Progress(console=console, transient=True, redirect_stdout=False, disable=not has_bar) as progress:
        bar = progress.add_task(activity, total=total, completed=done)

        def advance(count: int) -> None:
            nonlocal done
            done += count
            progress.update(bar, completed=done)
            if not (quiet or has_bar) and done != total:
                lines.show(activity, done, total, unit)

        yield advance
