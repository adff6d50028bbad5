"""The layout shared by all console pages: navigation, the signed-in user, and the live indicator.

Checked by: tests/console/test_pages.py, test_browser.py
"""

from collections.abc import Mapping, Sequence
from itertools import groupby
from typing import Final

import msgspec

from ropewalk.console.charts import LOGO
from ropewalk.console.markup import ROOT, Child, Markup, el, joined, link, with_code
from ropewalk.console.messages import Role, Visitor
from ropewalk.core.codec import checksum

POLICY: Final = (
    "default-src 'none'; style-src 'self'; script-src 'self'; connect-src 'self'; img-src 'self'; "
    "form-action 'self'; base-uri 'none'; frame-ancestors 'none'"
)
"""The Content-Security-Policy, which allows only this node's own files, and no inline code."""

PLACES: Final[Sequence[tuple[str, str]]] = (
    ("", "Overview"),
    ("errors", "Errors"),
    ("services", "Services"),
    ("tables", "Tables"),
    ("timers", "Timers"),
    ("jobs", "Jobs"),
    ("sagas", "Sagas"),
    ("locks", "Locks and leases"),
    ("events", "Events"),
    ("traces", "Traces"),
    ("nodes", "Nodes"),
)

_OF_WORK: Final = ("jobs", "timers", "sagas")
"""The places whose work waits while the data is held."""


class Section(msgspec.Struct, frozen=True):
    """A part of a page that is replaced when it changes. `kind` is its position: empty, `side` or `whole`."""

    id: str
    body: Markup
    kind: str = ""

    @property
    def version(self) -> str:
        """A short hash of the body, used to detect changes."""
        return checksum(self.body.encode())[:6].hex()


class Shown(msgspec.Struct, frozen=True):
    """A page's content: `data` for JSON clients, and the same as HTML `sections`.

    `data` may be a function that computes it. `place` is the page's menu entry. If `leads_to` is set, browsers are
    redirected there.
    """

    title: str
    data: object
    sections: Sequence[Section]
    place: str = ""
    status: int = 200
    is_live: bool = True
    leads_to: str = ""


class Around(msgspec.Struct, frozen=True):
    """Data for the layout around a page: the cluster's name, its systems, alert badges and a message.

    The menu leaves out the places in `unused`.
    """

    cluster: str
    visitor: Visitor | None
    systems: Mapping[str, str] = {}
    badges: Mapping[str, tuple[int, str]] = {}
    message: str = ""
    has_failed: bool = False
    time: str = ""
    unused: frozenset[str] = frozenset()
    hold: str = ""
    """Why no background work runs, if the data is held."""


def framed(shown: Shown, around: Around) -> bytes:
    """Render a page inside the shared layout, as a complete HTML document."""
    told = el("p", with_code(around.message), class_=f"told{' failed' if around.has_failed else ''}", role="status")
    body = el(
        "body",
        el("a", "Skip to content", class_="skip", href="#main"),
        _header(shown, around),
        el(
            "div",
            menu(shown.place, around),
            el(
                "main",
                told if around.message else None,
                el("p", with_code(around.hold), class_="told failed")
                if shown.place in _OF_WORK and around.hold
                else None,
                _columns(shown.sections),
                id="main",
                tabindex="-1",
            ),
            class_="frame",
        ),
        el("dialog", id="ask", aria_labelledby="ask-title"),
        data_live=shown.is_live,
    )
    return f"<!doctype html>{el('html', page_head(shown.title), body, lang='en')}".encode()


def page_head(title: str) -> Markup:
    """Return a page's `<head>`, which loads the console's files."""
    return el(
        "head",
        el("meta", charset="utf-8"),
        el("meta", name="viewport", content="width=device-width, initial-scale=1"),
        el("title", f"{title} · Ropewalk"),
        el("link", rel="icon", href=f"{ROOT}/icon.svg", type="image/svg+xml"),
        el("link", rel="stylesheet", href=f"{ROOT}/page.css"),
        el("script", src=f"{ROOT}/page.js", defer=True),
    )


