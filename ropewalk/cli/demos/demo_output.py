"""Helpers for demonstrations: run settings, a progress bar and a final table of figures.

Checked by: tests/systems/commerce/test_demo.py, tests/systems/logistics/test_demo.py,
            tests/systems/media/test_demo.py
"""

from collections.abc import Iterable
from typing import NamedTuple

from rich.console import Console
from rich.progress import BarColumn, Progress, TextColumn
from rich.table import Table


class DemoRun(NamedTuple):
    """The settings of a demonstration's run.

    `console` is quiet if `as_json` is set. `port` is 0 for any free one. With `stays`, the system keeps running
    afterwards, until Ctrl-C.
    """

    console: Console
    port: int
    stays: bool
    as_json: bool


def progress(console: Console) -> Progress:
    """Return a progress bar that shows each task's `told` field as status text."""
    columns = (TextColumn("{task.description}"), BarColumn(bar_width=20), TextColumn("{task.fields[told]}"))
    return Progress(*columns, console=console, transient=True)


def print_figures(console: Console, title: str, figures: Iterable[tuple[str, int | str]]) -> None:
    """Print a table of named figures."""
    table = Table(show_header=False, title=title, title_justify="left")
    table.add_column()
    table.add_column(justify="right")
    for name, figure in figures:
        table.add_row(name, f"{figure:,}" if isinstance(figure, int) else figure)
    console.print(table)
