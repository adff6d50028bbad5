"""A service's status panel for operators: figures and tables, without layout.

    async def show(service: ServiceHandle) -> Panel: ...
    Service.keyed(…)  with  panel=show             the console has a page for it, as HTML and as JSON

Checked by: tests/console/test_systems.py
"""

from collections.abc import Awaitable, Callable, Sequence
from typing import Any

import msgspec


class Fact(msgspec.Struct, frozen=True):
    """A named figure, with an optional explanation in `told`. `needs_look` flags an abnormal value."""

    name: str
    value: str
    told: str = ""
    needs_look: bool = False


class Rows(msgspec.Struct, frozen=True):
    """A table in a status panel. `none` is the text to show if it has no rows.

    `numbers` are the indexes of the right-aligned columns.
    """

    title: str
    columns: Sequence[str]
    rows: Sequence[Sequence[str | int]]
    none: str = "None."
    numbers: Sequence[int] = ()


class Panel(msgspec.Struct, frozen=True):
    """A status panel: a `headline` with the key fact, a sentence about it in `told`, and figures and tables."""

    headline: str
    told: str = ""
    facts: Sequence[Fact] = ()
    tables: Sequence[Rows] = ()
    needs_look: bool = False


Show = Callable[[Any], Awaitable[Panel]]
"""A function that builds a service's status panel from its `ServiceHandle`."""
