"""The systems pages, which show the custom panel that a built-in system or a user's service provides.

Checked by: tests/console/test_systems.py
"""

from typing import Final

import msgspec

from ropewalk.console.formatting import number
from ropewalk.console.layout import Section, Shown, heading, table
from ropewalk.console.markup import Markup, el, joined
from ropewalk.console.masking import without_cards
from ropewalk.console.pages.request import Asked, Desk
from ropewalk.core.callers import Caller
from ropewalk.http.problems import not_found
from ropewalk.runtime.node import Node
from ropewalk.runtime.panels import Panel, Rows, Show

_ROWS_MAX: Final = 100


async def panels_of(desk: Desk, caller: Caller | None = None) -> dict[str, Panel]:
    """Return the panels of all services that have one, and that `caller` may see."""
    services = [each for each in desk.sources.services.items() if desk.permissions.may_see_data(caller, each[0])]
    return {name: await _panel(desk, node, node.service.panel) for name, node in services if node.service.panel}


async def show(desk: Desk, asked: Asked) -> Shown:
    """Return the page of one system."""
    name = asked.one("system")
    node = desk.sources.services.get(name)
    if node is None or node.service.panel is None:
        raise not_found(f"No system {name!r} runs here.")
    panel = await _panel(desk, node, node.service.panel)
    facts = [
        el(
            "div",
            el("dt", fact.name),
            el(
                "dd",
                fact.value,
                el("small", fact.told) if fact.told else None,
                class_="flag" if fact.needs_look else None,
            ),
        )
        for fact in panel.facts
    ]
    sections = [
        Section("head", joined([heading(panel.headline, lead=panel.told), el("dl", facts, class_="facts")]), "whole"),
        # One section, since live updates add none, and a panel has no tables while it fails.
        Section("tables", el("div", map(_table, panel.tables), class_="column"), "whole"),
    ]
    return Shown(name.capitalize(), panel, sections, f"systems/{name}")


def _table(rows: Rows) -> Markup:
    cells = [
        [number(cell) if isinstance(cell, int) and place in rows.numbers else cell for place, cell in enumerate(row)]
        for row in rows.rows[:_ROWS_MAX]
    ]
    shown = table(rows.columns, cells, caption=rows.title, numbers=rows.numbers)
    return el("section", el("h2", rows.title), shown if rows.rows else el("p", rows.none, class_="quiet"))


async def _panel(desk: Desk, node: Node, build: Show) -> Panel:
    panel = await desk.sources.reads.panel(node, build)
    tables = [msgspec.structs.replace(each, rows=without_cards(each.rows)) for each in panel.tables]
    return msgspec.structs.replace(panel, tables=tables)
