"""The extension point by which a service of a higher layer, such as an app, adds its pages to the console.

The console keeps the menu and the permission of every address, so an extension can't open one by mistake.

Checked by: tests/console/test_tables.py, test_load.py
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

from ropewalk.runtime.service.extensions import ExtensionKey

if TYPE_CHECKING:
    from starlette.responses import Response

    from ropewalk.console.layout import Section, Shown
    from ropewalk.console.messages import Change
    from ropewalk.console.pages.request import Asked, Desk, Page
    from ropewalk.console.pages.search_results import Found


class OverviewPart(NamedTuple):
    """A service's own data and sections for the first page, and its entries for the history there."""

    service: str
    data: object
    sections: Sequence[Section]
    changes: Sequence[Change]


class ConsoleExtension(NamedTuple):
    """The pages of one kind of service.

    - `start` is called once, when the console opens. It returns background tasks.
    - `pages` and `forms` answer GET and POST, by the first segment of the path. A form returns a URL, a page or
      a response.
    - `overview` adds to the first page.
    - `service_page` adds to the page of a service that has this extension.
    - `search` yields each match for an id or a key. Only operators get them.
    """

    start: Callable[[Desk], Sequence[Callable[[], Awaitable[None]]]]
    pages: Mapping[str, Page]
    forms: Mapping[str, Callable[[Desk, Asked, Mapping[str, str]], Awaitable[str | Shown | Response]]]
    overview: Callable[[Desk, Asked], Awaitable[Sequence[OverviewPart]]]
    service_page: Callable[[Desk, Asked, Shown], Awaitable[Shown]]
    search: Callable[[Desk, str], AsyncIterator[Found]]


CONSOLE_EXTENSION: Final = ExtensionKey[Callable[[], ConsoleExtension] | None](
    "ropewalk.console_extension", default=None
)
"""A function that returns a service's extension, so that a process without a console imports no pages."""


def extensions_of(desk: Desk) -> list[ConsoleExtension]:
    """Return the distinct extensions of a console's services."""
    loaders = dict.fromkeys(CONSOLE_EXTENSION.of(node.service) for node in desk.sources.services.values())
    return [load() for load in loaders if load is not None]
