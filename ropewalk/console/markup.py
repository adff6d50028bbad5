"""A builder of HTML and SVG that escapes all text, for the console and for the reports of commands.

    el("a", saga.id, href=link("sagas", saga.id))        <a href="/console/sagas/%3Cb%3E">&lt;b&gt;</a>

Promise:    only the output of `el`, and strings explicitly wrapped in `Markup`, are treated as HTML. Everything else
            is escaped.
Checked by: tests/console/test_markup.py, tests/advice/cli/test_html_report.py, tests/cli/chaos/test_report.py
"""

import re
from collections.abc import Iterable
from functools import lru_cache
from html import escape
from typing import Final, Union
from urllib.parse import quote, urlencode

from ropewalk.observability.escaping import visible

ROOT: Final = "/console"
"""The console's URL path on each node."""

_CACHED_CHARS: Final = 200
_CACHED: Final = 4_096
"""The cache size for links and attributes. An open page is rendered twice a second, mostly unchanged."""

_VOID: Final = frozenset({"br", "hr", "input", "link", "meta"})

_POLICY: Final = "default-src 'none'; style-src 'unsafe-inline'"
"""A Content-Security-Policy that stops a page from loading anything, whatever it contains."""

_OWN_LINK: Final = re.compile(rf'(<\w+[^<>]* (?:href|src|action)=")(?={ROOT})')
"""Matches a tag up to the start of a console link. Text can't match, since its `<` and `>` are escaped."""


class Markup(str):
    """A string that is already HTML, and is not escaped again."""

    __slots__ = ()


Child = Union[str, int, None, Iterable["Child"]]  # noqa: UP007


def el(name: str, /, *children: Child, **attributes: str | float | bool | None) -> Markup:
    """Build an HTML element, omitting attributes that are None or False.

    In attribute names, `_` becomes `-`, and a trailing `_` is dropped, as in `class_`.
    """
    given = "".join(
        [_attribute(key, value) for key, value in attributes.items() if value is not None and value is not False]
    )
    if name in _VOID:
        return Markup(f"<{name}{given}>")
    return Markup(f"<{name}{given}>{joined(children)}</{name}>")


def joined(children: Iterable[Child]) -> Markup:
    """Concatenate children into markup, escaping any plain text."""
    return Markup("".join([_child(each) for each in children]))


def with_code(text: str) -> Markup:
    """Render a message, with its parts between backticks as code."""
    parts = re.split(r"`([^`]+)`", text)
    return joined([el("code", part) if place % 2 else part for place, part in enumerate(parts)])


def html_page(title: str, parts: Iterable[Child], *, style: str) -> str:
    """Build a self-contained HTML page, with control characters escaped. `style` is trusted CSS."""
    head = el(
        "head",
        el("meta", charset="utf-8"),
        el("meta", http_equiv="Content-Security-Policy", content=_POLICY),
        el("meta", name="viewport", content="width=device-width"),
        el("title", title),
        el("style", Markup(style)),
    )
    return visible(f"<!doctype html>\n{el('html', head, el('body', parts), lang='en')}\n")


def with_prefix(html: str, prefix: str) -> str:
    """Prepend a reverse proxy's path prefix to the console links in some HTML."""
    return _OWN_LINK.sub(lambda tag: tag[1] + escape(prefix), html) if prefix else html


def link(*path: str, **query: str | int | None) -> str:
    """Return the URL of a console page. Query values that are None or empty are omitted."""
    # Ids may have hundreds of characters.
    is_long = any(isinstance(each, str) and len(each) > _CACHED_CHARS for each in (*path, *query.values()))
    return _made_link.__wrapped__(*path, **query) if is_long else _made_link(*path, **query)


@lru_cache(_CACHED)
def _made_link(*path: str, **query: str | int | None) -> str:
    given = {name: str(value) for name, value in query.items() if value not in (None, "")}
    address = "/".join([ROOT, *(quote(each, safe="") for each in path)])
    return f"{address}?{urlencode(given)}" if given else address


def _child(child: Child) -> str:
    if isinstance(child, Markup):
        return child
    if child is None:
        return ""
    if isinstance(child, str):
        return escape(child, quote=False)
    return str(child) if isinstance(child, int) else joined(child)


def _attribute(key: str, value: str | float | bool | None) -> str:
    # The lines of charts are long, and new every few seconds.
    is_long = isinstance(value, str) and len(value) > _CACHED_CHARS
    return _made_attribute.__wrapped__(key, value) if is_long else _made_attribute(key, value)


@lru_cache(_CACHED, typed=True)
def _made_attribute(key: str, value: str | float | bool | None) -> str:
    name = key.rstrip("_").replace("_", "-")
    return f" {name}" if value is True else f' {name}="{escape(str(value))}"'
