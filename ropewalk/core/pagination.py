"""Cursor pagination: the query and response types for long lists.

    class ListBooks(Paged, frozen=True, tag=True): ...         {"after": "moby-dick", "limit": 100}
    Service.keyed(…, join=joined_by("title"))                  the rows of all partitions, in order
    page_of(rows, asked, cursor="title")                       {"items": […], "next": "ulysses"}

`next` is the `after` of the next page. A page that is full has one, so the last page may be empty.

Checked by: tests/core/test_pagination.py
"""

from collections.abc import Callable, Hashable, Sequence
from functools import cache
from operator import itemgetter
from types import GenericAlias, new_class
from typing import Any, Final, cast

import msgspec

ROWS_DEFAULT: Final = 100
"""Default number of rows in a page."""

ROWS_MAX: Final = 1_000
"""Maximum number of rows in a page, unless a list allows more."""

FIRST_PAGE: Final = "The `next` of the previous page. Leave it out, or empty, for the first page."
"""The description of `after` in the documentation."""


class Paged(msgspec.Struct, frozen=True, kw_only=True):
    """A query for up to `limit` rows after the cursor `after`, which is the previous page's `next`."""

    after: str | None = None
    limit: int = ROWS_DEFAULT


class Page[R](msgspec.Struct, frozen=True):
    """One page of rows. `next` is the cursor to pass as `after` for the next page, or None on the last."""

    items: Sequence[R]
    next: str | None


def limit_description(rows_max: int = ROWS_MAX) -> str:
    """Return the description of `limit` for the documentation."""
    return f"How many rows to return, up to {rows_max}."


def page_of[R](rows: Sequence[R], asked: Paged, *, cursor: str) -> Page[R]:
    """Return the first `asked.limit` rows as a page. `cursor` names the field that becomes `next`."""
    return Page(rows[: asked.limit], next_after(rows, asked.limit, cursor=cursor))


def next_after(rows: Sequence[object], limit: int, *, cursor: str) -> str | None:
    """Return the cursor of the next page, or None if there are fewer than `limit` rows."""
    return str(getattr(rows[limit - 1], cursor)) if len(rows) >= limit else None


def joined_by(field: str) -> Callable[[Paged, Sequence[Sequence[Any]]], list[Any]]:
    """Return a function that merges all partitions' rows into one page, sorted by `field`.

    Pass it as `join` to `Service.keyed`. Each partition answers the query with its own first rows.
    """

    def join(asked: Paged, answers: Sequence[Sequence[Any]]) -> list[Any]:
        return sorted([row for rows in answers for row in rows], key=itemgetter(field))[: asked.limit]

    return join


def page_type[R](row: type[R], name: str = "") -> type[Page[R]]:
    """Return a `Page` type for `row` that has its own name in the API documentation."""
    return cast("type[Page[R]]", _page_type(cast(Hashable, row), name or f"{row.__name__}Page"))


@cache
def _page_type(row: Hashable, name: str) -> type:
    return new_class(name, (GenericAlias(Page, (row,)),), {"frozen": True})
