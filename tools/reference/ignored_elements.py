"""The page on the elements that commerce, logistics and media ignore, from the modules that declare them.

Checked by: tests/style/test_promises.py
"""

from collections.abc import Iterator
from types import ModuleType
from typing import Final

from ropewalk.http import IgnoredElement
from ropewalk.systems.commerce.catalogue import ignored as shopify
from ropewalk.systems.commerce.checkout import ignored as ucp
from ropewalk.systems.commerce.checkout import refusals
from ropewalk.systems.logistics.devices import ignored as devices
from ropewalk.systems.logistics.shipments import ignored as epcis
from ropewalk.systems.media import publish_routes
from tools.reference.markdown import constant_docs, details, table

_INTRODUCTION: Final = """\
# Ignored elements in commerce, logistics and media

These systems accept some elements of their standards without acting on them. If such an element changes an amount, a
party or a meaning, the request succeeds as usual, and Ropewalk reports it:

- The sender gets a warning. Unless a section says otherwise, that is a header: `Warning: 299 - "… is ignored. …"`.
- The node lists the [notice](../operations/runbook.md#notices) `ignored_elements` for a day, or until it restarts.
- Its log names the agent, device, capture or playlist, at most every ten minutes for each element.
"""


def ignored_elements_page() -> str:
    """Return the text of the page."""
    sections = [
        _section("Universal Commerce Protocol", ucp, details(ucp)),
        f"### Refused members\n\n{details(refusals)}",
        _section("Shopify's CSV files", shopify, details(shopify)),
        _section("OsmAnd, Traccar and OwnTracks", devices, details(devices)),
        _section("EPCIS 2.0", epcis, details(epcis)),
        _section("HLS", publish_routes, f"{constant_docs(publish_routes)['_LEFT_OUT']}\n"),
    ]
    return "\n".join([_INTRODUCTION, *sections])


def _section(title: str, module: ModuleType, text: str) -> str:
    constants = tuple(value for name, value in vars(module).items() if name.isupper())
    rows = dict.fromkeys(_elements_in(constants))
    return f"## {title}\n\n{table(('standard', 'element', 'what happens instead'), rows)}\n{text}"


def _elements_in(value: object) -> Iterator[IgnoredElement]:
    if isinstance(value, IgnoredElement):
        yield value
    elif isinstance(value, tuple | dict):
        for each in value.values() if isinstance(value, dict) else value:
            yield from _elements_in(each)
