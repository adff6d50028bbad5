"""The systems pages, which show the custom panel that a built-in system or a user's service provides.

Checked by: tests/console/test_systems.py
"""

from collections.abc import Sequence
from typing import Final

import msgspec

from ropewalk.console.alerts import SHOWN, Need, in_order
from ropewalk.console.charts import URGENT, WARNING
from ropewalk.console.formatting import number
from ropewalk.console.layout import Section, Shown, heading, table
from ropewalk.console.markup import Markup, el, joined, link
from ropewalk.console.masking import without_cards
from ropewalk.console.pages.request import Asked, Desk
from ropewalk.core.callers import Caller
from ropewalk.http.problems import not_found
from ropewalk.runtime.node.node import Node
from ropewalk.runtime.service.panels import Panel, Rows, Show

_ROWS_MAX: Final = 100


async def panels_of(desk: Desk, caller: Caller | None = None) -> dict[str, Panel]:
    """Return the panels of all services that have one, and that `caller` may see."""
    services = [each for each in desk.sources.services.items() if desk.permissions.may_see_data(caller, each[0])]
    return {name: await _panel(desk, node, node.service.panel) for name, node in services if node.service.panel}


async def show(desk: Desk, asked: Asked) -> Shown:
    """Return the page of one system, with the first alerts of its cluster."""
    name = asked.one("system")
    node = desk.sources.services.get(name)
    if node is None or node.service.panel is None:
        raise not_found(f"No system {name!r} runs here.")
    panel = await _panel(desk, node, node.service.panel)
    needs = in_order((await desk.facts(asked.entered.caller)).needs.values())
    return Shown(name.capitalize(), panel, panel_sections(panel, needs), f"systems/{name}")


def panel_sections(panel: Panel, needs: Sequence[Need] = ()) -> list[Section]:
    """Render a panel, with any alerts between its figures and its tables."""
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
    head = [heading(panel.headline, lead=panel.told), el("dl", facts, class_="facts"), _alerts(needs)]
    return [
        Section("head", joined(head), "whole"),
        # One section, since live updates add none, and a panel has no tables while it fails.
        Section("tables", el("div", map(_table, panel.tables), class_="column"), "whole"),
    ]


def _alerts(needs: Sequence[Need]) -> Markup | None:
    if len(needs) > SHOWN:
        needs = [*needs[:SHOWN], Need(f"And {number(len(needs) - SHOWN)} more", "See the overview.", link())]
    items = [
        el(
            "li",
            URGENT if need.is_urgent else WARNING,
            el("strong", el("a", need.title, href=need.link)),
            el("small", need.means),
        )
        for need in needs
    ]
    return el("ul", items, class_="needs", aria_label="Needs attention") if items else None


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