def _columns(sections: Sequence[Section]) -> list[Markup]:
    """Render sections. Those next to a side column are stacked in a column too, so that neither has gaps."""
    rendered: list[Markup] = []
    for is_whole, group in groupby(sections, lambda each: each.kind == "whole"):
        run = list(group)
        if is_whole or all(each.kind != "side" for each in run):
            rendered += map(section_element, run)
        else:
            for kind in ("", "side"):
                stacked = [section_element(each) for each in run if each.kind == kind]
                rendered.append(el("div", stacked, class_=f"column {kind}".strip()))
    return rendered


def section_element(section: Section) -> Markup:
    """Render a section as an HTML element, tagged with its id and version."""
    return el("section", section.body, id=section.id, class_=section.kind or None, data_v=section.version)


def heading(title: Child, *more: Child, lead: Child = None, level: int = 1) -> Markup:
    """Return the heading of a page or a section, and a sentence below it."""
    return joined([el(f"h{level}", title, *more), el("p", lead, class_="lead") if lead else None])


def table(
    titles: Sequence[Child],
    rows: Sequence[Sequence[Child]],
    *,
    caption: str,
    numbers: Sequence[int] = (),
    stacks: bool = False,
) -> Markup:
    """Return a horizontally scrollable table. `numbers` are the indexes of the right-aligned columns.

    On a narrow screen, a table that `stacks` shows each row's cells below each other, with their titles.
    """

    def cell(place: int, content: Child) -> Markup:
        return el(
            "td", content, class_="n" if place in numbers else None, data_title=str(titles[place]) if stacks else None
        )

    head = [
        el("th", each, scope="col", class_="n" if place in numbers else None) for place, each in enumerate(titles)
    ]
    body = [el("tr", [cell(*each) for each in enumerate(row)]) for row in rows]
    inside = el("table", el("caption", caption, class_="unseen"), el("thead", el("tr", head)), el("tbody", body))
    # A part that scrolls must be reachable by keyboard.
    return el(
        "div", inside, class_="table stacks" if stacks else "table", role="region", aria_label=caption, tabindex="0"
    )


def _header(shown: Shown, around: Around) -> Markup:
    names = {"tables": "row", "jobs": "job, run", "sagas": "saga", "locks": "lock"}
    kinds = [name for place, name in names.items() if place not in around.unused] or ["value"]
    find = el(
        "form",
        el(
            "input",
            type="search",
            name="q",
            id="find",
            aria_label="Find",
            placeholder=f"Find a {', '.join(kinds)} or trace by key or id   /",
            maxlength=200,
        ),
        action=link("find"),
        role="search",
    )
    state = el("span", f"As of {around.time} UTC" if around.time else "", id="live", role="status")
    end = el(
        "div",
        state if shown.is_live else None,
        el("span", around.cluster, class_="cluster"),
        _who(around.visitor),
        class_="end",
    )
    return el("header", el("a", LOGO, "Ropewalk", class_="brand", href=ROOT), find, end)


def _who(visitor: Visitor | None) -> Markup:
    if visitor is None:
        return el("a", "Sign in", href=link("sign-in"))
    out = el("form", el("button", "Sign out", class_="plain"), method="post", action=link("sign-out"))
    return joined([el("span", f"{visitor.name} · {visitor.role}"), out])


def menu(place: str, around: Around) -> Markup:
    """Return the navigation menu, with a count of alerts on each entry that has any."""

    def entry(path: str, name: str) -> Markup:
        count, told = around.badges.get(path, (0, ""))
        badge = el("b", count, el("span", f" {told}", class_="unseen")) if count else None
        current = "page" if path == place else None
        return el("a", name, badge, href=link(*filter(None, path.split("/"))), aria_current=current)

    is_admin = around.visitor is not None and around.visitor.role is Role.ADMIN
    systems = [entry(f"systems/{name}", title) for name, title in around.systems.items()]
    return el(
        "nav",
        [entry(path, name) for path, name in PLACES if path == place or path not in around.unused],
        el("p", "Systems") if systems else None,
        systems,
        el("p", "Records"),
        entry("actions", "Who did what"),
        entry("users", "Users") if is_admin else None,
        aria_label="Console",
    )
