"""The progress of a long command, on standard error: a bar in a terminal, and else a line every few seconds.

Checked by: tests/cli/test_terminal.py
"""

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from rich.progress import Progress

from ropewalk.cli_toolkit.terminal import error_console, say


@contextmanager
def showing_progress(
    activity: str, total: int | None, unit: str, *, done: int = 0, quiet: bool = False, every_s: float = 5.0
) -> Iterator[Callable[[int], None]]:
    """Yield a function that adds to the number of finished units."""
    console, shown_s = error_console(), time.monotonic()
    has_bar = console.is_terminal and not quiet
    with Progress(console=console, transient=True, redirect_stdout=False, disable=not has_bar) as progress:
        bar = progress.add_task(activity, total=total, completed=done)

        def advance(count: int) -> None:
            nonlocal done, shown_s
            done += count
            progress.update(bar, completed=done)
            if not (quiet or has_bar) and time.monotonic() >= shown_s + every_s:
                shown_s = time.monotonic()
                say(f"{activity}: {done:,}{f' of {total:,}' if total else ''} {unit}", err=True)

        yield advance
